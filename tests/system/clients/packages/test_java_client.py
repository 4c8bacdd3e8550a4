"""Builds private copies of the Java client, offline from Debian's Maven repository, and uses them as applications do."""

import json
import os
import re
import shutil
import socket
import subprocess
import threading
import zipfile
from contextlib import suppress
from pathlib import Path

from cluster import Cluster
from nodes import DIES_WITH_TEST, PATIENCE, Case, wait_until
from postgres import Postgres
from tools import INSTALLED_MANUAL, RANGE_SIZES, ROOT, run

SOURCE = ROOT / "clients/java"
# A short-lived JVM gains nothing from the optimizing compiler or a parallel collector.
QUICK_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
JAVA = [*DIES_WITH_TEST, "java", *QUICK_JVM]
KILLS = 2
WORKERS = 2
THREADS = 4


def readme_block(language):
    return re.search(f"```{language}\n(.*?)```", (SOURCE / "README.md").read_text(), re.DOTALL)[1]


class MavenCase(Case):
    def setUp(self):
        self.home = self.directory()
        self.repository = self.home / "repository"
        run("cp", "--recursive", "--symbolic-link", "/usr/share/maven-repo", self.repository)
        self.library = shutil.copytree(SOURCE, self.home / "client", ignore=shutil.ignore_patterns("target"))

    def maven(self, project, *arguments):
        options = " ".join([*QUICK_JVM, f"-Duser.home={self.home}"])
        program = shutil.which(os.environ["HIGHWATER_TEST_PROGRAM"])
        environment = {**os.environ, "MAVEN_OPTS": options, "HIGHWATER_TEST_PROGRAM": os.path.abspath(program)}
        environment["HIGHWATER_TEST_RANGE_SIZES"] = str(RANGE_SIZES)
        command = ["mvn", "--batch-mode", "--offline", f"-Dmaven.repo.local={self.repository}", *arguments]
        return run(*DIES_WITH_TEST, *command, cwd=project, env=environment)

    def assert_tests_pass(self, classes):
        """Runs the test classes whose names match a glob."""
        output = self.maven(self.library, "-Pdebian", f"-DargLine={' '.join(QUICK_JVM)}", f"-Dtest={classes}", "test")

        written = sum(file.read_text().count("@Test") for file in SOURCE.glob(f"src/test/**/{classes}.java"))
        self.assertIn(f"Tests run: {written}, Failures: 0, Errors: 0, Skipped: 0", output)


class Buffer(MavenCase):
    def test_concurrent_takes_and_discards_repeat_no_id(self):
        self.assert_tests_pass("BufferTest")


class Package(MavenCase):
    def test_suite_passes(self):
        self.assert_tests_pass("*Test")

    def test_licenses_equal_those_of_the_repository(self):
        for name in ("LICENSE-APACHE", "LICENSE-MIT"):
            self.assertEqual((SOURCE / name).read_text(), (ROOT / name).read_text())


class Worker:
    """A process of the application in apps/maven_app."""

    def __init__(self, case, classpath, urls):
        directory = case.directory()
        self.output = directory / "ids"
        self.log = directory / "log"
        command = [*JAVA, "-classpath", classpath, "PhotoApp", str(THREADS), f"{PATIENCE:.0f}"]
        environment = {**os.environ, "HIGHWATER_URL": ",".join(urls)}
        with self.output.open("w") as output, self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=log, env=environment)
        case.addCleanup(self.process.__exit__, None, None, None)
        case.addCleanup(self.process.kill)

    def ids_by_thread(self):
        threads = [[] for _ in range(THREADS)]
        for line in self.output.read_text().split("\n")[:-1]:
            thread, value = map(int, line.split())
            threads[thread].append(value)
        return threads

    def wait_until_every_thread_passes(self, mark):
        def passed():
            assert self.process.poll() is None, self.log.read_text()
            return all(ids and ids[-1] > mark for ids in self.ids_by_thread())

        wait_until(passed)


