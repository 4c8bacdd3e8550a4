"""`highwater.django` with a real node and SQLite. test_django_migrations.py covers the management commands."""

import json
import os
from unittest import mock

import django
import highwater
from cluster import Cluster
from django import forms, test
from django.conf import settings
from django.core import checks, serializers
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation
from django.core.management import call_command
from django.db import DatabaseError, IntegrityError, models, transaction
from django.test.utils import isolate_apps
from highwater.django import IdField, get_client
from highwater.testing import FakeCluster
from nodes import PATIENCE, Case, Node
from orm_support import class_scope, proxy_on_event_loop

CONTRIB = ("admin", "auth", "contenttypes", "sessions", "messages")
PROCESSORS = ["django.template.context_processors.request", "django.contrib.auth.context_processors.auth"]
settings.configure(
    ALLOWED_HOSTS=["testserver"],
    DATABASES={alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for alias in ("default", "other")},
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    INSTALLED_APPS=["gallery", *(f"django.contrib.{app}" for app in CONTRIB)],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ],
    MIGRATION_MODULES=dict.fromkeys(CONTRIB),
    ROOT_URLCONF="gallery.urls",
    SECRET_KEY="test",
    STATIC_URL="/static/",
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {"context_processors": PROCESSORS},
        }
    ],
    USE_TZ=True,
)
django.setup()

from django.contrib.auth.models import User  # noqa: E402
from gallery.models import Album, Order, Photo, SharedAlbum, Tag  # noqa: E402


def setUpModule():
    for alias in settings.DATABASES:
        call_command("migrate", run_syncdb=True, database=alias, verbosity=0)


def ids(objects):
    return [one.pk for one in objects]


