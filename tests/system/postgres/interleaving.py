"""Runs clients/postgres/highwater.sql one step at a time, with and without an injected bug.

A step is one access to a register, such as "read last", "advance ticket", "write stamp" or "clear spare_last".
The script is installed with the schema `steps` first in its search path. The functions in that schema wrap
PostgreSQL's own, and pass an advisory lock before and after each step. A test holds one of those locks to stop a session.
"""

import itertools
import json
from concurrent.futures import ThreadPoolExecutor

from buffers import PHOTOS, REGISTERS, RESERVE, IdCase, connect, start_server
from nodes import PATIENCE, wait_until
from orm_support import class_scope
from psycopg.errors import QueryCanceled
from shards import SCRIPT, ListeningCluster, take, value

RANGE_IDS = 10
NUMBERS = itertools.count(1)
# Two ids for each increment and difference of their seals. Sorting the seals of 150,000 ids finds about 5 such pairs.
COLLISIONS = {
    (1, 0): (10_001_103_000, 10_065_736_000),
    (1, 2**32): (10_016_788_000, 10_082_060_000),
    (10, 0): (10_051_943_000, 10_058_458_000),
}

# The harms that a bug can cause. Each is the message of an assertion.
REPEATED = "an id repeats"
UNGRANTED = "an id was not granted to this database"
DISCARDED = "an id outlives its discard"
DESCENDING = "a lower range follows a higher one"
WAITING = "an insert waits for the lock"
WASTED = "the reserve is dropped"
STOPPED = "a buffer stops although the cluster grants new ids"
EXHAUSTED = "a register looks almost exhausted"
OVERFLOW = "a function of release 0.7.0 overflows"

# In a statement, {name} is the sequence, and a name such as {ticket} is one of its registers.
NEXT_ID = "SELECT highwater.next_id('{name}')"
FILL = "SELECT FROM highwater.fill_reserve('{name}', false, true)"
REVIEW = "SELECT FROM highwater.review('{name}', false)"
DISCARD = "CALL highwater.discard('{name}')"

STEPS = r"""
    CREATE SCHEMA steps;
    CREATE FUNCTION steps.pass(event text, register regclass) RETURNS void LANGUAGE plpgsql AS $$
    DECLARE
        step CONSTANT text := event || ' ' || regexp_replace(register::text, '^highwater\.|_[0-9a-f]+$', '', 'g');
    BEGIN
        PERFORM pg_advisory_lock(pg_backend_pid(), hashtext(step));
        PERFORM pg_advisory_unlock(pg_backend_pid(), hashtext(step));
    END $$"""
WRAPPER = """
    CREATE FUNCTION steps.{function}({parameters}) RETURNS bigint LANGUAGE plpgsql STRICT AS $$
    DECLARE
        action CONSTANT text := {action};
        result bigint;
    BEGIN
        PERFORM steps.pass('before ' || action, $1);
        result := pg_catalog.{function}({arguments});
        PERFORM steps.pass('after ' || action, $1);
        RETURN result;
    END $$"""
WRITE = "CASE WHEN $1::text ~ 'ticket|spare_last' AND $2 IN (0, -1) THEN 'clear' ELSE 'write' END"
WRAPPERS = [
    WRAPPER.format(function="pg_sequence_last_value", parameters="regclass", arguments="$1", action="'read'"),
    WRAPPER.format(function="nextval", parameters="regclass", arguments="$1", action="'advance'"),
    WRAPPER.format(function="setval", parameters="regclass, bigint", arguments="$1, $2", action=WRITE),
]
INSTRUMENTS = [
    ("SET LOCAL search_path = pg_catalog, pg_temp;", "SET LOCAL search_path = steps, pg_catalog, pg_temp;"),
    # A review must not become due merely because the machine is slow.
    (
        "review_period_ms() RETURNS bigint IMMUTABLE RETURN 15000;",
        "review_period_ms() RETURNS bigint IMMUTABLE RETURN 3000000;",
    ),
]


def edited_script(edits):
    script = SCRIPT.read_text()
    for old, new in edits:
        if script.count(old) != 1:
            raise LookupError(f"highwater.sql has this text {script.count(old)} times instead of once: {old}")
        script = script.replace(old, new)
    return script


def detects(*bugs):
    """Turns a scenario into a test. It must pass with the script as it is, and show the harm of each bug."""

    def decorate(scenario):
        def test(case):
            case.run_scenario(scenario, [])
            for bug in bugs:
                with case.subTest(bug=bug.edits), case.assertRaisesRegex(AssertionError, bug.harm):
                    case.run_scenario(scenario, bug.edits)

        return test

    return decorate


class Session:
    """A statement on its own connection. Each method returns when that has ended or waits for a lock."""

    def __init__(self, case, statement, stops):
        self.admin = case.admin
        self.connection = connect(case.address)
        self.pid = self.connection.info.backend_pid
        self.stops = stops
        for stop in stops:
            self.admin.execute("SELECT pg_advisory_lock(%s, hashtext(%s))", [self.pid, stop])
        self.future = case.pool.submit(self.execute, statement)
        self.settle()

    def execute(self, statement):
        with self.connection:
            cursor = self.connection.execute(statement)
            return [id for row in cursor for id in row] if cursor.description else []

    def waits_for(self, condition="true"):
        return value(
            self.admin, f"SELECT EXISTS (SELECT FROM pg_locks WHERE pid = {self.pid} AND NOT granted AND {condition})"
        )

    def is_stopped(self):
        return self.waits_for("objsubid = 2")  # Only the locks of steps have two keys.

    def settle(self):
        wait_until(lambda: self.future.done() or self.waits_for())

    def resume(self):
        for stop in self.stops:
            self.admin.execute("SELECT pg_advisory_unlock(%s, hashtext(%s))", [self.pid, stop])
        self.stops = []
        self.settle()

    def cancel(self):
        self.admin.execute("SELECT pg_cancel_backend(%s)", [self.pid])
        assert isinstance(self.future.exception(PATIENCE), QueryCanceled)