class Application(MavenCase):
    def build(self):
        """Installs the client, builds the application against it, and returns the class path."""
        self.maven(self.library, "-Pdebian", "-Dmaven.test.skip", "install")
        shutil.rmtree(self.library)
        project = shutil.copytree(Path(__file__).parent / "apps/maven_app", self.home / "app")
        pom = project / "pom.xml"
        pom.write_text(re.sub("<!--.*-->", readme_block("xml"), pom.read_text()))
        self.maven(project, "compile")
        (jar,) = self.repository.glob("highwater/highwater-client/*/*.jar")
        self.assertIn(INSTALLED_MANUAL, zipfile.Path(jar, "META-INF/README.md").read_text())
        return f"{project / 'target/classes'}:{jar}"

    def test_threads_take_ids_while_leaders_are_killed(self):
        classpath = self.build()
        cluster = Cluster(self)
        cluster.cli("sequence", "create", "photos", "--start", 2**53 + 1, "--column", "bigint")
        workers = [Worker(self, classpath, cluster.urls) for _ in range(WORKERS)]

        for kills in range(KILLS + 1):
            if kills:
                cluster.kill_leader()
            mark = int(json.loads(cluster.cli("sequence", "show", "photos", "--json"))["high"] or 0)
            for worker in workers:
                worker.wait_until_every_thread_passes(mark)
        for worker in workers:
            worker.process.communicate(timeout=PATIENCE)
            self.assertEqual(worker.process.returncode, 0, worker.log.read_text())

        threads = [ids for worker in workers for ids in worker.ids_by_thread()]
        for ids in threads:
            self.assertEqual(ids, sorted(ids))
        self.assertEqual(len(set().union(*threads)), sum(map(len, threads)), "an id was repeated")


def forward_to(case, path):
    """Returns a TCP port that leads to a Unix socket, which the JDBC driver cannot use directly."""
    listener = socket.create_server(("127.0.0.1", 0))
    case.addCleanup(listener.close)
    case.addCleanup(listener.shutdown, socket.SHUT_RDWR)

    def copy(source, target):
        with suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)

    def accept():
        with suppress(OSError):
            while True:
                client = listener.accept()[0]
                server = socket.socket(socket.AF_UNIX)
                server.connect(path)
                for ends in ((client, server), (server, client)):
                    case.addCleanup(ends[0].close)
                    threading.Thread(target=copy, args=ends, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return listener.getsockname()[1]


class Frameworks(Case):
    def test_examples_store_the_ids_of_one_sequence(self):
        cluster = Cluster(self, size=1)
        postgres = Postgres(self)
        classes = self.directory()
        (url,) = cluster.urls
        cluster.cli("sequence", "create", "photos")
        postgres.run("CREATE TABLE photo (id bigint PRIMARY KEY, title text NOT NULL)")
        port = forward_to(self, f"{postgres.host}/.s.PGSQL.5432")
        database = f"jdbc:postgresql://127.0.0.1:{port}/postgres?user=postgres"
        readme = classes / "Photos.java"
        readme.write_text(readme_block("java").replace("http://127.0.0.1:7101", url))
        classpath = ":".join([str(classes), *(SOURCE / "examples/jars.txt").read_text().split()])
        sources = [readme, *SOURCE.glob("src/main/**/*.java"), *SOURCE.glob("examples/*/*.java")]
        run("javac", *(f"-J{option}" for option in QUICK_JVM), "-classpath", classpath, "-d", classes, *sources)

        def printed(*arguments):
            environment = {**os.environ, "HIGHWATER_URL": url, "JDBC_URL": database}
            output = run(*JAVA, "-classpath", classpath, *arguments, env=environment)
            return [int(line) for line in output.splitlines() if line.isdigit()]

        self.assertEqual(printed("Photos"), [1, 2])
        # Each process leases its own range of 100 ids.
        self.assertEqual(printed("SpringExample", "a", "b"), [101, 102])
        self.assertEqual(printed("HibernateExample", "c", "d"), [201, 202])
        rows = postgres.run("SELECT id, title FROM photo ORDER BY id")
        self.assertEqual(rows, [(101, "a"), (102, "b"), (201, "c"), (202, "d")])
