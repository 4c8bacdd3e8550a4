"""Runs real frameworks with unchanged code on two shards, before and after `highwater postgres convert --native`."""

import json
import select
import socket
import socketserver
import sys
import threading

from conversion import CHECK_FAILED, Conversion, Database
from pages import section, span
from postgres import programs
from shard_pages import RUNBOOKS
from tools import run

# Each program gets the server's directory, the database, the table and an action. `insert` prints the ids of its new rows.
DOCTRINE = r"""<?php
require "Doctrine/ORM/autoload.php";
require "Symfony/Component/Cache/autoload.php";

use Doctrine\DBAL\DriverManager;
use Doctrine\ORM\{EntityManager, Mapping, ORMSetup, Tools\SchemaTool};

[, $host, $database, $table, $action] = $argv;
define("TABLE", $table);

#[Mapping\Entity, Mapping\Table(name: TABLE)]
class Photo {
    #[Mapping\Id, Mapping\Column, Mapping\GeneratedValue(strategy: "STRATEGY")]
    public ?int $id = null;
}

$settings = ORMSetup::createAttributeMetadataConfiguration([], isDevMode: true);
$address = ["driver" => "pdo_pgsql", "host" => $host, "dbname" => $database, "user" => "app"];
$manager = new EntityManager(DriverManager::getConnection($address, $settings), $settings);
$schema = new SchemaTool($manager);
$models = [$manager->getClassMetadata(Photo::class)];
if ($action == "create") {
    $schema->createSchema($models);
} elseif ($action == "compare") {
    echo implode("\n", $schema->getUpdateSchemaSql($models, true));
} else {
    $photos = [new Photo(), new Photo()];
    array_map($manager->persist(...), $photos);
    $manager->flush();
    echo implode(" ", array_column($photos, "id"));
}
"""
PDO = """<?php
[, $host, $database, $table, $action] = $argv;
$connection = new PDO("pgsql:host=$host;dbname=$database;user=app");
if ($action == "create") {
    $connection->exec("CREATE TABLE $table (id serial PRIMARY KEY)");
} else {
    $connection->exec("INSERT INTO $table DEFAULT VALUES");
    echo $connection->lastInsertId("{$table}_id_seq");
}
"""
SQLALCHEMY = """
import sys
from sqlalchemy import Integer, Sequence, Text, create_engine, orm

_, host, database, table, action = sys.argv

class Base(orm.DeclarativeBase):
    pass

class Photo(Base):
    __tablename__ = table
    id = orm.mapped_column(Integer, Sequence(f"{table}_numbers"), primary_key=True)
    title = orm.mapped_column(Text)

engine = create_engine(f"postgresql+psycopg://app@/{database}?host={host}")
if action == "create":
    Base.metadata.create_all(engine)
else:
    with orm.Session(engine) as session:
        photos = [Photo(title="first"), Photo(title="second")]
        session.add_all(photos)
        session.commit()
        print(*(photo.id for photo in photos))
"""
RAILS = """
require "active_record"
require "active_record/fixtures"
require "activerecord-import"

host, database, table, action = ARGV
ActiveRecord::Base.establish_connection(adapter: "postgresql", host: host, database: database, username: "app")
class Photo < ActiveRecord::Base; end
Photo.table_name = table
case action
when "create"
  ActiveRecord::Base.connection.create_table(table) { |t| t.text :title }
when "load"
  ActiveRecord::FixtureSet.create_fixtures(".", [table], table => Photo)
else
  photos = [Photo.new, Photo.new]
  Photo.import!(photos)
  puts photos.map(&:id), Photo.create!.id
end
"""
DJANGO = """
import sys
import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models

_, host, database, table, action = sys.argv
address = {"ENGINE": "django.db.backends.postgresql", "HOST": host, "NAME": database, "USER": "app"}
settings.configure(DATABASES={"default": address}, INSTALLED_APPS=["django.contrib.contenttypes"])
django.setup()

class Photo(models.Model):
    id = models.BigAutoField(primary_key=True)
    title = models.TextField()

    class Meta:
        app_label = "contenttypes"
        db_table = table

if action == "create":
    with connection.schema_editor() as editor:
        editor.create_model(Photo)
elif action == "insert":
    print(Photo.objects.create().id, Photo.objects.create().id)
else:
    if action == "load without reset":
        connection.ops.sequence_reset_sql = lambda *_: []
    call_command("loaddata", "rows.json")
"""
DJANGO_SITES = """
import sys
import django
from django.conf import settings
from django.core.management import call_command

_, host, database, _, action = sys.argv
address = {"ENGINE": "django.db.backends.postgresql", "HOST": host, "NAME": database, "USER": "app"}
settings.configure(DATABASES={"default": address}, INSTALLED_APPS=["django.contrib.sites"], SITE_ID=1)
django.setup()

if action == "create":
    call_command("migrate")
elif action == "flush":
    call_command("flush", interactive=False)
else:
    call_command("sqlsequencereset", "sites")
"""
JPA = """
import java.util.Map;
import java.util.stream.Stream;
import javax.persistence.*;

public class Application {
    @Entity(name = "Photo")
    @Table(name = "photos")
    public static class Photo {
        @Id
        @GeneratedValue(strategy = GenerationType.SEQUENCE, generator = "blocks")
        @SequenceGenerator(name = "blocks", sequenceName = "photos_seq", allocationSize = 50)
        long id;
    }

    public static void main(String[] arguments) {
        boolean creates = arguments[3].equals("create");
        var factory = Persistence.createEntityManagerFactory("shard", Map.of(
            "javax.persistence.jdbc.url", "jdbc:postgresql://127.0.0.1:PORT/" + arguments[1] + "?user=app",
            "eclipselink.ddl-generation", creates ? "create-tables" : "none"));
        var manager = factory.createEntityManager();
        var photos = Stream.generate(Photo::new).limit(creates ? 0 : 120).toList();
        manager.getTransaction().begin();
        photos.forEach(manager::persist);
        manager.getTransaction().commit();
        photos.forEach(photo -> System.out.println(photo.id));
        factory.close();
    }
}
"""
PERSISTENCE = """<persistence version="2.1" xmlns="http://xmlns.jcp.org/xml/ns/persistence">
  <persistence-unit name="shard">
    <class>Application$Photo</class>
    <properties>
      <property name="javax.persistence.jdbc.driver" value="org.postgresql.Driver"/>
      <property name="eclipselink.logging.level" value="SEVERE"/>
    </properties>
  </persistence-unit>
</persistence>
"""
JARS = ["eclipselink", "eclipselink-jpa-2.1-spec", "org.eclipse.persistence.jpa.jpql", "asm-all", "postgresql"]


