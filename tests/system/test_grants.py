"""Self-service: users who have grants on VMs and tags, and a quota, but no role."""

import base64
import json
import socket
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from cluster import wait

MIB = 1 << 20


def tenant(cluster, name, quota="", grants=""):
    """A user who is the operator of the tag with the same name."""
    cluster.user(name)
    cluster.put(f"access/users/{name}.toml", f'grants = [{{ role = "operator", tag = "{name}" }}, {grants}]\n{quota}')
    return cluster.api(cluster.token(name))


def document(name, tag, more="", cpus=1, memory="64MiB"):
    return (f'name = "{name}"\ncpus = {cpus}\nmemory = "{memory}"\ntags = ["{tag}"]\n{more}\n'
            '[boot]\nfirmware = "shared/guest.bin"\n')


def disk(image, size="4MiB"):
    return f'disks = [{{ image = "shared/{image}", size = "{size}" }}]'


def imported(cluster, image, size="4MiB"):
    """A disk whose image is a copy of the site's 4 MiB `base.raw`."""
    cluster.ctl("image", "import", cluster.folder / "base.raw", "--pool", "shared", "--name", image, "--kind=disk")
    return disk(image, size)


def create(api, *args, url="", **more):
    return api.post(url + "/api/v1/vms", json={"document": document(*args, **more)})


def patch(api, vm, **keys):
    return api.patch(f"/api/v1/documents/vms%2F{vm}.toml", json=keys)


def provision(api, name, tag, **more):
    header = {"document": f'name = "{name}"\nmemory = "64MiB"\ntags = ["{tag}"]\n', "network": "", **more}
    return api.post("/api/v1/imports/create-vm", json=header)


def refused(answer, words, reason="permission-denied"):
    assert not answer.ok and answer.json()["reason"] == reason and words in answer.json()["detail"], answer.text


def finished(api, answer):
    assert answer.status_code == 202, answer.text

    def ended():
        task = api.get(f"/api/v1/tasks/{answer.json()['task_id']}").json()
        return task["state"] != "running" and task
    return wait("the task ends", ended)


def done(api, answer):
    task = finished(api, answer)
    assert task["state"] == "done", task


@pytest.fixture(scope="module")
def site(cluster):
    """An image, a template, a VM of somebody else, and a disk that a deleted VM has left."""
    (cluster.folder / "base.raw").write_bytes(b"base" * MIB)
    for name in ("base.raw", "hidden.raw", "gold.raw", "left-over.raw"):
        cluster.ctl("image", "import", cluster.folder / "base.raw", "--pool", "shared", "--name", name, "--kind=disk")
    with open(cluster.folder / "shared/left-over.raw", "r+b") as written:
        written.write(b"a guest's data")
    cluster.create_vm("hidden", 'tags = ["theirs"]\n' + disk("hidden.raw"))
    cluster.create_vm("gold", 'tags = ["templates"]\ntemplate = true\n' + disk("gold.raw"))
    cluster.create_vm("shown", disk("shown.raw"))
    tenant(cluster, "theirs")
    api = tenant(cluster, "ann", grants='{ role = "viewer", tag = "templates" }, { role = "viewer", vm = "shown" }')
    create(api, "own", "ann").raise_for_status()
    task = cluster.admin.post("/api/v1/vms/hidden/snapshots", json={"snapshot": "s"})
    done(cluster.admin, task)
    return SimpleNamespace(ann=api, hidden_task=task.json()["task_id"])


def test_other_vms_appear_nowhere(cluster, site):
    for path in ("vms", "documents", "keys", "history", "tasks", "nodes", "images"):
        assert "hidden" in cluster.admin.get(f"/api/v1/{path}").text, path
        answer = site.ann.get(f"/api/v1/{path}")
        assert answer.status_code == 200 and "hidden" not in answer.text, (path, answer.text)
    assert {"own", "gold", "shown"} <= {vm["name"] for vm in site.ann.get("/api/v1/vms").json()["vms"]}
    paths = [kv["key"] for kv in site.ann.get("/api/v1/keys").json()["kvs"]]
    assert "vms/own.toml" in paths and all(path.startswith("vms/") for path in paths)
    images = {image["name"] for image in site.ann.get("/api/v1/images").json()["images"]}
    assert "base.raw" in images and "left-over.raw" not in images
    metrics = site.ann.get("/metrics").text
    assert '"own"' in metrics and "hidden" not in metrics
    vmid = cluster.json("vm", "show", "hidden")["vmid"]
    for path in ("vms/hidden", f"vms/{vmid}", "vms/hidden/snapshots", "vms/hidden/usage", "vms/hidden/export",
                 "documents/vms%2Fhidden.toml", "documents/storage.toml", f"tasks/{site.hidden_task}"):
        assert site.ann.get(f"/api/v1/{path}").status_code == 404, path
    assert site.ann.get("/api/v1/ha/events", params={"subject": "hidden"}).json()["events"] == []
    assert site.ann.get("/api/v1/ha").status_code == 403


