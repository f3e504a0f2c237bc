"""What belongs to a VM follows it through a rename, and never passes to the next VM of its name."""

import re
import tomllib
import uuid

import pytest
from cluster import wait

RULES = 'default_in = "drop"\n'


def grant(cluster, user, vm):
    cluster.user(user)
    cluster.put(f"access/users/{user}.toml", f'# on call\ngrants = [{{ role = "operator", vm = "{vm}" }}]\n')
    return cluster.api(cluster.token(user))


def text(cluster, path):
    return cluster.ctl("config", "get", path).stdout


def document(cluster, path):
    return tomllib.loads(text(cluster, path))


def reached(api):
    answer = api.get("/api/v1/vms")
    return [] if answer.status_code == 403 else [vm["name"] for vm in answer.json()["vms"]]


def last_revisions(cluster, *paths):
    return {cluster.json("config", "history", path)[0]["revision"] for path in paths}


def disk(cluster, image):
    source = cluster.folder / "source.raw"
    source.write_bytes(image.encode().ljust(1 << 20, b"."))
    cluster.ctl("image", "import", source, "--pool", "shared", "--name", image, "--kind=disk")
    return f'disks = [{{ image = "shared/{image}" }}]'


def snapshots(cluster, vm):
    listed = cluster.json("vm", "snapshot", "list", vm)["snapshots"]
    return [(it["name"], it["disks"][0]["image"]) for it in listed]


def set_aside(cluster, vm):
    return set(re.findall(rf"{vm}-deleted-[0-9a-f]{{8}}", cluster.ctl("config", "ls", "status/snapshots/").stdout))


def test_grants_follow_their_vm_and_end_with_it(cluster):
    for vm in ("web", "next"):
        cluster.create_vm(vm)
    ann, bob = grant(cluster, "ann", "web"), grant(cluster, "bob", "next")
    cluster.put("access/groups/ops.toml", '[[grants]]\nrole = "viewer"\nvm = "web"\n'
                '[[grants]]\nrole = "viewer"\ntag = "web"\n')
    ann.post("/api/v1/vms/web/rename", json={"name": "retired"}).raise_for_status()
    cluster.ctl("vm", "rename", "next", "web")
    assert (reached(ann), reached(bob)) == (["retired"], ["web"])
    assert len(last_revisions(cluster, "vms/retired.toml", "access/users/ann.toml", "access/groups/ops.toml")) == 1
    assert "# on call" in text(cluster, "access/users/ann.toml")

    task = ann.delete("/api/v1/vms/retired").json()["task_id"]
    wait("the user sees the task end", lambda: ann.get(f"/api/v1/tasks/{task}").json().get("state") == "done")
    cluster.create_vm("retired")
    assert reached(ann) == []
    assert document(cluster, "access/groups/ops.toml")["grants"] == [{"role": "viewer", "tag": "web"}]
    foreign = bob.delete("/api/v1/vms/web").json()["task_id"]
    assert ann.get(f"/api/v1/tasks/{foreign}").status_code == 404


def test_a_grant_waits_for_a_new_vm_but_not_for_a_renamed_one(cluster):
    api = grant(cluster, "cal", "planned")
    cluster.create_vm("private")
    ran = cluster.ctl("vm", "rename", "private", "planned", check=False)
    assert ran.returncode != 0 and "a grant on the name `planned`" in ran.stderr
    assert reached(api) == []
    cluster.create_vm("planned")
    assert reached(api) == ["planned"]


def test_removing_the_document_removes_every_reference_at_once(cluster):
    for vm in ("gone", "stays"):
        cluster.create_vm(vm)
    api = grant(cluster, "dan", "gone")
    cluster.put("firewall/vms/gone.toml", RULES)
    cluster.put("ha/rules.toml", '[rules.near]\nkind = "affinity"\nvms = ["gone", "stays"]\n')
    job = 'repo = "nas"\nschedule = "daily"\ndisabled = true\n'
    cluster.put("backups.toml", f'[repos.nas]\nurl = "{cluster.folder}/repo"\npassword_secret = "nas"\n'
                f'[jobs.one]\n{job}vms = ["gone"]\n[jobs.rest]\n{job}all = true\nexclude = ["gone", "spare"]\n')
    cluster.ctl("config", "rm", "vms/gone.toml")
    paths = "vms/gone.toml", "firewall/vms/gone.toml", "ha/rules.toml", "backups.toml", "access/users/dan.toml"
    assert len(last_revisions(cluster, *paths)) == 1
    cluster.create_vm("gone")
    cluster.ctl("vm", "rename", "stays", "spare")
    assert {name: job.get("exclude") for name, job in document(cluster, "backups.toml")["jobs"].items()} == {"rest": []}
    assert reached(api) == []


