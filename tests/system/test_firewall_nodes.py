"""Firewall rules of nodes, against the kernel. The tests' own namespace sends the packets."""

import os
import random
import signal
import socket
import time
from collections import Counter

import pytest
from cluster import descendants, wait
from guests import (OUTSIDE, Guest, add_ipv6, connection, create_lab, exchange, family, is_open, kernel, node_accepts,
                    settle)
from rules import SEEDS, Probe, confirm, counters, deciding_rules, document, random_policy, random_shared, write

DROP_9 = {"action": "drop", "protocol": "udp", "ports": [9]}


@pytest.fixture
def n1(machines):
    """No node has rules before or after a test."""
    yield machines.nodes[0]
    for path in ["firewall/nodes/n1.toml", "firewall/cluster.toml"]:
        machines.ctl("config", "rm", path, check=False)
    confirm(machines)
    wait("the table is gone", lambda: all("inet holdfast_node" not in kernel(node).tables() for node in machines.nodes))


def test_a_rule_applies_to_its_node_only_and_counts(machines, n1):
    assert is_open(n1, 9) and kernel(n1).tables() == set()
    machines.node("n2").ctl("firewall", "add", "--node", "n1", "in", "drop", "--protocol", "udp", "--port", 9)
    machines.ctl("firewall", "confirm")
    settle(machines)
    assert [is_open(n1, 9), is_open(n1, 9), is_open(n1, 10), is_open(machines.node("n2"), 9)] == [
        False, False, True, True]
    assert counters(machines) == {("node/n1", 1): 2}


def test_unconfirmed_rules_roll_back_to_the_confirmed_ones(machines, n1):
    write(machines, {"cluster": {"confirm_within": "10s"}, "nodes/n1": {"rules": [DROP_9]}})
    confirmed = machines.ctl("config", "get", "firewall/nodes/n1.toml").stdout
    machines.put("firewall/nodes/n1.toml", document(default_in="drop"))
    wait("the new rules apply", lambda: not is_open(n1, 10))
    wait("they are rolled back", lambda: is_open(n1, 10))
    assert not is_open(n1, 9)
    wait("the document is back", lambda: machines.ctl("config", "get", "firewall/nodes/n1.toml").stdout == confirmed)
    assert machines.ctl("firewall", "confirm", check=False).returncode != 0


def test_the_kernel_rolls_back_while_no_agent_runs(machines, n1):
    write(machines, {"cluster": {"confirm_within": "10s"}, "nodes/n1": {"rules": [DROP_9]}})
    machines.put("firewall/nodes/n1.toml", document(default_in="drop"))
    wait("the new rules apply", lambda: not is_open(n1, 10))
    agents = [descendants(node.pid)[0] for node in machines.nodes]
    for agent in agents:
        os.kill(agent, signal.SIGSTOP)
    try:
        wait("they are rolled back", lambda: is_open(n1, 10))
        assert not is_open(n1, 9)
    finally:
        for agent in agents:
            os.kill(agent, signal.SIGCONT)
    machines.wait_online()
    wait("the document is back",
         lambda: "ports" in machines.ctl("config", "get", "firewall/nodes/n1.toml", check=False).stdout)


def test_names_and_comments_never_become_nftables_syntax(machines, n1):
    hostile = '"; }; }; flush ruleset; table inet owned { chain c { # $x \\ */'
    kernel(n1).run("nft", "add", "table", "inet", "foreign")
    write(machines, {"cluster": {
        "sets": {"tcp": {"addresses": ["192.0.2.254"], "comment": hostile}},
        "groups": {"accept": {"rules": [{**DROP_9, "source": ["set:tcp", "tag:flush.ruleset+x"], "comment": hostile}]}},
        "nodes": {"rules": [{"group": "accept", "comment": "one\nflush ruleset\n"}]}}})
    assert (is_open(n1, 9), is_open(n1, 10)) == (False, True)
    ruleset = kernel(n1).run("nft", "list", "ruleset")
    assert "table inet foreign" in ruleset and "owned" not in ruleset and "flush" not in ruleset
    shown = machines.json("firewall", "show")["lists"]
    assert hostile in [counted["rule"]["comment"] for rules in shown for counted in rules["rules"]]
    kernel(n1).run("nft", "delete", "table", "inet", "foreign")


def sends(node, probe):
    """Whether the node's output rules accept the probe."""
    fields = probe.fields
    with kernel(node).socket(family(fields["source"]), socket.SOCK_DGRAM) as sender:
        sender.bind((fields["source"], fields["source_port"]))
        try:
            return bool(sender.sendto(probe.mark, (fields["destination"], fields["port"])))
        except PermissionError:
            return False


def test_explain_agrees_with_the_kernel(machines, n1):
    add_ipv6(machines)
    addresses = ["192.0.2.1", "192.0.2.101", "192.0.2.100/31", "192.0.2.101-192.0.2.103", "192.0.2.0/24",
                 "2001:db8::1", "2001:db8::101", "2001:db8::102/127", "::/0"]
    peers, verdicts = [*addresses, "set:some", "set:empty", "tag:nobody"], Counter()
    others = [(own, f"{prefix}{host}") for host in range(100, 105)
              for own, prefix in [("192.0.2.1", "192.0.2."), ("2001:db8::1", "2001:db8::")]]
    for seed in SEEDS:
        chance = random.Random(seed)
        documents = {"cluster": {**random_shared(chance, addresses, peers), "nodes": random_policy(chance, peers)},
                     "nodes/n1": random_policy(chance, peers)}
        write(machines, documents)
        before, decided = counters(machines), Counter()
        for _ in range(60):
            own, other = chance.choice(others)
            incoming, outgoing = Probe(chance, other, own), Probe(chance, own, other, ["udp"])
            for direction, probe, passed in [
                    ("in", incoming, bool(node_accepts(n1, {incoming.mark: incoming.content}))),
                    ("out", outgoing, sends(n1, outgoing))]:
                explanation = probe.explain(machines, "node/n1", direction)
                assert explanation["accepted"] == passed, (seed, probe.fields, explanation, documents)
                decided.update(deciding_rules(explanation))
                verdicts[direction, passed] += 1
        assert counters(machines) - before == decided, (seed, documents)
    assert len(verdicts) == 4, verdicts