def test_a_watch_shows_only_granted_vms(cluster, site):
    with site.ann.get("/api/v1/watch", stream=True) as stream:
        patch(cluster.admin, "hidden", description="changed").raise_for_status()
        cluster.put("notes/private", "text")
        patch(cluster.admin, "own", description="changed").raise_for_status()
        lines = stream.iter_lines(chunk_size=1)

        def events():
            line = next(lines)
            return line.startswith(b"data:") and json.loads(line[5:])["events"]
        [event] = wait("an event arrives", events)
    assert event["put"]["key"] == "vms/own.toml" and b"changed" in base64.b64decode(event["put"]["value"])


def test_only_an_operator_grant_changes_a_vm(site):
    for action in ("start", "stop", "reset", "rename", "migrate", "resize-disk", "snapshots", "commands"):
        assert site.ann.post(f"/api/v1/vms/hidden/{action}").status_code == 404, action
        assert site.ann.post(f"/api/v1/vms/shown/{action}").status_code == 403, action
    refused(patch(site.ann, "shown", cpus=2), "is not its operator")
    refused(site.ann.put("/api/v1/documents/vms%2Fhidden.toml", json={"text": document("hidden", "ann")}), "operator")
    refused(site.ann.post("/api/v1/commit", json={"changes": [{"path": "vms/hidden.toml"}]}), "operator")
    refused(site.ann.put("/api/v1/documents/notes%2Fa", json={"text": "a"}), "only changes to vms/")
    assert site.ann.put("/api/v1/documents/access%2Fusers%2Fann.toml", json={"text": ""}).status_code == 403
    patch(site.ann, "own", cpus=2, tags=["ann", "label"]).raise_for_status()


def test_a_vm_stays_under_the_users_grants(cluster, site):
    refused(create(site.ann, "stray", "other"), "needs one of these tags: ann")
    refused(patch(site.ann, "own", tags=[]), "needs one of these tags: ann")
    for tag in ("theirs", "templates"):
        refused(patch(site.ann, "own", tags=["ann", tag]), f"the tag `{tag}`")
    refused(create(site.ann, "100", "ann"), "numeric ID")
    cluster.create_vm("single")
    api = tenant(cluster, "sam", grants='{ role = "operator", vm = "single" }')
    patch(api, "single", cpus=2).raise_for_status()
    api.post("/api/v1/vms/single/rename", json={"name": "away"}).raise_for_status()
    patch(api, "away", cpus=1).raise_for_status()


def test_no_foreign_data_can_be_attached_or_copied(site):
    ann = site.ann
    refused(create(ann, "left", "ann", disk("left-over.raw")), "allows only new disks")
    refused(create(ann, "thief", "ann", disk("thief.ISO")), "named like an ISO")
    refused(create(ann, "thief", "ann", disk("future.raw")), "not named after")
    refused(create(ann, "thief", "ann", 'cdroms = ["shared/left-over.raw"]'), "not an imported image")
    refused(create(ann, "thief", "ann", 'disks = [{ image = "shared/left-over.raw", readonly = true }]'), "imported")
    refused(provision(ann, "thief", "ann", image={"reference": "shared/left-over.raw"}), "not an imported image")
    refused(create(ann, "thief", "ann", 'cdroms = ["shared/hidden.raw"]'), "hidden.raw", "in-use")
    refused(provision(ann, "thief", "ann", image={"reference": "shared/hidden.raw"}), "disk of a VM", "in-use")
    assert ann.post("/api/v1/vms/hidden/clone", json={"name": "thief", "create": True}).status_code == 404
    refused(ann.post("/api/v1/vms/shown/clone", json={"name": "thief", "create": True}), "is no template")
    assert ann.get("/api/v1/vms/thief").status_code == 404


def test_a_numeric_id_does_not_reveal_a_name(cluster, site):
    vmid = cluster.json("vm", "show", "hidden")["vmid"]
    for answer in (site.ann.get(f"/api/v1/vms/{vmid}"), site.ann.post(f"/api/v1/vms/{vmid}/clone", json={"name": "x"})):
        assert answer.status_code == 404 and "hidden" not in answer.text, answer.text


