"""Runs the recipe for an AUTO_INCREMENT column in docs/guide/migrate.md, and the mistakes that an operator can make."""

import json
import re
import shlex
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import highwater
import pymysql
from nodes import Node, wait_until
from pages import span
from recipe import (
    BANDS,
    BEGIN,
    CHECK,
    FINISH,
    FIRST_CHECK,
    GAP,
    GENERATE,
    GUIDE,
    IN_A_BAND,
    OUTSIDE_BAND,
    PREVIEW,
    REFERENCE,
    REJECT,
    RETIRE,
    SPARE_BAND,
    Shards,
    edit,
    examples,
)
from servers import MYSQL, Server
from tools import run

BOTH = "shard1/blog shard2/blog"
DJANGO_SETTINGS = """
import pymysql
pymysql.version_info = (2, 2, 1, "final", 0)
pymysql.install_as_MySQLdb()
INSTALLED_APPS = ["blog"]
DATABASES = {databases}
HIGHWATER = {cluster}
"""
DJANGO_MODEL = """
from django.db import models
from highwater.django import IdField

class Comment(models.Model):
    id = {key}

    class Meta:
        db_table = "comments"
"""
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


class UnderLoad(Shards):
    def test_writers_move_through_slips_and_a_crash_without_a_failed_insert_or_a_repeat(self):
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

        # The counters that the preview has read become stale.
        self.follow(PREVIEW)
        wait_for_rows()
        # A shard is left out.
        self.assert_fails(edit(BEGIN, BOTH, "shard2/blog"), "list every shard")
        self.assert_nothing_changed()
        # The step fails on one shard, and is repeated for that shard alone.
        with self.open_transaction(1):
            self.assert_fails(BEGIN[0], "Lock wait timeout")
        self.shell("highwater next comments", succeeds=False)
        self.assert_fails(edit(BEGIN, "--shards 2 comments shard1/blog", "--shards 1 comments"), "list every shard")
        # The width changes after the first shard has its band.
        self.assert_fails(f"{BEGIN[0]} --band-size 20000000", "cannot change")
        self.follow(BEGIN)

        writers += [Writer(pool, self.shards[1]) for _ in range(2)]
        move(writers[0])
        move(writers[2])
        self.shards[1].kill()
        self.shards[1].start()
        wait_for_rows()
        self.follow(CHECK)
        move(writers[1])
        move(writers[3])
        self.follow(REJECT, FINISH)
        wait_until(lambda: all(writer.ids[-1] > BANDS[-1][-1] or writer.result.done() for writer in writers))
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
        for band in BANDS[:2]:
            self.assertIn(band[0], ids)