def test_a_change_warns_of_a_node_that_cannot_apply_it(machines, n1):
    nft = n1.folder / "bin" / "nft"
    nft.rename(nft.with_name("away"))
    # Without one on its PATH, the agent would find the system's.
    nft.write_text("#!/bin/sh\necho nft is broken >&2\nexit 1\n")
    nft.chmod(0o755)
    try:
        ran = machines.node("n2").ctl("firewall", "add", "--node", "n1", "in", "drop", "--protocol", "udp", "--port", 9)
    finally:
        nft.with_name("away").rename(nft)
    assert "warning: node n1 cannot apply the rules" in ran.stderr and "nft" in ran.stderr, ran.stderr
    assert "warning" not in machines.ctl("firewall", "policy", "--node", "n1", "--in", "accept").stderr


def test_explain_follows_a_port_forward(machines, n1):
    def explain(node, port, *flags, source="192.0.2.254"):
        answer = machines.json("firewall", "explain", "--node", node, "in", "--port", port, "--source", source, *flags)
        return answer["accepted"], [decision["subject"] for decision in answer["decisions"]]
    machines.ctl("network", "create", "dmz", "--subnet", "10.40.0.0/24")
    shop = Guest.create(machines, "shop", "n1", "dmz")
    machines.ctl("network", "forward", "add", "dmz", 8080, "shop:80")
    write(machines, {"cluster": {"nodes": {"default_in": "drop"}}})
    for node in machines.nodes[:2]:
        with shop.listen(shop.ip4, 80):
            wait("the port is forwarded", lambda: OUTSIDE.reaches(node.host, 8080))
        assert explain(node.name, 8080) == (True, [f"node/{node.name}", "vm/shop"])
    assert explain("n1", 8081) == explain("n1", 8080, "--protocol", "udp") == (False, ["node/n1"])
    assert explain("n1", 80, "--destination", shop.ip4) == (False, ["gateway"])
    assert explain("n1", 53, "--destination", "10.40.0.1", source=shop.ip4) == (True, ["vm/shop", "node/n1"])

    # Through another node, the VM sees that node's address.
    machines.ctl("firewall", "add", "--vm", "shop", "in", "drop", "--protocol", "tcp", "--port", 80,
                 "--source", "192.0.2.254")
    assert (explain("n1", 8080), explain("n2", 8080)[0]) == ((False, ["node/n1", "vm/shop"]), True)
    shop.delete()
    machines.ctl("network", "delete", "dmz")


def test_a_drop_all_rule_costs_no_lease(machines, n1, tmp_path):
    def vms():
        return {vm["vm"]: (vm["node"], vm["generation"], vm["state"])
                for vm in machines.json("ha", "status")["resources"]}
    wait("all nodes vote", lambda: machines.json("cluster", "status")["failures_tolerated"] == 1)
    create_lab(machines)
    web, db = (Guest.create(machines, name, node, more="ha.enabled = true")
               for name, node in [("web", "n1"), ("db", "n2")])
    before = vms()
    everything = [{"direction": direction, "action": "drop"} for direction in ["in", "out"]]
    write(machines, {"cluster": {"nodes": {"default_in": "drop", "default_out": "drop", "rules": everything}}})
    assert not any(is_open(node, 9) for node in machines.nodes)

    # Neither open connections nor known neighbors may help.
    for node in machines.nodes:
        kernel(node).run("conntrack", "--flush")
        kernel(node).ip("neighbour flush all")
    machines.node("n3").kill()
    killed = time.monotonic()
    machines.node("n3").start()
    machines.wait_online()
    wait("n3 has its rules again", lambda: "inet holdfast_node" in kernel(machines.node("n3")).tables())

    lease_ms = machines.json("ha", "status")["lease_ms"]

    def has_new_lease():
        """After a power cut, a node first waits for the end of its earlier lease."""
        since_ms = (time.monotonic() - killed) * 1000
        return all(node["state"] == "online" and node["lease_age_ms"] < min(since_ms, lease_ms)
                   for node in machines.json("ha", "status")["nodes"])
    wait("n3 has a lease again", has_new_lease)
    end = time.monotonic() + 1.5 * lease_ms / 1000

    def leases_were_renewed():
        status = machines.json("ha", "status")
        assert status["quorum"] and all(node["lease_age_ms"] < lease_ms for node in status["nodes"]), status
        return time.monotonic() > end
    wait("more than a lease has passed", leases_were_renewed, longest_pause=0.05)
    assert vms() == before and len(before) == 2
    assert not any("lease ran out" in node.log() for node in machines.nodes[:2])

    db.migrate("n3")
    assert db.udhcpc(tmp_path)["ip"] == db.ip4
    assert db.dig(db.gateway(), "web") == ("NOERROR", [web.ip4])
    for server, address in [(web, web.ip4), (OUTSIDE, "192.0.2.254")]:
        with connection(db, server, address) as ends:
            exchange(*ends)
