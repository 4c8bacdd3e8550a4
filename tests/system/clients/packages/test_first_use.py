"""The first use of a sequence by `IdField` and `id_default`, with a real node and PostgreSQL."""

import asyncio
import itertools
import re
import shlex
from functools import partial
from unittest import mock

import django
import highwater
import highwater.aio
import sqlalchemy as sa
from django import conf, test
from django.db import connections, models, transaction
from highwater.django import IdField
from highwater.sqlalchemy import id_default
from highwater.testing import FakeCluster
from nodes import PATIENCE, Case, Node
from orm_support import class_scope
from postgres import Postgres
from sqlalchemy.ext.asyncio import create_async_engine

STORED = 1000
names = (f"photos_{number}" for number in itertools.count())


class Servers(Case):
    """Starts the servers of all cases."""


def setUpModule():
    scope = class_scope(Servers)
    Servers.node = Node(scope)
    Servers.postgres = Postgres(scope)
    Servers.postgres.run("CREATE ROLE writer LOGIN")
    server = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "HOST": Servers.postgres.host, "PORT": 5432}
    roles = {role: {**server, "USER": role} for role in ("postgres", "writer")}
    conf.settings.configure(DATABASES={"default": {}, **roles})
    django.setup()
    scope.addCleanup(connections.close_all)
    # On a busy machine, the check would be skipped.
    scope.enterContext(mock.patch("highwater._first_use._SHOW_TIMEOUT", PATIENCE))


def tearDownModule():
    Servers.doClassCleanups()


def url(driver, role):
    return f"postgresql+{driver}://{role}@/postgres?host={Servers.postgres.host}&port=5432"


class StoredTable:
    """Gives each case a client, and a table that stores the id `STORED`."""

    def setUp(self):
        self.name = next(names)
        self.node = Servers.node
        self.ids = self.node.client(self.node.admin_token)
        self.addCleanup(self.ids.close)
        self.sql(f"CREATE TABLE {self.name} (id bigint PRIMARY KEY); GRANT INSERT ON {self.name} TO writer")
        self.sql(f"INSERT INTO {self.name} VALUES ({STORED})")

    def sql(self, statement):
        return Servers.postgres.run(statement)

    def create(self, *options):
        self.node.cli("sequence", "create", self.name, *options)

    def rejection(self):
        """Returns the client's error for an insert that must fail."""
        with self.assertRaises((highwater.HighwaterError, sa.exc.StatementError)) as caught:
            self.insert()
        return str(getattr(caught.exception, "orig", caught.exception))


class Cases(StoredTable):
    """A subclass has `insert`, which stores a row without an id as a database role, and returns the row's id."""

    def test_empty_table_starts_at_1(self):
        self.sql(f"DELETE FROM {self.name}")
        self.create()
        self.assertEqual(self.insert(), 1)

    def test_start_above_the_stored_ids_works(self):
        self.create("--start", STORED + 1)
        self.assertEqual(self.insert(), STORED + 1)

    def test_ids_above_the_maximum_do_not_count(self):
        self.create("--max-value", STORED - 1)
        self.assertEqual(self.insert(), 1)

    def test_used_sequence_may_stay_below_imported_rows(self):
        self.create()
        self.node.cli("next", self.name)
        self.assertEqual(self.insert(), 2)

    def test_time_based_sequence_works(self):
        self.create("--time", "js")
        self.assertGreater(self.insert(), STORED)

    def test_role_that_cannot_read_the_table_inserts(self):
        self.create()
        self.assertEqual(self.insert("writer"), 1)

    def test_fake_cluster_ignores_fixtures(self):
        self.ids = FakeCluster().client(deadline=PATIENCE)
        self.addCleanup(self.ids.close)
        self.ids.create_sequence(self.name)
        self.assertEqual(self.insert(), 1)

    def test_first_row_of_another_worker_during_the_check_does_not_count(self):
        self.sql(f"DELETE FROM {self.name}")
        self.create()
        read_sequence = highwater._first_use._unused_counter

        def race(*arguments):
            info = read_sequence(*arguments)
            if info:
                self.sql(f"INSERT INTO {self.name} VALUES ({int(self.node.cli('next', self.name))})")
            return info

        with mock.patch("highwater._first_use._unused_counter", race):
            self.assertEqual(self.insert(), 2)

    def test_unused_sequence_is_rejected_until_the_suggested_advance(self):
        self.create("--start", STORED)

        errors = {self.rejection(), self.rejection()}

        (error,) = errors
        self.assertIn(f"would start at {STORED}, but {self.name} has ids up to {STORED}", error)
        self.node.cli(*shlex.split(re.search("`highwater (.*)`", error)[1].replace("ID", str(STORED))))
        self.assertEqual(self.insert(), STORED + 1)

    def test_advance_to_the_start_keeps_the_sequence_below_imported_rows(self):
        self.create()

        command, start = re.search(r"`highwater (.*)`.* or with (\d+)", self.rejection()).groups()

        self.node.cli(*shlex.split(command.replace("ID", start)))
        self.assertEqual(self.insert(), 2)

    def test_sequence_that_is_created_after_a_failed_insert_is_checked(self):
        self.assertNotIn("would start", self.rejection())
        self.create()
        self.assertIn("would start at 1", self.rejection())