class Models(test.TestCase, Case):
    databases = {"default", "other"}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cluster = Cluster(class_scope(cls), size=1)
        cls.urls = cluster.urls
        for name in ("albums", "photos", "tags", "orders"):
            cluster.cli("sequence", "create", name, "--start", 2**53 + 1, "--column", "bigint")

    def setUp(self):
        override = self.settings(HIGHWATER={"NODES": self.urls, "DEADLINE": PATIENCE})
        override.enable()
        self.addCleanup(override.disable)
        self.addCleanup(get_client().close)
        self.first = self.upcoming("albums")

    def upcoming(self, name):
        """Returns the id that the sequence's next row gets."""
        return get_client().sequence(name).next_id() + 1

    def load(self, *objects):
        fixture = self.directory() / "fixture.json"
        fixture.write_text(json.dumps(objects))
        call_command("loaddata", fixture, verbosity=0)

    def test_each_way_to_insert_takes_one_id_per_row(self):
        saved = Album(title="saved")
        saved.full_clean()
        self.assertIsNone(saved.id)

        with self.assertNumQueries(1):
            saved.save()
        albums = [
            saved,
            Album.objects.create(),
            Album.objects.get_or_create(title="got")[0],
            Album.objects.update_or_create(title="updated")[0],
            *Album.objects.bulk_create([Album() for _ in range(250)], batch_size=100),
        ]

        self.assertEqual(ids(albums), list(range(self.first, self.first + 254)))
        self.assertEqual(ids(Album.objects.order_by("id")), ids(albums))

    def test_save_with_update_fields_never_inserts(self):
        for model in (Album, SharedAlbum):
            stored = model.objects.create(title="old")

            model(id=stored.id, pk=stored.pk, title="new").save(update_fields=["title"])
            with self.assertRaisesRegex(ValueError, "no primary key"):
                model(title="unsaved").save(update_fields=["title"])
            with self.assertRaisesRegex(DatabaseError, "did not affect any rows"), transaction.atomic():
                model(id=7, pk=7, title="deleted").save(update_fields=["title"])

        self.assertEqual([album.title for album in Album.objects.all()], ["new", "new"])

    def test_updates_reads_and_explicit_ids_take_no_id(self):
        album = Album.objects.create(id=0, title="old")
        album.title = "new"
        album.save()
        Album.objects.bulk_create([Album(id=7)])

        self.assertEqual(Album.objects.get_or_create(title="new"), (album, False))
        self.assertEqual(ids(Album.objects.order_by("id")), [0, 7])
        self.assertEqual(Album.objects.create().id, self.first)

    def test_new_object_never_overwrites_a_row_with_its_id(self):
        Album.objects.bulk_create(Album(id=self.first + offset, title="old") for offset in range(4))
        copy = Album.objects.first()
        retried = Album(title="new")
        copy.id = None
        copy.title = "new"
        saves = {
            "save": retried.save,
            "retry of that save": retried.save,
            "copy": copy.save,
            "child model": SharedAlbum(title="new").save,
            "fixture without a key": lambda: self.load({"model": "gallery.album", "fields": {"title": "new"}}),
            "explicit id": Album(id=self.first, title="new").save,
        }

        for name, save in saves.items():
            with self.subTest(name), self.assertRaises(IntegrityError), transaction.atomic():
                save()

        self.assertEqual([album.title for album in Album.objects.all()], ["old"] * 4)

    def test_relations_store_the_ids(self):
        album = SharedAlbum(owner="ada")
        photo = Photo(album=album)
        album.save()
        photo.save()
        tag = album.tags.create()

        self.assertEqual(Photo.objects.get(album__tags=tag, album__sharedalbum__owner="ada").album_id, self.first)

    def test_field_that_is_not_the_primary_key_is_filled_once(self):
        first = self.upcoming("orders")
        order = Order.objects.create()
        order.save()
        bulk = Order.objects.bulk_create([Order(), Order(number=5), Order()])

        expected = [first, first + 1, 5, first + 2]
        self.assertEqual([one.number for one in (order, *bulk)], expected)
        self.assertCountEqual(Order.objects.values_list("number", flat=True), expected)

    def test_databases_share_the_sequence(self):
        Album.objects.create()
        Album.objects.using("other").create()
        Album.objects.get().save(using="other")

        self.assertEqual(ids(Album.objects.all()), [self.first])
        self.assertEqual(ids(Album.objects.using("other").order_by("id")), [self.first, self.first + 1])

    def test_fixtures_keep_their_ids_and_get_missing_ones(self):
        number = self.upcoming("orders")
        Album.objects.create(title="dumped")
        dump = json.loads(serializers.serialize("json", Album.objects.all()))
        Album.objects.update(title="changed")

        self.load(
            *dump,
            {"model": "gallery.tag", "pk": 3, "fields": {}},
            {"model": "gallery.album", "fields": {"title": "new", "tags": [3]}},
            {"model": "gallery.order", "fields": {}},
        )

        rows = Album.objects.order_by("id").values_list("id", "title", "tags")
        self.assertEqual(list(rows), [(self.first, "dumped", None), (self.first + 1, "new", 3)])
        self.assertEqual(Order.objects.get().number, number)

    def test_model_form_takes_an_id_only_when_it_saves(self):
        form = forms.modelform_factory(Album, fields="__all__")

        self.assertNotIn('name="id"', str(form()))
        self.assertFalse(form({}).is_valid())
        self.assertEqual(form({"title": "new", "id": 5}).save().id, self.first)

    def test_admin_adds_and_changes_an_object_with_inlines(self):
        browser = test.Client()
        first = self.upcoming("photos")
        browser.force_login(User.objects.create(username="ada", is_staff=True, is_superuser=True))
        data = {"title": "trip", "photo_set-TOTAL_FORMS": 3, "photo_set-INITIAL_FORMS": 0, "photo_set-0-title": "cat"}
        change = f"/admin/gallery/album/{self.first}/change/"

        self.assertEqual(browser.get("/admin/gallery/album/add/").status_code, 200)
        self.assertEqual(browser.post("/admin/gallery/album/add/", data).status_code, 302)
        self.assertContains(browser.get(change), f'name="photo_set-0-id" value="{first}"')
        data.update({"photo_set-INITIAL_FORMS": 1, "photo_set-0-id": first, "photo_set-0-title": "lion"})
        self.assertEqual(browser.post(change, {**data, "photo_set-1-title": "dog"}).status_code, 302)

        rows = Photo.objects.order_by("id").values_list("id", "album", "title")
        self.assertEqual(list(rows), [(first, self.first, "lion"), (first + 1, self.first, "dog")])

    async def test_async_view_does_not_block_the_event_loop(self):
        async with proxy_on_event_loop(self.urls[0]) as url:
            with self.settings(HIGHWATER={"NODES": [url], "DEADLINE": PATIENCE}):
                self.addCleanup(get_client().close)
                with self.assertRaises(SynchronousOnlyOperation):
                    Album().save()
                created = (await test.AsyncClient().get("/albums")).json()["ids"]

        self.assertEqual(created, [album.id async for album in Album.objects.order_by("id")])
        self.assertEqual(len(created), 3)

    def test_failure_to_get_an_id_leaves_the_instance_unsaved(self):
        tag = Tag()
        with mock.patch.object(Tag._meta.pk, "sequence", "missing"):
            with self.assertRaises(highwater.Refused) as raised, transaction.atomic():
                tag.save()

        self.assertEqual((raised.exception.code, tag.id), ("unknown_sequence", None))
        tag.save()
        self.assertEqual(Tag.objects.get(), tag)


