"""An HA VM whose node loses its lease keeps its memory, and resumes unless it has failed over."""

import json
import time
from contextlib import contextmanager

from cluster import run, wait
from writer import Writer, assert_instant, read_image


def start(machines, name):
    """A guest on n2 that writes all the time."""
    wait("all nodes vote", lambda: machines.json("cluster", "status")["failures_tolerated"] == 1)
    vm = Writer(machines, name, "n2", ha=True)
    wait("it may be isolated", lambda: file_on_n2(vm, "isolation").read_bytes())
    return vm


def file_on_n2(vm, name):
    return vm.cluster.node("n2").folder / "run/vms" / vm.name / name


@contextmanager
def link_down(link, *within):
    run(*within, "ip", "link", "set", link, "down")
    try:
        yield
    finally:
        run(*within, "ip", "link", "set", link, "up")


def wait_isolated(vm):
    def shown():
        ran = vm.cluster.node("n2").ctl("vm", "show", vm.name, "-o", "json", check=False)
        return ran.returncode == 0 and json.loads(ran.stdout)["isolated"]
    wait("its writes have drained", lambda: "isolated: the node's lease" in file_on_n2(vm, "process.log").read_text())
    wait("its node shows it as isolated", shown)


def stop_and_check(vm):
    earliest = vm.advance()
    vm.cluster.ctl("vm", "stop", vm.name)
    assert_instant([read_image(path) for path in vm.images()], earliest, vm.progress() + 1)


def test_a_switch_reboot_restarts_no_vm(machines):
    vm = start(machines, "web")
    before = machines.json("vm", "show", "web")

    def traces():
        return [path.stat().st_mtime_ns for path in vm.images()], file_on_n2(vm, "console.log").read_bytes()

    with link_down("switch"):
        wait_isolated(vm)
        quiet = traces()
        # Longer than the agent lets a process live that has not isolated its guest.
        time.sleep(1.5)
        assert traces() == quiet
    wait("it resumes", lambda: "resumed after isolation" in machines.ctl("ha", "events", "web", check=False).stdout)
    after = machines.json("vm", "show", "web")
    assert (after["node"], after["generation"]) == ("n2", before["generation"])
    assert not after["isolated"] and not after["paused"]
    stop_and_check(vm)


def test_a_vm_that_has_failed_over_never_resumes(machines):
    vm = start(machines, "db")

    def has_failed_over():
        ran = machines.ctl("vm", "list", "-o", "json", check=False)
        listed = json.loads(ran.stdout)["vms"] if ran.returncode == 0 else []
        return any(it["name"] == "db" and it["node"] != "n2" and it["phase"] == "started" for it in listed)

    with link_down("eth0", "nsenter", "--net", "--target", machines.node("n2").pid):
        wait_isolated(vm)
        console = file_on_n2(vm, "console.log").read_bytes()
        # These nodes have no watchdog, so the new owner passes no lock: the old process must release its own.
        wait("it fails over", has_failed_over)
        vm.advance()
        assert file_on_n2(vm, "state.json").exists()
    wait("the isolated process ends", lambda: not file_on_n2(vm, "state.json").exists())
    machines.wait_online()
    assert file_on_n2(vm, "console.log").read_bytes() == console
    stop_and_check(vm)
