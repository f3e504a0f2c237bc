"""The Proxmox-compatible API's storage, access and lxc routes.

The requests of the Terraform providers, Packer and Home Assistant are written from their source.
"""

import gzip
import hashlib
import http.server
import os
import threading

import oci
import pytest
from cluster import PASSWORD, wait
from conftest import formed
from proxmox import Clients
from proxmoxer import ResourceException

# What the Telmate provider demands on `/` when it starts. Older versions want VM.Monitor, newer ones Pool.Audit.
TELMATE = set("""Datastore.AllocateSpace Datastore.Audit Pool.Allocate Pool.Audit Sys.Audit Sys.Console Sys.Modify
    VM.Allocate VM.Audit VM.Clone VM.Config.CDROM VM.Config.Cloudinit VM.Config.CPU VM.Config.Disk VM.Config.HWType
    VM.Config.Memory VM.Config.Network VM.Config.Options VM.Migrate VM.Monitor VM.PowerMgmt""".split())
TEMPLATE = gzip.compress(oci.tar([oci.file("etc/hostname", "template\n")]))


@pytest.fixture(scope="module")
def cluster():
    yield from formed(count=2)


@pytest.fixture(scope="module")
def machines():
    yield from formed(count=1, machines=True)


@pytest.fixture(scope="module")
def pve(cluster):
    cluster.put("networks.toml", '[networks.lan]\nbridge = "vmbr0"\n')
    cluster.ctl("storage", "create", "local", "--kind", "local-dir", "--create", "--path", cluster.folder / "local")
    disks = 'disks = [{ image = "shared/plain.raw", size = "2TiB" }]'
    cluster.create_vm("plain", f'vmid = 100\ntags = ["team"]\n{disks}', "n1")
    cluster.create_vm("hidden", "vmid = 101", "n1")
    container(cluster, "watched", 200)
    return Clients(cluster)


@pytest.fixture(scope="module")
def tenant(pve, cluster):
    clients = Clients(cluster, "ted", None)
    cluster.put("access/users/ted.toml", 'grants = [{ role = "operator", tag = "team" }, '
                '{ role = "viewer", vm = "watched" }]\n[quota]\ndisk = "2050GiB"\n')
    wait("the grants apply", clients.api.access.permissions.get)
    return clients


