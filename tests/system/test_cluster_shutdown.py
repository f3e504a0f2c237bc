"""`cluster shutdown` and `node reboot`. Each agent has its own /run and processes, and only stand-ins on its PATH."""

import json
import tempfile
import time

import pytest
from cluster import LIMIT, Cluster, wait

SYSTEMCTL = """#!/bin/sh
case "$*" in
poweroff) echo poweroff >>"${0%/*}/../calls" && kill -TERM $PPID ;;
reboot) [ ! -e "${0%/*}/../refuses" ] && echo reboot >>"${0%/*}/../calls" && exec /bin/sleep 600 ;;
*list-jobs) echo '1 poweroff.target start waiting' ;;
esac
"""


@pytest.fixture
def site():
    with tempfile.TemporaryDirectory(prefix="hf-", ignore_cleanup_errors=True) as folder:
        cluster = Cluster(folder, count=3, config="[timing]\nlease_ms = 5000\n", machines=True)
        for node in cluster.nodes:
            (node.folder / "bin/systemctl").write_text(SYSTEMCTL)
            (node.folder / "bin/systemctl").chmod(0o755)
            node.wrapper = ["/bin/sh", "-c", '[ $$ = 1 ] && /bin/mkdir -p /run/systemd/system && exec "$@"', "sh"]
        with cluster:
            yield cluster


def listed(cluster, noun, field):
    ran = cluster.ctl(noun, "list", "-o", "json", check=False)
    return {} if ran.returncode else {it["name"]: field(it) for it in json.loads(ran.stdout)[f"{noun}s"]}


def wait_voters(cluster):
    wait("all nodes vote", lambda: cluster.json("cluster", "status")["failures_tolerated"] == 1)


def test_the_nodes_power_off_without_their_leader_and_a_late_one_is_not_fenced(site):
    n1, n2, n3 = site.nodes
    path = "/api/v1/cluster/shutdown"
    site.user("olga", "operator")
    assert site.api(site.token("olga")).post(path, json={"cluster": "test"}).status_code == 403
    assert site.admin.post(path, json={"cluster": "other"}).status_code == 400
    assert "--yes" in site.ctl("cluster", "shutdown", check=False).stderr
    assert "10s to 1h" in site.ctl("cluster", "shutdown", "--yes", "--limit", "1s", check=False).stderr
    assert site.json("cluster", "shutdown", "--dry-run")["nodes"] == ["n1", "n2", "n3"]

    wait_voters(site)
    if not listed(site, "node", lambda it: it["leader"])["n3"]:
        site.ctl("cluster", "transfer-leader", "n3")
    n3.kill()
    # As if the UPS daemon of each node ran the command.
    tasks = {n2.ctl("cluster", "shutdown", "--yes", "--no-wait").stdout for _ in range(2)}
    assert len(tasks) == 1
    said = n1.ctl("cluster", "shutdown", "--yes", "--limit", "1min").stderr
    assert "n2 is ready" in said and "n3 does not answer" in said
    for node in (n1, n2):
        assert node.process.wait(LIMIT) == 0
        assert (node.folder / "calls").read_text() == "poweroff\n"

    # A node that has booted gets its lease only after the time that fences a silent node.
    n1.start()
    n3.start()
    expected = {"n1": "online", "n2": "maintenance", "n3": "online"}
    wait("two nodes are back", lambda: listed(site, "node", lambda it: it["state"]) == expected)


def test_a_reboot_that_ends_the_agent_at_once_is_done_and_a_refused_one_has_failed(site):
    n1, n2, _ = site.nodes
    wait_voters(site)
    (n2.folder / "refuses").touch()
    refused = n1.ctl("node", "reboot", "n2", check=False)
    assert refused.returncode and "cannot shut down or reboot" in refused.stderr
    (n2.folder / "refuses").unlink()
    n1.ctl("node", "reboot", "n2", "--no-wait")
    wait("systemd is asked", (n2.folder / "calls").exists)
    n2.kill()
    n2.start()

    def states():
        ran = n1.ctl("task", "list", "-o", "json", check=False)
        tasks = [] if ran.returncode else json.loads(ran.stdout)["tasks"]
        return [it["state"] for it in tasks if it["kind"] == "node.reboot"]
    wait("both tasks have ended", lambda: len(states()) == 2 and "running" not in states())
    assert states() == ["done", "failed"]


def test_guests_stop_in_order_and_those_that_ran_return(machines):
    n1, n2, n3 = machines.nodes
    wait_voters(machines)
    machines.ctl("config", "set", "cluster", "ha.frozen_limit=30s")
    # `hlt` for ever at the reset vector, so it ignores the power button.
    (machines.folder / "deaf.bin").write_bytes(bytes(0xfff0) + b"\xf4\xeb\xfd".ljust(16, b"\0"))
    machines.ctl("image", "import", machines.folder / "deaf.bin", "--pool", "shared", "--kind", "firmware")
    machines.create_vm("deaf", node="n2")
    machines.ctl("vm", "set", "deaf", "boot.firmware=shared/deaf.bin")
    machines.ctl("vm", "start", "deaf")
    machines.create_vm("off", "[ha]\nenabled = true", "n1")
    machines.create_vm("router", "[startup]\norder = 1", "n1", start=True)
    machines.create_vm("db", "[ha]\nenabled = true", "n2", start=True)
    machines.create_vm("web", '[ha]\nenabled = true\nafter = ["db"]', "n3", start=True)

    def vms():
        return listed(machines, "vm", lambda it: (it["phase"], it["node"]))
    before = vms()
    assert (before["deaf"], before["web"]) == (("started", "n2"), ("started", "n3"))
    stages = machines.json("cluster", "shutdown", "--dry-run")["stages"]
    assert [stage["vms"] for stage in stages] == [["web"], ["db", "deaf"], ["router"]]

    begin = time.monotonic()
    machines.ctl("cluster", "shutdown", "--yes", "--no-wait", "--limit", "40s")
    wait("it is the router's turn", lambda: "shutting down router" in n1.log(), longest_pause=0.05)
    assert time.monotonic() - begin >= 20, "it must wait two thirds of the guests' 30 s for `deaf`"
    for node in machines.nodes:
        node.process.wait(LIMIT)
    for node, line in [(n1, "router was shut down"), (n2, "db was shut down"), (n3, "web was shut down"),
                       (n2, "deaf did not power off in time")]:
        assert line in node.log()

    # n3 never returns.
    n1.start()
    n2.start()
    after = wait("the VMs run", lambda: (now := vms()) and [
        vm for vm, (phase, _) in sorted(now.items()) if phase != "started"] == ["off"] and now)
    assert after.pop("web")[1] != "n3"
    assert after == {vm: state for vm, state in before.items() if vm != "web"}
