"""Traffic on overlay networks: between nodes, through the gateway, and after the kernel's state was damaged."""

import re
import socket
import struct
import time

import packets
import pytest
from cluster import LIMIT, Node, wait
from guests import (OUTSIDE, Guest, accepted_by, add_ipv6, connection, create_lab, delivered, exchange, family,
                    from_outside, kernel, process_of, source_port, token)
from in_node import host_has, without_module

# Of n2. Like the nodes' IPv6 addresses, it is not advertised.
SECOND_ADDRESS = "192.0.2.102"
FOREIGN = "table inet filter {\n\tchain input {\n\t\ttype filter hook input priority filter; policy accept;\n" \
          "\t\ttcp dport 23 drop\n\t}\n}\n"


@pytest.fixture(scope="module")
def pristine(machines):
    """The interfaces of n1 before any overlay exists. The host's own firewall is added then."""
    node = kernel(machines.nodes[0])
    assert node.tables() == set() and process_of(machines.nodes[0], "guest-services") is None
    node.run("nft", "-f", "-", stdin=FOREIGN)
    return set(node.links())


@pytest.fixture(scope="module")
def web(machines, pristine):
    add_ipv6(machines)
    kernel(machines.node("n2")).ip(f"address add {SECOND_ADDRESS}/24 dev eth0")
    create_lab(machines)
    return Guest.create(machines, "web", "n1")


@pytest.fixture(scope="module")
def db(machines, web):
    return Guest.create(machines, "db", "n2")


def flooded_to(node):
    entries = [line.split() for line in kernel(node).run("bridge", "fdb", "show").splitlines()]
    return {words[words.index("dst") + 1] for words in entries if words[0] == "00:00:00:00:00:00"}


@pytest.mark.parametrize("version, headers", [(4, 28), (6, 48)])
def test_guests_on_different_nodes_talk_at_the_full_mtu(web, db, version, headers):
    address, data = db.address(version), bytes(1450 - headers)
    kind = family(address), socket.SOCK_DGRAM
    with web.socket(*kind) as sender, db.socket(*kind) as receiver:
        receiver.bind((address, 0))
        sender.sendto(data, receiver.getsockname())
        received, origin = receiver.recvfrom(2000)
        assert received == data and origin[0] == web.address(version)
        receiver.sendto(data, origin)
        assert sender.recv(2000) == data
    for place in [web, db, kernel(web.node), kernel(db.node)]:
        assert "FragCreates" not in place.run("nstat", "--ignore", "--noupdate")


@pytest.mark.parametrize("version", [4, 6])
def test_tcp_works_between_guests_that_ignore_the_mtu(web, db, version):
    data = bytes(8000)
    try:
        for guest in [web, db]:
            guest.ip("link set eth0 mtu 1500")
        with connection(web, db, db.address(version)) as (near, far):
            assert max(end.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) for end in [near, far]) <= 1410
            near.sendall(data)
            with far.makefile("rb") as received:
                assert received.read(len(data)) == data
    finally:
        for guest in [web, db]:
            guest.ip("link set eth0 mtu 1450")


@pytest.mark.parametrize("version, outside, node",
                         [(4, "192.0.2.254", "192.0.2.2"), (6, "2001:db8::fe", "2001:db8::2")])
def test_a_guest_reaches_the_outside_with_its_nodes_address(db, version, outside, node):
    with connection(db, OUTSIDE, outside) as (near, far):
        exchange(near, far)
        assert (near.getsockname()[0], far.getpeername()[0]) == (db.address(version), node)


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
@pytest.mark.parametrize("outside", ["192.0.2.254", "2001:db8::fe"])
def test_nat_gives_a_guest_no_privileged_port(db, outside, kind):
    with db.socket(family(outside), kind) as client, OUTSIDE.socket(family(outside), kind) as server:
        client.bind((db.ip6 if ":" in outside else db.ip4, 700))
        server.bind((outside, 0))
        if kind == socket.SOCK_STREAM:
            server.listen()
            client.connect(server.getsockname())
            far, origin = server.accept()
            far.close()
        else:
            client.sendto(b"hello", server.getsockname())
            origin = server.recvfrom(5)[1]
    assert origin[1] >= 1024


