"""`vm migrate` of stopped VMs and templates, between nodes that each have their own pool `local`."""

import os
import tempfile

import pytest
from cluster import wait
from crashes import CrashCluster

MIB, TIB = 1 << 20, 1 << 40


@pytest.fixture(scope="module")
def site():
    with tempfile.TemporaryDirectory(prefix="hf-") as folder, CrashCluster(folder, 3) as cluster:
        yield cluster


def pool(site, node):
    return site.node(node).folder / "local"


def files(site, node, vm):
    return sorted(path.name for path in pool(site, node).rglob(f"*{vm}.*"))


def where(site, vm):
    shown = site.json("vm", "show", vm)
    return shown["node"], shown["phase"]


def refused(site, line, words):
    ran = site.run(line, check=False)
    assert ran.returncode and words in ran.stderr, ran.stdout + ran.stderr


def write(path, offset, data):
    path.touch()
    with open(path, "r+b") as file:
        os.pwrite(file.fileno(), data, offset)


def read(path, offset, length):
    with open(path, "rb") as file:
        return os.pread(file.fileno(), length, offset)


def test_disks_state_and_snapshots_move_at_the_cost_of_their_data(site):
    data, far = os.urandom(2 * MIB), 2 * TIB - 2 * MIB
    write(pool(site, "n1") / "web.raw", far, data)
    site.ctl("vm", "create", "-", "--node", "n1", stdin=(
        'name = "web"\nmemory = "128MiB"\nmachine = "q35"\ntpm = true\nboot.uefi = true\n'
        'disks = [{ image = "local/web.raw" }, { image = "local/web.qcow2", size = "1GiB", format = "qcow2" },\n'
        '  { image = "shared/web.data", size = "1MiB" }]\n'))
    # The snapshot creates the other images.
    site.run("vm snapshot create web old")
    write(pool(site, "n1") / "web.raw", far, b"later")
    for name in ("web.efivars", "web.tpm"):
        write(pool(site, "n1") / name, 4096, os.urandom(512))
    small = {name: (pool(site, "n1") / name).read_bytes() for name in ("web.efivars", "web.tpm", "web.qcow2")}

    refused(site, "vm migrate web", "--with-disks")
    refused(site, "vm migrate web n1", "already there")
    check = site.json("vm", "migrate", "web", "n2", "--dry-run")
    assert check["offline"] and 2 * MIB <= check["disk_bytes"] < 16 * MIB and not files(site, "n2", "web")

    assert 2 * MIB <= site.json("vm", "migrate", "web", "n2")["bytes"] < 16 * MIB
    assert where(site, "web") == ("n2", "stopped") and files(site, "n1", "web") == []
    disk = pool(site, "n2") / "web.raw"
    assert disk.stat().st_size == 2 * TIB and disk.stat().st_blocks * 512 < 4 * MIB
    assert read(disk, far, len(data)) == b"later" + data[5:]
    assert small == {name: (pool(site, "n2") / name).read_bytes() for name in small}
    assert site.json("vm", "snapshot", "list", "web")["snapshots"][0]["node"] == "n2"
    site.run("vm snapshot restore web old")
    assert read(disk, far, len(data)) == data


def test_a_template_moves_but_replaces_no_image(site):
    write(pool(site, "n1") / "base.raw", 0, b"base" * 1024)
    site.create_vm("base", 'template = true\ndisks = [{ image = "local/base.raw" }]', node="n1")
    write(pool(site, "n3") / "base.raw", 0, b"other")
    refused(site, "vm migrate base n3", "already has an image")
    assert (pool(site, "n3") / "base.raw").read_bytes() == b"other"
    site.run("vm migrate base n2")
    site.run("vm clone base copy")
    assert [path.read_bytes() for path in pool(site, "n2").glob("copy*")] == [b"base" * 1024]


def test_a_cancelled_migration_leaves_the_vm_as_it_was(site):
    data = os.urandom(32 * MIB)
    write(pool(site, "n1") / "slow.raw", 0, data)
    site.create_vm("slow", 'disks = [{ image = "local/slow.raw" }]', node="n1")
    task = site.run("vm migrate slow n2 --bandwidth 1MiB --no-wait").stdout.strip()
    refused(site, "vm snapshot create slow now", task)
    site.run(f"task cancel {task}")
    wait("the task ends", lambda: site.json("task", "show", task)["state"] == "cancelled")
    assert where(site, "slow") == ("n1", "stopped") and files(site, "n2", "slow") == []
    assert (pool(site, "n1") / "slow.raw").read_bytes() == data


def test_only_a_vm_without_local_disks_leaves_a_node_that_is_down(site):
    for name in ("shared", "local"):
        site.create_vm(name, f'disks = [{{ image = "{name}/down.raw", size = "1MiB" }}]', node="n3")
    site.node("n3").kill()
    refused(site, "vm migrate local n2", "n3 does not answer")
    assert site.json("vm", "migrate", "shared", "n2")["bytes"] == 0
    assert (where(site, "shared")[0], where(site, "local")[0]) == ("n2", "n3")