def test_the_disk_of_a_deleted_clone_stays_private(cluster, site):
    done(cluster.admin, cluster.admin.post("/api/v1/vms/hidden/clone", json={"name": "unrun", "create": True}))
    done(cluster.admin, cluster.admin.delete("/api/v1/vms/unrun"))
    assert "unrun.raw" in cluster.admin.get("/api/v1/images").text
    assert "unrun.raw" not in site.ann.get("/api/v1/images").text
    refused(provision(site.ann, "thief", "ann", image={"reference": "shared/unrun.raw"}), "not an imported image")
    refused(patch(site.ann, "own", proxmox={"unused0": "shared/unrun.raw,format=raw"}), "`proxmox.unusedN`")


def test_a_clone_of_a_shared_template_is_private(cluster, site):
    bea = tenant(cluster, "bea", grants='{ role = "viewer", tag = "templates" }')
    done(bea, bea.post("/api/v1/vms/gold/clone", json={"name": "beas", "create": True}))
    assert "beas" in bea.get("/api/v1/tasks").text and "beas" not in site.ann.get("/api/v1/tasks").text


def test_a_reused_name_shows_nothing_of_the_earlier_vm(machines):
    admin, api = machines.admin, tenant(machines, "ned", grants='{ role = "viewer", vm = "again" }')

    def log(api):
        return api.get("/api/v1/vms/again/log")

    def seen(api):
        tasks = [task["kind"] for task in api.get("/api/v1/tasks").json()["tasks"] if task["subject"] == "again"]
        events = api.get("/api/v1/ha/events", params={"subject": "again"}).json()["events"]
        changes = api.get("/api/v1/history", params={"prefix": "vms/again.toml"}).json()["changes"]
        return sorted(tasks), sum(event["event"].startswith("created") for event in events), len(changes)

    machines.create_vm("again", node="n1", start=True)
    earlier = admin.get("/api/v1/vms/again").json()["id"]
    path = machines.nodes[0].folder / "run/vms/again/console.log"
    done(admin, admin.post("/api/v1/vms/again/stop"))
    with open(path, "a") as file:
        file.write("the earlier guest's secret")
    assert log(admin).ok
    done(admin, admin.delete("/api/v1/vms/again"))
    refused(api.post("/api/v1/vms", json={"document": document("again", "ned"), "id": earlier}), "`id`")
    machines.put("access/users/ned.toml", 'grants = [{ role = "viewer", vm = "again" }]\n')
    machines.create_vm("again", node="n1")
    assert log(api).status_code == 404
    done(admin, admin.post("/api/v1/vms/again/start"))
    assert log(api).ok and b"secret" not in path.read_bytes()
    assert seen(admin) == (["vm.delete", "vm.start", "vm.start", "vm.stop"], 2, 3)
    assert seen(api) == (["vm.start"], 1, 1)


def test_the_node_connects_nowhere_for_a_grant(site):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        address = f"127.0.0.1:{server.getsockname()[1]}"
        refused(provision(site.ann, "fetch", "ann", image={"reference": f"http://{address}/a.raw"}), "no URL")
        refused(patch(site.ann, "own", ha={"ready": address}), "TCP probe")
        with pytest.raises(BlockingIOError):
            server.accept()
    refused(patch(site.ann, "own", nics=[{"network": "lan", "vlan": 7}]), "`vlan`")


def test_a_nic_stays_in_its_vlan(cluster, site):
    cluster.ctl("network", "create", "wired", "--bridge", "wired0")
    cluster.create_vm("tagged", 'tags = ["ann"]\nnics = [{ network = "wired", vlan = 7 }, { network = "wired" }]')
    plain = {"network": "wired"}
    refused(patch(site.ann, "tagged", nics=[plain, plain]), "`vlan`")
    patch(site.ann, "tagged", nics=[{**plain, "vlan": 7, "queues": 1}, plain]).raise_for_status()
    patch(site.ann, "tagged", nics=[plain]).raise_for_status()


@pytest.mark.parametrize("key, line, value", [
    ("cpu_pins", "cpu_pins = [0]", [0]),
    ("hugepages", 'hugepages = "2MiB"', "2MiB"),
    ("nested", "nested = true", True),
    ("pci", 'pci = [{ mapping = "hba" }]', [{"mapping": "hba"}]),
])
def test_a_grant_does_not_allow_host_hardware(site, key, line, value):
    name, machine = "pc-" + key.replace("_", "-"), 'machine = "q35"\n'
    refused(create(site.ann, name, "ann", machine + line), f"`{key}`")
    create(site.ann, name, "ann", machine).raise_for_status()
    path = f"/api/v1/documents/vms%2F{name}.toml"
    before = site.ann.get(path).json()["text"]
    refused(patch(site.ann, name, **{key: value}), f"`{key}`")
    assert site.ann.get(path).json()["text"] == before


