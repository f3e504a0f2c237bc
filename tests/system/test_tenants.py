"""What keeps tenants apart: limited networks and pools, quotas across a leader change, encrypted TOTP secrets."""

import hashlib
import json
import os
import shutil
import struct
import time
import zlib
from contextlib import contextmanager, suppress
from unittest import mock

import pytest
import requests
from cluster import PASSWORD, PROGRAMS, Api, Node, run, wait
from conftest import formed
from screens import choose, fill, press, submit
from test_grants import MIB, create, disk, document, done, patch, provision, refused, tenant
from test_users import attempt, code

SECRET = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ"


@pytest.fixture(scope="module")
def ann(cluster):
    return tenant(cluster, "ann")


@pytest.fixture(scope="module")
def bob(cluster):
    return tenant(cluster, "bob")


def names(api, what):
    return {it["name"] for it in api.get(f"/api/v1/{what}").json()[what]}


def clone(api, vm):
    return api.post(f"/api/v1/vms/{vm}/clone", json={"name": f"{vm}-copy", "create": True})


def test_a_network_is_limited_to_some_grants(cluster, ann, bob):
    cluster.ctl("network", "create", "open", "--bridge", "open0")
    cluster.ctl("network", "create", "inner", "--bridge", "inner0", "--grant-tags", "ann,cat")
    nic, closed = 'nics = [{ network = "inner" }]', "network `inner` is limited"
    assert (names(ann, "networks"), names(bob, "networks")) == ({"open", "inner"}, {"open"})
    create(ann, "in", "ann", nic).raise_for_status()
    refused(create(bob, "out", "bob", nic), closed)
    refused(create(bob, "out", 'bob", "cat', nic), closed)
    header = {"document": document("out", "bob"), "disk_bytes": MIB}
    bob.post("/api/v1/imports/create-vm", json=header).raise_for_status()
    assert [it["network"] for it in bob.get("/api/v1/vms/out").json()["nics"]] == ["open"]
    refused(patch(bob, "out", nics=[{"network": "inner"}]), closed)

    done(bob, bob.post("/api/v1/vms/out/resize-disk", json={"disk": "0", "size_bytes": MIB}))
    patch(cluster.admin, "out", nics=[{"network": "inner"}]).raise_for_status()
    patch(bob, "out", cpus=2).raise_for_status()
    assert "inner" in names(bob, "networks")
    refused(patch(bob, "out", nics=[{"network": "inner"}] * 2), closed)
    refused(clone(bob, "out"), closed)
    assert "grant_tags" in cluster.ctl("network", "set", "inner", "--grant-tags", "a b", check=False).stderr
    assert cluster.json("network", "set", "inner", "--grant-tags", "")["grant_tags"] == []
    done(bob, clone(bob, "out"))


def test_a_pool_is_limited_to_some_grants(cluster, ann, bob):
    cluster.ctl("storage", "create", "fast", "--kind", "shared-dir", "--create", "--path", cluster.folder / "fast",
                "--grant-tags", "ann")
    (cluster.folder / "licensed.raw").write_bytes(b"data" * 1024)
    cluster.ctl("image", "import", cluster.folder / "licensed.raw", "--pool", "fast", "--kind=disk")
    source, closed = {"reference": "fast/licensed.raw"}, "pool `fast` is limited"
    assert (names(ann, "pools"), names(bob, "pools")) == ({"shared", "fast"}, {"shared"})
    assert names(ann, "images") - names(bob, "images") == {"licensed.raw"}
    provision(ann, "quick", "ann", image=source).raise_for_status()
    refused(create(bob, "slow", "bob", 'disks = [{ image = "fast/slow.raw", size = "1MiB" }]'), closed)
    refused(create(bob, "slow", "bob", 'disks = [{ image = "fast/licensed.raw", readonly = true }]'), closed)
    refused(provision(bob, "slow", "bob", pool="fast"), closed)
    refused(provision(bob, "slow", "bob", pool="shared", image=source), "`fast`", "pool-not-found")
    assert "shared/slow.raw" in provision(bob, "slow", "bob").json()["vm"]["document"]

    cluster.ctl("config", "set", "storage", 'pools.fast.grant_tags=["bob"]')
    patch(ann, "quick", cpus=2).raise_for_status()
    refused(clone(ann, "quick"), closed)
    assert {path.name for path in (cluster.folder / "fast").glob("*.raw")} == {"licensed.raw", "quick.raw"}


