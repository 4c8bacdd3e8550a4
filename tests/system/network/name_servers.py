"""Runs the two name servers of a trial, and injects the faults of DNS."""

from __future__ import annotations

import socket
import struct
import threading
import time
from collections.abc import Sequence

from faults import DnsFailure, Fault, OccasionalQueryLoss, dns_failures, nodes_with
from tolerance import QUERY_LOSS_SECONDS
from topology import NAME_SERVERS, address, host_name

# The time that the C library waits for one name server, by default.
RESOLVER_TIMEOUT = 5
SLOW_RESPONSE_SECONDS = 2

# The format is that of RFC 1035, section 4.1.
HEADER = struct.Struct("!6H")
RECURSIVE_RESPONSE = 0x8180
NOERROR = 0
SERVFAIL = 2
NXDOMAIN = 3
TYPE_A = 1
CLASS_IN = 1
POINTER_TO_QUESTION = 0xC000 | HEADER.size
TTL_SECONDS = 5


class Query:
    def __init__(self, packet: bytes) -> None:
        self.id = HEADER.unpack_from(packet)[0]
        labels = []
        offset = HEADER.size
        while length := packet[offset]:
            labels.append(packet[offset + 1 : offset + 1 + length].decode())
            offset += 1 + length
        self.name = ".".join(labels).lower()
        self.type = struct.unpack_from("!H", packet, offset + 1)[0]
        self.question = packet[HEADER.size : offset + 5]

    def response(self, code: int, addresses: Sequence[str] = ()) -> bytes:
        header = HEADER.pack(self.id, RECURSIVE_RESPONSE | code, 1, len(addresses), 0, 0)
        record = struct.pack("!HHHIH", POINTER_TO_QUESTION, TYPE_A, CLASS_IN, TTL_SECONDS, 4)
        return header + self.question + b"".join(record + socket.inet_aton(each) for each in addresses)


class NameServers:
    def __init__(self, nodes: Sequence[int]) -> None:
        self.nodes = nodes
        self.zone = {host_name(node): address(node) for node in nodes}
        # The failures by the address of the node that sends the query.
        self.failures: dict[str, set[DnsFailure]] = {}
        # The addresses of the nodes that lose a query occasionally.
        self.losing: set[str] = set()
        # The time of the latest such loss, by address.
        self.lost_at: dict[str, float] = {}
        for server in NAME_SERVERS:
            listener = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            listener.bind((server, 53))
            threading.Thread(target=self.serve, args=[server, listener], daemon=True).start()

    def apply(self, faults: Sequence[Fault]) -> None:
        """Replaces the active faults."""
        self.failures = {address(node): dns_failures(node, faults) for node in self.nodes}
        self.losing = {address(node) for node in nodes_with(OccasionalQueryLoss, faults)}

    def serve(self, server: str, listener: socket.socket) -> None:
        """Serves queries until the trial's process exits."""
        while True:
            packet, client = listener.recvfrom(512)
            failures = self.failures.get(client[0], set())
            if DnsFailure.BOTH_SILENT in failures:
                continue
            if DnsFailure.FIRST_SILENT in failures and server == NAME_SERVERS[0]:
                continue
            if server == NAME_SERVERS[0] and self.is_loss_due(client[0]):
                self.lost_at[client[0]] = time.monotonic()
                continue
            query = Query(packet)
            response = query.response(SERVFAIL) if DnsFailure.SERVFAIL in failures else self.resolve(query)
            if DnsFailure.SLOW in failures:
                threading.Timer(SLOW_RESPONSE_SECONDS, listener.sendto, [response, client]).start()
            else:
                listener.sendto(response, client)

    def is_loss_due(self, sender: str) -> bool:
        if sender not in self.losing:
            return False
        return sender not in self.lost_at or time.monotonic() >= self.lost_at[sender] + QUERY_LOSS_SECONDS

    def resolve(self, query: Query) -> bytes:
        if query.name not in self.zone:
            return query.response(NXDOMAIN)
        if query.type != TYPE_A:
            return query.response(NOERROR)
        return query.response(NOERROR, [self.zone[query.name]])
