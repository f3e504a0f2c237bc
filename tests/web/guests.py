"""Network namespaces that stand in for guests.

    namespace: eth0 ── veth ── tc mirred ── the VM's real tap ── the agent's bridge and rules

The VM runs a firmware that never uses its NIC. Frames of the namespace enter the node as if the VM had written them.
"""

import ctypes
import itertools
import json
import os
import select
import socket
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import packets
from cluster import LIMIT, descendants, wait

CLONE_NEWNET, ETH_P_ALL, IP_MTU_DISCOVER, IP_PMTUDISC_DO = 0x40000000, 3, 10, 2
_libc = ctypes.CDLL(None, use_errno=True)
_numbers = itertools.count(1)


def family(address):
    return socket.AF_INET6 if ":" in address else socket.AF_INET


class Namespace:
    """The network namespace of a process."""

    def __init__(self, pid):
        self.pid = pid

    def command(self, *words):
        return ["nsenter", f"--net=/proc/{self.pid}/ns/net", *map(str, words)]

    def run(self, *words, stdin="", check=True):
        ran = subprocess.run(self.command(*words), input=stdin, text=True, capture_output=True, timeout=LIMIT)
        assert not check or ran.returncode == 0, f"{words}: {ran.stdout}{ran.stderr}"
        return ran.stdout

    def ip(self, *lines):
        self.run("ip", "-batch", "-", stdin="\n".join(lines) + "\n")

    def links(self, kind=None):
        listed = json.loads(self.run("ip", "-json", "-details", "link"))
        return {link["ifname"]: link for link in listed if kind in (None, link.get("linkinfo", {}).get("info_kind"))}

    def tables(self):
        """Such as {"inet filter"}."""
        return {line.removeprefix("table ") for line in self.run("nft", "list", "tables").splitlines()}

    @contextmanager
    def entered(self):
        def enter(file):
            assert _libc.setns(file.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        with open("/proc/thread-self/ns/net") as own, open(f"/proc/{self.pid}/ns/net") as other:
            enter(other)
            try:
                yield
            finally:
                enter(own)

    def socket(self, *kind):
        with self.entered():
            opened = socket.socket(*kind)
        opened.settimeout(LIMIT)
        return opened

    def raw(self, interface="eth0"):
        with self.entered():
            opened = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
            opened.bind((interface, ETH_P_ALL))
        opened.settimeout(LIMIT)
        return opened

    def listen(self, address, port=0):
        with self.entered():
            listener = socket.create_server((address, port), family=family(address))
        listener.settimeout(LIMIT)
        return listener

    def connect(self, address, port, limit=LIMIT):
        with self.entered():
            return socket.create_connection((address, port), limit)

    def reaches(self, address, port, limit=1):
        """Whether a TCP connection opens in time. Use it with wait(), or after the same path has worked."""
        with suppress(OSError), self.connect(address, port, limit):
            return True
        return False


# The tests' own namespace has the switch, and stands for the world outside the cluster.
OUTSIDE = Namespace(os.getpid())


class Host(Namespace):
    """A new namespace. Its eth0 is one end of a veth pair, whose other end `self.port` is in `where`."""

    def __init__(self, where, mac):
        # It ends with the tests, when its standard input closes.
        self.holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.holder.stdout.readline()
        super().__init__(self.holder.pid)
        self.mac, self.port = mac, f"wire{next(_numbers)}"
        where.ip(f"link add {self.port} mtu 9000 type veth peer name eth0 address {mac} netns {self.pid}")
        self.run("sysctl", "-w", "net.ipv6.conf.eth0.accept_dad=0")
        self.ip("link set lo up", "link set eth0 up")

    def close(self):
        self.holder.communicate()


def kernel(node):
    return Namespace(node.pid)


def process_of(node, program):
    """The first process of the node whose command line contains `program`."""
    for pid in descendants(node.pid):
        with suppress(OSError):
            if program.encode() in Path(f"/proc/{pid}/cmdline").read_bytes():
                return pid
    return None


def splice(where, port, tap):
    """Frames that arrive at `port` enter the node through `tap`, and those for `tap` leave through `port`."""
    everything = "protocol all u32 match u32 0 0 action mirred"
    where.run("sysctl", "-w", f"net.ipv6.conf.{port}.disable_ipv6=1")
    where.run("tc", "-batch", "-", stdin=(
        f"qdisc add dev {port} clsact\nqdisc add dev {tap} clsact\n"
        f"filter add dev {port} ingress {everything} ingress redirect dev {tap}\n"
        f"filter add dev {tap} egress {everything} egress redirect dev {port}\n"))
    where.ip(f"link set {port} up")


def exchange(client, server):
    """Data passes both ways on a TCP connection."""
    for sender, receiver in [(client, server), (server, client)]:
        sender.sendall(b"hello")
        assert receiver.recv(5, socket.MSG_WAITALL) == b"hello"


@contextmanager
def connection(client, server, address):
    """Both ends of a TCP connection to `address`, which `server` has."""
    with server.listen(address) as listener, client.connect(address, listener.getsockname()[1]) as near:
        with listener.accept()[0] as far:
            far.settimeout(LIMIT)
            yield near, far


def token():
    """Bytes by which a frame is recognized. They are also a valid, unassigned option of neighbor discovery."""
    return b"\xfd\x02" + os.urandom(14)


def delivered(wire, frames, last, receivers):
    """Sends `frames`, a dictionary from tokens to frames, and returns the tokens that one of the sockets received.

    `last` is a token and a frame that must arrive. One CPU handles all frames in order, so the others are then decided."""
    allowed, seen = os.sched_getaffinity(0), []
    os.sched_setaffinity(0, {min(allowed)})
    try:
        for frame in [*frames.values(), last[1]]:
            wire.send(frame)
    finally:
        os.sched_setaffinity(0, allowed)
    arrived = False
    while ready := select.select(receivers, [], [], 0 if arrived else LIMIT)[0]:
        seen += [receiver.recv(65536) for receiver in ready]
        arrived = arrived or any(last[0] in data for data in seen[-len(ready):])
    assert arrived, "a frame that is always allowed did not arrive"
    return {mark for mark in frames if any(mark in data for data in seen)}