@pytest.mark.full
def test_the_ui_sets_and_removes_a_limit(cluster, ui, bob):
    cluster.ctl("network", "create", "office", "--bridge", "office0")
    cluster.ctl("storage", "create", "own", "--kind", "local-dir", "--create", "--path", cluster.folder / "own",
                "--grant-tags", "ann")
    page = ui.log_in(path="/networks/office")
    fill(press(page, "Limit to grants"), {"Grant tags": "ann, cat"})
    submit(ui, "Save", """clusterctl config set networks 'networks.office.grant_tags=["ann","cat"]'""")
    page.goto(cluster.url + "/storage/own")
    fill(choose(page, "More actions", "Limit to grants"), {"Grant tags": ""})
    submit(ui, "Save", "clusterctl config set storage --unset pools.own.grant_tags")
    assert "office" not in names(bob, "networks") and "own" in names(bob, "pools")


def test_a_disk_that_is_named_like_an_iso_stays_private(cluster, ann):
    cluster.create_vm("odd", disk("odd.iso"))
    cluster.ctl("vm", "disk", "resize", "odd", "0", "5MiB")
    cluster.ctl("vm", "delete", "odd")
    (cluster.folder / "shared/copied-by-hand.iso").write_bytes((bytes(32768) + b"\1CD001\1").ljust(MIB, b"\0"))
    refused(create(ann, "reader", "ann", 'cdroms = ["shared/odd.iso"]'), "not an imported image")
    create(ann, "reader", "ann", 'cdroms = ["shared/copied-by-hand.iso"]').raise_for_status()


def test_only_an_overlay_can_reach_storage(cluster):
    def create_network(**keys):
        return cluster.admin.post("/api/v1/networks", json={"network": {"name": "nas", "reach_storage": True, **keys}})
    refused(create_network(bridge="nas0"), "`reach_storage` needs", "invalid-document")
    assert create_network(subnet="10.30.0.0/24").json()["reach_storage"]
    assert not cluster.json("network", "set", "nas", "--reach-storage=false")["reach_storage"]
    cluster.ctl("network", "delete", "nas")


def test_a_new_leader_counts_a_disk_that_is_still_growing(tmp_path):
    crash = tmp_path / "crash"
    with mock.patch.dict(os.environ, HOLDFAST_CRASH_FILE=str(crash)), contextmanager(formed)(count=3) as cluster:
        api, (old, other, _) = tenant(cluster, "dan", '[quota]\ndisk = "10MiB"\n'), cluster.nodes
        cluster.create_vm("grows", 'tags = ["dan"]\n' + disk("grows.raw"), node=old.name)
        wait("all vote", lambda: all(it["member"]["voter"] for it in cluster.json("cluster", "status")["members"]))
        if cluster.json("ha", "status")["leader"] != old.name:
            cluster.ctl("cluster", "transfer-leader", old.name)
        crash.write_text("committed")
        with suppress(requests.ConnectionError):
            api.post("/api/v1/vms/grows/resize-disk", json={"disk": "0", "size_bytes": 8 * MIB})
        wait("the leader dies", lambda: old.process.poll() is not None)
        assert (cluster.folder / "shared/grows.raw").stat().st_size == 4 * MIB

        def second(size):
            return create(api, "second", "dan", disk("second.raw", size), url=other.url)
        [answer] = wait("another node leads", lambda: [it for it in [second("4MiB")] if it.status_code < 500])
        refused(answer, "with 8MiB in use", "quota-exceeded")
        old.start()
        wait("the resize is finished", lambda: "8MiB" in api.get(other.url + "/api/v1/vms/grows").json()["document"])
        second("2MiB").raise_for_status()


