"""Tests that no copy of a database uses the ids in its source's buffer."""

from buffers import PHOTOS, SEQUENCE, IdCase, Load, connect, insert, restart_nodes, start_server
from nodes import wait_until
from orm_support import class_scope
from postgres import Postgres, programs, unprivileged
from psycopg import OperationalError
from shards import ListeningCluster, install, take
from tools import run

# A crash then loses the WAL of open transactions.
SETTINGS = ["wal_writer_delay=10s", "autovacuum=off"]


def shop(server, user="app"):
    return server.address(user, "shop")


def start_shop(case):
    server = start_server(case, SETTINGS)
    server.run("CREATE DATABASE shop")
    with connect(shop(server, "postgres")) as admin:
        admin.execute(PHOTOS)
    return server


class Source(IdCase):
    """Copies the database `shop`. Each method takes ids that its copy has not seen, and returns the copy's address."""

    @classmethod
    def setUpClass(cls):
        owner = class_scope(cls)
        cls.cluster = ListeningCluster(owner, size=1)
        cls.source = start_shop(owner)
        cls.cluster.convert(shop(cls.source, "postgres"), "--reserve", "1m")

    def setUp(self):
        self.ids = []

    def use(self, address):
        with connect(address) as connection:
            self.ids += insert(connection, 100)

    def crash(self):
        connection = connect(shop(self.source))
        self.addCleanup(connection.close)
        connection.execute("BEGIN")
        self.ids += take(connection, SEQUENCE, 200)
        self.source.crash()
        return shop(self.source)

    def promote_replica(self):
        replica = Postgres(self, primary=self.source)
        replica.run("SELECT pg_promote()")
        self.use(shop(self.source))
        return shop(replica)

    def copy_stopped_server(self, *command):
        """Runs a command in the directory of a new server while both are stopped, which preserves the statistics."""
        copy = Postgres(self)
        copy.stop()
        self.source.stop()
        try:
            run(*unprivileged(copy.home), *command, cwd=copy.home)
        finally:
            self.source.start()
        copy.start()
        self.use(shop(self.source))
        return shop(copy)

    def clone_files(self):
        return self.copy_stopped_server("sh", "-c", 'rm -r data && cp -a "$0" data', self.source.home / "data")

    def upgrade(self):
        directories = ["-b", programs(), "-B", programs(), "-d", self.source.home / "data", "-D", "data"]
        return self.copy_stopped_server(programs() / "pg_upgrade", "--no-sync", "-U", "postgres", *directories)

    def copy_template(self, name="copied"):
        self.source.run(f"CREATE DATABASE {name} TEMPLATE shop")
        self.use(shop(self.source))
        return self.source.address("app", name)

    def rename_template_over_source(self):
        self.copy_template("renamed")
        self.source.run("DROP DATABASE shop")
        self.source.run("ALTER DATABASE renamed RENAME TO shop")
        return shop(self.source)

    def restore(self, server, *options):
        dump = self.directory() / "dump"
        run(programs() / "pg_dump", "--format=custom", "--file", dump, shop(self.source, "postgres"))
        self.use(shop(self.source))
        run(programs() / "pg_restore", "--exit-on-error", *options, "--dbname", shop(server, "postgres"), dump)
        return shop(server)

    def restore_elsewhere(self):
        server = start_server(self)
        server.run("CREATE DATABASE shop")
        return self.restore(server)

    def restore_in_place(self):
        return self.restore(self.source, "--clean")


class Copies(Source):
    def assert_leases_its_own_ids(self, copy):
        self.use(shop(self.source))

        self.use(copy())

        self.assert_distinct(self.ids)

    def test_crashed_server_leases_new_ids(self):
        self.assert_leases_its_own_ids(self.crash)

    def test_promoted_replica_leases_its_own_ids(self):
        self.assert_leases_its_own_ids(self.promote_replica)

    def test_clone_of_the_files_leases_its_own_ids(self):
        self.assert_leases_its_own_ids(self.clone_files)

    def test_template_copy_leases_its_own_ids(self):
        self.assert_leases_its_own_ids(self.copy_template)

    def test_template_copy_under_the_name_of_its_source_leases_new_ids(self):
        self.assert_leases_its_own_ids(self.rename_template_over_source)

    def test_dump_that_is_restored_in_place_leases_new_ids(self):
        self.assert_leases_its_own_ids(self.restore_in_place)

    def test_replica_from_before_the_installation_leases_after_its_promotion(self):
        replica = Postgres(self, primary=self.source)
        install(self.source)
        self.source.run(self.cluster.foreign_server(self.cluster.token("replica")))
        wait_until(lambda: replica.run("SELECT srvname FROM pg_foreign_server"))

        replica.run("SELECT pg_promote()")

        with replica.connect("app") as app:
            self.assert_ascending(take(app, SEQUENCE, 3))


class UnderLoad(Source):
    def cancel_statements(self, load):
        def has_cancelled_many():
            self.source.run("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")
            return load.errors.count("57014") > 100

        wait_until(has_cancelled_many)

    def interrupt_cluster(self, load):
        self.cluster.members[0].kill()
        wait_until(lambda: "58000" in load.errors)
        restart_nodes(self.cluster)

    def test_no_id_repeats_through_cancels_crashes_outages_and_copies(self):
        second = start_shop(self)
        self.cluster.convert(shop(self.source, "postgres"), shop(second, "postgres"), "--reserve", "1m")
        # Small ranges make refills frequent.
        self.cluster.cli("sequence", "alter", SEQUENCE, "--max-lease", 500)
        writers = [shop(self.source), shop(second)] * 3

        for copy in [
            self.crash,
            self.promote_replica,
            self.clone_files,
            self.copy_template,
            self.rename_template_over_source,
            self.restore_elsewhere,
            self.restore_in_place,
            self.upgrade,
        ]:
            self.use(shop(self.source))
            with Load([*writers, copy()], self.ids) as load:
                load.wait_for_ids(4_000)
            self.assert_distinct(self.ids)

        for fault in [self.cancel_statements, lambda _: second.crash(), self.interrupt_cluster] * 2:
            with Load(writers, self.ids, OperationalError) as load:
                load.wait_for_ids(4_000)
                fault(load)
                load.wait_for_ids(4_000)

        self.assert_distinct(self.ids)
        self.assertGreaterEqual(len(self.ids), 500_000)