def test_a_vm_on_the_default_network_needs_no_setup(machines, web, tmp_path):
    first = Guest.create(machines, "first", "n3", "default")
    assert first.udhcpc(tmp_path)["ip"] == first.ip4
    with connection(first, OUTSIDE, "192.0.2.254") as ends:
        exchange(*ends)
    first.delete()
    machines.ctl("network", "delete", "default")


def test_a_port_forward_works_at_every_node_and_follows_the_vm(machines, db):
    def assert_forwarded():
        for node in machines.nodes:
            # Other nodes relay to the address that the cluster has for the VM's node, here IPv4.
            ipv6 = [(f"2001:db8::{node.number}", db.ip6)] if node is db.node else []
            for address, own in [(node.host, db.ip4), *ipv6]:
                with db.listen(own, 80):
                    wait(f"{address} forwards", lambda: OUTSIDE.reaches(address, 8080))
                with db.listen(own, 80) as server, OUTSIDE.connect(address, 8080) as near, server.accept()[0] as far:
                    far.settimeout(LIMIT)
                    exchange(near, far)
    machines.ctl("network", "forward", "add", "lab", 8080, "db:80")
    assert_forwarded()
    db.migrate("n3")
    assert_forwarded()
    db.migrate("n2")
    machines.ctl("network", "forward", "remove", "lab", 8080)

    def is_refused():
        try:
            OUTSIDE.connect("192.0.2.2", 8080, 1).close()
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
    with db.listen(db.ip4, 80):
        wait("the port is the node's again", is_refused)


def test_a_grant_shows_only_the_forwards_of_its_vms(machines, web, db):
    def forwarded(api):
        networks = api.get("/api/v1/networks").json()["networks"]
        return {forward["vm"] for network in networks for forward in network.get("forwards", [])}
    machines.user("ann")
    machines.put("access/users/ann.toml", 'grants = [{ role = "operator", vm = "web" }]')
    forwards = {8081: "web:80", 8082: "db:80"}
    for port, target in forwards.items():
        machines.ctl("network", "forward", "add", "lab", port, target)
    seen = forwarded(machines.admin), forwarded(machines.api(machines.token("ann")))
    for port in forwards:
        machines.ctl("network", "forward", "remove", "lab", port)
    assert seen == ({"web", "db"}, {"web"})


def test_a_udp_port_forward(machines, web):
    machines.ctl("network", "forward", "add", "lab", 5300, "web:53", "--protocol", "udp")
    with web.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((web.ip4, 53))
        server.settimeout(1)

        def is_answered():
            with socket.socket(type=socket.SOCK_DGRAM) as client:
                client.settimeout(1)
                client.connect(("192.0.2.1", 5300))
                client.send(b"question")
                try:
                    server.sendto(b"answer", server.recvfrom(100)[1])
                    return client.recv(100) == b"answer"
                except OSError:
                    return False
        wait("the port is forwarded", is_answered)
    machines.ctl("network", "forward", "remove", "lab", 5300, "--protocol", "udp")


def test_a_connection_between_guests_survives_migrations(web, db):
    with connection(web, db, db.ip4) as ends:
        for node in ["n3", "n1", "n2"]:
            db.migrate(node)
            exchange(*ends)


