"""Overlay networks and the firewall, with two Linux guests on different nodes."""

import json
import re
from contextlib import contextmanager

import pytest
from lab import LONG, SERVER, wait
from vm import Linux, Vm, kernel_boot

# The lab's switch has an MTU of 9000, so these are the largest possible. The first VM creates the network `default`.
NETWORKS = {
    "jumbo": ["--subnet", "10.10.0.0/24", "--subnet6", "fd00:10::/64", "--mtu", "8950"],
    "secret": ["--subnet", "10.11.0.0/24", "--encrypt", "--mtu", "8850"],
}
# An address of the lab's web server that belongs to no member.
OUTSIDE = "10.77.0.200"
# The script of udhcpc: it uses the lease, and saves it.
ON_LEASE = ('[ $1 = bound ] || exit 0; env >/tmp/$interface.lease; ip addr add $ip/$mask dev $interface; '
            '[ -e /etc/resolv.conf ] || { ip route add default via $router; '
            'echo search $domain >/etc/resolv.conf; echo nameserver $dns >>/etc/resolv.conf; }')


class Guest(Linux):
    def __init__(self, lab, name, node):
        nics = "".join(f'[[nics]]\nnetwork = "{network}"\nmodel = "virtio"\n' for network in ["default", *NETWORKS])
        boot = kernel_boot(lab, "pc.modules=virtio_pci,virtio_net")
        super().__init__(lab, name, f'cpus = 1\ncpus_max = 1\nmemory = "256MiB"\ndisplay = "none"\n{nics}{boot}', node)

    def start(self):
        """Does not wait for the boot, so that both guests boot at once."""
        Vm.start(self)

    def nic(self, network):
        return next(nic for nic in self.lab.json("network", "show", network)["nics"] if nic["vm"] == self.name)

    def configure(self):
        """Waits for a boot, and runs the DHCP client on each NIC."""
        self.wait_boot()
        self.sh(f"mkdir -p /etc; printf '#!/bin/sh\\n%s\\n' '{ON_LEASE}' >/tmp/on-lease; chmod +x /tmp/on-lease")
        macs = self.sh("grep -H . /sys/class/net/eth*/address")
        self.leases = {}
        for network in ["default", *NETWORKS]:
            interface = re.search(rf"(eth\d)/address:{self.nic(network)['mac'].lower()}", macs)[1]
            self.sh(f"ip link set {interface} up; udhcpc -q -n -t 20 -O mtu -i {interface} -s /tmp/on-lease")
            self.leases[network] = dict(re.findall(r"(?m)^(\w+)=(.*)$", self.sh(f"cat /tmp/{interface}.lease")))

    def ip(self, network="default"):
        return self.leases[network]["ip"]

    def fragments(self):
        """How many fragments the guest has made or received."""
        names, values = (line.split() for line in self.sh("grep ^Ip: /proc/net/snmp").splitlines())
        counters = [int(values[names.index(name)]) for name in ("FragCreates", "ReasmReqds")]
        ipv6 = self.sh("grep -E 'Ip6(FragCreates|ReasmReqds)' /proc/net/snmp6")
        return sum(counters) + sum(int(line.split()[1]) for line in ipv6.splitlines())

    def ping_whole(self, address, mtu):
        before = self.fragments()
        self.until(f"ping -c 1 -W 5 -s {mtu - (48 if ':' in address else 28)} {address}")
        assert self.fragments() == before

    def move(self, node):
        self.lab.note(self.ctl("migrate", node, "--downtime", "2s").stdout)
        assert self.show()["node"] == node
        self.detach()


@pytest.fixture(scope="module")
def guests(lab):
    existing = json.dumps(lab.json("network", "list"))
    for name, flags in NETWORKS.items():
        if f'"{name}"' not in existing:
            lab.ctl("network", "create", name, "--kind", "overlay", *flags)
    with Guest(lab, "db", "node1") as db, Guest(lab, "web", "node2") as web:
        db.configure()
        web.configure()
        yield web, db


@contextmanager
def dropping_incoming(guest):
    guest.lab.ctl("firewall", "policy", "--vm", guest.name, "--in", "drop")
    try:
        node = guest.show()["node"]
        wait("the rules are in force", lambda: "holdfast_vms" in guest.lab.sh(node, "nft list tables"))
        yield
    finally:
        guest.lab.ctl("firewall", "policy", "--vm", guest.name, "--in", "accept")


