"""Snapshots of stopped VMs: hardware settings, the tree, schedules, and what a rollback must not bring back."""

from cluster import wait
from test_grants import disk, done, patch, refused, tenant


def snapshot(cluster, *words, check=True):
    return cluster.ctl("vm", "snapshot", *words, check=check)


def listed(cluster, vm):
    return {it["name"]: it for it in cluster.json("vm", "snapshot", "list", vm)["snapshots"]}


def spec(cluster, vm):
    return cluster.admin.get(f"/api/v1/documents/vms%2F{vm}.toml").json()["value"]


def write(cluster, image):
    with open(cluster.folder / "shared" / image, "r+b") as file:
        file.write(b"later")


def is_written(cluster, image):
    return (cluster.folder / "shared" / image).read_bytes().startswith(b"later")


def test_a_rollback_restores_hardware_but_not_access(cluster):
    ann = tenant(cluster, "ann")
    cluster.create_vm("web", 'cpus = 2\ntags = ["ann"]\n' + disk("web.raw"))
    snapshot(cluster, "create", "web", "before")
    write(cluster, "web.raw")
    cluster.ctl("vm", "set", "web", "cpus=3", "memory=128MiB", "disks[0].iops=50", "--unset", "tags")
    cluster.ctl("vm", "rename", "web", "shop")
    preview = listed(cluster, "shop")["before"]
    assert (preview["restores"], preview["leaves"]) == (["cpus", "memory"], ["disks[0].iops"])

    said = snapshot(cluster, "restore", "shop", "before").stderr
    for words in ("settings restored: cpus, memory", "differ from the snapshot: disks[0].iops", "grants"):
        assert words in said, said
    now = spec(cluster, "shop")
    assert (now["cpus"], now["memory"], now["disks"][0]["iops"]) == (2, "64MiB", 50)
    assert not is_written(cluster, "web.raw")
    assert ann.get("/api/v1/vms/shop").status_code == 404


def test_a_rollback_stays_within_the_quota(cluster):
    bob = tenant(cluster, "bob", quota="quota = { cpus = 3 }")
    cluster.create_vm("big", 'cpus = 3\ntags = ["bob"]\n' + disk("big.raw"))
    done(bob, bob.post("/api/v1/vms/big/snapshots", json={"snapshot": "three"}))
    patch(bob, "big", cpus=2).raise_for_status()
    cluster.create_vm("small", 'tags = ["bob"]')
    write(cluster, "big.raw")
    restore = "/api/v1/vms/big/snapshots/three/restore"
    refused(bob.post(restore), "`cpus` is limited to 3", "quota-exceeded")
    assert is_written(cluster, "big.raw")
    done(bob, bob.post(restore, json={"keep_hardware": True}))
    assert spec(cluster, "big")["cpus"] == 2 and not is_written(cluster, "big.raw")
    cluster.ctl("vm", "delete", "small")
    done(bob, bob.post(restore))
    assert spec(cluster, "big")["cpus"] == 3


def test_the_tree_follows_rollbacks_and_deletions(cluster):
    def tree():
        return {name: (it["parent"], it["current"]) for name, it in listed(cluster, "oak").items()}
    cluster.create_vm("oak", disk("oak.raw"))
    for verb, name in [("create", "a"), ("create", "b"), ("create", "c"), ("restore", "b"), ("create", "d")]:
        snapshot(cluster, verb, "oak", name)
    rows = snapshot(cluster, "list", "oak").stdout.splitlines()[1:]
    assert [row.split("  ")[0] for row in rows] == ["a", "↳ b", "├─ c", "└─ d (current)"]
    snapshot(cluster, "delete", "oak", "b")
    assert tree() == {"a": ("", False), "c": ("a", False), "d": ("a", True)}
    snapshot(cluster, "delete", "oak", "d")
    assert tree() == {"a": ("", True), "c": ("a", False)}


def test_a_schedule_deletes_only_its_own_snapshots(cluster):
    cluster.create_vm("clock", disk("clock.raw"))
    snapshot(cluster, "create", "clock", "auto-mine")
    wrong = patch(cluster.admin, "clock", snapshots={"schedule": "daily", "timezone": "Mars/Olympus"})
    assert not wrong.ok and "no time zone" in wrong.text, wrong.text
    cluster.ctl("vm", "set", "clock", "snapshots.schedule=every 2s", "snapshots.keep=2")
    seen = set()

    def rotated():
        now = listed(cluster, "clock")
        seen.update(name for name, it in now.items() if it["scheduled"])
        files = list((cluster.folder / "shared/.snapshots").glob("clock.raw@*"))
        return len(seen) > 2 and list(now) == ["auto-mine", *sorted(seen)[-2:]] and len(files) == 3
    wait("the oldest scheduled snapshot is deleted", rotated)
    cluster.ctl("vm", "set", "clock", "--unset", "snapshots")


def test_a_snapshot_keeps_its_image_after_its_vm_is_deleted(cluster):
    cluster.create_vm("gone", disk("gone.raw"))
    cluster.ctl("image", "import", cluster.folder / "guest.bin", "--pool", "shared", "--kind", "firmware",
                "--name", "gone.bin")
    cluster.ctl("vm", "set", "gone", "boot.firmware=shared/gone.bin")
    snapshot(cluster, "create", "gone", "last")
    cluster.ctl("vm", "delete", "gone")
    assert listed(cluster, "gone")["last"]["unattributed"]
    images = ["shared/gone.raw", "shared/gone.bin"]
    for image in images:
        kept = cluster.ctl("image", "delete", image, check=False)
        assert kept.returncode != 0 and "vm snapshot delete gone last" in kept.stderr, kept.stderr
    snapshot(cluster, "delete", "gone", "last")
    for image in images:
        cluster.ctl("image", "delete", image)
    assert snapshot(cluster, "list", "gone", check=False).returncode == 3
