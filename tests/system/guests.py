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
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import packets
from cluster import LIMIT, descendants, wait

CLONE_NEWNET, ETH_P_ALL = 0x40000000, 3
MIGRATION_PORT = 60255
_libc = ctypes.CDLL(None, use_errno=True)
_numbers = itertools.count(1)
# Each probe is a new connection.
source_port = itertools.cycle(range(10000, 20000)).__next__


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

    def frame(self, peer, content):
        return packets.ethernet(self.mac, peer.mac, content)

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

    `last` is a token and a frame that must arrive.
    One CPU handles all frames in order, so the others are then decided."""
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


class Client(Host):
    """A host with stock DHCP and DNS clients. They report what they are told, and configure nothing."""

    def _script(self, folder):
        script = folder / "report"
        script.write_text('#!/bin/sh\ncase ${reason:-$1} in BOUND* | bound) /usr/bin/env; echo END ;; esac\n')
        script.chmod(0o755)
        return script

    def _report(self, *command):
        client = subprocess.Popen(self.command("timeout", LIMIT, *command), stdin=subprocess.DEVNULL,
                                  stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        with client:
            lines = list(itertools.takewhile(lambda line: line != "END\n", client.stdout))
            client.terminate()
        told = dict(line.rstrip().split("=", 1) for line in lines if "=" in line)
        assert "interface" in told, f"{command[0]} got no lease:\n{''.join(lines)}"
        return told

    def udhcpc(self, folder, *options):
        return self._report("busybox", "udhcpc", "-f", "-i", "eth0", "-T", 1, "-A", 1, "-O", "mtu", "-O", "search",
                            "-s", self._script(folder), *options)

    def dhclient(self, folder, version):
        settings, leases = folder / "dhclient.conf", folder / "leases"
        settings.write_text("initial-interval 1;\nrequest subnet-mask, routers, domain-name, domain-name-servers, "
                            "host-name, interface-mtu, dhcp6.name-servers, dhcp6.domain-search;\n")
        leases.write_text("")
        return self._report("dhclient", f"-{version}", "-d", "--no-pid", "-cf", settings, "-lf", leases,
                            "-sf", self._script(folder), "eth0")

    def dig(self, server, *question):
        """The status, such as NXDOMAIN or None without a reply, and the data of the answers."""
        lines = self.run("dig", "-r", "+noall", "+comments", "+answer", "+time=3", "+tries=1", f"@{server}", *question,
                         check=False).splitlines()
        status = next((line.split("status: ")[1].split(",")[0] for line in lines if "status: " in line), None)
        return status, [line.split()[-1] for line in lines if line and not line.startswith(";")]


class Guest(Client):
    """Stands in for the guest of a running VM, with the addresses of its first NIC on an overlay network."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        vm = cluster.json("vm", "show", name)
        self.node, nic = cluster.node(vm["node"]), vm["nics"][0]
        self.network = cluster.json("network", "show", nic["network"])["network"]
        self.ip4, self.ip6 = nic["ip"], nic["ip6"]
        super().__init__(kernel(self.node), nic["mac"])
        self._splice()
        self.ip(f"link set eth0 mtu {self.network['mtu']}")
        # Even with accept_dad=0, an IPv6 address without `nodad` cannot be bound until a kernel worker has run.
        for address, suffix, flags in [(self.ip4, "", ""), (self.ip6, "6", "nodad")]:
            if address:
                self.ip(f"address add {address}/{self.network['subnet' + suffix].split('/')[1]} dev eth0 {flags}",
                        f"route add default via {self.network['gateway' + suffix]} metric 1")

    @classmethod
    def create(cls, cluster, name, node, network="lab", more=""):
        cluster.create_vm(name, f'nics = [{{ network = "{network}" }}]\n{more}', node, start=True)
        return cls(cluster, name)

    def _splice(self):
        where = kernel(self.node)
        self.tap = next(name for name, link in where.links("tun").items() if self.mac in link.get("ifalias", ""))
        splice(where, self.port, self.tap)

    def migrate(self, node):
        """The namespace follows the VM, and sends nothing to announce that."""
        self.cluster.ctl("vm", "migrate", self.name, node)
        kernel(self.node).ip(f"link set {self.port} netns {self.cluster.node(node).pid}")
        self.node = self.cluster.node(node)
        self._splice()

    def delete(self):
        kernel(self.node).ip(f"link delete {self.port}")
        self.close()
        self.cluster.ctl("vm", "stop", self.name)
        self.cluster.ctl("vm", "delete", self.name)

    def address(self, version):
        return self.ip4 if version == 4 else self.ip6

    def gateway(self, version=4):
        return self.network["gateway" if version == 4 else "gateway6"]

    def gateway_mac(self):
        return kernel(self.node).links()[self.network["bridge"]]["address"]

    def delivers(self, peer, frames):
        """The tokens of those frames that reach another guest."""
        mark = token()
        last = self.frame(peer, packets.arp(self.mac, self.ip4, peer.ip4) + mark)
        with self.raw() as wire, peer.raw() as receiver:
            return delivered(wire, frames, (mark, last), [receiver])

    def passes(self, peer, port, version=4):
        """Whether the first packet of a new UDP flow reaches another guest."""
        mark = token()
        datagram = packets.udp(self.address(version), peer.address(version), source_port(), port, mark)
        return bool(self.delivers(peer, {mark: self.frame(peer, datagram)}))


