"""Converts two PostgreSQL servers with the scripts, by the steps that the guide of release 0.6.0 printed."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from nodes import Case, Node, cli, wait_until
from postgres import Postgres, programs
from psycopg import errors
from pages import commands, output_pattern
from shard_pages import LOCAL_SEQUENCE, RENUMBERING_COMMANDS, RENUMBERING_SQL, renumbering_of_all_columns
from shards import INSERT, SCRIPT, value
from tools import ROOT, run

SCRIPTS = [SCRIPT, *(ROOT / "examples/migrate" / name for name in ("plan.sql", "switch.sql", "cap.sql"))]
SERVER = r"""
\set token `cat shards.token`
CREATE SERVER highwater FOREIGN DATA WRAPPER dblink_fdw OPTIONS (
    host 'ids1,ids2,ids3', port '5432', dbname 'ids',
    sslmode 'verify-full', sslrootcert '/etc/postgresql/highwater-ca.crt',
    connect_timeout '3', tcp_user_timeout '6000', keepalives_idle '3', keepalives_interval '1');
CREATE USER MAPPING FOR PUBLIC SERVER highwater OPTIONS (user 'shards', password :'token');
GRANT USAGE ON FOREIGN SERVER highwater TO app;
CALL highwater.test_connection();
"""
RENAME = "UPDATE highwater.plan SET sequence = 'photos_id_seq' WHERE source = 'photos_id_seq1'::regclass;"
# Automation has copied these commands, so they must not change.
STEPS = {
    1: """
$ highwater token create shards --scope 'lease:*' --out shards.token
shards (lease:*) written to shards.token
$ psql -Xq shard1 -v ON_ERROR_STOP=1 --single-transaction -f highwater.sql -f server.sql
""",
    2: """
$ psql -Xq shard1 -f switch.sql -f plan.sql
$ psql -Xq shard1 -c "CALL highwater.keep_tables('photos')" &&
> psql -Xq shard1 -c "CALL highwater.switch_defaults(rehearse => true)"
NOTICE:  would switch photos.id to the sequence photos_id_seq
""",
    3: """
$ psql -Xq shard1 -c "CALL highwater.read_marks(stop => false)" &&
> (set -C; psql -X --csv shard1 -c "SELECT sequence, at_least, start, increment, max_value FROM highwater.plan" > shard1.csv)
$ highwater sequence import --margin 1000000 --same-sequences shard1.csv shard2.csv --json > margins.new &&
> mv margins.new margins.json
warning: ids will repeat if an old counter passes its limit…
""",
    4: """
$ psql -Xq shard1 -f cap.sql
""",
    5: """
$ psql -Xq shard1 -c "CALL highwater.switch_defaults(rehearse => false)" &&
> psql -Xq shard1 -c "CALL highwater.drop_plan()"
NOTICE:  switching photos.id to the sequence photos_id_seq
""",
    "Return to local": """
$ highwater sequence retire photos_id_seq
photos_id_seq is retired; if you create it again, it continues above …
""",
}
MARGIN = 1_000_000
MERGE_SHARDS = ("--same-sequences", "--same-sequences --merge-shards")
ANY_NOTICES = (r"NOTICE: .*", "…")
LOCAL_MAXIMUMS = "SELECT max_value FROM pg_sequences WHERE schemaname = 'public'"
# Creates the table if it is missing, saves a photo and two more in bulk, and prints their ids.
DJANGO_APPLICATION = """
import sys, django
from django.conf import settings
from django.db import connection, models

server = {"ENGINE": "django.db.backends.postgresql", "HOST": sys.argv[1], "NAME": "postgres", "USER": "app"}
settings.configure(DATABASES={"default": server}, DEFAULT_AUTO_FIELD="django.db.models.BigAutoField")
django.setup()

class Photo(models.Model):
    title = models.TextField(null=True)

    class Meta:
        app_label = "gallery"
        db_table = "photos"

