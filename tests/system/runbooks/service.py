"""Emulates systemd on one machine: starts, restarts and stops the node as highwater.service specifies."""

from __future__ import annotations

import re
import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

from failure import Failure
from tracing import trace

UNIT = (Path(__file__).resolve().parents[3] / "cluster/deploy/highwater.service").read_text().replace("\\\n", "")
SPECIFIERS = {"%S": "/var/lib", "%L": "/var/log", "${CREDENTIALS_DIRECTORY}": "/run/credentials"}
REMOVED = "STATUS=removed from its cluster"
START_TIMEOUT = 120


def settings(name: str) -> list[str]:
    return re.findall(rf"^{name}=(.*)", UNIT, re.MULTILINE)


def setting(name: str) -> str:
    (value,) = settings(name)
    for specifier, path in SPECIFIERS.items():
        value = value.replace(specifier, path)
    return value


class Service:
    def __init__(self, name: str, root: Path, variables: Sequence[str], before_start: Callable[[str], None]) -> None:
        """Serves the machine's `systemctl`. A Failure of `before_start` keeps the node from starting."""
        self.name = name
        self.root = root
        self.variables = [*settings("Environment"), "NOTIFY_SOCKET=/run/notify", *variables]
        self.before_start = before_start
        # Guards the fields below.
        self.changed = threading.Condition()
        self.process: subprocess.Popen[bytes] | None = None
        self.notifications: set[str] = set()
        self.is_wanted = False

        (root / "run/credentials").mkdir()
        notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        notifications.bind(str(root / "run/notify"))
        threading.Thread(target=self.read_notifications, args=[notifications], daemon=True).start()
        listener = socket.create_server(("127.0.0.1", 0))
        (root / "run/systemctl.port").write_text(str(listener.getsockname()[1]))
        threading.Thread(target=self.serve_systemctl, args=[listener], daemon=True).start()

    def read_notifications(self, notifications: socket.socket) -> None:
        while True:
            lines = notifications.recv(4096).decode().splitlines()
            with self.changed:
                self.notifications.update(lines)
                self.changed.notify_all()

    def serve_systemctl(self, listener: socket.socket) -> None:
        actions = {
            "start highwater": [self.start],
            "enable --now highwater": [self.start],
            "stop highwater": [self.stop],
            "disable --now highwater": [self.stop],
            "restart highwater": [self.stop, self.start],
        }
        while True:
            with listener.accept()[0] as connection, connection.makefile() as request:
                try:
                    for action in actions[request.readline().strip()]:
                        action()
                    connection.sendall(b"0\n")
                except Failure as failure:
                    connection.sendall(f"1 {failure}\n".encode())

    def start(self) -> None:
        """Returns once the node has reported that it has started, as with `Type=notify`."""
        self.before_start(f"while {self.name} is stopped")
        with self.changed:
            self.is_wanted = True
            self.spawn()
            self.changed.wait_for(lambda: "READY=1" in self.notifications or self.process is None, START_TIMEOUT)
            if "READY=1" not in self.notifications:
                raise Failure(f"the node of {self.name} did not start")

    def spawn(self) -> None:
        with self.changed:
            if self.process is not None or not self.is_wanted:
                return
            for credential in settings("LoadCredential"):
                name, source = credential.split(":/")
                shutil.copy(self.root / source, self.root / "run/credentials" / name)
            self.notifications.clear()
            command = ["chroot", str(self.root), "env", "-i", *self.variables, *setting("ExecStart").split()]
            with open(self.root.with_name(f"{self.root.name}.log"), "ab") as log:
                self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            threading.Thread(target=self.supervise, args=[self.process], daemon=True).start()

    def supervise(self, process: subprocess.Popen[bytes]) -> None:
        code = process.wait()
        with self.changed:
            trace(f"the node of {self.name} exited with {code}")
            self.process = None
            self.changed.notify_all()
            if code in (0, int(setting("RestartPreventExitStatus"))) or REMOVED in self.notifications:
                self.is_wanted = False
            if self.is_wanted:
                threading.Timer(int(setting("RestartSec")), self.spawn).start()

    def stop(self, by: signal.Signals = signal.SIGTERM) -> None:
        """Returns once the node has exited. systemd would kill a node that takes too long, which is a failure here."""
        with self.changed:
            self.is_wanted = False
            if self.process is not None:
                self.process.send_signal(by)
            if not self.changed.wait_for(lambda: self.process is None, int(setting("TimeoutStopSec"))):
                raise Failure(f"the node of {self.name} did not exit after {by.name}")
