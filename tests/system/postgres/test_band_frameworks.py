"""Lets real frameworks create and fill a table on converted shards, and then insert before `convert` has run."""

import sys

import test_shard_models as models
from test_bands import TRIGGERS, Shards
from tools import run

DJANGO = """
import sys
import django
from django.conf import settings
from django.core.management import call_command

_, host, database, action = sys.argv
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "HOST": host, "NAME": database, "USER": "app"}},
    INSTALLED_APPS=[f"django.contrib.{each}" for each in ("contenttypes", "auth", "sites", "redirects")],
    SITE_ID=1,
)
django.setup()
from django.contrib.redirects.models import Redirect
from django.contrib.sites.models import Site

if action == "insert":
    print(Redirect.objects.create(site=Site.objects.get_current(), old_path=str(Redirect.objects.count())).id)
elif action == "loaddata":
    call_command(action, "rows.json", verbosity=0)
elif action == "sqlsequencereset":
    call_command(action, "redirects")
else:
    call_command(action, interactive=False, verbosity=0)
"""
DJANGO_ROWS = '[{"model": "redirects.redirect", "pk": 7, "fields": {"site": 1, "old_path": "loaded"}}]'
ALEMBIC = """
import sys
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

_, host, database = sys.argv
with sa.create_engine(f"postgresql+psycopg://app@/{database}?host={host}").begin() as connection:
    op = Operations(MigrationContext.configure(connection))
    kinds = op.create_table("kinds", sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.Text))
    op.bulk_insert(kinds, [{"name": "first"}])
    op.create_table("notes", sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("kind", sa.Integer, sa.ForeignKey("kinds.id"), server_default="1"))
"""
RAILS_MIGRATION = """
class Note < ActiveRecord::Base; end
ActiveRecord::Schema.define { create_table(:notes) }
print Note.create!.id
"""
RAILS_INSERT = "class Note < ActiveRecord::Base; end; print Note.create!.id"


class Migrations(Shards):
    def setUp(self):
        super().setUp()
        self.shards = self.convert_shards()
        self.app = self.directory()

    def tearDown(self):
        self.convert(*self.shards, "--prefix", f"{self.table}.")
        self.check(*self.shards)
        self.assertEqual([shard.value(TRIGGERS) for shard in self.shards], [0, 0])

    def test_django_keeps_its_site_through_migrate_loaddata_and_flush(self):
        (self.app / "rows.json").write_text(DJANGO_ROWS)

        def manage(shard, action):
            return run(sys.executable, "-c", DJANGO, self.server.host, shard.name, action, cwd=self.app)

        for shard in self.shards:
            for action in "migrate", "loaddata", "flush":
                manage(shard, action)
                self.assert_in_band(shard, manage(shard, "insert"))

    def test_alembic_refers_to_its_seeded_row(self):
        for shard in self.shards:
            run(sys.executable, "-c", ALEMBIC, self.server.host, shard.name)

            self.assert_in_band(shard, shard.insert("notes"))

    def test_rails_seeds_the_id_1(self):
        def ruby(shard, code):
            return run("ruby", "-W0", "-e", models.RAILS_APPLICATION + code, self.server.host, shard.name, cwd=self.app)

        for shard in self.shards:
            self.assertEqual(ruby(shard, RAILS_MIGRATION).splitlines()[-1], "1")

            self.assert_in_band(shard, ruby(shard, RAILS_INSERT))
