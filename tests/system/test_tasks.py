"""Tasks outlive their agent and node, the lock names its task, and a cut-off executor does no harm."""

import json
import signal
import subprocess
import tempfile
from contextlib import closing, contextmanager

import pytest
from browser import Ui
from cluster import PROGRAMS, Cluster, Node, wait
from playwright.sync_api import expect

MIB = 1 << 20


@contextmanager
def formed(count):
    """A cluster with the stopped VM `web` on its last node, which has crash points."""
    with tempfile.TemporaryDirectory(prefix="hf-", ignore_cleanup_errors=True) as folder:
        cluster = Cluster(folder, count)
        victim = cluster.nodes[-1]
        victim.wrapper = ["env", f"HOLDFAST_CRASH_FILE={folder}/crash"]
        with cluster:
            (cluster.folder / "shared/web.raw").write_bytes(b"w" * MIB)
            cluster.create_vm("web", 'disks = [{ image = "shared/web.raw" }]', node=victim.name)
            yield cluster, victim


@pytest.fixture(scope="module")
def three():
    with formed(3) as found:
        yield found


def unfinished(node):
    def ask():
        return node.ctl("task", "unfinished", "-o", "json", check=False)
    return json.loads(wait("there is a quorum", lambda: (ran := ask()).returncode == 0 and ran).stdout)


def interrupt(cluster, point, command):
    """Runs a command until the agent has reached its crash point."""
    hit = cluster.folder / "crash.hit"
    hit.unlink(missing_ok=True)
    (cluster.folder / "crash").write_text(point)
    with subprocess.Popen([PROGRAMS / "clusterctl", *command.split()], env=cluster.nodes[0].environment()) as client:
        try:
            wait(f"the agent reaches `{point}`", hit.exists)
        finally:
            client.kill()


@contextmanager
def cut_off(cluster, point, command):
    """Freezes the executor until it is fenced, and yields its operation. Afterwards, lets it return and clean up."""
    interrupt(cluster, f"{point} stop", command)
    try:
        yield wait("the operation waits", lambda: [it for it in unfinished(cluster) if it["state"] == "waiting"])[0]
    finally:
        cluster.nodes[-1].process.send_signal(signal.SIGCONT)
    cluster.wait_online()
    wait("nothing is unfinished", lambda: not unfinished(cluster))


def files(cluster):
    return {path for path in (cluster.folder / "shared").rglob("*") if path.is_file()}


def test_tasks_outlive_their_agent():
    with formed(1) as (cluster, victim):
        cluster.create_vm("other")
        plain = cluster.json("vm", "delete", "other")["task_id"]
        done = cluster.json("vm", "snapshot", "create", "web", "one")["task_id"]
        log = cluster.ctl("task", "log", done).stdout
        wait("both are stored", lambda: cluster.ctl("config", "ls", "--all").stdout.count("status/tasks/") >= 2)
        interrupt(cluster, "commit", "vm snapshot create web two")
        victim.process.wait()
        victim.start()
        wait("the snapshot is undone", lambda: not unfinished(cluster))
        newest, *older = cluster.json("task", "list")["tasks"]
        assert (newest["kind"], newest["state"], newest["reason"]) == ("vm.snapshot", "failed", "aborted")
        assert [task["task_id"] for task in older[:2]] == [done, plain] and older[0]["state"] == "done"
        assert log and cluster.ctl("task", "log", done).stdout == log
        assert "interrupted" in cluster.ctl("task", "wait", newest["task_id"], check=False).stderr
        cluster.ctl("vm", "snapshot", "create", "web", "two")


def test_a_clone_that_is_refused_after_its_copy_leaves_nothing(three):
    cluster, _ = three
    for name in ("own.raw", "common.raw"):
        (cluster.folder / "shared" / name).write_bytes(b"d" * MIB)
    cluster.create_vm("own", 'disks = [{ image = "shared/own.raw" }, { image = "shared/common.raw", readonly = true }]')
    # A read-only disk is not copied, so only the creation of the clone misses it.
    (cluster.folder / "shared/common.raw").unlink()
    before = files(cluster)
    refused = cluster.ctl("vm", "clone", "own", "twin", check=False)
    assert refused.returncode != 0 and "common.raw" in refused.stderr
    assert "deleted the new image shared/twin.raw" in refused.stdout + refused.stderr
    assert files(cluster) == before and not unfinished(cluster)
    assert "twin" not in cluster.ctl("vm", "list").stdout


