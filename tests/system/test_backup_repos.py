"""Adding and removing repositories, what a backup costs in starts of restic, and removing backups."""

import json
import os
import shutil

import pytest
from cluster import PASSWORD, Cluster, wait
from repositories import Repository


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Its agent finds a restic that notes each start in `starts`."""
    programs = tmp_path_factory.mktemp("programs")
    (programs / "starts").touch()
    (programs / "restic").write_text(
        f'#!/bin/sh\necho "$*" >>"{programs}/starts"\nexec "{shutil.which("restic")}" "$@"\n')
    (programs / "restic").chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
        with Cluster(tmp_path_factory.mktemp("repos")) as cluster:
            cluster.starts = programs / "starts"
            image = cluster.folder / "web.raw"
            image.write_bytes(os.urandom(1 << 20))
            cluster.ctl("image", "import", image, "--pool", "shared", "--kind", "disk")
            cluster.create_vm("web", 'disks = [{ image = "shared/web.raw" }]')
            yield cluster


def add(cluster, name, url, password=PASSWORD, **more):
    return cluster.admin.post("/api/v1/backup-repos",
                              json={"name": name, "url": str(url), "password": password, **more})


def names(cluster):
    return [repo["name"] for repo in cluster.json("backup", "repo", "list")["repos"]]


def back_up(repo):
    return json.loads(repo.cluster.json("backup", "create", "web", "--repo", repo.name)["result"])


def listed(repo):
    return [backup["id"] for backup in repo.cluster.json("backup", "list", "--repo", repo.name)["backups"]]


def test_a_bad_repository_is_refused_before_restic_starts(cluster):
    before, good = cluster.starts.read_text(), cluster.folder / "unused"
    on_root = cluster.folder.stat().st_dev == os.stat("/").st_dev
    for url, more, cause in [
        ("rclone:remote:path", {}, "not supported"),
        ("rest:http://ann:hunter2@127.0.0.1:1/", {}, "without a password"),
        ("s3:http://127.0.0.1:1/bucket", {}, "access key"),
        (cluster.nodes[0].folder / "data/repo", {}, "own directories"),
        *([(good / "nas/backups", {}, f"{good} does not exist")] if on_root else []),
        ("sftp:ann@127.0.0.1:1/restic", {}, "sftp://ann@127.0.0.1:1//restic"),
        (good, {"password": "\n"}, "password is empty"),
        (good, {"password": "x" * 5000}, "at most 4096 bytes"),
    ]:
        answer = add(cluster, "bad", url, **more)
        assert answer.status_code == 400 and cause in answer.text and "hunter2" not in answer.text, answer.text
    assert "bad" not in names(cluster) and cluster.starts.read_text() == before and not good.exists()


def test_only_its_password_opens_an_existing_repository_and_none_is_shown(cluster):
    with Repository(cluster, "first") as repo:
        backup = back_up(repo)["id"]
        unconfirmed = cluster.ctl("backup", "repo", "delete", "first", check=False)
        assert unconfirmed.returncode == 2 and "--yes" in unconfirmed.stderr and listed(repo) == [backup]
        cluster.ctl("backup", "repo", "delete", "first", "--yes")
        assert "password does not open" in add(cluster, "again", repo.url, "another").text
        assert not {"first", "again"} & set(names(cluster))
        answer = add(cluster, "again", repo.url, f"\ufeff{PASSWORD}\r\n").json()
        assert not answer["initialized"] and "outside the cluster" in answer["warnings"][0]
        assert [it["id"] for it in cluster.json("backup", "list", "--repo", "again")["backups"]] == [backup]
        document = cluster.ctl("config", "get", "backups.toml").stdout
        assert repo.url in document
        assert PASSWORD not in document + cluster.starts.read_text() + cluster.nodes[0].log()


def test_a_backup_starts_restic_once_and_survives_the_loss_of_its_parent(cluster):
    with Repository(cluster, "once") as repo:
        assert back_up(repo)["full"]
        cluster.starts.write_text("")
        second = back_up(repo)
        assert [line.split()[0] for line in cluster.starts.read_text().splitlines()] == ["backup"]
        assert not second["full"] and second["read_bytes"] < 1 << 20
        repo.restic("forget", "--prune", *listed(repo))
        third = back_up(repo)
        repo.restic("restore", third["id"], "--target", repo.folder / "out")
        is_equal = (repo.folder / "out/disks/0/00000/0000").read_bytes() == (cluster.folder / "web.raw").read_bytes()
        assert third["full"] and is_equal
        wait("no lock is left", lambda: not any((repo.data / "locks").iterdir()))


def test_a_backup_that_reads_the_whole_disk_is_full_although_the_firmware_is_unchanged(cluster):
    with Repository(cluster, "touched") as repo:
        first = back_up(repo)
        (cluster.folder / "shared/web.raw").touch()
        second = back_up(repo)
        assert second["full"] and second["size_bytes"] <= second["read_bytes"] < first["read_bytes"]


@pytest.mark.full
def test_prune_and_delete_remove_only_what_they_are_asked_to(cluster):
    with Repository(cluster, "kept") as repo:
        repo.restic("backup", repo.password)
        old, middle, new = (back_up(repo)["id"] for _ in range(3))
        cluster.ctl("backup", "repo", "prune", "kept", "--keep-last", 2, "--dry-run")
        assert listed(repo) == [new, middle, old]
        cluster.ctl("backup", "repo", "prune", "kept", "--keep-last", 2, "--yes")
        assert listed(repo) == [new, middle]
        task = cluster.admin.delete(f"/api/v1/backup-repos/kept/backups/{new}")
        assert task.ok, task.text
        wait("the backup is removed", lambda: listed(repo) == [middle])
        cluster.ctl("backup", "repo", "check", "kept", "--read-data")
        assert len(json.loads(repo.restic("snapshots", "--json").stdout)) == 2, "the foreign snapshot stays"
