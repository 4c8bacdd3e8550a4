"""Runs a single-node cluster, and sends it commands, HTTP requests and the listeners' statements."""

from __future__ import annotations

import http.client
import json
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import psycopg
import pymysql
import redis
from oracle import Violation
from redis.backoff import NoBackoff
from redis.retry import Retry

# Longer than any step takes on a busy machine.
TIMEOUT = 60
HOST = "127.0.0.1"
LISTEN_FLAGS = ("--listen", "--peer-listen", "--redis-listen", "--mysql-listen", "--postgres-listen")
# Prefixes a command, so that its process exits even if the test is killed.
DIES_WITH_TEST = ("/usr/bin/setpriv", "--pdeathsig", "KILL")
# The subcommands that call the node.
ONLINE_SUBCOMMANDS = ("backup", "cluster", "lease", "sequence")

# Each interface's equivalents of a 5xx status or of a lost connection. The exit code 101 is a panic.
FAILURE_EXIT_CODES = (1, 7, 8, 101)
MYSQL_FAILURES = (1105, 1180, 1297, 2003, 2006, 2013)
POSTGRES_FAILURES = (None, "40003", "53000", "53100", "57P01", "57P03", "XX000")
# A listener's shortest wait for the cluster, in seconds. No client can extend it, so a busy machine can exceed it.
LISTENER_TIMEOUT = 2


class Refused(Exception):
    """The rejection of a request, which is not a fault."""