def test_a_grant_does_not_change_the_rom_of_a_card(cluster, site):
    cluster.put("mappings.toml", '[mappings.gpu]\nkind = "pci"\nid = "1002:73bf"\n')
    cluster.create_vm("card", 'machine = "q35-2"\ntags = ["ann"]')
    # A new VM would need a node that has the card.
    cluster.ctl("vm", "set", "card", 'pci[+].mapping="gpu"', 'pci[0].rom="none"')
    for card in ({"mapping": "gpu"}, {"mapping": "gpu", "rom": "other.rom"}):
        refused(patch(site.ann, "card", pci=[card]), "`rom`")
    patch(site.ann, "card", pci=[]).raise_for_status()


def test_a_user_creates_vms_from_an_image_and_from_a_template(cluster, site):
    provision(site.ann, "made", "ann", image={"reference": "shared/base.raw"}).raise_for_status()
    done(site.ann, site.ann.post("/api/v1/vms/gold/clone", json={"name": "cloned", "create": True}))
    for name in ("made", "cloned"):
        assert site.ann.get(f"/api/v1/vms/{name}").json()["tags"] == ["ann"]
        assert (cluster.folder / f"shared/{name}.raw").read_bytes() == b"base" * MIB


def test_tags_of_rules_and_jobs_stay_on_a_vm_and_its_clone(cluster, site):
    cluster.put("firewall/cluster.toml", '[[vms.rules]]\naction = "drop"\ntags = ["restricted"]\n')
    cluster.put("backups.toml", f'[repos.nas]\nurl = "{cluster.folder}/repo"\npassword_secret = "nas"\n'
                '[jobs.j]\nrepo = "nas"\nschedule = "daily"\ndisabled = true\ntags = ["nightly", "templates"]\n')
    cluster.create_vm("ruled", 'tags = ["templates", "label", "nightly", "restricted"]\ntemplate = true\n'
                      + imported(cluster, "ruled.raw"))
    done(site.ann, site.ann.post("/api/v1/vms/ruled/clone", json={"name": "heir", "create": True}))
    tags = site.ann.get("/api/v1/vms/heir").json()["tags"]
    assert tags == ["ann", "nightly", "restricted"]
    refused(patch(site.ann, "heir", tags=["ann", "nightly"]), "firewall rules depend on the tag `restricted`")
    refused(patch(site.ann, "heir", tags=["ann", "restricted"]), "backup jobs depend on the tag `nightly`")
    refused(patch(site.ann, "own", tags=["ann", "nightly"]), "backup jobs depend on the tag `nightly`")
    refused(patch(site.ann, "heir", tags=[*tags, "holdfast-verify"]), "reserved")
    for path in ("firewall/cluster.toml", "backups.toml"):
        cluster.ctl("config", "rm", path)


def test_the_quota_limits_cpus_and_memory(cluster):
    api = tenant(cluster, "cal", '[quota]\ncpus = 2\nmemory = "192MiB"\n')
    create(api, "cal-1", "cal", disk("cal-1.raw")).raise_for_status()
    refused(create(api, "cal-2", "cal", cpus=2), "`cpus` is limited to 2, with 1 in use", "quota-exceeded")
    refused(create(api, "cal-2", "cal", memory="192MiB"), "`memory` is limited to 192MiB", "quota-exceeded")
    create(api, "cal-2", "cal", memory="128MiB").raise_for_status()
    refused(patch(api, "cal-1", cpus=2), "`cpus`", "quota-exceeded")
    refused(api.post("/api/v1/vms/cal-1/clone", json={"name": "cal-3", "create": True}), "`cpus`", "quota-exceeded")
    used = api.get("/api/v1/session").json()["used"]
    assert (used["cpus"], used["memory_bytes"]) == (2, 192 * MIB)
    patch(cluster.admin, "cal-1", cpus=2).raise_for_status()
    patch(api, "cal-1", description="above the quota, but no higher").raise_for_status()


