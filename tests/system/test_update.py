"""`cluster update` with real agents. Their PATH has only the stand-ins of apt_host.sh and machine.sh."""

import tempfile
from contextlib import contextmanager

import pytest
from cluster import HERE, LIMIT, Cluster, wait
from in_node import host_has
from playwright.sync_api import expect
from screens import button, look, press, row, shows_command

CONFIG = "manage_packages = true\n[timing]\nlease_ms = 5000"
HOLDFAST = "Inst holdfast [1.0] (2.0 Holdfast:stable [amd64])\n"
KERNEL = """Inst linux-image-99.0-new (99.0-1 Debian:13/stable [amd64])
Inst linux-image-amd64 [6.12-1] (99.0-1 Debian:13/stable [amd64])
"""


def write(node, **files):
    for name, text in files.items():
        (node.folder / "host" / name).write_text(text)


def lines(node, name):
    return (node.folder / "host" / name).read_text().splitlines()


def start(cluster, *flags):
    def ready():
        return '"obstacles": []' in cluster.ctl("cluster", "update", "--dry-run", "-o", "json", check=False).stdout
    wait("all nodes answer", ready)
    cluster.ctl("cluster", "update", "--yes", *flags)


@contextmanager
def updatable():
    with tempfile.TemporaryDirectory(prefix="hf-", ignore_cleanup_errors=True) as folder:
        cluster = Cluster(folder, count=3, config=CONFIG, machines=True)
        for node in cluster.nodes:
            (node.folder / "host").mkdir()
            write(node, pending=HOLDFAST, dkms="", installs="")
            for program in ["boot", "apt-get", "dpkg", "dkms", "linux-version", "systemctl", "systemd-run"]:
                (node.folder / "bin" / program).symlink_to(HERE / "apt_host.sh")
            node.wrapper = [node.folder / "bin/boot"]
        with open(cluster.node("n3").folder / "agent.toml", "a") as config:
            config.write("[node]\nwitness = true\n")
        with cluster:
            yield cluster


@pytest.fixture(scope="module")
def cluster():
    with updatable() as cluster:
        yield cluster


# Three agents in an emulated node are too slow for the default set.
@(pytest.mark.quick if host_has("kvm") else pytest.mark.full)
@pytest.mark.needs("kvm")
def test_vms_that_would_stop_are_listed_first_and_need_stop_vms(cluster):
    cluster.ctl("node", "drain", "n2")
    cluster.create_vm("stuck", node="n1", start=True)
    try:
        update = ["cluster", "update", "--reboot", "always"]
        wait("there is no obstacle", lambda: cluster.ctl(*update, "--dry-run", check=False).returncode == 0)
        refused = cluster.ctl(*update, "--yes", check=False)
        assert "stuck n1 off during the reboot" in " ".join(refused.stdout.split())
        assert refused.returncode == 4 and "it would stop stuck" in refused.stderr and "--stop-vms" in refused.stderr
        # With the flag, only the confirmation is missing.
        assert "--yes" in cluster.ctl(*update, "--stop-vms", check=False).stderr
        direct = cluster.admin.post("/api/v1/cluster/update", json={"reboot": "always"})
        assert not direct.ok and "would stop stuck" in direct.text
        assert cluster.json("cluster", "update", "status")["state"] == "none"
        assert cluster.json("vm", "show", "stuck")["phase"] == "started"
    finally:
        cluster.ctl("vm", "stop", "stuck")
        cluster.ctl("vm", "delete", "stuck", "--yes")
        cluster.ctl("node", "resume", "n2")


