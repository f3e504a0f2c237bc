"""`backup files`: single files from a backup, read by a real helper VM."""

import io
import json
import os
import random
import signal
import subprocess
import tarfile
from contextlib import contextmanager, suppress
from pathlib import Path

import guest_disks as disks
import pytest
import requests
from cluster import PROGRAMS, descendants, wait
from conftest import formed
from guest_disks import MIB
from repositories import Repository

# For a helper VM under nested emulation, in seconds.
LONG = 600
ESCAPES = "a\x1b[2J\nb"

boots_helper = pytest.mark.needs("virtualization")


@pytest.fixture(scope="module")
def machines():
    # The agent is not its machine's first process, so what it leaves behind stays visible.
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RESTART_AGENT", "1")
        yield from formed(machines=True)


@pytest.fixture(scope="module")
def repo(machines):
    with Repository(machines, "nas") as repository:
        yield repository


def noise(seed, size):
    return random.Random(seed).randbytes(size)


def ctl(cluster, *args, code=0):
    node = cluster.nodes[0]
    ran = subprocess.run([PROGRAMS / "clusterctl", *map(str, args)], stdin=subprocess.DEVNULL, capture_output=True,
                         env=node.environment(), cwd=node.folder, timeout=LONG)
    assert ran.returncode == code, f"clusterctl {args}: {ran.stdout[:2000]}{ran.stderr}"
    return ran


def files(cluster, *args, code=0):
    return ctl(cluster, "backup", "files", *args, "--repo", "nas", code=code)


def listed(cluster, *args):
    return json.loads(files(cluster, "ls", *args, "-o", "json").stdout)


def names(listing):
    return [entry["name"] for entry in listing["entries"]]


def back_up(cluster, vm):
    ctl(cluster, "backup", "create", vm, "--repo", "nas")
    return cluster.json("backup", "list", vm)["backups"][0]["id"]


def create(cluster, vm, *images, left_out=None):
    """A stopped VM with these disks. Returns the ID of its backup."""
    tables = [f'{{ image = "shared/{image.name}"{", backup = false" if image == left_out else ""} }}'
              for image in images]
    cluster.create_vm(vm, f"disks = [{', '.join(tables)}]")
    return back_up(cluster, vm)


def create_ext4(cluster, vm, source, content):
    image = disks.ext4(cluster.folder / f"shared/{vm}.raw", 96 * MIB, disks.tree(source, content))
    return image, create(cluster, vm, image)


def processes(cluster, program):
    found = []
    for pid in descendants(cluster.nodes[0].pid):
        with suppress(OSError):
            if Path(f"/proc/{pid}/comm").read_text().strip() == program:
                found.append(pid)
    return found


def downloads(cluster, *flags):
    entries = cluster.json("audit", "list", "--call", "BackupFiles.Download", *flags)["entries"]
    return [(entry["subject"], entry["outcome"]) for entry in reversed(entries)]


def test_only_an_operator_of_the_cluster_reaches_a_backups_files(cluster):
    cluster.create_vm("mine")
    cluster.user("vera", "viewer")
    cluster.user("tom")
    cluster.put("access/users/tom.toml", 'grants = [{ role = "operator", vm = "mine" }]')
    cluster.user("olga", "operator")
    for user, status in [("vera", 403), ("tom", 403), ("olga", 404)]:
        api = cluster.api(cluster.token(user))
        for route in ("files", "download"):
            answer = api.get(f"/api/v1/backups/mine/{route}", params={"repo": "absent", "path": "/etc/shadow"})
            assert answer.status_code == status, answer.text
    assert downloads(cluster, "--user", "vera") == [("mine absent - /etc/shadow", "refused")]


def test_a_bad_request_is_refused_before_a_helper_starts(cluster, tmp_path):
    (tmp_path / "kept").write_text("kept")
    with Repository(cluster, "nas"):
        for args, code, words in [
            (["ls", "web"], 3, b"has no backup of VM `web`"),
            (["ls", "web", "--id", "0123"], 3, b"has no backup `0123`"),
            (["get", "web", "/etc/fstab", tmp_path / "new"], 3, b"has no backup"),
            (["get", "web", "/etc/fstab", tmp_path / "kept"], 2, b"--force"),
            (["get", "web", "/etc/fstab", tmp_path / "kept", "--force"], 3, b"has no backup"),
        ]:
            assert words in files(cluster, *args, code=code).stderr
        outside = cluster.admin.get("/api/v1/backups/web/files", params={"repo": "nas", "path": "/disk0/../x"})
        assert outside.status_code == 400 and "`..`" in outside.text
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"kept": "kept"}


