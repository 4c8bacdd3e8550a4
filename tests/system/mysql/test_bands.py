"""Runs the recipe for an AUTO_INCREMENT column in docs/guide/migrate.md as it is printed."""

import os
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import highwater
import pymysql
from nodes import Case, Node, wait_until
from orm_support import class_scope
from pages import block, commands, output_pattern, span
from servers import Server
from tools import ROOT

GUIDE = (ROOT / "docs/guide/migrate.md").read_text()
REFERENCE = (ROOT / "docs/reference/import.md").read_text()
REHEARSE = "MySQL AUTO_INCREMENT column"
GIVE_BANDS = "1. Give each shard a band"
CREATE = "2. Create the sequence"
REJECT = "3. Move the writers"
ADVANCE = "4. Continue above the bands"
RETIRE = "Retire the triggers"
NEW_BAND = "If a band or the gap is full"
IN_A_BAND = span(GUIDE, "the explicit id is in")
OUTSIDE_BAND = span(GUIDE, "the generated id is outside")
BANDS = [range(1_000_000, 2_000_000), range(2_000_000, 3_000_000)]
SPARE_BAND = range(3_000_000, 4_000_000)
SCHEMA = [
    "CREATE TABLE comments (id int unsigned AUTO_INCREMENT PRIMARY KEY, body text)",
    "CREATE TABLE likes (comment int unsigned, FOREIGN KEY (comment) REFERENCES comments (id))",
]
GENERATE = ["INSERT INTO comments VALUES ()", "SELECT LAST_INSERT_ID()"]
# The client's errors for a server that cannot be reached or has closed the connection.
DISCONNECTED = {2003, 2006, 2013}


class Writer:
    """Inserts rows until it is stopped. It lets the shard generate the ids until it is given a sequence."""

    def __init__(self, pool, shard):
        self.shard = shard
        self.sequence = None
        self.ids = []
        self.disconnections = 0
        self.stopped = threading.Event()
        self.result = pool.submit(self.run)

    def run(self):
        while not self.stopped.is_set():
            try:
                self.insert_rows()
            except pymysql.OperationalError as error:
                if error.args[0] not in DISCONNECTED:
                    raise
                self.disconnections += 1
                wait_until(lambda: self.shard.is_running or self.stopped.is_set())

    def insert_rows(self):
        with self.shard.connect() as connection, connection.cursor() as cursor:
            while not self.stopped.is_set():
                key = self.sequence.next_id() if self.sequence else None
                cursor.execute("INSERT INTO comments (id) VALUES (%s)", (key,))
                self.ids.append(key or cursor.lastrowid)

    def wait_for_rows(self):
        wanted = len(self.ids) + 20
        wait_until(lambda: len(self.ids) >= wanted or self.result.done() and self.result.result())


class Shards(Case):
    """Two servers. Each test has new tables and a new cluster. The second shard's table has never had a row."""

    @classmethod
    def setUpClass(cls):
        scope = class_scope(cls)
        cls.servers = [Server(scope, 1, has_replicas=True), Server(scope, 2)]

    def setUp(self):
        self.shards = list(self.servers)
        for shard in self.shards:
            shard.run("DROP DATABASE IF EXISTS blog", "CREATE DATABASE blog", "USE blog", *SCHEMA, database=None)
        # Only the counter records the highest id.
        self.shards[0].run("INSERT INTO comments (id) VALUES (1), (5000)", "DELETE FROM comments WHERE id = 5000")
        self.node = Node(self)
        self.home = self.directory()
        shutil.copy(ROOT / "examples/migrate/band.sql", self.home)

    def shell(self, command, succeeds=True):
        hosts = "".join(f'shard{n}) shift 2; {shard.client()} "$@";; ' for n, shard in enumerate(self.shards, 1))
        script = f'mysql() {{ case $2 in {hosts} esac; }}\nhighwater() {{ "$PROGRAM" "$@" --timeout 40s; }}\n{command}'
        variables = {
            "PATH": os.environ["PATH"],
            "PROGRAM": os.environ["HIGHWATER_TEST_PROGRAM"],
            "HIGHWATER_URL": self.node.url,
            "HIGHWATER_TOKEN_FILE": self.node.admin_token,
        }
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(["sh", "-c", script], cwd=self.home, env=variables, text=True, **streams)
        self.assertEqual(done.returncode == 0, succeeds, f"{command}\n{done.stdout}")
        return done.stdout

    def commands(self, heading):
        return [command for command, _ in commands(block(GUIDE, heading, "console"))]

    def follow(self, *headings):
        for heading in headings:
            for command, documented in commands(block(GUIDE, heading, "console")):
                self.assertRegex(self.shell(command).strip(), output_pattern(documented), command)

    def lease(self):
        return int(self.node.cli("next", "comments"))

    def generate(self, shard):
        return self.shards[shard].run(*GENERATE)[0]

    def assert_generates_nothing(self, shard, cause):
        rows = self.shards[shard].run("SELECT id FROM comments")
        for verb in ("INSERT", "REPLACE"):
            with self.assertRaisesRegex(pymysql.MySQLError, cause):
                self.shards[shard].run(f"{verb} INTO comments VALUES ()")
        self.assertEqual(self.shards[shard].run("SELECT id FROM comments"), rows)