def create_lab(cluster):
    cluster.ctl("network", "create", "lab", "--kind", "overlay", "--subnet", "10.10.0.0/24", "--subnet6", "fd10::/64")


def add_ipv6(cluster):
    """Gives each node 2001:db8::NUMBER, and the outside 2001:db8::fe."""
    OUTSIDE.ip("address replace 2001:db8::fe/64 dev switch nodad")
    for node in cluster.nodes:
        kernel(node).ip(f"address replace 2001:db8::{node.number}/64 dev eth0 nodad")


@contextmanager
def accepted_by(node):
    """Raw sockets, which receive the packets that the node's input rules have accepted."""
    kinds = [(socket.AF_INET, packets.ICMP), (socket.AF_INET6, packets.ICMPV6),
             *itertools.product([socket.AF_INET, socket.AF_INET6], [packets.TCP, packets.UDP])]
    with ExitStack() as stack:
        yield [stack.enter_context(kernel(node).socket(version, socket.SOCK_RAW, protocol))
               for version, protocol in kinds]


def from_outside(node, content):
    return packets.ethernet("02:00:00:00:00:fe", f"02:00:00:00:00:0{node.number}", content)


def node_accepts(node, contents):
    """The tokens of those packets from the outside that pass the node's rules."""
    mark = token()
    last = from_outside(node, packets.syn("192.0.2.254", node.host, source_port(), MIGRATION_PORT, mark))
    frames = {mark: from_outside(node, content) for mark, content in contents.items()}
    with OUTSIDE.raw("switch") as wire, accepted_by(node) as receivers:
        return delivered(wire, frames, (mark, last), receivers)


def is_open(node, port):
    mark = token()
    return bool(node_accepts(node, {mark: packets.udp("192.0.2.254", node.host, source_port(), port, mark)}))


def settle(cluster):
    """Waits until every node has applied the documents."""
    wait("all nodes have applied the rules",
         lambda: {node["state"] for node in cluster.json("firewall", "status")["nodes"]} == {"applied"})


def supports(script):
    """Whether the kernel takes these commands, in a namespace that ends with them."""
    return subprocess.run(["unshare", "--net", "sh", "-ec", script], capture_output=True).returncode == 0


def has_bridge_conntrack():
    return supports("nft 'table bridge t { chain c { type filter hook forward priority 0; ct state new accept; }; }'")


@contextmanager
def broken_program(node, name):
    program = node.folder / "bin" / name
    kept = program.rename(program.with_suffix(".kept"))
    program.write_text(f"#!/bin/sh\necho '{name} is out of order' >&2\nexit 1\n")
    program.chmod(0o755)
    try:
        yield
    finally:
        kept.rename(program)