@pytest.mark.quick
@boots_helper
def test_a_file_from_a_large_disk_equals_its_original_and_fetches_little(machines, repo, tmp_path):
    site = {"index.html": noise(1, 70_000), "sub/empty": b"", ESCAPES: b"escaped"}
    filler = 48 * MIB
    source = disks.tree(tmp_path / "source", {"filler": noise(2, filler)})
    disks.tree(source / "site", site)
    image = disks.ext4(machines.folder / "shared/large.raw", 100 << 30, source)
    assert disks.allocated_bytes(image) > 200 * MIB
    backup = create(machines, "large", image)

    volumes = listed(machines, "large")["volumes"]
    assert [(it["name"], it["file_system"], it["size_bytes"]) for it in volumes] == [("disk0", "ext4", 100 << 30)]
    assert names(listed(machines, "large", "/disk0/site")) == [r"a\x1b[2J\x0ab", "index.html", "sub"]
    got = json.loads(files(machines, "get", "large", "/site/index.html", tmp_path, "-o", "json").stdout)
    assert (tmp_path / "index.html").read_bytes() == site["index.html"]
    assert 0 < got["fetched_bytes"] < 200 * MIB
    # One restic has served all calls, and the kernel's count agrees that it left the filler alone.
    [restic] = processes(machines, "restic")
    assert int(Path(f"/proc/{restic}/io").read_text().split()[1]) < filler // 2

    answer = machines.admin.get("/api/v1/backups/large/download", params={"repo": "nas", "path": "/site"})
    assert 'attachment; filename="site.tar"' in answer.headers["content-disposition"]
    with tarfile.open(fileobj=io.BytesIO(answer.content)) as tar:
        unpacked = {os.path.relpath(it.name, "site"): tar.extractfile(it).read() for it in tar if not it.isdir()}
    assert unpacked == site

    machines.user("vera", "viewer")
    viewer = machines.api(machines.token("vera"))
    assert viewer.get("/api/v1/backups/large/download", params={"repo": "nas", "path": "/site"}).status_code == 403
    assert downloads(machines, "--subject", "large") == [
        (f"large nas {backup} /disk0/site/index.html", "ok"), (f"large nas {backup} /disk0/site", "ok"),
        ("large nas - /site", "refused")]


@pytest.mark.full
@pytest.mark.needs("node")
def test_xfs_btrfs_ntfs_and_lvm_across_two_disks_are_read(machines, repo, tmp_path):
    kinds, pool = [disks.xfs, disks.btrfs, disks.ntfs], machines.folder / "shared"
    expected = {f"disk0p{number}": noise(number, 300_000) for number in (1, 2, 3)}
    partitions = [make(tmp_path / f"{volume}.raw", disks.tree(tmp_path / volume, {"data": data}) / "data")
                  for make, (volume, data) in zip(kinds, expected.items())]
    # Larger than either physical volume.
    expected["lvm:guest:root"] = spanning = noise(4, 17 * MIB)
    root = disks.ext4(tmp_path / "root.raw", 32 * MIB, disks.tree(tmp_path / "root", {"data": spanning}))
    physical = [pool / "pv0.raw", pool / "pv1.raw"]
    disks.lvm(physical, "guest", "root", root)
    scratch, blank = disks.empty(pool / "scratch.raw", MIB), disks.empty(pool / "blank.raw", 8 * MIB)
    create(machines, "mixed", disks.gpt(pool / "gpt.raw", partitions), scratch, *physical, blank, left_out=scratch)

    assert {it["name"]: it["file_system"] for it in listed(machines, "mixed", "/")["volumes"]} == {
        "disk0p1": "xfs", "disk0p2": "btrfs", "disk0p3": "ntfs", "disk4": "", "lvm:guest:root": "ext4"}
    for volume, data in expected.items():
        assert files(machines, "get", "mixed", f"/{volume}/data", "-").stdout == data, volume
    assert b"does not start with a volume" in files(machines, "ls", "mixed", "/data", code=3).stderr
    absent = files(machines, "get", "mixed", "/disk9/data", "-", code=3).stderr
    assert b"no volume `disk9`" in absent and b"/lvm:guest:root" in absent
    assert b"no known file system" in files(machines, "ls", "mixed", "/disk4", code=4).stderr
    files(machines, "get", "mixed", "/disk0p1/absent", "-", code=3)


@pytest.mark.full
@boots_helper
def test_a_journal_is_replayed_and_a_backup_follows_its_vm(machines, repo, tmp_path):
    source = disks.tree(tmp_path / "source", {"log": b"old." * 1024, ESCAPES: b"escaped"})
    # The targets fill more than one page.
    many = [f"{number:05}" for number in range(600)]
    (source / "many").mkdir()
    for name in many:
        (source / "many" / name).symlink_to("x" * 4000)
    image = disks.ext4(machines.folder / "shared/dirty.raw", 96 * MIB, source)
    disks.change_in_journal(image, "/log", b"new." * 1024)
    backup = create(machines, "dirty", image)
    assert files(machines, "get", "dirty", "/log", "-").stdout == b"new." * 1024

    assert names(listed(machines, "dirty", "/many")) == many
    page = listed(machines, "dirty", "/many", "--offset", 7, "--limit", 2)
    assert (names(page), page["next_offset"]) == (["00007", "00008"], 9)
    table = files(machines, "ls", "dirty", "/").stdout
    assert rb"a\x1b[2J\x0ab" in table and b"\x1b" not in table
    assert files(machines, "get", "dirty", r"/a\x1b[2J\x0ab", "-").stdout == b"escaped"

    target = disks.tree(tmp_path / "target", {"log": b"kept"})
    files(machines, "get", "dirty", "/log", target, code=2)
    assert (target / "log").read_bytes() == b"kept"
    files(machines, "get", "dirty", "/log", target, "--force")
    assert {path.name: path.read_bytes() for path in target.iterdir()} == {"log": b"new." * 1024}

    machines.ctl("vm", "rename", "dirty", "renamed")
    machines.create_vm("dirty")
    assert listed(machines, "renamed")["backup"]["id"] == backup
    assert b"another VM had this name" in files(machines, "ls", "dirty", code=3).stderr