class Configuration(test.TestCase, Case):
    def test_setting_takes_precedence_and_variables_fill_in(self):
        node = Node(class_scope(type(self)))  # Django replaces `Case.client`
        node.admin.create_sequence("albums")
        variables = {"HIGHWATER_URL": node.url, "HIGHWATER_TOKEN_FILE": str(node.token("photos-only"))}
        setting = {"NODES": None, "TOKEN_FILE": node.admin_token, "CLUSTER_ID": node.cluster_id(), "DEADLINE": PATIENCE}

        with mock.patch.dict(os.environ, variables), self.settings(HIGHWATER={**setting, "RANGE_MAX": 7}):
            self.assertEqual(Album.objects.create().id, 1)
            self.assertEqual(get_client().close(), {"albums": [range(2, 8)]})

        with mock.patch.dict(os.environ, variables), self.settings(HIGHWATER={**setting, "MAX_AGE": 0}):
            ids = [Album.objects.create().id, node.admin.lease("albums").first, Album.objects.create().id]
            self.assertEqual((ids, get_client().close()), ([8, 9, 10], {"albums": []}))

    def test_reserve_setting_overrides_the_variable(self):
        variables = {"HIGHWATER_URL": "127.0.0.1:1", "HIGHWATER_RESERVE": "1m"}
        for setting, seconds in (({}, 60), ({"RESERVE": 900}, 900)):
            with mock.patch.dict(os.environ, variables), self.settings(HIGHWATER=setting):
                self.assertEqual(get_client().sequence("albums")._supply.reserve_seconds, seconds)

    def test_fake_cluster_replaces_the_client_during_an_override(self):
        for start in (1000, 2000):
            client = FakeCluster().client()
            self.addCleanup(client.close)
            client.create_sequence("albums", start=start)

            with self.settings(HIGHWATER={"CLIENT": client}):
                self.assertEqual(Album.objects.create().id, start)

    def test_bad_setting_is_reported_by_the_check_and_on_use(self):
        client = FakeCluster().client()
        for setting, check, text in [
            ("http://127.0.0.1:1", "E001", "must be a dict, not str"),
            ({"URL": "http://127.0.0.1:1"}, "E001", "unknown key 'URL': use NODES, DEADLINE"),
            ({"DEADLINE": "5"}, "E001", "['DEADLINE'] must be a number of seconds, not str"),
            ({"NODES": "127.0.0.1:1", "MAX_AGE": -1}, "W001", "max_age -1 is out of range"),
            ({"RESERVE": "15m"}, "E001", "['RESERVE'] must be a number of seconds, not str"),
            ({"NODES": "127.0.0.1:1", "RESERVE": 900, "MAX_AGE": 1}, "W001", "both reserve and max_age"),
            ({"NODES": [7101]}, "E001", "each a string"),
            ({"CLIENT": FakeCluster()}, "E001", "must be a highwater.Client, not FakeCluster"),
            ({"CLIENT": client, "DEADLINE": 1}, "E001", "has CLIENT and other keys"),
            ({"NODES": ["ftp://127.0.0.1:1"]}, "W001", "is not a valid node URL"),
            ({"NODES": "127.0.0.1:1", "RANGE_MIN": 9, "RANGE_MAX": 2}, "W001", "range_m"),
            ({"NODES": "127.0.0.1:1", "TOKEN_FILE": self.directory() / "absent"}, "W001", "absent"),
        ]:
            with self.subTest(text), self.settings(HIGHWATER=setting):
                (message,) = checks.run_checks(tags=["highwater"])
                self.assertEqual(message.id, f"highwater.{check}")
                self.assertIn(text, message.msg)
                self.assertRaisesMessage(ImproperlyConfigured, text, get_client)

    @isolate_apps("gallery")
    def test_bad_field_is_rejected(self):
        class Ticket(models.Model):
            number = IdField("tickets")

            class Meta:
                app_label = "gallery"

        self.assertEqual([message.id for message in Ticket.check()], ["highwater.E002"])
        self.assertRaisesMessage(ValueError, "not a valid sequence name", IdField, "my photos")
        self.assertRaisesMessage(TypeError, "does not accept default", IdField, "photos", default=1)

    def test_options_survive_deconstruction(self):
        for options in ({"primary_key": True}, {"unique": True, "null": True, "editable": True, "verbose_name": "no."}):
            expected = (None, "highwater.django.IdField", [], {"sequence": "photos", **options})
            self.assertEqual(IdField("photos", **options).clone().deconstruct(), expected)
