"""Runs the commands and recipes of the pages about shards as they are printed, with TLS."""

import json
import os
import re
import subprocess
import sys
from collections import namedtuple
from contextlib import suppress

from nodes import PATIENCE, Case, Node, cli
from orm_support import class_scope
from postgres import Postgres, programs
from psycopg import errors
from pages import block, commands, output_pattern, section, span
from shard_pages import (
    GUIDE,
    LOCAL_SEQUENCE,
    REFERENCE,
    RENUMBERING_COMMANDS,
    RENUMBERING_SQL,
    RUNBOOKS,
    with_generated_statements,
)
from shards import INSERT

Printed = namedtuple("Printed", "output screen")
SHARDS = ("shard1", "shard2")
MARGIN = 1_000_000
CA = "/etc/postgresql/highwater-ca.crt"
CONVERT = "highwater postgres convert shard1 shard2 --yes"
CHECK = "highwater postgres check shard1 shard2"
((FIRST_CONVERT, _),) = commands(block(GUIDE, "Convert with a buffer", "console"))
# Runs the binary with a timeout that suits a busy machine.
PATIENT_PROGRAM = f"""
highwater() {{
    [[ $2 == detach || $2 == discard || $2 == uninstall ]] || set -- "$@" --timeout {PATIENCE:.0f}s
    "$PROGRAM" "$@"
}}
"""
DJANGO_PROJECT = {
    "settings.py": """
import os
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["DATABASE"], "USER": "app"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SECRET_KEY = "test"
""",
    "shop/__init__.py": "",
    "shop/models.py": """
from django.db import models

class Photo(models.Model):
    id = models.AutoField(primary_key=True)

    class Meta:
        db_table = "photos"
""",
    "shop/tests.py": """
from django.test import TestCase
from shop.models import Photo

class Photos(TestCase):
    def test_first_id(self):
        self.assertEqual(Photo.objects.create().id, 1)
""",
}
LATER_MODEL = """
class Album(models.Model):
    photos = models.ManyToManyField(Photo)
"""


