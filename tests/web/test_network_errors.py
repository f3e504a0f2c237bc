"""Mistakes in networks and firewall rules get a clear error, and change nothing."""

import pytest
from cluster import Cluster
from guests import create_lab, kernel, settle

NIC = 'name = "{}"\nmemory = "64MiB"\nboot.firmware = "shared/guest.bin"\nnics = [{{ {} }}]\n'


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    """One agent in its own namespace. No VM runs, so it needs no KVM."""
    with Cluster(tmp_path_factory.mktemp("e"), machines=True) as cluster:
        create_lab(cluster)
        cluster.ctl("network", "create", "tiny", "--subnet", "10.11.0.0/30")
        cluster.create_vm("web", 'nics = [{ network = "lab", ip = "10.10.0.7" }, { network = "tiny" }]')
        cluster.ctl("firewall", "address-set", "put", "office", "192.0.2.0/24")
        cluster.ctl("firewall", "add", "--group", "ssh", "in", "accept", "--source", "set:office")
        yield cluster


def state(cluster):
    settle(cluster)
    node = kernel(cluster.nodes[0])
    return cluster.json("config", "ls"), set(node.links()), node.run("nft", "--stateless", "list", "ruleset")


@pytest.mark.parametrize("command, stdin, words", [
    ("network create new --subnet 10.10.0.128/25", "", ["overlaps", "10.10.0.0/24", "lab"]),
    ("network create new --subnet 10.12.0.0/24 --subnet6 fd10::/64", "", ["overlaps", "fd10::/64", "lab"]),
    ("network create new --subnet 192.0.2.0/25", "", ["192.0.2.", "n1"]),
    ("network create new --subnet 10.12.0.0/24 --mtu 1451", "", ["MTU", "1451", "n1"]),
    ("network create new --subnet6 fd12::/64 --mtu 1279", "", ["MTU", "1280"]),
    ("network set lab --subnet 10.12.0.0/24", "", ["web"]),
    ("network delete lab", "", ["web"]),
    ("network forward add lab 8080 nobody:80", "", ["nobody"]),
    ("network forward add lab 60000 web:80", "", ["migration"]),
    ("vm create -", NIC.format("db", 'network = "tiny"'), ["tiny", "free"]),
    ("vm create -", NIC.format("db", 'network = "lab", ip = "10.10.0.7"'), ["10.10.0.7", "web"]),
    ("vm create -", NIC.format("db", 'network = "lab", ip = "10.10.0.1"'), ["10.10.0.1 ", "10.10.0.2"]),
    ("vm create -", NIC.format("db", 'network = "lab", ip = "10.12.0.7"'), ["10.12.0.7", "10.10.0.0/24"]),
    ("firewall add --vm web in accept --source set:nowhere", "", ["unknown", "nowhere"]),
    ("firewall add --all-nodes in accept --source network:nowhere", "", ["unknown", "nowhere"]),
    ("firewall include nothing --vm web", "", ["unknown", "nothing"]),
    ("firewall add --vm nobody in drop", "", ["nobody"]),
    ("firewall add --node nowhere in drop", "", ["nowhere"]),
    ("firewall address-set delete office", "", ["office", "group/ssh"]),
    ("firewall address-set put a;flush 192.0.2.1", "", ["a;flush"]),
    ("firewall add --vm web in accept --source 192.0.2.1;flush", "", ["192.0.2.1;flush"]),
], ids=lambda value: "-".join(value) if isinstance(value, list) else "")
def test_a_mistake_is_named_and_changes_nothing(machine, command, stdin, words):
    before = state(machine)
    ran = machine.ctl(*command.split(), stdin=stdin, check=False)
    assert ran.returncode != 0 and all(word in ran.stderr for word in words), ran.stdout + ran.stderr
    assert state(machine) == before