class UnderLoad(Shards):
    def test_writers_move_through_a_crash_of_a_shard_without_a_failed_insert_or_a_repeat(self):
        pool = self.enterContext(ThreadPoolExecutor(4))
        # The second shard stays without a row until it has its band.
        writers = [Writer(pool, self.shards[0]) for _ in range(2)]
        self.addCleanup(lambda: [writer.stopped.set() for writer in writers])

        def wait_for_rows():
            for writer in writers:
                writer.wait_for_rows()

        def move(writer):
            writer.sequence = self.node.client(self.node.admin_token).sequence("comments")
            wait_for_rows()

        wait_for_rows()
        self.follow(REHEARSE, GIVE_BANDS, CREATE)
        writers += [Writer(pool, self.shards[1]) for _ in range(2)]
        move(writers[0])
        move(writers[2])
        self.shards[1].kill()
        self.shards[1].start()
        wait_for_rows()
        move(writers[1])
        move(writers[3])
        self.follow(REJECT)
        self.shell(self.commands(ADVANCE)[0])
        wait_until(lambda: all(writer.ids[-1] > SPARE_BAND[-1] or writer.result.done() for writer in writers))
        self.follow(RETIRE)
        wait_for_rows()
        for writer in writers:
            writer.stopped.set()
            writer.result.result()

        ids = [1, 5000, *(key for writer in writers for key in writer.ids)]
        stored = [key for shard in self.shards for key in shard.run("SELECT id FROM comments")]
        self.assertEqual(len(set(ids)), len(ids))
        self.assertEqual(len(set(stored)), len(stored))
        self.assertEqual(set(ids) - set(stored), {5000})
        self.assertEqual([writer.disconnections > 0 for writer in writers], [False, False, True, True])
        for band in BANDS:
            self.assertIn(band[0], ids)


