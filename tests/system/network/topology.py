"""Builds the network of a trial: one namespace per node, each with a single link to the router.

The router is the namespace of the trial's own process, which is also the client and the name servers. Faults apply to
forwarded packets, so a client reaches every node. No interface leads out of these namespaces.

Every namespace, mount, file and process of a trial belongs to its first process. The kernel removes them all when that
process ends, even by SIGKILL.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

# The prefix that gives a command namespaces of its own, and kills it when its parent ends.
ISOLATE = "setpriv --pdeathsig KILL unshare --net --mount --pid --mount-proc --kill-child".split()
NAME_SERVERS = ("10.53.0.1", "10.53.0.2")
API_PORT = 7101
PEER_PORT = 7201
# The trial's files are in memory, so a busy machine does not give the nodes slow disks.
SCRATCH = Path("/run/trial")
COMMAND_TIMEOUT = 60


def address(node: int) -> str:
    return f"10.1.{node}.2"


def host_name(node: int) -> str:
    return f"node{node}.highwater.test"


def interface(node: int) -> str:
    """Returns the router's interface toward a node."""
    return f"to{node}"


def at_node(node: int) -> list[str]:
    """Returns the prefix that runs a command in a node's namespace."""
    return ["nsenter", f"--net=/run/netns/node{node}"]


def run(*command: str, lines: Sequence[str] = ()) -> str:
    """Runs a command with `lines` as its input, and returns its output."""
    text = "".join(f"{line}\n" for line in lines)
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=COMMAND_TIMEOUT)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)} failed: {done.stderr}{text}")
    return done.stdout


def build(nodes: Sequence[int]) -> None:
    if os.getpid() != 1 or run("ip", "-oneline", "address"):
        raise RuntimeError("a trial needs new namespaces; start it with run.py")
    # This mount also hides the sockets of the machine's DNS caches.
    run("mount", "-t", "tmpfs", "trial", "/run")
    SCRATCH.mkdir()
    replace_file("/etc/resolv.conf", "".join(f"nameserver {server}\n" for server in NAME_SERVERS))
    replace_file("/etc/nsswitch.conf", "hosts: dns\n")

    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    run("ip", "-batch", "-", lines=["link set lo up", *(f"address add {server}/32 dev lo" for server in NAME_SERVERS)])
    for node in nodes:
        add_host(node)


def replace_file(path: str, text: str) -> None:
    """Covers a file of the machine with another, in this mount namespace only."""
    target = Path(path).resolve()
    # With systemd-resolved, the file is a link into /run, which is now empty.
    if target.is_relative_to("/run"):
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    source = SCRATCH / target.name
    source.write_text(text)
    run("mount", "--bind", str(source), str(target))


def set_mtu(node: int, mtu: int) -> None:
    """Sets the MTU at both ends of a node's link."""
    run("ip", "link", "set", interface(node), "mtu", str(mtu))
    run(*at_node(node), "ip", "link", "set", "eth0", "mtu", str(mtu))


def add_host(node: int) -> None:
    gateway = f"10.1.{node}.1"
    router_side = [
        f"netns add node{node}",
        f"link add name {interface(node)} type veth peer name eth0 netns node{node}",
        f"address add {gateway}/24 dev {interface(node)}",
        f"link set {interface(node)} up",
    ]
    node_side = [
        "link set lo up",
        f"address add {address(node)}/24 dev eth0",
        # With segmentation offload, the router would see many packets as one.
        "link set eth0 gso_max_segs 1 up",
        f"route add default via {gateway}",
    ]
    run("ip", "-batch", "-", lines=router_side)
    run(*at_node(node), "ip", "-batch", "-", lines=node_side)