class Recipe(Shards):
    """Covers the steps, and the events that can happen between them."""

    def copy_database(self, number, name):
        server = self.shards[number - 1]
        self.create_database(server, name, schema=[])
        dump = '"${CLIENT}dump"' if MYSQL else "mariadb-dump"
        self.shell(f"{dump} --no-defaults -uroot -S {server.socket} blog > dump && mysql -h shard{number} {name} < dump")

    def test_each_step_can_run_twice_and_the_last_leaves_no_trigger(self):
        self.follow(PREVIEW)
        self.assert_nothing_changed()
        # The step prints the preview's lines and its result, and no note of the commands that it runs.
        self.assertEqual(self.shell(PREVIEW[0]).splitlines()[1:], self.shell(BEGIN[0]).splitlines()[:-1])
        self.follow(BEGIN, CHECK)
        self.assertEqual([self.generate(0), self.generate(1)], [BANDS[0][0], BANDS[1][0]])
        self.assertEqual(self.lease(), GAP[0])

        self.follow(REJECT, REJECT, CHECK)
        self.assert_generates_nothing(0, "lease the id from Highwater")
        self.follow(FINISH)
        self.assertEqual(self.lease(), BANDS[-1][-1] + 1)
        self.shell(FINISH[0])
        self.follow(RETIRE, RETIRE, CHECK)
        self.shell(BEGIN[0])

        for number, shard in enumerate(self.shards):
            self.assertEqual(shard.run("SHOW TRIGGERS"), [])
            self.assert_generates_nothing(number, "doesn't have a default value")

    def test_steps_refuse_to_run_early_or_without_a_shard(self):
        self.assert_fails(REJECT[0], "run begin")
        self.follow(BEGIN)
        self.assert_fails(FINISH[0], "run reject")
        self.follow(REJECT)
        self.assert_fails(RETIRE[0], "run finish")

        for step in (CHECK, REJECT, FINISH, RETIRE):
            self.assert_fails(edit(step, BOTH, "shard1/blog"), "has 2 shards.*--removed")
        self.shell(edit(FINISH, BOTH, "shard1/blog --removed 1"))

    def test_dry_run_of_a_later_step_changes_nothing(self):
        self.follow(BEGIN)
        self.shell(f"{REJECT[0]} --dry-run")
        self.assertIn(self.generate(0), BANDS[0])
        self.follow(REJECT)
        self.shell(f"{FINISH[0]} --dry-run")
        self.assertIn(self.lease(), GAP)
        self.follow(FINISH)
        self.shell(f"{RETIRE[0]} --dry-run")
        self.assert_generates_nothing(0, "lease the id from Highwater")

    def test_allow_readmits_a_forgotten_writer_only_before_finish(self):
        allow = edit(REJECT, "reject", "allow")
        self.follow(BEGIN, REJECT)

        self.shell(allow)

        self.assertIn(self.generate(0), BANDS[0])
        self.follow(REJECT, FINISH)
        self.assert_fails(allow, "already above its bands")

    def test_begin_continues_after_a_kill_before_each_change(self):
        # This client sends the statements up to the one that matches, and then kills the script.
        killer = """sql=$(cat)
            case $2$sql in shard2*"AUTO_INCREMENT = "*) ;; *) printf '%s\\n' "$sql" | mysql "$@"; exit ;; esac
            printf '%s\\n' "$sql" | sed "/$CUT/,\\$d" | mysql "$@"
            kill -KILL $PPID"""
        for cut in ("CREATE TRIGGER .comments_explicit", "ALTER TABLE", "CREATE TRIGGER .comments_generated"):
            with self.subTest(cut):
                self.setUp()
                self.install("killer", killer)
                self.shell(f"MYSQL=killer CUT='{cut}' {BEGIN[0]}", succeeds=False)
                self.assertLess(self.generate(1), BANDS[2][0])

                self.follow(BEGIN)

                self.assertEqual([self.generate(0), self.generate(1)], [BANDS[0][0], BANDS[2][0]])

    def test_counter_that_reaches_the_gap_just_before_the_lock_gets_no_band(self):
        insert = f"mysql -h shard1 blog -e 'INSERT INTO comments (id) VALUES ({GAP[0]})' </dev/null"
        self.install(
            "racer",
            f"""sql=$(cat)
            case $sql in *"AUTO_INCREMENT = "*) {insert} ;; esac
            printf '%s\\n' "$sql" | mysql "$@" """,
        )

        self.assert_fails(f"MYSQL=racer {BEGIN[0]}", "the counter has reached the gap")

        self.assert_fails(BEGIN[0], "--accept-repeats")
        self.shell(f"{BEGIN[0]} --accept-repeats")
        self.assertIn(self.lease(), GAP[1:])

    def test_begin_succeeds_after_it_deadlocks_a_transaction(self):
        waiting = "SELECT id FROM information_schema.processlist WHERE state = 'Waiting for table metadata lock'"
        with ThreadPoolExecutor(1) as pool, self.shards[0].connect() as connection, connection.cursor() as cursor:
            connection.begin()
            cursor.execute("SELECT count(*) FROM comments")
            begin = pool.submit(self.follow, BEGIN)
            wait_until(lambda: self.shards[0].run(waiting))

            self.assertRaisesRegex(pymysql.MySQLError, "1213", cursor.execute, GENERATE[0])

            begin.result()

    def test_concurrent_runs_give_no_band_twice(self):
        self.shell(f"{BEGIN[0]} & {edit(BEGIN, BOTH, 'shard2/blog shard1/blog')}; wait", succeeds=None)

        self.follow(BEGIN)

        self.assertNotEqual(self.generate(0) // len(BANDS[0]), self.generate(1) // len(BANDS[0]))

    def test_shard_that_was_not_counted_gets_a_band_later(self):
        self.shell(edit(BEGIN, f"2 comments {BOTH}", "1 comments shard1/blog"))
        early = self.generate(1)

        self.assert_fails(CHECK[0], "shard2/blog has no band.*run begin")
        self.follow(BEGIN)

        self.assertLess(early, self.lease())
        self.assertLess(self.generate(0), self.generate(1))
        self.assert_fails(edit(CHECK, BOTH, "shard1/blog"), "has 2 shards")

    def test_shard_gets_another_band_if_a_late_shard_stores_ids_in_its_first(self):
        self.shell(edit(BEGIN, f"2 comments {BOTH}", "1 comments shard1/blog"))
        next_id = self.generate(0) + 1
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({next_id})")

        self.assert_fails(CHECK[0], "shard1/blog has a band in which shard2/blog stores ids.*run begin")
        self.shell(f"{BEGIN[0]} --accept-repeats")

        self.assertGreater(min(self.generate(0), self.generate(1)), next_id)

    def test_late_shard_with_ids_above_the_bands_needs_a_pause(self):
        self.shell(edit(BEGIN, f"2 comments {BOTH}", "1 comments shard1/blog"))
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({GAP[0]}), ({BANDS[-1][-1]})")

        self.assert_fails(f"{BEGIN[0]} --accept-repeats", "stop every writer, run reject, run finish with --accept-repeats")
        self.follow(REJECT)
        self.shell(f"{FINISH[0]} --accept-repeats")

        self.assertGreater(self.lease(), BANDS[-1][-1])

    def test_needless_removal_does_not_raise_the_number_of_shards(self):
        self.shell(f"{BEGIN[0]} --removed 1")

        self.follow(CHECK)
        self.shell(edit(BEGIN, f"2 comments {BOTH}", "1 comments shard1/blog --removed 1"))

    def test_sequence_of_a_rehearsal_cannot_finish_the_real_shards(self):
        for shard in self.shards:
            self.create_database(shard, "copy")
        self.shell(f"{edit(BEGIN, '/blog', '/copy')} --sequence rehearsal")
        self.follow(BEGIN)

        self.assert_fails(f"{REJECT[0]} --sequence rehearsal", "pass --sequence comments")

        self.shell(f"{REJECT[0]} --sequence comments")

    def test_shard_that_was_rewound_and_has_generated_ids_in_the_gap_needs_consent(self):
        self.follow(BEGIN)
        self.create_database(self.shards[1], "blog")
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})")
        generated = self.generate(1)

        self.assert_fails(CHECK[0], "shard2/blog has no band.*run begin")
        self.assert_fails(BEGIN[0], "may have repeated.*--accept-repeats")
        self.shell(f"{BEGIN[0]} --accept-repeats")

        self.assertGreater(self.lease(), generated)
        self.assertIn(self.generate(1), BANDS[2])

    def test_shard_that_was_rewound_after_finish_is_stopped_again(self):
        self.follow(BEGIN, REJECT, FINISH)
        # One counter is in its band and the other is below the gap, so Highwater grants the ids of neither.
        self.shards[0].run("DROP TRIGGER comments_require_id", *GENERATE)
        self.create_database(self.shards[1], "blog")
        self.generate(1)

        self.assert_fails(CHECK[0], "^[^\n]*shard1/blog still accepts.*run reject$")

        self.assertNotIn("repeated", self.shell(REJECT[0]))
        self.follow(CHECK)

    def test_shard_without_a_band_after_finish_reports_that_ids_may_have_repeated(self):
        self.follow(BEGIN, REJECT, FINISH)
        self.create_database(self.shards[1], "blog")
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})")
        self.assertEqual(self.generate(1), self.lease())
        generated = self.generate(1)
        warning = f"shard2/blog .*may have repeated.*after reject, run check.*restart the writers.*duplicates from {GAP[0]}"

        for step in (BEGIN, CHECK, FINISH, RETIRE):
            self.assert_fails(step[0], warning)
        self.assertRegex(self.shell(REJECT[0]), warning)
        self.shell(span(self.shell(CHECK[0], succeeds=False), "highwater sequence advance"))

        self.follow(CHECK)
        self.assertGreater(self.lease(), generated)

    def test_check_finds_a_sequence_that_was_recreated_too_low_after_retire(self):
        self.follow(BEGIN, REJECT, FINISH, RETIRE)
        for shard in self.shards:
            stored = self.lease()
            shard.run(f"INSERT INTO comments (id) VALUES ({stored})")
        self.follow(CHECK)
        self.node = Node(self)
        self.node.cli("sequence", "create", "comments")

        self.shell(span(self.shell(CHECK[0], succeeds=False), "highwater sequence advance"))

        self.follow(CHECK)
        self.assertGreater(self.lease(), stored)

    def test_steps_continue_after_a_restore_of_the_cluster(self):
        self.follow(BEGIN)
        self.back_up_cluster()
        self.restore_cluster()

        self.follow(CHECK, BEGIN)

        self.assert_fails(edit(CHECK, BOTH, "shard1/blog"), "has 2 shards")
        self.follow(REJECT, FINISH, RETIRE)
        self.assertGreater(self.lease(), BANDS[-1][-1])

    def test_retired_shards_finish_again_after_a_restore_of_the_cluster(self):
        self.follow(BEGIN)
        self.back_up_cluster()
        self.follow(REJECT, FINISH, RETIRE)
        self.restore_cluster()

        (option,) = re.findall(r"or retired, pass (--removed \d+)", self.shell(FINISH[0], succeeds=False))
        self.shell(f"{FINISH[0]} {option}")

        self.follow(CHECK)
        self.assertGreater(self.lease(), BANDS[-1][-1])

    def test_first_begin_works_during_a_pending_restore(self):
        self.back_up_cluster()
        self.restore_cluster()

        self.follow(BEGIN)

        self.assertIn(self.lease(), GAP)

    def test_restore_that_skips_past_the_bands_does_not_replace_finish(self):
        self.follow(BEGIN)
        self.back_up_cluster()
        self.restore_cluster(f"--advance-by={BANDS[-1][-1]}")

        self.assert_fails(CHECK[0], "the gap has only 0 ids left.*run reject and finish")
        self.follow(REJECT)
        self.shell(FINISH[0])

        self.assertGreater(self.lease(), BANDS[-1][-1])

    def test_restore_that_lacks_spare_bands_gives_none_of_them_again(self):
        self.follow(BEGIN)
        self.back_up_cluster()
        for shard in (0, 1):
            self.set_counter(shard, BANDS[shard][-1])
        self.follow(BEGIN)
        ids = [self.generate(0), self.generate(1)]
        self.restore_cluster("--advance-by=1000")

        self.assert_fails(CHECK[0], "has not granted: run begin")
        self.follow(BEGIN)

        self.assertEqual([self.generate(0), self.generate(1)], [key + 1 for key in ids])
        self.set_counter(0, BANDS[2][-1])
        self.follow(BEGIN)
        self.assertGreater(self.generate(0), BANDS[3][-1])

    def test_clone_gets_its_own_band(self):
        self.follow(BEGIN)
        self.generate(0)
        self.copy_database(1, "clone")

        self.assert_fails(f"{CHECK[0]} shard1/clone", "shard1/clone has a band that overlaps.*run begin")
        self.shell(f"{edit(BEGIN, '--shards 2', '--shards 3')} shard1/clone")

        self.assertIn(self.generate(0), BANDS[0])
        self.assertEqual(self.shards[0].run(*GENERATE, database="clone"), [BANDS[2][0]])

    def test_table_of_another_application_needs_its_own_sequence(self):
        self.follow(BEGIN)
        for shard in self.shards:
            self.create_database(shard, "shop")
        steps = [edit(step, "/blog", "/shop") for step in (BEGIN, CHECK, REJECT, FINISH, RETIRE)]

        for step in (*steps, f"{steps[3]} --accept-repeats", f"{steps[0]} --removed 1"):
            self.assert_fails(step, "no listed shard has one of its bands.*another name with --sequence")
        self.assertEqual(self.shards[0].run("SHOW TRIGGERS", database="shop"), [])
        for step in steps:
            self.shell(f"{step} --sequence shop.comments")

        self.assertIn(self.lease(), GAP)
        self.follow(CHECK)

    def test_shards_that_were_all_rewound_get_new_bands_once_they_count_as_removed(self):
        self.follow(BEGIN)
        for shard in self.shards:
            self.create_database(shard, "blog")

        (option,) = re.findall(r"--removed \d+", self.shell(BEGIN[0], succeeds=False))
        self.shell(f"{BEGIN[0]} {option}")

        self.follow(CHECK)
        self.assertEqual([self.generate(0), self.generate(1)], [BANDS[2][0], BANDS[3][0]])

    def test_rehearsal_on_later_copies_is_sent_to_a_separate_cluster(self):
        self.follow(BEGIN)
        for number in (1, 2):
            self.copy_database(number, "copy")
        steps = [f"{edit(step, '/blog', '/copy')} --sequence rehearsal" for step in (BEGIN, REJECT, FINISH)]
        advice = 'a copy of the shards needs a separate cluster.*"Rehearse with copies"'

        self.assert_fails(steps[1], advice)
        real, self.node = self.node, Node(self)
        self.assert_fails(edit(REJECT, "/blog", "/copy"), advice)
        self.shell(edit(examples("Abandon a migration")[-1], " blog ", " copy "))
        for step in steps:
            self.shell(step)

        self.node = real
        self.assert_fails(steps[2], "rehearsal does not exist|has no sequence rehearsal")
        self.assertIn(self.lease(), GAP)
        self.follow(CHECK)

    def test_finished_rehearsal_needs_another_sequence(self):
        for shard in self.shards:
            self.create_database(shard, "copy")
        for step in (BEGIN, REJECT, FINISH):
            self.shell(edit(step, "/blog", "/copy"))

        self.assert_fails(BEGIN[0], "rehearsal.*--sequence")

        self.shell(f"{BEGIN[0]} --sequence comments2")

    def test_band_survives_a_restart_before_its_first_row(self):
        self.follow(BEGIN)
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})")

        self.shards[1].kill()
        self.shards[1].start()

        self.assertEqual(self.generate(1), BANDS[1][0])

    def test_explicit_ids_and_a_rebuild_set_off_neither_the_triggers_nor_the_check(self):
        self.follow(BEGIN)
        first = self.generate(0)

        self.shards[0].run(
            f"INSERT INTO comments (id) VALUES (NULL), ({self.lease()}), (0), ({self.lease()})",
            f"INSERT INTO comments (id) VALUES ({first}) ON DUPLICATE KEY UPDATE body = 'edited'",
            f"REPLACE INTO comments (id) VALUES ({first})",
        )
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})", "ALTER TABLE comments FORCE")

        self.follow(CHECK)
        self.assertIn(self.generate(0), BANDS[0])
        self.assertIn(self.generate(1), BANDS[1])

    def test_counter_that_leaves_its_band_fails_inserts_until_it_gets_a_new_band(self):
        causes = {
            "full band": [f"ALTER TABLE comments AUTO_INCREMENT = {BANDS[0][-1]}", *GENERATE],
            "truncation": ["SET foreign_key_checks = 0", "TRUNCATE comments"],
            # This sets the counter to the highest id plus 1, as a restart of an old server does.
            "reset": ["ALTER TABLE comments AUTO_INCREMENT = 1"],
        }
        for cause, statements in causes.items():
            with self.subTest(cause):
                self.setUp()
                self.follow(BEGIN)

                self.shards[0].run(*statements)

                self.assert_generates_nothing(0, OUTSIDE_BAND)
                self.assert_fails(CHECK[0], "shard1/blog has .*run begin")
                self.follow(BEGIN)
                self.assertEqual(self.generate(0), BANDS[2][0])

    def test_check_fails_once_a_band_or_the_gap_is_80_percent_full(self):
        self.follow(BEGIN)
        self.set_counter(0, BANDS[0][7_900_000])
        self.node.cli("sequence", "advance", "comments", GAP[23_000_000], "--yes")
        self.follow(CHECK)

        self.set_counter(0, BANDS[0][8_100_000])
        self.assert_fails(CHECK[0], "80% of its band: run begin")
        self.follow(BEGIN)
        self.node.cli("sequence", "advance", "comments", GAP[25_000_000], "--yes")
        self.assert_fails(CHECK[0], "the gap has only")

    def test_shard_without_a_spare_band_can_finish(self):
        self.follow(BEGIN)
        for _ in BANDS[2:]:
            self.node.cli("next", "comments.bands")
        self.set_counter(0, BANDS[0][-1])

        self.assert_fails(BEGIN[0], "no spare band.*reject and finish")

        self.follow(REJECT, FINISH)

    def test_widened_plan_is_named_and_adds_no_band(self):
        self.follow(BEGIN)
        self.node.cli("sequence", "alter", "comments.bands", "--column", "bigint", "--allow-string-ids")
        self.assertRegex(self.shell(CHECK[0]), f"maximum of comments.bands was changed.* end at {BANDS[-1][-1]}\nok")

        self.set_counter(0, BANDS[0][-1])
        self.shell(BEGIN[0])
        self.assertEqual(self.generate(0), BANDS[2][0])
        for _ in BANDS[3:]:
            self.node.cli("next", "comments.bands")
        self.set_counter(0, BANDS[2][-1])
        self.assert_fails(BEGIN[0], "no spare band.*reject and finish")

        for command, _ in (REJECT, FINISH, RETIRE, CHECK):
            self.shell(command)
        self.assertEqual(self.lease(), BANDS[-1].stop)

    def test_changed_maximum_of_an_interrupted_plan_is_named(self):
        working = (self.home / "highwater").read_text()
        self.install("highwater", f'[ "$2 $3" != "create comments" ] || exit 1\n{working}')
        self.assert_fails(BEGIN[0], "sequence create comments .* failed")
        self.install("highwater", working)
        self.node.cli("sequence", "alter", "comments.bands", "--column", "int")

        self.assert_fails(BEGIN[0], f"maximum of comments.bands is .* expects {BANDS[-1][-1]}.*set it back")

        self.node.cli("sequence", "alter", "comments.bands", "--max-value", BANDS[-1][-1])
        self.follow(BEGIN)

    def test_full_gap_fails_leases_until_the_sequence_continues_above_the_bands(self):
        self.follow(BEGIN)
        self.node.cli("sequence", "advance", "comments", GAP[-2], "--yes")
        comments = self.node.admin.sequence("comments")
        self.assertEqual(comments.next_id(), GAP[-1])
        self.assertRaisesRegex(highwater.Refused, "exhausted", comments.next_id)

        self.follow(REJECT, FINISH)

        self.assertGreater(comments.next_id(), BANDS[-1][-1])

    def test_raised_maximum_without_an_advance_fails_inserts_instead_of_repeating_an_id(self):
        self.follow(BEGIN)
        self.node.cli("sequence", "advance", "comments", GAP[-1], "--yes")
        generated = self.generate(0)

        self.node.cli("sequence", "alter", "comments", "--column", "int")

        self.assertEqual(self.lease(), generated)
        with self.assertRaisesRegex(pymysql.MySQLError, IN_A_BAND):
            self.shards[1].run(f"INSERT INTO comments (id) VALUES ({generated})")
        self.assert_fails(CHECK[0], "maximum of comments is above the gap")
        self.follow(REJECT, FINISH)
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})")

    def test_last_insert_id_returns_an_earlier_row_after_an_explicit_id(self):
        self.follow(BEGIN)

        reported = self.shards[0].run(GENERATE[0], f"INSERT INTO comments (id) VALUES ({self.lease()})", GENERATE[1])

        self.assertEqual(reported, [BANDS[0][0]])

    def test_replica_is_refused_as_a_shard_and_continues_in_the_band_once_promoted(self):
        primary, replica = self.shards[0], Server(self, 3)
        replica.follow(primary)
        replica.catch_up(primary)
        self.shards[0] = replica
        self.assert_fails(BEGIN[0], "shard1/blog is a replica")
        replica.run("SET GLOBAL read_only = 1")
        self.assert_fails(CHECK[0], "shard1/blog is read-only")
        self.assert_nothing_changed()

        self.shards[0] = primary
        self.follow(BEGIN)
        primary.run(f"INSERT INTO comments (id) VALUES (NULL), ({self.lease()})")
        replica.catch_up(primary)
        replica.run("STOP REPLICA", "SET GLOBAL read_only = 0")
        self.shards[0] = replica

        self.follow(CHECK)
        self.assertIn(self.generate(0), BANDS[0][1:])
        self.set_counter(0, BANDS[1][0])
        self.assert_generates_nothing(0, OUTSIDE_BAND)
        self.follow(BEGIN)

    def test_abandoned_migration_repeats_no_id_and_can_begin_again(self):
        self.follow(BEGIN)
        granted = self.lease()
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({granted})")

        self.follow(*examples("Abandon a migration"))

        self.assertEqual([shard.run("SHOW TRIGGERS") for shard in self.shards], [[], []])
        self.shell("highwater next comments", succeeds=False)
        self.assertEqual([self.generate(0), self.generate(1)], [BANDS[0][0], BANDS[1][0]])
        self.assert_fails(BEGIN[0], "retired.*--sequence")
        self.shell(f"{BEGIN[0]} --sequence comments2")
        self.assertGreater(int(self.node.cli("next", "comments2")), BANDS[1][0])

    def test_counters_of_an_abandoned_migration_can_be_moved_past_all_bands(self):
        self.follow(BEGIN)
        self.follow(*examples("Abandon a migration"))

        for shard in self.shards:
            shard.run(span(GUIDE, "ALTER TABLE comments AUTO_INCREMENT"))

        self.assertGreater(min(self.generate(0), self.generate(1)), BANDS[-1][-1])

    def test_rollback_continues_above_all_ids(self):
        self.follow(BEGIN, REJECT, FINISH)
        granted = self.lease()

        statements = span(REFERENCE, "ALTER TABLE comments AUTO_INCREMENT").replace("NEXT", str(granted + 2)).split(";")
        triggers = [span(REFERENCE, name) for name in ("comments_generated_id", "comments_explicit_id")]
        self.shards[0].run(*statements, *(f"DROP TRIGGER {name}" for name in triggers))

        self.assertGreater(self.generate(0), granted)

    def test_recipe_with_a_pause_accepts_a_table_that_never_had_a_row_and_can_be_retired(self):
        for command, _ in examples("AUTO_INCREMENT with a pause", REFERENCE):
            self.shell(command.replace("mysql ", "mysql -h shard2 "))
        self.assert_generates_nothing(1, "lease the id from Highwater")

        self.shell(edit(RETIRE, BOTH, "shard2/blog"))

        self.assert_generates_nothing(1, "doesn't have a default value")


