"""The quick tests of overlay networks and the firewall, with two running VMs on two nodes."""

import pytest
from conftest import formed
from guests import OUTSIDE, Guest, connection, create_lab, exchange
from rules import write

pytestmark = pytest.mark.quick


@pytest.fixture(scope="module")
def machines():
    yield from formed(count=2, machines=True)


@pytest.fixture(scope="module")
def guests(machines):
    create_lab(machines)
    return Guest.create(machines, "web", "n1", more='tags = ["front"]'), Guest.create(machines, "db", "n2")


def test_an_overlay_spans_the_nodes_and_has_dhcp_dns_and_nat(guests, tmp_path):
    web, db = guests
    for peer, address in [(db, db.ip4), (db, db.ip6), (OUTSIDE, "192.0.2.254")]:
        with connection(web, peer, address) as ends:
            exchange(*ends)
    assert web.udhcpc(tmp_path)["ip"] == web.ip4
    assert web.dig(web.gateway(), "db") == ("NOERROR", [db.ip4])


@pytest.mark.needs("bridge-conntrack")
def test_firewall_rules_follow_their_vm(machines, guests):
    web, db = guests

    def open_ports():
        return [[port for port in (7, 8, 9) if web.passes(db, port, version)] for version in (4, 6)]
    assert open_ports() == [[7, 8, 9]] * 2
    write(machines, {"vms/db": {"default_in": "drop", "rules": [
        {"action": "drop", "protocol": "udp", "ports": [7]},
        {"action": "accept", "protocol": "udp", "ports": ["7-8"], "source": ["tag:front"]},
        {"action": "accept", "source": ["tag:nobody"]}]}})
    assert open_ports() == [[8]] * 2
    db.migrate("n1")
    assert open_ports() == [[8]] * 2
