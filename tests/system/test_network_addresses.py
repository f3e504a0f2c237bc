"""The addresses of NICs on overlay networks, and the default network. No VM is started."""

import tomllib
from concurrent.futures import ThreadPoolExecutor
from ipaddress import ip_address, ip_network

import pytest

pytestmark = pytest.mark.full


def document(vm, network, more=""):
    return f'name = "{vm}"\nmemory = "64MiB"\n[boot]\nfirmware = "shared/guest.bin"\n' \
           f'[[nics]]\nnetwork = "{network}"\n{more}'


def create(node, vm, network, more="", check=True):
    return node.ctl("vm", "create", "-", stdin=document(vm, network, more), check=check)


def nic(cluster, vm):
    return tomllib.loads(cluster.ctl("config", "get", f"vms/{vm}.toml").stdout)["nics"][0]


def overlay(cluster, name, subnet):
    cluster.ctl("network", "create", name, "--kind", "overlay", "--subnet", subnet)


def test_concurrent_creates_get_different_addresses_until_the_subnet_is_exhausted(machines):
    overlay(machines, "small", "10.21.0.0/28")
    with ThreadPoolExecutor(16) as pool:
        runs = list(pool.map(lambda n: create(machines.nodes[n % 3], f"small{n}", "small", check=False), range(16)))
    refused = [ran.stderr for ran in runs if ran.returncode]
    assert len(refused) == 3 and all("exhausted" in text for text in refused), refused
    nics = machines.json("network", "show", "small")["nics"]
    assert sorted(ip_address(it["ip"]) for it in nics) == [ip_address(f"10.21.0.{n}") for n in range(2, 15)]


def test_an_address_survives_applying_the_original_file_and_is_not_cloned(machines):
    overlay(machines, "kept", "10.22.0.0/24")
    create(machines, "first", "kept")
    before = nic(machines, "first")
    machines.put("vms/first.toml", document("first", "kept", "queues = 2\n"))
    assert nic(machines, "first") == {**before, "queues": 2}
    machines.ctl("vm", "set", "first", 'disks=[{ image = "shared/first.raw", size = "1MiB" }]')
    machines.ctl("vm", "clone", "first", "second")
    clone = nic(machines, "second")
    assert clone["ip"] == "10.22.0.3" and clone["mac"] != before["mac"]
    refused = create(machines, "third", "kept", f'ip = "{before["ip"]}"\n', check=False)
    assert refused.returncode and "VM `first` also has IP address 10.22.0.2" in refused.stderr


def test_a_network_in_use_can_gain_a_subnet_and_grow_but_not_move(machines):
    overlay(machines, "growing", "10.23.0.0/24")
    create(machines, "tenant", "growing")
    machines.ctl("network", "set", "growing", "--subnet", "10.23.0.0/16", "--subnet6", "fd23::/64")
    assert [nic(machines, "tenant")[key] for key in ("ip", "ip6")] == ["10.23.0.2", "fd23::2"]
    refused = machines.ctl("network", "set", "growing", "--subnet", "10.24.0.0/24", check=False)
    assert refused.returncode and "would lose its address 10.23.0.2" in refused.stderr


def test_a_forward_follows_its_vm(machines):
    def forwards():
        return [(it["port"], it["vm"]) for it in machines.json("network", "show", "shop")["network"]["forwards"]]

    overlay(machines, "shop", "10.25.0.0/24")
    create(machines, "old", "shop")
    machines.ctl("network", "forward", "add", "shop", "2080", "old:80")
    machines.ctl("vm", "rename", "old", "new")
    assert forwards() == [(2080, "new")]
    machines.ctl("vm", "delete", "new", "--yes")
    assert forwards() == []


def test_the_first_vm_on_the_default_network_creates_it(machines):
    machines.ctl("vm", "create", "-", "--dry-run", stdin=document("fresh", "default"))
    assert machines.ctl("network", "show", "default", check=False).returncode
    create(machines, "fresh", "default")
    network = machines.json("network", "show", "default")["network"]
    assert (network["kind"], network["nat"]) == ("overlay", True)
    assert ip_address(nic(machines, "fresh")["ip"]) in ip_network(network["subnet"])
