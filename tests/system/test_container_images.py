"""Registries, access, and all that creating, updating or importing a container does before a helper VM boots."""

import tomllib

import pytest
from cluster import run
from registry import Registry, digest

PASSWORD = "se\"cret-4711"


@pytest.fixture(scope="module")
def public(cluster):
    with Registry() as registry:
        cluster.ctl("container", "registry", "set", registry.host, "--insecure")
        yield registry


def refusal(cluster, *args):
    """The error of a command that must fail, and change no VM and no pool."""
    def state():
        return [vm["name"] for vm in cluster.json("vm", "list")["vms"]], sorted((cluster.folder / "shared").iterdir())
    before = state()
    ran = cluster.ctl(*args, check=False)
    assert ran.returncode != 0 and state() == before, ran.stdout
    return ran.stdout + ran.stderr


def planned(cluster, *flags):
    return tomllib.loads(cluster.ctl("container", "create", "app", "--dry-run", *flags).stdout)


def document(cluster, vm):
    return tomllib.loads(cluster.ctl("config", "get", f"vms/{vm}").stdout)


def application(cluster, name, origin, kind="application", previous=None, more=""):
    roots = [("root", "/", origin)] + ([("old", "previous", previous)] if previous else [])
    disks = "".join(
        f'[[disks]]\nimage = "shared/{name}-{role}.raw"\nsize = "16MiB"\nmount = "{mount}"\norigin = "{image}"\n'
        for role, mount, image in roots)
    cluster.ctl("vm", "create", "-", stdin=(
        f'name = "{name}"\nmemory = "128MiB"\n{more}\n{disks}[container]\nkind = "{kind}"\n'))


def tenant(cluster, name, quota=""):
    cluster.user(name)
    cluster.put(f"access/users/{name}.toml", f'grants = [{{ role = "operator", tag = "{name}" }}]\n{quota}')
    return cluster.api(cluster.token(name))


def test_a_private_registry_needs_its_ca_and_its_password(cluster, tmp_path):
    with Registry(tmp_path, login=f"ann:{PASSWORD}") as registry:
        registry.image("app", Cmd=["serve"])
        image, settings = f"{registry.host}/app", ("container", "registry", "set", registry.host)
        create = ("container", "create", "app", "--oci", image)
        assert "--ca-file" in refusal(cluster, *create)
        cluster.ctl(*settings, "--ca-file", registry.ca)
        assert "--user" in refusal(cluster, *create)
        cluster.ctl(*settings, "--ca-file", registry.ca, "--user", "ann", stdin=PASSWORD + "x")
        wrong = refusal(cluster, *create)
        assert "unauthorized" in wrong and "ann:***" in wrong
        cluster.ctl(*settings, "--ca-file", registry.ca, "--user", "ann", stdin=PASSWORD)
        assert planned(cluster, "--oci", image)["disks"][0]["origin"].startswith(f"{image}:latest@sha256:")

        listed = cluster.json("container", "registry", "list")["registries"]
        assert {"host": registry.host, "user": "ann", "insecure": False, "own_ca": True, "shared": False} in listed
        audit = cluster.ctl("audit", "list", "--call", "ContainerImages.SetRegistry", "-o", "json").stdout
        assert registry.host in audit
        for text in (wrong, audit, cluster.nodes[0].log(), cluster.admin.get("/api/v1/keys").text):
            assert "cret-4711" not in text
        cluster.ctl("container", "registry", "delete", registry.host)
        assert "--ca-file" in refusal(cluster, *create, "--dry-run")
        assert "has no settings" in refusal(cluster, "container", "registry", "delete", registry.host)


def test_a_registry_without_tls_must_be_allowed(cluster):
    with Registry() as registry:
        registry.image("app", Cmd=["serve"])
        assert "--insecure" in refusal(cluster, "container", "create", "app", "--oci", f"{registry.host}/app")
        assert registry.requests == []


