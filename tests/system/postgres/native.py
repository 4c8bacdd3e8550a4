"""Creates and compares the shards for tests of native keys."""

from conversion import Conversion, Database

BOUNDS = "SELECT ARRAY[min_value, max_value] FROM pg_sequences WHERE sequencename = 'photos_id_seq'"


class Native(Conversion):
    def convert_natively(self, *arguments):
        return self.convert(*arguments, "--native")

    def assert_disjoint(self, *shards):
        ranges = sorted(shard.value(BOUNDS) for shard in shards)
        for (_, last), (first, _) in zip(ranges, ranges[1:]):
            self.assertLess(last, first)

    def copy(self, shard):
        copy = Database(self, "SELECT")
        self.server.run(f"DROP DATABASE {copy.name}")
        self.server.run(f"CREATE DATABASE {copy.name} TEMPLATE {shard.name} OWNER app")
        return copy