class Setups(Shards):
    """Covers other columns, names, accounts and applications than those of the guide."""

    def create_tables(self, statement):
        for shard in self.shards:
            self.create_database(shard, "blog", [statement])

    def test_plan_fits_the_type_of_the_column(self):
        cases = [
            ("mediumint", 5000, 2**23 - 1),
            ("int", 2_000_000_000, 2**31 - 1),
            ("int unsigned", 3_000_000_000, 2**32 - 1),
            ("bigint", 5000, 2**53 - 1),
            ("bigint", 2**53 - 1000, 2**63 - 1),
            ("bigint unsigned", 2**62, 2**63 - 1),
        ]
        for column, used, limit in cases:
            with self.subTest(column=column, used=used):
                self.setUp()
                self.create_tables(f"CREATE TABLE comments (id {column} AUTO_INCREMENT PRIMARY KEY)")
                self.shards[1].run(f"INSERT INTO comments VALUES (-1 * {'unsigned' not in column}), ({used})")

                self.follow(BEGIN)
                ids = [used, self.lease(), self.generate(0), self.generate(1)]
                self.follow(REJECT)
                self.shell(FINISH[0])
                ids.append(self.lease())

                self.assertEqual(ids, sorted(set(ids)))
                self.assertLessEqual(ids[-1], used + (limit - used) // 4 + 1)
                self.assertEqual(
                    int(json.loads(self.node.cli("sequence", "show", "comments", "--json"))["max_value"]), limit
                )

    def test_table_that_cannot_use_bands_is_refused(self):
        for table, message in [
            ("(id int AUTO_INCREMENT PRIMARY KEY) ENGINE = MyISAM", "must use InnoDB"),
            ("(id int AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT = 2147480000", "too few unused ids"),
            (f"(id bigint unsigned AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT = {2**63 + 5}", "too few unused ids"),
            (f"(id bigint unsigned AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT = {2**64 - 9}", "too few unused ids"),
            ("(id int PRIMARY KEY)", "no AUTO_INCREMENT column"),
        ]:
            with self.subTest(table):
                self.create_tables(f"CREATE TABLE comments {table}")

                self.assert_fails(BEGIN[0], message)

                self.assert_nothing_changed()

    def run_printed_statements(self, output):
        for number, statement in re.findall(r"shard(\d)/blog: .* run: (.*)", output):
            self.shell(f"mysql -h shard{number} blog -e {shlex.quote(statement)}")

    def test_begin_keeps_inserts_that_omit_an_enum_working(self):
        columns = "`a``b` enum('it''s, \\\\ new', 'old') NOT NULL, c enum('', 'x') NOT NULL"
        self.create_tables(f"CREATE TABLE comments (id int AUTO_INCREMENT PRIMARY KEY, {columns})")
        self.generate(0)

        if not MYSQL:
            self.assert_fails(PREVIEW[0], "ENUM NOT NULL")
            output = self.shell(BEGIN[0], succeeds=False)
            self.assert_nothing_changed()
            self.run_printed_statements(output)
        self.follow(BEGIN)

        for number, shard in enumerate(self.shards):
            self.assertIn(self.generate(number), BANDS[number])
            self.assertEqual(shard.run("SELECT DISTINCT CONCAT(`a``b`, c) FROM comments"), ["it's, \\ new"])

    def test_begin_accepts_columns_for_which_its_triggers_change_nothing(self):
        columns = "a enum('x'), b enum('x') NOT NULL DEFAULT 'x', c set('x') NOT NULL, d int NOT NULL"
        self.create_tables(f"CREATE TABLE comments (id int AUTO_INCREMENT PRIMARY KEY, {columns})")
        # This shard's writers already have to name the column.
        self.shards[1].run(
            "ALTER TABLE comments ADD e enum('x') NOT NULL",
            "CREATE TRIGGER own BEFORE INSERT ON comments FOR EACH ROW DO 0",
        )

        self.follow(BEGIN)

        self.assertEqual(self.shards[0].run("SET sql_mode = ''", *GENERATE), [BANDS[0][0]])

    def test_reject_stops_a_restored_shard_and_prints_the_default_that_its_enum_needs(self):
        self.follow(BEGIN, REJECT, FINISH)
        self.create_database(self.shards[1], "blog")
        self.shards[1].run("ALTER TABLE comments ADD state enum('new') NOT NULL")

        self.run_printed_statements(self.shell(REJECT[0]))

        self.assert_generates_nothing(1, "lease the id from Highwater")
        self.shards[1].run(f"INSERT INTO comments (id) VALUES ({self.lease()})")

    def test_check_warns_if_it_cannot_tell_which_column_was_retired(self):
        self.node.cli("sequence", "create", "comments")
        for keys in ("PRIMARY KEY (tenant, id)", "PRIMARY KEY (tenant), UNIQUE (id)"):
            with self.subTest(keys):
                self.create_tables(f"CREATE TABLE comments (tenant int, id int, {keys})")
                self.shards[0].run(f"INSERT INTO comments VALUES (9000, {self.lease()})")

                self.assertRegex(self.shell(CHECK[0]), "warning: shard1/blog.*not compared")

    def test_wrong_arguments_are_refused(self):
        self.assert_fails(edit(BEGIN, "--shards 2 ", ""), "pass --shards")
        self.assert_fails(edit(BEGIN, "comments", "comment"), "has no table")
        self.assert_fails(edit(BEGIN, "shard2", "shard3"), "shard3/blog: a statement failed")
        self.assert_fails(f"{BEGIN[0]} --band-size 1000000000", "lower --band-size")
        self.shards[1] = self.shards[0]
        self.assert_fails(BEGIN[0], "are the same database")
        self.assert_nothing_changed()

    def test_sequence_that_begin_did_not_create_is_refused(self):
        self.node.cli("sequence", "create", "comments")

        self.assert_fails(BEGIN[0], "already exists.*--sequence")

        self.shell(f"{BEGIN[0]} --sequence blog.comments --band-size 1000")
        self.assertEqual(self.generate(0), 10_000)

    def test_shards_with_an_increment_keep_their_offsets(self):
        for offset, shard in enumerate(self.shards, 1):
            shard.run(f"SET GLOBAL auto_increment_increment = 7, GLOBAL auto_increment_offset = {offset}")
            self.addCleanup(shard.run, "SET GLOBAL auto_increment_increment = 1, GLOBAL auto_increment_offset = 1")

        self.follow(BEGIN)

        ids = [self.generate(0), self.generate(1)]
        self.assertEqual([key % 7 for key in ids], [1, 2])
        self.assertEqual([key // 70_000_000 for key in ids], [5, 6])
        self.follow(CHECK)

    def test_odd_names_work_and_retire_keeps_the_rest_of_the_definition(self):
        for table in ("café`s '$x' \\ // order", "t" * 64):
            with self.subTest(table):
                self.setUp()
                quoted = "`" + table.replace("`", "``") + "`"
                key = (
                    "`my AUTO_INCREMENT key` int(9) unsigned zerofill AUTO_INCREMENT COMMENT 'it''s AUTO_INCREMENT \\\\ //,'"
                )
                self.create_tables(f"CREATE TABLE {quoted} ({key}, PRIMARY KEY (`my AUTO_INCREMENT key`))")
                describe = (
                    "SELECT CONCAT_WS('|', column_type, is_nullable, column_comment) FROM information_schema.columns"
                    " WHERE table_schema = 'blog'"
                )
                before = self.shards[0].run(describe)
                insert = f"INSERT INTO {quoted} VALUES ()"

                def step(step, table=table):
                    self.shell(edit(step, "comments", f"--sequence odd {shlex.quote(table)}"))

                step(BEGIN)
                self.assertEqual(self.shards[1].run(insert, GENERATE[1]), [BANDS[1][0]])
                for later in (REJECT, FINISH, RETIRE):
                    step(later)

                self.assertEqual(self.shards[0].run(describe), before)
                self.assertEqual(self.shards[0].run("SHOW TRIGGERS"), [])
                self.assertRaisesRegex(pymysql.MySQLError, "default value", self.shards[0].run, insert)

    def test_triggers_only_prints_the_statement_that_completes_the_retirement(self):
        self.follow(BEGIN, REJECT, FINISH)
        self.shell(f"{RETIRE[0]} --triggers-only")

        printed = self.shell(f"{RETIRE[0]} --triggers-only")

        self.assertEqual(self.shards[0].run("SHOW TRIGGERS"), [])
        self.shards[0].run("SET foreign_key_checks = 0", printed.splitlines()[0].split("still needs ")[1])
        self.assert_generates_nothing(0, "doesn't have a default value")

    def test_retire_changes_no_shard_until_every_server_is_strict(self):
        lax = self.shards[1]
        lax.run("SET GLOBAL sql_mode = ''")
        self.addCleanup(lax.run, "SET GLOBAL sql_mode = DEFAULT")
        self.follow(BEGIN, REJECT, FINISH)
        triggers = [shard.run("SHOW TRIGGERS") for shard in self.shards]

        for option in ("", "--dry-run", "--triggers-only"):
            error = self.shell(f"{RETIRE[0]} {option}", succeeds=False)
            ((shard, mode),) = re.findall(r"(\S+) has no strict sql_mode.*add (\w+)", error)
            self.assertEqual(shard, "shard2/blog")

        self.assertEqual([shard.run("SHOW TRIGGERS") for shard in self.shards], triggers)
        lax.run(f"SET GLOBAL sql_mode = '{mode}'")
        self.follow(RETIRE)
        self.assert_generates_nothing(1, "doesn't have a default value")

        # A repeated run has no column left to change.
        lax.run("SET GLOBAL sql_mode = ''")
        self.follow(RETIRE)

    def test_loop_over_tables_stops_at_a_failure_and_can_run_again(self):
        (loop,) = examples("Many tables")
        self.assert_fails(loop[0], "has no table photos")
        for shard in self.shards:
            shard.run("CREATE TABLE photos LIKE comments")

        self.follow(loop, CHECK)

        self.shell(edit(CHECK, "comments", "photos"))

    def test_option_file_supplies_a_password_and_cannot_hide_an_error(self):
        server = self.shards[0]
        server.run("CREATE USER owner@localhost IDENTIFIED BY 'secret'", "GRANT ALL ON blog.* TO owner@localhost")
        self.addCleanup(server.run, "DROP USER owner@localhost")
        options = f"[mysql]\nuser=owner\npassword=secret\nsocket={server.socket}\nforce\ntable\n"
        options += "vertical\nhtml\nxml\nshow-warnings\n"
        begin = f'MYSQL="$CLIENT" {edit(BEGIN, f"2 comments {BOTH}", "1 comments ./one.cnf/blog")}'

        (self.home / "one.cnf").write_text(f"{options}verbose\n")
        self.assert_fails(begin, "remove verbose")
        (self.home / "one.cnf").write_text(options)
        self.assert_fails(begin, "REPLICATION CLIENT")
        server.run(f"GRANT {'REPLICATION CLIENT' if MYSQL else 'SLAVE MONITOR'} ON *.* TO owner@localhost")
        self.assert_fails(begin, "SUPER")
        server.run("GRANT SUPER ON *.* TO owner@localhost")
        self.shell(begin)

        self.assertEqual(self.generate(0), 40_000_000)

    def create_account(self, user, *grants):
        """Creates an account on each shard, and returns the variable with which the script uses it."""
        for shard in self.shards:
            shard.run(f"CREATE USER {user}@localhost")
            self.addCleanup(shard.run, f"DROP USER IF EXISTS {user}@localhost")
        self.grant(user, *grants)
        self.install(user, f'exec mysql "$@" --user={user}')
        return f"MYSQL={user}"

    def grant(self, user, *grants):
        for shard in self.shards:
            shard.run(*(f"GRANT {grant} TO {user}@localhost" for grant in grants))

    def test_each_step_works_with_the_documented_privileges(self):
        replication = "REPLICATION CLIENT" if MYSQL else "SLAVE MONITOR"
        others = {
            "begin": ["LOCK TABLES ON blog.*", f"{replication} ON *.*"],
            "check": [span(GUIDE, "SELECT (user, host)")],
        }
        for shard in self.shards:
            shard.run("SET GLOBAL log_bin_trust_function_creators = 1")
            self.addCleanup(shard.run, "SET GLOBAL log_bin_trust_function_creators = 0")

        for step in ("begin", "check", "reject", "allow", "reject", "finish", "retire"):
            if not (self.home / f"may_{step}").exists():
                privileges = re.search(rf"(?m)^\|[^|]*`{step}`[^|]*\| `(.*?)`", GUIDE)[1]
                self.create_account(f"may_{step}", f"{privileges} ON comments", *others.get(step, []))

            self.assertNotIn("warning", self.shell(f"MYSQL=may_{step} {edit(BEGIN, 'begin', step)}"))

            if step == "allow":
                self.assertIn(self.generate(0), BANDS[0])

    def test_check_names_the_privileges_that_it_lacks(self):
        reader = self.create_account("reader", "SELECT ON blog.*")
        monitor = f"{self.create_account('monitor', 'SELECT ON blog.*')} {CHECK[0]}"
        self.follow(BEGIN)

        self.assert_fails(monitor, "^[^\n]*grant the user the TRIGGER privilege on comments")
        self.grant("monitor", "TRIGGER ON comments")
        self.grant("monitor", re.search("still exists: grant the user (.*)", self.shell(monitor))[1])
        self.assertRegex(self.shell(monitor), "^ok")

        # No trigger is left to hide.
        self.follow(REJECT, FINISH, RETIRE)
        self.assertRegex(self.shell(f"{reader} {CHECK[0]}"), "^ok")

    def test_check_finds_that_the_account_of_the_triggers_was_dropped(self):
        self.shell(f"{self.create_account('leaver', 'ALL ON *.*')} {BEGIN[0]}")
        self.follow(CHECK)
        self.shards[1].run("DROP USER leaver@localhost")
        self.assert_generates_nothing(1, "definer")

        self.run_printed_statements(self.shell(CHECK[0], succeeds=False))

        self.follow(CHECK)
        self.assertIn(self.generate(1), BANDS[1])

    def test_shard_can_have_a_port(self):
        self.install("client", 'exec "$CLIENT" --no-defaults --user=root "$@"')

        self.shell(f"MYSQL=client {edit(BEGIN, f'2 comments {BOTH}', f'1 comments 127.0.0.1:{self.shards[0].port}/blog')}")

        self.assertEqual(self.generate(0), 40_000_000)

    def test_django_writers_move_if_the_migration_comes_last(self):
        for shard in self.shards:
            self.create_database(shard, "blog", schema=[])
        (self.home / "blog").mkdir()
        databases = {
            name: {"ENGINE": "django.db.backends.mysql", "NAME": "blog", "USER": "root", "HOST": shard.socket}
            for name, shard in zip(("default", "second"), self.shards)
        }
        cluster = {"NODES": [self.node.url], "TOKEN_FILE": str(self.node.admin_token)}
        (self.home / "settings.py").write_text(DJANGO_SETTINGS.format(databases=databases, cluster=cluster))

        def manage(*arguments):
            return run(sys.executable, "-B", "-m", "django", *arguments, "--settings", "settings", cwd=self.home)

        def deploy(key):
            (self.home / "blog/models.py").write_text(DJANGO_MODEL.format(key=key))

        def migrate():
            manage("makemigrations", "blog")
            for name in databases:
                manage("migrate", "--database", name)

        def insert():
            code = "from blog.models import Comment; print(Comment.objects.create().id)"
            return int(manage("shell", "--command", code).split()[-1])

        deploy("models.AutoField(primary_key=True)")
        migrate()
        self.follow(BEGIN)
        self.assertIn(insert(), BANDS[0])
        deploy('IdField("comments", primary_key=True)')
        self.assertIn(insert(), GAP)
        self.assertIn(self.generate(0), BANDS[0])
        self.follow(REJECT)
        self.shell(FINISH[0])

        migrate()

        self.assertGreater(insert(), BANDS[-1][-1])
        self.follow(RETIRE)
        self.assertGreater(insert(), BANDS[-1][-1])


class ReleasedBands(Shards):
    """Covers shards that got their bands from band.sql, with the commands of release 0.8.0."""

    def give_band(self, shard, first, change="", succeeds=True):
        script = f"{change}s/BAND_FIRST/{first}/; s/BAND_LAST/{first + 999_999}/"
        return self.shell(f"sed '{script}' band.sql | mysql -h shard{shard} --batch blog > shard{shard}.tsv", succeeds)

    def give_bands(self, second=2_000_000, change=""):
        self.give_band(1, 1_000_000)
        self.give_band(2, second, change)

    def import_marks(self, files="shard1.tsv shard2.tsv"):
        self.shell(f"highwater sequence import {files}")

    def test_script_keeps_the_bands_and_finishes_above_them(self):
        self.give_bands()
        self.assert_fails(BEGIN[0], "highwater sequence import")
        self.import_marks()

        self.assertIn("cannot tell whether every shard is listed", self.shell(BEGIN[0]))

        self.assertEqual([self.generate(0), self.generate(1)], [1_000_000, 2_000_000])
        self.assertIn(self.lease(), range(5001, 1_000_000))
        self.follow(REJECT)
        self.shell(FINISH[0])
        self.follow(RETIRE)
        self.assertEqual(self.lease(), 4_000_000)
        self.assertEqual(self.shards[0].run("SHOW TRIGGERS"), [])

    def test_full_band_gets_its_spare_from_band_sql(self):
        self.give_bands()
        self.import_marks()
        self.set_counter(0, 2_000_000)
        self.assert_generates_nothing(0, OUTSIDE_BAND)

        self.assert_fails(BEGIN[0], "an unused band with band.sql")
        self.follow(SPARE_BAND)

        self.shell(CHECK[0])
        self.assertEqual(self.generate(0), 3_000_000)

    def test_shard_that_was_left_out_gets_a_band_and_its_mark_is_imported(self):
        self.give_band(2, 2_000_000)
        self.import_marks("shard2.tsv")

        self.assert_fails(CHECK[0], 'shard1/blog has no band.*"Bands from band.sql"')
        self.follow(SPARE_BAND)
        self.shell(span(GUIDE, "highwater sequence import spare"))

        self.shell(CHECK[0])
        self.assertGreater(self.lease(), 5000)

    def test_check_finds_a_band_that_was_given_twice(self):
        self.give_bands(second=1_000_000)
        self.import_marks()

        self.assert_fails(CHECK[0], "overlaps")

    def test_check_finds_a_mark_that_was_not_imported(self):
        self.give_bands()
        self.shards[0].run("INSERT INTO comments (id) VALUES (4000)")
        self.import_marks("shard2.tsv")

        self.assert_fails(FIRST_CHECK[0], "`highwater sequence advance comments 4000 --yes`")

        self.shell("highwater sequence advance comments 4000 --yes")
        self.follow(FIRST_CHECK)

    def test_finish_skips_the_widest_bands_if_the_shards_disagree(self):
        self.give_bands(second=4_000_000, change="s/3999999/4999999/g; ")
        self.import_marks()
        self.assert_fails(CHECK[0], "expects the bands")
        self.follow(REJECT)

        self.assert_fails(FINISH[0], "--accept-repeats")
        self.shell(f"{FINISH[0]} --accept-repeats")

        self.assertEqual(self.lease(), 5_000_000)

    def test_band_sql_rejects_a_wrong_band_or_engine(self):
        self.assertIn("must lie within", self.give_band(1, 4_000_000, succeeds=False))
        self.set_counter(0, 1_500_000)
        self.assertIn("must begin above the counter", self.give_band(1, 1_000_000, succeeds=False))
        self.shards[1].run("DROP TABLE likes", "ALTER TABLE comments ENGINE = MyISAM")
        self.assertIn("must use InnoDB", self.give_band(2, 2_000_000, succeeds=False))

    def test_account_that_cannot_create_triggers_keeps_those_of_the_earlier_band(self):
        self.give_bands()
        self.shards[0].run("CREATE USER owner@localhost", "GRANT ALL ON blog.* TO owner@localhost")
        self.set_counter(0, 2_000_000)

        self.assert_fails(edit(SPARE_BAND, "blog", "--user=owner blog"), "SUPER")

        self.assert_generates_nothing(0, OUTSIDE_BAND)