def test_a_dry_run_shows_the_volumes_and_fetches_no_layer(cluster, public):
    volumes = {"/data/": {}, "/srv/cache": {}, "/sys/fs/cgroup": {}}
    images = [public.image("db", None, architecture="arm64"), public.image("db", None, Cmd=["db"], Volumes=volumes)]
    index = public.index("db", images, "17")
    public.requests.clear()
    flags = ("--oci", f"docker://{public.host}/db:17", "--disk", "2T", "--volume", "/srv=1G")
    disks = planned(cluster, *flags)["disks"]
    assert [(disk["mount"], disk["size"]) for disk in disks] == [("/", "2TiB"), ("/srv", "1GiB"), ("/data", "8GiB")]
    assert disks[0]["origin"] == f"{public.host}/db:17@{index['digest']}"
    assert len([path for path in public.requests if "/blobs/" in path]) == 1
    public.requests.clear()
    planned(cluster, *flags)
    assert public.requests == []


@pytest.mark.parametrize("name, image, words", [
    ("arm", {"architecture": "arm64", "Cmd": ["a"]}, "it is for linux/arm64"),
    ("windows", {"os": "windows", "Cmd": ["a"]}, "it is for windows/amd64"),
    ("silent", {}, "no command to run"),
    ("huge", {"claimed_size": 9 << 30, "Cmd": ["a"]}, "more than the limit of 8GiB"),
    ("many", {"Volumes": {f"/v{number}": {} for number in range(16)}, "Cmd": ["a"]}, "at most 16 disks"),
    ("escape", {"Volumes": {"/a/../..": {}}, "Cmd": ["a"]}, "not a valid path"),
])
def test_an_unusable_image_is_refused(cluster, public, name, image, words):
    public.image(name, **image)
    assert words in refusal(cluster, "container", "create", "app", "--oci", f"{public.host}/{name}")


def test_a_wrong_name_or_digest_is_refused(cluster, public):
    def refused(*flags):
        return refusal(cluster, "container", "create", "app", *flags)
    public.image("swapped", Cmd=["a"])
    other = digest(b"another image")
    public.files[f"/v2/swapped/manifests/{other}"] = public.files["/v2/swapped/manifests/latest"]
    assert "has the wrong digest" in refused("--oci", f"{public.host}/swapped@{other}")
    assert "check the image's name" in refused("--oci", f"{public.host}/swapped:missing")
    assert "name is invalid" in refused("--oci", f"dir:{cluster.folder}")
    assert "debian-13" in refused("--rootfs", "debian-99")
    assert "as a file or a URL" in refused("--rootfs", "shared/absent.tar.gz", "--dry-run")
    assert "cannot have 1MiB" in refused("--rootfs", "debian-13", "--disk", "1M", "--dry-run")
    assert "nowhere" in refused("--rootfs", "debian-13", "--pool", "nowhere", "--dry-run")


def test_the_catalogue_takes_mirrors_and_further_templates(cluster):
    checksum = "a" * 64
    cluster.put("catalogue.toml", f"""[mirrors]
"https://images.linuxcontainers.org/" = "http://127.0.0.1:1/lxc/"

[templates.ours]
url = "http://127.0.0.1:1/ours.tar.zst"
sha256 = "{checksum}"
""")
    urls = {image["name"]: image["url"] for image in cluster.json("container", "templates")["images"]}
    assert urls["debian-13"] == "http://127.0.0.1:1/lxc/images/debian/trixie/amd64/default/{build}/rootfs.tar.xz"
    assert planned(cluster, "--rootfs", "ours")["disks"][0]["origin"] == "ours"
    assert "ours" not in cluster.ctl("image", "catalogue").stdout