def test_no_disk_escapes_the_quota(cluster, site):
    api = tenant(cluster, "dan", '[quota]\ndisk = "10MiB"\n')
    provision(api, "dan-1", "dan", image={"reference": "shared/base.raw"}).raise_for_status()
    refused(create(api, "dan-2", "dan", disk("dan-2.raw", "8MiB")), "with 4MiB in use", "quota-exceeded")

    def grow(mib):
        return api.post("/api/v1/vms/dan-1/resize-disk", json={"disk": "dan-1.raw", "size_bytes": mib * MIB,
                                                               "relative": True})
    refused(grow(7), "`disk`", "quota-exceeded")
    done(api, grow(4))
    refused(grow(3), "with 8MiB in use", "quota-exceeded")
    refused(provision(api, "dan-2", "dan", image={"reference": "shared/base.raw"}), "`disk`", "quota-exceeded")
    assert not (cluster.folder / "shared/dan-2.raw").exists()
    refused(patch(api, "dan-1", disks=[{"image": "shared/dan-1.raw", "size": "1MiB"}]), "`size`")
    refused(patch(api, "dan-1", disks=[], cdroms=["shared/base.raw"]), "outside the quota")
    refused(api.delete("/api/v1/vms/dan-1"), "outside the quota")
    done(api, api.delete("/api/v1/vms/dan-1", params={"with_disks": "true"}))
    create(api, "dan-2", "dan", disk("dan-2.raw", "8MiB")).raise_for_status()


def test_a_clone_counts_an_image_that_is_larger_than_its_size(cluster, site):
    cluster.create_vm("grown", 'tags = ["templates"]\ntemplate = true\n' + imported(cluster, "grown.raw", "1MiB"))
    api = tenant(cluster, "eve", '[quota]\ndisk = "6MiB"\n', '{ role = "viewer", tag = "templates" }')
    done(api, api.post("/api/v1/vms/grown/clone", json={"name": "eve-1", "create": True}))
    refused(api.post("/api/v1/vms/grown/clone", json={"name": "eve-2", "create": True}),
            "with 4MiB in use and 4MiB more", "quota-exceeded")


def test_requests_to_three_nodes_at_once_do_not_exceed_the_quota(machines):
    secret = tenant(machines, "rae", "[quota]\ncpus = 3\n").headers["Authorization"].split()[1]
    machines.create_vm("hidden")

    def attempt(number):
        with machines.api(secret) as api:
            return create(api, f"rae-{number}", "rae", url=machines.nodes[number % 3].url)
    with ThreadPoolExecutor(12) as pool:
        answers = list(pool.map(attempt, range(12)))
    assert sum(answer.ok for answer in answers) == 3
    assert {answer.json()["reason"] for answer in answers if not answer.ok} == {"quota-exceeded"}
    for node in machines.nodes:
        listed = machines.api(secret).get(node.url + "/api/v1/vms").json()["vms"]
        assert [vm["tags"] for vm in listed] == [["rae"]] * 3


def test_a_user_runs_a_vm_through_any_node(machines):
    api = tenant(machines, "liv", '[quota]\ncpus = 2\ndisk = "16MiB"\n')
    first, second, third = (node.url + "/api/v1/vms" for node in machines.nodes)
    more = disk("liv-1.raw") + '\nnics = [{ network = "lan" }]\nha = { enabled = true }'
    api.post(third, json={"document": document("liv-1", "liv", more), "node": "n2"}).raise_for_status()
    done(api, api.post(f"{third}/liv-1/start"))
    for path in ("", "/log", "/explain", "/usage", "/snapshots"):
        api.get(f"{third}/liv-1{path}").raise_for_status()
    done(api, api.post(f"{third}/liv-1/resize-disk", json={"disk": "liv-1.raw", "size_bytes": 8 * MIB}))
    target = "n3" if api.get(f"{first}/liv-1").json()["node"] != "n3" else "n2"
    done(api, api.post(f"{first}/liv-1/migrate", json={"target": target}))
    done(api, api.post(f"{second}/liv-1/snapshots", json={"snapshot": "s"}))
    done(api, api.post(f"{second}/liv-1/clone", json={"name": "liv-2", "create": True}))
    done(api, api.post(f"{second}/liv-1/stop"))
    done(api, api.post(f"{first}/liv-1/snapshots/s/restore"))
    api.post(f"{second}/liv-1/rename", json={"name": "liv-3"}).raise_for_status()
    for name in ("liv-2", "liv-3"):
        done(api, api.delete(f"{second}/{name}", params={"with_disks": "true"}))
    assert not list((machines.folder / "shared").glob("liv-*"))


def test_without_a_quorum_a_user_reads_but_changes_nothing(machines):
    api = tenant(machines, "quin")
    create(api, "quin-1", "quin").raise_for_status()
    machines.create_vm("not-quins")
    for node in machines.nodes[1:]:
        node.kill()
    assert api.post("/api/v1/vms/quin-1/start").status_code == 503
    assert [vm["name"] for vm in api.get("/api/v1/vms").json()["vms"]] == ["quin-1"]
    assert [api.get(f"/api/v1/vms/{vm}").status_code for vm in ("quin-1", "not-quins")] == [200, 404]