class KeyCases(StoredTable):
    """A subclass declares a table with the columns `id` and `shop` in each way that its ORM offers.

    `shared` and `unique` return functions that insert a row from one fixed sequence. Only the ids of the latter are unique
    by themselves.
    """

    def setUp(self):
        super().setUp()
        self.sql(f"ALTER TABLE {self.name} DROP CONSTRAINT {self.name}_pkey, ADD shop int, ADD row_id serial")

    def test_fixed_sequence_above_the_stored_ids_works_with_every_key(self):
        for case, insert in [*self.shared().items(), *self.unique().items()]:
            with self.subTest(case):
                self.sql(f"DELETE FROM {self.name} WHERE id > {STORED}")
                self.assertEqual(insert(self.new_sequence(start=STORED + 1)), STORED + 1)

    def test_fixed_sequence_is_checked_with_every_key(self):
        for case, insert in [*self.shared().items(), *self.unique().items()]:
            with self.subTest(case):
                self.assert_is_checked(insert)

    def assert_is_checked(self, insert):
        with self.assertRaisesRegex((highwater.HighwaterError, sa.exc.StatementError), "would start at 1"):
            insert(self.new_sequence())

    def new_sequence(self, **settings):
        name = next(names)
        self.ids.create_sequence(name, **settings)
        return name


class DjangoKeys(KeyCases, Case):
    def shared(self):
        return {
            "primary key": partial(self.insert, {}, pk=models.CompositePrimaryKey("shop", "id")),
            "unique_together": partial(self.insert, {"unique_together": [("shop", "id")]}),
            "constraint": partial(self.insert, self.constraint("shop", "id")),
        }

    def unique(self):
        return {
            "column": partial(self.insert, {}, unique=True),
            "unique_together": partial(self.insert, {"unique_together": [["id"]]}),
            "constraint": partial(self.insert, self.constraint("id")),
            "partial constraint": partial(self.insert, self.constraint("id", condition=models.Q(shop__gt=0))),
        }

    def constraint(self, *fields, **options):
        return {"constraints": [models.UniqueConstraint(fields=fields, name="key", **options)]}

    def insert(self, meta, sequence, pk=None, **options):
        key = {"pk": pk} if pk else {"row_id": models.AutoField(primary_key=True)}
        fields = {**key, "id": IdField(sequence, **options), "shop": models.IntegerField(), "__module__": __name__}
        meta = type("Meta", (), {"app_label": "shop", "db_table": self.name, **meta})
        model = type(sequence, (models.Model,), {**fields, "Meta": meta})
        with test.override_settings(HIGHWATER={"CLIENT": self.ids}):
            return model.objects.using("postgres").create(shop=2).id


