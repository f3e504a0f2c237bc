"""Faults in the middle of backups. The guest goes on, nothing incomplete is listed, and the next backup is exact."""

import hashlib
import os
import shutil
import signal
from pathlib import Path

import pytest
from cluster import descendants, run, wait
from conftest import formed
from repositories import LOCK, PACK, SNAPSHOT, Repository, Rest
from writer import Writer, assert_full, assert_incremental


@pytest.fixture(scope="module")
def machines():
    """One machine, which restarts its agent."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RESTART_AGENT", "1")
        yield from formed(machines=True)


@pytest.fixture(scope="module")
def writer(machines):
    return Writer(machines, "web", "n1")


@pytest.fixture
def vm(machines, writer):
    """It runs, and no backup of an earlier test is under way."""
    writer.start()
    yield writer
    for task in writer.tasks:
        machines.ctl("task", "cancel", task, check=False)
        machines.ctl("task", "wait", task, check=False)
    writer.tasks.clear()


def assert_recovers(vm, repo, parent):
    """Only `parent` is listed, and the next backup has all that the guest wrote since."""
    assert vm.listed(repo.name) == {parent.id}
    backup = vm.back_up(repo.name)
    assert_incremental(backup, parent)
    vm.assert_restores(backup)


def digests(paths):
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in paths if path.is_file()}


def test_a_full_repository(machines, vm):
    """It comes first: after a minute, the guest has discarded so much that the rest fits."""
    repo = Repository(machines, "small")
    repo.data.mkdir()

    def mount(*options):
        run("nsenter", "--mount", "--target", machines.nodes[0].pid, "mount", *options, repo.data)
    mount("-t", "tmpfs", "-o", "size=24m", "tmpfs")
    with repo:
        assert "no space left" in vm.failure(vm.begin("small"))["error"].lower()
        assert vm.listed("small") == set()
        mount("-o", "remount,size=128m")
        first = vm.back_up("small")

        inside = Path(f"/proc/{machines.nodes[0].pid}/root{repo.data}")
        with open(inside / "ballast", "wb") as ballast:
            # This leaves room for restic's lock.
            os.posix_fallocate(ballast.fileno(), 0, shutil.disk_usage(inside).free - 8192)
        vm.advance()
        assert "no space left" in vm.failure(vm.begin("small"))["error"].lower()
        (inside / "ballast").unlink()
        assert_recovers(vm, repo, first)
        machines.ctl("backup", "repo", "check", "small", "--read-data")


def test_a_stalled_repository_holds_up_neither_the_guest_nor_the_instant(machines, vm):
    with Rest(machines, "stalled") as repo:
        with repo.relay.holding(LOCK) as held:
            backup = vm.begin("stalled")
            held()
            # restic has read nothing yet. Each kind of request reaches each disk before it does.
            backup.latest = vm.progress() + 1
            vm.advance(400)
            assert vm.listed("stalled") == set()
        vm.assert_restores(vm.finish(backup))


def test_a_directory_that_disappears(machines, vm):
    with Repository(machines, "gone") as repo:
        away = repo.folder / "away"
        backup = vm.begin("gone", "--bandwidth", "8MiB")
        wait("restic writes a pack", lambda: any(repo.data.glob("data/*/*")))
        # As when a file system is unmounted. restic creates the directories again, and reports success.
        repo.data.rename(away)
        # Without its lock, restic retries the removal for 100 s before it exits.
        shutil.copytree(away / "locks", repo.data / "locks", dirs_exist_ok=True)
        assert vm.failure(backup)["reason"] == "repo-unavailable"

        shutil.rmtree(repo.data)
        assert vm.failure(vm.begin("gone"))["reason"] == "repo-unavailable"
        assert not repo.data.exists()
        assert machines.ctl("backup", "list", "--repo", "gone", check=False).returncode != 0

        away.rename(repo.data)
        assert vm.listed("gone") == set()
        vm.assert_restores(vm.back_up("gone"))
        repo.restic("check", "--read-data", "--no-lock")


def test_a_server_that_disappears(machines, vm):
    with Rest(machines, "server") as repo:
        first = vm.back_up("server")
        vm.advance()
        with repo.relay.holding(PACK) as held:
            backup = vm.begin("server")
            held()
            repo.relay.close()
            vm.advance()
            # restic would retry for minutes. The server returns, but still takes no pack.
            repo.relay.open()
            machines.ctl("task", "cancel", backup.task)
            vm.failure(backup)
        assert_recovers(vm, repo, first)


def test_a_wrong_password(machines, vm):
    with Repository(machines, "keyed") as repo:
        first = vm.back_up("keyed")
        other, before = repo.file("other", "another password"), digests(repo.data.rglob("*"))
        refused = machines.ctl("backup", "repo", "create", "again", "--url", repo.url, "--password-file", other,
                               check=False)
        assert refused.returncode != 0 and "password" in refused.stderr and "another password" not in refused.stderr
        assert "again" not in [listed["name"] for listed in machines.json("backup", "repo", "list")["repos"]]
        assert digests(repo.data.rglob("*")) == before

        repo.restic("key", "passwd", "--new-password-file", other)
        assert vm.failure(vm.begin("keyed"))["reason"] == "repo-wrong-password"
        repo.restic("--password-file", other, "key", "passwd", "--new-password-file", repo.password)
        assert_recovers(vm, repo, first)


def test_a_damaged_pack(machines, vm):
    with Repository(machines, "damaged") as repo:
        backup = vm.back_up("damaged")
        machines.ctl("vm", "stop", "web")
        pack = max(repo.packs(), key=lambda path: path.stat().st_size)
        good = pack.read_bytes()
        middle = len(good) // 2
        pack.write_bytes(good[:middle] + bytes([good[middle] ^ 1]) + good[middle + 1:])

        def state():
            images = [path for path in (machines.folder / "shared").iterdir() if path.suffix in (".raw", ".qcow2")]
            return digests(images), machines.ctl("config", "get", "vms/web.toml").stdout
        before = state()
        for command in (["repo", "check", "damaged", "--read-data"],
                        ["restore", "web", "--repo", "damaged", "--yes"],
                        ["restore", "web", "--repo", "damaged", "--as", "copy"],
                        ["verify", "web", "--repo", "damaged", "--console", ">"]):
            task = machines.json("backup", *command, "--no-wait")["task_id"]
            assert machines.ctl("task", "wait", task, check=False).returncode != 0, command
            assert machines.json("task", "show", task)["reason"] == "repo-damaged", command
        assert state() == before
        assert [listed["name"] for listed in machines.json("vm", "list")["vms"]] == ["web"]
        [listed] = machines.json("backup", "list", "--repo", "damaged")["backups"]
        assert not listed["proven_unix_ms"]

        pack.write_bytes(good)
        vm.assert_restores(backup)


def test_a_prune_waits_for_a_backup(machines, vm):
    with Rest(machines, "pruned") as repo:
        # The backup's packs are stored, and no snapshot refers to them yet.
        with repo.relay.holding(SNAPSHOT) as held:
            backup = vm.begin("pruned")
            held()
            packs = repo.packs()
            assert "already locked" in repo.restic("prune", check=False).stderr
            prune = machines.json("backup", "repo", "prune", "pruned", "--no-wait")["task_id"]
            wait("the prune waits", lambda: "lock" in str(machines.json("task", "show", prune)["progress"]))
            assert repo.packs() == packs and packs
        vm.finish(backup)
        machines.ctl("task", "wait", prune)
        vm.assert_restores(backup)
        repo.restic("check", "--read-data")


def test_the_parent_is_pruned_as_a_backup_starts(machines, vm):
    with Rest(machines, "orphan") as repo:
        first = vm.back_up("orphan")
        with repo.relay.holding(LOCK) as held:
            backup = vm.begin("orphan")
            held()
            repo.restic("--repo", repo.data, "forget", "--prune", first.id)
            assert not repo.packs()
        if machines.ctl("task", "wait", backup.task, check=False).returncode != 0:
            assert vm.listed("orphan") == set()
            backup = vm.begin("orphan")
        assert_full(vm.finish(backup))
        vm.assert_restores(backup)


def test_the_agent_dies_and_then_the_node_loses_power(machines, vm):
    node = machines.nodes[0]

    def named(name):
        return [pid for pid in descendants(node.pid) if command_name(pid) == name]

    with Rest(machines, "power") as repo:
        def interrupt(request, fault):
            vm.advance()
            with repo.relay.holding(request) as held:
                backup = vm.begin("power")
                held()
                fault()
                wait("restic ends with its agent", lambda: not named("restic"))
                repo.relay.close()
            repo.relay.open()
            return backup

        first = vm.back_up("power")
        backup = interrupt(PACK, lambda: os.kill(named("node-agent")[0], signal.SIGKILL))
        vm.advance()
        machines.wait_online()
        # An interrupted backup fails.
        assert machines.ctl("task", "wait", backup.task, check=False).returncode != 0
        assert_recovers(vm, repo, first)

        listed = vm.listed("power")
        interrupt(SNAPSHOT, node.kill)
        node.start()
        vm.start()
        assert vm.listed("power") == listed
        backup = vm.back_up("power")
        assert_full(backup)
        vm.assert_restores(backup)
        # It needs an exclusive lock, so the locks that the dead processes left must be gone.
        machines.ctl("backup", "repo", "check", "power", "--read-data")


def command_name(pid):
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return None
