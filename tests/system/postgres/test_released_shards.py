"""Checks that the databases in tests/compat/VERSION/shards.tar.xz keep working with the current nodes and commands.

That release's `highwater postgres` set them up, as tests/compat/fixture_shards.py describes. The cases use only the
names in the manual. Add cases, but do not adapt one to a new script.

The dumps and the node's directory have fixed addresses, so run this file under `unshare --net`, with `lo` up.
"""

import psycopg
from buffers import insert
from released_buffers import FirstBufferedShards
from released_records import AddressedShards, RecordedShards
from released_shards import CHECK_FAILED, CONFLICT, adopt_location
from shards import value
from tools import release_files

# These shards have new tables, and the buffer of `carts` is stopped on the first.
BANDED_DUMPS = ["banded1.sql", "banded2.sql"]
LOWEST_BAND = 100_000


class BandedShards(AddressedShards):
    """Adds the cases for the bands and the stopped buffers that shards have since release 0.11.0."""

    def restore_banded_shards(self):
        shards = [self.restore(dump) for dump in BANDED_DUMPS]
        for shard, other in zip(shards, reversed(shards)):
            shard.run((self.files / "record-shard.sql").read_text(), "postgres")
            shard.edit_records(adopt_location)
            shard.record_addresses(other)
        return shards

    def test_new_tables_keep_their_bands(self):
        for upgrade in (self.keep, self.run_script):
            with self.subTest(upgrade.__name__):
                shards = self.restore_banded_shards()

                upgrade(*shards)

                for table in ("drafts", "wishes"):
                    for shard in shards:
                        shard.insert(table, 30)
                    ids = [id for shard in shards for id in shard.run(f"SELECT id FROM {table}")]
                    self.assert_distinct(ids)
                    self.assertGreater(min(ids), LOWEST_BAND)
                self.assertEqual([shard.insert("kinds") for shard in shards], [[11], [11]])

    def test_buffer_stays_stopped_until_the_recovery_which_keeps_the_bands(self):
        shards = self.restore_banded_shards()
        bands = [shard.run("SELECT highwater.band()") for shard in shards]
        for upgrade in (self.keep, self.run_script):
            upgrade(*shards)
            self.assert_fails_with("55000", shards[0], "INSERT INTO carts DEFAULT VALUES")
        problems = self.call("postgres", "check", *shards, code=CHECK_FAILED)["problems"]
        self.assertIn("convert --margin N", str(problems))
        self.call("postgres", "convert", *shards, "--yes", code=CONFLICT)

        self.convert(*shards, "--margin", 1_000_000)

        self.call("postgres", "check", *shards)
        for table in ("carts", "drafts", "wishes"):
            stored = [id for shard in shards for id in shard.run(f"SELECT id FROM {table}")]
            ids = [id for shard in shards for id in shard.insert(table, 30)]
            self.assert_distinct(stored + ids)
            self.assertGreater(min(ids), max(stored, default=0), table)
        self.assertEqual([shard.insert("kinds") for shard in shards], [[11], [11]])
        self.assertEqual([shard.run("SELECT highwater.band()") for shard in shards], bands)


class StartedShards(BandedShards):
    """Adds the cases for `currval(text)` and the native starts that shards have since release 0.12.0."""

    def test_currval_fails_for_a_buffered_key_and_works_for_a_local_one(self):
        for name, shard in self.shards.items():
            with self.subTest(name), shard.connect() as app:
                (photo,) = insert(app, 1)
                self.assertEqual(value(app, "SELECT lastval()"), photo)
                job = value(app, "INSERT INTO jobs DEFAULT VALUES RETURNING id")

                self.assertEqual(value(app, "SELECT currval(pg_get_serial_sequence('jobs', 'id'))"), job)
                with self.assertRaisesRegex(psycopg.Error, "the argument of currval is null"):
                    app.execute("SELECT currval(pg_get_serial_sequence('photos', 'id'))")

    def test_uninstall_drops_the_released_currval(self):
        shards = self.clone_shards()
        functions = "SELECT to_regprocedure('public.currval(text)') IS NOT NULL"
        self.assertEqual([shard.run(functions) for shard in shards], [[True], [True]])
        for shard in shards:
            shard.run("SET highwater.guard = off; DROP TABLE notes", "postgres")
        self.convert(*shards, "--native")

        self.highwater("postgres", "uninstall", *shards, "--yes")

        self.assertEqual([shard.run(functions) for shard in shards], [[False], [False]])

    def test_native_ranges_keep_their_starts(self):
        starts = "SELECT start_value FROM pg_sequences WHERE schemaname = 'public' ORDER BY sequencename"
        for upgrade in (self.keep, self.run_script, self.convert):
            with self.subTest(upgrade.__name__):
                shards = self.restore_native_shards()
                released = [shard.run(starts) for shard in shards]

                upgrade(*shards)

                self.assertEqual([shard.run(starts) for shard in shards], released)
                self.assertNotIn("START", str(self.call("postgres", "check", *shards)["warnings"]))
                for shard in shards:
                    self.assert_restarts_in_the_middle(shard)


class FirstCurrvalShards(StartedShards):
    """Adds the case for the `currval(text)` of release 0.12.0, which fails with another code."""

    def test_convert_reports_and_replaces_the_released_currval(self):
        shards = self.clone_shards()

        preview = self.call("postgres", "convert", *shards, "--dry-run")
        self.convert(*shards)

        self.assertIn({"kind": "install_function", "subject": "public.currval(text)"}, preview["other_changes"])
        self.assert_fails_with("22004", shards[0], "SELECT currval(pg_get_serial_sequence('photos', 'id'))")
        self.assertEqual(self.call("postgres", "convert", *shards, "--dry-run")["other_changes"], [])


class NullCodeShards(StartedShards):
    """Adds the case for the code with which `currval(text)` fails since release 0.13.0."""

    def test_currval_of_null_keeps_its_error_code(self):
        for name, shard in self.shards.items():
            with self.subTest(name):
                self.assert_fails_with("22004", shard, "SELECT currval(pg_get_serial_sequence('photos', 'id'))")


def cases_for(archive):
    release = archive.parent.name
    earlier = {
        "0.7.0": FirstBufferedShards,
        "0.8.0": RecordedShards,
        "0.9.0": AddressedShards,
        "0.10.0": AddressedShards,
        "0.10.1": AddressedShards,
        "0.11.0": BandedShards,
        "0.12.0": FirstCurrvalShards,
    }
    cases = earlier.get(release, NullCodeShards)
    return type(f"Release {release}", (cases,), {"ARCHIVE": archive})


def load_tests(loader, _tests, _pattern):
    """Runs the cases once for each release."""
    archives = release_files("shards.tar.xz")
    return loader.suiteClass(loader.loadTestsFromTestCase(cases_for(archive)) for archive in archives)
