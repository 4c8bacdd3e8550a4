"""A faulty DNS server for the proxies' host name. Only the driver's mount namespace uses it."""

import socket
import struct
import threading
import time
from contextlib import suppress

NAME = "ids.test"
# Resolvers sort addresses by their similarity to the source address, so the dead one stays first.
DEAD, ALIVE = "127.0.0.1", "127.0.0.3"
# For each fault, the seconds per lookup and the addresses.
FAULTS = {"slow": (2, [ALIVE]), "dead_address": (0, [DEAD, ALIVE])}


class Resolver:
    def __init__(self, case, fault, port):
        self.delay, self.addresses = FAULTS[fault]
        # The kernel drops the packets of further connections while the backlog is full.
        case.enter_context(socket.create_server((DEAD, port), backlog=0))
        case.enter_context(socket.create_connection((DEAD, port)))
        # resolv.conf cannot name a port, so each server has its own address.
        address = f"127.53.{port // 256}.{port % 256}"
        self.socket = case.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        self.socket.bind((address, 53))
        case.addCleanup(self.socket.sendto, b"", (address, 53))
        threading.Thread(target=self.serve, daemon=True).start()
        settings = case.directory() / "resolv.conf"
        settings.write_text(f"nameserver {address}\n")
        self.wrapper = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"', settings]

    def serve(self):
        with suppress(OSError):
            while (request := self.socket.recvfrom(512))[0]:
                threading.Thread(target=self.reply, args=request, daemon=True).start()

    def reply(self, query, client):
        name, _, rest = query[12:].partition(b"\0")
        is_ipv4 = rest.startswith(b"\0\1")
        addresses = self.addresses if is_ipv4 else []
        message = struct.pack("!2sHHH4x", query, 0x8580, 1, len(addresses)) + name + b"\0" + rest[:4]
        for address in addresses:
            message += name + struct.pack("!xHHIH4s", 1, 1, 0, 4, socket.inet_aton(address))
        time.sleep(self.delay)
        with suppress(OSError):
            self.socket.sendto(message, client)