@contextmanager
def restored(cluster, number, backup):
    """A new cluster from a configuration backup, and the warnings of the restore."""
    node = Node(cluster.folder, number)
    try:
        node.start()
        yield node, node.ctl("cluster", "restore", backup, "--yes").stderr
    finally:
        node.kill()


def enrol(node, user):
    """Creates a user with a second factor, and returns the recovery codes."""
    for name, text in [("password", PASSWORD), ("seed", SECRET)]:
        (node.folder / name).write_text(text)
    node.ctl("user", "create", user, "--role", "viewer", "--password-file", "password")
    enabled = node.ctl("user", "totp", "enable", user, "--secret-file", "seed", "-o", "json",
                       "--code", code(SECRET, int(time.time())))
    return json.loads(enabled.stdout)["recovery_codes"]


def log_in(node, user, given=None):
    """By default with the next TOTP code."""
    node.wait_serves()
    (node.folder / "ca.pem").write_text(node.ctl("web", "ca").stdout)
    given = code(SECRET, int(time.time()) + 30) if given is None else given
    return attempt(Api(node.url, node.folder / "ca.pem"), user=user, password=PASSWORD, code=given)


def backup_shows_secret(node):
    node.ctl("cluster", "backup", "backup.hfb", "--force")
    return SECRET.encode() in (node.folder / "backup.hfb").read_bytes()


def test_a_restore_locks_nobody_out_and_lets_nobody_in(cluster):
    old = cluster.nodes[0]
    recovery = enrol(old, "tina")
    stored = b"".join(path.read_bytes() for path in (old.folder / "data").rglob("*.log"))
    assert b"sealed_secret" in stored and SECRET.encode() not in stored and not backup_shows_secret(old)
    with restored(cluster, 2, old.folder / "backup.hfb") as (node, warnings):
        assert "tina@local" in warnings
        assert log_in(node, "tina", "").json()["code_required"]
        refused(log_in(node, "tina"), "sealing.key", "failed-precondition")
        assert log_in(node, "tina", recovery[0]).json()["secret"]

        supplied = node.folder / "data/before-restore"
        supplied.mkdir()
        shutil.copy(old.folder / "data/sealing.key", supplied)
        wait("the secret is taken over", lambda: "encrypted the TOTP secret" in node.log())
        shutil.rmtree(supplied)
        assert log_in(node, "tina").json()["secret"]


def empty_backup(level):
    """Restoring it makes a cluster at that feature level. See proto/types/src/formats/config_backup.rs."""
    def checked(data):
        return data + struct.pack("<I", zlib.crc32(data))
    header = json.dumps({"cluster_name": "old", "cluster_id": "0" * 20, "revision": 1, "at_unix_ms": 1, "node": "n1",
                         "agent_version": "0.2.0", "about_bytes": 0, "level": level}).encode()
    start = checked(b"HFBACKUP" + struct.pack("<II", 1, len(header)) + header)
    return start + checked(struct.pack("<BIQQ", 255, 48, 0, 0) + hashlib.sha256(start).digest())


def test_a_secret_survives_an_upgrade_and_a_recovery(cluster, tmp_path):
    (tmp_path / "level-1.hfb").write_bytes(empty_backup(level=1))
    with restored(cluster, 3, tmp_path / "level-1.hfb") as (node, _):
        enrol(node, "uma")
        assert backup_shows_secret(node), "release 0.2.0 must be able to read it"
        wait("the upgrade is finished",
             lambda: node.ctl("cluster", "upgrade", "finish", "--yes", check=False).returncode == 0)
        wait("the secret is encrypted", lambda: not backup_shows_secret(node))
        node.kill()
        run(PROGRAMS / "node-agent", "recover", "--config", node.folder / "agent.toml", "--confirm", "old/n3")
        node.start()
        assert wait("the code works", lambda: log_in(node, "uma")).json()["secret"]
