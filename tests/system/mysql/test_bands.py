"""Runs the recipe for an AUTO_INCREMENT column in docs/guide/migrate.md, and the mistakes that an operator can make."""

import re
from concurrent.futures import ThreadPoolExecutor

import highwater
import pymysql
from nodes import Node, wait_until
from pages import span
from recipe import (
    BANDS,
    BEGIN,
    BOTH,
    CHECK,
    FINISH,
    GAP,
    GENERATE,
    GUIDE,
    IN_A_BAND,
    OUTSIDE_BAND,
    PREVIEW,
    REFERENCE,
    REJECT,
    RETIRE,
    Shards,
    edit,
    examples,
)
from servers import MYSQL, Server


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
