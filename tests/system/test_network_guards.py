"""Spoofed frames on an overlay network. The same frames must arrive from a VM without guards."""

import struct

import pytest
from cluster import wait
from guests import Guest, broken_program, create_lab, kernel, token
from packets import ALL_NODES, BROADCAST, arp, ethernet, icmpv6, link_local, mac, packed, tagged, udp

OTHER_MAC, OTHER4, OTHER6 = "02:00:00:00:99:99", "10.10.0.99", "fd10::99"
ROUTER = struct.pack("!BBHII", 64, 0, 1800, 0, 0)
PADDING = bytes([1, 4, 0, 0, 0, 0])


def advertisement(target, address):
    return b"\x20\0\0\0" + packed(target) + b"\x02\x01" + mac(address)


# From the sender, the receiver and a token to a frame.
SPOOFED = {
    "MAC": lambda a, b, t: ethernet(OTHER_MAC, b.mac, udp(a.ip4, b.ip4, 9, 9, t)),
    "MAC with IPv6": lambda a, b, t: ethernet(OTHER_MAC, b.mac, udp(a.ip6, b.ip6, 9, 9, t)),
    "IPv4": lambda a, b, t: a.frame(b, udp(OTHER4, b.ip4, 9, 9, t)),
    "IPv4 of the gateway": lambda a, b, t: a.frame(b, udp("10.10.0.1", b.ip4, 53, 9, t)),
    "IPv4 unspecified": lambda a, b, t: a.frame(b, udp("0.0.0.0", b.ip4, 9, 9, t)),
    "IPv4 behind a VLAN tag": lambda a, b, t: a.frame(b, tagged(0, udp(OTHER4, b.ip4, 9, 9, t))),
    "IPv4 behind two VLAN tags": lambda a, b, t: a.frame(b, tagged(0, tagged(0, udp(OTHER4, b.ip4, 9, 9, t)))),
    "IPv6": lambda a, b, t: a.frame(b, udp(OTHER6, b.ip6, 9, 9, t)),
    "IPv6 of the gateway": lambda a, b, t: a.frame(b, udp("fe80::1", b.ip6, 9, 9, t)),
    "ARP request": lambda a, b, t: a.frame(b, arp(a.mac, OTHER4, b.ip4) + t),
    "ARP reply": lambda a, b, t: a.frame(b, arp(a.mac, "10.10.0.1", b.ip4, 2) + t),
    "ARP with another MAC": lambda a, b, t: a.frame(b, arp(OTHER_MAC, a.ip4, b.ip4, 2) + t),
    "neighbor advertisement": lambda a, b, t: a.frame(b, icmpv6(a.ip6, b.ip6, 136, advertisement(OTHER6, a.mac) + t)),
    "neighbor advertisement for the gateway": lambda a, b, t: a.frame(
        b, icmpv6(link_local(a.mac), b.ip6, 136, advertisement("fe80::1", a.mac) + t)),
    "DHCP offer": lambda a, b, t: ethernet(a.mac, BROADCAST, udp(a.ip4, "255.255.255.255", 67, 68, t)),
    "DHCP offer from another port": lambda a, b, t: a.frame(b, udp(a.ip4, b.ip4, 1067, 68, t)),
    "DHCPv6 reply": lambda a, b, t: a.frame(b, udp(link_local(a.mac), link_local(b.mac), 547, 546, t)),
    "router advertisement": lambda a, b, t: ethernet(
        a.mac, ALL_NODES, icmpv6(link_local(a.mac), "ff02::1", 134, ROUTER + t)),
    "router advertisement behind an extension header": lambda a, b, t: ethernet(
        a.mac, ALL_NODES, icmpv6(link_local(a.mac), "ff02::1", 134, ROUTER + t, PADDING)),
    "redirect": lambda a, b, t: a.frame(b, icmpv6(link_local(a.mac), b.ip6, 137, bytes(4) + packed(a.ip6) * 2 + t)),
}
HONEST = {
    "IPv4": lambda a, b, t: a.frame(b, udp(a.ip4, b.ip4, 9, 9, t)),
    "IPv4 broadcast": lambda a, b, t: ethernet(a.mac, BROADCAST, udp(a.ip4, "10.10.0.255", 9, 9, t)),
    "IPv6": lambda a, b, t: a.frame(b, udp(a.ip6, b.ip6, 9, 9, t)),
    "IPv6 link-local": lambda a, b, t: a.frame(b, udp(link_local(a.mac), link_local(b.mac), 9, 9, t)),
    "ARP probe": lambda a, b, t: ethernet(a.mac, BROADCAST, arp(a.mac, "0.0.0.0", a.ip4) + t),
    "ARP reply": lambda a, b, t: a.frame(b, arp(a.mac, a.ip4, b.ip4, 2) + t),
    "neighbor advertisement": lambda a, b, t: a.frame(b, icmpv6(a.ip6, b.ip6, 136, advertisement(a.ip6, a.mac) + t)),
    "duplicate address detection": lambda a, b, t: a.frame(
        b, icmpv6("::", "ff02::1:ff00:2", 135, bytes(4) + packed(a.ip6) + t)),
}


@pytest.fixture(scope="module")
def victim(machines):
    create_lab(machines)
    return Guest.create(machines, "victim", "n1")


def passing(kinds, sender, receiver):
    names = {token(): name for name in kinds}
    frames = {mark: kinds[name](sender, receiver, mark) for mark, name in names.items()}
    return {names[mark] for mark in sender.delivers(receiver, frames)}


def test_each_kind_of_spoofing_is_dropped_wherever_the_vm_runs(machines, victim):
    sender = Guest.create(machines, "sender", "n1")
    for node in [None, "n2"]:
        if node:
            sender.migrate(node)
        assert passing(SPOOFED, sender, victim) == set()
        assert passing(HONEST, sender, victim) == set(HONEST)


def test_a_vm_does_not_start_without_its_guards(machines, victim):
    node = machines.node("n3")
    machines.create_vm("early", 'nics = [{ network = "lab" }]', "n3")
    with broken_program(node, "nft"):
        start = machines.ctl("vm", "start", "early", check=False)
        assert start.returncode != 0 and "nft" in start.stderr, start.stderr
        machines.ctl("vm", "stop", "early", check=False)
        assert kernel(node).links("tun") == {}

        move = machines.ctl("vm", "migrate", "victim", "n3", check=False)
        assert move.returncode != 0 and "nft" in move.stderr, move.stderr
        assert machines.json("vm", "show", "victim")["node"] == "n1"
    machines.ctl("vm", "start", "early")


def test_a_router_can_turn_the_guards_off(machines, victim):
    """It confuses the victim's neighbor cache, so it comes last."""
    router = Guest.create(machines, "router", "n1")
    machines.ctl("vm", "set", "router", "nics[0].guard=false")
    wait("the guards are off", lambda: passing(SPOOFED, router, victim))
    assert passing(SPOOFED, router, victim) == set(SPOOFED)
