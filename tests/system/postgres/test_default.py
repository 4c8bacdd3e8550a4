"""Tests the column default of clients/postgres/highwater.sql on a real PostgreSQL server."""

import signal
from concurrent.futures import ThreadPoolExecutor

import psycopg
from nodes import Case
from orm_support import class_scope
from postgres import programs, start_pgbouncer
from psycopg import errors
from shards import INSERT, ListeningCluster, install, start_shard, take, value
from tools import run


class Shard(Case):
    """Tests that share a node and a server. Each has its own sequence, `self.name`."""

    @classmethod
    def setUpClass(cls):
        owner = class_scope(cls)
        cls.cluster = ListeningCluster(owner, size=1)
        cls.cluster.cli("sequence", "create", "photos")
        cls.token = cls.cluster.token("shards")
        cls.shard = start_shard(owner, cls.cluster, cls.token)

    def setUp(self):
        self.name = self._testMethodName
        self.app = self.connect()

    def connect(self, user="app", database="postgres"):
        connection = self.shard.connect(user, database)
        self.addCleanup(connection.close)
        return connection

    def create(self, *settings, name=None):
        self.cluster.cli("sequence", "create", name or self.name, *settings)

    def role_with_token(self, role, *options):
        """Creates a role whose user mapping has its own token, and returns its connection."""
        token = self.cluster.token(role, *options)
        self.shard.run(f"""
            CREATE ROLE {role} LOGIN;
            GRANT USAGE ON FOREIGN SERVER highwater TO {role};
            CREATE USER MAPPING FOR {role} SERVER highwater OPTIONS (user '{role}', password '{token}')""")
        return self.connect(role)

    def assert_ascending(self, ids):
        self.assertEqual(ids, sorted(set(ids)))


