"""CPU topology, NUMA and huge pages, as Linux sees them."""

import re

import pytest
from lab import SERVER, wait
from vm import Linux, kernel_boot

HOSTS = ("node1", "node2")
POOL = "/sys/kernel/mm/hugepages/hugepages-2048kB"
PAGES = 128


@pytest.fixture(scope="module")
def guest(lab):
    document = f"""cpus = 4
memory = "{2 * PAGES}MiB"
display = "none"
hugepages = "2MiB"
[topology]
sockets = 2
threads = 2
[numa]
nodes = 2
{kernel_boot(lab, "pc.modules=none")}"""

    def reserve(pages):
        for node in HOSTS:
            assert lab.sh(node, f"echo {pages} >{POOL}/nr_hugepages; cat {POOL}/nr_hugepages") == str(pages)

    def reported(node):
        """A node's memory excludes its huge pages."""
        theirs, ours = (int(lab.json("node", "show", name)["memory_bytes"]) for name in (SERVER, node))
        return theirs - ours > PAGES << 20

    reserve(PAGES)
    try:
        wait("the nodes report their huge pages", lambda: all(map(reported, HOSTS)), pause=2)
        with Linux(lab, "tuned", document) as guest:
            yield guest
    finally:
        reserve(0)


def topology(guest):
    files = ("physical_package_id", "thread_siblings_list")
    return [guest.sh(f"cat /sys/devices/system/cpu/cpu[0-9]/topology/{file}").split() for file in files]


def test_topology(guest):
    assert topology(guest) == [["0", "0", "1", "1"], ["0-1", "0-1", "2-3", "2-3"]]
    sockets = guest.sh("dmidecode -t processor")
    assert sockets.count("Core Count: 1") == sockets.count("Thread Count: 2") == 2
    # On Zen 1, the lab's emulated CPU, Linux ignores CPUID and assumes one L3 cache for each 8 APIC IDs.
    family, model = map(int, re.findall(r"\d+", guest.sh("grep -m2 -E '^(cpu family|model\\s*:)' /proc/cpuinfo")))
    is_zen1 = family == 0x17 and model <= 0x1F
    complaints = guest.run("dmesg | grep 'not on the same node'")[1].splitlines()
    assert all(is_zen1 and "llc-sibling" in line for line in complaints), complaints
    guest.assert_no_driver_errors(but="topology_sane")


def test_numa(guest):
    nodes = "/sys/devices/system/node"
    assert guest.sh(f"cat {nodes}/node[0-9]/cpulist").split() == ["0-1", "2-3"]
    assert guest.sh(f"cat {nodes}/node[0-9]/distance").splitlines() == ["10 20", "20 10"]
    pages = [int(count) for count in re.findall(r"present +(\d+)", guest.sh("grep present /proc/zoneinfo"))]
    half = len(pages) // 2
    # The first node lacks the legacy areas and the firmware's tables.
    assert all(PAGES - 2 <= sum(zones) / 256 <= PAGES for zones in (pages[:half], pages[half:])), pages


def pages_in_use(lab, node):
    free, reserved = map(int, lab.sh(node, f"cat {POOL}/free_hugepages {POOL}/resv_hugepages").split())
    return PAGES - free + reserved


def test_huge_pages_through_a_migration(lab, guest):
    assert [pages_in_use(lab, node) for node in HOSTS] == [PAGES, 0]
    before = topology(guest), guest.sh("head -c 4000000 /dev/urandom >/tmp/data; md5sum /tmp/data")
    guest.migrate()
    assert (topology(guest), guest.sh("md5sum /tmp/data")) == before
    guest.sh("for mask in 1 2 4 8; do taskset $mask usleep 1000; done")
    wait("the pages have moved", lambda: [pages_in_use(lab, node) for node in HOSTS] == [0, PAGES])