def test_the_gateway_leads_neither_to_the_nodes_nor_to_other_overlays(machines, web):
    machines.ctl("network", "create", "other", "--subnet", "10.20.0.0/24")
    stranger = Guest.create(machines, "stranger", "n1", "other")
    # The node knows its neighbors then, and delays no packet.
    for guest in [web, stranger]:
        with connection(guest, OUTSIDE, "192.0.2.254") as ends:
            exchange(*ends)
    for address in [SECOND_ADDRESS, "2001:db8::2"]:
        wait(f"n1 knows {address}", lambda: address in kernel(web.node).run("nft", "list", "ruleset"))
        with connection(kernel(web.node), kernel(machines.node("n2")), address) as ends:
            exchange(*ends)
    gateway, frames, targets = web.gateway_mac(), {}, {}
    for source, target in [(web.ip4, "10.10.0.1"), (web.ip4, "192.0.2.1"), (web.ip4, "192.0.2.2"),
                           (web.ip4, "10.20.0.1"), (web.ip4, SECOND_ADDRESS), (web.ip6, "2001:db8::2"),
                           (web.ip4, stranger.ip4), (web.ip6, "fd10::1"), (web.ip6, "2001:db8::1"),
                           (packets.link_local(web.mac), "fe80::1")]:
        for build, port in [(packets.syn, 22), (packets.syn, 60000), (packets.udp, 4789)]:
            mark = token()
            targets[mark] = target, port
            frames[mark] = packets.ethernet(web.mac, gateway, build(source, target, source_port(), port, mark))
    mark = token()
    last = packets.ethernet(web.mac, gateway, packets.udp(web.ip4, "192.0.2.254", source_port(), 9, mark))
    with web.raw() as wire, stranger.raw() as other, accepted_by(web.node) as own, \
            accepted_by(machines.node("n2")) as peer, socket.socket(type=socket.SOCK_DGRAM) as outside:
        outside.bind(("192.0.2.254", 9))
        assert [targets[it] for it in delivered(wire, frames, (mark, last), [other, outside, *own, *peer])] == []
    stranger.delete()
    machines.ctl("network", "delete", "other")