class Pages(Case):
    """One server with the shards as databases. Each test has new databases and a new cluster."""

    @classmethod
    def setUpClass(cls):
        scope = class_scope(cls)
        cls.home = scope.directory()
        cls.home.chmod(0o755)
        cli("cert", "ca", "--dir", cls.home)
        cli("cert", "node", "127.0.0.1", "--name", "node", "--dir", cls.home)
        cls.ca = cls.home / "ca.crt"
        cls.ca.chmod(0o644)
        cls.server = Postgres(scope)
        cls.server.run("CREATE ROLE app LOGIN CREATEDB")

    def setUp(self):
        tls = ["--tls-cert", self.home / "node.crt", "--tls-key", self.home / "node.key"]
        self.node = Node(self, *tls, "--postgres-listen", "127.0.0.1:0", ca_file=self.ca)
        self.listener = json.loads((self.node.directory / "data/ready.json").read_text())["postgres"]
        for shard in SHARDS:
            self.server.run(f"CREATE DATABASE {shard} OWNER app")
            self.addCleanup(self.server.run, f"DROP DATABASE {shard} (FORCE)")

    def shell(self, command, reply="y", code=0):
        """Runs a command at a terminal, where the user types `reply`. Returns its standard output and the terminal's text."""
        variables = {
            "PATH": f"{programs()}:{os.environ['PATH']}",
            "HOME": self.home,
            "PGHOST": self.server.host,
            "PGUSER": "postgres",
            "PROGRAM": os.environ["HIGHWATER_TEST_PROGRAM"],
            "PYTHON": sys.executable,
            "HIGHWATER_URL": self.node.url,
            "HIGHWATER_CA_CERT": self.ca,
            "HIGHWATER_TOKEN_FILE": self.node.admin_token,
        }
        script = PATIENT_PROGRAM + re.sub(r"ids1\S*", self.listener, command).replace(CA, str(self.ca))
        user, terminal = os.openpty()
        os.write(user, f"{reply}\n".encode())
        streams = {"stdin": terminal, "stdout": subprocess.PIPE, "stderr": terminal}
        screen = b""
        with subprocess.Popen(["bash", "-c", script], cwd=self.home, env=variables, text=True, **streams) as process:
            os.close(terminal)
            # Linux reports the end of a terminal as an error.
            with open(user, "rb", buffering=0) as display, suppress(OSError):
                while text := display.read(4096):
                    screen += text
            output = process.stdout.read()
        self.assertEqual(process.returncode, code, f"{command}\n{output}{screen.decode()}")
        return Printed(output, screen.decode())

    def follow(self, page, heading, warning=None):
        for command, documented in commands(block(page, heading, "console")):
            printed = self.shell(command)
            self.assertRegex(printed.output.strip(), output_pattern(documented), command)
            self.assertNotRegex(printed.screen, "(?i)error")
            if warning:
                self.assertIn(warning, printed.screen)
            else:
                # Both shards start with the same row, and native keys have no bands.
                expected = "the stored ids of photos.id overlap|.* because all keys are native"
                self.assertNotRegex(printed.screen, f"(?i)warning(?!: ({expected}))")

    def sql(self, statement, shards=SHARDS, user="app"):
        """Runs a statement on each shard, and returns the first column of all rows."""
        rows = []
        for shard in shards:
            with self.server.connect(user, shard) as connection:
                cursor = connection.execute(statement)
                rows += cursor.fetchall() if cursor.description else []
        return [row[0] for row in rows]

    def renumber(self, sql=RENUMBERING_SQL, script=RENUMBERING_COMMANDS, code=0):
        (self.home / "renumber.sql").write_text(sql)
        self.shell(script, code=code)

    def assert_shared(self, ids, above=MARGIN):
        self.assertEqual(len(set(ids)), len(ids))
        self.assertGreater(min(ids), above)


