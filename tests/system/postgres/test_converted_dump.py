"""Reads the output of the real pg_dump for a database whose column defaults lease from Highwater."""

import json
import subprocess
import time

from nodes import PROGRAM, Case
from postgres import Postgres, programs
from shards import ListeningCluster, install
from tools import run

# The clock alone covers an id from the past, and an import rejects one that is over a day ahead.
EVENT = ((int(time.time()) + 12 * 3600) * 1000 - 1288834974657) << 22
SCHEMA = f"""
    CREATE TABLE photos (title text, id bigint DEFAULT highwater.next_id('Photos'));
    INSERT INTO photos VALUES ('a', 17);
    CREATE SCHEMA north;
    CREATE TABLE north.photos (id numeric(15) DEFAULT highwater.next_id(sequence_name => 'Photos')::numeric(15));
    INSERT INTO north.photos VALUES (5007), (NULL);

    CREATE TABLE events (id bigint DEFAULT highwater.next_id('events')) PARTITION BY RANGE (id);
    CREATE TABLE all_events (id bigint);
    ALTER TABLE events ATTACH PARTITION all_events DEFAULT;
    INSERT INTO events VALUES ({EVENT});

    CREATE TABLE animals (id integer DEFAULT highwater.next_id('animals'));
    CREATE TABLE cats (name text) INHERITS (animals);
    INSERT INTO cats VALUES (30, 'a');

    CREATE FUNCTION highwater_nextval(text) RETURNS bigint RETURN 0;
    CREATE TABLE bills (id serial);
    ALTER TABLE bills ALTER id SET DEFAULT highwater_nextval('bills_id_seq');
    INSERT INTO bills VALUES (40);

    CREATE TABLE drafts (id bigint DEFAULT highwater.next_id('drafts'));

    CREATE SEQUENCE highwater."a ""b"".é's" CYCLE;
    CREATE TABLE highwater.hibernate_sequence AS SELECT 9 AS next_val;
    CREATE FUNCTION highwater.on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
    CREATE EVENT TRIGGER on_ddl ON ddl_command_end EXECUTE FUNCTION highwater.on_ddl()"""
STORED = {"Photos": 5007, "events": EVENT, "animals": 30, "bills_id_seq": 40}
FORMATS = [[], ["--inserts"], ["--column-inserts", "--quote-all-identifiers"], ["--clean", "--load-via-partition-root"]]


def positive(rows, field):
    return {row["sequence"]: int(row[field]) for row in rows if int(row[field]) > 0}


class ConvertedDump(Case):
    def setUp(self):
        self.home = self.directory()
        self.cluster = ListeningCluster(self, size=1)
        self.cluster.cli("sequence", "create", "Photos", "--start", 7, "--increment", 10)
        self.cluster.cli("sequence", "create", "events", "--time", "snowflake")
        self.shard = Postgres(self)
        install(self.shard)
        self.shard.run(SCHEMA)

    def dump(self, *options):
        file = self.home / "dump.sql"
        run(programs() / "pg_dump", "--file", file, *options, self.shard.address())
        return file

    def highwater(self, *arguments, code=0):
        done = subprocess.run([*PROGRAM, *map(str, arguments)], capture_output=True, text=True)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done

    def sequence(self, *arguments, code=0):
        connection = ["--url", self.cluster.members[0].url, "--token-file", self.cluster.admin_token()]
        return self.highwater("sequence", *arguments, *connection, code=code)

    def test_check_and_restore_find_the_stored_ids_in_each_format(self):
        backup = self.home / "old.backup"
        self.cluster.cli("backup", backup)
        restore = ["restore", backup, "--data-dir", self.home / "restored", "--advance-by", 100, "--dry-run", "--json"]
        for options in FORMATS:
            with self.subTest(options):
                dump = self.dump(*options)

                check = json.loads(self.sequence("check", dump, "--json", code=10).stdout)
                preview = json.loads(self.highwater(*restore, "--floors", dump).stdout)

                self.assertEqual(positive(check["findings"], "at_least"), STORED)
                self.assertEqual(positive(preview["floors"], "value"), STORED)

    def test_import_raises_the_marks_and_keeps_the_settings(self):
        dump = self.dump()

        imported = self.sequence("import", dump)

        self.assertEqual({name: self.cluster.mark(name) for name in STORED}, STORED)
        self.assertEqual(self.cluster.cli("next", "Photos", 2), "5017\n5027\n")
        self.assertIn("only the stored ids of Photos, animals, bills_id_seq, events,", imported.stderr)
        self.assertIn("no ids of drafts,", imported.stderr)
        self.assertNotIn("also appears", imported.stderr)
        self.assertRegex(self.sequence("check", dump, code=10).stdout, "drafts .* no such sequence")
        self.sequence("create", "drafts")
        self.sequence("check", dump)

    def test_data_only_dump_reports_that_it_lacks_the_defaults(self):
        self.sequence("create", "bills_id_seq")
        self.assertIn("highwater.next_id", self.sequence("import", self.dump("--data-only")).stderr)
        self.shard.run("DROP TABLE bills")
        self.assertIn("highwater.next_id", self.sequence("check", self.dump("--data-only"), code=2).stderr)