class Recipe(Shards):
    def test_steps_have_the_documented_output_and_end_without_triggers(self):
        self.follow(REHEARSE, GIVE_BANDS, CREATE)
        self.assertEqual([self.generate(0), self.generate(1)], [band[0] for band in BANDS])
        self.assertIn(self.lease(), range(5001, 1_000_000))

        self.follow(REJECT)
        self.assert_generates_nothing(0, "lease the id from Highwater")
        self.follow(ADVANCE, RETIRE)

        for number, shard in enumerate(self.shards):
            self.assertEqual(shard.run("SHOW TRIGGERS"), [])
            self.assert_generates_nothing(number, "doesn't have a default value")

    def test_band_survives_a_restart_before_its_first_row(self):
        self.follow(GIVE_BANDS, CREATE)
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})")

        self.shards[1].kill()
        self.shards[1].start()

        self.assertEqual(self.generate(1), BANDS[1][0])

    def test_explicit_ids_and_a_rebuild_do_not_set_off_the_triggers(self):
        self.follow(GIVE_BANDS, CREATE)
        first = self.generate(0)

        self.shards[0].run(
            f"INSERT INTO comments (id) VALUES (NULL), ({self.lease()}), (0), ({self.lease()})",
            f"INSERT INTO comments (id) VALUES ({first}) ON DUPLICATE KEY UPDATE body = 'edited'",
            f"REPLACE INTO comments (id) VALUES ({first})",
        )
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})", "ALTER TABLE comments FORCE")

        self.assertIn(self.generate(0), BANDS[0])
        self.assertIn(self.generate(1), BANDS[1])

    def test_counter_that_leaves_its_band_fails_inserts_until_it_gets_a_new_band(self):
        causes = {
            "full band": [f"ALTER TABLE comments AUTO_INCREMENT = {BANDS[0][-1]}", *GENERATE],
            "truncation": ["SET foreign_key_checks = 0", "TRUNCATE comments"],
            # This sets the counter to the highest id plus 1, as a restart of an old server does.
            "reset": ["INSERT INTO comments (id) VALUES (6000)", "ALTER TABLE comments AUTO_INCREMENT = 1"],
        }
        for cause, statements in causes.items():
            with self.subTest(cause):
                self.setUp()
                self.follow(GIVE_BANDS)

                self.shards[0].run(*statements)

                self.assert_generates_nothing(0, OUTSIDE_BAND)
                self.follow(NEW_BAND)
                self.assertEqual(self.generate(0), SPARE_BAND[0])

    def test_writer_that_outlasts_step_4_fails_instead_of_repeating_an_id(self):
        self.follow(GIVE_BANDS, CREATE, ADVANCE)

        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})")

        self.assertIn(self.generate(0), BANDS[0])
        self.assert_generates_nothing(1, OUTSIDE_BAND)

    def test_full_gap_fails_leases_until_the_sequence_continues_above_the_bands(self):
        self.follow(GIVE_BANDS, CREATE)
        self.node.cli("sequence", "advance", "comments", 999_998)
        comments = self.node.admin.sequence("comments")
        self.assertEqual(comments.next_id(), 999_999)
        self.assertRaisesRegex(highwater.Refused, "exhausted", comments.next_id)

        self.follow(REJECT, ADVANCE)

        self.assertGreater(comments.next_id(), SPARE_BAND[-1])

    def test_raised_maximum_without_an_advance_fails_inserts_instead_of_repeating_an_id(self):
        self.follow(GIVE_BANDS, CREATE)
        self.node.cli("sequence", "advance", "comments", 999_999)
        generated = self.generate(0)

        self.node.cli("sequence", "alter", "comments", "--column", "int")

        self.assertEqual(self.lease(), generated)
        with self.assertRaisesRegex(pymysql.MySQLError, IN_A_BAND):
            self.shards[1].run(f"INSERT INTO comments (id) VALUES ({generated})")
        self.follow(ADVANCE)
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})")

    def test_counter_above_the_gap_fails_the_rehearsal_and_the_script(self):
        self.shards[0].run("INSERT INTO comments (id) VALUES (1500000)")

        self.assertIn("max_value", self.shell(self.commands(REHEARSE)[0], succeeds=False))
        self.assertIn("must begin above the counter", self.shell(self.commands(GIVE_BANDS)[0]))

        self.assertEqual(self.generate(0), 1_500_001)

    def test_script_rejects_a_band_that_step_4_would_not_skip(self):
        command = self.commands(NEW_BAND)[0].replace("3999999", "4999999")

        self.assertIn("must lie within", self.shell(command, succeeds=False))

    def test_script_rejects_an_engine_that_keeps_rejected_rows(self):
        self.shards[0].run("DROP TABLE likes", "ALTER TABLE comments ENGINE = MyISAM")

        self.assertIn("must use InnoDB", self.shell(self.commands(GIVE_BANDS)[0]))

    def test_blocked_script_is_repeated_without_the_loss_of_a_mark(self):
        (loop,) = self.commands(GIVE_BANDS)
        with closing(self.shards[1].connect()) as connection, connection.cursor() as cursor:
            connection.begin()
            cursor.execute("INSERT INTO comments (id) VALUES (7000)")
            self.assertIn("Lock wait timeout", self.shell(loop))
        self.shell(self.commands(CREATE)[0], succeeds=False)

        (self.home / "shard2.tsv").unlink()
        self.shell(loop)
        self.follow(CREATE)

        self.assertGreater(self.lease(), 7000)
        self.assertEqual([self.generate(0), self.generate(1)], [band[0] for band in BANDS])

    def test_account_that_cannot_create_triggers_keeps_those_of_the_earlier_band(self):
        self.follow(GIVE_BANDS)
        self.shards[0].run("CREATE USER owner@localhost", "GRANT ALL ON blog.* TO owner@localhost")
        self.shards[0].run(f"ALTER TABLE comments AUTO_INCREMENT = {BANDS[1][0]}")

        error = self.shell(self.commands(NEW_BAND)[0].replace("blog", "--user=owner blog"), succeeds=False)

        self.assertIn("SUPER", error)
        self.assert_generates_nothing(0, OUTSIDE_BAND)

    def test_last_insert_id_returns_an_earlier_row_after_an_explicit_id(self):
        self.follow(GIVE_BANDS, CREATE)

        reported = self.shards[0].run(GENERATE[0], f"INSERT INTO comments (id) VALUES ({self.lease()})", GENERATE[1])

        self.assertEqual(reported, [BANDS[0][0]])

    def test_promoted_replica_continues_in_the_band(self):
        primary, replica = self.shards[0], Server(self, 3)
        replica.follow(primary)
        self.follow(GIVE_BANDS, CREATE)
        primary.run(f"INSERT INTO comments (id) VALUES (NULL), ({self.lease()})")
        replica.catch_up(primary)

        replica.run("STOP REPLICA")
        self.shards[0] = replica

        self.assertIn(self.generate(0), BANDS[0][1:])
        replica.run(f"ALTER TABLE comments AUTO_INCREMENT = {BANDS[1][0]}")
        self.assert_generates_nothing(0, OUTSIDE_BAND)

    def test_rollback_continues_above_all_ids(self):
        self.follow(GIVE_BANDS, CREATE, REJECT, ADVANCE)
        granted = self.lease()

        statements = span(REFERENCE, "ALTER TABLE comments AUTO_INCREMENT").replace("NEXT", str(granted + 2)).split(";")
        triggers = [span(REFERENCE, name) for name in ("comments_generated_id", "comments_explicit_id")]
        self.shards[0].run(*statements, *(f"DROP TRIGGER {name}" for name in triggers))

        self.assertGreater(self.generate(0), granted)

    def test_recipe_with_a_pause_accepts_a_table_that_never_had_a_row(self):
        for command, _ in commands(block(REFERENCE, "AUTO_INCREMENT with a pause", "console")):
            self.shell(command.replace("mysql ", "mysql -h shard2 "))

        self.assert_generates_nothing(1, "lease the id from Highwater")
