"""Tests the bands, in which new keys count until `convert` runs. See "New tables" in docs/reference/shards.md."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

from buffers import IdCase, Load, connect, insert
from conversion import CHECK_FAILED, MARGIN, Conversion, Database
from nodes import wait_until
from pages import span
from postgres import Postgres, programs, start_pgbouncer
from psycopg import errors
from shard_pages import GUIDE, REPAIR_SQL
from shards import value
from tools import run

FIRST_BAND = 100_000
TRIGGERS = "SELECT count(*) FROM pg_trigger WHERE NOT tgisinternal"
CATALOG_SCANS = """SELECT sum(pg_stat_get_xact_numscans(oid)) FROM unnest('{pg_class, pg_attribute, pg_depend, pg_constraint,
    pg_depend_reference_index, pg_constraint_conrelid_contypid_conname_index, pg_description_o_c_o_index}'::regclass[]) AS oid"""
NOTES = "CREATE TABLE notes (id serial PRIMARY KEY)"
INSERT = "INSERT INTO notes DEFAULT VALUES RETURNING id"
SEED = "INSERT INTO notes DEFAULT VALUES"
BY_DAY = "CREATE TABLE notes (id bigserial, day integer DEFAULT 1) PARTITION BY LIST (day)"
MONDAY = "CREATE TABLE monday PARTITION OF notes FOR VALUES IN (1)"

