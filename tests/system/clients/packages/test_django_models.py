"""`IdField` in upserts, composite keys and history tables, with SQLite and PostgreSQL, and beside other models."""

import unittest

import django
from django import test
from django.conf import settings
from django.core import serializers
from django.core.management import call_command
from django.db import IntegrityError, connections, models, transaction
from django.db.models.signals import pre_save
from django.test.utils import CaptureQueriesContext
from highwater.django import IdField, get_client
from highwater.testing import FakeCluster
from nodes import PATIENCE, Case
from postgres import Postgres

settings.configure(
    DATABASES={
        "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
        "postgresql": {"ENGINE": "django.db.backends.postgresql", "PORT": 5432, "USER": "postgres", "NAME": "postgres"},
    },
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    HIGHWATER={"CLIENT": FakeCluster().client(deadline=PATIENCE)},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", __name__],
)
django.setup()

from django.contrib.auth.models import User  # noqa: E402
from simple_history.models import HistoricalRecords  # noqa: E402

UPSERT = {"update_conflicts": True, "unique_fields": ["slug"], "update_fields": ["title"]}


class Named(models.Model):
    slug = models.SlugField(unique=True)
    title = models.TextField()

    class Meta:
        abstract = True
        app_label = __name__


class Page(Named):
    id = IdField("ids", primary_key=True)


class PageProxy(Page):
    class Meta:
        app_label = __name__
        proxy = True


class Invoice(Named):
    number = IdField("ids", unique=True)
    source = models.JSONField(null=True, unique=True)


class Event(Named):
    pk = models.CompositePrimaryKey("month", "id")
    month = models.IntegerField(default=1)
    id = IdField("ids")


class Ticket(Named):
    id = IdField("ids", primary_key=True)
    number = IdField("ids", null=True)
    seat = IdField("ids")
    history = HistoricalRecords(use_base_model_db=True)

    class Meta:
        app_label = __name__
        constraints = [models.UniqueConstraint(fields=["number"], name="one_number")]
        unique_together = [("title", "seat")]


MODELS = (Page, Invoice, Event, Ticket, Ticket.history.model)
ID_FIELDS = {Page: "id", Invoice: "number", Event: "id"}


def setUpModule():
    scope = Case()
    unittest.addModuleCleanup(scope.doCleanups)
    connections["postgresql"].settings_dict["HOST"] = Postgres(scope).host
    scope.addCleanup(connections.close_all)
    get_client().create_sequence("ids", start=1000)
    for connection in connections.all():
        call_command("migrate", database=connection.alias, verbosity=0)
        with connection.schema_editor() as editor:
            for model in MODELS:
                editor.create_model(model)


class Rows:
    """The tests, for a subclass that names the database in `alias`."""

    databases = {"default", "postgresql"}

    def test_upsert_gives_each_object_the_id_of_its_row(self):
        for model, field in ID_FIELDS.items():
            with self.subTest(model):
                rows = model.objects.using(self.alias)
                rows.bulk_create([model(slug="b"), model(slug="c"), model(slug="e")])

                objects = rows.bulk_create([model(slug=slug) for slug in "abcde"], batch_size=3, **UPSERT)
                objects[1].save()

                stored = rows.order_by("slug").values_list(field, flat=True)
                self.assertEqual([getattr(one, field) for one in objects], list(stored))

    def test_upsert_accepts_a_key_that_is_not_hashable(self):
        rows = Invoice.objects.using(self.alias)
        source = {"orders": [1, 2]}
        stored = rows.create(source=source)

        (invoice,) = rows.bulk_create([Invoice(slug="new", source=source)], **{**UPSERT, "unique_fields": ["source"]})

        self.assertEqual(invoice.number, stored.number)

    def test_ignored_object_has_no_id(self):
        for model, field in ID_FIELDS.items():
            with self.subTest(model):
                rows = model.objects.using(self.alias)
                rows.create(slug="old")

                objects = rows.bulk_create([model(slug=slug) for slug in ("old", "new", "new")], ignore_conflicts=True)

                stored = getattr(rows.get(slug="new"), field)
                self.assertEqual([getattr(one, field) for one in objects], [None, stored, None])

    def test_conflict_check_accepts_an_id_that_a_composite_key_repeats(self):
        rows = Event.objects.using(self.alias)
        event = rows.create(slug="first")
        stored = event.id
        event.month = 2
        event.slug = "second"

        rows.bulk_create([event], ignore_conflicts=True)

        self.assertEqual(event.id, stored)

    def test_conflict_keeps_an_assigned_id(self):
        rows = Page.objects.using(self.alias)
        rows.create(slug="old")

        for options in (UPSERT, {"ignore_conflicts": True}):
            self.assertEqual(rows.bulk_create([Page(id=7, slug="old")], **options)[0].id, 7)

    def test_plain_insert_after_a_failed_upsert_is_one_query(self):
        rows = Page.objects.using(self.alias)
        connection = connections[self.alias]
        rows.create(id=7, slug="old")
        with self.assertRaises(IntegrityError), transaction.atomic(self.alias):
            rows.bulk_create([Page(slug="new"), Page(id=7, slug="other")], **UPSERT)

        with CaptureQueriesContext(connection) as queries:
            rows.bulk_create([Page(slug="new")])

        self.assertEqual((len(queries), connection.execute_wrappers), (1, []))

    def test_history_records_the_ids_of_the_row(self):
        rows = Ticket.objects.using(self.alias)
        ticket = rows.create()
        number, ticket.number = ticket.number, None
        ticket.save()

        history = ticket.history.using(self.alias).order_by("history_id").values_list("id", "seat", "number")
        self.assertEqual(list(history), [(ticket.id, ticket.seat, number), (ticket.id, ticket.seat, None)])


class Sqlite(Rows, test.TestCase):
    alias = "default"

    def test_check_accepts_every_kind_of_unique_key_and_history_models(self):
        self.assertEqual([message for model in MODELS for message in model.check()], [])

    def test_only_models_with_the_field_have_a_receiver(self):
        listens = [pre_save.has_listeners(model) for model in (User, Page, PageProxy, Invoice)]

        self.assertEqual(listens, [False, True, True, True])

    def test_proxy_fixture_gets_an_id(self):
        (fixture,) = serializers.deserialize("python", [{"model": Invoice._meta.label, "fields": {}}])
        (proxy,) = serializers.deserialize("python", [{"model": PageProxy._meta.label, "fields": {}}])
        fixture.save()
        proxy.save()

        self.assertEqual(Page.objects.get().id, Invoice.objects.get().number + 1)


class PostgreSql(Rows, test.TestCase):
    alias = "postgresql"

    def test_role_that_may_only_insert_keeps_its_ids(self):
        rows = Page.objects.using(self.alias)
        with connections[self.alias].cursor() as cursor:
            cursor.execute(f"CREATE ROLE writer; GRANT INSERT ON {Page._meta.db_table} TO writer; SET ROLE writer")
            pages = [
                rows.create(slug="a"),
                *rows.bulk_create([Page(slug="b")]),
                *rows.bulk_create([Page(slug="c")], ignore_conflicts=True),
            ]
            cursor.execute("RESET ROLE")

        self.assertEqual(list(rows.order_by("slug")), pages)