class Recipes(Pages):
    def setUp(self):
        super().setUp()
        self.sql("CREATE TABLE photos (id serial PRIMARY KEY); SELECT setval('photos_id_seq', 4999)")
        self.sql(INSERT)

    def convert(self):
        self.follow(GUIDE, "Convert with a buffer")

    def return_to_local_sequences(self, mark):
        for number, shard in enumerate(SHARDS, 1):
            self.sql(LOCAL_SEQUENCE.replace("2000001", str(mark + number)), [shard])

    def test_convert_waits_for_confirmation_and_its_reserve_covers_an_outage(self):
        self.assertIn("Continue? [y/N]", self.shell(FIRST_CONVERT, reply="", code=2).screen)
        self.assertEqual(self.sql("SELECT to_regnamespace('highwater')"), [None, None])

        self.convert()
        self.node.kill()

        self.assert_shared(self.sql(INSERT))

    def test_preview_notes_that_code_which_names_the_sequence_fails(self):
        self.assertEqual(self.shell(FIRST_CONVERT).screen.count("code that names the sequence will fail"), 1)

        parent = span(GUIDE, "currval(pg_get").replace("…", "'photos', 'id'")
        self.assertRaises(errors.NullValueNotAllowed, self.sql, f"SELECT {parent}")

    def test_maximum_age_replaces_the_reserve_until_a_reserve_is_chosen(self):
        self.convert()

        self.follow(GUIDE, "Cover an outage")
        self.follow(GUIDE, "Convert new tables")
        self.assertEqual(self.sql("SELECT max_age_seconds FROM highwater.reserves()"), [1, 1])
        ids = self.sql(INSERT)

        self.shell(f"{CONVERT} {span(GUIDE, '--reserve 1h')}")
        self.assertEqual(self.sql("SELECT reserve_seconds FROM highwater.reserves()"), [3600, 3600])
        self.assert_shared(ids + self.sql(INSERT))

    def test_each_tls_mode_needs_what_the_reference_lists(self):
        # The certificate does not have this name of the node's address.
        alias = self.listener.replace("127.0.0.1", "localhost")
        for options, cause in [
            ("ids1", "--listener-ca"),
            ("ids1 --listener-sslmode verify-ca", "--listener-ca"),
            ("ids1 --listener-sslmode disable", "--listener-sslmode"),
            (f"{alias} --listener-ca {CA}", "does not match host name"),
        ]:
            with self.subTest(options):
                self.assertIn(cause, self.shell(f"{CONVERT} --listener {options}", code=4).screen)
        self.assertEqual(self.sql(INSERT), [5001, 5001])

        for mode, options in [("require", alias), ("verify-ca", f"{alias} --listener-ca {CA}"), ("verify-full", "ids1")]:
            with self.subTest(mode):
                self.shell(f"{CONVERT} --listener-sslmode {mode} --listener {options}")
                self.assertEqual(
                    self.sql(f"SELECT 'sslmode={mode}' = ANY (srvoptions) FROM pg_foreign_server"), [True, True]
                )
                self.shell("highwater postgres discard shard1 shard2")
                self.assert_shared(self.sql(INSERT))

    def test_narrower_token_and_local_mark_survive_the_next_deployment(self):
        self.convert()
        token = self.node.token("narrow").read_text().strip()
        self.sql(span(REFERENCE, "ALTER USER MAPPING").replace("TOKEN", token), user="postgres")
        self.sql("CREATE TABLE jobs (id serial)")
        self.sql(block(REFERENCE, "Keys\n"))

        self.follow(GUIDE, "Convert new tables")

        self.assertEqual(self.sql(INSERT.replace("photos", "jobs")), [1, 1])
        for options in self.sql("SELECT umoptions FROM pg_user_mappings", user="postgres"):
            self.assertIn(f"password={token}", options)

    def test_code_that_names_the_sequence_moves_before_the_switch(self):
        function = "CREATE OR REPLACE FUNCTION new_id() RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN RETURN {}; END $$"
        insert = "INSERT INTO photos VALUES (new_id()) RETURNING id"
        self.sql(function.format("nextval('photos_id_seq')"))
        self.assertIn("#code-that-names-a-sequence", self.shell(FIRST_CONVERT, code=4).screen)

        self.shell(f"{FIRST_CONVERT} --no-switch --margin 3000000")
        self.assertEqual(self.sql(insert), [5001, 5001])
        self.sql(function.format("highwater.next_id('photos_id_seq')"))
        ids = self.sql(insert)
        self.follow(GUIDE, "Convert new tables")

        self.assert_shared(ids + self.sql(insert) + self.sql(INSERT), above=3_000_000)

    def test_key_with_a_lost_default_or_another_sequence_is_repaired(self):
        self.convert()
        self.node.cli("sequence", "create", "other")
        for mistake in ["DROP DEFAULT", "SET DEFAULT highwater.next_id('other')"]:
            with self.subTest(mistake):
                self.sql(f"SET highwater.guard = off; ALTER TABLE photos ALTER id {mistake}", ["shard2"])
                self.assertIn("#repair-a-key", self.shell(CHECK, code=10).screen)

                with self.server.connect("app", "shard2") as session:
                    for statement in block(RUNBOOKS, "Repair a key").splitlines():
                        session.execute(statement)
                    # A pool would pass this session on, so its guard must be on again.
                    with self.assertRaises(errors.DependentObjectsStillExist):
                        session.execute("ALTER TABLE photos ALTER id DROP DEFAULT")
                self.follow(GUIDE, "Convert new tables")

                self.assert_shared(self.sql(INSERT))

    def test_new_ids_are_above_loaded_rows(self):
        self.convert()
        self.sql("INSERT INTO photos VALUES (5000000)", ["shard1"])
        self.shell(CHECK, code=10)

        self.follow(RUNBOOKS, "Load rows")

        self.shell(CHECK)
        self.assert_shared(self.sql(INSERT), above=5_000_000)

    def test_data_only_restore_repeats_no_id(self):
        self.convert()
        for dump, afterwards in [
            ("pg_dump --data-only", "highwater postgres discard shard1"),
            (f"{span(RUNBOOKS, 'pg_dump --exclude-schema')} --data-only", "true"),
        ]:
            with self.subTest(dump):
                self.shell(f"{dump} shard1 > rows.sql")
                ids = self.sql(INSERT)

                self.shell(f"psql -Xq shard1 -v ON_ERROR_STOP=1 -c 'TRUNCATE photos' -f rows.sql && {afterwards}")

                self.assert_shared(ids + self.sql(INSERT))

    def test_shards_return_to_local_sequences_and_convert_again(self):
        self.convert()
        ids = self.sql(INSERT)
        self.node.cli("sequence", "retire", "photos_id_seq")
        mark = json.loads(self.node.cli("sequence", "show", "photos_id_seq", "--json"))["high"]
        self.assertRaises(errors.DependentObjectsStillExist, self.return_to_local_sequences, 5000)

        self.return_to_local_sequences(mark)
        self.assertEqual(self.sql(INSERT, SHARDS * 2), [mark + 1, mark + 2, mark + 3, mark + 4])
        self.shell(CONVERT, code=4)

        self.shell(f"{CONVERT} {span(RUNBOOKS, '--table photos --sequence')}")
        self.follow(GUIDE, "Convert new tables")
        self.assert_shared(self.sql(INSERT), above=max(*ids, mark + 4))

    def test_shards_are_uninstalled_and_keep_distinct_ids(self):
        self.convert()
        ids = self.sql(INSERT)

        self.follow(RUNBOOKS, "Uninstall", warning="nothing will renew")

        self.assertEqual(self.sql("SELECT to_regnamespace('highwater')"), [None, None])
        self.assert_shared(ids + self.sql("SELECT nextval('photos_id_seq')"))

    def test_shards_become_native_through_a_new_cluster_after_the_loss_of_theirs(self):
        self.convert()
        ids = self.sql(INSERT)
        self.node.kill()
        self.node = Node(self)

        ((uninstall, _),) = commands(block(RUNBOOKS, "Uninstall", "console"))
        self.shell(f"unset HIGHWATER_CA_CERT; {uninstall.replace('--native', '--native --margin 0')}")

        self.assert_shared(self.sql(INSERT), above=max(ids))


