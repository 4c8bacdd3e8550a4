"""Runs the recipe for an AUTO_INCREMENT column with other setups than the guide's."""

import json
import re
import shlex
import sys

import pymysql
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
    PREVIEW,
    REJECT,
    RETIRE,
    Shards,
    edit,
    examples,
)
from servers import MYSQL
from tools import run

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
