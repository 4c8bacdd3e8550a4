"""Runs the recipe for an AUTO_INCREMENT column in docs/guide/migrate.md while writers insert rows."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pymysql
from nodes import wait_until
from recipe import (
    BANDS,
    BEGIN,
    BOTH,
    CHECK,
    FINISH,
    PREVIEW,
    REJECT,
    RETIRE,
    Shards,
    edit,
)

# The client's errors for a server that cannot be reached or has closed the connection.
DISCONNECTED = {2003, 2006, 2013}


class Writer:
    """Inserts rows until it is stopped. It lets the shard generate the ids until it is given a sequence."""

    def __init__(self, pool, shard):
        self.shard = shard
        self.sequence = None
        self.ids = []
        self.disconnections = 0
        self.stopped = threading.Event()
        self.result = pool.submit(self.run)

    def run(self):
        while not self.stopped.is_set():
            try:
                self.insert_rows()
            except pymysql.OperationalError as error:
                if error.args[0] not in DISCONNECTED:
                    raise
                self.disconnections += 1
                wait_until(lambda: self.shard.is_running or self.stopped.is_set())

    def insert_rows(self):
        with self.shard.connect() as connection, connection.cursor() as cursor:
            while not self.stopped.is_set():
                key = self.sequence.next_id() if self.sequence else None
                cursor.execute("INSERT INTO comments (id) VALUES (%s)", (key,))
                self.ids.append(key or cursor.lastrowid)

    def wait_for_rows(self):
        wanted = len(self.ids) + 20
        wait_until(lambda: len(self.ids) >= wanted or self.result.done() and self.result.result())


class UnderLoad(Shards):
    def test_writers_move_through_slips_and_a_crash_without_a_failed_insert_or_a_repeat(self):
        pool = self.enterContext(ThreadPoolExecutor(4))
        # The second shard stays without a row until it has its band.
        writers = [Writer(pool, self.shards[0]) for _ in range(2)]
        self.addCleanup(lambda: [writer.stopped.set() for writer in writers])

        def wait_for_rows():
            for writer in writers:
                writer.wait_for_rows()

        def move(writer):
            writer.sequence = self.node.client(self.node.admin_token).sequence("comments")
            wait_for_rows()

        # The counters that the preview has read become stale.
        self.follow(PREVIEW)
        wait_for_rows()
        # A shard is left out.
        self.assert_fails(edit(BEGIN, BOTH, "shard2/blog"), "list every shard")
        self.assert_nothing_changed()
        # The step fails on one shard, and is repeated for that shard alone.
        with self.open_transaction(1):
            self.assert_fails(BEGIN[0], "Lock wait timeout")
        self.shell("highwater next comments", succeeds=False)
        self.assert_fails(edit(BEGIN, "--shards 2 comments shard1/blog", "--shards 1 comments"), "list every shard")
        # The width changes after the first shard has its band.
        self.assert_fails(f"{BEGIN[0]} --band-size 20000000", "cannot change")
        self.follow(BEGIN)

        writers += [Writer(pool, self.shards[1]) for _ in range(2)]
        move(writers[0])
        move(writers[2])
        self.shards[1].kill()
        self.shards[1].start()
        wait_for_rows()
        self.follow(CHECK)
        move(writers[1])
        move(writers[3])
        self.follow(REJECT, FINISH)
        wait_until(lambda: all(writer.ids[-1] > BANDS[-1][-1] or writer.result.done() for writer in writers))
        self.follow(RETIRE)
        wait_for_rows()
        for writer in writers:
            writer.stopped.set()
            writer.result.result()

        ids = [1, 5000, *(key for writer in writers for key in writer.ids)]
        stored = [key for shard in self.shards for key in shard.run("SELECT id FROM comments")]
        self.assertEqual(len(set(ids)), len(ids))
        self.assertEqual(len(set(stored)), len(stored))
        self.assertEqual(set(ids) - set(stored), {5000})
        self.assertEqual([writer.disconnections > 0 for writer in writers], [False, False, True, True])
        for band in BANDS[:2]:
            self.assertIn(band[0], ids)