class Framework(Conversion):
    def setUp(self):
        super().setUp()
        self.app = self.directory()
        self.shards = [Database(self, "SELECT"), Database(self, "SELECT")]

    def deploy(self, *command, source=None):
        """Lets the application create its schema on each shard. `source` is the text of the command's last word."""
        if source:
            (self.app / command[-1]).write_text(source)
        self.command = command
        for shard in self.shards:
            self.act(shard, "create")

    def act(self, shard, action):
        return run(*self.command, self.server.host, shard.name, self.table, action, cwd=self.app)

    def stored_ids(self, shard):
        return set(shard.value("SELECT coalesce(array_agg(id), '{}') FROM photos"))

    def insert(self, shard):
        """Returns the ids that the application reports, which must be those of the new rows."""
        before = self.stored_ids(shard)
        ids = [int(id) for id in self.act(shard, "insert").split()]
        self.assertCountEqual(ids, self.stored_ids(shard) - before)
        self.assertTrue(ids)
        return ids

    def assert_native_keys_are_distinct(self):
        self.convert(*self.shards, "--native")

        self.assert_shared(*(id for shard in self.shards for id in self.insert(shard)))
        self.check(*self.shards)

    def assert_conversion_ends_collisions(self):
        self.assertEqual(*map(self.insert, self.shards))
        self.assert_native_keys_are_distinct()

    def assert_native_repairs(self, error):
        self.convert(*self.shards)
        self.assertRaisesRegex(AssertionError, error, self.act, self.shards[0], "insert")
        self.assert_native_keys_are_distinct()


