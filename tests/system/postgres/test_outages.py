"""Tests the buffers of clients/postgres/highwater.sql while nodes are down, frozen, slow or old."""

import select
import signal
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress

from buffers import MAX_AGE, ConvertedShard, Load, restart_nodes
from nodes import PATIENCE, wait_until
from psycopg import errors
from shards import take, value

# A review after a few hundred ids then asks for far more ids than the buffer has.
LONG_RESERVE = {"reserve_ms": 3_600_000}


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards connections to a listener, and can hold back the responses to refills."""

    daemon_threads = True

    def __init__(self, case, node_port):
        super().__init__(("127.0.0.1", 0), None)
        self.node_port = node_port
        self.port = self.server_address[1]
        self.refills = 0
        self.is_open = threading.Event()
        self.is_open.set()
        threading.Thread(target=self.serve_forever, args=[0.01]).start()
        case.addCleanup(self.server_close)
        case.addCleanup(self.shutdown)

    @contextmanager
    def holding_responses(self):
        self.refills = 0
        self.is_open.clear()
        try:
            yield
        finally:
            self.is_open.set()

    def finish_request(self, shard, _address):
        request = b""
        with suppress(ConnectionError), socket.create_connection(("127.0.0.1", self.node_port)) as node:
            while True:
                source = select.select([shard, node], [], [])[0][0]
                data = source.recv(65536)
                if not data:
                    return
                if source is shard:
                    request = data
                    node.sendall(request)
                    continue
                if b"highwater_refill" in request:
                    self.refills += 1
                    self.is_open.wait()
                shard.sendall(data)


class OneNode(ConvertedShard):
    def use_proxy(self):
        proxy = Proxy(self, self.cluster.ports[0])
        self.use_ports([proxy.port])
        return proxy

    def test_reserve_serves_new_connections_and_then_inserts_fail_with_the_cause_and_recover(self):
        self.create()
        ids = self.take(500)
        self.addCleanup(restart_nodes, self.cluster)
        self.cluster.members[0].kill()

        for _ in range(3):
            self.skip_to_review()
            ids += self.take_on_new_connection(10)
        ids += self.take(self.ids_left())
        self.assertIn("ids are left in the reserve", self.shard.log.read_text())
        for _ in range(2):
            with self.assertRaisesRegex(errors.SystemError, "Connection refused"):
                self.take()

        restart_nodes(self.cluster)
        wait_until(lambda: value(self.admin, "SELECT highwater.age_ms('highwater.gave_up_ms') > 1000"))
        self.assert_ascending(ids + self.take())

    def test_invalid_token_fails_with_the_cause(self):
        self.create()
        self.use_token("invalid")

        for _ in range(2):
            with self.assertRaisesRegex(errors.SystemError, "unauthenticated"):
                self.take()

    def test_retired_sequence_does_not_affect_another(self):
        self.create()
        self.cluster.cli("sequence", "retire", self.name)
        self.admin.execute("CALL highwater.discard()")

        self.assertRaises(errors.UndefinedTable, self.take)

        self.assertEqual(len(take(self.app, "photos_id_seq")), 1)

    def test_slow_refill_of_a_reserve_holds_up_only_its_caller(self):
        self.create()
        ids = self.take(500)
        proxy = self.use_proxy()

        with proxy.holding_responses():
            self.skip_to_review()
            dialer = self.pool.submit(self.take_on_new_connection)
            wait_until(lambda: proxy.refills)
            self.skip_to_review()
            ids += self.take(10)
            self.assertEqual(proxy.refills, 1)

        self.assert_distinct(ids + dialer.result())

    def test_refill_waits_for_that_of_another_table(self):
        self.create(mode=LONG_RESERVE)
        self.take(500)
        first = self.name
        self.name = "second"
        self.create(mode=LONG_RESERVE)
        self.take(500)
        proxy = self.use_proxy()
        left = self.ids_left()

        with proxy.holding_responses():
            self.skip_to_review(first)
            self.skip_to_review()
            dialer = self.pool.submit(take, self.connect(), first)
            wait_until(lambda: proxy.refills)
            second = self.pool.submit(self.take)
            waits = f"SELECT wait_event = 'PgSleep' FROM pg_stat_activity WHERE pid = {self.app.info.backend_pid}"
            wait_until(lambda: second.done() or value(self.admin, waits))
        dialer.result()
        second.result()

        self.assertGreater(self.ids_left(), left)

    def test_next_insert_repeats_a_refill_that_lost_its_lock(self):
        self.create(mode=LONG_RESERVE)
        self.take(500)
        left = self.ids_left()
        self.app.execute("SET statement_timeout = '2s'")

        with self.admin.transaction():
            self.admin.execute("SELECT pg_advisory_xact_lock(hashtextextended('highwater refill', 0))")
            self.skip_to_review()
            self.take()
        self.assertEqual(self.ids_left(), left - 1)
        self.take()

        self.assertGreater(self.ids_left(), left)

    def test_node_that_held_up_a_terminated_session_is_left(self):
        self.create()
        frozen = Proxy(self, self.cluster.ports[0])
        self.addCleanup(self.shard.run, "ALTER SERVER highwater OPTIONS (SET host '127.0.0.1')")
        self.shard.run("ALTER SERVER highwater OPTIONS (SET host '127.0.0.1,127.0.0.1')")
        self.use_ports([frozen.port, *self.cluster.ports])

        with frozen.holding_responses():
            dialer = self.pool.submit(self.take)
            wait_until(lambda: frozen.refills)
            self.admin.execute("SELECT pg_terminate_backend(%s)", [self.app.info.backend_pid])
            self.assertRaises(errors.AdminShutdown, dialer.result)
            self.admin.execute("SELECT pg_sleep(2)")  # The time after which an attempt has stalled.

            self.take_on_new_connection()

            self.assertEqual(frozen.refills, 1)

    def test_refill_of_a_reserve_ends_before_the_statement_timeout(self):
        self.create()
        self.take(500)
        self.app.execute("SET statement_timeout = '3s'")

        with self.use_proxy().holding_responses():
            self.skip_to_review()
            self.assertEqual(self.take(), [501])

    def test_statement_refills_the_reserve_in_a_message_that_is_older_than_the_timeout(self):
        self.create(mode=LONG_RESERVE)
        self.take(500)
        left = self.ids_left()
        self.app.execute("SET statement_timeout = '4s'")
        self.skip_to_review()

        self.app.execute(f"{'SELECT pg_sleep(1);' * 4} SELECT highwater.next_id('{self.name}')")

        self.assertGreater(self.ids_left(), left)

    def test_refill_without_enough_time_is_postponed_and_blames_no_node(self):
        self.create(mode=LONG_RESERVE)
        self.take(500)
        left = self.ids_left()
        estimate = value(self.admin, "SELECT pg_get_functiondef('highwater.statement_left_ms'::regproc)")
        self.addCleanup(self.admin.execute, estimate)
        self.admin.execute("CREATE OR REPLACE FUNCTION highwater.statement_left_ms() RETURNS bigint RETURN 1")
        self.app.execute("SET statement_timeout = '1min'")
        self.skip_to_review()

        with self.use_proxy().holding_responses():
            self.take()

        self.assertEqual(self.ids_left(), left - 1)
        self.assertFalse(value(self.admin, "SELECT highwater.is_failing()"))

    def test_callers_wait_for_a_slow_response_despite_an_earlier_failure(self):
        self.create(mode=MAX_AGE)
        self.admin.execute("""
            SELECT setval(register, highwater.clock_ms() - 60000)
            FROM unnest('{highwater.failing_since_ms, highwater.failed_ms}'::regclass[]) AS register""")
        proxy = self.use_proxy()

        with proxy.holding_responses():
            callers = [self.pool.submit(self.take_on_new_connection) for _ in range(3)]
            wait_until(lambda: proxy.refills)
            # A waiting caller records the stall.
            wait_until(lambda: value(self.admin, "SELECT highwater.age_ms('highwater.failed_ms') < 60000"))

        self.assert_distinct([id for caller in callers for id in caller.result()])

    def test_lease_from_before_a_discard_is_dropped(self):
        self.create()
        proxy = self.use_proxy()

        with proxy.holding_responses():
            dialer = self.pool.submit(self.take)
            wait_until(lambda: proxy.refills)
            self.cluster.cli("sequence", "advance", self.name, 1_000_000)
            self.admin.execute("CALL highwater.discard()")
            self.admin.execute("SELECT highwater.review(%s, false)", [self.name])

        self.assertGreater(dialer.result()[0], 1_000_000)

    def test_cancelled_refill_leaves_no_lock_and_no_link(self):
        self.create()
        proxy = self.use_proxy()

        with proxy.holding_responses():
            dialer = self.pool.submit(self.take)
            wait_until(lambda: proxy.refills)
            self.app.cancel()
            self.assertRaises(errors.QueryCanceled, dialer.result)

        self.assertIsNone(value(self.app, "SELECT dblink_get_connections()"))
        with self.app.transaction():
            self.take()
            self.assertEqual(value(self.app, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"), 0)


class ThreeNodes(ConvertedShard):
    NODES = 3

    def test_frozen_node_holds_up_only_its_dialer(self):
        self.create()
        leader = self.cluster.leader()
        members = sorted(self.cluster.members, key=lambda member: member is leader)
        self.use_ports([self.cluster.ports[member.number - 1] for member in members])
        self.admin.execute("SELECT setval('highwater.dialed_ms', 0)")

        members[0].process.send_signal(signal.SIGSTOP)
        try:
            dialer = self.pool.submit(self.take)
            wait_until(lambda: value(self.admin, "SELECT last_value FROM highwater.dialed_ms"))
            others = [self.pool.submit(self.take_on_new_connection, 2_000) for _ in range(3)]
            ids = [id for other in others for id in other.result(PATIENCE)]
        finally:
            members[0].process.send_signal(signal.SIGCONT)

        self.assert_distinct(ids + dialer.result())

    def test_reserve_outlasts_a_lost_quorum_and_then_few_callers_wait(self):
        self.create()
        ids = self.take(500)
        self.app.execute("SET statement_timeout = '5s'")
        self.addCleanup(restart_nodes, self.cluster)
        for member in self.cluster.members[1:]:
            member.kill()

        self.skip_to_review()
        ids += self.take()
        ids += self.take_on_new_connection(self.ids_left())

        self.assert_ascending(ids)
        self.admin.execute("CALL highwater.discard()")
        address = f"{self.shard.address('app')} options=-cstatement_timeout=5s"
        with Load([address] * 4, [], (errors.SystemError, errors.QueryCanceled)) as load:
            # Callers that each waited for a node could not fail this often.
            wait_until(lambda: load.errors.count("58000") > 50)
            restart_nodes(self.cluster)
            load.wait_for_ids(1)

    def test_leader_kills_fail_no_insert_with_a_maximum_age(self):
        self.cluster.convert(self.shard.address(), "--max-age", "1s")
        ids = []

        with Load([self.shard.address("app")] * 4, ids, sizes=[1, 5]) as load:
            load.wait_for_ids(100)
            for _ in range(2):
                self.cluster.kill_leader()
                load.wait_for_ids(100)

        self.assert_distinct(ids)
