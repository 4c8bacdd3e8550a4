"""Small real applications under load while leaders are killed. HIGHWATER_TEST_PYTHON_KILLS sets the number of kills.

Each application in apps/ handles `POST /photos/NAME`: it stores 3 rows in PostgreSQL, and returns their ids and its
process id.
"""

import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import threading
from contextlib import closing, suppress
from pathlib import Path

import node_package
from cluster import Cluster
from nodes import DIES_WITH_TEST, PATIENCE, Case, wait_until
from postgres import Postgres
from tools import MODULES

APPS = Path(__file__).resolve().parent / "apps"
KILLS = int(os.environ.get("HIGHWATER_TEST_PYTHON_KILLS", "2"))
WORKERS = 2
THREADS = 6
# A request takes 3 ids, so almost every request needs a refill, even during a short election.
RANGE_MAX = 4
# A JavaScript number would round every other id from here on.
FIRST = 2**53 + 1


class Load:
    """Threads that send requests until the `with` block ends. They never retry, and the first failure stops them."""

    def __init__(self, address):
        self.address = address
        self.responses = []
        self.failures = []
        self.stop = threading.Event()
        self.threads = [threading.Thread(target=self.send, args=(number,)) for number in range(THREADS)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def send(self, thread):
        sent = 0
        while not self.stop.wait(0.03):  # leaves CPU time for the election
            sent += 1
            name = f"{thread}-{sent}"
            try:
                with closing(http.client.HTTPConnection(*self.address, timeout=PATIENCE + 5)) as connection:
                    connection.request("POST", f"/photos/{name}")
                    response = connection.getresponse()
                    body = response.read()
                assert response.status == 200, (response.status, body)
                reply = json.loads(body)
                self.responses.append((name, reply["pid"], [int(value) for value in reply["ids"]]))
            except Exception as error:
                self.failures.append(f"request {name}: {error!r}")
                self.stop.set()

    def wait_until_every_worker_passes(self, mark):
        """Waits until each worker has returned an id above `mark`, which takes a new lease."""

        def passed():
            assert not self.failures, self.failures
            return len({pid for _, pid, ids in list(self.responses) if max(ids) > mark}) >= WORKERS

        wait_until(passed)


class Applications(Case):
    def start(self, command, directory, variables):
        """Starts a server, and returns its address and log. `{fd}` in `command` stands for its listening socket."""
        paths = map(os.path.abspath, os.environ.get("PYTHONPATH", "").split(os.pathsep))
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(paths), **variables}
        log = self.directory() / "log"
        with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as output:
            address = listener.getsockname()
            fd = listener.fileno()
            command = [*DIES_WITH_TEST, *(str(word).replace("{fd}", str(fd)) for word in command)]
            options = {"cwd": directory, "env": environment, "pass_fds": [fd], "start_new_session": True}
            server = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options)

        def kill():
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()

        self.addCleanup(kill)
        return address, log

    def assert_survives_leader_kills(self, command, startup_rows, directory=APPS):
        cluster = Cluster(self)
        postgres = Postgres(self)
        cluster.cli("sequence", "create", "photos", "--start", FIRST, "--column", "bigint")
        # Without a unique index, a repeated id reaches the assertions instead of failing a request.
        postgres.run("CREATE TABLE photo (id bigint NOT NULL, request text NOT NULL)")
        variables = {"HIGHWATER_URL": ",".join(cluster.urls), "DEADLINE": str(PATIENCE), "RANGE_MAX": str(RANGE_MAX)}
        variables.update(PGHOST=postgres.host, PGPORT="5432", PGUSER="postgres", PGDATABASE="postgres")
        address, log = self.start(command, directory, variables)

        try:
            with Load(address) as load:
                load.wait_until_every_worker_passes(0)
                for _ in range(KILLS):
                    cluster.kill_leader()
                    mark = json.loads(cluster.cli("sequence", "show", "photos", "--json"))["high"]
                    load.wait_until_every_worker_passes(int(mark))
            self.assertEqual(load.failures, [])
        except AssertionError as error:
            raise AssertionError(f"{error}\nThe server's log:\n{log.read_text()}") from error

        rows = startup_rows + [(value, name) for name, _, ids in load.responses for value in ids]
        self.assertEqual(len({value for value, _ in rows}), len(rows), "an id was repeated")
        self.assertEqual(len({pid for _, pid, _ in load.responses}), WORKERS, "a worker was replaced")
        self.assertEqual(postgres.run("SELECT id, request FROM photo ORDER BY id"), sorted(rows))

    def test_django_under_uwsgi(self):
        # Debian's uWSGI embeds the system's Python, which does not see this interpreter's packages.
        app = ["--module", "django_app", "--need-app", "--pythonpath", sysconfig.get_path("purelib")]
        workers = ["--master", "--no-orphans", "--processes", WORKERS, "--threads", 2, "--disable-logging"]
        command = ["uwsgi_python3", *app, *workers, "--http-socket", "fd://{fd}"]
        self.assert_survives_leader_kills(command, [(FIRST, "before the fork")])

    def test_django_under_gunicorn(self):
        workers = ["--preload", "--workers", WORKERS, "--timeout", 0, "--no-control-socket"]
        command = [sys.executable, "-m", "gunicorn", "django_app", *workers, "--bind", "fd://{fd}"]
        self.assert_survives_leader_kills(command, [(FIRST, "before the fork")])

    def test_fastapi_under_uvicorn(self):
        # By default, uvicorn replaces a worker that takes 5 s to start on a busy machine.
        workers = ["--workers", WORKERS, "--timeout-worker-healthcheck", int(PATIENCE), "--no-access-log"]
        command = [sys.executable, "-m", "uvicorn", "fastapi_app:app", *workers, "--fd", "{fd}"]
        self.assert_survives_leader_kills(command, [])

    def test_node_in_cluster_mode(self):
        directory = self.directory()
        node_package.build(directory)
        (directory / "node_modules/pg").symlink_to(MODULES / "pg")
        shutil.copy(APPS / "node_app.mjs", directory)
        command = ["node", "node_app.mjs", WORKERS, "{fd}"]
        self.assert_survives_leader_kills(command, [(FIRST, "before the fork")], directory)