def test_a_cut_off_executor_cannot_commit(three):
    cluster, _ = three
    before = files(cluster)
    with cut_off(cluster, "commit", "vm snapshot create web late") as operation:
        task = operation["task_id"]
        assert not operation["locked"] and not operation["committed"]
        assert cluster.json("task", "show", task)["state"] == "failed"
        assert task in [it["task_id"] for it in cluster.json("task", "list")["tasks"]]
        assert files(cluster) == before
    assert "late" not in cluster.ctl("vm", "snapshot", "list", "web").stdout
    assert cluster.json("task", "show", task)["state"] == "failed"
    assert files(cluster) == before


def test_an_image_is_not_deleted_while_it_is_copied(three):
    cluster, victim = three
    (cluster.folder / "shared/base.raw").write_bytes(b"b" * MIB)
    (cluster.folder / "crash").write_text("copied stop")
    (hit := cluster.folder / "crash.hit").unlink(missing_ok=True)
    command = [PROGRAMS / "clusterctl", *"vm create copy --image shared/base.raw --memory 64MiB".split()]
    with subprocess.Popen(command, env=victim.environment()):
        try:
            wait("the copy has begun", hit.exists)
            unfinished(cluster)
            assert "is copying" in cluster.ctl("image", "delete", "shared/base.raw", check=False).stderr
        finally:
            victim.process.send_signal(signal.SIGCONT)
    wait("nothing is unfinished", lambda: not unfinished(cluster))
    cluster.ctl("image", "delete", "shared/base.raw")
    cluster.wait_online()


def test_a_disk_that_is_being_changed_stays_locked(three):
    cluster, _ = three
    disk = cluster.folder / "shared/web.raw"
    with cut_off(cluster, "committed", "vm disk resize web shared/web.raw 2MiB") as operation:
        assert operation["locked"] and "may still write" in operation["note"]
        refused = cluster.ctl("vm", "delete", "web", check=False)
        assert f"busy with task {operation['task_id']}" in refused.stderr
        assert disk.stat().st_size == MIB
    cluster.ctl("task", "wait", operation["task_id"])
    assert disk.stat().st_size == 2 * MIB


@pytest.mark.full
@pytest.mark.parametrize("remedy", ["Resolve", "Forget"])
def test_the_ui_resolves_the_task_of_a_node_that_is_off(browser, remedy):
    with formed(3) as (cluster, _), closing(Ui(browser, cluster)) as ui:
        assert cluster.admin.get("/api/v1/operations").json() == {"operations": []}
        interrupt(cluster, "commit", "vm snapshot create web lost")
        wait("the operation waits", lambda: unfinished(cluster)[0]["state"] == "waiting")
        page = ui.log_in(path="/tasks")
        page.get_by_role("button", name="Actions for task").click()
        page.get_by_role("menuitem", name=remedy).click()
        dialog = page.locator("dialog[open]")
        expect(dialog).to_contain_text("n3 must be powered off")
        dialog.get_by_role("textbox").fill("web")
        dialog.get_by_role("button", name=remedy).click()
        wait("nothing is unfinished", lambda: not unfinished(cluster))


def test_a_restored_cluster_deletes_nothing_by_itself():
    with formed(3) as (cluster, _):
        disk, backup = cluster.folder / "shared/web.raw", cluster.folder / "config.hfb"
        # Without fencing, no other node finishes the delete.
        cluster.ctl("ha", "disarm")
        interrupt(cluster, "committed", "vm delete web --with-disks")
        task = unfinished(cluster)[0]["task_id"]
        cluster.ctl("cluster", "backup", backup)
        for node in cluster.nodes:
            node.kill()
        fresh = Node(cluster.folder, 4)
        cluster.nodes.append(fresh)
        fresh.start()
        fresh.ctl("cluster", "restore", backup, "--yes")
        # The recovery loop makes its first pass when the agent starts.
        fresh.kill()
        fresh.start()
        [operation] = unfinished(fresh)
        assert (operation["state"], operation["pending"]) == ("restored", ["delete image `shared/web.raw`"])
        assert "--yes" in fresh.ctl("task", "resolve", task, check=False).stderr
        assert disk.exists()
        fresh.ctl("task", "resolve", task, "--yes")
        wait("the delete is finished", lambda: not unfinished(fresh))
        assert not disk.exists()
