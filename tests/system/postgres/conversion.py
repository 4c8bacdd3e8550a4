"""Creates the databases for tests of `highwater postgres convert` and `check`."""

import itertools
import json
import re
import subprocess

from nodes import Case
from orm_support import class_scope
from postgres import Postgres
from shards import ListeningCluster, value

MARGIN = 1_000_000
CONFLICT = 4
CHECK_FAILED = 10
NUMBERS = itertools.count(1)


def hinted_option(text, option):
    """Returns the arguments that a shell makes of the first such option in a message, and of its direct repeats."""
    one = rf"{option} (?:\$'[^']*'|(?:'[^']*'|\\'|[^\s';,])+)"
    words = re.search(f"{one}(?: {one})*", text)[0]
    printed = subprocess.run(["bash", "-c", rf"printf '%s\0' {words}"], capture_output=True, text=True, check=True)
    return printed.stdout.split("\0")[:-1]


class Database:
    """A database of the role `app`. In each statement, `photos` becomes a name that only this test uses."""

    def __init__(self, case, schema):
        self.case = case
        self.name = f"shard{next(NUMBERS)}"
        case.server.run(f"CREATE DATABASE {self.name} OWNER app STRATEGY file_copy")
        self.run(schema)

    def __str__(self):
        return self.address()

    def address(self, user="postgres"):
        return self.case.server.address(user, self.name)

    def connect(self, user="app"):
        return self.case.server.connect(user, self.name)

    def run(self, sql, user="app"):
        with self.connect(user) as connection:
            connection.execute(sql.replace("photos", self.case.table))

    def value(self, sql, user="app"):
        with self.connect(user) as connection:
            return value(connection, sql.replace("photos", self.case.table))

    def insert(self, table="photos", user="app"):
        return self.value(f"INSERT INTO {table} DEFAULT VALUES RETURNING id", user)

    def follow_hint(self, output):
        """Runs the SQL of the first hint that has some."""
        self.run(re.search(r"(?m)hint: .*?run ([A-Z].*?;)( [a-z]|$)", output)[1], "postgres")

    def is_untouched(self):
        return self.value("SELECT to_regnamespace('highwater') IS NULL")


class Conversion(Case):
    """Tests that share a node and a server."""

    SETTINGS = ()

    @classmethod
    def setUpClass(cls):
        owner = class_scope(cls)
        cls.cluster = ListeningCluster(owner, size=1)
        cls.server = Postgres(owner, settings=cls.SETTINGS)
        cls.server.run("CREATE ROLE app LOGIN")

    def setUp(self):
        self.table = f"items{next(NUMBERS)}"
        self.sequence = f"{self.table}_id_seq"

    def shard(self, more="", key="bigserial"):
        return Database(self, f"CREATE TABLE photos (id {key} PRIMARY KEY); {more}")

    def convert(self, *arguments):
        return json.loads(self.cluster.convert(*arguments, "--json"))

    def convert_with_problems(self, *arguments):
        """Returns the result of a run that finishes with problems, which its standard error must name too."""
        command = self.cluster.postgres_command("convert", *arguments, "--yes", "--json")
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        self.assertEqual(done.returncode, CONFLICT, done.stdout + done.stderr)
        result = json.loads(done.stdout)
        for problem in result["problems"]:
            self.assertIn(problem["what"], done.stderr)
        return result

    def check(self, *arguments, code=0):
        return self.cluster.postgres("check", *arguments, code=code)

    def assert_shared(self, *ids, above=MARGIN):
        self.assertEqual(len(set(ids)), len(ids), ids)
        self.assertGreater(min(ids), above)
