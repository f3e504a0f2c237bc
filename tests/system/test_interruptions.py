"""Work on an HA VM that outlasts its node's lease, or that a migration or an outage interrupts."""

import subprocess

import pytest
from repositories import LOCK, Rest
from test_backup_jobs import NEVER, ended
from test_isolation import link_down, start, stop_and_check, wait_isolated
from test_links import agent_of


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


def test_a_migration_waits_for_a_disk_that_is_slower_than_the_lease(machines, vm):
    # A deadline lies at most 0.6 of the lease ahead.
    delay_ms = machines.json("ha", "status")["lease_ms"] * 7 // 10
    slow_lookups = ["strace", "--follow-forks", "--detach-on=execve", f"--attach={agent_of(machines.node('n1'))}",
                    f"--trace-path={vm.images()[0]}", "--trace=statx", f"--inject=statx:delay_enter={delay_ms}ms"]
    with subprocess.Popen(slow_lookups, stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert "attached" in tracer.stderr.readline()
            machines.ctl("vm", "migrate", vm.name, "n1")
        finally:
            tracer.terminate()
        assert "(DELAYED)" in tracer.stderr.read()
    assert machines.json("vm", "show", vm.name)["node"] == "n1"