def test_nodes_are_updated_in_turn_through_restarts_failures_and_a_new_leader(cluster, ui):
    n1, n2, witness = cluster.nodes
    write(n2, pending=HOLDFAST + KERNEL, dkms="zfs/2.3.9, 6.12-old, x86_64: installed\n", hold="yes")

    def steps(update):
        return [f"{node['node']} {node['step']}" for node in update["nodes"]]

    def ended():
        for node in cluster.nodes:
            if node.process.poll() is not None:
                node.start()
        update = cluster.json("cluster", "update", "status")
        return update["state"] != "running" and update

    def drained():
        return [node["name"] for node in cluster.json("node", "list")["nodes"] if node["draining"]]

    plan = cluster.json("cluster", "update", "--dry-run")
    assert [(node["node"], len(node["packages"]), node["reboots"]) for node in plan["nodes"]] == [
        ("n2", 3, True), ("n3", 1, False), ("n1", 1, False)]
    assert (plan["obstacles"], plan["vms"]) == ([], [])
    assert "--yes" in cluster.ctl("cluster", "update", check=False).stderr
    cluster.user("olga", "operator")
    operator, path = cluster.api(cluster.token("olga")), "/api/v1/cluster/update"
    assert operator.get(path).json()["state"] == "none"
    assert operator.post(path, json={}).status_code == 403
    assert cluster.admin.post(path, json={"reboot": "maybe"}).status_code == 400

    # The leader changes while n2 installs. Then its agent restarts, and ZFS is missing from its new kernel.
    ui.log_in(path="/settings/updates")
    button(press(ui.page, "Check for updates"), "Check").click()
    expect(row(ui.page, "n2")).to_contain_text("3 pending")
    look(ui, "updates")
    dialog = press(ui.page, "Update the nodes")
    shows_command(ui, dialog, "clusterctl cluster update --no-refresh")
    button(dialog, "Update").click()
    wait("apt runs on n2", lambda: lines(n2, "installs"))
    expect(row(ui.page, "n2")).to_contain_text("Install")
    ui.page.goto("about:blank")
    assert drained() == ["n2"]
    assert "still running" in cluster.ctl("cluster", "update", "--yes", check=False).stderr
    cluster.ctl("cluster", "transfer-leader", "n3")
    write(n2, hold="")
    halted = cluster.ctl("cluster", "update", "status", "--watch", check=False)
    assert halted.returncode == 1 and "DKMS has not built zfs for kernel 99.0-new" in " ".join(halted.stderr.split())
    assert steps(ended()) == ["n2 reboot", "n3 waiting", "n1 waiting"]
    [install] = lines(n2, "installs")
    assert install.endswith(" holdfast=2.0 linux-image-amd64=99.0-1")
    assert (drained(), len(lines(n2, "boots")), lines(n1, "installs")) == (["n2"], 1, [])

    # The next run reboots and resumes n2, and halts where apt fails.
    write(n2, dkms="zfs/2.3.9, 99.0-new, x86_64: installed\n")
    for node in (n1, witness):
        write(node, fail="E: No space left on device\n")
    start(cluster, "--no-wait")
    update = wait("the update ends", ended)
    assert update["state"] == "failed" and "No space left on device" in update["error"]
    assert update["nodes"][0] == {"node": "n2", "step": "done", "rebooted": True, "drained": False}
    assert [node["step"] for node in update["nodes"][1:]] == ["install", "waiting"]
    assert len(lines(n2, "boots")) == 2 and "n2" not in drained()
    first, last = (cluster.node(node["node"]) for node in update["nodes"][1:])

    # A cancellation lets apt finish, and begins no further node.
    for node in (first, last):
        write(node, fail="")
    write(first, hold="yes")
    start(cluster, "--no-wait")
    wait("apt runs again", lambda: len(lines(first, "installs")) == 2)
    assert cluster.json("cluster", "update", "cancel")["state"] == "cancelled"
    starts = first.log().count("member of `test`")
    write(first, hold="")
    wait("the agent has restarted", lambda: first.log().count("member of `test`") > starts)
    assert (lines(first, "pending"), lines(last, "installs")) == ([], [])

    start(cluster)
    assert steps(ended()) == [f"{first.name} done", f"{last.name} done"]
    assert drained() == [] and [len(lines(node, "boots")) for node in cluster.nodes] == [1, 2, 1]
    assert not any(node["included"] for node in cluster.json("cluster", "update")["nodes"])
    audit = cluster.admin.get("/api/v1/audit").text
    assert "Updates.Start" in audit and "Updates.Cancel" in audit

    # A shutdown cancels an update, and does not wait for its apt.
    for node in cluster.nodes:
        write(node, pending=HOLDFAST, hold="yes", installs="")
    start(cluster, "--no-wait", "--reboot", "always")
    wait("apt runs", lambda: any(lines(node, "installs") for node in cluster.nodes))
    cluster.ctl("cluster", "shutdown", "--yes", "--no-wait")
    for node in (n1, n2):
        node.process.wait(LIMIT)
    n1.start()
    wait("the update is cancelled",
         lambda: "cancelled by a cluster shutdown" in n1.ctl("cluster", "update", "status", check=False).stdout)
