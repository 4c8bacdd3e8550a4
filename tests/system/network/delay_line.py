"""Delays the packets between nodes with a TUN device, because not every kernel has netem.

The router sends the packets to the device, and a process writes each packet back when it is due. That process runs
this file, so that the threads of the trial add no delay of their own.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import subprocess
import sys
import threading
import time
from collections import deque
from pathlib import Path

from faults import Delay, Pair
from topology import address, interface, run

TUN_PATH = "/dev/net/tun"
DEVICE = "delay"
ROUTING_TABLE = 7
# The values are those of <linux/if_tun.h>.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
IFREQ = struct.Struct("16sH22x")
PACKET_BYTES_MAX = 1 << 16
# The message that sets the delay of each packet, in seconds.
SETTING = struct.Struct("d")


def open_device() -> int:
    """Creates the device in this network namespace. It exists until its descriptor is closed."""
    device = os.open(TUN_PATH, os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, IFREQ.pack(DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    return device


class DelayLine:
    def __init__(self) -> None:
        self.pairs: frozenset[Pair] = frozenset()
        device = open_device()
        # A delayed packet arrives on another interface than the one that leads to its sender.
        for name in "all", DEVICE:
            Path(f"/proc/sys/net/ipv4/conf/{name}/rp_filter").write_text("0")
        setup = [f"link set {DEVICE} txqueuelen 10000 up", f"route add default dev {DEVICE} table {ROUTING_TABLE}"]
        run("ip", "-batch", "-", lines=setup)
        settings, self.settings = os.pipe()
        command = [sys.executable, "-B", __file__, str(device)]
        process = subprocess.Popen(command, stdin=settings, stdout=subprocess.PIPE, pass_fds=[device])
        # The process must run before it gets packets, or its start would silence the links.
        assert process.stdout is not None
        process.stdout.readline()
        threading.Thread(target=self.supervise, args=[process], daemon=True).start()

    def supervise(self, process: subprocess.Popen[bytes]) -> None:
        raise RuntimeError(f"the delay line exited with code {process.wait()}")

    def apply(self, delay: Delay | None) -> None:
        """Replaces the active delay."""
        pairs: frozenset[Pair] = frozenset()
        if delay is not None:
            pairs = delay.pairs
            os.write(self.settings, SETTING.pack(delay.round_trip_ms / 2 / 1000))
        commands = [f"rule add {rule(pair)}" for pair in pairs - self.pairs]
        commands += [f"rule delete {rule(pair)}" for pair in self.pairs - pairs]
        if commands:
            run("ip", "-batch", "-", lines=commands)
        self.pairs = pairs


def rule(pair: Pair) -> str:
    source, target = pair
    return f"iif {interface(source)} to {address(target)} table {ROUTING_TABLE}"


def relay(device: int, settings: int) -> None:
    """Returns each packet to the device after the delay, in order, until the trial's process exits."""
    delay = 0.0
    # Each packet, with the time at which it is due.
    packets: deque[tuple[float, bytes]] = deque()
    while True:
        wait = max(0, packets[0][0] - time.monotonic()) if packets else None
        readable = select.select([settings, device], [], [], wait)[0]
        if settings in readable:
            setting = os.read(settings, SETTING.size)
            if not setting:
                return
            (delay,) = SETTING.unpack(setting)
        if device in readable:
            packets.append((time.monotonic() + delay, os.read(device, PACKET_BYTES_MAX)))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


if __name__ == "__main__":
    print("started", flush=True)
    relay(int(sys.argv[1]), sys.stdin.fileno())
