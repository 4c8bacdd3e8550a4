"""Checks that the databases in tests/compat/VERSION/shards.tar.xz keep working with the current nodes and commands.

That release's `highwater postgres` set them up, as tests/compat/fixture_shards.py describes. The cases use only the
names in the manual. Add to this file, but do not adapt a case to a new script.

The dumps and the node's directory have fixed addresses, so run this file under `unshare --net`, with `lo` up.
"""

import itertools
import json
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import psycopg
from buffers import BATCH, IdCase, Load, insert
from nodes import PATIENCE, PROGRAM, wait_until
from orm_support import class_scope
from postgres import Postgres, programs
from shards import SCRIPT, take, value
from tools import ROOT, release_files, run

API = "127.0.0.1:21001"
ADDRESSES = ["--listen", API, "--peer-listen", "127.0.0.1:21101", "--postgres-listen", "127.0.0.1:21401"]
SHARD_DUMPS = ["shard.sql", "scripted_shard.sql"]
NATIVE_DUMPS = ["native1.sql", "native2.sql"]
# The sequence and the increment of each table in those dumps. Its shared sequence is `billing.TABLE_id_seq`.
NATIVE_KEYS = {"orders": ("orders_id_seq", 1), "items": ("items_id_seq", 1), "parcels": ("parcels_seq", 50)}
ORDERS_RANGE_SIZE = 50_000
# Since release 0.9.0, the server of the fixture has had this address, and `items` has had a chosen size.
POSTGRES_HOST = "127.0.0.1"
ITEMS_RANGE_SIZE = 30_000_000
# These shards have new tables, and the buffer of `carts` is stopped on the first.
BANDED_DUMPS = ["banded1.sql", "banded2.sql"]
LOWEST_BAND = 100_000
STAND_IN = ROOT / "clients/postgres/stand_in.sql"
CONFLICT = 4
CHECK_FAILED = 10
NUMBERS = itertools.count(1)

# The owner of a native range as release 0.8.0 records it, given the schema and the table of its key.
OWNER = """
    SELECT json_build_object('server_and_name', system_identifier || ' ' || datname, 'database_oid', oid::bigint,
        'relation_oid', '{}.{}'::regclass::oid::bigint)
    FROM pg_control_system(), pg_database WHERE datname = current_database()"""
# The location of a shard as release 0.9.0 records it.
LOCATION = "SELECT system_identifier || '/' || oid FROM pg_control_system(), pg_database WHERE datname = current_database()"