class Scenarios(IdCase):
    """Tests that share a node and a server. Each run of a scenario has its own sequence, and an empty buffer."""

    @classmethod
    def setUpClass(cls):
        owner = class_scope(cls)
        cls.cluster = ListeningCluster(owner, size=1)
        # With the first 2 settings, only the WAL writer writes the WAL of an open transaction.
        cls.server = start_server(owner, ["autovacuum=off", "bgwriter_lru_maxpages=0", f"statement_timeout={PATIENCE}s"])
        cls.server.run(PHOTOS)
        cls.cluster.convert(cls.server.address())
        cls.server.run(";".join([STEPS, *WRAPPERS]))

    def run_scenario(self, scenario, edits):
        self.name = f"scenario{next(NUMBERS)}"
        self.edits = edits
        self.ids = []
        self.foreign_ranges = []
        self.sessions = []
        self.pool = ThreadPoolExecutor(8)
        self.cluster.cli("sequence", "create", self.name, "--column", "bigint", "--max-lease", RANGE_IDS)
        self.use_database("postgres")
        try:
            self.admin.execute(edited_script(INSTRUMENTS + edits))
            self.admin.execute("SELECT setval('highwater.node', 0), setval('highwater.failed_ms', 0)")
            self.create_buffer()
            scenario(self)
            self.finish()
            self.check_ids()
        finally:
            # This releases the locks of all steps.
            self.admin.close()
            self.pool.shutdown()

    def check_ids(self):
        self.assertEqual(len(self.ids), len(set(self.ids)), REPEATED)
        granted = range(1, self.cluster.mark(self.name) + 1)
        ungranted = [id for id in self.ids if id not in granted or any(id in each for each in self.foreign_ranges)]
        self.assertEqual(ungranted, [], UNGRANTED)

    def use_database(self, database):
        if hasattr(self, "admin"):
            self.admin.close()
        self.address = self.server.address(database=database)
        self.admin = connect(self.address)

    def create_buffer(self, increment=1):
        self.admin.execute(
            "SELECT highwater.set_buffers(%s, %s)", [json.dumps({self.name: each}) for each in (increment, RESERVE)]
        )
        self.increment = increment
        registers = "SELECT each, highwater.register_name(%s, each) FROM unnest(%s::text[]) AS each"
        self.registers = dict(self.admin.execute(registers, [self.name, REGISTERS]).fetchall())

    def sql(self, statement):
        return statement.format(name=self.name, **self.registers)

    def execute(self, statement):
        return self.admin.execute(self.sql(statement))

    def take(self, count=1):
        ids = take(self.admin, self.name, count)
        self.ids += ids
        return ids

    def start(self, statement=NEXT_ID, stops=()):
        session = Session(self, self.sql(statement), stops)
        self.sessions.append(session)
        return session

    def stop(self, *steps, statement=NEXT_ID):
        """Starts a statement, and stops it at the first of these steps that it reaches."""
        session = self.start(statement, steps)
        self.assertTrue(session.is_stopped(), f"the statement has not reached {steps}: {session.future}")
        return session

    def cancel(self, step, statement=NEXT_ID):
        """Starts a statement, and cancels it at this step."""
        self.stop(step, statement=statement).cancel()
        self.sessions.pop()

    def finish(self):
        """Resumes the sessions in the order of their starts, and collects their ids."""
        for session in self.sessions:
            session.resume()
        for session in self.sessions:
            self.ids += session.future.result(PATIENCE)
        self.sessions = []

    def use_both_ranges(self):
        """Lets the sessions finish, and then takes more ids than the buffer can hold."""
        self.finish()
        return self.take(2 * RANGE_IDS + 1)

    def skip_to(self, id):
        """Gives the ids up to this one to another shard."""
        self.foreign_ranges.append(range(self.cluster.mark(self.name) + 1, id + 1))
        self.cluster.cli("sequence", "advance", self.name, id, "--yes")

    def start_ranges(self, current_last, spare_last):
        """Gives the buffer two ranges with these last ids, and takes the first id."""
        self.skip_to(current_last - RANGE_IDS)
        self.execute(FILL)
        self.skip_to(spare_last - RANGE_IDS)
        self.take()

    def colliding_ids(self, difference=0):
        """Gives the new buffer a fixed fingerprint, and returns two ids whose seals then have this difference."""
        self.execute("CREATE OR REPLACE FUNCTION highwater.fingerprint_at(location bigint) RETURNS bigint RETURN 0")
        ids = COLLISIONS[self.increment, difference]
        low, high = (value(self.admin, f"SELECT highwater.seal(0, {id}, {self.increment})") for id in ids)
        self.assertEqual(high - low, difference, "highwater.seal has changed, so find other ids")
        return ids