# A migration, and the statement with which the application then inserts a row.
COVERED = {
    "serial": (NOTES, INSERT),
    "identity": ("CREATE TABLE notes (id bigint GENERATED ALWAYS AS IDENTITY)", INSERT),
    "added column": ("CREATE TABLE notes (); ALTER TABLE notes ADD id serial", INSERT),
    "added identity": ("CREATE TABLE notes (id int NOT NULL); ALTER TABLE notes ALTER id ADD GENERATED ALWAYS AS IDENTITY", INSERT),
    "sequence without an owner": ("CREATE SEQUENCE ids; CREATE TABLE notes (id bigint DEFAULT nextval('ids'))", INSERT),
    "added default": ("CREATE TABLE notes (id int); CREATE SEQUENCE ids; ALTER TABLE notes ALTER id SET DEFAULT nextval('ids')", INSERT),
    "unlogged": ("CREATE UNLOGGED TABLE notes (id serial)", INSERT),
    "like": ("CREATE TABLE model (id int GENERATED ALWAYS AS IDENTITY); CREATE TABLE notes (LIKE model INCLUDING ALL)", INSERT),
    "start": ("CREATE TABLE notes (id int GENERATED ALWAYS AS IDENTITY (START WITH 5000))", INSERT),
    "cache": (f"CREATE TABLE notes (id int GENERATED ALWAYS AS IDENTITY (CACHE 20)); {SEED}", INSERT),
    "partitioned table": (f"{BY_DAY}; {MONDAY}", INSERT),
    "partition": (f"{BY_DAY}; {MONDAY}", "INSERT INTO monday DEFAULT VALUES RETURNING id"),
    "hash partitions": (
        "CREATE TABLE notes (id serial) PARTITION BY HASH (id); CREATE TABLE a PARTITION OF notes FOR VALUES WITH (MODULUS 1, REMAINDER 0)",
        INSERT,
    ),
    "child": (f"{NOTES}; CREATE TABLE memos () INHERITS (notes)", "INSERT INTO memos DEFAULT VALUES RETURNING id"),
    "table in CREATE SCHEMA": ("CREATE SCHEMA nested CREATE TABLE notes (id serial)", INSERT.replace("notes", "nested.notes")),
    "renamed": ("""CREATE TABLE "a'b ""c" ("k y" serial); ALTER TABLE "a'b ""c" RENAME "k y" TO id;
        ALTER TABLE "a'b ""c" RENAME TO notes""", INSERT),
    "widened": (f"{NOTES}; ALTER TABLE notes ALTER id TYPE bigint; ALTER SEQUENCE notes_id_seq AS bigint", INSERT),
    "reset to the highest id": (f"{NOTES}; INSERT INTO notes VALUES (7); SELECT setval('notes_id_seq', 7)", INSERT),
    "seeded foreign key": (f"{NOTES}; {SEED}; CREATE TABLE tags (note int REFERENCES notes); INSERT INTO tags VALUES (1)", INSERT),
    "check of another column": ("CREATE TABLE notes (id serial, size int DEFAULT 1 CHECK (size > 0))", INSERT),
    "upsert": (NOTES, "INSERT INTO notes DEFAULT VALUES ON CONFLICT DO NOTHING RETURNING id"),
    "view": (f"{NOTES}; CREATE VIEW memos AS TABLE notes", "INSERT INTO memos DEFAULT VALUES RETURNING id"),
}  # fmt: skip
# The first id of these tables is 1.
EXEMPT = {
    "smallint": "CREATE TABLE notes (id smallserial)",
    "narrowed": f"{NOTES}; ALTER TABLE notes ALTER id TYPE smallint",
    "check": f"{NOTES}; ALTER TABLE notes ADD CHECK (id = 1)",
    "maximum": "CREATE TABLE notes (id int GENERATED ALWAYS AS IDENTITY (MAXVALUE 9999))",
    "later maximum": f"{NOTES}; ALTER SEQUENCE notes_id_seq MAXVALUE 9999",
    "cycle": f"{NOTES}; ALTER SEQUENCE notes_id_seq CYCLE",
    "narrow foreign key": f"{NOTES}; CREATE TABLE tags (note smallint REFERENCES notes)",
    "narrow column of the same sequence": f"{NOTES}; CREATE TABLE tags (id smallint DEFAULT nextval('notes_id_seq'))",
    "range partitions": "CREATE TABLE notes (id serial) PARTITION BY RANGE (id); CREATE TABLE a PARTITION OF notes FOR VALUES FROM (1) TO (9)",
    "partitions by an expression": "CREATE TABLE notes (id serial) PARTITION BY LIST ((id / 9)); CREATE TABLE a PARTITION OF notes FOR VALUES IN (0)",
    "subpartitions": f"{BY_DAY}; {MONDAY} PARTITION BY RANGE (id); CREATE TABLE a PARTITION OF monday FOR VALUES FROM (1) TO (9)",
    "marked table": f"{NOTES}; COMMENT ON TABLE notes IS 'highwater: local'",
    "marked sequence": f"{NOTES}; COMMENT ON SEQUENCE notes_id_seq IS 'highwater: local'",
    "migration log": "CREATE TABLE django_migrations (id serial); CREATE VIEW notes AS TABLE django_migrations",
    "expression": "CREATE SEQUENCE ids; CREATE TABLE notes (id text DEFAULT nextval('ids')::text, line serial)",
    "guard off": f"SET highwater.guard = off; {NOTES}",
}  # fmt: skip


def band(shard):
    return shard.value("SELECT highwater.band()")


def removals(result):
    return [warning["what"] for warning in result["warnings"] if "removes the shard's band" in warning["what"]]


class Shards(Conversion, IdCase):
    def convert_shards(self, *options, more="", count=2):
        shards = [self.shard(more) for _ in range(count)]
        self.convert(*shards, *options)
        return shards

    def migrate(self, shards, statement=NOTES):
        for shard in shards:
            shard.run(statement)

    def assert_in_band(self, shard, id):
        self.assertIn(int(id) - band(shard), range(1, 1_000))

    def overlaps(self, *arguments):
        warnings = json.loads(self.cluster.convert(*arguments, "--dry-run", "--json"))["warnings"]
        return [warning["what"] for warning in warnings if "overlap" in warning["what"]]