@pytest.mark.parametrize("vm", ["created", "renamed"])
def test_a_deleted_vms_snapshots_are_set_aside(cluster, vm):
    cluster.create_vm(vm, disk(cluster, f"{vm}-old.raw"))
    for name in ("both", "old"):
        cluster.ctl("vm", "snapshot", "create", vm, name)
    cluster.ctl("vm", "delete", vm, "--yes")
    heir = vm if vm == "created" else "heir"
    cluster.create_vm(heir, disk(cluster, f"{vm}-new.raw"))
    cluster.ctl("vm", "snapshot", "create", heir, "both")
    if heir != vm:
        cluster.ctl("vm", "rename", heir, vm)
    assert snapshots(cluster, vm) == [("both", f"shared/{vm}-new.raw")]
    assert cluster.admin.post(f"/api/v1/vms/{vm}/snapshots/old/restore").status_code == 404

    [aside] = set_aside(cluster, vm)
    assert snapshots(cluster, aside) == [(name, f"shared/{vm}-old.raw") for name in ("both", "old")]
    for name in ("both", "old"):
        cluster.ctl("vm", "snapshot", "delete", aside, name)
    assert not set_aside(cluster, vm)
    cluster.ctl("vm", "snapshot", "restore", vm, "both")
    assert (cluster.folder / f"shared/{vm}-new.raw").read_bytes().startswith(f"{vm}-new".encode())


def test_a_clone_gets_the_rules_at_once_but_no_grant(cluster):
    cluster.create_vm("source", disk(cluster, "source.raw"))
    api = grant(cluster, "eve", "source")
    cluster.put("firewall/vms/source.toml", RULES)
    cluster.ctl("vm", "clone", "source", "twin")
    assert text(cluster, "firewall/vms/twin.toml") == RULES
    assert len(last_revisions(cluster, "vms/twin.toml", "firewall/vms/twin.toml")) == 1
    assert reached(api) == ["source"]


def test_tpm_state_stays_with_its_disk(cluster):
    def pc(disks):
        return f'name = "pc"\nmemory = "64MiB"\nmachine = "q35"\ntpm = true\n{disks}\n'

    def variables():
        return document(cluster, "vms/pc.toml").get("boot", {}).get("variables")

    used, fresh = disk(cluster, "used.raw"), disk(cluster, "fresh.raw")
    # What a deleted VM leaves once it has run.
    (cluster.folder / "shared/pc.tpm").write_bytes(b"keys".ljust(512 << 10, b"\0"))
    (cluster.folder / "shared/used.raw").write_bytes(b"sealed".ljust(2 << 20, b"\0"))
    ran = cluster.ctl("config", "put", "vms/pc.toml", "-f", "-", stdin=pc(fresh), check=False)
    assert ran.returncode != 0 and "state of an earlier VM" in ran.stderr
    cluster.ctl("vm", "create", "-", stdin=pc(fresh))
    assert variables().startswith("pc-")
    cluster.ctl("vm", "rename", "pc", "model")
    cluster.ctl("vm", "clone", "model", "pc")
    assert variables().startswith("pc-")
    cluster.ctl("vm", "delete", "pc", "--with-disks", "--yes")
    assert (cluster.folder / "shared/pc.tpm").read_bytes().startswith(b"keys")
    cluster.ctl("vm", "create", "-", stdin=pc(used))
    assert variables() is None
    cluster.ctl("vm", "set", "pc", "tpm=false")
    cluster.ctl("vm", "set", "pc", "tpm=true")

    cluster.ctl("vm", "delete", "pc", "--yes")
    cluster.ctl("vm", "create", "-", stdin=pc(disk(cluster, "third.raw")).replace("tpm = true\n", ""))
    ran = cluster.ctl("vm", "set", "pc", "tpm=true", check=False)
    assert ran.returncode != 0 and "state of an earlier VM" in ran.stderr
    cluster.ctl("vm", "set", "pc", "tpm=true", "boot.variables=pc.efivars")


