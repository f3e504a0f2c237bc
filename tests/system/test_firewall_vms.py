"""Firewall rules of VMs, against the kernel.

They need its bridge connection tracking.
"""

import random
import socket
from collections import Counter

import pytest
from conftest import formed
from guests import OUTSIDE, Guest, Host, connection, create_lab, exchange, kernel, settle, splice
from rules import SEEDS, Probe, counters, deciding_rules, random_policy, random_shared, write

pytestmark = pytest.mark.needs("bridge-conntrack")


@pytest.fixture(scope="module")
def machines():
    yield from formed(count=2, machines=True)


@pytest.fixture(scope="module")
def running(machines):
    create_lab(machines)
    return [Guest.create(machines, name, node, more=f'tags = ["{tag}"]')
            for name, node, tag in [("web", "n1", "front"), ("cache", "n1", "back"), ("db", "n2", "back")]]


@pytest.fixture
def guests(machines, running):
    yield running
    for name in [*(f"vms/{guest.name}" for guest in running), "cluster"]:
        machines.ctl("config", "rm", f"firewall/{name}.toml", check=False)


def test_rules_select_vms_and_peers_by_tag(machines, guests):
    web, cache, db = guests
    assert "bridge holdfast_vms" not in kernel(web.node).tables()
    write(machines, {"cluster": {"vms": {"default_in": "drop", "rules": [
        {"tags": ["back"], "action": "accept", "protocol": "udp", "ports": [5432], "source": ["tag:front"]}]}}})
    for version in [4, 6]:
        assert web.passes(db, 5432, version) and web.passes(cache, 5432, version)
        assert not (web.passes(db, 5433, version) or cache.passes(db, 5432, version) or db.passes(web, 5432, version))
    assert counters(machines) == {("vms", 1): 4}

    machines.ctl("vm", "set", "cache", 'tags=["front"]')
    settle(machines)
    assert cache.passes(db, 5432) and not web.passes(cache, 5432)
    machines.ctl("vm", "set", "cache", 'tags=["back"]')


def test_a_default_drop_leaves_dhcp_and_dns(machines, guests, tmp_path):
    web, _, db = guests
    write(machines, {"vms/web": {"default_in": "drop", "default_out": "drop"}})
    assert not web.passes(db, 9) and not db.passes(web, 9)
    assert web.udhcpc(tmp_path)["ip"] == web.ip4
    assert web.dhclient(tmp_path, 6)["new_ip6_address"] == web.ip6
    for version in [4, 6]:
        assert web.dig(web.gateway(version), "db") == ("NOERROR", [db.ip4])


def test_replies_pass_a_default_drop_through_nat(machines, guests):
    write(machines, {"vms/web": {"default_in": "drop"}})
    with connection(guests[0], OUTSIDE, "192.0.2.254") as ends:
        exchange(*ends)


def test_an_idle_outgoing_connection_survives_a_migration(machines, guests):
    web, cache, db = guests
    write(machines, {"vms/web": {"default_in": "drop"}})
    with connection(web, cache, cache.ip4) as four, connection(web, db, db.ip6) as six:
        for node in ["n2", "n1"]:
            web.migrate(node)
            assert not cache.passes(web, 9) and not db.passes(web, 9, 6)
            # The peer speaks first. A packet of the guest would open the way by itself.
            for near, far in [four, six]:
                exchange(far, near)


def test_explain_agrees_with_the_kernel(machines, guests):
    addresses = [*(guest.address(version) for guest in guests for version in [4, 6]), "10.10.0.0/25", "fd10::/64"]
    peers = [*addresses, "set:some", "set:empty", "tag:front", "tag:back", "tag:nobody", "network:lab"]
    selectors = [{}, {}, {"tags": ["front"]}, {"tags": ["back"]}, {"network": "lab"}, {"network": "lan"}]
    verdicts = Counter()
    for seed in SEEDS:
        chance = random.Random(seed)
        documents = {"cluster": {**random_shared(chance, addresses, peers),
                                 "vms": random_policy(chance, peers, selectors)},
                     "vms/web": random_policy(chance, peers), "vms/db": random_policy(chance, peers)}
        write(machines, documents)
        before, decided = counters(machines), Counter()
        for _ in range(5):
            sender, receiver = chance.sample(guests, 2)
            probes = [Probe(chance, sender.address(version), receiver.address(version)) for version in [4, 6] * 4]
            passed = sender.delivers(receiver, {probe.mark: sender.frame(receiver, probe.content) for probe in probes})
            for probe in probes:
                scope, direction = chance.choice([(sender.name, "out"), (receiver.name, "in")])
                explanation = probe.explain(machines, f"vm/{scope}", direction)
                assert explanation["accepted"] == (probe.mark in passed), (seed, probe.fields, explanation, documents)
                decided.update(deciding_rules(explanation))
                verdicts[explanation["accepted"]] += 1
        assert counters(machines) - before == decided, (seed, documents)
    assert len(verdicts) == 2, verdicts


def test_a_bridged_guest_cannot_fill_the_connection_table(machines, guests):
    web, cache, _ = guests
    node = kernel(web.node)
    machines.create_vm("greedy", 'nics = [{ network = "lan" }]', web.node.name, start=True)
    greedy, peer = Host(node, "02:00:00:00:01:01"), Host(node, "02:00:00:00:01:02")
    splice(node, greedy.port, next(name for name, it in node.links("tun").items() if "greedy" in it.get("ifalias", "")))
    node.ip(f"link set {peer.port} master lan0 up")
    greedy.ip("address add 10.40.0.1/24 dev eth0")
    peer.ip("address add 10.40.0.2/24 dev eth0")
    # Another VM's rules turn tracking on for all bridges.
    write(machines, {"vms/web": {"default_in": "drop"}})
    node.run("sysctl", "-w", "net.netfilter.nf_conntrack_udp_timeout=600")

    def setting(name):
        return int(node.run("sysctl", "-n", f"net.netfilter.nf_conntrack_{name}"))

    def flood(thousands):
        """How many entries the table gains."""
        before = setting("count")
        for _ in range(thousands):
            with greedy.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
                for port in range(30000, 31000):
                    sender.sendto(b"", ("10.40.0.2", port))
        return setting("count") - before
    share = max(setting("max"), 65536) // 16
    with connection(greedy, peer, "10.40.0.2") as ends:
        # The node opens some connections of its own.
        assert share / 2 < flood(share // 1000 + 2) < share + 200
        exchange(*ends)
    assert web.passes(cache, 9)
    machines.ctl("vm", "set", "greedy", "nics[0].guard=false")
    settle(machines)
    assert flood(share // 1000 + 2) > share + 200