@pytest.mark.needs("nft-limits")
def test_one_guest_exhausts_neither_dhcp_nor_the_connection_table(machines, web, tmp_path):
    node, greedy = kernel(web.node), Guest.create(machines, "greedy", "n1")

    def setting(name):
        return int(node.run("sysctl", "-n", f"net.netfilter.nf_conntrack_{name}"))

    def dropped():
        listed = node.run("nft", "list", "table", "bridge", "holdfast_requests")
        return int(re.search(f'"{greedy.tap}" .* counter packets ([0-9]+)', listed)[1])
    try:
        request = packets.ethernet(greedy.mac, greedy.gateway_mac(), packets.udp(greedy.ip4, greedy.gateway(), 68, 67))
        with greedy.raw() as wire:
            began = time.monotonic()
            for _ in range(1000):
                wire.send(request)
        assert dropped() >= 1000 - 201 - 20 * (time.monotonic() - began)
        assert web.udhcpc(tmp_path)["ip"] == web.ip4

        with connection(greedy, OUTSIDE, "192.0.2.254") as ends:
            share, before = max(setting("max"), 65536) // 16, setting("count")
            for _ in range(share // 1000 + 4):
                with greedy.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
                    for port in range(30000, 31000):
                        sender.sendto(b"", ("192.0.2.254", port))
            # The node opens some connections of its own.
            assert share / 2 < setting("count") - before < share + 200
            exchange(*ends)
        with connection(web, OUTSIDE, "192.0.2.254") as ends:
            exchange(*ends)
    finally:
        greedy.delete()


def test_vxlan_is_taken_from_members_only(web, db):
    def tunnelled(sender):
        mark = token()
        inner = db.frame(web, packets.udp(db.ip4, web.ip4, source_port(), 9, mark))
        header = struct.pack("!II", 0x08000000, web.network["vni"] << 8)
        return mark, from_outside(web.node, packets.udp(sender, web.node.host, source_port(), 4789, header + inner))
    with OUTSIDE.raw("switch") as wire, web.raw() as receiver:
        assert not delivered(wire, dict([tunnelled("192.0.2.254")]), tunnelled(db.node.host), [receiver])


@pytest.mark.needs("node")
@without_module("wireguard")
def test_an_encrypted_network_never_falls_back_to_plain_text(machines, web):
    machines.ctl("network", "create", "vault", "--subnet", "10.30.0.0/24", "--encrypt")
    machines.create_vm("secret", 'nics = [{ network = "vault" }]', "n1")
    wait("n1 reports it", lambda: "network `vault` is not set up" in web.node.log())
    start = machines.ctl("vm", "start", "secret", check=False)
    assert start.returncode != 0 and "vault" in start.stderr, start.stderr
    machines.ctl("vm", "stop", "secret", check=False)
    machines.ctl("vm", "delete", "secret")
    machines.ctl("network", "delete", "vault")


@pytest.mark.needs("wireguard")
def test_an_encrypted_network_shows_nothing_on_the_wire(machines, web, db):
    def is_readable(sender, receiver):
        mark = token()
        with kernel(sender.node).raw() as cable, connection(sender, receiver, receiver.ip4) as (near, far):
            near.sendall(mark)
            assert far.recv(len(mark), socket.MSG_WAITALL) == mark
            cable.setblocking(False)
            try:
                while mark not in cable.recv(65536):
                    pass
            except BlockingIOError:
                return False
            return True
    # This loads the module. In an emulated node, an agent's modprobe does not find it.
    assert host_has("wireguard")
    machines.ctl("network", "create", "vault", "--subnet", "10.30.0.0/24", "--encrypt")
    pair = [Guest.create(machines, f"secret-{node}", node, "vault") for node in ["n1", "n2"]]
    assert is_readable(web, db) and not is_readable(*pair)
    for guest in pair:
        guest.delete()
    machines.ctl("network", "delete", "vault")


DAMAGE = {
    "table": "nft delete table bridge holdfast_guards",
    "rules": "nft flush table inet holdfast_gateway",
    "tunnel": "ip link delete {tunnel}",
    "peer": "bridge fdb delete 00:00:00:00:00:00 dev {tunnel} dst 192.0.2.2",
    "address": "ip address delete 10.10.0.1/24 dev {bridge}",
    "down": "ip link set {bridge} down",
    "bridge": "ip link delete {bridge}",
    "forwarding": "sysctl -w net.ipv4.conf.{bridge}.forwarding=0",
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_drift_is_repaired(web, db, damage, tmp_path):
    node, bridge = kernel(web.node), web.network["bridge"]

    def rules():
        # The elements of the limits' sets come and go with traffic.
        listed = node.run("nft", "--stateless", "list", "ruleset").splitlines()
        return sorted(line for line in listed if not re.search(r":[0-9a-f]{2} .*(limit rate|ct count) over", line))
    wait("only this network is left", lambda: len(node.links("vxlan")) == 1 and "10.30." not in "".join(rules()))
    wait("no table names another bridge", lambda: set(re.findall("hfo[0-9]+", "".join(rules()))) == {bridge})
    wait("no table names a deleted VM", lambda: set(re.findall("hftap[0-9]+", "".join(rules()))) == {web.tap})
    [tunnel], before = node.links("vxlan"), rules()
    node.run(*DAMAGE[damage].format(tunnel=tunnel, bridge=bridge).split())
    wait("the rules are back", lambda: rules() == before)
    wait("the peers are back", lambda: flooded_to(web.node) == {"192.0.2.2", "192.0.2.3"})
    with db.listen(db.ip4, 80), OUTSIDE.listen("192.0.2.254", 80):
        wait("the guest is connected", lambda: web.reaches(db.ip4, 80) and web.reaches("192.0.2.254", 80))
    assert web.udhcpc(tmp_path)["ip"] == web.ip4
    wait("names resolve", lambda: web.dig(web.gateway(), "db") == ("NOERROR", [db.ip4]))


def test_peers_follow_membership(machines, web):
    node = Node(machines.folder, 4, machine=True)
    machines.nodes.append(node)
    node.start()
    node.ctl("cluster", "join", machines.ctl("cluster", "token", "create").stdout.strip())
    machines.wait_online()
    wait("n1 floods to n4", lambda: node.host in flooded_to(web.node))
    late = Guest.create(machines, "late", "n4")
    with connection(late, web, web.ip4) as ends:
        exchange(*ends)
    late.delete()
    machines.ctl("cluster", "remove", "n4")
    wait("n1 forgets n4", lambda: flooded_to(web.node) == {"192.0.2.2", "192.0.2.3"})
    wait("n1 refuses n4", lambda: node.host not in kernel(web.node).run("nft", "list", "ruleset"))
    machines.nodes.pop().kill()


def test_deleting_the_network_leaves_only_what_the_host_had(machines, pristine, web, db):
    """It deletes the guests, so it comes last."""
    node = kernel(web.node)
    web.delete()
    db.delete()
    machines.ctl("network", "delete", "lab")
    wait("the interfaces are gone", lambda: set(node.links()) - set(node.links("wireguard")) == pristine)
    wait("the tables are gone", lambda: node.run("nft", "list", "ruleset") == FOREIGN)
    wait("the server has ended", lambda: process_of(web.node, "guest-services") is None)
