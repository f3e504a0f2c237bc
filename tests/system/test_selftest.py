"""`clusterctl node selftest` measures real guests, and leaves nothing behind however it ends."""

import json
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest
from cluster import PROGRAMS, wait
from conftest import formed

# tests/system/run builds it.
GUEST = Path(os.environ["HOLDFAST_CACHE"], "images/selftest")
# These save an emulated CPU much time.
EMULATED = "mitigations=off cryptomgr.notests"
# For Linux under nested emulation, in seconds.
LONG = 800
LOCK = "selftest.lock"

boots_linux = pytest.mark.needs("virtualization")


@pytest.fixture(scope="module")
def machines():
    yield from formed(count=2, machines=True)


def begin(cluster, *flags, cmdline=""):
    command = [PROGRAMS / "clusterctl", "node", "selftest", "-o", "json", "--guest", GUEST,
               "--cmdline", f"{EMULATED} {cmdline}", *flags]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=cluster.nodes[0].environment())


def ended(process, code):
    try:
        printed = process.communicate(timeout=LONG)[0]
    finally:
        process.kill()
    assert process.returncode == code, printed
    return json.loads(printed)


def inventory(cluster):
    return {*(vm["name"] for vm in cluster.json("vm", "list")["vms"]),
            *(image["name"] for image in cluster.json("image", "list")["images"]),
            *(network["name"] for network in cluster.json("network", "list")["networks"]),
            *([LOCK] if LOCK in cluster.ctl("config", "ls").stdout else [])}


def route(report):
    return [(step["machine"], step["from"], step["node"]) for step in report["steps"]]


def record(owner, renewals=0):
    return json.dumps({"owner": owner, "renewals": renewals, "run": {"id": "0123abcd", "pool": "shared"}})


def wait_for_guest(cluster):
    def runs():
        time.sleep(1)
        return any(vm["phase"] == "started" for vm in cluster.json("vm", "list")["vms"])
    wait("a guest runs", runs, LONG)


@pytest.mark.parametrize("flags, code, words", [
    (["--guest", "missing"], 3, "holdfast-guest"),
    (["--guest", GUEST, "n9"], 3, "no node `n9`"),
    (["--guest", GUEST, "--pool", "nowhere"], 3, "nowhere"),
    (["--guest", GUEST, "--to", "n1"], 4, "node check"),
    (["--no-wait"], 2, "--no-wait"),
], ids=["guest", "node", "pool", "placement", "no-wait"])
def test_a_refused_selftest_creates_nothing(cluster, flags, code, words):
    before = inventory(cluster)
    ran = cluster.ctl("node", "selftest", *flags, check=False)
    assert ran.returncode == code and words in ran.stderr, ran.stderr
    assert inventory(cluster) == before


def test_a_selftest_needs_the_admin_role(cluster):
    cluster.put("access/ann.toml", 'role = "admin"\n')
    cluster.put("access/olga.toml", 'role = "operator"\n')
    cluster.ctl("context", "create-admin", "olga", "--client-name", "olga")
    ran = cluster.ctl("--context", "olga", "node", "selftest", "--guest", GUEST, check=False)
    assert ran.returncode == 4 and "admin role" in ran.stderr, ran.stderr


def test_a_second_selftest_is_refused_while_the_first_renews_its_lock(cluster):
    cluster.put(LOCK, record("first"))
    second, renewals = begin(cluster), 0
    while second.poll() is None:
        renewals += 1
        cluster.put(LOCK, record("first", renewals))
        time.sleep(0.2)
    assert ended(second, 4)["error"]["reason"] == "conflict"

    cluster.put(LOCK, "my notes")
    assert "not written by a self-test" in ended(begin(cluster), 4)["error"]["cause"]
    assert cluster.ctl("config", "get", LOCK).stdout.strip() == "my notes"
    cluster.ctl("config", "rm", LOCK)


def test_a_selftest_removes_only_the_leftovers_that_its_lock_names(cluster):
    cluster.create_vm("selftest-0123abcd-q35")
    cluster.create_vm("selftest-89abcdef-virt", 'tags = ["selftest"]')
    for name in ("mine.raw", "selftest-0123abcd-virt.raw"):
        (cluster.folder / name).write_bytes(b"data" * 1024)
        cluster.ctl("image", "import", cluster.folder / name, "--pool", "shared", "--kind", "disk")
    kept = inventory(cluster) - {"selftest-0123abcd-virt.raw"}
    disks = 'disks = [{ image = "shared/selftest-0123abcd-virt.raw" }, { image = "shared/mine.raw" }]'
    cluster.create_vm("selftest-0123abcd-virt", f'tags = ["selftest"]\n{disks}')
    cluster.ctl("network", "create", "selftest-0123abcd", "--bridge", "left0")
    cluster.put(LOCK, record(None))
    assert ended(begin(cluster, "n9"), 3)["error"]["reason"] == "node-not-found"
    assert inventory(cluster) == kept


@pytest.mark.quick
@boots_linux
def test_a_selftest_boots_checks_and_migrates_a_guest(machines):
    before = inventory(machines)
    report = ended(begin(machines, "--machine", "virt"), 0)
    assert report["passed"] and report["cleaned_up"] and not report["skipped"] and report["migrations"] == 2
    assert route(report) == [("virt", None, "n1"), ("virt", "n1", "n2"), ("virt", "n2", "n1")]
    for step in report["steps"]:
        assert step["total_ms"] > 0 and step["disk_verified_bytes"] == 1 << 20 and step["gateway_ping_ms"] > 0
        assert (step["downtime_ms"] is None) == (step["clock_step_ms"] is None) == (step["action"] == "boot")
    assert inventory(machines) == before


@boots_linux
def test_a_selftest_of_both_machine_types_follows_a_killed_one(machines):
    before = inventory(machines)
    killed = begin(machines)
    wait_for_guest(machines)
    assert ended(begin(machines), 4)["error"]["reason"] == "conflict"
    killed.kill()
    killed.communicate()
    assert LOCK in inventory(machines)

    report = ended(begin(machines, "n2"), 0)
    moves = [(machine, *move) for machine in ("virt", "q35") for move in [("n2", "n1"), ("n1", "n2")]]
    assert route(report) == [("virt", None, "n2"), ("q35", None, "n2"), *moves]
    assert all(step["peer_ping_ms"] > 0 for step in report["steps"][1:])
    assert inventory(machines) == before


@boots_linux
def test_an_interrupted_selftest_cleans_up(machines):
    before = inventory(machines)
    process = begin(machines)
    wait_for_guest(machines)
    process.send_signal(signal.SIGINT)
    report = ended(process, 130)
    assert report["cleaned_up"] and not report["passed"]
    assert inventory(machines) == before


@boots_linux
@pytest.mark.parametrize("check, flags, cmdline, cause", [
    ("disk", ["--no-network"], "module_blacklist=virtio_blk", "/dev/vda"),
    ("network", ["--network", "lan"], "", "no DHCP lease"),
], ids=["disk", "network"])
def test_a_failed_selftest_names_the_check_and_cleans_up(machines, check, flags, cmdline, cause):
    before = inventory(machines)
    report = ended(begin(machines, "--machine", "virt", *flags, cmdline=cmdline), 1)
    assert report["error"]["message"] == f"the virt guest failed the {check} check on n1"
    assert cause in report["error"]["cause"] and report["error"]["remedy"] and not report["passed"]
    assert inventory(machines) == before