class Ranges(Shard):
    def test_connection_that_takes_one_id_wastes_none(self):
        self.create()

        ids = [take(self.connect(), self.name)[0] for _ in range(5)]

        self.assertEqual(ids, [1, 2, 3, 4, 5])

    def test_bulk_statement_leases_ranges_and_wastes_less_than_it_uses(self):
        self.create()
        counter = self.connect("postgres")
        counter.execute("BEGIN; SET track_functions = 'pl'")

        ids = take(counter, self.name, 30_000)

        self.assert_ascending(ids)
        leases = value(counter, "SELECT calls FROM pg_stat_xact_user_functions WHERE funcname = 'lease_range'")
        self.assertLess(leases, 1_000)
        self.assertLess(self.cluster.mark(self.name), 60_000)

    def test_ids_write_no_wal(self):
        self.create()
        take(self.app, self.name)
        query = f"SELECT highwater.next_id('{self.name}') FROM generate_series(1, 5000)"

        plan = value(self.app, f"EXPLAIN (ANALYZE, WAL, FORMAT JSON) {query}")[0]["Plan"]

        self.assertLess(plan["WAL Records"], 50)  # Any query may prune a page of the catalog.

    def test_open_connection_follows_an_advance(self):
        self.create()
        highest = take(self.app, self.name, 5_000)[-1]
        self.cluster.cli("sequence", "advance", self.name, 1_000_000)

        self.app.execute("SELECT pg_sleep(1.1)")  # The maximum age of a range.

        self.assertLess(highest, 1_000_000)
        self.assertEqual(take(self.app, self.name), [1_000_001])

    def test_sequences_in_one_statement_have_their_own_ranges_and_increments(self):
        self.create("--start", 7, "--increment", 10)
        self.create(name="other")

        both = "SELECT highwater.next_id(%s), highwater.next_id('other') FROM generate_series(1, 500)"
        stepped, other = zip(*self.app.execute(both, [self.name]))

        self.assertEqual({id % 10 for id in stepped}, {7})
        self.assert_ascending(list(stepped))
        self.assert_ascending(list(other))
        self.assertLess(self.cluster.mark("other"), 1_000)

    def test_time_based_ids_were_granted(self):
        self.create("--time", "snowflake")

        ids = take(self.app, self.name, 5_000)

        self.assert_ascending(ids)
        self.assertTrue(2**53 < ids[0] and ids[-1] <= self.cluster.mark(self.name), ids[-1])

    def test_name_is_exact_text(self):
        names = ["Orders", "orders", "007", "7", "sales.Orders_id_seq", "order:2026-12-31", "n" * 128]
        for number, name in enumerate(names, 1):
            self.create("--start", number * 1000, name=name)

        self.assertEqual([take(self.app, name)[0] // 1000 for name in names * 2], [1, 2, 3, 4, 5, 6, 7] * 2)
        self.assertIsNone(value(self.app, "SELECT highwater.next_id(NULL)"))
        for name in ["", 'orders"', "orders'); SELECT nextval('orders"]:
            with self.assertRaises(errors.InvalidName):
                take(self.app, name)

    def test_missing_sequence_fails_with_the_cause(self):
        with self.assertRaisesRegex(errors.UndefinedTable, f'"{self.name}" from Highwater: .*unknown_sequence'):
            take(self.app, self.name)

    def test_ranges_shrink_to_fit_the_limits_of_the_sequence_and_the_token(self):
        self.create("--max-lease", 5)
        self.create(name="unlimited")
        limited = self.role_with_token("limited", "--scope", "lease:*", "--lease-max", 3)

        self.assert_ascending(take(self.app, self.name, 100))
        self.assert_ascending(take(limited, "unlimited", 100))

    def test_sequence_fails_only_after_its_last_id(self):
        last = 2**63 - 1
        self.create("--start", last - 10, "--column", "bigint")

        ids = []
        with self.assertRaisesRegex(errors.SequenceGeneratorLimitExceeded, "exhausted"):
            for _ in range(12):
                ids += take(self.app, self.name)

        self.assert_ascending(ids)
        self.assertEqual(self.cluster.mark(self.name), last)
        self.assertEqual(len(take(self.app, "photos")), 1)

    def test_copy_fills_in_ids(self):
        with self.app.cursor().copy("COPY photos (title) FROM STDIN") as copy:
            for _ in range(3_000):
                copy.write_row(["copied"])

        self.assertEqual(value(self.app, "SELECT count(DISTINCT id) FROM photos WHERE title = 'copied'"), 3_000)

    def test_lastval_returns_the_id_of_the_latest_insert(self):
        self.app.execute("CREATE TEMPORARY TABLE albums (id serial)")

        for _ in range(3):
            album = value(self.app, "INSERT INTO albums DEFAULT VALUES RETURNING id")
            self.assertEqual(value(self.app, "SELECT lastval()"), album)
            photo = value(self.app, INSERT)
            take(self.connect(), "photos")
            self.assertEqual(value(self.app, "SELECT lastval()"), photo)


class Rollbacks(Shard):
    def assert_no_id_repeats(self, before, after):
        """Takes ids of two sequences between these statements, at many positions in their ranges."""
        names = [self.name, f"{self.name}.other"]
        seen = {name: [] for name in names}
        for name in names:
            self.create(name=name)

        def take_both(count):
            for name in names:
                seen[name] += take(self.app, name, count)

        for count in range(1, 25):
            take_both(count * 3)
            self.app.execute(before)
            take_both(count)
            self.app.execute(after)
            take_both(count)
        for ids in seen.values():
            self.assertEqual(len(ids), len(set(ids)))

    def test_rollback(self):
        self.assert_no_id_repeats("BEGIN", "ROLLBACK")

    def test_rollback_to_a_savepoint(self):
        self.assert_no_id_repeats("BEGIN; SAVEPOINT before_ids", "ROLLBACK TO before_ids; COMMIT")

    def test_reset_all(self):
        self.assert_no_id_repeats("SELECT", "RESET ALL")

    def test_rollback_of_reset_all(self):
        self.assert_no_id_repeats("BEGIN; RESET ALL", "ROLLBACK")

    def test_discard_all(self):
        self.app.prepare_threshold = None
        self.assert_no_id_repeats("SELECT", "DISCARD ALL")

    def test_rollback_after_discard_sequences(self):
        self.assert_no_id_repeats("BEGIN", "DISCARD SEQUENCES; ROLLBACK")

    def test_rollback_and_restart_of_the_call_counter(self):
        self.app = self.connect("postgres")
        self.assert_no_id_repeats("BEGIN", "ROLLBACK; ALTER SEQUENCE highwater.calls RESTART")

    def test_loop_of_failing_transactions_does_not_drop_a_large_range_each_time(self):
        self.create()
        take(self.app, self.name, 4_095)  # This exhausts a range of 2,048 ids.

        for _ in range(100):
            with self.app.transaction(force_rollback=True):
                take(self.app, self.name)

        self.assertLess(self.cluster.mark(self.name), 20_000)


class Setup(Shard):
    def test_role_without_privileges_cannot_use_the_range_of_another_and_gets_a_working_hint(self):
        self.create()
        admin = self.connect("postgres")
        admin.execute('CREATE ROLE "Guest"; SET ROLE app')
        take(admin, self.name, 100)
        admin.execute('SET ROLE "Guest"')

        with self.assertRaises(errors.InsufficientPrivilege) as caught:
            take(admin, self.name)

        self.shard.run(caught.exception.diag.message_hint.removeprefix("Run ").split(",")[0])
        self.assertGreater(take(admin, self.name)[0], 100)
        self.assertIsNone(value(admin, "SELECT umoptions FROM pg_user_mappings WHERE usename = 'public'"))

    def test_each_role_leases_with_its_own_token(self):
        self.create()
        self.role_with_token("narrow", "--scope", "lease:photos")
        admin = self.connect("postgres")
        admin.execute("SET ROLE app")
        take(admin, self.name, 100)

        admin.execute("SET ROLE narrow")

        with self.assertRaisesRegex(errors.InsufficientPrivilege, "denied"):
            take(admin, self.name)

    def test_open_connection_gets_a_new_token_from_its_user_mapping(self):
        self.create()
        rotated = self.role_with_token("rotated", "--scope", "lease:*")
        take(rotated, self.name)

        self.cluster.cli("token", "revoke", "rotated")
        with self.assertRaisesRegex(errors.SystemError, "unauthenticated"):
            take(rotated, self.name)

        self.shard.run(f"ALTER USER MAPPING FOR rotated SERVER highwater OPTIONS (SET password '{self.token}')")
        self.assertEqual(take(rotated, self.name), [2])

    def test_script_can_run_again_while_a_connection_holds_a_range(self):
        self.create()
        ids = take(self.app, self.name, 100)

        install(self.shard)

        self.assert_ascending(ids + take(self.app, self.name, 100))

    def test_dblink_can_be_in_a_schema_outside_the_search_path(self):
        self.create()
        self.shard.run("CREATE DATABASE managed")
        admin = self.connect("postgres", "managed")
        admin.execute('CREATE SCHEMA "Extensions"; CREATE EXTENSION dblink SCHEMA "Extensions"')
        admin.execute('GRANT USAGE ON SCHEMA "Extensions" TO PUBLIC')
        install(self.shard, "managed")
        admin.execute(self.cluster.foreign_server(self.token))
        app = self.connect(database="managed")
        app.execute("SET search_path = ''")

        self.assertEqual(take(app, self.name), [1])

    def test_restored_dump_leases_its_own_ranges(self):
        self.app.execute("INSERT INTO photos (title) SELECT 'dumped' FROM generate_series(1, 3000)")
        dump = self.directory() / "dump.sql"
        run(programs() / "pg_dump", "--file", dump, self.shard.address())
        self.shard.run("CREATE DATABASE restored")
        run(programs() / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", dump, self.shard.address(database="restored"))
        copy = self.connect(database="restored")

        ids = [value(connection, INSERT) for _ in range(200) for connection in (self.app, copy)]

        self.assertEqual(len(set(ids)), 400)

    def test_ordinary_role_can_still_dump_its_database(self):
        self.shard.run("CREATE DATABASE owned OWNER app")
        install(self.shard, "owned")

        self.assertIn("highwater.next_id", run(programs() / "pg_dump", self.shard.address("app", "owned")))

    def test_import_of_a_dump_omits_the_sequences_of_the_script(self):
        self.shard.run("CREATE TABLE comments (id bigserial)")
        dump = self.directory() / "dump.sql"
        run(programs() / "pg_dump", "--file", dump, self.shard.address())

        self.assertIn("1 created", self.cluster.cli("sequence", "import", dump))

    def test_clients_of_pgbouncer_in_transaction_mode_get_distinct_ids(self):
        self.create()
        address = start_pgbouncer(self, self.shard)

        def client(_number):
            ids = []
            with psycopg.connect(address, autocommit=True, prepare_threshold=None) as connection:
                for number in range(100):
                    with connection.transaction(force_rollback=number % 3 == 0):
                        ids += take(connection, self.name, 5)
            return ids

        with ThreadPoolExecutor(8) as pool:
            ids = [id for ids in pool.map(client, range(8)) for id in ids]

        self.assertEqual(len(set(ids)), 4_000)


class Outages(Shard):
    def test_outage_fails_the_insert_with_its_cause_and_the_connection_recovers(self):
        before = value(self.app, INSERT)
        (node,) = self.cluster.members

        node.kill()
        with self.assertRaisesRegex(errors.SystemError, '(?s)"photos" from Highwater: .*Connection refused'):
            self.app.execute(INSERT)
        self.cluster.start(node)
        self.cluster.wait_until_ready()
        self.cluster.cli("sequence", "list")  # This waits until the node has recovered.

        self.assertGreater(value(self.app, INSERT), before)

    def test_late_response_to_a_cancelled_statement_does_not_supply_another_sequence(self):
        self.create("--start", 1_000_000)
        self.create(name="cancelled")
        take(self.app, "photos")
        (node,) = self.cluster.members

        node.process.send_signal(signal.SIGSTOP)
        self.app.execute("SET statement_timeout = '200ms'")
        with self.assertRaises(errors.QueryCanceled):
            take(self.app, "cancelled")
        self.app.execute("RESET statement_timeout")
        node.process.send_signal(signal.SIGCONT)

        self.assertEqual(take(self.app, self.name), [1_000_000])
