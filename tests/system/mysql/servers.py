"""Runs the system's MariaDB, or the MySQL in the directory that HIGHWATER_TEST_MYSQL names."""

import os
import shlex
import socket
import subprocess
from contextlib import closing

import pymysql
from nodes import DIES_WITH_TEST, wait_until
from tools import run

MYSQL = os.environ.get("HIGHWATER_TEST_MYSQL")
SERVER = f"{MYSQL}/mysqld" if MYSQL else "/usr/sbin/mariadbd"
CLIENT = f"{MYSQL}/mysql" if MYSQL else "mariadb"
DUMP = f"{MYSQL}/mysqldump" if MYSQL else "mariadb-dump"


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class Server:
    """A server whose root user needs no password. Only a server with replicas listens on a port."""

    def __init__(self, case, server_id, has_replicas=False):
        self.home = case.directory()
        self.socket = str(self.home / "socket")
        self.port = free_port() if has_replicas else None
        # A starting server would delete another server's files in a shared temporary directory.
        common = ["--no-defaults", f"--datadir={self.home}/data", f"--tmpdir={self.home}"]
        common += ["--user=root"] if os.getuid() == 0 else []
        if MYSQL:
            run(SERVER, *common, "--initialize-insecure")
        else:
            run("mariadb-install-db", *common, "--skip-test-db", "--auth-root-authentication-method=normal")
        self.arguments = [*common, f"--socket={self.socket}", f"--server-id={server_id}", "--loose-mysqlx=OFF"]
        if has_replicas:
            self.arguments += ["--log-bin=binlog", "--bind-address=127.0.0.1", f"--port={self.port}"]
        else:
            self.arguments.append("--skip-networking")
        self.start()
        case.addCleanup(self.kill)

    def start(self):
        with (self.home / "log").open("a") as log:
            self.process = subprocess.Popen([*DIES_WITH_TEST, SERVER, *self.arguments], stdout=log, stderr=log)
        wait_until(self.is_reachable)
        self.is_running = True

    def is_reachable(self):
        assert self.process.poll() is None, (self.home / "log").read_text()
        with socket.socket(socket.AF_UNIX) as probe:
            # The greeting shows that the server has finished its recovery.
            return probe.connect_ex(self.socket) == 0 and probe.recv(1) != b""

    def kill(self):
        self.is_running = False
        self.process.kill()
        self.process.wait()

    def connect(self, database="blog"):
        return pymysql.connect(unix_socket=self.socket, user="root", database=database, autocommit=True)

    def run(self, *statements, database="blog"):
        """Runs the statements on one connection, and returns the first column of the last result."""
        with closing(self.connect(database)) as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return [row[0] for row in cursor.fetchall()]

    def client(self):
        """Returns the shell words that run the command-line client."""
        return shlex.join([CLIENT, "--no-defaults", "--user=root", f"--socket={self.socket}"])

    def follow(self, primary):
        word = "SOURCE" if MYSQL else "MASTER"
        change = "CHANGE REPLICATION SOURCE" if MYSQL else "CHANGE MASTER"
        source = f"{word}_HOST = '127.0.0.1', {word}_PORT = {primary.port}, {word}_USER = 'root'"
        self.run(f"{change} TO {source}", "START REPLICA", database=None)

    def catch_up(self, primary):
        with closing(primary.connect()) as connection, connection.cursor() as cursor:
            cursor.execute("SHOW BINARY LOG STATUS" if MYSQL else "SHOW MASTER STATUS")
            file, position, *_ = cursor.fetchone()
        (events,) = self.run(f"SELECT MASTER_POS_WAIT('{file}', {position})", database=None)
        assert events is not None, (self.home / "log").read_text()