def test_dhcp_tells_each_nic_its_address_gateway_and_mtu(guests):
    for guest in guests:
        assert {name: lease["ip"] for name, lease in guest.leases.items()} == {
            name: guest.nic(name)["ip"] for name in guest.leases}
        assert [guest.leases[name]["mtu"] for name in ["default", *NETWORKS]] == ["1450", "8950", "8850"]
        assert [guest.leases["jumbo"][key] for key in ("router", "dns", "mask")] == ["10.10.0.1", "10.10.0.1", "24"]


def test_guests_resolve_each_other(guests):
    web, db = guests
    for name in (db.name, f"{db.name}.default.internal"):
        assert f"Address: {db.ip()}\n" in web.until(f"nslookup -type=a {name}") + "\n"
    assert "NXDOMAIN" in web.run("nslookup -type=a nobody.default.internal")[1]


def test_guests_on_different_nodes_talk_at_the_full_mtu(lab, guests):
    web, db = guests
    assert web.show()["node"] != db.show()["node"]
    web.ping_whole(db.ip(), 1450)
    web.ping_whole(db.ip("jumbo"), 8950)
    # BusyBox has no DHCPv6 client.
    for guest in guests:
        guest.sh(f"ip addr add {guest.nic('jumbo')['ip6']}/64 dev {guest.leases['jumbo']['interface']}")
    web.ping_whole(db.nic("jumbo")["ip6"], 8950)


def test_an_encrypted_overlay_uses_wireguard(lab, guests):
    web, db = guests
    node = web.show()["node"]

    def sent():
        return sum(int(line.split()[-1]) for line in lab.sh(node, "wg show all transfer").splitlines())
    before = sent()
    web.ping_whole(db.ip("secret"), 8850)
    assert sent() - before > 8850


def test_a_guest_reaches_the_outside_with_the_address_of_its_node(lab, guests):
    web, _ = guests
    lab.sh(SERVER, f"ip addr replace {OUTSIDE}/24 dev hfbr0; echo outside >/shared/www/nat")
    assert web.until(f"timeout 20 wget -q -O - http://{OUTSIDE}:8080/nat") == "outside"
    request = lab.sh(SERVER, "grep url:/nat /var/log/httpd.log | tail -n 1")
    assert re.search(rf"10\.77\.0\.{web.show()['node'][-1]}\]?:", request), request


def test_an_idle_outgoing_connection_survives_migrations_under_a_default_drop(lab, guests):
    web, db = guests

    def is_tracked(node):
        return "dport=7000" in lab.sh(node, "conntrack -L -p tcp")

    def server_speaks(word):
        # The client sends nothing, so the firewall cannot learn the connection from it again.
        db.sh(f"echo {word} >/tmp/say")
        web.until(f"grep {word} /tmp/heard")

    web.sh("(nc -ll -p 7001 -e true &)")
    knock = f"nc -w 3 {web.ip()} 7001 </dev/null"
    db.until(knock)
    with dropping_incoming(web):
        db.sh("mkfifo /tmp/say; (nc -l -p 7000 <>/tmp/say >/dev/null &)")
        db.until("netstat -ltn | grep :7000")
        web.sh(f"mkfifo /tmp/silence; (nc {db.ip()} 7000 <>/tmp/silence >/tmp/heard &)")
        server_speaks("before")
        assert is_tracked("node2") and not is_tracked("node3")
        for source, target in [("node2", "node3"), ("node3", "node2")]:
            web.move(target)
            server_speaks(f"on-{target}")
            assert not is_tracked(source)
            assert db.run(knock)[0] != 0, "the target lets a new connection in"
    db.until(knock)
    web.assert_same_boot()


def test_a_failover_keeps_the_addresses(lab, guests):
    web, db = guests
    before = {name: lease["ip"] for name, lease in web.leases.items()}
    web.ctl("set", "ha.enabled=true")
    owner = web.show()["node"]
    assert owner == "node2", "the other nodes run the second guest and take the requests"
    lab.script("power-off", owner)
    try:
        wait("the VM runs on another node",
             lambda: (now := web.show()).get("node") != owner and now["phase"] == "started", LONG, pause=2)
        web.configure()
        assert {name: lease["ip"] for name, lease in web.leases.items()} == before
        assert f"Address: {web.ip()}\n" in db.until(f"nslookup -type=a {web.name}") + "\n"
        db.ping_whole(web.ip(), 1450)
    finally:
        lab.script("power-on", owner)
        lab.wait_online()