class Events(Shards):
    """The tests share two shards, which no test converts again. Each event has its own schema."""

    shards = None

    def setUp(self):
        super().setUp()
        Events.shards = Events.shards or self.convert_shards()
        self.first = self.shards[0]
        self.use_schema(self._testMethodName)

    def use_schema(self, name):
        self.schema = name.lower().replace(" ", "_")[:60]
        self.migrate(self.shards, f"CREATE SCHEMA {self.schema}")

    def session(self, shard=None, user="app"):
        connection = (shard or self.first).connect(user)
        self.addCleanup(connection.close)
        connection.execute(f"SET search_path = {self.schema}")
        return connection

    def migrate_and_insert(self, migration, statement=INSERT, shard=None):
        with self.session(shard) as migrator, self.session(shard) as app:
            migrator.execute(migration)
            return value(app, statement)

    def dump(self, *options):
        file = self.directory() / "dump"
        run(programs() / "pg_dump", "-Fc", "-f", file, *options, self.first.address())
        return file

    def test_new_keys_count_in_the_band_of_their_shard(self):
        self.assertCountEqual(map(band, self.shards), [FIRST_BAND, 550_000])
        for name, (migration, statement) in COVERED.items():
            with self.subTest(name):
                self.use_schema(f"covered {name}")
                for shard in self.shards:
                    self.assert_in_band(shard, self.migrate_and_insert(migration, statement, shard))

    def test_exempt_keys_keep_their_small_ids(self):
        for name, migration in EXEMPT.items():
            with self.subTest(name):
                self.use_schema(f"exempt {name}")
                self.assertEqual(int(self.migrate_and_insert(migration)), 1)

    def test_later_inserts_into_an_exempt_table_read_no_more_of_the_catalog_than_those_in_a_band(self):
        def catalog_scans(name, migration):
            self.use_schema(f"scans {name}")
            self.session().execute(migration)
            with self.session() as app, app.transaction():
                app.execute(f"{SEED}; {CATALOG_SCANS}; {SEED}")
                before = value(app, CATALOG_SCANS)
                app.execute(SEED)
                return value(app, CATALOG_SCANS) - before

        in_band = catalog_scans("band", NOTES)
        for name in "narrowed", "narrow foreign key", "range partitions", "marked table", "marked sequence":
            with self.subTest(name):
                self.assertLessEqual(catalog_scans(name, EXEMPT[name]), in_band)

    def test_new_session_enters_the_band_once_the_mark_is_removed(self):
        self.assertEqual(self.migrate_and_insert(EXEMPT["marked table"]), 1)

        self.assert_in_band(self.first, self.migrate_and_insert("COMMENT ON TABLE notes IS NULL"))

    def test_guard_warns_about_repeated_ids_only_for_a_key_without_a_band(self):
        repeats = ", so shards will repeat its ids"
        for number, (columns, ending) in enumerate([
            ("id serial", " until it is converted"),
            ("id smallserial", repeats),
            ("id smallserial, line serial", repeats),
            ("id serial CHECK (id < 9)", repeats),
            ("id int GENERATED ALWAYS AS IDENTITY (MINVALUE 2)", repeats),
        ]):  # fmt: skip
            with self.subTest(columns), self.session() as migrator:
                messages = []
                migrator.add_notice_handler(lambda notice, messages=messages: messages.append(notice.message_primary))

                migrator.execute(f"CREATE TABLE notes{number} ({columns})")

                self.assertIn(f"{self.schema}.notes{number}.id counts locally{ending}", messages)
                self.assertEqual(insert(self.session(), table=f"notes{number}")[0] < FIRST_BAND, ending == repeats)

    def test_temporary_table_and_table_of_an_extension_get_no_trigger(self):
        admin = self.session(user="postgres")
        before = value(admin, TRIGGERS)

        admin.execute("CREATE TEMP TABLE work (id serial); CREATE TABLE notes (id integer)")
        admin.execute("ALTER EXTENSION dblink ADD TABLE notes; ALTER TABLE notes ADD line serial")
        self.addCleanup(admin.execute, "ALTER EXTENSION dblink DROP TABLE notes")

        self.assertEqual(value(admin, TRIGGERS), before)

    def test_rows_of_the_migration_keep_their_ids_across_its_transactions(self):
        migrator = self.session()
        migrator.execute(NOTES)

        self.assertEqual([value(migrator, INSERT), value(migrator, INSERT)], [1, 2])
        self.assert_in_band(self.first, value(self.session(), INSERT))

    def test_earlier_migrations_session_is_not_exempt(self):
        earlier = self.session()
        earlier.execute("CREATE TABLE memos (id serial)")
        self.session().execute(NOTES)

        self.assert_in_band(self.first, value(earlier, INSERT))

    def test_insert_keeps_currval_lastval_and_the_parity_and_holds_no_lock(self):
        self.session().execute(f"{NOTES}; ALTER SEQUENCE notes_id_seq INCREMENT 2")
        app = self.session()

        with app.transaction():
            id = value(app, INSERT)
            self.assertEqual(value(app, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"), 0)

        self.assert_in_band(self.first, id)
        self.assertEqual(app.execute("SELECT currval('notes_id_seq'), lastval(), 1").fetchone(), (id, id, id % 2))

    def test_copy_rollback_and_truncate_stay_in_the_band(self):
        self.session().execute("CREATE TABLE notes (id serial, body text)")
        app = self.session()

        with app.transaction(force_rollback=True), app.cursor().copy("COPY notes (body) FROM STDIN") as copy:
            copy.write_row(["first"])
        self.assertEqual(value(app, INSERT), band(self.first) + 2)

        app.execute("TRUNCATE notes RESTART IDENTITY")
        self.assert_in_band(self.first, value(app, INSERT))

    def test_sequence_above_the_band_is_not_set_back(self):
        self.assertGreaterEqual(self.migrate_and_insert(f"{NOTES}; ALTER SEQUENCE notes_id_seq RESTART 5000000"), 5_000_000)

    def test_first_insert_reads_the_lastval_of_its_parent(self):
        self.session().execute("CREATE TABLE notes (parent bigint, id serial); CREATE SEQUENCE parents START 7")
        app = self.session()

        app.execute("SELECT nextval('parents'); INSERT INTO notes VALUES (lastval())")

        self.assertEqual(value(app, "SELECT parent FROM notes"), 7)

    def test_concurrent_first_inserts_move_the_sequence_once(self):
        migrator = self.session()
        migrator.execute(NOTES)
        apps = [self.session() for _ in range(4)]

        with ThreadPoolExecutor(len(apps)) as pool:
            with migrator.transaction():
                migrator.execute("SELECT highwater.lock_buffer('band ' || 'notes_id_seq'::regclass::oid)")
                ids = [pool.submit(value, app, INSERT) for app in apps]
                wait_until(lambda: len(self.server.run("SELECT 1 FROM pg_locks WHERE NOT granted")) == len(apps))

        self.assert_distinct([id.result() for id in ids])
        self.assert_in_band(self.first, min(id.result() for id in ids))

    def test_insert_that_fires_no_trigger_gets_no_band(self):
        self.session().execute(NOTES)
        admin = self.session(user="postgres")

        for statement in "SET LOCAL session_replication_role = replica", "ALTER TABLE notes DISABLE TRIGGER ALL":
            with self.subTest(statement), admin.transaction(force_rollback=True):
                admin.execute(statement)
                self.assertLess(value(admin, INSERT), FIRST_BAND)

    def test_role_needs_only_insert_and_moves_no_sequence_of_another_role(self):
        admin = self.session(user="postgres")
        admin.execute(f"CREATE ROLE writer LOGIN; GRANT ALL ON SCHEMA {self.schema} TO writer; CREATE SEQUENCE invoices")
        admin.execute("CREATE TABLE notes (id int GENERATED ALWAYS AS IDENTITY); GRANT INSERT, SELECT ON notes TO writer")
        self.session(user="writer").execute("CREATE TABLE memos (id bigint DEFAULT nextval('invoices'))")
        writer = self.session(user="writer")

        writer.execute("INSERT INTO memos VALUES (1)")

        self.assertEqual(value(admin, "SELECT nextval('invoices')"), 1)
        self.assert_in_band(self.first, value(writer, INSERT))

    def test_dump_of_a_table_is_restored_into_its_own_shard_and_into_another(self):
        self.migrate_and_insert(NOTES)
        dump = self.dump("-t", f"{self.schema}.notes")
        second = self.shards[1]

        for shard, options in (self.first, ["--clean"]), (second, []):
            self.assertEqual(run(programs() / "pg_restore", "-d", shard.address(), *options, dump), "")

        self.assertEqual(value(self.session(), INSERT), band(self.first) + 2)

    def test_dump_of_a_table_reports_only_its_trigger_in_a_plain_database(self):
        self.migrate_and_insert(NOTES)
        plain = Database(self, f"CREATE SCHEMA {self.schema}")

        command = [programs() / "pg_restore", "-d", plain.address(), self.dump("-t", f"{self.schema}.notes")]
        errors = subprocess.run(command, capture_output=True, text=True).stderr

        self.assertRegex(errors, "(?s)CREATE TRIGGER highwater_band_.*errors ignored on restore: 1\n")
        self.assertEqual(value(self.session(plain), INSERT), band(self.first) + 2)

    def test_restored_dump_and_promoted_replica_keep_the_band(self):
        self.session().execute(NOTES)
        restored = Database(self, "SELECT")
        self.assertEqual(run(programs() / "pg_restore", "-j", "2", "-d", restored.address(), self.dump()), "")
        replica = Postgres(self, primary=self.server)
        replica.run("SELECT pg_promote()")

        for connection in restored.connect(), replica.connect("app", self.first.name):
            with connection:
                self.assert_in_band(self.first, value(connection, INSERT.replace("notes", f"{self.schema}.notes")))

    def test_pooler_in_session_mode_exempts_only_the_migration(self):
        address = start_pgbouncer(self, self.server, self.first.name, mode="session", size=1)
        with connect(address) as migrator:
            migrator.execute(f"CREATE TABLE {self.schema}.notes (id serial)")
            backend = value(migrator, "SELECT pg_backend_pid()")
            self.assertEqual(insert(migrator, table=f"{self.schema}.notes"), [1])

        with connect(address) as app:
            self.assertEqual(value(app, "SELECT pg_backend_pid()"), backend)
            self.assert_in_band(self.first, *insert(app, table=f"{self.schema}.notes"))

    def test_pooler_in_transaction_mode_exempts_the_clients_with_the_name_of_the_migration(self):
        address = start_pgbouncer(self, self.server, self.first.name, size=1)
        table = f"{self.schema}.notes"
        with connect(f"{address} application_name=migrate") as migrator:
            migrator.execute(f"CREATE TABLE {table} (id serial)")
            self.assertEqual(insert(migrator, table=table), [1])

        with connect(f"{address} application_name=migrate") as namesake, connect(f"{address} application_name=web") as app:
            self.assertEqual(insert(namesake, table=table), [2])
            self.assert_in_band(self.first, *insert(app, table=table))

    def test_pooler_in_transaction_mode_exempts_no_client_after_a_direct_migration(self):
        self.session().execute(NOTES)

        with connect(start_pgbouncer(self, self.server, self.first.name)) as app:
            self.assert_in_band(self.first, *insert(app, table=f"{self.schema}.notes"))


class Commands(Shards):
    def test_table_that_is_converted_during_inserts_repeats_no_id_and_loses_its_trigger(self):
        shards = self.convert_shards()
        self.migrate(shards)
        seen = []

        with Load([shard.address("app") for shard in shards] * 2, seen, sizes=[1, 2], table="notes") as load:
            load.wait_for_ids(10)
            self.check(*shards, code=CHECK_FAILED)
            warnings = self.convert(*shards)["warnings"]
            load.wait_for_ids(10)

        self.assertEqual(warnings, [])
        self.assert_distinct(seen)
        self.assertGreater(max(seen), MARGIN)
        self.assertEqual([shard.value(TRIGGERS) for shard in shards], [0, 0])
        self.check(*shards)

    def test_table_of_a_new_tenant_stores_no_id_that_its_sequence_has_granted(self):
        shards = self.convert_shards()
        ids = [shard.insert() for shard in shards]
        self.migrate(shards, "CREATE SCHEMA tenant; CREATE TABLE tenant.photos (id bigserial PRIMARY KEY)")
        ids += [shard.insert("tenant.photos") for shard in shards]

        self.assertEqual(self.convert(*shards)["warnings"], [])

        self.assert_distinct(ids + [shard.insert("tenant.photos") for shard in shards])

    def test_bands_are_kept_until_a_run_lists_all_shards_and_a_new_one(self):
        first, second = shards = self.convert_shards()
        bands = list(map(band, shards))

        for listed in [second, first], [first], [second]:
            self.convert(*listed, "--table", self.table)
            self.assertEqual(list(map(band, shards)), bands)

        clone = self.shard()
        self.server.run(f"DROP DATABASE {clone.name}")
        self.server.run(f"CREATE DATABASE {clone.name} TEMPLATE {first.name}")
        self.convert(*shards, clone)
        self.assertCountEqual(map(band, [*shards, clone]), [FIRST_BAND, 400_000, 700_000])

    def test_small_margin_turns_the_bands_off_also_in_later_runs(self):
        shards = self.convert_shards()
        self.migrate(shards, "CREATE TABLE photos_2 (id serial)")

        self.assertIn(f"margin of {self.table}_2_id_seq ends below", *removals(self.convert(*shards, "--margin", 1_000)))
        self.assertEqual(list(map(band, shards)), [None, None])

        self.assertEqual(removals(self.convert(*shards)), [])
        self.assertEqual(list(map(band, shards)), [None, None])

    def test_run_that_leaves_a_new_table_local_keeps_the_bands(self):
        shards = self.convert_shards()
        bands = list(map(band, shards))
        self.migrate(shards)

        for options in ["--max-age", "1s", "--table", self.table], ["--skip", "notes"], ["--native", "--skip", "notes"]:
            self.assertEqual(removals(self.convert(*shards, *options)), [])
            self.assertEqual(list(map(band, shards)), bands)

        for shard in shards:
            self.assert_in_band(shard, shard.insert("notes"))

    def test_skipped_table_keeps_its_trigger_only_while_it_can_get_a_band(self):
        first, _ = shards = self.convert_shards()
        self.migrate(shards, f"{NOTES}; CREATE TABLE checked (id serial CONSTRAINT positive CHECK (id > 0))")
        self.migrate(shards, "CREATE TABLE low (id serial); ALTER SEQUENCE low_id_seq MAXVALUE 9999")
        self.migrate(shards, "CREATE TABLE marked (id serial); COMMENT ON TABLE marked IS 'highwater: local'")
        first.insert("notes")

        self.convert(*shards, "--skip", "notes", "--skip", "checked", "--skip", "low")

        for shard in shards:
            self.assertEqual(shard.value(TRIGGERS.replace("count(*)", "array_agg(tgrelid::regclass::text)")), ["notes"])
        first.run("ALTER TABLE checked DROP CONSTRAINT positive")
        self.assert_in_band(first, first.insert("checked"))

    def test_run_that_leaves_a_new_table_local_takes_the_band_of_a_copy(self):
        shards = self.convert_shards()
        self.migrate(shards)
        copy = self.shard()
        self.server.run(f"DROP DATABASE {copy.name}")
        self.server.run(f"CREATE DATABASE {copy.name} TEMPLATE {shards[0].name}")

        self.assertIn("the same band", *removals(self.convert(copy, *shards, "--table", self.table)))

        self.assertIsNone(band(copy))
        self.assert_distinct([shard.insert("notes") for shard in [*shards, copy]])

    def test_key_that_the_first_run_skips_prevents_bands_until_it_is_marked(self):
        first, _ = shards = self.convert_shards(
            "--skip", "notes", more=f"{NOTES}; CREATE TABLE photos_kinds (id smallserial)"
        )

        first.run("ALTER TABLE notes ADD body text")
        self.assertEqual([band(first), first.value(TRIGGERS), first.insert("notes")], [None, 0, 1])

        self.migrate(shards, "COMMENT ON TABLE notes IS 'highwater: local'")
        self.convert(*shards)
        self.assertCountEqual(map(band, shards), [FIRST_BAND, 550_000])

    def test_convert_and_check_give_the_reason_for_missing_bands_once(self):
        for more, options, reason in [
            (NOTES, ["--skip", "notes"], "notes.id is neither converted nor marked as local"),
            ("ALTER SEQUENCE photos_id_seq MAXVALUE 999999", [], "the margin of items\\d+_id_seq ends below"),
        ]:
            with self.subTest(reason):
                self.setUp()
                shards = [self.shard(more), self.shard(more)]

                for output in self.cluster.convert(*shards, *options), self.check(*shards, *options):
                    self.assertRegex(output, f"new tables get no band, because {reason}")
                    self.assertEqual(output.count("no band"), 1)

    def test_check_warns_about_missing_bands_until_convert_assigns_them(self):
        shards = self.convert_shards("--skip", "notes", more=NOTES)
        self.migrate(shards, "DROP TABLE notes")

        self.assertIn("no band, because `convert` has not assigned one yet", self.check(*shards))

        self.assertNotIn("band", self.cluster.convert(*shards) + self.check(*shards))

    def test_runbook_repairs_a_lookup_table_that_another_session_has_seeded(self):
        create = "CREATE TABLE statuses (id serial PRIMARY KEY, name text); CREATE TABLE invoices (status_id int REFERENCES statuses)"
        seed = "INSERT INTO statuses (name) VALUES ('open'), ('paid'); INSERT INTO invoices SELECT max(id) FROM statuses"
        refer = "ALTER TABLE photos ADD status_id int DEFAULT 1 REFERENCES statuses"
        clean, retried = shards = self.convert_shards(more="INSERT INTO photos DEFAULT VALUES")
        clean.run(f"{create}; {seed}")
        retried.run(create)
        retried.run(seed)
        self.assertRaises(errors.ForeignKeyViolation, retried.run, refer)

        self.migrate(shards, REPAIR_SQL)

        self.migrate(shards, refer)
        self.convert(*shards)
        self.check(*shards)
        for shard in shards:
            self.assertEqual(shard.value("SELECT array_agg(name ORDER BY id) FROM statuses WHERE id < 3"), ["open", "paid"])
            self.assertEqual([shard.value("TABLE invoices"), shard.insert("statuses")], [2, 3])

    def test_mark_of_the_guide_gives_a_lookup_table_the_same_ids_in_any_session(self):
        shards = self.convert_shards()

        self.migrate(shards, f"CREATE TABLE statuses (id serial); {span(GUIDE, 'COMMENT ON TABLE')}")

        self.assertEqual([shard.insert("statuses") for shard in shards], [1, 1])

    def test_dump_is_restored_in_place_once_a_new_table_is_dropped(self):
        first, second = shards = self.convert_shards()
        ids = [shard.insert() for shard in shards]
        dump = self.directory() / "dump"
        run(programs() / "pg_dump", "-Fc", "-f", dump, first.address())
        self.migrate(shards, "CREATE TABLE photos_new (id serial)")
        restore = [programs() / "pg_restore", "--clean", "--if-exists", "--single-transaction", "-d", first.address(), dump]
        self.assertIn("cannot drop", subprocess.run(restore, capture_output=True, text=True).stderr)

        first.run("DROP TABLE photos_new")
        run(*restore)
        self.convert(*shards)

        self.check(*shards)
        self.assert_shared(*ids, first.insert(), second.insert())

    def test_single_database_has_no_band(self):
        (shard,) = self.convert_shards(count=1)
        shard.run(NOTES)

        self.assertEqual([shard.value(TRIGGERS), shard.insert("notes")], [0, 1])

    def test_bands_end_when_the_last_key_becomes_native(self):
        shards = self.convert_shards(more="CREATE TABLE photos_2 (id serial)")

        self.convert(*shards, "--native", "--table", self.table)
        self.assertNotIn(None, map(band, shards))

        self.migrate(shards, "CREATE TABLE photos_3 (id serial)")
        self.assertIn("all keys are native", *removals(self.convert(*shards, "--native")))
        self.assertEqual([(band(shard), shard.value(TRIGGERS)) for shard in shards], [(None, 0)] * 2)

    def test_uninstall_removes_the_triggers(self):
        shards = self.convert_shards()
        self.migrate(shards, f"DROP TABLE photos; {NOTES}")
        self.assertEqual(shards[0].value(TRIGGERS), 1)

        self.cluster.postgres("uninstall", *shards, "--yes")

        self.assertEqual([(shard.is_untouched(), shard.value(TRIGGERS)) for shard in shards], [(True, 0)] * 2)

    def test_detached_copy_has_no_trigger_and_can_become_a_shard(self):
        shards = self.convert_shards()
        self.migrate(shards, "CREATE TABLE photos_2 (id serial)")
        copy = self.shard()
        self.server.run(f"DROP DATABASE {copy.name}")
        self.server.run(f"CREATE DATABASE {copy.name} TEMPLATE {shards[0].name}")

        self.cluster.postgres("detach", copy, "--yes")

        self.assertEqual([copy.value(TRIGGERS), copy.insert("photos_2")], [0, 1])
        self.convert(*shards, copy)
        self.assertCountEqual(map(band, [*shards, copy]), [FIRST_BAND, 400_000, 700_000])


class Preview(Shards):
    def test_overlap_of_each_kind_of_new_key_is_reported_until_its_conversion(self):
        for options in [], ["--native"]:
            with self.subTest(options):
                self.setUp()
                shards = self.convert_shards(*options)
                self.migrate(shards, "CREATE TABLE photos_seeded (id serial); INSERT INTO photos_seeded DEFAULT VALUES")
                self.migrate(shards, "CREATE TABLE photos_exempt (id smallserial); CREATE TABLE photos_empty (id serial)")
                for shard in shards:
                    shard.insert("photos_exempt")

                expected = "the stored ids of {}_{}.id overlap: the id 1 is repeated"
                self.assertEqual(
                    self.overlaps(*shards), [expected.format(self.table, each) for each in ("exempt", "seeded")]
                )
                self.assertIn("#keys-that-already-collide", self.cluster.convert(*shards))
                self.assertEqual(self.overlaps(*shards), [])

    def test_late_shard_is_compared_with_the_converted_ones(self):
        shards = self.convert_shards(more="INSERT INTO photos VALUES (5)")

        self.assertEqual(self.overlaps(*shards, self.shard("INSERT INTO photos VALUES (4), (6)")), [])
        self.assertIn("the id 5 is repeated", *self.overlaps(*shards, self.shard("INSERT INTO photos VALUES (5)")))

    def test_interleaved_ids_are_reported_only_if_they_are_too_many_to_compare(self):
        def interleaved(last):
            return [self.shard(f"INSERT INTO photos SELECT generate_series({first}, {last}, 2)") for first in (1, 2)]

        self.assertEqual(self.overlaps(*interleaved(2_000)), [])
        self.assertIn("may be repeated", *self.overlaps(*interleaved(3_000)))

    def test_table_does_not_overlap_the_renamed_table_that_has_had_its_name(self):
        shards = self.convert_shards(more="INSERT INTO photos VALUES (5)")
        self.migrate(shards, "ALTER TABLE photos RENAME TO visits; CREATE TABLE photos (id bigserial)")

        shards[0].run("INSERT INTO photos VALUES (5)")
        self.assertEqual(self.overlaps(*shards), [])

        shards[1].run("INSERT INTO photos VALUES (5)")
        self.assertIn("the id 5 is repeated", *self.overlaps(*shards))

    def test_table_is_compared_across_schemas_and_across_the_names_of_one_sequence(self):
        shard = self.shard("""CREATE SCHEMA tenant; CREATE TABLE tenant.photos (id bigserial); CREATE TABLE photos_2 (id serial);
            INSERT INTO photos VALUES (5), (6); INSERT INTO tenant.photos VALUES (6); INSERT INTO photos_2 VALUES (5)""")
        both = "--table", self.table, "--table", f"{self.table}_2", "--sequence", self.table

        self.assertIn("the id 6 is repeated", *self.overlaps(shard))
        self.assertIn("the id 5 is repeated", *self.overlaps(shard, *both))

    def test_partition_does_not_overlap_its_own_table(self):
        shards = [self.shard(f"{BY_DAY}; {MONDAY}; INSERT INTO notes VALUES ({id})") for id in (1, 2)]

        self.assertEqual(self.overlaps(*shards), [])