class NativeRecipes(Pages):
    def create(self, key="serial"):
        self.sql(f"CREATE TABLE photos (id {key} PRIMARY KEY); SELECT setval('photos_id_seq', 4999)")
        self.sql(INSERT)

    def test_first_error_offers_both_settings_and_the_guide_keeps_the_keys_native(self):
        self.create()
        self.assertRegex(self.shell(CONVERT, code=4).screen, "(?s)add --native.*#choose-a-setting.*add --listener")
        self.assertNotIn("--native", self.shell(f"{CONVERT} --reserve 1h", code=4).screen)

        self.follow(GUIDE, "Convert\n")
        self.sql("CREATE SEQUENCE albums_seq; CREATE TABLE albums (id bigint PRIMARY KEY)")
        self.follow(GUIDE, "Keep it converted")
        self.node.kill()

        self.assert_shared(self.sql(INSERT))
        self.assert_shared(self.sql("SELECT nextval('albums_seq')"))

    def test_flag_makes_a_buffered_key_native_unless_its_table_is_skipped(self):
        self.create()
        self.shell(FIRST_CONVERT)
        self.sql("CREATE TABLE albums (id serial PRIMARY KEY)")
        is_native = "SELECT pg_get_serial_sequence('photos', 'id') IS NOT NULL"

        self.shell(f"{CONVERT} --native --skip photos")
        self.assertEqual(self.sql(is_native), [False, False])

        self.follow(GUIDE, "Keep it converted")
        self.assertEqual(self.sql(is_native), [True, True])

    def test_small_range_keeps_a_wide_key_within_an_integer_and_convert_renews_it(self):
        self.create("bigserial")
        convert = f"{CONVERT} --native {span(GUIDE, '--range 1')}"
        self.shell(convert)
        ids = self.sql(INSERT)
        self.sql("SELECT setval('photos_id_seq', nextval('photos_id_seq') + 8000000)")
        self.shell(CHECK, code=10)

        self.assertNotIn("warning", self.shell(convert).screen)

        self.shell(CHECK)
        self.assert_shared(ids + self.sql(INSERT))
        self.assertLess(max(self.sql("SELECT max_value FROM pg_sequences WHERE schemaname = 'public'")), 2**31)

    def test_renumbered_rows_move_with_copy_but_not_with_a_dump(self):
        self.create("bigint GENERATED ALWAYS AS IDENTITY")
        self.sql(
            "CREATE TABLE likes (photo_id bigint REFERENCES photos INITIALLY DEFERRED); INSERT INTO likes VALUES (5000)"
        )
        self.shell(f"{CONVERT} --native")
        self.renumber(code=3)
        self.renumber(with_generated_statements(RENUMBERING_SQL))
        dump = f"{span(RUNBOOKS, 'pg_dump --data-only')} -t photos shard1 | psql -X1 -v ON_ERROR_STOP=1 shard2"
        self.assertIn("setval", self.shell(dump, code=3).screen)

        self.follow(RUNBOOKS, "Move rows")

        self.assertCountEqual(self.sql("TABLE photos", ["shard2"]), self.sql("TABLE likes"))
        self.shell(CHECK)

    def test_each_refresh_of_staging_gets_its_own_sequences_and_spends_no_id_of_the_shards(self):
        self.create()
        self.shell(f"{CONVERT} --native")
        show = "highwater sequence show photos_id_seq --json"
        mark = json.loads(self.shell(show).output)["high"]
        copies = ["staging1", "staging2"]
        convert, check = (command.replace("shard", "staging") for command in (f"{CONVERT} --native", CHECK))

        for refresh in range(2):
            for copy, shard in zip(copies, SHARDS):
                self.shell(f"createdb {copy} && pg_dump {shard} | psql -Xq {copy}")
            self.assertIn("#staging-copies", self.shell(check, code=10).screen)
            for options in "", "--prefix staging.":
                self.assertIn("#staging-copies", self.shell(f"{convert} {options}", code=4).screen)

            ((step, _),) = commands(block(GUIDE, "Staging copies", "console"))
            self.shell(f"date() {{ echo {refresh}; }}; {step}")

            self.assertNotIn("warning", self.shell(f"{convert} && {check}").screen)
            self.assert_shared(self.sql(INSERT, copies))
            self.shell("dropdb staging1 && dropdb staging2")
        self.assertEqual(json.loads(self.shell(show).output)["high"], mark)

    def test_staging_is_refreshed_in_place_after_the_step_that_the_guide_gives(self) -> None:
        self.create()
        self.shell(f"{CONVERT} --native")
        self.shell("createdb staging1 && createdb staging2")
        self.addCleanup(self.shell, "dropdb staging1 && dropdb staging2")
        guide = section(GUIDE, "Staging copies")
        ((step, _),) = commands(block(GUIDE, "Staging copies", "console"))
        restore = span(guide, "pg_restore --clean ")
        refresh = f"for n in 1 2; do pg_dump -Fc shard$n | {restore} -d staging$n || exit; done"
        self.shell(f"date() {{ echo 1; }}; {refresh}; {step}")
        self.sql(INSERT)

        self.shell(span(guide, "highwater postgres uninstall"))
        self.shell(f"date() {{ echo 2; }}; {refresh}; {step}")

        self.assertEqual(self.sql("TABLE photos", ["staging1", "staging2"]), self.sql("TABLE photos"))
        self.assertNotIn("warning", self.shell(CHECK.replace("shard", "staging")).screen)
        self.assert_shared(self.sql(INSERT, ["staging1", "staging2"]))
        self.assertIn("cannot drop schema highwater", self.shell(refresh, code=1).screen)

    def test_precaution_keeps_a_rewound_shard_from_repeating_ids(self) -> None:
        self.create()
        self.shell(f"{CONVERT} --native")
        self.shell("pg_dump --data-only shard2 > earlier.sql")
        lost = self.sql(INSERT)
        self.shell("psql -Xq shard2 -v ON_ERROR_STOP=1 -c 'TRUNCATE photos' -f earlier.sql")
        self.shell(CHECK)
        (precaution,) = (row for row in section(RUNBOOKS, "Precautions").splitlines() if "earlier state" in row)

        self.shell(f"{span(precaution, 'highwater postgres convert')} shard2 --yes")

        self.assert_shared(lost + self.sql(INSERT))

    def test_runbook_renews_one_shard(self):
        self.create()
        self.shell(f"{CONVERT} --native")
        before = self.sql(INSERT)

        ((step, _),) = commands(block(RUNBOOKS, "Copies and rewinds", "console"))
        self.shell(step)

        self.assertEqual([new - old > 1 for old, new in zip(before, self.sql(INSERT))], [False, True])
        self.assertNotIn("warning", self.shell(CHECK).screen)

    def test_owner_restores_a_dump_only_without_its_owners(self):
        self.create()
        self.shell(f"{CONVERT} --native")
        ((restore, _),) = commands(block(RUNBOOKS, "Restore a dump", "console"))
        as_owner = f"export PGUSER=app; {restore}"
        self.shell(as_owner.replace("--no-owner", ""), code=1)
        self.shell("dropdb restored")

        self.shell(as_owner)

        self.shell("highwater postgres convert shard1 shard2 restored --yes")
        self.assert_shared(self.sql(INSERT, [*SHARDS, "restored"]))