@pytest.fixture
def server(tmp_path):
    """The URL of a web server for tmp_path."""
    def handler(*args):
        return http.server.SimpleHTTPRequestHandler(*args, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as served:
        threading.Thread(target=served.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{served.server_port}"
        served.shutdown()


def container(cluster, name, vmid):
    """A container whose root disk is empty, because unpacking a template needs KVM."""
    root = cluster.folder / f"{name}.raw"
    root.write_bytes(bytes(1 << 20))
    cluster.ctl("image", "import", root, "--pool", "shared", "--kind=disk")
    cluster.ctl("vm", "create", "-", "--node", "n1", stdin=(
        f'name = "{name}"\nvmid = {vmid}\nmemory = "128MiB"\nnics = [{{ network = "lan" }}]\n'
        f'disks = [{{ image = "shared/{name}.raw", size = "1MiB", mount = "/" }}]\n[container]\nkind = "system"\n'))


def iso(filler=b"\0"):
    """What tells an ISO from other files: a primary volume descriptor with the right size."""
    sectors = 512
    data = bytearray(filler * 2048 * sectors)
    data[0x8000:0x8007] = b"\1CD001\1"
    data[0x8050:0x8054], data[0x8080:0x8082] = sectors.to_bytes(4, "little"), (2048).to_bytes(2, "little")
    return bytes(data)


def refused(status, call, **parameters):
    with pytest.raises(ResourceException) as raised:
        call(**parameters)
    assert raised.value.status_code == status, raised.value
    return str(raised.value)


def post(pve, storage, **request):
    headers = {"Authorization": f"PVEAPIToken={pve.user}!ci={pve.secret}", **request.pop("headers", {})}
    return pve.cluster.api().post(f"/api2/json/nodes/{storage}/upload", headers=headers, **request)


def upload(pve, name, data, content="iso", storage="n1/storage/shared", **fields):
    return post(pve, storage, data={"content": content, **fields}, files={"filename": (name, data)})


def volumes(storage, **filters):
    return {volume["volid"]: volume for volume in storage.content.get(**filters)}


def test_home_assistant_finds_every_value_that_its_sensors_read(pve):
    api = pve.connect(password=PASSWORD)
    assert api.access.permissions.get()["/vms"]["VM.PowerMgmt"] == 1
    wait("the nodes report their usage", lambda: all("cpu" in node for node in api.nodes.get()))
    guests = {}
    for node in api.nodes.get():
        assert node["status"] == "online" and {"maxcpu", "disk", "maxdisk", "mem", "maxmem", "uptime"} <= set(node)
        assert node["maxmem"] == os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        path = api.nodes(node["node"])
        for kind in ("qemu", "lxc"):
            for guest in path(kind).get():
                guests[guest["vmid"]] = kind
                assert set("name status cpus cpu mem maxmem uptime disk maxdisk netin netout".split()) <= set(guest)
        assert [storage["storage"] for storage in path.storage.get()] == ["local", "shared"]
        for storage in path.storage.get():
            assert storage["used"] + storage["avail"] == storage["total"] and 0 < storage["used_fraction"] < 1
        assert path.tasks.get(typefilter="vzdump", limit=1) == []
    assert [guests[vmid] for vmid in (100, 101, 200)] == ["qemu", "qemu", "lxc"]


def test_telmate_starts_with_a_ticket_in_the_authorization_header(pve, cluster):
    cluster.user("terra", "admin")
    web = cluster.api()
    login = web.post("/api2/json/access/ticket", data={"username": "terra@pam", "password": PASSWORD}).json()["data"]
    web.headers["Authorization"] = f"PVEAuthCookie={login['ticket']}"
    users = {user["userid"]: user for user in web.get("/api2/json/access/users?full=1").json()["data"]}
    assert users["terra@pam"]["enable"] == 1 and users["ann@pve"]["tokens"][0]["tokenid"] == "ci"
    rights = web.get("/api2/json/access/permissions?userid=terra@pam&path=/").json()["data"]
    assert list(rights) == ["/"] and TELMATE <= set(rights["/"])
    assert web.put("/api2/json/nodes/n1/lxc/200/config").status_code == 401
    web.headers["CSRFPreventionToken"] = login["CSRFPreventionToken"]
    assert web.put("/api2/json/nodes/n1/lxc/200/config").status_code == 200
    assert web.get("/api2/json/version", headers={"Authorization": "PVEAuthCookie=PVE:wrong"}).status_code == 401


def test_permissions_are_those_of_the_role_the_token_and_the_grants(pve, tenant, cluster):
    operator = set(pve.api.access.permissions.get()["/"])
    assert TELMATE - operator == {"Pool.Allocate", "Sys.Console", "Sys.Modify"}
    viewer = pve.connect(token_name="view", token_value=cluster.token("ann", "view", "--role", "viewer"))
    assert set(viewer.access.permissions.get()["/"]) == {name for name in operator if name.endswith(".Audit")}
    assert {user["userid"] for user in pve.api.access.users.get()} == {"ann@pve", "ann@pam"}
    refused(400, pve.api.access.permissions.get, userid="ted@pve")

    rights = tenant.api.access.permissions.get()
    assert set(rights) == {"/vms/100", "/vms/200", "/storage/local", "/storage/shared"}
    assert rights["/vms/200"] == {"VM.Audit": 1}
    assert {"VM.PowerMgmt", "VM.Clone"} <= set(rights["/vms/100"]) and "VM.Backup" not in rights["/vms/100"]
    assert tenant.api.access.permissions.get(path="/vms/101") == {"/vms/101": {}}


def test_an_upload_is_listed_replaced_and_deleted(pve, tenant, cluster):
    storage, file = pve.api.nodes("n1").storage("shared"), cluster.folder / "shared/Setup.iso"
    pve.finish(upload(pve, "Setup.iso", iso()).json()["data"])
    expected = {"volid": "shared:iso/Setup.iso", "content": "iso", "format": "iso", "size": len(iso())}
    assert storage.content.get(content="iso") == [expected] and file.read_bytes() == iso()
    assert storage.content("shared:iso/Setup.iso").get()["path"] == str(file)
    entry = cluster.json("audit", "list", "--user", "ann", "--call", "Imports.ImportImage")["entries"][0]
    assert (entry["subject"], entry["outcome"]) == ("shared/Setup.iso", "ok")

    # Packer uploads its ISO for each build, also while an earlier template has it in a drive.
    cluster.create_vm("reader", 'cdroms = ["shared/Setup.iso"]')
    assert upload(pve, "Setup.iso", iso()).ok
    assert "VM `reader`" in upload(pve, "Setup.iso", iso(b"\1")).json()["message"] and file.read_bytes() == iso()
    refused(409, storage.content("iso/Setup.iso").delete)
    cluster.ctl("vm", "delete", "reader", "--yes")
    sha512 = {"checksum": hashlib.sha512(iso(b"\1")).hexdigest(), "checksum-algorithm": "sha512"}
    assert upload(pve, "Setup.iso", iso(b"\1"), **sha512).ok and file.read_bytes() == iso(b"\1")

    assert upload(tenant, "Setup.iso", iso()).status_code == 403
    refused(403, tenant.api.nodes("n1").storage("shared").content("iso/Setup.iso").delete)
    pve.finish(storage.content("shared:iso/Setup.iso").delete())
    assert "does not exist" in refused(404, storage.content("shared:iso/Setup.iso").delete)


def test_a_bad_upload_leaves_nothing(pve, cluster):
    def files():
        return set((cluster.folder / "shared").iterdir())
    before = files()
    start = (b'--b\r\nContent-Disposition: form-data; name="content"\r\n\r\niso\r\n'
             b'--b\r\nContent-Disposition: form-data; name="filename"; filename="a.iso"\r\n\r\n')
    late = b'\r\n--b\r\nContent-Disposition: form-data; name="checksum"\r\n\r\n00\r\n--b--'
    form = {"Content-Type": "multipart/form-data; boundary=b"}
    for answer, words in [
        (upload(pve, "a.iso", b"<html>Not found</html>"), "web page"),
        (upload(pve, "a.txt", iso()), "wrong file extension"),
        (upload(pve, "a.yaml", b"a: 1", "snippets"), "use iso, vztmpl or import"),
        (upload(pve, "a.tar.gz", iso(), "vztmpl"), "tar archive"),
        (upload(pve, "a.iso", iso(), colour="red"), "colour"),
        (upload(pve, "a.iso", iso(), checksum="0" * 64, **{"checksum-algorithm": "sha256"}), "checksum mismatch"),
        (post(pve, "n1/storage/shared", data=start + iso(), headers=form), "ends before"),
        (post(pve, "n1/storage/shared", data=start + iso() + late, headers=form), "last part"),
    ]:
        assert answer.status_code == 400 and words in answer.json()["message"], answer.text
    wait("nothing is left", lambda: files() == before)


def test_a_large_upload_takes_little_memory(pve, cluster):
    def resident_kib():
        with open(f"/proc/{cluster.nodes[0].pid}/status") as status:
            return next(int(line.split()[1]) for line in status if line.startswith("RssAnon"))
    samples = []

    def body():
        yield b'--b0undary-of-the-form\r\nContent-Disposition: form-data; name="filename"; filename="big.raw"\r\n\r\n'
        for _ in range(192):
            samples.append(resident_kib())
            yield bytes(1 << 20)
        yield b"\r\n--b0undary-of-the-form--\r\n"
    headers = {"Content-Type": "multipart/form-data; boundary=b0undary-of-the-form"}
    assert post(pve, "n1/storage/shared", params={"content": "import"}, data=body(), headers=headers).ok
    assert volumes(pve.api.nodes("n1").storage("shared"))["shared:import/big.raw"]["size"] == 192 << 20
    assert max(samples) - samples[0] < 64 << 10


def test_bpg_downloads_a_file_to_the_local_pool_of_another_node(pve, tenant, server, tmp_path):
    node, url = pve.api.nodes("n2"), f"{server}/net.iso"
    storage = node.storage("local")
    (tmp_path / "net.iso").write_bytes(iso())
    (tmp_path / "cloud.raw.gz").write_bytes(gzip.compress(bytes(1 << 20)))

    def download(**more):
        upid = storage("download-url").post(**{"node": "n2", "storage": "local", "content": "iso", "url": url,
                                               "filename": "net.iso", "verify-certificates": 1, **more})
        assert upid.startswith("UPID:n2:")
        return wait("it ends", lambda: node.tasks(upid).status.get().get("exitstatus"))
    metadata = node("query-url-metadata").get(url=url, **{"verify-certificates": 1})
    assert metadata == {"filename": "net.iso", "size": len(iso())} and download() == "OK"
    assert volumes(storage)["local:iso/net.iso"]["size"] == metadata["size"]
    assert "refusing to override existing file" in download()
    # Packer's iso_download_pve, in a second build.
    assert download(checksum=hashlib.sha512(iso()).hexdigest(), **{"checksum-algorithm": "sha512"}) == "OK"
    assert "wrong checksum" in download(filename="b.iso", checksum="0" * 64, **{"checksum-algorithm": "sha256"})
    assert "404" in download(filename="b.iso", url=f"{server}/absent.iso")

    # The provider would replace a file whose size differs from that at its URL.
    assert "size" not in node("query-url-metadata").get(url=f"{server}/cloud.raw.gz")
    assert download(content="import", filename="cloud.raw", url=f"{server}/cloud.raw.gz", compression="gz") == "OK"
    assert set(volumes(storage)) == {"local:iso/net.iso", "local:import/cloud.raw"}
    pve.finish(storage.content("local:import/cloud.raw").delete())
    assert storage.status.get()["avail"] > 0 and set(volumes(storage)) == {"local:iso/net.iso"}
    refused(403, tenant.api.nodes("n1")("query-url-metadata").get, url=url)
    refused(404, pve.api.nodes("n9").storage("local").content.get)


def test_a_snippet_that_bpg_has_copied_is_listed_and_deleted(pve, tenant, cluster):
    storage, directory = pve.api.nodes("n1").storage("shared"), cluster.folder / "shared/snippets"
    directory.mkdir()
    (directory / "user.yaml").write_text("#cloud-config\n")
    (directory / "link.yaml").symlink_to("user.yaml")
    [listed] = storage.content.get(content="snippets")
    assert (listed["volid"], listed["size"]) == ("shared:snippets/user.yaml", 14)
    hers = tenant.api.nodes("n1").storage("shared")
    assert hers.content.get(content="snippets") == []
    refused(403, hers.content("shared:snippets/user.yaml").delete)
    pve.finish(storage.content("shared:snippets/user.yaml").delete())
    refused(404, storage.content("shared:snippets/user.yaml").delete)


def test_disks_are_volumes(pve, tenant):
    storage = pve.api.nodes("n1").storage("shared")
    # It has no image yet.
    disk = storage.content("shared:plain.raw").get()
    assert (disk["format"], disk["size"]) == ("raw", 2 << 40)
    assert list(volumes(storage, vmid=100)) == ["shared:plain.raw"]
    # Packer 1.6 allocates its disks first, and compares the answer with the name that it expects.
    assert storage.content.post(vmid=300, filename="vm-300-disk-0.raw", size="2048G") == "shared:300/vm-300-disk-0.raw"
    assert volumes(storage, content="images")["shared:vm-300-disk-0.raw"]["size"] == 2 << 40
    refused(409, storage.content.post, vmid=300, filename="vm-300-disk-0.raw", size="1M")
    refused(404, storage.content("iso/vm-300-disk-0.raw").delete)
    pve.finish(storage.content("300/vm-300-disk-0.raw").delete())
    refused(403, tenant.api.nodes("n1").storage("shared").content.post, vmid=100, filename="vm-100-disk-1", size="1M")


def test_a_container_is_changed_cloned_moved_and_deleted(pve, cluster):
    container(cluster, "box", 201)
    lxc = pve.api.nodes("n1").lxc
    box = lxc(201)
    net0 = "name=eth0,bridge=vmbr0,gw=192.0.2.1,hwaddr=02:00:00:00:02:01,ip=192.0.2.21/24,type=veth"
    settings = {"hostname": "Box.example.com", "memory": 256, "cores": 2, "swap": 512, "onboot": 1, "tags": "a;b",
                "net0": net0, "nameserver": "192.0.2.53"}
    box.config.put(**settings, delete="net1,mp0")
    shown = box.config.get()
    assert {key: shown[key] for key in settings} == settings and shown["rootfs"] == "shared:box.raw,size=1M"
    [address] = pve.document("box")["container"]["addresses"]
    assert (address["address"], address["gateway"]) == ("192.0.2.21/24", "192.0.2.1")
    assert "dev0" in refused(400, box.config.put, dev0="/dev/dri/card0")
    assert "lxc/201" in refused(409, pve.vm(201).config.get) and "qemu/100" in refused(409, lxc(100).config.get)
    listed = {guest["id"]: guest for guest in pve.api.cluster.resources.get(type="vm")}["lxc/201"]
    assert (listed["type"], listed["name"], box.status.current.get()["status"]) == ("lxc", "Box.example.com", "stopped")

    upid = box.snapshot.post(snapname="First")
    pve.finish(upid)
    assert ":vzsnapshot:201:" in upid and [it["name"] for it in box.snapshot.get()] == ["First", "current"]
    pve.finish(box.snapshot("First").rollback.post())
    pve.finish(box.snapshot("First").delete())
    pve.finish(box.resize.put(disk="rootfs", size="+1M"))
    pve.finish(box.clone.post(newid=202, hostname="box.example.org", full=1))
    assert pve.document("box-202")["container"]["hostname"] == "box.example.org"
    assert lxc(202).config.get()["rootfs"].endswith(",size=2M")
    pve.finish(lxc(202).migrate.post(target="n2", restart=1))
    assert [guest["vmid"] for guest in pve.api.nodes("n2").lxc.get()] == [202]

    box.config.put(mp0="shared:1,mp=/data,backup=0")
    assert pve.document("box")["disks"][1]["backup"] is False
    box.config.put(delete="mp0")
    box.config.put(delete="unused0")
    for vmid in (201, 202):
        pve.finish(lxc(vmid).delete(purge=1))
    assert not list((cluster.folder / "shared").glob("box*"))


def test_a_new_container_is_checked_before_it_is_unpacked(pve, tenant, cluster):
    assert upload(pve, "base.tar.gz", TEMPLATE, "vztmpl").ok
    assert (cluster.folder / "shared/base.tar.gz").read_bytes() == TEMPLATE
    assert list(volumes(pve.api.nodes("n1").storage("shared"), content="vztmpl")) == ["shared:vztmpl/base.tar.gz"]
    valid = {"vmid": 210, "ostemplate": "shared:vztmpl/base.tar.gz", "rootfs": "shared:1", "tags": "team",
             "net0": "name=eth0,bridge=lan,ip=dhcp"}
    for client, change, words in [
        (pve, {"vmid": 200}, "CT 200 already exists.*choose another ID"),
        (pve, {"ostemplate": "shared:vztmpl/absent.tar.gz"}, "absent.tar.gz.*image list"),
        (pve, {"ostemplate": "shared:vztmpl/watched.raw"}, "is a disk"),
        (pve, {"mp0": "/srv,mp=/srv"}, "shares"),
        (pve, {"net0": "name=eth0,bridge=absent"}, "network `absent`"),
        (tenant, {"mp0": "shared:8,mp=/srv"}, "quota"),
        (tenant, {"tags": "other"}, "team"),
    ]:
        with pytest.raises(ResourceException, match=words):
            client.api.nodes("n1").lxc.post(**{**valid, **change})
    assert pve.api.cluster.nextid.get(vmid=210) == "210"


@pytest.mark.needs("virtualization")
def test_a_container_from_an_uploaded_template_runs(machines):
    pve, limit = Clients(machines), 600
    inittab = oci.file("etc/inittab", "::respawn:/bin/sleep 1000\n")
    template = gzip.compress(oci.tar([*oci.busybox(), oci.symlink("sbin/init", "../bin/busybox"), inittab]), 1)
    assert upload(pve, "small.tar.gz", template, "vztmpl").ok
    node = pve.api.nodes("n1")

    def finish(upid):
        assert wait(f"{upid} ends", lambda: node.tasks(upid).status.get().get("exitstatus"), limit) == "OK"

    def answers():
        return wait("it has an address", node.lxc(220).interfaces.get, limit)[0]["inet"] == "192.0.2.22/24"
    # The defaults of the bpg provider.
    finish(node.lxc.post(
        vmid=220, ostemplate="shared:vztmpl/small.tar.gz", hostname="Small", rootfs="volume=shared:0.0625", memory=256,
        mp0="shared:0.03125,mp=/data,backup=1", net0="name=eth0,bridge=lan,ip=192.0.2.22/24", arch="amd64", cmode="tty",
        console=1, cores=1, cpuunits=1024, onboot=1, ostype="unmanaged", protection=0, swap=0, template=0, tty=2))
    finish(node.lxc(220).status.start.post())
    assert answers() and node.lxc(220).status.current.get()["status"] == "running"
    script = "hostname; grep -c ' /data ' /proc/mounts"
    ran = machines.ctl("container", "exec", "small", "--", "sh", "-c", script, limit=limit)
    assert ran.stdout.split() == ["Small", "1"]
    finish(node.lxc(220).status.reboot.post(timeout=300))
    assert answers()
    finish(node.lxc(220).status.shutdown.post(timeout=300))
    finish(node.lxc(220).status.start.post())
    finish(node.lxc(220).delete(force=1))
    assert node.lxc.get() == []