class Php(Framework):
    def deploy_doctrine(self, strategy):
        self.deploy("php", "application.php", source=DOCTRINE.replace("STRATEGY", strategy))

    def test_doctrine_sequence_gets_distinct_keys_and_its_migration_keeps_the_range(self):
        self.deploy_doctrine("SEQUENCE")
        self.assertEqual(self.act(self.shards[0], "compare"), "")
        self.assert_conversion_ends_collisions()

        # Doctrine notices the new minimum, but its statement sets only the increment.
        migration = self.act(self.shards[0], "compare")
        self.assertEqual(migration, f"ALTER SEQUENCE {self.sequence} INCREMENT BY 1")
        self.shards[0].run(migration)
        self.check(*self.shards)

    def test_doctrine_identity_gets_distinct_keys_and_needs_no_migration(self):
        self.deploy_doctrine("IDENTITY")
        self.assert_conversion_ends_collisions()
        self.assertEqual(self.act(self.shards[0], "compare"), "")

    def test_native_repairs_doctrine_identity_after_a_plain_conversion(self):
        self.deploy_doctrine("IDENTITY")
        self.assert_native_repairs(f'"{self.sequence}" does not exist')

    def test_last_insert_id_returns_distinct_keys(self):
        self.deploy("php", "application.php", source=PDO)
        self.assert_conversion_ends_collisions()


class SqlAlchemy(Framework):
    def test_sequence_of_an_integer_column_gets_distinct_keys(self):
        self.deploy(sys.executable, "application.py", source=SQLALCHEMY)
        self.assert_conversion_ends_collisions()


class Relay(socketserver.BaseRequestHandler):
    def handle(self):
        with socket.socket(socket.AF_UNIX) as target:
            target.connect(self.server.target)
            peers = {self.request: target, target: self.request}
            while True:
                for source in select.select(list(peers), [], [])[0]:
                    if not (data := source.recv(65536)):
                        return
                    peers[source].sendall(data)


class Jpa(Framework):
    def forward_port(self):
        """Returns a TCP port that leads to the server, because the JDBC driver cannot use a Unix socket."""
        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay)
        server.target = f"{self.server.host}/.s.PGSQL.5432"
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server.server_address[1]

    def test_blocks_of_50_get_distinct_keys(self):
        source = JPA.replace('"photos', f'"{self.table}').replace("PORT", str(self.forward_port()))
        (self.app / "Application.java").write_text(source)
        (self.app / "META-INF").mkdir()
        (self.app / "META-INF/persistence.xml").write_text(PERSISTENCE)
        classes = ":".join([".", *(f"/usr/share/java/{jar}.jar" for jar in JARS)])
        run("javac", "-proc:none", "-classpath", classes, "Application.java", cwd=self.app)
        self.deploy("java", "-XX:TieredStopAtLevel=1", "-classpath", classes, "Application")
        self.assertEqual(self.shards[0].value("SELECT array_agg(seqincrement) FROM pg_sequence"), [50])

        self.assert_conversion_ends_collisions()


class Loader(Framework):
    """A subclass defines `load`, which loads rows with given ids into a shard."""

    def assert_loads_without_bounds(self):
        """Loads a low id, the id that the lower range would supply next, and an id above both ranges."""
        self.convert(*self.shards, "--native")
        lower, higher = sorted(self.shards, key=self.insert)
        ids = [7, max(self.stored_ids(lower)) + 1, 5 * 10**12]
        self.assertRaisesRegex(AssertionError, "out of bounds", self.load, higher, ids)

        for shard in self.shards:
            shard.run("ALTER SEQUENCE photos_id_seq NO MINVALUE NO MAXVALUE")
        self.load(higher, ids)
        self.convert(*self.shards)

        self.check(*self.shards)
        self.assertLessEqual(set(ids), self.stored_ids(higher))
        self.assert_shared(*self.insert(lower), *self.insert(higher), above=max(ids))