class Token(Pages):
    def setUp(self):
        super().setUp()
        self.sql("CREATE TABLE photos (id bigserial PRIMARY KEY)")

    def convert(self):
        """Converts the shards, and returns their token."""
        self.shell(FIRST_CONVERT)
        query = "SELECT option_value FROM pg_user_mappings, pg_options_to_table(umoptions) WHERE option_name = 'password'"
        return self.sql(query, user="postgres")[0]

    def create_checker(self):
        self.server.run(span(RUNBOOKS, "CREATE ROLE checker"))
        self.addCleanup(self.server.run, "DROP ROLE checker")
        self.addCleanup(self.sql, "DROP OWNED BY checker", user="postgres")

    def test_documented_dump_lacks_the_token_and_becomes_a_shard(self):
        token = self.convert()
        ids = self.sql(INSERT)
        ((dump, _),) = commands(block(RUNBOOKS, "Protect the token", "console"))
        self.assertIn(token, self.shell("pg_dump --schema-only shard1 | grep password").output)

        for options in "--schema-only", "":
            self.shell(f"{dump} {options}")
            self.assertNotIn(token, (self.home / "shard1.sql").read_text())

        self.addCleanup(self.server.run, "DROP DATABASE restored")
        self.shell("createdb restored && psql -Xq -v ON_ERROR_STOP=1 -f shard1.sql restored")
        self.assertEqual(self.sql("TABLE photos", ["restored"]), ids[:1])
        self.shell(f"{CONVERT} restored && {CHECK} restored")
        self.assert_shared(ids + self.sql(INSERT, [*SHARDS, "restored"]))

    def test_documented_role_checks_present_and_later_tables_but_cannot_read_the_token(self):
        token = self.convert()
        self.create_checker()
        check = f"PGUSER=checker; {CHECK}"
        self.assertIn("#protect-the-token", self.shell(check, code=10).screen)

        self.sql(block(RUNBOOKS, "Protect the token"), user="postgres")

        self.assertNotIn("warning", self.shell(check).screen)
        self.sql("CREATE TABLE albums (id serial PRIMARY KEY)")
        self.assertIn("albums.id counts locally", self.shell(check, code=10).screen)
        self.shell(CONVERT)
        self.assertNotIn("warning", self.shell(check).screen)
        options = "SELECT umoptions::text FROM pg_user_mapping"
        self.assertIn(token, self.shell(f"psql -X shard1 -c 'SET ROLE pg_read_all_data' -c '{options}'").output)
        self.assertRaises(errors.InsufficientPrivilege, self.sql, options, user="checker")
        self.assertEqual(self.sql(f"{options}s", user="checker"), [None, None])

    def test_documented_roles_dump_and_check_a_table_with_row_level_security(self):
        token = self.convert()
        self.sql("ALTER TABLE photos ENABLE ROW LEVEL SECURITY")
        ids = self.sql(INSERT)
        self.create_checker()
        self.sql(block(RUNBOOKS, "Protect the token"), user="postgres")
        self.server.run(span(RUNBOOKS, "CREATE ROLE dumper"))
        self.addCleanup(self.server.run, "DROP ROLE dumper")
        ((dump, _),) = commands(block(RUNBOOKS, "Protect the token", "console"))

        self.assertIn("row-level security", self.shell(dump, code=1).screen)
        self.shell(dump.replace("pg_read_all_data", "dumper"))

        lines = (self.home / "shard1.sql").read_text()
        self.assertIn(f"\n{ids[0]}\n", lines)
        self.assertNotIn(token, lines)
        self.assertNotIn("warning", self.shell(f"PGUSER=checker; {CHECK}").screen)

    def test_documented_role_checks_native_shards_without_the_first_statement(self):
        self.shell(f"{CONVERT} --native")
        self.create_checker()

        self.sql(block(RUNBOOKS, "Protect the token").split("\n", 1)[1], user="postgres")

        self.assertNotIn("warning", self.shell(f"PGUSER=checker; {CHECK}").screen)