if "photos" not in connection.introspection.table_names():
    with connection.schema_editor() as editor:
        editor.create_model(Photo)
print(*(photo.id for photo in [Photo.objects.create(), *Photo.objects.bulk_create([Photo(), Photo()])]))
"""


class Scripts(Case):
    def setUp(self):
        self.home = self.directory()
        self.home.chmod(0o755)
        cli("cert", "ca", "--dir", self.home)
        cli("cert", "node", "127.0.0.1", "--name", "node", "--dir", self.home)
        self.ca = self.home / "ca.crt"
        self.ca.chmod(0o644)
        tls = ["--tls-cert", self.home / "node.crt", "--tls-key", self.home / "node.key"]
        self.node = Node(self, *tls, "--postgres-listen", "127.0.0.1:0", ca_file=self.ca)
        port = json.loads((self.node.directory / "data/ready.json").read_text())["postgres"].split(":")[1]

        for script in SCRIPTS:
            shutil.copy(script, self.home)
        server = SERVER.replace("ids1,ids2,ids3", "127.0.0.1").replace("5432", port)
        (self.home / "server.sql").write_text(server.replace("/etc/postgresql/highwater-ca.crt", str(self.ca)))
        (self.home / "highwater").symlink_to(os.environ["HIGHWATER_TEST_PROGRAM"])
        self.shards = [self.start_shard() for _ in range(2)]

    def start_shard(self):
        shard = Postgres(self)
        shard.run("CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app")
        return shard

    def create_tables(self, columns=("bigserial", "bigserial"), more=""):
        for shard, column in zip(self.shards, columns):
            with shard.connect("app") as app:
                app.execute(f"CREATE TABLE photos (id {column} PRIMARY KEY); CREATE TABLE albums (id serial); {more}")

    def create_interleaved_tables(self, increment):
        self.create_tables()
        for number, shard in enumerate(self.shards, 1):
            shard.run(f"ALTER SEQUENCE photos_id_seq INCREMENT {increment} RESTART {number}")

    def shell(self, command):
        variables = {
            "PATH": f"{self.home}:{programs()}:{os.environ['PATH']}",
            "HIGHWATER_URL": self.node.url,
            "HIGHWATER_CA_CERT": str(self.ca),
            "HIGHWATER_TOKEN_FILE": str(self.node.admin_token),
        }
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.run(["bash", "-c", command], cwd=self.home, env=variables, **output)

    def follow(self, *steps, only=slice(None), edit=("", "")):
        """Runs the commands of these steps on each shard. Returns the output of the first that fails, if any.

        `edit` is a pattern and its replacement, for the commands and their documented output.
        """
        for example in [command for step in steps for command in commands(STEPS[step])][only]:
            command, documented = (re.sub(*edit, text) for text in example)
            is_per_shard = command.startswith("psql")
            for number, shard in enumerate(self.shards if is_per_shard else self.shards[:1], 1):
                own = re.sub(r"shard1(?!\.csv)", shlex.quote(shard.address()), command)
                done = self.shell(own.replace("shard1.csv", f"shard{number}.csv"))
                if done.returncode:
                    return done.stdout
                self.assertRegex(done.stdout.strip(), output_pattern(documented), command)
        return None

    def convert(self):
        self.assertIsNone(self.follow(1, 2, 3, 4, 5))

    def insert(self):
        """Inserts a row into each shard as the application, and returns the ids."""
        ids = []
        for shard in self.shards:
            with shard.connect("app") as app:
                ids.append(value(app, INSERT))
        return ids

    def assert_shared(self, ids):
        self.assertEqual(len(set(ids)), len(ids))
        self.assertGreater(min(ids), MARGIN)


class Conversion(Scripts):
    def renumber(self, first, second, sql=RENUMBERING_SQL):
        (self.home / "renumber.sql").write_text(sql)
        script = RENUMBERING_COMMANDS.replace("shard1", shlex.quote(first.address()))
        done = self.shell(script.replace("shard2", shlex.quote(second.address())))
        self.assertEqual(done.returncode, 0, done.stdout)

    def return_to_local_sequences(self):
        self.assertIsNone(self.follow("Return to local"))
        mark = json.loads(self.node.cli("sequence", "show", "photos_id_seq", "--json"))["high"]
        for number, shard in enumerate(self.shards, 1):
            with shard.connect("app") as owner:
                owner.execute(LOCAL_SEQUENCE.replace("2000001", str(mark + number)))
        self.node.kill()

    def assert_converts_under_load(self, *columns):
        self.create_tables(columns)
        stop = threading.Event()
        ids = [[], []]

        def write(shard, ids):
            with shard.connect("app") as app:
                while not stop.wait(0.002):
                    ids.append(value(app, INSERT))

        with ThreadPoolExecutor(2) as pool:
            writers = [pool.submit(write, *arguments) for arguments in zip(self.shards, ids)]
            try:
                wait_until(lambda: all(ids))
                self.convert()
                wait_until(lambda: all(each[-1] > MARGIN for each in ids) or any(each.done() for each in writers))
            finally:
                stop.set()
        for writer in writers:
            writer.result()

        self.assert_shared([id for each in ids for id in each if id > MARGIN])
        for shard in self.shards:
            self.assertEqual(shard.run(LOCAL_MAXIMUMS), [(2**31 - 1,)])

    def test_bigint_serial_and_identity_columns_convert_without_a_failed_insert(self):
        self.assert_converts_under_load("bigserial", "bigint GENERATED BY DEFAULT AS IDENTITY")

    def test_integer_serial_and_identity_columns_convert_without_a_failed_insert(self):
        self.assert_converts_under_load("serial", "integer GENERATED ALWAYS AS IDENTITY")

    def test_django_application_runs_unchanged_and_can_return_to_local_sequences(self):
        def save_photos():
            outputs = [run(sys.executable, "-c", DJANGO_APPLICATION, shard.host) for shard in self.shards]
            return [int(id) for output in outputs for id in output.split()]

        self.assertEqual(save_photos(), [1, 2, 3, 1, 2, 3])
        self.convert()
        shared = save_photos()
        self.assert_shared(shared)

        self.return_to_local_sequences()
        self.assert_shared(shared + save_photos())

    def test_partitions_accept_inserts_after_the_switch_and_after_the_return(self):
        def insert_into_partitions():
            return [shard.run("INSERT INTO part DEFAULT VALUES RETURNING id")[0][0] for shard in self.shards]

        for shard in self.shards:
            with shard.connect("app") as app:
                app.execute("CREATE TABLE photos (id bigserial) PARTITION BY RANGE (id)")
                app.execute("CREATE TABLE part PARTITION OF photos DEFAULT")

        self.assertIsNone(self.follow(1, 2, 3, 4, 5, edit=ANY_NOTICES))
        shared = insert_into_partitions()
        self.return_to_local_sequences()

        self.assert_shared(shared + insert_into_partitions())

    def test_interleaved_shards_continue_with_every_remainder(self):
        self.create_interleaved_tables(2)

        self.assertIsNone(self.follow(1, 2, 3, 4, 5, edit=MERGE_SHARDS))

        first, second = self.insert()
        self.assertEqual(second, first + 1)

    def assert_blocks_do_not_overlap(self):
        ends = [shard.run("SELECT highwater.next_id('photos_id_seq')")[0][0] for shard in self.shards * 2]
        self.assert_shared([id for end in ends for id in range(end - 49, end + 1)])

    def test_sequence_of_blocks_keeps_its_increment(self):
        self.create_tables(more="ALTER SEQUENCE photos_id_seq INCREMENT 50")

        self.convert()

        self.assert_blocks_do_not_overlap()

    def test_blocks_with_different_remainders_are_imported_without_their_starts(self):
        self.create_interleaved_tables(50)

        self.assertIn("omit start from the files", self.follow(1, 2, 3))

        self.shell("rm shard*.csv")
        self.assertIsNone(self.follow(3, 4, 5, edit=(" start,", "")))

        self.assert_blocks_do_not_overlap()

    def test_shards_in_the_schemas_of_one_database_share_a_sequence(self):
        self.shards = self.shards[:1]
        self.create_tables()
        (shard,) = self.shards
        shard.run("CREATE SCHEMA other; CREATE TABLE other.photos (id bigserial); SELECT setval('other.photos_id_seq', 70)")
        self.assertIsNone(self.follow(1, 2, only=slice(3)))

        shard.run("CALL highwater.keep_tables('photos', 'other.photos')")
        shard.run(RENAME.replace("photos_id_seq1", "other.photos_id_seq"))
        self.assertIsNone(self.follow(3, 4, edit=(" shard2.csv", "")))
        shard.run("CALL highwater.switch_defaults(rehearse => false)")

        ((other,),) = shard.run(INSERT.replace("photos", "other.photos"))
        self.assert_shared([other, *self.insert()])

    def test_inheriting_tables_keep_their_own_sequence_or_follow_the_parent(self):
        self.create_tables(
            more="CREATE TABLE drafts () INHERITS (photos); CREATE TABLE scans (id bigserial) INHERITS (photos)"
        )

        self.assertIsNone(self.follow(1, 2, 3, 4, 5, edit=ANY_NOTICES))

        draft, scan = (self.shards[0].run(INSERT.replace("photos", table))[0][0] for table in ("drafts", "scans"))
        self.assert_shared([draft, *self.insert()])
        self.assertEqual(scan, 1)

    def test_switch_accepts_rows_with_ids_from_highwater(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, 3, 4))
        for shard in self.shards:
            with shard.connect() as operator, shard.connect("app") as app:
                operator.execute("SELECT highwater.next_id('photos_id_seq') FROM generate_series(1, 20)")
                app.execute("INSERT INTO photos VALUES (highwater.next_id('photos_id_seq'))")

                operator.execute("CALL highwater.switch_defaults(rehearse => false)")

        self.assert_shared(self.insert())

    def test_backup_from_before_the_cap_is_converted_again(self):
        self.create_tables()
        self.insert()
        self.assertIsNone(self.follow(1, 2, 3))
        backup = self.home / "backup.sql"
        run(programs() / "pg_dump", "-f", backup, self.shards[1].address())
        self.assertIsNone(self.follow(4, 5))
        first = self.shards[0]

        self.shards = [self.start_shard()]
        run(programs() / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", backup, self.shards[0].address())
        self.assertIsNone(self.follow(4, 5))

        self.shards.append(first)
        self.assert_shared(self.insert())

    def test_renumbering_covers_two_references_in_one_row_and_a_reference_to_the_same_table(self):
        more = """ALTER TABLE photos ADD original_id bigint REFERENCES photos;
            CREATE TABLE likes (photo_id bigint REFERENCES photos, thumbnail_id bigint);
            INSERT INTO photos (original_id) VALUES (NULL), (1); INSERT INTO likes VALUES (1, 2)"""
        self.create_tables(more=more)
        self.convert()

        self.renumber(*self.shards, renumbering_of_all_columns())

        ((copy, original),) = self.shards[1].run("SELECT id, original_id FROM photos WHERE original_id IS NOT NULL")
        self.assertEqual(self.shards[1].run("TABLE likes"), [(original, copy)])
        self.assert_shared([original, copy, *self.insert()])

    def test_renumbering_never_uses_the_keys_of_another_shard(self):
        self.create_tables(more="CREATE TABLE likes (photo_id bigint)")
        self.insert()
        self.convert()
        shard = self.shards[1]
        self.renumber(*self.shards)
        psql = f"psql -Xq {shlex.quote(shard.address())}"
        shard.run("CREATE SCHEMA other; CREATE TABLE other.photos AS SELECT 1::bigint AS id")

        self.shell(f"echo 1 > repeats.txt; sed 's/ photos/ other.photos/' renumber.sql | {psql}")

        self.assertEqual(shard.run("TABLE other.photos"), [(1,)])
        self.assertGreater(shard.run("TABLE photos")[0][0], MARGIN)

    def test_shard_from_migrations_joins_later_and_old_keys_can_be_renumbered(self):
        self.create_tables(more="CREATE TABLE likes (photo_id bigint REFERENCES photos)")
        self.assertEqual(self.insert(), [1, 1])
        self.convert()
        first, second = self.shards

        self.shards = [self.start_shard()]
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, 4, 5, only=slice(1, None)))
        second.run("INSERT INTO likes VALUES (1)")
        self.renumber(first, second)

        ((renumbered,),) = second.run("SELECT photo_id FROM likes")
        self.shards += [first, second]
        self.assert_shared([renumbered, *self.insert()])


class Mistakes(Scripts):
    """Each mistake fails with its fix, while the old sequence still works."""

    def apply_hint(self, error):
        for shard in self.shards:
            shard.run(re.search(r"HINT: .*?[Rr]un (.*;)", error)[1])

    def test_rehearsal_rejects_a_role_that_could_no_longer_insert(self):
        self.create_tables()
        for shard in self.shards:
            shard.run("CREATE ROLE loader; CREATE ROLE reader")
            shard.run("GRANT INSERT ON photos TO loader; GRANT SELECT ON photos TO reader")

        error = self.follow(1, 2)

        self.assertIn("may not lease ids: loader\n", error)
        self.assertEqual(self.insert(), [1, 1])
        self.apply_hint(error)
        self.assertIsNone(self.follow(2, 3, 4, 5, only=slice(1, None)))
        self.assert_shared(self.insert())

    def test_rehearsal_rejects_a_role_that_inserts_through_views_but_not_one_that_only_reads(self):
        self.create_tables(["bigint GENERATED BY DEFAULT AS IDENTITY"] * 2)
        for shard in self.shards:
            shard.run("""CREATE ROLE api LOGIN; CREATE ROLE analyst; CREATE ROLE reporter;
                CREATE VIEW inner_view AS TABLE photos; CREATE VIEW outer_view AS TABLE inner_view;
                GRANT INSERT, SELECT ON outer_view TO api;
                CREATE VIEW totals AS SELECT count(*) FROM photos; GRANT ALL ON totals TO reporter;
                CREATE VIEW own AS TABLE photos; ALTER VIEW own OWNER TO analyst; GRANT SELECT ON photos TO analyst""")

        error = self.follow(1, 2)

        self.assertIn("may not lease ids: api\n", error)
        self.apply_hint(error)
        self.assertIsNone(self.follow(2, 3, 4, 5, only=slice(1, None)))
        with self.shards[0].connect("api") as api:
            self.assert_shared([value(api, INSERT.replace("photos", "outer_view")), *self.insert()])

    def test_rehearsal_rejects_a_role_that_inserts_only_into_a_partition(self):
        for shard in self.shards:
            shard.run("""CREATE TABLE photos (id bigint GENERATED BY DEFAULT AS IDENTITY) PARTITION BY RANGE (id);
                CREATE TABLE part PARTITION OF photos DEFAULT; CREATE ROLE loader; GRANT INSERT ON part TO loader""")

        self.assertIn("may not lease ids: loader\n", self.follow(1, 2))

    def test_rehearsal_rejects_a_role_that_cannot_use_the_schema_of_dblink(self):
        self.create_tables()
        for shard in self.shards:
            shard.run("CREATE SCHEMA extensions; CREATE EXTENSION dblink SCHEMA extensions")

        # Step 1 prints a notice, because the extension exists.
        error = self.follow(1, 2, edit=(r"\A\Z", "…"))

        self.assertIn("may not lease ids: app\n", error)
        self.apply_hint(error)
        self.assertIsNone(self.follow(2, 3, 4, 5, only=slice(1, None)))
        self.assert_shared(self.insert())

    def test_switch_rejects_a_table_that_was_rebuilt_after_the_cap(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, 3, 4))
        both = self.shards
        self.shards = both[:1]
        with both[0].connect("app") as app:
            app.execute("CREATE TABLE rebuilt (id bigserial); DROP TABLE photos; ALTER TABLE rebuilt RENAME TO photos")

        self.assertIn("sequence for photos_id_seq was dropped", self.follow(5))

        both[0].run("CALL highwater.drop_plan()")
        self.assertIn("set that name in highwater.plan", self.follow(2, 4, edit=ANY_NOTICES))
        both[0].run(RENAME.replace("photos_id_seq1", "rebuilt_id_seq"))
        self.shards = both
        self.assertIsNone(self.follow(4, 5))
        self.assert_shared(self.insert())

    def test_dropped_table_leaves_the_plan_with_the_hint(self):
        self.shards = self.shards[:1]
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, only=slice(3)))
        self.shards[0].run("DROP TABLE albums")

        self.apply_hint(self.follow(3))

        self.assertIsNone(self.follow(3, 4, 5, edit=(" shard2.csv", "")))
        self.assert_shared(self.insert())

    def test_connection_with_a_wrong_setting_changes_nothing(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, only=slice(1)))
        for file, cause in [(self.ca, "root certificate"), (self.home / "shards.token", "password")]:
            moved = file.rename(self.home / "moved")
            self.assertIn(cause, self.follow(1, only=slice(1, None)))
            moved.rename(file)

        self.assertIsNone(self.follow(1, 2, 3, 4, 5, only=slice(1, None)))
        self.assert_shared(self.insert())

    def test_import_rejects_a_sequence_with_another_name_on_one_shard(self):
        self.create_tables()
        self.shards[1].run("ALTER SEQUENCE photos_id_seq RENAME TO photos_id_seq1")
        self.assertIsNone(self.follow(1, 2, edit=ANY_NOTICES))

        self.assertIn("photos_id_seq is missing from shard2.csv", self.follow(3))

        self.shards[1].run(RENAME)
        self.shell("rm shard*.csv")
        self.assertIsNone(self.follow(3, 4, 5))
        self.assert_shared(self.insert())

    def test_import_rejects_interleaved_shards_without_the_flag(self):
        self.create_interleaved_tables(2)

        error = self.follow(1, 2, 3)

        self.assertIn("each value as one id, add --merge-shards", error)
        self.assertIsNone(self.follow(3, 4, 5, only=slice(1, None), edit=MERGE_SHARDS))
        first, second = self.insert()
        self.assertEqual(second, first + 1)

    def test_plan_with_too_many_sequences_is_corrected_after_a_partial_switch(self):
        self.create_tables(more="DROP TABLE albums; CREATE SEQUENCE tickets AS integer")
        self.assertIsNone(self.follow(1, 2, only=slice(3)))
        self.assertIsNone(self.follow(3, 4))
        self.assertIn("no column takes its ids directly from tickets", self.follow(5))
        self.assertIn("already has a plan", self.follow(2))

        error = self.follow(2, only=slice(1, None))

        self.assertIn("tickets is already capped", error)
        self.apply_hint(error)
        self.assertIsNone(self.follow(2, 5, only=slice(1, None), edit=ANY_NOTICES))
        self.assertEqual(self.shards[0].run(LOCAL_MAXIMUMS), [(2**31 - 1,)])
        self.assert_shared(self.insert())

    def test_dropped_plan_prints_the_statements_that_remove_its_caps(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, 3, 4))
        shard = self.shards[0]

        output = self.shell(f"psql -Xq {shlex.quote(shard.address())} -c 'CALL highwater.drop_plan()'").stdout

        shard.run(re.search(r"undo that with (.*;)", output)[1])
        self.assertEqual(sorted(shard.run(LOCAL_MAXIMUMS)), [(2**31 - 1,), (2**63 - 1,)])

    def test_rehearsal_rejects_a_computed_default(self):
        self.create_tables(more="ALTER TABLE photos ALTER id SET DEFAULT nextval('photos_id_seq') * 10")

        self.assertIn("no column takes its ids directly from photos_id_seq", self.follow(1, 2))
        self.assertEqual(self.insert(), [10, 10])

    def test_rehearsal_rejects_another_use_of_the_sequence(self):
        self.create_tables(more="CREATE TABLE labels (label text DEFAULT 'p' || nextval('photos_id_seq'))")

        self.assertIn("label of table labels depends on sequence", self.follow(1, 2))
        self.assertEqual(self.insert(), [1, 1])

    def test_table_without_a_sequence_in_the_plan_is_an_error(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, 2))

        with self.assertRaisesRegex(errors.RaiseException, "no sequence for these tables: albums"):
            self.shards[0].run("CALL highwater.keep_tables('photos', 'albums')")

        self.shards = self.shards[:1]
        self.shards[0].run("CALL highwater.drop_plan()")
        self.assertIsNone(self.follow(2, only=slice(1)))
        self.shards[0].run("CALL highwater.keep_tables('photos', 'albums')")

    def test_capped_sequence_leaves_the_plan_only_without_its_cap(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, only=slice(3)))
        self.assertIsNone(self.follow(3, 4))

        error = self.follow(2, only=slice(1, None))

        self.assertIn("albums_id_seq is already capped", error)
        self.apply_hint(error)
        self.assertIsNone(self.follow(2, 5, only=slice(1, None)))
        self.assertEqual(self.shards[0].run(LOCAL_MAXIMUMS), [(2**31 - 1,)])

    def test_cap_rejects_a_shard_that_the_import_has_missed(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, 3))
        self.shards[1].run("SELECT setval('photos_id_seq', 5000000)")

        self.assertIn("photos_id_seq has passed its limit of 1000001", self.follow(4))

        self.node.cli("sequence", "advance", "photos_id_seq", 6_000_000)
        margins = self.home / "margins.json"
        margins.write_text(margins.read_text().replace('"limit":1000001', '"limit":6000000'))
        self.assertIsNone(self.follow(4, 5))
        self.assertGreater(min(self.insert()), 6_000_000)

    def test_missed_shard_joins_after_another_has_switched(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, 3))
        first, missed = self.shards
        missed.run("SELECT setval('photos_id_seq', 1000010)")
        self.shards = [first]
        self.assertIsNone(self.follow(4, 5))
        ids = [id for (id,) in first.run("INSERT INTO photos SELECT FROM generate_series(1, 100) RETURNING id")]
        self.shards = [missed]

        self.assertIn("stop this sequence's writers now", self.follow(4))

        self.node.cli("sequence", "advance", "photos_id_seq", 6_000_000)
        margins = self.home / "margins.json"
        margins.write_text(margins.read_text().replace('"limit":1000001', '"limit":6000000', 1))
        self.assertIsNone(self.follow(4, 5))
        self.shards = [first, missed]
        self.assert_shared(ids + self.insert())

    def test_switch_rejects_a_sequence_without_its_cap(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, 3))

        self.assertIn("run cap.sql on every shard", self.follow(5))

        self.assertEqual(self.insert(), [1, 1])
        self.assertIsNone(self.follow(4, 5))
        self.assert_shared(self.insert())

    def test_switch_rejects_a_stored_id_above_the_margin(self):
        self.create_tables()
        self.assertIsNone(self.follow(1, 2, 3, 4))
        self.shards[0].run("INSERT INTO photos VALUES (5000000)")

        self.assertIn("photos has the id 5000000", self.follow(5))

        self.assertEqual(self.insert(), [1, 1])
        self.node.cli("sequence", "advance", "photos_id_seq", 5_000_000)
        self.assertIsNone(self.follow(5))
        self.assertGreater(min(self.insert()), 5_000_000)