class Database:
    """A new database. Its string is its address for a superuser."""

    def __init__(self, server, template="template1", name=None):
        self.server = server
        self.name = name or f"db{next(NUMBERS)}"
        server.run(f"CREATE DATABASE {self.name} TEMPLATE {template} STRATEGY file_copy")

    def __str__(self):
        return self.address("postgres")

    def address(self, user="app"):
        return self.server.address(user, self.name)

    def connect(self, user="app"):
        return self.server.connect(user, self.name)

    def run_file(self, file):
        run(programs() / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", "--single-transaction", "-f", file, str(self))

    def run(self, sql, user="app"):
        """Runs SQL on a new connection, and returns the first column of its rows."""
        with self.connect(user) as connection:
            cursor = connection.execute(sql)
            return [row[0] for row in cursor] if cursor.description else []

    def insert(self, table, count=1):
        return self.run(f"INSERT INTO {table} SELECT FROM generate_series(1, {count}) RETURNING id")

    def edit_records(self, edit):
        """Calls `edit(record, connection)` for each record, and stores the result."""
        with self.connect("postgres") as admin:
            definitions = admin.execute("SELECT pg_get_functiondef(oid) FROM pg_proc WHERE proname ~ '^record_of_'")
            for (definition,) in definitions.fetchall():
                start, text, end = definition.split("$record$")
                record = json.loads(text)
                edit(record, admin)
                admin.execute("$record$".join([start, json.dumps(record), end]))

    def record_addresses(self, peer):
        """Replaces the recorded addresses of a restored native shard and of its only peer with their present ones."""

        def edit(record, _):
            peers = record.get("shard", {}).get("peers", {})
            peers.update(dict.fromkeys(peers, peer.recorded_address()))
            for local in native_sequences(record):
                if "address" in local["range"]:
                    local["range"]["address"] = self.recorded_address()

        self.edit_records(edit)

    def recorded_address(self):
        return f"{self.server.host}:5432/{self.name}"


def native_sequences(record):
    return [local for local in record.get("sequence", {}).get("locals", []) if local["range"]]


def adopt_location(record, admin):
    """Makes a restored database the one that the release has converted."""
    if "location" in record.get("shard", {}):
        record["shard"]["location"] = value(admin, LOCATION)


def adopt_ranges(record, admin):
    """Gives a record the numbers of a restored database, which then owns its ranges."""
    adopt_location(record, admin)
    for local in native_sequences(record):
        schema, table, _ = local["keys"][0]
        local["range"]["owner"] = value(admin, OWNER.format(schema, table))
        if "sequence_oid" in local["range"]:
            local["range"]["sequence_oid"] = value(admin, f"SELECT '{NATIVE_KEYS[table][0]}'::regclass::oid::bigint")


class ReleasedShards(IdCase):
    """The cases for one archive. They share a server, and a current node that runs on the release's directory."""

    ARCHIVE = None

    @classmethod
    def setUpClass(cls):
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "not in a private network namespace"
        owner = class_scope(cls)
        cls.files = owner.directory()
        run("tar", "--extract", "--no-same-owner", "--file", cls.ARCHIVE, cwd=cls.files)
        cls.keys = json.loads((cls.files / "keys.json").read_text())
        cls.start_node()
        owner.addCleanup(cls.kill_node)
        cls.server = Postgres(owner, settings=[f"listen_addresses={POSTGRES_HOST}"])
        cls.server.run((cls.files / "roles.sql").read_text())
        cls.wait_for_node()
        cls.released_marks = cls.marks()

        cls.originals = [cls.restore(dump) for dump in SHARD_DUMPS]
        cls.shards = {}
        for upgrade in (cls.keep, cls.run_script, cls.convert):
            shards = cls.clone_shards()
            upgrade(*shards)
            cls.shards |= {f"{dump} after {upgrade.__name__}": shard for dump, shard in zip(SHARD_DUMPS, shards)}
        # The cases refill and discard the buffers, so only these inserts find them as the release left them.
        cls.first_ids = {key["table"]: [] for key in cls.keys}
        for shard in cls.shards.values():
            with shard.connect() as app:
                for table, ids in cls.first_ids.items():
                    ids += [id for (id,) in app.execute(BATCH.replace("photos", table), [5])]

    @classmethod
    def start_node(cls, data_dir="node"):
        command = [*PROGRAM, "serve", "--data-dir", data_dir, "--admin-token-file", "admin.token", *ADDRESSES]
        with (cls.files / "log").open("a") as log:
            cls.node = subprocess.Popen(command, cwd=cls.files, stdout=log, stderr=log)

    @classmethod
    def wait_for_node(cls):
        cls.call("wait", "--ready")
        cls.call("sequence", "list")  # This waits until the node has recovered.

    @classmethod
    def kill_node(cls):
        cls.node.kill()
        cls.node.wait()

    @classmethod
    def highwater(cls, *arguments, code=0):
        """Runs a command that must exit with this code, and returns its standard output."""
        command = [*PROGRAM, *map(str, arguments), "--json"]
        done = subprocess.run(command, cwd=cls.files, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        assert done.returncode == code, f"exit code {done.returncode}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout or "null")

    @classmethod
    def call(cls, *arguments, code=0):
        """Runs a command that uses the node."""
        connection = ["--url", f"http://{API}", "--token-file", "admin.token", "--timeout", f"{PATIENCE:.0f}s"]
        return cls.highwater(*arguments, *connection, code=code)

    @classmethod
    def restore(cls, dump, name=None):
        database = Database(cls.server, name=name)
        database.run_file(cls.files / dump)
        return database

    @classmethod
    def clone_shard(cls, original):
        shard = Database(cls.server, original.name)
        shard.run((cls.files / "record-shard.sql").read_text(), "postgres")
        shard.edit_records(adopt_location)
        return shard

    @classmethod
    def clone_shards(cls):
        """Returns a new shard for each dump. A clone is faster than another restore."""
        return [cls.clone_shard(original) for original in cls.originals]

    @classmethod
    def keep(cls, *databases):
        """Leaves the release's routines in place."""

    @classmethod
    def run_script(cls, *databases):
        for database in databases:
            database.run_file(SCRIPT)

    @classmethod
    def convert(cls, *databases):
        cls.call("postgres", "convert", *databases, "--yes")

    @classmethod
    def marks(cls):
        return {each["sequence"]: int(each["high"] or 0) for each in cls.call("sequence", "list")["sequences"]}

    def assert_fails_with(self, sqlstate, database, sql, user="app"):
        with self.assertRaises(psycopg.Error) as caught:
            database.run(sql, user)
        self.assertEqual(caught.exception.sqlstate, sqlstate, caught.exception)

    def test_first_ids_are_distinct_and_newly_granted(self):
        """A dump has the unused ids of its buffers, which its original may have returned since."""
        marks = self.marks()
        for key in self.keys:
            with self.subTest(key["table"]):
                ids = self.first_ids[key["table"]]
                released_mark = self.released_marks[key["sequence"]]

                self.assert_distinct(ids)
                self.assertGreater(min(ids), released_mark)
                self.assertLessEqual(max(ids), marks[key["sequence"]])
                self.assertEqual({(id - released_mark) % key["increment"] for id in ids}, {0})

    def test_upgrade_during_inserts_fails_none_and_repeats_no_id(self):
        scripted = self.clone_shards()
        converted = self.clone_shards()
        seen = []

        with Load([shard.address() for shard in scripted + converted], seen, sizes=(1, 30, 300)) as load:
            load.wait_for_ids(1)
            self.run_script(*scripted)
            self.convert(*converted)
            load.wait_for_ids(3_000)

        self.assert_distinct(seen)
        self.assertLessEqual(max(seen), self.marks()["photos_id_seq"])

    def test_statement_that_waits_in_the_released_functions_finishes_after_the_upgrade(self):
        shard = self.clone_shard(self.originals[0])
        lock = "SELECT highwater.lock_buffer('photos_id_seq')"
        waiters = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        ids = shard.insert("photos")

        with ThreadPoolExecutor() as pool, shard.connect() as holder:
            with holder.transaction():
                holder.execute(lock)
                old = pool.submit(shard.insert, "photos", 20_000)
                wait_until(lambda: shard.run(waiters))
                self.run_script(shard)
                # This gives the buffer a range of the new kind before the old function continues.
                ids += take(holder, "photos_id_seq", 10)
            ids += shard.insert("photos", 3_000) + old.result()

        self.assert_distinct(ids)
        self.assertLessEqual(max(ids), self.marks()["photos_id_seq"])
        self.assertGreater(min(ids), self.released_marks["photos_id_seq"])

    def test_superuser_upgrades_the_routines_of_another_role(self):
        shard = self.clone_shard(self.originals[0])
        objects = """SELECT 'ROUTINE ' || oid::regprocedure FROM pg_proc WHERE pronamespace = 'highwater'::regnamespace
            UNION ALL SELECT 'SEQUENCE highwater.' || sequencename FROM pg_sequences WHERE schemaname = 'highwater'"""
        changes = [f"ALTER {each} OWNER TO migrator" for each in [*shard.run(objects), "SERVER highwater"]]
        shard.run(";".join(changes), "postgres")

        self.run_script(shard)

        self.assert_distinct(shard.insert("photos", 3_000))

    def test_connections_share_a_buffer_and_keep_lastval(self):
        for name, shard in self.shards.items():
            with self.subTest(name), shard.connect() as first, shard.connect() as second:
                ids = [id for connection in [first, second] * 10 for id in insert(connection, 3)]

                self.assert_ascending(ids)
                self.assertEqual(value(second, "SELECT lastval()"), ids[-1])

    def test_buffers_keep_their_settings(self):
        settings = [(key["sequence"], key["reserve_seconds"], key["max_age_seconds"]) for key in self.keys]
        buffered = [(sequence, reserve, max_age) for sequence, reserve, max_age in settings if reserve or max_age]
        for name, shard in self.shards.items():
            with self.subTest(name), shard.connect("guest") as guest:
                found = guest.execute("SELECT sequence, reserve_seconds, max_age_seconds FROM highwater.reserves()")

                self.assertCountEqual(found.fetchall(), buffered)

    def test_advance_takes_effect_after_a_discard_or_the_maximum_age(self):
        shards = self.shards.values()
        tables = {"photos": "photos_id_seq", "albums": "shared:albums", "events": "events_id_seq"}
        for shard in shards:
            shard.run(";".join(f"INSERT INTO {table} SELECT FROM generate_series(1, 30)" for table in tables))
        marks = self.marks()
        floors = {table: marks[sequence] + 1_000 for table, sequence in tables.items()}
        for table, sequence in tables.items():
            self.call("sequence", "advance", sequence, floors[table])

        self.highwater("postgres", "discard", *shards, "--sequence", "photos_id_seq")
        for shard in shards:
            self.assertLess(shard.insert("albums")[0], floors["albums"])
            shard.run("CALL highwater.discard('shared:albums')", "postgres")
        self.server.run("SELECT pg_sleep(1.1)")  # The maximum age of the ids of `events`.

        for (name, shard), table in itertools.product(self.shards.items(), tables):
            self.assertGreater(shard.insert(table)[0], floors[table], f"{table} in {name}")

    def test_reserve_covers_an_outage(self):
        for shard in self.shards.values():
            shard.run("CALL highwater.discard()", "postgres")
            shard.insert("photos")

        self.kill_node()
        try:
            ids = [id for shard in self.shards.values() for id in shard.insert("photos", 100)]
            for shard in self.shards.values():
                self.assert_fails_with("58000", shard, "INSERT INTO events DEFAULT VALUES")
        finally:
            self.start_node()
            self.wait_for_node()
            for shard in self.shards.values():
                wait_until(lambda shard=shard: self.can_lease(shard))

        self.assert_distinct(ids)

    def can_lease(self, shard):
        """Returns whether the pause after a failed refill has ended."""
        try:
            return shard.insert("events")
        except psycopg.Error as error:
            self.assertEqual(error.sqlstate, "58000", error)
            return False

    def test_role_takes_ids_only_with_its_grant(self):
        for name, shard in self.shards.items():
            with self.subTest(name):
                shard.insert("photos")

                self.assert_fails_with("42501", shard, "SELECT highwater.next_id('photos_id_seq')", "guest")
                with shard.connect("postgres") as admin, admin.transaction(force_rollback=True):
                    admin.execute("GRANT USAGE ON FOREIGN SERVER highwater TO guest; SET ROLE guest")
                    self.assertGreater(take(admin, "photos_id_seq")[0], 1_000_000)

    def test_guard_rejects_the_loss_of_a_default_unless_it_is_off(self):
        for name, shard in self.shards.items():
            with self.subTest(name), shard.connect("migrator") as migrator:
                for change in ("DROP DEFAULT", "SET DEFAULT nextval('jobs_id_seq')"):
                    self.assert_fails_with("2BP01", shard, f"ALTER TABLE photos ALTER id {change}", "migrator")
                warnings = []
                migrator.add_notice_handler(lambda notice, warnings=warnings: warnings.append(notice.severity))

                with migrator.transaction(force_rollback=True):
                    migrator.execute("ALTER TABLE albums ALTER id TYPE bigint; ALTER TABLE albums RENAME TO books")
                    migrator.execute("CREATE TABLE drafts (id serial)")
                    migrator.execute("SET highwater.guard = off; ALTER TABLE photos ALTER id DROP DEFAULT")

                self.assertEqual(warnings, ["WARNING"])

    def test_check_accepts_the_shards(self):
        report = self.call("postgres", "check", *self.shards.values())

        self.assertEqual(report["problems"], [])
        self.assertEqual([shard["sequences"] for shard in report["shards"]], [len(self.keys)] * len(self.shards))

    def test_convert_adds_a_table_and_changes_a_setting(self):
        shards = self.clone_shards()
        for shard in shards:
            shard.run("CREATE TABLE videos (id serial); GRANT INSERT, SELECT ON videos TO app", "migrator")
        self.call("postgres", "check", *shards, code=CHECK_FAILED)

        self.call("postgres", "convert", *shards, "--table", "videos", "--table", "events", "--reserve", "5m", "--yes")

        self.call("postgres", "check", *shards)
        for table in ("videos", "events", "photos"):
            self.assert_distinct([id for shard in shards for id in shard.insert(table, 30)])
        reserve = "SELECT reserve_seconds FROM highwater.reserves('events_id_seq')"
        self.assertEqual([shard.run(reserve) for shard in shards], [[300], [300]])

    def test_new_table_has_distinct_ids_after_the_upgrade(self):
        shards = self.clone_shards()
        self.convert(*shards)

        for shard in shards:
            shard.run("CREATE SCHEMA tenant CREATE TABLE videos (id serial)", "postgres")

        insert = "INSERT INTO tenant.videos DEFAULT VALUES RETURNING id"
        self.assert_distinct([id for shard in shards for id in shard.run(insert, "postgres")])

    def test_dump_from_before_the_upgrade_is_restored_into_a_new_database(self):
        first, second = self.clone_shards()
        dump = self.directory() / "dump"
        run(programs() / "pg_dump", "-Fc", "-f", dump, str(first))
        self.convert(first, second)
        ids = first.insert("photos", 30) + second.insert("photos", 30)
        restored = Database(self.server)

        run(programs() / "pg_restore", "--single-transaction", "-d", str(restored), dump)
        self.convert(restored, second, "--forget", first.recorded_address())

        self.call("postgres", "check", restored, second)
        self.assert_distinct(ids + restored.insert("photos", 30) + second.insert("photos", 30))

    def test_detach_refuses_a_shard_and_frees_its_copy(self):
        copy = Database(self.server, self.originals[0].name)
        shard = self.clone_shard(self.originals[0])

        self.highwater("postgres", "detach", shard, "--yes", code=CONFLICT)
        self.highwater("postgres", "detach", copy, "--yes")

        self.assert_counts_locally(copy)

    def test_detached_copy_counts_locally_until_it_is_converted(self):
        copy = self.restore("detached.sql")
        self.assert_counts_locally(copy)
        copy.run_file(STAND_IN)
        self.assert_counts_locally(copy)
        self.highwater("postgres", "detach", copy, "--yes")
        self.assert_counts_locally(copy)
        self.call("postgres", "check", copy, code=CHECK_FAILED)
        local_ids = copy.run("SELECT id FROM photos")
        shard, other = self.clone_shards()

        self.convert(shard, other, copy)

        self.call("postgres", "check", shard, other, copy)
        ids = shard.insert("photos", 30) + copy.insert("photos", 30)
        self.assert_distinct(ids + local_ids)
        self.assertLessEqual(max(ids), self.marks()["photos_id_seq"])

    def assert_counts_locally(self, copy):
        """Checks that each key continues directly above its stored ids, and that the copy has no token."""
        with copy.connect() as app:
            for key in self.keys:
                highest = value(app, f"SELECT max(id) FROM {key['table']}")
                new_id = value(app, f"INSERT INTO {key['table']} DEFAULT VALUES RETURNING id")
                self.assertEqual(new_id, highest + key["increment"], key["table"])
            self.assertEqual(value(app, "SELECT count(*) FROM pg_user_mappings"), 0)

    def test_dump_gives_a_restore_its_stored_ids(self):
        self.call("backup", "current.backup")
        restore = ["restore", "current.backup", "--data-dir", "restored", "--advance-by", 1, "--dry-run"]
        shard = self.originals[0]

        floors = self.highwater(*restore, "--floors", "shard.sql")["floors"]

        stored = {key["sequence"]: shard.run(f"SELECT max(id) FROM {key['table']}")[0] for key in self.keys}
        self.assertLessEqual(stored.items(), {floor["sequence"]: int(floor["value"]) for floor in floors}.items())


class RecordedShards(ReleasedShards):
    """Adds the cases for the seals, records and native ranges that shards have since release 0.8.0."""

    def restore_native_shards(self):
        shards = [self.restore(dump) for dump in NATIVE_DUMPS]
        for shard, other in zip(shards, reversed(shards)):
            shard.edit_records(adopt_ranges)
            shard.record_addresses(other)
        return shards

    def replace_node(self, data_dir):
        self.kill_node()
        if not (self.files / data_dir).exists():
            self.highwater("init", "--data-dir", data_dir)
        self.start_node(data_dir)
        self.wait_for_node()

    def sequences(self):
        return {each["sequence"]: each for each in self.call("sequence", "list")["sequences"]}

    def bounds(self, shard):
        with shard.connect() as app:
            rows = app.execute("SELECT sequencename, min_value, max_value FROM pg_sequences WHERE schemaname = 'public'")
            return {sequence: (first, last) for sequence, first, last in rows}

    def assert_native_keys_continue(self, shard):
        """Checks that each sequence continues directly above the ids in its table."""
        with shard.connect() as app:
            for table, (sequence, increment) in NATIVE_KEYS.items():
                highest = value(app, f"SELECT max(id) FROM {table}")
                self.assertEqual(value(app, f"SELECT nextval('{sequence}')"), highest + increment, table)

    def test_sealed_range_continues_after_the_upgrade(self):
        """A seal is valid only in the running database, so the release's routines must write it here."""
        shards = self.clone_shards()
        ids = [shard.insert("photos") for shard in shards]

        for upgrade in (self.keep, self.run_script, self.convert):
            upgrade(*shards)
            for shard, own in zip(shards, ids):
                own += shard.insert("photos")

        for own in ids:
            self.assertEqual(own, list(range(own[0], own[0] + 4)))

    def test_procedure_fills_the_reserves(self):
        for name, shard in self.shards.items():
            with self.subTest(name):
                shard.run("CALL highwater.discard('logs_id_seq')", "postgres")

                shard.run("CALL highwater.fill_reserves()")

                self.assertGreaterEqual(shard.run("SELECT ids_left FROM highwater.reserves('logs_id_seq')")[0], 100_000)

    def test_records_reveal_a_lost_default_and_an_altered_routine(self):
        shards = self.clone_shards()
        damages = [
            "SET highwater.guard = off; ALTER TABLE albums ALTER id DROP DEFAULT",
            "CREATE OR REPLACE PROCEDURE highwater.test_connection() LANGUAGE sql AS ''",
        ]
        for shard, damage in zip(shards, damages):
            shard.run(damage, "postgres")
            problems = self.call("postgres", "check", *shards, code=CHECK_FAILED)["problems"]
            self.assertTrue(any(shard.recorded_address() in each["shards"] for each in problems), problems)

        self.convert(*shards)

        self.call("postgres", "check", *shards)
        self.assertGreater(shards[0].insert("albums")[0], self.released_marks["shared:albums"])

    def test_check_warns_after_the_current_script_and_compares_the_other_routines(self):
        shards = self.clone_shards()
        self.run_script(*shards)

        warnings = self.call("postgres", "check", *shards)["warnings"]

        self.assertIn("the check cannot compare everything", str(warnings))
        shards[0].run("ALTER FUNCTION highwater.set_floors STRICT", "postgres")
        self.call("postgres", "check", *shards, code=CHECK_FAILED)

    def test_records_give_buffered_keys_their_sequences_back(self):
        shards = self.clone_shards()
        kind = "SELECT attidentity FROM pg_attribute WHERE attrelid = 'events'::regclass AND attname = 'id'"

        self.call("postgres", "convert", *shards, "--table", "events", "--native", "--range", 1_000, "--yes")

        self.assertEqual([shard.run(kind) for shard in shards], [["a"], ["a"]])
        ids = [shard.run("SELECT nextval('events_id_seq')")[0] for shard in shards]
        self.assert_distinct(ids)
        self.assertGreater(min(ids), self.released_marks["events_id_seq"])

    def test_records_recover_a_lost_cluster_from_all_shards_only(self):
        buffered = self.clone_shards()
        native = self.restore_native_shards()
        stored = {key["sequence"]: buffered[1].run(f"SELECT max(id) FROM {key['table']}")[0] for key in self.keys}
        bounds = self.bounds(native[1])
        stored |= {f"billing.{table}_id_seq": bounds[sequence][1] for table, (sequence, _) in NATIVE_KEYS.items()}
        lost = self.sequences()
        self.addCleanup(self.replace_node, "node")
        self.replace_node("new-node")

        for shards in (buffered, native):
            self.call("postgres", "convert", shards[0], "--margin", 0, "--yes", code=CONFLICT)
            self.call("postgres", "convert", *shards, "--yes", code=CONFLICT)
            plan = self.call("postgres", "convert", *shards, "--margin", 0, "--yes")
            self.assertEqual({each["cluster_change"] for each in plan["sequences"]}, {"recreate"})
            self.call("postgres", "check", *shards)

        recovered = self.sequences()
        self.assertCountEqual(recovered, stored)
        for name, sequence in recovered.items():
            self.assertGreaterEqual(int(sequence["high"]), stored[name], name)
            for setting in ("start", "increment", "max_value", "max_lease"):
                self.assertEqual(sequence[setting], lost[name][setting], f"{setting} of {name}")

    def test_native_keys_keep_their_ranges(self):
        for upgrade in (self.keep, self.run_script, self.convert):
            with self.subTest(upgrade.__name__):
                shards = self.restore_native_shards()
                bounds = [self.bounds(shard) for shard in shards]

                upgrade(*shards)

                self.assertEqual([self.bounds(shard) for shard in shards], bounds)
                report = self.call("postgres", "check", *shards)
                self.assertEqual([shard["sequences"] for shard in report["shards"]], [len(NATIVE_KEYS)] * 2)
                for shard in shards:
                    self.assert_native_keys_continue(shard)

    def test_upgrade_during_inserts_makes_native_ranges_start_in_their_middle(self):
        shards = self.restore_native_shards()
        bounds = [self.bounds(shard) for shard in shards]
        seen = []

        with Load([shard.address() for shard in shards], seen, sizes=(1, 30), table="items") as load:
            load.wait_for_ids(1)
            self.convert(*shards)
            load.wait_for_ids(100)

        self.assert_distinct(seen)
        for shard, ranges in zip(shards, bounds):
            for sequence, increment in NATIVE_KEYS.values():
                shard.run(f"ALTER SEQUENCE {sequence} RESTART", "postgres")
                (id,) = shard.run(f"SELECT nextval('{sequence}')", "postgres")
                self.assertAlmostEqual(id, sum(ranges[sequence]) // 2, delta=increment)

    def test_upgrade_and_renewal_of_native_shards_during_inserts_fail_none_and_repeat_no_id(self):
        shards = self.restore_native_shards()
        # Both shards have stored the same ids before their conversion.
        seen = list({id for shard in shards for id in shard.run("SELECT id FROM items")})

        with Load([shard.address() for shard in shards], seen, sizes=(1, 30), table="items") as load:
            load.wait_for_ids(1)
            self.convert(*shards)
            self.convert(*shards, "--renew")
            load.wait_for_ids(100)

        self.assert_distinct(seen)
        self.call("postgres", "check", *shards)

    def test_copy_of_a_native_shard_gets_new_ranges_of_the_recorded_size(self):
        shards = self.restore_native_shards()
        bounds = [self.bounds(shard) for shard in shards]
        copy = self.restore(NATIVE_DUMPS[0])
        self.assertIn("has the range of another database", str(self.call("postgres", "check", copy, code=CHECK_FAILED)))

        self.convert(*shards, copy)

        self.call("postgres", "check", *shards, copy)
        renewed = self.bounds(copy)
        for sequence, (first, _) in renewed.items():
            self.assertGreater(first, max(each[sequence][1] for each in bounds), sequence)
        first, last = renewed["orders_id_seq"]
        self.assertAlmostEqual(last - first, ORDERS_RANGE_SIZE, delta=10)

    def test_new_table_of_native_shards_is_native_and_has_their_prefix(self):
        shards = self.restore_native_shards()
        for shard in shards:
            shard.run("CREATE TABLE refunds (id bigserial)", "migrator")

        plan = self.call("postgres", "convert", *shards, "--yes")

        changed = [(each["sequence"], each["mode"]) for each in plan["sequences"] if each["action"] != "none"]
        self.assertEqual(changed, [("billing.refunds_id_seq", "native")])

    def test_uninstall_leaves_the_native_ranges(self):
        shards = self.restore_native_shards()

        self.highwater("postgres", "uninstall", *shards, "--yes")

        for shard in shards:
            self.assertEqual(shard.run("SELECT to_regnamespace('highwater')"), [None])
            self.assert_native_keys_continue(shard)


class AddressedShards(RecordedShards):
    """Adds the cases for the addresses, marks, locations and owners that shards record since release 0.9.0."""

    def lose_cluster(self):
        self.addCleanup(self.replace_node, "node")
        self.replace_node(f"node{next(NUMBERS)}")

    def test_recorded_address_reveals_a_native_shard_at_another_address(self):
        shard = self.restore(NATIVE_DUMPS[0], "native1")
        self.addCleanup(self.server.run, "DROP DATABASE native1 WITH (FORCE)")
        shard.edit_records(adopt_ranges)
        moved = f"has the ranges of {POSTGRES_HOST}:5432/native1"

        at_recorded_address = self.call(
            "postgres", "check", f"postgresql://postgres@{POSTGRES_HOST}/native1", code=CHECK_FAILED
        )
        at_socket = self.call("postgres", "check", shard, code=CHECK_FAILED)

        self.assertRegex(
            " ".join(each["what"] for each in at_recorded_address["problems"]), r"^\S+/native2 .* is not listed$"
        )
        self.assertIn(moved, str(at_socket["problems"]))

        bounds = self.bounds(shard)
        self.convert(shard, *(f"--forget=postgresql://{POSTGRES_HOST}/native{number}" for number in (1, 2)))
        self.call("postgres", "check", shard)
        self.assertEqual(self.bounds(shard), bounds)

    def test_recorded_marks_cover_the_ranges_of_a_shard_that_is_gone(self):
        kept, gone = self.restore_native_shards()
        self.lose_cluster()

        self.convert(kept, "--forget", gone, "--margin", 0)

        marks = self.marks()
        for table, (sequence, _) in NATIVE_KEYS.items():
            last = self.bounds(gone)[sequence][1]
            self.assertGreater(last, self.bounds(kept)[sequence][1], table)
            self.assertGreaterEqual(marks[f"billing.{table}_id_seq"], last, table)

    def test_recorded_location_makes_the_recovery_of_a_restored_shard_need_a_margin(self):
        shards = self.clone_shards()
        shards[0].edit_records(lambda record, _: record.get("shard", {}).update(location="1/1"))
        self.lose_cluster()

        self.call("postgres", "convert", *shards, "--margin", 0, "--yes", code=CONFLICT)

        self.convert(*shards, "--margin", 1_000)

    def test_recorded_owner_reveals_a_sequence_that_was_restored_in_place(self):
        def replace_owner(record, _):
            for local in native_sequences(record):
                local["range"]["sequence_oid"] += 1

        shards = self.restore_native_shards()
        highest = self.bounds(shards[1])["orders_id_seq"][1]
        shards[0].edit_records(replace_owner)

        self.call("postgres", "check", *shards, code=CHECK_FAILED)

        self.convert(*shards)
        self.assertGreater(shards[0].insert("orders")[0], highest)

    def test_renewed_range_keeps_its_chosen_size(self):
        shards = self.restore_native_shards()
        highest = self.bounds(shards[1])["items_id_seq"][1]

        self.convert(*shards, "--table", "items", "--renew")

        for shard in shards:
            first, last = self.bounds(shard)["items_id_seq"]
            self.assertGreater(first, highest)
            self.assertAlmostEqual(last - first, ITEMS_RANGE_SIZE, delta=10)


class BandedShards(AddressedShards):
    """Adds the cases for the bands and the stopped buffers that shards have since release 0.11.0."""

    def restore_banded_shards(self):
        shards = [self.restore(dump) for dump in BANDED_DUMPS]
        for shard, other in zip(shards, reversed(shards)):
            shard.run((self.files / "record-shard.sql").read_text(), "postgres")
            shard.edit_records(adopt_location)
            shard.record_addresses(other)
        return shards

    def test_new_tables_keep_their_bands(self):
        for upgrade in (self.keep, self.run_script):
            with self.subTest(upgrade.__name__):
                shards = self.restore_banded_shards()

                upgrade(*shards)

                for table in ("drafts", "wishes"):
                    for shard in shards:
                        shard.insert(table, 30)
                    ids = [id for shard in shards for id in shard.run(f"SELECT id FROM {table}")]
                    self.assert_distinct(ids)
                    self.assertGreater(min(ids), LOWEST_BAND)
                self.assertEqual([shard.insert("kinds") for shard in shards], [[11], [11]])

    def test_buffer_stays_stopped_until_the_recovery_which_keeps_the_bands(self):
        shards = self.restore_banded_shards()
        bands = [shard.run("SELECT highwater.band()") for shard in shards]
        for upgrade in (self.keep, self.run_script):
            upgrade(*shards)
            self.assert_fails_with("55000", shards[0], "INSERT INTO carts DEFAULT VALUES")
        problems = self.call("postgres", "check", *shards, code=CHECK_FAILED)["problems"]
        self.assertIn("convert --margin N", str(problems))
        self.call("postgres", "convert", *shards, "--yes", code=CONFLICT)

        self.convert(*shards, "--margin", 1_000_000)

        self.call("postgres", "check", *shards)
        for table in ("carts", "drafts", "wishes"):
            stored = [id for shard in shards for id in shard.run(f"SELECT id FROM {table}")]
            ids = [id for shard in shards for id in shard.insert(table, 30)]
            self.assert_distinct(stored + ids)
            self.assertGreater(min(ids), max(stored, default=0), table)
        self.assertEqual([shard.insert("kinds") for shard in shards], [[11], [11]])
        self.assertEqual([shard.run("SELECT highwater.band()") for shard in shards], bands)


def cases_for(archive):
    release = archive.parent.name
    earlier = {"0.7.0": ReleasedShards, "0.8.0": RecordedShards} | dict.fromkeys(
        ["0.9.0", "0.10.0", "0.10.1"], AddressedShards
    )
    cases = earlier.get(release, BandedShards)
    return type(f"Release {release}", (cases,), {"ARCHIVE": archive})


def load_tests(loader, _tests, _pattern):
    """Runs the cases once for each release."""
    archives = release_files("shards.tar.xz")
    return loader.suiteClass(loader.loadTestsFromTestCase(cases_for(archive)) for archive in archives)