class Django(Pages):
    def manage(self, arguments, databases=SHARDS):
        command = f'"$PYTHON" -B -m django {arguments} --settings settings 2>&1'
        return "".join(self.shell(f"DATABASE={database} {command}").output for database in databases)

    def save(self, model, databases=SHARDS):
        """Saves one object and two more in bulk in each database, and returns their ids."""
        objects = "[M.objects.create(), *M.objects.bulk_create([M(), M()])]"
        code = f"from shop.models import {model} as M; print(*(each.id for each in {objects}))"
        return [int(id) for id in self.manage(f"shell -v 0 -c '{code}'", databases).split()]

    def test_project_is_converted_tested_migrated_and_restored_for_staging(self):
        (self.home / "shop").mkdir()
        for name, text in DJANGO_PROJECT.items():
            (self.home / name).write_text(text)
        self.manage("makemigrations shop", ["shard1"])
        self.manage("migrate")

        self.shell(FIRST_CONVERT)
        self.assert_shared(self.save("Photo"))
        self.assertIn("Ran 1 test", self.manage("test", ["shard1"]))

        models = self.home / "shop/models.py"
        models.write_text(models.read_text().replace("AutoField", "BigAutoField") + LATER_MODEL)
        self.manage("makemigrations shop", ["shard1"])
        self.manage("migrate")
        self.assertIn("shop_album.id counts locally", self.shell(CHECK, code=10).screen)
        self.follow(RUNBOOKS, "Widen a key")
        self.follow(GUIDE, "Convert new tables")
        self.assert_shared(self.save("Album"))
        self.shell(f"highwater sequence advance photos_id_seq {2**31} && highwater postgres discard shard1 shard2")
        wide = self.sql(INSERT)
        self.assert_shared(wide, above=2**31)

        self.follow(GUIDE, "Tests and staging")
        self.node.kill()
        self.assertEqual(self.save("Photo", ["staging"]), [wide[0] + 1, wide[0] + 2, wide[0] + 3])
