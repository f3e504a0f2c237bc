"""VMs with very large disks or memory, in cgroups. The agents are told that their host has 1 TiB of memory."""

import os
import signal
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest
from cluster import descendants, run, wait
from conftest import formed

MIB, GIB, TIB = 1 << 20, 1 << 30, 1 << 40

# The node has cgroup v2, and a hierarchy that the tests may change.
pytestmark = pytest.mark.needs("node")


@pytest.fixture(scope="module")
def machines():
    with tempfile.NamedTemporaryFile("w") as meminfo, pytest.MonkeyPatch.context() as patch:
        print(f"MemTotal: {TIB >> 10} kB\nMemAvailable: {TIB >> 10} kB", file=meminfo, flush=True)
        for key, value in [("MEMINFO", meminfo.name), ("CGROUPS", "1"), ("RESTART_AGENT", "1")]:
            patch.setenv(key, value)
        for cluster in formed(count=2, machines=True):
            # A snapshot with memory needs as much free space as the VM has memory. A tmpfs can claim any size.
            for node in cluster.nodes:
                run("nsenter", "--mount", "--target", node.pid,
                    "mount", "--options-source=disable", "-o", f"remount,size={TIB}", "tmpfs", "/run")
            cluster.ctl("storage", "create", "own", "--kind", "local-dir", "--path", "/run/own", "--create")
            yield cluster


def cgroup(node, vm):
    [found] = Path("/sys/fs/cgroup/holdfast").glob(f"*-{node}-run/{vm}")
    return found


def mib(node, vm, file):
    return int((cgroup(node, vm) / file).read_text()) // MIB


def start(machines, vm, keys):
    machines.create_vm(vm, keys, node="n1", start=True)
    wait("the guest runs", lambda: "guest ready" in machines.ctl("vm", "log", vm).stdout)


def long_task(machines, *command):
    task = machines.ctl(*command, "--no-wait").stdout.strip()
    wait("the task ends", lambda: machines.json("task", "show", task)["state"] != "running", 600)
    shown = machines.json("task", "show", task)
    assert shown["state"] == "done", shown


def migrate(machines, vm):
    long_task(machines, "vm", "migrate", vm, "n2")
    shown = machines.json("vm", "show", vm)
    assert (shown["node"], shown["phase"]) == ("n2", "started")


def restart_agent(node):
    for pid in descendants(node.pid):
        with suppress(OSError):
            if Path(f"/proc/{pid}/comm").read_text() == "node-agent\n":
                os.kill(pid, signal.SIGKILL)


def test_a_small_vm_with_a_sparse_8_tib_disk_stays_within_its_limit(machines):
    def image(node):
        return Path(f"/proc/{machines.node(node).pid}/root/run/own/wide.raw")

    start(machines, "wide", 'memory = "128MiB"\ndisks = [{ image = "own/wide.raw", size = "8TiB" }]')
    data = {offset: os.urandom(4096) for offset in (0, 3 * TIB, 8 * TIB - 4096)}
    with open(image("n1"), "r+b") as disk:
        for offset, page in data.items():
            os.pwrite(disk.fileno(), page, offset)
    limit = 128 + 304 + 8 * (8 + 128)
    assert mib("n1", "wide", "memory.max") == limit

    machines.ctl("vm", "snapshot", "create", "wide", "copy")
    assert mib("n1", "wide", "memory.peak") < 128
    machines.ctl("vm", "snapshot", "delete", "wide", "copy")

    # The migration has to do without the allowance for copies.
    (cgroup("n1", "wide") / "memory.max").write_text(str((128 + 304) * MIB))
    migrate(machines, "wide")
    with open(image("n2"), "rb") as disk:
        assert {offset: os.pread(disk.fileno(), 4096, offset) for offset in data} == data
    assert mib("n2", "wide", "memory.max") == limit and mib("n2", "wide", "memory.peak") < 128

    machines.ctl("vm", "disk", "resize", "wide", "0", "+1TiB")
    wait("the limit follows the disk", lambda: mib("n2", "wide", "memory.max") >= limit + 128)

    # As release 0.2.0 leaves it.
    (cgroup("n2", "wide") / "memory.max").write_text(str((128 + 304) * MIB))
    restart_agent(machines.node("n2"))
    wait("the next agent raises the limit", lambda: mib("n2", "wide", "memory.max") >= limit + 128)
    machines.wait_online()
    machines.ctl("vm", "shutdown", "wide")


def test_a_vm_with_512_gib_of_untouched_memory_migrates_and_is_saved(machines):
    start(machines, "tall", 'memory = "512GiB"\ndisks = [{ image = "own/tall.raw", size = "1MiB" }]')
    assert mib("n1", "tall", "memory.max") == 512 * 1024 + 304 + 512 * 8
    migrate(machines, "tall")
    assert machines.json("node", "show", "n2")["memory_reserved_bytes"] >= 512 * GIB + (24 + 512 * 8) * MIB

    long_task(machines, "vm", "snapshot", "create", "tall", "saved", "--memory")
    [snapshot] = machines.json("vm", "snapshot", "list", "tall")["snapshots"]
    assert snapshot["complete"] and snapshot["memory_bytes"] == 512 * GIB
    peak = mib("n2", "tall", "memory.peak")
    assert peak < 1024, f"untouched memory took {peak} MiB"
    machines.ctl("vm", "shutdown", "tall")
