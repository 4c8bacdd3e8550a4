"""A faulty name server for the proxies' host names. Only the driver's mount namespace uses it."""

import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

NO_ERROR, SERVFAIL, NXDOMAIN = 0, 2, 3
CODES = {"prompt": NO_ERROR, "slow": NO_ERROR, "silent": NO_ERROR, "servfail": SERVFAIL, "nxdomain": NXDOMAIN}


@dataclass
class Mode:
    """The name server's behavior for a time, and the names that were queried in it. README.md describes the kinds."""

    kind: str
    delay_ms: int = 2000  # of the kind "slow"
    queried: set[str] = field(default_factory=set)
    ended: threading.Event = field(default_factory=threading.Event)

    def __post_init__(self) -> None:
        assert self.kind in CODES, f"{self.kind} is not a mode of the name server"

    @property
    def hold_seconds(self) -> float | None:
        """How long a response waits. None means until the mode ends."""
        return {"slow": self.delay_ms / 1000, "silent": None}.get(self.kind, 0)


class Resolver:
    """Responds with the IPv4 addresses that `addresses_of` returns for a name. `port` must be a claimed port."""

    def __init__(self, case, port: int, mode: Mode, addresses_of: Callable[[str], list[str]], timeout_seconds: int) -> None:
        self.mode = mode
        self.addresses_of = addresses_of
        # resolv.conf cannot name a port, so each server has its own address.
        address = f"127.53.{port // 256}.{port % 256}"
        case.addCleanup(self.switch, Mode("servfail"))  # ends the threads that hold a response
        self.socket = case.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        self.socket.bind((address, 53))
        case.addCleanup(self.socket.sendto, b"", (address, 53))
        threading.Thread(target=self.serve, daemon=True).start()
        settings = case.directory() / "resolv.conf"
        settings.write_text(f"nameserver {address}\noptions timeout:{timeout_seconds}\n")
        self.wrapper = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"', settings]

    def switch(self, mode: Mode) -> None:
        """Passes the held queries on to `mode`, because a client starts no lookup while the name has one in flight."""
        previous = self.mode
        self.mode = mode
        previous.ended.set()

    def serve(self) -> None:
        with suppress(OSError):
            while (request := self.socket.recvfrom(512))[0]:
                threading.Thread(target=self.reply, args=request, daemon=True).start()

    def reply(self, query: bytes, client: tuple[str, int]) -> None:
        labels, _, rest = query[12:].partition(b"\0")
        name = decode_name(labels)
        is_ipv4 = rest.startswith(b"\0\1")
        mode = self.mode
        # A lookup also has an IPv6 query. Holding that one could stall a lookup whose IPv4 query preceded the fault.
        if is_ipv4:
            mode.queried.add(name)
            while mode.ended.wait(mode.hold_seconds) and mode.hold_seconds != 0:
                mode = self.mode
        known = self.addresses_of(name)
        code = CODES[mode.kind] if known else NXDOMAIN
        addresses = known if is_ipv4 and code == NO_ERROR else []
        message = struct.pack("!2sHHH4x", query, 0x8580 | code, 1, len(addresses)) + labels + b"\0" + rest[:4]
        for address in addresses:
            message += labels + struct.pack("!xHHIH4s", 1, 1, 0, 4, socket.inet_aton(address))
        with suppress(OSError):
            self.socket.sendto(message, client)


def decode_name(labels: bytes) -> str:
    parts = []
    while labels:
        end = 1 + labels[0]
        parts.append(labels[1:end].decode())
        labels = labels[end:]
    return ".".join(parts).lower()
