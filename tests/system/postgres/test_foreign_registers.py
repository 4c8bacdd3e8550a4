"""Tests that a shard takes no id from the registers of another, as a data-only restore writes them."""

from itertools import combinations, permutations

from buffers import PHOTOS, REGISTERS, SEQUENCE, IdCase, Load, connect, insert, start_server
from postgres import programs
from shards import ListeningCluster, value
from tools import run


class TwoShards(IdCase):
    """The target is a copy of the source, so even the numbers of their registers' files are equal."""

    def setUp(self):
        self.cluster = ListeningCluster(self, size=1)
        self.server = start_server(self)
        self.server.run("CREATE DATABASE source")
        with self.server.connect(database="source") as admin:
            admin.execute(PHOTOS.replace(" PRIMARY KEY", ""))
        self.cluster.convert(self.server.address(database="source"))
        # The ranges of the two shards are then small, and directly follow each other.
        self.cluster.cli("sequence", "alter", SEQUENCE, "--max-lease", 40)
        self.cluster.postgres("discard", self.server.address(database="source"))
        self.server.run("CREATE DATABASE target TEMPLATE source")
        self.source = self.enterContext(connect(self.server.address(database="source")))
        self.target = self.enterContext(connect(self.server.address(database="target")))
        self.names = [value(self.source, f"SELECT highwater.register_name('{SEQUENCE}', '{each}')") for each in REGISTERS]
        self.ids = []

    def read_source(self):
        """Returns the statements that a dump has for the registers. The source then uses the ids in them."""
        self.ids += insert(self.source)
        values = [value(self.source, f"SELECT last_value FROM {name}") for name in self.names]
        self.ids += insert(self.source, 80)
        return [f"SELECT setval('{name}', {each})" for name, each in zip(self.names, values)]

    def writers(self):
        return Load([self.server.address("app", "target")] * 2, self.ids, sizes=(1, 2))


class Restores(TwoShards):
    def test_no_subset_of_the_registers_supplies_an_id(self):
        for size in range(1, len(REGISTERS) + 1):
            for subset in combinations(self.read_source(), size):
                self.ids += insert(self.target)
                self.target.execute(";".join(subset))
                self.ids += insert(self.target, 3)

        self.assert_distinct(self.ids)

    def test_rows_move_into_a_shard_during_its_inserts(self):
        dump = self.directory() / "rows.sql"
        with self.writers() as load:
            for _ in range(3):
                self.ids += insert(self.source)
                run(programs() / "pg_dump", "--data-only", "--file", dump, self.server.address(database="source"))
                self.ids += insert(self.source, 80)
                run(programs() / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", dump, self.server.address(database="target"))
                load.wait_for_ids(20)

        self.assert_distinct(self.ids)


class EveryOrder(TwoShards):
    def test_no_order_of_the_registers_repeats_an_id_during_inserts(self):
        with self.writers() as load:
            for number, order in enumerate(permutations(range(len(REGISTERS)))):
                if number % 20 == 0:
                    statements = self.read_source()
                    load.wait_for_ids(1)
                for position in order:
                    self.target.execute(statements[position])
                self.ids += insert(self.target)

        self.assert_distinct(self.ids)