@pytest.mark.full
@boots_helper
def test_an_open_backup_survives_a_prune_and_ends_with_a_killed_agent(machines, repo, tmp_path):
    data = bytearray(noise(5, 32 * MIB))
    image, first = create_ext4(machines, "pruned", tmp_path, {"data": data})
    # Every other segment changes, so the prune must move the rest to new packs.
    with open(image, "r+b") as disk:
        for number, block in enumerate(disks.blocks_of(image, "/data")):
            if block // 1024 % 2:
                data[number * 4096:(number + 1) * 4096] = new = noise(block, 4096)
                os.pwrite(disk.fileno(), new, block * 4096)
    back_up(machines, "pruned")
    assert "data" in names(listed(machines, "pruned", "/"))
    before, packs = set(processes(machines, "restic")), repo.packs()
    ctl(machines, "backup", "delete", "--repo", "nas", "--id", first, "--yes")
    repo.restic("prune", "--max-unused=0")
    assert packs - repo.packs() and before & set(processes(machines, "restic"))
    assert files(machines, "get", "pruned", "/data", "-").stdout == data

    assert processes(machines, "holdfast-vm") and processes(machines, "restic")
    [agent] = processes(machines, "node-agent")
    assert "holdfast-backup" not in Path(f"/proc/{agent}/mountinfo").read_text()
    os.kill(agent, signal.SIGKILL)
    wait("the agent has ended", lambda: agent not in processes(machines, "node-agent"))
    for program in ("holdfast-vm", "restic"):
        wait(f"no {program} is left", lambda: not processes(machines, program))
    machines.wait_online()
    machines.nodes[0].wait_serves()
    assert downloads(machines, "--subject", "pruned")[-1][1] == "ok"


@contextmanager
def damaged(repo):
    """The repository's large packs hold zeros."""
    saved = {pack: pack.read_bytes() for pack in repo.packs() if pack.stat().st_size > MIB}
    try:
        for pack, content in saved.items():
            pack.write_bytes(bytes(len(content)))
        yield
    finally:
        for pack, content in saved.items():
            pack.write_bytes(content)


@pytest.mark.full
@boots_helper
def test_a_damaged_repository_fails_a_download_and_leaves_no_file(machines, repo, tmp_path):
    create_ext4(machines, "hurt", tmp_path / "source", {"data": noise(6, 16 * MIB)})
    listed(machines, "hurt", "/")
    with damaged(repo):
        assert b"backup repo check nas" in files(machines, "get", "hurt", "/data", tmp_path, code=4).stderr
    assert [path.name for path in tmp_path.iterdir()] == ["source"]

    listed(machines, "hurt", "/")
    with damaged(repo), pytest.raises((requests.exceptions.ChunkedEncodingError, requests.ConnectionError)):
        machines.admin.get("/api/v1/backups/hurt/download", params={"repo": "nas", "path": "/data"}, timeout=LONG)
    # A download that began also has an entry `ok`.
    assert [outcome for _, outcome in downloads(machines, "--subject", "hurt", "--failed")] == ["failed", "failed"]


@pytest.mark.full
@boots_helper
def test_the_ui_browses_a_backup_and_downloads_a_file(machines, repo, ui, tmp_path):
    # Imported late, as in conftest.py.
    from playwright.sync_api import expect
    from screens import MARKUP, look, row

    content = noise(7, 5000)
    _, backup = create_ext4(machines, "browsed", tmp_path, {f"a b#?%/{MARKUP}": content})
    page = ui.log_in(path="/backups")
    page.get_by_role("link", name=f"Browse the files of backup {backup}").click()
    expect(row(page, "disk0")).to_contain_text("ext4", timeout=LONG * 1000)
    look(ui, "backup-volumes")
    for link in ("disk0", "a b#?%/"):
        page.get_by_role("link", name=link, exact=True).click(timeout=LONG * 1000)
    expect(row(page, MARKUP)).to_contain_text("4.9 KiB")
    look(ui, "backup-files")
    with page.expect_download() as started:
        page.get_by_role("link", name=f"Download {MARKUP}").click()
    assert Path(started.value.path()).read_bytes() == content
    page.get_by_role("navigation", name="Path").get_by_role("link", name="disk0", exact=True).click()
    expect(row(page, "lost+found/")).to_be_visible()
