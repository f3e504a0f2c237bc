"""An overlay beside a hand-made VXLAN bridge, and the firewall with many NICs. Run it with `tests/bench network`."""

import fcntl
import json
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from bench_machine import Benchmark
from cluster import Cluster, wait
from guests import OUTSIDE, Guest, Host, has_bridge_conntrack, is_open, kernel, settle, splice, token
from packets import udp

THROUGHPUT_AIM, CHANGE_AIM_S, NICS_PER_VM = 0.9, 1.0, 8
TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454ca, 0x2, 0x1000
_ports = count(5201)


def hand_made(number, peer):
    """A guest behind a tap and a VXLAN bridge, on a host that has no agent and no nftables."""
    host = Host(OUTSIDE, f"02:00:00:00:01:{number}")
    OUTSIDE.ip(f"link set {host.port} mtu 1500 master switch up")
    with host.entered():
        host.tap = open("/dev/net/tun", "r+b", buffering=0)
        fcntl.ioctl(host.tap, TUNSETIFF, struct.pack("16sH22x", b"tap0", IFF_TAP | IFF_NO_PI))
    host.ip(f"address add 192.0.2.{number}/24 dev eth0", "link add br0 up type bridge",
            f"link add vx0 mtu 1450 type vxlan id 1 local 192.0.2.{number} remote 192.0.2.{peer} dstport 4789",
            "link set vx0 master br0 up", "link set tap0 mtu 1450 master br0 up")
    guest = Host(host, f"02:00:00:00:02:{number}")
    splice(host, guest.port, "tap0")
    guest.host, guest.ip4 = host, f"10.99.0.{number}"
    guest.ip("link set eth0 mtu 1450", f"address add {guest.ip4}/24 dev eth0")
    return guest


def gigabits(client, server, seconds):
    port = next(_ports)
    with subprocess.Popen(server.command("iperf3", "--server", "--one-off", "--port", port),
                          stdout=subprocess.DEVNULL) as it:
        try:
            wait("iperf3 listens", lambda: server.run("ss", "-Hltn", f"sport = {port}"))
            report = json.loads(client.run("iperf3", "--json", "--client", server.ip4, "--port", port,
                                           "--time", seconds))
        finally:
            it.terminate()
    return report["end"]["sum_received"]["bits_per_second"] / 1e9


def nanoseconds(pair, new_flows, packets=20000):
    """The time for one small packet. The sender's CPU carries it all the way to the receiver."""
    sender, receiver = pair
    # They are for the receiver's MAC address, but not for its IP address, so that it does not answer.
    port = next(_ports)
    frames = [sender.frame(receiver, udp(sender.ip4, "10.99.0.1", 1024 + number * new_flows, port, token()))
              for number in range(packets)]
    with sender.raw() as wire:
        began = time.perf_counter()
        for frame in frames:
            wire.send(frame)
        return (time.perf_counter() - began) / packets * 1e9


def packet_costs(pair, plain, rounds):
    """Medians for one flow, for a new flow with each packet, and for one flow on the hand-made bridge."""
    def once():
        kernel(pair[0].node).run("conntrack", "--flush")
        return nanoseconds(pair, False), nanoseconds(pair, True), nanoseconds(plain, False)
    return [statistics.median(column) for column in zip(*(once() for _ in range(rounds)))]


def change_seconds(cluster, scope, passes, rounds):
    """From the start of the command until the kernel drops the packet."""
    times = []
    for _ in range(rounds):
        wait("the packet passes", passes)
        began = time.perf_counter()
        cluster.ctl("firewall", "add", *scope, "--position", 1, "in", "drop", "--protocol", "udp", "--port", 9)
        while passes():
            assert time.perf_counter() - began < 60, "the rule does not apply"
        times.append(time.perf_counter() - began)
        cluster.ctl("firewall", "remove", *scope, 1)
        cluster.ctl("firewall", "confirm", check=False)
        settle(cluster)
    return statistics.median(times)


def add_nics(cluster, wanted):
    def create(first):
        nics = ", ".join(['{ network = "lab" }'] * min(NICS_PER_VM, wanted - first))
        cluster.create_vm(f"idle{first}", f"nics = [{nics}]", "n1", start=True)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(create, range(0, wanted, NICS_PER_VM)))
    settle(cluster)


def verdict(is_met):
    return "met" if is_met else "MISSED"


def measure(cluster, options):
    cluster.ctl("network", "create", "lab", "--subnet", "10.10.0.0/20")
    web, cache, db = (Guest.create(cluster, *place) for place in [("web", "n1"), ("cache", "n1"), ("db", "n2")])
    plain = hand_made(11, 12), hand_made(12, 11)
    stateful = has_bridge_conntrack()

    def compare(label):
        rounds = [(gigabits(web, db, options.seconds), gigabits(*plain, options.seconds))
                  for _ in range(options.rounds)]
        ours, theirs = map(statistics.median, zip(*rounds))
        print(f"TCP between nodes, {label}: {ours:.2f} Gbit/s, hand-made {theirs:.2f} Gbit/s, "
              f"ratio {ours / theirs:.2f} "
              f"(aim {THROUGHPUT_AIM}: {verdict(ours / theirs >= THROUGHPUT_AIM)})", flush=True)
    compare("guards")
    if stateful:
        cluster.ctl("firewall", "add", "in", "drop", "--protocol", "tcp", "--port", 23)
        settle(cluster)
        compare("guards and rules")
    else:
        print("This kernel has no bridge connection tracking, so rules of VMs are not measured.")

    print("\n NICs  one flow  new flows  hand-made  node rule   VM rule")
    for nics in [2, options.nics]:
        add_nics(cluster, nics - 2)
        assert len(kernel(web.node).links("tun")) == nics
        costs = packet_costs((web, cache), plain, options.rounds)
        changes = [change_seconds(cluster, ["--all-nodes"], lambda: is_open(web.node, 9), options.rounds)]
        if stateful:
            changes.append(change_seconds(cluster, [], lambda: web.passes(cache, 9), options.rounds))
        print(f"{nics:5}", *(f"{cost:6.0f} ns " for cost in costs), *(f"{seconds:7.3f} s " for seconds in changes),
              f"(aim {CHANGE_AIM_S:.0f} s: {verdict(max(changes) <= CHANGE_AIM_S)})", flush=True)


def measure_here(options):
    with tempfile.TemporaryDirectory(prefix="hf-") as folder, Cluster(folder, 2, machines=True) as cluster:
        measure(cluster, options)


def main():
    benchmark = Benchmark("network", "kvm")
    parser = benchmark.parser
    # An emulated node has memory for about 200 NICs.
    parser.add_argument("--nics", type=int, default=100 if benchmark.emulated else 1000,
                        help="on one node (default here: %(default)s); a bridge has at most 1,023 ports")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="of each run of iperf3")
    options = parser.parse_args()
    if not 2 < options.nics <= 1020 or options.rounds < 1 or not 1 <= options.seconds <= 60:
        parser.error("--nics must be from 3 to 1020, --rounds at least 1, and --seconds from 1 to 60")
    return benchmark.run(measure_here, options)


if __name__ == "__main__":
    sys.exit(main())