class Rails(Loader):
    def setUp(self):
        super().setUp()
        self.deploy("ruby", "-W0", "application.rb", source=RAILS)

    def load(self, shard, ids):
        (self.app / f"{self.table}.yml").write_text("".join(f"row{id}:\n  id: {id}\n" for id in ids))
        self.act(shard, "load")

    def test_import_gets_distinct_keys_without_an_initializer(self):
        self.assert_conversion_ends_collisions()

    def test_native_repairs_import_after_a_plain_conversion(self):
        self.assert_native_repairs("NotNullViolation")

    def test_fixtures_load_without_the_bounds_and_new_ids_are_above_theirs(self):
        self.assert_loads_without_bounds()


class Django(Loader):
    def setUp(self):
        super().setUp()
        self.deploy(sys.executable, "application.py", source=DJANGO)

    def load(self, shard, ids, action="load"):
        rows = [{"model": "contenttypes.photo", "pk": id, "fields": {"title": "loaded"}} for id in ids]
        (self.app / "rows.json").write_text(json.dumps(rows))
        self.act(shard, action)

    def test_loaddata_works_without_the_bounds_and_new_ids_are_above_its_ids(self):
        self.assert_loads_without_bounds()

    def test_loaddata_without_its_reset_loads_low_ids_and_keeps_the_range(self):
        self.convert(*self.shards, "--native")
        shard = self.shards[0]
        self.assertRaisesRegex(AssertionError, "out of bounds", self.load, shard, [7])
        position = shard.value("SELECT nextval('photos_id_seq')")

        self.load(shard, [7], "load without reset")

        self.check(*self.shards)
        self.assertEqual(self.stored_ids(shard), {7})
        self.assertEqual(self.insert(shard), [position + 1, position + 2])

    def test_check_finds_a_loaded_id_that_another_shard_would_supply(self):
        self.convert(*self.shards, "--native")
        lower, higher = sorted(self.shards, key=self.insert)
        id = max(self.stored_ids(lower)) + 1

        # The shard's highest id is still in its own range, so the bounds do not stop the load.
        self.load(higher, [id])

        self.check(*self.shards, code=CHECK_FAILED)
        self.convert(*self.shards)
        self.assertNotIn(id, self.insert(lower))


class DjangoResets(Framework):
    """Follows the steps for fixtures with the commands that reset the sequence of `django_site`."""

    SITES = "SELECT coalesce(array_agg(id), '{}') FROM django_site"

    def setUp(self):
        super().setUp()
        self.deploy(sys.executable, "application.py", source=DJANGO_SITES)
        self.convert(*self.shards, "--native", "--prefix", f"{self.table}.")

    def copy(self):
        copy = Database(self, "SELECT")
        dump = self.app / "dump"
        run(programs() / "pg_dump", "-Fc", "-f", dump, self.shards[0].address())
        run(programs() / "pg_restore", "--exit-on-error", "-d", copy.address(), dump)
        return copy

    def remove_bounds(self, *databases):
        step = span(section(RUNBOOKS, "Load fixtures"), "ALTER SEQUENCE")
        for database in databases:
            database.run(step.replace("photos", "django_site"))

    def add_site(self, database):
        return database.value("INSERT INTO django_site (domain, name) VALUES (gen_random_uuid(), '') RETURNING id")

    def assert_works_after_the_steps(self, reset):
        shard = self.shards[0]
        copy = self.copy()
        for database in (shard, copy):
            self.assertRaisesRegex(AssertionError, "out of bounds", reset, database)
        earlier = self.add_site(self.shards[1])

        self.remove_bounds(*self.shards, copy)
        reset(shard)
        reset(copy)
        self.convert(*self.shards)

        self.check(*self.shards)
        self.assertEqual([shard.value(self.SITES), copy.value(self.SITES)], [[1], [1]])
        self.assert_shared(earlier, *map(self.add_site, self.shards))
        self.assertEqual(self.add_site(copy), 2)

    def test_flush(self):
        self.add_site(self.shards[0])
        self.assert_works_after_the_steps(lambda database: self.act(database, "flush"))

    def test_sqlsequencereset(self):
        def reset(database):
            run(programs() / "psql", "-X", "-v", "ON_ERROR_STOP=1", database.address("app"), input=self.act(database, "sql"))

        self.assert_works_after_the_steps(reset)
