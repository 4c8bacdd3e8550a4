"""Django's management commands on a project that uses `IdField`, with SQLite and PostgreSQL."""

import json
import os
import re
import socket
import subprocess
import sys

from cluster import Cluster
from nodes import DIES_WITH_TEST, PATIENCE, Case
from orm_support import class_scope
from postgres import Postgres
from tools import ROOT

SETTINGS = """
DATABASES = {{"default": {database!r}}}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
HIGHWATER = {{"DEADLINE": {deadline}}}
INSTALLED_APPS = ["shop", "django.contrib.staticfiles"]
SECRET_KEY = "test"
STATIC_ROOT, STATIC_URL = "static", "/static/"
USE_TZ = True
"""
MODELS = """
from django.db import models
from highwater.django import IdField

class Tag(models.Model):
    id = models.BigAutoField(primary_key=True)

class Order(models.Model):
    tags = models.ManyToManyField(Tag)
    {order}

class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
"""
# Runs several commands in one process, because starting Django takes most of the time.
PRELUDE = """
import django, json
from django.core.management import ManagementUtility
django.setup()
from shop.models import *

def manage(*commands):
    for command in commands:
        ManagementUtility(["manage.py", *command.split()]).execute()
"""
MIGRATE = "manage('check', 'makemigrations shop --noinput', 'migrate', 'makemigrations --check')"
MANUAL = ROOT / "docs/guide/python.md"
DATA_MIGRATION = """
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunPython(lambda apps, _: apps.get_model("shop", "Order").objects.create())]
"""
TESTS = """
from django.test import TestCase
from shop.models import Order

class Orders(TestCase):
    def test_create(self):
        Order.objects.create()
        self.assertEqual(Order.objects.count(), 2)
"""


class Migrations:
    """The tests, for a subclass that supplies `database()`."""

    def setUp(self):
        self.project = self.directory()
        (self.project / "shop").mkdir()
        (self.project / "shop/__init__.py").touch()
        (self.project / "settings.py").write_text(SETTINGS.format(database=self.database(), deadline=PATIENCE))
        # Takes the place of a node. It never responds, and it shows whether a command has connected.
        self.silent = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(self.silent.close)
        self.silent.setblocking(False)

    def define(self, order="", tag_key="models.BigAutoField("):
        source = MODELS.format(order=order).replace("models.BigAutoField(", tag_key)
        (self.project / "shop/models.py").write_text(source)

    def attempt(self, code, **variables):
        environment = {
            **os.environ,
            "PYTHONPATH": os.pathsep.join(map(os.path.abspath, os.environ.get("PYTHONPATH", "").split(os.pathsep))),
            "PYTHONDONTWRITEBYTECODE": "1",
            "DJANGO_SETTINGS_MODULE": "settings",
            "HIGHWATER_URL": f"http://127.0.0.1:{self.silent.getsockname()[1]}",
            **variables,
        }
        command = [*DIES_WITH_TEST, sys.executable, "-c", PRELUDE + code]
        done = subprocess.run(command, cwd=self.project, env=environment, capture_output=True, text=True)
        with self.assertRaises(BlockingIOError, msg="a command connected to the cluster"):
            self.silent.accept()
        return done

    def execute(self, code, result="None", **variables):
        """Runs `code` in the project, and returns the value of the expression `result`."""
        done = self.attempt(f"{code}\nprint(json.dumps({result}))", **variables)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return json.loads(done.stdout.splitlines()[-1])

    def test_auto_fields_convert_and_keep_their_rows(self):
        insert = "order = Order.objects.create(); order.line_set.create(); order.tags.create()"
        rows = "list(Line.objects.order_by('id').values_list('order', 'order__tags'))"
        self.define()
        self.execute(f"{MIGRATE}; {insert}; {insert}")

        self.define("id = IdField('orders', primary_key=True)", tag_key="IdField('tags', ")
        self.execute(MIGRATE)
        cluster = Cluster(self, size=1)
        for name in ("orders", "tags"):
            cluster.cli("sequence", "create", name)
            cluster.cli("sequence", "advance", name, 2**40)  # more than the old integer columns hold

        stored = self.execute(insert, rows, HIGHWATER_URL=cluster.urls[0])
        self.assertEqual(stored, [[1, 1], [2, 2], [2**40 + 1, 2**40 + 1]])
        for table in ("shop_order", "shop_tag"):
            old_writer = f"django.db.connection.cursor().execute('INSERT INTO {table} DEFAULT VALUES')"
            self.assertRegex(self.attempt(old_writer).stderr, "(?i)IntegrityError: .*not.null")

    def test_new_column_is_never_filled_with_one_id(self):
        numbers = "list(Order.objects.order_by('id').values_list('number', flat=True))"
        self.define()
        self.execute(f"{MIGRATE}; Order.objects.create(); Order.objects.create()")

        self.define("number = IdField('numbers', unique=True)")
        self.assertRegex(self.attempt(MIGRATE).stderr, "(?i)IntegrityError: .*null")
        next(self.project.glob("shop/migrations/0002*.py")).unlink()
        self.define("number = IdField('numbers', unique=True, null=True)")
        self.assertEqual(self.execute(MIGRATE, numbers), [None, None])
        self.define("number = IdField('numbers', unique=True)")
        self.assertRegex(self.attempt(MIGRATE).stderr, "(?i)IntegrityError: .*null")

        backfill = "Order.objects.update(number=django.db.models.F('id') + 10)"
        self.assertEqual(self.execute(f"{backfill}; {MIGRATE}", numbers), [11, 12])

    def test_documented_test_settings_work_with_a_kept_database(self):
        fake = re.search(r"### Test Django without a cluster.*?```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
        with (self.project / "settings.py").open("a") as settings:
            settings.write(f"DATABASES['default']['TEST'] = {{'NAME': 'kept'}}\n{fake}")
        self.define("id = IdField('orders', primary_key=True)")
        self.execute("manage('makemigrations shop')")
        (self.project / "shop/migrations/0002_rows.py").write_text(DATA_MIGRATION)
        (self.project / "shop/tests.py").write_text(TESTS)

        for _ in range(2):
            self.assertRegex(self.attempt("manage('test --keepdb')").stderr, r"Ran 1 test.*\s+OK")


class Sqlite(Migrations, Case):
    def database(self):
        return {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}

    def test_commands_need_no_cluster_and_no_token_file(self):
        commands = f"{MIGRATE}; manage('collectstatic --noinput', 'migrate shop zero')"
        self.define("id = IdField('orders', primary_key=True); number = IdField('numbers', unique=True)")

        self.execute(commands)
        self.execute(commands, HIGHWATER_TOKEN_FILE="absent")

        self.assertEqual(len(list(self.project.glob("shop/migrations/0*.py"))), 1)


class PostgreSql(Migrations, Case):
    @classmethod
    def setUpClass(cls):
        cls.postgres = Postgres(class_scope(cls))

    def database(self):
        self.postgres.run("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        server = {"HOST": self.postgres.host, "PORT": 5432, "USER": "postgres", "NAME": "postgres"}
        return {"ENGINE": "django.db.backends.postgresql", **server}