def test_a_grant_allows_the_catalogue_and_shared_registries(cluster, public):
    api = tenant(cluster, "tina", '[quota]\ndisk = "10GiB"\n')

    def create(kind="application", **source):
        text = f'name = "hers"\nmemory = "128MiB"\ntags = ["tina"]\n[container]\nkind = "{kind}"\n'
        header = {"document": text, "network": "", "dry_run": True, **source}
        answer = api.post("/api/v1/imports/create-container", json=header)
        return "ok" if answer.ok else answer.json()["reason"]

    assert create("system", rootfs={"reference": "debian-13"}) == "ok"
    assert create("system", rootfs={"reference": f"http://{public.host}/root.tar"}) == "permission-denied"
    with Registry() as registry:
        registry.image("small", Cmd=["a"])
        registry.image("large", Cmd=["a"], Volumes={"/data": {}})
        settings = ("container", "registry", "set", registry.host, "--insecure", "--user", "ann")
        cluster.ctl(*settings, stdin=PASSWORD)
        assert create(oci=f"{registry.host}/small") == "permission-denied" and registry.requests == []
        assert api.get("/api/v1/registries").json()["registries"] == []
        cluster.ctl(*settings, "--shared", stdin=PASSWORD)
        assert create(oci=f"{registry.host}/small") == "ok"
        assert create(oci=f"{registry.host}/large") == "quota-exceeded"
        registry.image("huge", claimed_size=20 << 30, Cmd=["a"])
        assert create(oci=f"{registry.host}/small", max_bytes=1 << 40) == "ok"
        assert create(oci=f"{registry.host}/huge", max_bytes=1 << 40) == "invalid-argument"
        assert planned(cluster, "--oci", f"{registry.host}/huge", "--max-size", "1TiB")["name"] == "app"
        listed = api.get("/api/v1/registries").json()["registries"]
        assert [(entry["host"], entry["user"]) for entry in listed] == [(registry.host, "")]

    application(cluster, "theirs", "a", previous="b")
    assert api.post("/api/v1/containers/theirs/update", json={"rollback": True}).status_code == 404
    cluster.user("olga", "operator")
    for user in (api, cluster.api(cluster.token("olga"))):
        assert user.put(f"/api/v1/registries/{public.host}", json={"shared": True}).status_code == 403
        assert user.delete(f"/api/v1/registries/{public.host}").status_code == 403


def test_an_update_to_the_same_digest_changes_nothing(cluster, public):
    origin = f"{public.host}/same:latest@{public.image('same', Cmd=['a'])['digest']}"
    application(cluster, "same", origin)
    before = document(cluster, "same")
    result = cluster.json("container", "update", "same")
    assert (result["image"], result["changed"], result["warnings"]) == (origin, False, [])
    public.image("same")
    assert "no command to run" in refusal(cluster, "container", "update", "same")
    public.image("same", Cmd=["a"], claimed_size=17 << 20)
    assert "vm disk resize" in refusal(cluster, "container", "update", "same")
    assert "no previous root" in refusal(cluster, "container", "update", "same", "--rollback")
    assert document(cluster, "same") == before


def test_a_rollback_exchanges_the_roots_of_a_renamed_container(cluster):
    application(cluster, "first", "new", previous="old")
    cluster.ctl("vm", "rename", "first", "second")
    for root, previous in [("old", "new"), ("new", "old")]:
        result = cluster.json("container", "update", "second", "--rollback")
        assert (result["image"], result["previous_image"], result["changed"]) == (root, previous, True)
        disks = document(cluster, "second")["disks"]
        assert [(disk["mount"], disk["origin"]) for disk in disks] == [("/", root), ("previous", previous)]
    assert "not made from an image's tag" in refusal(cluster, "container", "update", "second")


def test_only_an_application_is_updated(cluster):
    application(cluster, "whole", "a", kind="system", previous="b")
    application(cluster, "model", "a", previous="b", more="template = true")
    cluster.create_vm("plain")
    for name, words in [("whole", "system container"), ("model", "is a template"), ("plain", "not a container")]:
        assert words in refusal(cluster, "container", "update", name, "--rollback")


def test_a_proxmox_configuration_is_imported_with_its_image(cluster, tmp_path):
    config, image = tmp_path / "905.conf", tmp_path / "vm-905-disk-0.raw"
    config.write_text("hostname: wiki\nmemory: 512\nrootfs: gone:905/vm-905-disk-0.raw,size=16M\n"
                      "mp0: /mnt/media,mp=/media\nlxc.cap.drop: sys_admin\nunprivileged: 1\n")
    image.write_bytes(b"no file system\n\n" * (1 << 20))
    command = ("vm", "import", config, "--pool", "shared")
    assert "these settings are blocking: unprivileged, lxc.cap.drop, mp0" in refusal(cluster, *command)
    command += ("--drop", "mp0", "--drop", "lxc.cap.drop", "--drop", "unprivileged")
    assert "not a raw image of an ext4" in refusal(cluster, *command)
    run("mke2fs", "-q", "-F", "-t", "ext4", image)
    cluster.ctl(*command, "--disk-size", "rootfs=1G")
    made = document(cluster, "wiki")
    assert (made["vmid"], made["memory"], made["container"]) == (905, "584MiB", {"kind": "system"})
    assert made["disks"] == [{"image": "shared/wiki-disk0.raw", "size": "1GiB", "mount": "/"}]
    assert (cluster.folder / "shared/wiki-disk0.raw").read_bytes() == image.read_bytes()