class SqlAlchemyKeys(KeyCases, Case):
    def test_sequence_that_is_chosen_per_row_starts_below_the_ids_of_other_shops(self):
        for case, insert in self.shared().items():
            with self.subTest(case):
                self.assertEqual(insert(self.new_sequence(), is_per_row=True), 1)

    def test_sequence_that_is_chosen_per_row_is_checked_if_the_id_is_unique_by_itself(self):
        for case, insert in self.unique().items():
            with self.subTest(case):
                self.assert_is_checked(partial(insert, is_per_row=True))

    def shared(self):
        return {
            "primary key": partial(self.insert, [sa.PrimaryKeyConstraint("shop", "id")]),
            "constraint": partial(self.insert, [sa.UniqueConstraint("shop", "id")]),
            "index": partial(self.insert, [sa.Index("key", "shop", "id", unique=True)]),
            "index with text": partial(self.insert, [sa.Index("key", sa.text("abs(shop)"), "id", unique=True)]),
            "plain index": partial(self.insert, [], index=True),
            "key of another column": partial(self.insert, [sa.PrimaryKeyConstraint("shop")]),
        }

    def unique(self):
        return {
            "column": partial(self.insert, [], unique=True),
            "indexed column": partial(self.insert, [], unique=True, index=True),
            "constraint": partial(self.insert, [sa.PrimaryKeyConstraint("shop", "id"), sa.UniqueConstraint("id")]),
            "index": partial(self.insert, [sa.Index("key", "id", unique=True)]),
            "partial index": partial(self.insert, [sa.Index("key", "id", unique=True, postgresql_where="shop > 0")]),
        }

    def insert(self, keys, sequence, is_per_row=False, **options):
        handle = self.ids.sequence(sequence)
        column = sa.Column("id", sa.BigInteger, default=id_default((lambda: handle) if is_per_row else handle), **options)
        table = sa.Table(self.name, sa.MetaData(), column, sa.Column("shop", sa.Integer), *keys)
        with sa.create_engine(url("psycopg", "postgres"), poolclass=sa.NullPool).begin() as connection:
            return connection.scalar(table.insert().values(shop=2).returning(column))


class DjangoSave(Cases, Case):
    def setUp(self):
        super().setUp()
        meta = type("Meta", (), {"app_label": "shop", "db_table": self.name})
        fields = {"id": IdField(self.name, primary_key=True), "Meta": meta, "__module__": __name__}
        self.model = type(self.name, (models.Model,), fields)

    def insert(self, role="postgres"):
        with test.override_settings(HIGHWATER={"CLIENT": self.ids}), transaction.atomic(role):
            return self.store(role).id

    def store(self, alias):
        return self.model.objects.using(alias).create()


class DjangoBulkCreate(DjangoSave):
    def store(self, alias):
        router = type("Router", (), {"db_for_write": lambda *_, **__: alias})()
        with test.override_settings(DATABASE_ROUTERS=[router]):
            return self.model.objects.bulk_create([self.model()])[0]

    def test_explicit_database_works_if_the_router_has_none(self):
        self.create("--start", STORED + 1)
        with test.override_settings(HIGHWATER={"CLIENT": self.ids}):
            (row,) = self.model.objects.using("postgres").bulk_create([self.model()])
        self.assertEqual(row.id, STORED + 1)


class SqlAlchemy(Cases, Case):
    def statement(self, client):
        key = sa.Column("id", sa.BigInteger, primary_key=True, default=id_default(client.sequence(self.name)))
        return sa.Table(self.name, sa.MetaData(), key).insert()

    def insert(self, role="postgres"):
        with sa.create_engine(url("psycopg", role), poolclass=sa.NullPool).begin() as connection:
            return connection.execute(self.statement(self.ids)).inserted_primary_key[0]


class AsyncEngine(SqlAlchemy):
    def insert(self, role="postgres"):
        return asyncio.run(self.insert_with(self.ids, role))

    async def insert_with(self, client, role):
        async with create_async_engine(url("asyncpg", role), poolclass=sa.NullPool).begin() as connection:
            return (await connection.execute(self.statement(client))).inserted_primary_key[0]

    def test_asyncio_client_is_checked_too(self):
        async def insert():
            async with highwater.aio.Client([self.node.url], token_file=self.node.admin_token, deadline=PATIENCE) as client:
                await self.insert_with(client, "postgres")

        self.create()
        with self.assertRaisesRegex(sa.exc.StatementError, "would start at 1"):
            asyncio.run(insert())
