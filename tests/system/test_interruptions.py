"""Work on an HA VM that outlasts its node's lease, or that a migration or an outage interrupts."""

import ctypes
import os
import select
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import LIMIT, descendants
from repositories import LOCK, Rest
from test_backup_jobs import NEVER, ended
from test_isolation import link_down, start, stop_and_check, wait_isolated

FAN_CLOEXEC, FAN_CLASS_CONTENT, FAN_MARK_ADD, FAN_OPEN_PERM, FAN_ALLOW = 1, 4, 1, 0x10000, 1


@pytest.fixture(scope="module")
def vm(machines):
    vm = start(machines, "web")
    yield vm
    stop_and_check(vm)


def outage(vm):
    with link_down("switch"):
        wait_isolated(vm)


def migration(vm):
    vm.cluster.ctl("vm", "migrate", vm.name, "n3")


@pytest.mark.parametrize("interrupt", [outage, migration])
def test_a_job_repeats_an_interrupted_backup(machines, vm, interrupt):
    name = interrupt.__name__
    with Rest(machines, name) as repo:
        machines.ctl("backup", "job", "create", name, "--repo", name, "--schedule", NEVER, "--vm", vm.name)
        with repo.relay.holding(LOCK) as held:
            machines.node("n2").ctl("backup", "job", "run", name, "--no-wait")
            held()
            interrupt(vm)
        runs = ended(machines, name)
        assert runs.get("last_success_unix_ms"), runs
        assert len(vm.listed(name)) == 1


def holding_opens(path):
    """A fanotify(7) group. Each open of `path` waits until the group allows it or is closed."""
    libc = ctypes.CDLL(None, use_errno=True)
    group = libc.fanotify_init(FAN_CLOEXEC | FAN_CLASS_CONTENT, os.O_RDONLY)
    if group < 0 or libc.fanotify_mark(group, FAN_MARK_ADD, ctypes.c_uint64(FAN_OPEN_PERM), -1, bytes(path)):
        pytest.skip(f"no fanotify permission events: {os.strerror(ctypes.get_errno())}")
    return open(group, "r+b", buffering=0)


def test_a_migration_waits_for_a_disk_that_is_slower_than_the_lease(machines, vm):
    lease_s, target = machines.json("ha", "status")["lease_ms"] / 1000, descendants(machines.node("n1").pid)
    with ThreadPoolExecutor() as pool, holding_opens(vm.images()[0]) as group:
        moved = pool.submit(machines.ctl, "vm", "migrate", vm.name, "n1")
        while True:
            assert select.select([group], [], [], LIMIT)[0], "the target does not open the disk"
            descriptor, pid = struct.unpack("16xii", group.read(24))
            os.close(descriptor)
            if pid in target:
                break
            group.write(struct.pack("iI", descriptor, FAN_ALLOW))
        # A deadline lies at most 0.6 of the lease ahead.
        time.sleep(0.7 * lease_s)
    moved.result()
    assert machines.json("vm", "show", vm.name)["node"] == "n1"
