"""Runs a highwater binary in a scratch directory. Shared by the scripts in this directory."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import ssl
import subprocess
import time
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

TIMEOUT_SECONDS = 60

Facts = Iterator[str]


def items(text: str) -> list[str]:
    """Splits a list at semicolons and line breaks."""
    return [item.strip() for item in re.split(r"[;\n]", text) if item.strip()]


def wait_until(what: str, condition: Callable[[], Any]) -> Any:
    """Polls until the condition returns a true value, and returns that value."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.05)
    return value


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    text: str

    def json(self) -> Any:
        return json.loads(self.text)


class Highwater:
    """One binary, and the environment that its commands and HTTP requests use."""

    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary = binary.resolve()
        self.directory = directory
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("HIGHWATER_", "PG"))}

    def run(self, command: str, **env: str) -> subprocess.CompletedProcess[str]:
        """Runs a command. Its arguments are separated by spaces."""
        return subprocess.run(
            [self.binary, *command.split()],
            cwd=self.directory,
            env=self.env | env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * TIMEOUT_SECONDS,
            check=False,
        )

    def json(self, command: str) -> Any:
        """Runs a command that must succeed, and returns its JSON output."""
        result = self.run(f"{command} --json")
        if result.returncode != 0:
            raise RuntimeError(f"highwater {command}: {result.stderr}")
        return json.loads(result.stdout)

    @contextlib.contextmanager
    def spawn(self, command: str, log: str, **env: str) -> Iterator[subprocess.Popen[bytes]]:
        """Starts a command with its output in the file `log`, and kills it on leaving the context."""
        # The clusters are throwaway ones.
        env = {"HIGHWATER_REQUIRE_INIT": "false"} | env
        with open(self.directory / log, "w") as output:
            process = subprocess.Popen(
                [self.binary, *command.split()],
                cwd=self.directory,
                env=self.env | env,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
            )
        try:
            yield process
        finally:
            process.kill()
            process.communicate()

    def read(self, name: str) -> str:
        """Returns the text of a file, or an empty string if it does not exist yet."""
        path = self.directory / name
        return path.read_text() if path.exists() else ""

    def open(self, method: str, url: str, body: Any, headers: dict[str, str]) -> http.client.HTTPResponse:
        """Sends a request with the token and the CA certificate that the environment names."""
        parts = urllib.parse.urlsplit(url)
        connection = http.client.HTTPConnection(parts.netloc, timeout=TIMEOUT_SECONDS)
        if parts.scheme == "https":
            context = ssl.create_default_context(cafile=self.directory / self.env["HIGHWATER_CA_CERT"])
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            connection = http.client.HTTPSConnection(parts.netloc, timeout=TIMEOUT_SECONDS, context=context)
        if token_file := self.env.get("HIGHWATER_TOKEN_FILE"):
            headers = {"Authorization": f"Bearer {self.read(token_file).strip()}"} | headers
        target = urllib.parse.urlunsplit(("", "", parts.path, parts.query, ""))
        connection.request(method, target, None if body is None else json.dumps(body), headers)
        return connection.getresponse()

    def request(self, method: str, url: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
        with self.open(method, url, body, headers or {}) as response:
            return Response(response.status, response.headers, response.read().decode(errors="replace"))

    def wait_until_ready(self, url: str) -> None:
        def is_ready() -> bool:
            with contextlib.suppress(OSError):
                return self.request("GET", f"{url}/readyz").status == 200
            return False

        wait_until(f"{url} is ready", is_ready)
