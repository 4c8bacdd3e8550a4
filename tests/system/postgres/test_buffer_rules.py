"""Tests each rule in part 3 of clients/postgres/highwater.sql with the interleaving that needs it."""

import json
import os
import re
import signal
from contextlib import suppress

import buffer_bugs as bugs
from buffers import RESERVE, connect
from interleaving import (
    DESCENDING,
    DISCARD,
    DISCARDED,
    EXHAUSTED,
    FILL,
    OVERFLOW,
    RANGE_IDS,
    REVIEW,
    STOPPED,
    WAITING,
    WASTED,
    Scenarios,
    detects,
    edited_script,
)
from nodes import wait_until
from psycopg import errors
from shards import value
from tools import ROOT, run

RELEASE_0_7_0 = ROOT / "tests/compat/0.7.0/sql/clients/postgres/highwater.sql"
RESET_STATISTICS = "SELECT pg_stat_reset_shared('bgwriter')"


class Rules(Scenarios):
    def test_internals_page_lists_each_scenario(self):
        listed = re.findall(r"`(test_\w+)`", (ROOT / "docs/internals/shards.md").read_text())

        self.assertCountEqual([*listed, self._testMethodName], [name for name in dir(self) if name.startswith("test_")])

    # The lock

    def assert_discard_takes_effect(self, statement=DISCARD):
        """Advances the sequence and discards the buffer, as an operator does after loading rows with their ids."""
        self.skip_to(1_000)
        self.start(statement)
        self.assertGreater(min(self.use_both_ranges()), 1_000, DISCARDED)

    @detects(bugs.CALLER_LOCKS)
    def test_caller_takes_an_id_while_a_review_holds_the_lock(self):
        self.take()
        self.stop("before write stamp", statement=REVIEW)

        self.assertTrue(self.start().future.done(), WAITING)

    @detects(bugs.REVIEW_UNLOCKED)
    def test_only_one_caller_starts_the_spare_range(self):
        self.take(RANGE_IDS)
        self.stop("before clear spare_last")

        self.start()

    @detects(bugs.STORE_UNLOCKED)
    def test_discard_drops_a_range_that_is_being_stored(self):
        self.stop("before write spare_first", statement=FILL)

        self.assert_discard_takes_effect(f"{DISCARD}; {REVIEW}")

    @detects(bugs.DISCARDS_IGNORED)
    def test_discard_drops_a_range_that_is_leased_but_not_stored(self):
        self.stop("before write node", statement=FILL)

        self.assert_discard_takes_effect(f"{DISCARD}; {REVIEW}")

    @detects(bugs.HASTEN_UNLOCKED)
    def test_hastened_review_does_not_undo_a_discard(self):
        self.take()
        self.stop("before write stamp", statement=FILL)

        self.assert_discard_takes_effect()

    @detects(bugs.DISCARD_UNLOCKED)
    def test_review_does_not_undo_a_discard(self):
        self.take()
        self.stop("before write stamp", statement=REVIEW)

        self.assert_discard_takes_effect()

    # Concurrent callers

    @detects(bugs.TICKET_NOT_ATOMIC)
    def test_concurrent_callers_get_different_tickets(self):
        self.take()
        self.stop("after advance ticket", "after read ticket")

        self.take()

    @detects(bugs.REVIEW_TRUSTS_TICKET)
    def test_review_gets_no_id_if_a_caller_takes_the_last_one_first(self):
        self.skip_to(2**62)
        self.take(RANGE_IDS - 1)
        caller = self.stop("before advance ticket")
        self.execute("SELECT highwater.set_review('{name}', highwater.clock_ms() - 1)")
        self.stop("before advance ticket")

        caller.resume()

    @detects(bugs.LAST_READ_AFTER_TICKET)
    def test_ticket_of_an_earlier_range_gives_no_id_of_a_later_one(self):
        self.start_ranges(*self.colliding_ids())
        self.stop("after advance ticket")

        self.take(RANGE_IDS - 1)

        self.use_both_ranges()

    @detects(bugs.LATER_TICKET_KEPT, bugs.COUNTER_ADVANCED_BEFORE_TICKET)
    def test_ticket_of_a_later_range_gives_no_id_of_an_earlier_one(self):
        self.start_ranges(*self.colliding_ids())
        self.stop("before advance ticket")

        self.take(RANGE_IDS)

    @detects(bugs.COUNTER_WRITTEN_AFTER_TICKET)
    def test_counter_has_left_the_earlier_range_before_the_first_later_ticket(self):
        self.start_ranges(*self.colliding_ids())
        self.take()
        # The counter is now behind, so it stays within the range after the last ticket.
        self.cancel("before advance counter")
        self.take(RANGE_IDS - 3)
        caller = self.stop("before advance ticket")
        self.stop("after write ticket")

        caller.resume()

    @detects(bugs.TICKET_NOT_CLEARED, bugs.TICKET_NOT_CLEARED_AND_LAST_FIRST)
    def test_exhausted_ticket_gives_no_id_of_a_half_written_range(self):
        # A ticket that has passed the first seal is then less than 2^32 below the second.
        self.start_ranges(*self.colliding_ids(difference=2**32))
        self.take(RANGE_IDS - 1)
        self.stop("before write ticket")

        self.start()

    @detects(bugs.LATE_LEASE_STORED)
    def test_slow_refill_does_not_store_its_range_after_a_later_one(self):
        (port,) = self.cluster.ports
        self.addCleanup(self.server.run, f"ALTER SERVER highwater OPTIONS (SET port '{port}')")
        self.execute(f"ALTER SERVER highwater OPTIONS (SET port '{port},{port}')")
        self.stop("before write node")
        # After a stall, the other callers try the next node.
        self.execute("SELECT setval('highwater.node', 1)")
        self.take()

        self.use_both_ranges()

        self.assertEqual(self.ids, sorted(self.ids), DESCENDING)

    @detects(bugs.LOWER_LEASE_STORED)
    def test_range_that_the_cluster_grants_again_is_not_stored(self):
        (first,) = self.take()

        self.grant_again(first)

        self.take_until_stopped()

    # Lost grants

    def grant_again(self, first, earlier="highwater.read_buffer('{name}')"):
        """Ends a lease with a range that starts at this id. `earlier` is the buffer at the start of the lease."""
        with suppress(errors.ObjectNotInPrerequisiteState):
            granted = f"({first}, 1, {RANGE_IDS}, 0, 0, highwater.clock_ms())"
            self.execute(f"SELECT highwater.store_range('{{name}}', {granted}, {earlier})")

    def take_until_stopped(self):
        with suppress(errors.ObjectNotInPrerequisiteState):
            for _ in range(2 * RANGE_IDS + 1):
                self.take()

    def give_next_range_to_another_shard(self):
        """Assumes that the cluster has lost the grant of the ids above its mark."""
        mark = self.cluster.mark(self.name)
        self.foreign_ranges.append(range(mark + 1, mark + RANGE_IDS + 1))

    @detects(bugs.LAST_FORGOTTEN)
    def test_emptied_buffer_stores_no_range_that_the_cluster_grants_again(self):
        (first,) = self.take()
        self.execute(f"{DISCARD}; {REVIEW}")

        self.grant_again(first)

        self.take_until_stopped()

    @detects(bugs.LAST_READ_AFTER_LEASE)
    def test_lease_that_another_has_overtaken_does_not_stop_the_buffer(self):
        self.execute(REVIEW)
        earlier = value(self.admin, self.sql("SELECT highwater.read_buffer('{name}')::text"))
        self.skip_to(RANGE_IDS)
        self.take()

        self.grant_again(1, f"'{earlier}'")

        self.take_until_stopped()
        self.assertGreater(len(self.ids), 2 * RANGE_IDS, STOPPED)

    @detects(bugs.STOP_NOT_STORED)
    def test_buffer_that_has_seen_a_repeat_leases_no_higher_range(self):
        (first,) = self.take()
        self.give_next_range_to_another_shard()

        self.grant_again(first)

        self.take_until_stopped()

    @detects(bugs.STOP_IGNORED_AFTER_LEASE)
    def test_range_that_was_leased_before_the_stop_is_not_stored(self):
        self.execute(FILL)
        self.give_next_range_to_another_shard()
        self.stop("before write node")

        self.grant_again(1)

        self.finish()
        self.take_until_stopped()

    @detects(bugs.STOP_DROPS_SPARE)
    def test_stopped_buffer_keeps_its_ids(self):
        (first,) = self.take()

        self.grant_again(first)

        self.take_until_stopped()
        self.assertEqual(len(self.ids), 2 * RANGE_IDS, WASTED)

    @detects(bugs.STOP_IGNORES_DISCARD)
    def test_lease_from_before_the_recovery_does_not_stop_the_buffer(self):
        (first,) = self.take()
        earlier = value(self.admin, self.sql("SELECT highwater.read_buffer('{name}')::text"))
        self.execute(DISCARD)

        self.grant_again(first, f"'{earlier}'")

        self.take_until_stopped()
        self.assertGreater(len(self.ids), 1, STOPPED)

    # Cancellation

    @detects(bugs.SPARE_REMOVED_LATE)
    def test_cancel_leaves_no_range_both_current_and_spare(self):
        self.take(RANGE_IDS)

        self.cancel("after write ticket")

        self.use_both_ranges()

    @detects(bugs.LAST_WRITTEN_AFTER_SEAL)
    def test_cancel_does_not_seal_the_previous_current_range(self):
        self.start_ranges(*self.colliding_ids())
        self.take(RANGE_IDS - 1)

        self.cancel("before write last")

        self.use_both_ranges()

    @detects(bugs.SPARE_WRITTEN_AFTER_SEAL)
    def test_cancel_does_not_seal_the_previous_spare_range(self):
        previous_first, next_first = self.colliding_ids()
        self.skip_to(previous_first - 1)
        self.execute(FILL)
        self.skip_to(next_first - 1)

        self.cancel("before write spare_first")

        self.use_both_ranges()

    @detects(bugs.REPLACED_SPARE_KEPT)
    def test_cancel_does_not_give_a_spare_range_the_size_of_its_predecessor(self):
        # A refill leases more ids than the spare range has. This buffer uses only every tenth, so its range can shrink.
        self.create_buffer(increment=10)
        previous_first, next_first = self.colliding_ids()
        self.cluster.cli("sequence", "alter", self.name, "--max-lease", 100)
        self.skip_to(previous_first - 1)
        self.execute(FILL)
        self.cluster.cli("sequence", "alter", self.name, "--max-lease", 20)
        self.skip_to(next_first - 1)

        self.cancel("before write spare_last", statement=FILL)

        self.skip_to(next_first + 1_000)
        self.take(3)

    @detects(bugs.STAMP_WRITTEN_BEFORE_RESET)
    def test_cancel_does_not_undo_a_discard(self):
        self.take()
        self.skip_to(1_000)
        self.execute(DISCARD)

        self.cancel("before clear ticket")

        self.assertGreater(min(self.take()), 1_000, DISCARDED)

    # Copies and restores

    def copy_database(self):
        """Copies the database, and returns the name of the copy."""
        self.execute("CREATE DATABASE {name} TEMPLATE postgres STRATEGY file_copy")
        self.addCleanup(self.server.run, f"DROP DATABASE {self.name}")
        return self.name

    def dump(self, *registers):
        """Returns the statements that a data-only dump has for these registers."""
        names = [self.registers[each] for each in registers]
        return ";".join(f"SELECT setval('{name}', {value(self.admin, f'SELECT last_value FROM {name}')})" for name in names)

    @detects(bugs.FINGERPRINT_WITHOUT_DATABASE)
    def test_template_copy_takes_no_id_of_its_source(self):
        self.take()
        copy = self.copy_database()
        self.take()

        self.use_database(copy)

        self.take()

    @detects(bugs.FINGERPRINT_WITHOUT_START)
    def test_snapshot_of_the_files_takes_no_id_again(self):
        data = self.server.home / "data"
        snapshot = self.directory() / "data"
        self.take()
        # A clean shutdown preserves the statistics.
        self.server.stop()
        run("cp", "-a", data, snapshot)
        self.server.start()
        self.use_database("postgres")
        self.take()

        self.server.stop()
        run("rm", "-r", data)
        run("mv", snapshot, data)
        self.server.start()

        self.use_database("postgres")
        self.take()

    @detects(bugs.FINGERPRINT_WITHOUT_STATISTICS)
    def test_crash_of_one_process_brings_no_id_back(self):
        self.cluster.cli("sequence", "alter", self.name, "--max-lease", 1_000)
        self.take()
        self.execute("CHECKPOINT")
        idle_writer = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'WalWriterMain'"
        writers = []
        wait_until(lambda: writers.extend(self.server.run(idle_writer)) or writers)
        ((writer,),) = writers
        backend = self.admin.info.backend_pid

        # The WAL of these ids stays in memory.
        os.kill(writer, signal.SIGSTOP)
        try:
            self.execute("BEGIN")
            self.take(100)
        finally:
            os.kill(writer, signal.SIGKILL)

        wait_until(lambda: not os.path.exists(f"/proc/{backend}"))
        self.server.wait_until_reachable()
        self.use_database("postgres")
        self.take(100)

    @detects(bugs.STATISTICS_CACHED)
    def test_transaction_from_before_a_reset_of_the_statistics_keeps_the_new_reserve(self):
        self.execute("BEGIN")
        self.take()
        self.server.run(RESET_STATISTICS)
        (latest,) = self.start().future.result()

        self.assertEqual(self.take(), [latest + 1], WASTED)

    @detects(bugs.SEAL_WITHOUT_FINGERPRINT)
    def test_restored_range_of_another_database_gives_no_id(self):
        copy = self.copy_database()
        self.take()
        dump = self.dump("last", "ticket", "counter")
        self.take()
        self.use_database(copy)
        self.take()

        self.execute(dump)

        self.take()

    @detects(bugs.STAMP_WITHOUT_FINGERPRINT)
    def test_restored_stamp_of_another_database_does_not_undo_a_discard(self):
        copy = self.copy_database()
        self.take()
        dump = self.dump("stamp")
        self.use_database(copy)
        self.take()

        self.assert_discard_takes_effect(f"{DISCARD}; {dump}")

    @detects(bugs.COUNTER_SUPPLIES_ID)
    def test_restored_counter_gives_no_id(self):
        self.take(3)

        self.execute("SELECT setval('{counter}', 1)")

        self.take()

    @detects(bugs.REGISTER_READ_TWICE)
    def test_register_that_is_restored_during_a_review_gives_no_id(self):
        self.start_ranges(100, 200)
        self.take(RANGE_IDS - 1)
        self.stop("after read spare_last")

        self.execute("SELECT setval('{spare_first}', 150)")

    # Scripts that adjust every sequence

    @detects(bugs.FINGERPRINT_WITHOUT_FILE)
    def test_rollback_of_an_altered_ticket_brings_no_id_back(self):
        self.take()

        with self.admin.transaction(force_rollback=True):
            self.execute("ALTER SEQUENCE {ticket} NO CYCLE")
            self.take()

        self.take()

    @detects(bugs.SEAL_WITHOUT_INCREMENT)
    def test_new_increment_does_not_stretch_a_range(self):
        self.start_ranges(100, 200)

        self.execute("ALTER SEQUENCE {counter} INCREMENT 5")

        self.take()

    @detects(bugs.SEAL_WITHOUT_ID)
    def test_margin_does_not_move_a_range(self):
        self.start_ranges(100, 200)

        self.execute("SELECT setval('{last}', last_value + 50) FROM {last}")
        self.execute("SELECT setval('{spare_first}', last_value + 50) FROM {spare_first}")

        self.skip_to(1_000)
        self.use_both_ranges()

    @detects(bugs.SIZE_ADDED_TO_SEAL)
    def test_margin_does_not_extend_a_range(self):
        self.start_ranges(100, 200)

        self.execute("SELECT setval('{ticket}', last_value + 5) FROM {ticket}")
        self.execute("SELECT setval('{spare_last}', last_value + 5) FROM {spare_last}")

        self.skip_to(1_000)
        self.use_both_ranges()

    @detects(bugs.SEAL_POSITIVE, bugs.STAMP_LARGE)
    def test_no_seal_or_stamp_reaches_half_of_the_maximum(self):
        largest = """
            SELECT max(greatest(highwater.seal(fingerprint, location, 1),
                (highwater.clock_ms() << highwater.low_water_bits()) # fingerprint))
            FROM generate_series(1, 1000) AS location, highwater.fingerprint_at(location) AS fingerprint"""

        self.assertLess(value(self.admin, largest), 2**62, EXHAUSTED)

    # Upgrades

    def use_release_0_7_0(self):
        """Continues in a new database that has the buffer of that release."""
        self.execute("CREATE DATABASE {name} STRATEGY file_copy")
        self.addCleanup(self.server.run, f"DROP DATABASE {self.name}")
        self.use_database(self.name)
        self.admin.execute(RELEASE_0_7_0.read_text())
        self.admin.execute(self.cluster.foreign_server(self.cluster.token(self.name)))
        for register, name in self.registers.items():
            if register != "ticket":
                self.admin.execute(f"CREATE SEQUENCE {name} MINVALUE -9223372036854775807 START 0")
        settings = json.dumps({self.name: RESERVE})
        self.admin.execute(f"CREATE OR REPLACE FUNCTION highwater.settings() RETURNS jsonb RETURN '{settings}'::jsonb")

    def upgrade(self):
        with connect(self.address) as owner:
            owner.execute(edited_script(self.edits))

    @detects(bugs.LAST_POSITIVE, bugs.SPARE_FIRST_OFFSET)
    def test_review_of_release_0_7_0_takes_only_the_first_spare_id(self):
        self.use_release_0_7_0()

        with self.admin.transaction():
            self.execute("SELECT highwater.lock_buffer('{name}')")
            released = self.start()
            self.upgrade()
            self.start_ranges(100, 200)

        self.use_both_ranges()
        self.check_ids()
        self.assertEqual(released.future.result(), [191])

    @detects(bugs.STAMP_NEGATIVE)
    def test_release_0_7_0_can_read_every_stamp(self):
        self.use_release_0_7_0()
        self.upgrade()

        # Each reset gives another fingerprint. With the bug, about 20% of them overflow.
        for _ in range(100):
            self.execute(RESET_STATISTICS)
            self.execute("SELECT highwater.set_review('{name}', highwater.clock_ms())")
            try:
                self.execute("SELECT highwater.is_fresh('{stamp}', '{counter}')")
            except errors.NumericValueOutOfRange:
                self.fail(OVERFLOW)