def test_a_name_that_is_used_again_gets_free_image_names(cluster):
    def image(vm):
        return document(cluster, f"vms/{vm}.toml")["disks"][0]["image"]

    disk(cluster, "cloud.raw")
    create = "vm", "create", "shop", "--image", "shared/cloud.raw", "--pool", "shared", "--memory", "64MiB"
    cluster.ctl(*create)
    (cluster.folder / "shared/shop.raw").write_bytes(b"orders".ljust(1 << 20, b"."))
    cluster.ctl("vm", "rename", "shop", "archive")
    cluster.ctl(*create)
    assert image("shop") == "shared/shop-2.raw"
    assert "VM `shop` already exists" in cluster.ctl(*create, check=False).stderr
    cluster.ctl("vm", "delete", "shop", "--yes")
    cluster.ctl("vm", "rename", "archive", "shop")
    cluster.ctl("vm", "clone", "shop", "archive")
    cluster.ctl("vm", "rename", "archive", "attic")
    cluster.ctl("vm", "clone", "shop", "archive")
    assert image("archive") == "shared/archive-2.raw"
    cluster.ctl("vm", "rename", "shop", "closed")
    cluster.ctl(*create)
    assert image("shop") == "shared/shop-3.raw"
    heads = [(cluster.folder / f"shared/{name}.raw").read_bytes()[:5] for name in ("shop", "shop-3", "archive-2")]
    assert heads == [b"order", b"cloud", b"order"]


def test_a_new_vm_that_could_not_work_is_refused_or_gets_a_warning(cluster):
    def create(vm, image, *flags):
        return cluster.ctl("vm", "create", vm, "--image", image, "--pool", "shared", "--memory", "64MiB", *flags,
                           check=False)

    gpt = bytearray(1 << 20)
    gpt[450], gpt[510:520], gpt[584], gpt[592], gpt[596] = 0xee, b"\x55\xaaEFI PART", 2, 128, 128
    gpt[1024:1040] = uuid.UUID("c12a7328-f81f-11d2-ba4b-00a0c93ec93b").bytes_le
    file = cluster.folder / "efi.raw"
    file.write_bytes(gpt)
    cluster.ctl("image", "import", file, "--pool", "shared", "--kind=disk")
    for vm, image, flags in [("efi-a", file, []), ("efi-b", "shared/efi.raw", []), ("efi-c", file, ["--uefi"])]:
        ran = create(vm, image, *flags)
        assert ran.returncode == 0 and ("--uefi" in ran.stderr) != bool(flags), ran.stderr
    ran = create("efi-d", file, "--address", "192.0.2.0/24")
    assert ran.returncode == 2 and "the subnet itself" in ran.stderr, ran.stderr


def test_the_history_follows_the_vm(cluster):
    for vm in ("blue", "green"):
        cluster.create_vm(vm, f'description = "born {vm}"')
    cluster.ctl("vm", "set", "blue", "cpus=2")
    api = grant(cluster, "fay", "blue")
    for old, new in [("blue", "swap"), ("green", "blue"), ("swap", "green")]:
        cluster.ctl("vm", "rename", old, new)
    changes = cluster.json("config", "history", "vms/green", "--follow")
    assert [it["path"] for it in changes] == [f"vms/{name}.toml" for name in ("green", "swap", "blue", "blue")]
    assert "born blue" in str(changes) and "born green" not in str(changes)

    query = {"prefix": "vms/green.toml", "follow": "true", "limit": 1}
    for change in changes:
        page = api.get("/api/v1/history", params=query).json()
        assert [it["revision"] for it in page["changes"]] == [change["revision"]]
        query["before_revision"] = page["next_before_revision"]
    assert not page["more"]
    for path, status in [("vms/blue.toml", 404), ("storage.toml", 400)]:
        assert api.get("/api/v1/history", params={"prefix": path, "follow": "true"}).status_code == status


def test_the_logs_of_a_deleted_vm_are_removed(cluster):
    logs = [cluster.nodes[0].folder / f"run/vms/{name}/console.log" for name in ("log-kept", "log-lost")]
    for log in logs:
        cluster.create_vm(log.parent.name)
    for log in logs:
        log.parent.mkdir(parents=True)
        log.write_text("login:")
    cluster.ctl("vm", "delete", "log-lost", "--yes")
    wait("its run directory is gone", lambda: not logs[1].parent.exists())
    assert logs[0].exists()
