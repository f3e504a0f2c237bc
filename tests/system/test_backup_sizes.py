"""Backups and restores of large disks: holes, disks that are left out, and the repository's lock."""

import json
import os
import random
import re
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from cluster import HERE, LIMIT, Cluster, run, wait
from repositories import Repository, Rest

SEGMENT, SIZE = 4 << 20, 2 << 40
SCATTERED = [1, 8, 1023, 9 * 1024, 300_000]


def write(path: Path, segments: list[int]) -> None:
    with open(path, "r+b") as disk:
        for segment in segments:
            os.pwrite(disk.fileno(), random.Random(segment).randbytes(4096), segment * SEGMENT + 8192)


def content(path: Path) -> tuple[int, dict[int, bytes]]:
    """The size, and the pages that are not zero."""
    pages, at = {}, 0
    # The search fails after the last data.
    with open(path, "rb") as disk, suppress(OSError):
        while True:
            at = os.lseek(disk.fileno(), at, os.SEEK_DATA)
            if (page := os.pread(disk.fileno(), 4096, at)) != bytes(4096):
                pages[at] = page
            at += 4096
    assert pages or at == 0
    return path.stat().st_size, pages


def create(cluster: Cluster, vm: str, *disks: str, segments: list[int] = SCATTERED) -> list[Path]:
    """A stopped VM with sparse disks. Each of `disks` has the further keys of one."""
    images = [f"shared/{vm}-{number}.raw" for number in range(len(disks))]
    paths = [cluster.folder / image for image in images]
    for path in paths:
        run("truncate", "-s", SIZE, path)
        write(path, segments)
    tables = ", ".join(f'{{ image = "{image}"{keys} }}' for image, keys in zip(images, disks))
    cluster.create_vm(vm, f"disks = [{tables}]", node="n1")
    return paths


def back_up(repo: Repository, vm: str) -> int:
    """Returns how many whole segments were read."""
    return json.loads(repo.cluster.json("backup", "create", vm, "--repo", repo.name)["result"])["read_bytes"] // SEGMENT


def restore(repo: Repository, vm: str, *flags: str) -> list[Path]:
    task = repo.cluster.json("backup", "restore", vm, "--repo", repo.name, *flags)
    return [repo.cluster.folder / image for image in json.loads(task["result"])["images"]]


def test_a_backup_has_neither_holes_nor_excluded_disks(cluster, tmp_path):
    with Repository(cluster, "sparse") as repo:
        disk, _ = create(cluster, "web", "", ", backup = false")
        # The last segment is always stored.
        assert back_up(repo, "web") == len(SCATTERED) + 1
        assert list(map(content, restore(repo, "web", "--as", "copy"))) == [content(disk), (SIZE, {})]
        manual = (HERE / "../../docs/how-to/backups.md").read_text()
        [recipe] = re.findall(r"^    restic restore .*\n(?:    .*\n)*", manual, re.M)
        subprocess.run(["sh", "-ec", recipe], cwd=tmp_path, env=repo.restic_environment(), check=True, timeout=LIMIT)
        assert content(tmp_path / "web.raw") == content(disk)


@pytest.mark.full
def test_a_restore_in_place_keeps_an_excluded_disk_and_warns_of_what_is_lost(cluster):
    with Repository(cluster, "place") as repo:
        _, cache = create(cluster, "place", "", ", backup = false")
        back_up(repo, "place")
        before, command = content(cache), ["backup", "restore", "place", "--repo", "place", "--yes"]
        cluster.ctl("vm", "set", "place", 'tags=["nightly"]')
        cluster.ctl("vm", "snapshot", "create", "place", "before")
        refused = cluster.ctl(*command, "--disk", "1", check=False)
        assert refused.returncode != 0 and "backup = false" in refused.stdout + refused.stderr
        ran = cluster.ctl(*command)
        for warning in ("the VM keeps the tag `nightly`", "snapshot `before`", "disk 1 is not in the backup"):
            assert f"warning: {warning}" in ran.stdout + ran.stderr
        assert content(cache) == before and cache.name in cluster.json("vm", "show", "place")["document"]


@pytest.mark.full
def test_a_disk_with_much_data_in_each_folder_restores(cluster):
    with Repository(cluster, "dense") as repo:
        last = SIZE // SEGMENT
        [disk] = create(cluster, "dense", "", segments=[*range(1024, 1088), *range(last - 64, last)])
        assert back_up(repo, "dense") == 128
        assert content(*restore(repo, "dense", "--as", "dense-copy")) == content(disk)


def test_a_running_vm_skips_its_holes_and_uses_the_scratch_directory(machines):
    with Repository(machines, "running") as repo:
        scratch = machines.folder / "scratch"
        document = machines.ctl("config", "get", "backups.toml").stdout
        machines.put("backups.toml", f'scratch_dir = "{scratch}"\n' + document)
        [disk] = create(machines, "busy", "")
        machines.ctl("vm", "start", "busy")
        assert [back_up(repo, "busy") for _ in range(2)] == [len(SCATTERED) + 1, 0]
        assert scratch.is_dir()
        assert content(*restore(repo, "busy", "--as", "busy-copy")) == content(disk)


def test_a_restore_keeps_a_prune_out_and_a_cancel_leaves_no_lock(machines):
    with Rest(machines, "locked") as repo:
        create(machines, "kept", "")
        back_up(repo, "kept")
        with repo.relay.holding(rb"GET /data/") as held:
            task = machines.json("backup", "restore", "kept", "--repo", "locked", "--as", "new", "--no-wait")["task_id"]
            held()
            assert "already locked" in repo.restic("--repo", repo.data, "prune", check=False).stderr
            machines.ctl("task", "cancel", task)
            wait("the lock is removed", lambda: not any(repo.data.glob("locks/*")))


def test_a_restore_does_not_wait_for_a_check(machines):
    with Rest(machines, "checked") as repo:
        [disk] = create(machines, "urgent", "")
        back_up(repo, "urgent")
        machines.ctl("backup", "repo", "create", "direct", "--url", repo.data, "--password-file", repo.password)
        with repo.relay.holding(rb"GET /data/") as held:
            machines.ctl("backup", "repo", "check", "checked", "--read-data", "--no-wait")
            held()
            machines.ctl("backup", "restore", "urgent", "--repo", "direct", "--as", "back")
        assert content(disk.with_name("back-0.raw")) == content(disk)


def test_a_read_only_repository_restores(machines):
    with Repository(machines, "sealed") as repo:
        [disk] = create(machines, "sealed", "")
        back_up(repo, "sealed")
        pid = machines.node("n1").pid
        run("nsenter", "--mount", "--target", pid, "mount", "--bind", "-o", "ro", repo.data, repo.data)
        assert content(*restore(repo, "sealed", "--as", "unsealed", "--node", "n1")) == content(disk)
