"""Provides two shards, a cluster, and a shell that runs the MySQL recipe of docs/guide/migrate.md as it is printed."""

import os
import shlex
import shutil
import subprocess
from contextlib import closing, contextmanager

import pymysql
from nodes import Case, Node, cli
from orm_support import class_scope
from pages import block, commands, output_pattern, span
from servers import CLIENT, Server
from tools import ROOT

GUIDE = (ROOT / "docs/guide/migrate.md").read_text()
REFERENCE = (ROOT / "docs/reference/import.md").read_text()
BOTH = "shard1/blog shard2/blog"
IN_A_BAND = span(GUIDE, "the explicit id is in")
OUTSIDE_BAND = span(GUIDE, "the generated id is outside")
GAP = range(20_000_000, 50_000_000)
BANDS = [range(first, first + 10_000_000) for first in range(50_000_000, 110_000_000, 10_000_000)]
SCHEMA = [
    "CREATE TABLE comments (id int unsigned AUTO_INCREMENT PRIMARY KEY, body text)",
    "CREATE TABLE likes (comment int unsigned, FOREIGN KEY (comment) REFERENCES comments (id))",
]
GENERATE = ["INSERT INTO comments VALUES ()", "SELECT LAST_INSERT_ID()"]


def examples(heading, page=GUIDE):
    """Returns each command of a section, and its output."""
    return commands(block(page, heading, "console"))


(PREVIEW,) = examples("1. Preview the bands")
(BEGIN,) = examples("2. Begin")
(CHECK,) = examples("3. Move the writers")
REJECT, FINISH = examples("4. Finish")
(RETIRE,) = examples("Retire the triggers")
FIRST_CHECK, SPARE_BAND = examples("Bands from band.sql")


def edit(step, old, new):
    """Returns the command of a step with one change."""
    assert old in step[0], step[0]
    return step[0].replace(old, new)


class Shards(Case):
    """Two servers. Each test has new tables and a new cluster. The second shard's table has never had a row."""

    @classmethod
    def setUpClass(cls):
        scope = class_scope(cls)
        cls.servers = [Server(scope, 1, has_replicas=True), Server(scope, 2)]

    def setUp(self):
        self.shards = list(self.servers)
        for shard in self.shards:
            self.create_database(shard, "blog")
        # Only the counter records the highest id.
        self.shards[0].run("INSERT INTO comments (id) VALUES (1), (5000)", "DELETE FROM comments WHERE id = 5000")
        self.node = Node(self)
        self.home = self.directory()
        for script in ("auto-increment.sh", "band.sql"):
            shutil.copy(ROOT / "examples/migrate" / script, self.home)
        self.install("highwater", f'exec {shlex.quote(os.environ["HIGHWATER_TEST_PROGRAM"])} "$@" --timeout 40s')

    def create_database(self, shard, name, schema=SCHEMA):
        shard.run(f"DROP DATABASE IF EXISTS {name}", f"CREATE DATABASE {name}", f"USE {name}", *schema, database=None)

    def install(self, name, code):
        """Adds a program to the shell's PATH."""
        (self.home / name).write_text(f"#!/bin/sh\n{code}\n")
        (self.home / name).chmod(0o755)

    def shell(self, command, succeeds=True):
        """Runs a command in which `mysql -h shardN` reaches that shard. With `succeeds=None`, it may fail."""
        hosts = "".join(f'shard{n}) shift 2; exec {shard.client()} "$@";; ' for n, shard in enumerate(self.shards, 1))
        self.install("mysql", f'case $2 in {hosts} esac\necho "unknown host" >&2; exit 1')
        variables = {
            "PATH": f"{self.home}:{os.environ['PATH']}",
            "CLIENT": CLIENT,
            "HIGHWATER_URL": self.node.url,
            "HIGHWATER_TOKEN_FILE": self.node.admin_token,
        }
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(["sh", "-c", command], cwd=self.home, env=variables, text=True, **streams)
        if succeeds is not None:
            self.assertEqual(done.returncode == 0, succeeds, f"{command}\n{done.stdout}")
        return done.stdout

    def follow(self, *steps):
        for command, documented in steps:
            self.assertRegex(self.shell(command).strip(), output_pattern(documented), command)

    def assert_fails(self, command, message):
        self.assertRegex(self.shell(command, succeeds=False), message)

    def back_up_cluster(self):
        self.node.cli("backup", self.home / "backup")

    def restore_cluster(self, advance="--advance-suggested"):
        """Replaces the cluster with its backup, and leaves the restore pending."""
        self.node.kill()
        data = self.directory() / "data"
        # The plan of the bands has few values, so its estimate is low. `begin` recovers it from the shards.
        cli("restore", self.home / "backup", "--data-dir", data, advance, "--old-cluster-is-stopped", "--yes")
        self.node = Node(self, data=data)

    def lease(self):
        return int(self.node.cli("next", "comments"))

    def generate(self, shard):
        return self.shards[shard].run(*GENERATE)[0]

    def set_counter(self, shard, value):
        self.shards[shard].run(f"ALTER TABLE comments AUTO_INCREMENT = {value}")

    @contextmanager
    def open_transaction(self, shard):
        with closing(self.shards[shard].connect()) as connection, connection.cursor() as cursor:
            connection.begin()
            cursor.execute("SELECT count(*) FROM comments")
            yield

    def assert_generates_nothing(self, shard, cause):
        rows = self.shards[shard].run("SELECT id FROM comments")
        for verb in ("INSERT", "REPLACE"):
            with self.assertRaisesRegex(pymysql.MySQLError, cause):
                self.shards[shard].run(f"{verb} INTO comments VALUES ()")
        self.assertEqual(self.shards[shard].run("SELECT id FROM comments"), rows)

    def assert_nothing_changed(self):
        self.assertNotIn("comments", self.node.cli("sequence", "list"))
        self.assertEqual([shard.run("SHOW TRIGGERS") for shard in self.shards], [[]] * len(self.shards))