class Node:
    """A node whose files are in `directory`. The methods that send something add a line to `trace`."""

    def __init__(self, program: str, directory: Path, prefix_rule: str) -> None:
        self.directory = directory
        self.trace = [f"# The node runs with --auto-create-prefix '{prefix_rule}'"]
        self.data_dir = "data"
        self._program = program
        self._prefix_rule = prefix_rule
        self._running = ExitStack()
        # The user's variables could configure the node or a proxy.
        self._environment: dict[str, str] = {}

    def start(self) -> None:
        ready = self.directory / self.data_dir / "ready.json"
        ready.unlink(missing_ok=True)
        command = [*DIES_WITH_TEST, self._program, "serve", "--data-dir", self.data_dir]
        command += ["--auto-create-prefix", self._prefix_rule, *(f"{flag}={HOST}:0" for flag in LISTEN_FLAGS)]
        log = self.directory / "node.log"
        with log.open("a") as output:
            process = subprocess.Popen(command, cwd=self.directory, env={}, stdout=output, stderr=output)
        self._running.callback(process.wait)
        self._running.callback(process.kill)

        deadline = time.monotonic() + TIMEOUT

        def wait_until(condition: Callable[[], bool]) -> None:
            while not condition():
                if process.poll() is not None or time.monotonic() > deadline:
                    raise Violation(f"the node did not start: {log.read_text()[-1000:]}")
                time.sleep(0.01)

        wait_until(ready.exists)
        addresses = json.loads(ready.read_text())
        self._environment = {"HIGHWATER_URL": f"http://{addresses['api']}"}
        self._ports = {key: int(addresses[key].rpartition(":")[2]) for key in ("api", "redis", "mysql", "postgres")}
        wait_until(self._is_ready)

    def kill(self) -> None:
        self._running.close()

    def write(self, file: str, text: str) -> str:
        (self.directory / file).write_text(text)
        self.trace.append(f"# {file}: {text!r}")
        return file

    def sequences(self) -> dict[str, dict[str, Any]]:
        """Returns the settings and the mark of each sequence."""
        status, body = self._request("GET", "/v1/sequences", None, {})
        if status != 200:
            raise Violation(f"the node does not list its sequences: {body}")
        return {sequence["sequence"]: sequence for sequence in body["sequences"]}

    def cli(self, *arguments: object, into: str | None = None) -> str:
        """Runs a subcommand. Returns its output, or writes it to the file `into`."""
        done = self._run(*arguments)
        sent = " ".join(["highwater", *map(str, arguments), *([">", into] if into else [])])
        errors = done.stderr.decode()
        if done.returncode < 0 or done.returncode in FAILURE_EXIT_CODES:
            raise failed(sent, f"exit {done.returncode}: {errors}")
        if done.returncode != 0:
            raise self._refused(sent, f"exit {done.returncode}: {errors}")
        if into:
            (self.directory / into).write_bytes(done.stdout)
        output = "" if into else done.stdout.decode()
        self._succeeded(sent, output if arguments[0] in ("lease", "sequence") else None)
        return output

    def http(self, method: str, path: str, body: object, key: str | None = None) -> Any:
        status, response = self._request(method, path, body, {"Idempotency-Key": key} if key else {})
        sent = f"{method} {path} {json.dumps(body)}{f' with key {key}' if key else ''}"
        if status >= 500:
            raise failed(sent, f"{status} {response}")
        if status >= 300:
            raise self._refused(sent, response["detail"])
        self._succeeded(sent, {field: response[field] for field in ("first", "last", "next") if field in response})
        return response

    def redis(self, command: str) -> Any:
        client = redis.Redis(HOST, self._ports["redis"], socket_timeout=TIMEOUT, retry=Retry(NoBackoff(), 0))
        begun = time.monotonic()
        try:
            with client:
                return self._succeeded(f"redis: {command}", client.execute_command(*command.split()))
        except redis.RedisError as error:
            # redis-py raises a ConnectionError for the prefix LOADING too.
            is_failure = isinstance(error, redis.ConnectionError) or str(error).startswith("UNCERTAIN")
            raise self._listener_error(f"redis: {command}", error, begun, is_failure=is_failure) from None

    def mysql(self, statement: str) -> Any:
        """Returns the statement's value, or else its insert id."""
        # The default would load the system's certificates for each connection.
        options = {"host": HOST, "port": self._ports["mysql"], "read_timeout": TIMEOUT, "ssl_disabled": True}
        begun = time.monotonic()
        try:
            with pymysql.connect(user="app", **options) as connection, connection.cursor() as cursor:
                cursor.execute(statement)
                return self._succeeded(
                    f"mysql: {statement}", cursor.fetchone()[0] if cursor.description else cursor.lastrowid
                )
        except pymysql.MySQLError as error:
            is_failure = error.args[0] in MYSQL_FAILURES
            raise self._listener_error(f"mysql: {statement}", error, begun, is_failure=is_failure) from None

    def postgres(self, statement: str) -> list[int]:
        """Returns the first column of the statement's rows."""
        address = f"host={HOST} port={self._ports['postgres']} user=app sslmode=disable gssencmode=disable"
        begun = time.monotonic()
        try:
            with psycopg.connect(address, autocommit=True, connect_timeout=TIMEOUT) as connection:
                cursor = connection.execute(statement)
                return self._succeeded(f"postgres: {statement}", [row[0] for row in cursor] if cursor.description else [])
        except psycopg.Error as error:
            is_failure = error.sqlstate in POSTGRES_FAILURES
            raise self._listener_error(f"postgres: {statement}", error, begun, is_failure=is_failure) from None

    def _is_ready(self) -> bool:
        with closing(http.client.HTTPConnection(HOST, self._ports["api"], timeout=TIMEOUT)) as connection:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200

    def _run(self, *arguments: object) -> subprocess.CompletedProcess[bytes]:
        timeout = [f"--timeout={TIMEOUT}s"] if arguments[0] in ONLINE_SUBCOMMANDS else []
        command = [self._program, *map(str, arguments), *timeout]
        return subprocess.run(
            command, cwd=self.directory, env=self._environment, input=b"", capture_output=True, timeout=2 * TIMEOUT
        )

    def _request(self, method: str, path: str, body: object, headers: dict[str, str]) -> tuple[int, Any]:
        connection = http.client.HTTPConnection(HOST, self._ports["api"], timeout=2 * TIMEOUT)
        try:
            text = None if body is None else json.dumps(body)
            connection.request(method, f"{path}?timeout={TIMEOUT}s", text, {"Content-Type": "application/json", **headers})
            response = connection.getresponse()
            return response.status, json.load(response)
        finally:
            connection.close()

    def _succeeded(self, sent: str, result: Any) -> Any:
        self.trace.append(f"{sent}  # {shorten(result)}" if result else sent)
        return result

    def _refused(self, sent: str, reason: object) -> Refused:
        self.trace.append(f"{sent}  # refused: {shorten(reason)}")
        return Refused()

    def _listener_error(self, sent: str, error: Exception, begun: float, *, is_failure: bool) -> Exception:
        may_have_timed_out = time.monotonic() - begun > LISTENER_TIMEOUT
        return failed(sent, error) if is_failure and not may_have_timed_out else self._refused(sent, error)


def failed(sent: str, reason: object) -> Violation:
    return Violation(f"`{sent}` failed on a healthy node: {reason}")


def shorten(result: object) -> str:
    return " ".join(str(result).split())[:160]
