"""What a container has because it is a VM: snapshots, clones, backups, the firewall and grants."""

import hashlib
import io
import json
import os
import re
import shutil
import tarfile

import pytest
from cluster import Api
from container import MIB, UNPACK, Container
from lab import SERVER, wait


@pytest.fixture(scope="module")
def box(lab, small):
    with Container(lab, "box", "--rootfs", small, address="10.77.0.120") as container:
        yield container


@pytest.fixture
def repo(lab):
    def remove():
        lab.ctl("backup", "repo", "delete", "nas", "--yes", check=False)
        shutil.rmtree(lab.directory / "shared/nas", ignore_errors=True)
    remove()
    lab.ctl("backup", "repo", "create", "nas", "--url", "/shared/nas", "--password-file", "-", stdin="a long password")
    yield ["--repo", "nas"]
    remove()


def test_a_backup_restores_the_container_and_single_files(lab, box, repo, adopt, tmp_path):
    original = os.urandom(MIB + 17)
    (tmp_path / "original").write_bytes(original)
    lab.ctl("container", "cp", tmp_path / "original", f"{box.name}:/www/original")
    # Without a sync, only the freeze brings this to the disk.
    box.write("/www/note", "before")
    backup = json.loads(lab.json("backup", "create", box.name, *repo)["result"])
    assert backup["consistency"] == "frozen"
    box.write("/www/note", "after")

    lab.ctl("backup", "files", "get", box.name, "/disk0/www/original", tmp_path / "restored", *repo, limit=UNPACK)
    assert (tmp_path / "restored").read_bytes() == original
    volumes = lab.ctl("backup", "files", "ls", box.name, *repo, limit=UNPACK).stdout
    assert volumes.splitlines()[1].split()[:2] == ["/disk0", "/"]

    copy = adopt("restored")
    lab.ctl("backup", "restore", box.name, "--as", copy.name, "--node", "node2", *repo)
    assert box.address not in copy.show()["document"]
    copy.boot()
    assert copy.sh("cat /www/note; sha256sum </www/original").split()[:2] == [
        "before", hashlib.sha256(original).hexdigest()]


def test_a_snapshot_restores_files_and_memory(box):
    box.write("/note", "before")
    box.sh("mkdir -p /ram; mount -t tmpfs ram /ram; echo before >/ram/note")
    boot = box.boot_id()
    box.ctl("snapshot create", "running", "--memory")
    box.sh("echo after | tee /note /ram/note; sync")
    box.ctl("stop")
    box.ctl("snapshot restore", "running")
    box.boot()
    assert box.sh("cat /note /ram/note").split() == ["before", "before"] and box.boot_id() == boot


def test_a_linked_clone_has_its_own_identity(lab, small, create, adopt):
    base = create("base", "--rootfs", small, pool=lab.replicated_pool())
    machine_id = "0123456789abcdef" * 2
    base.write("/etc/machine-id", machine_id)
    base.write("/note", "from the template")
    base.shut_down()
    base.ctl("template")
    clone = adopt("clone")
    base.ctl("clone", clone.name)
    assert [disk["thin"] for disk in clone.show()["replicated_disks"]] == [True], "only thin disks share their blocks"
    clone.boot()
    assert clone.sh("hostname; cat /note") == f"{clone.name}\nfrom the template"
    own = clone.sh("cat /etc/machine-id")
    assert re.fullmatch("[0-9a-f]{32}", own) and own != machine_id
    assert clone.sh("cat /sys/class/net/eth0/address") != base.show()["nics"][0]["mac"].lower()
    # Without an address of its own, it asks the lab's DHCP server.
    clone.until("ip address show eth0 | grep 'inet 10.77.0.1[5-9]'")


def test_a_firewall_rule_applies(lab, box):
    wait("its web server answers", lambda: lab.fetch(box.address), pause=2)
    lab.ctl("firewall", "add", "--vm", box.name, "in", "drop", "--protocol", "tcp", "--port", "80")
    try:
        wait("the rule drops the connection", lambda: not lab.fetch(box.address), pause=2)
        assert box.sh("wget -qO- http://127.0.0.1/") == "small"
        lab.sh(SERVER, f"ping -c 1 -W 30 {box.address}")
    finally:
        lab.ctl("firewall", "remove", "--vm", box.name, "1")
    wait("the connection passes again", lambda: lab.fetch(box.address), pause=2)


def test_a_user_with_one_grant_reaches_one_container(lab, box, adopt, request, tmp_path):
    other = adopt("other")
    box.ctl("clone", other.name)
    lab.ctl("user", "delete", "ann", check=False)
    lab.ctl("user", "create", "ann", "--grant", f"operator:vm={box.name}")
    request.addfinalizer(lambda: lab.ctl("user", "delete", "ann", check=False))
    (tmp_path / "ca.pem").write_text(lab.ctl("web", "ca").stdout)
    ann = Api(lab.nodes[SERVER]["web"].replace("127.0.0.1", "localhost"), tmp_path / "ca.pem",
              lab.json("user", "token", "create", "ann", "tests")["secret"])

    assert [it["vm"]["name"] for it in ann.get("/api/v1/containers").json()["containers"]] == [box.name]
    # A busy emulated guest misses the time limit for its status.
    wait("she sees its state", lambda: ann.get(f"/api/v1/containers/{box.name}").json()["state"] == "running")
    packed = ann.get(f"/api/v1/containers/{box.name}/archive", params={"path": "/www/index.html"})
    with tarfile.open(fileobj=io.BytesIO(packed.content)) as archive:
        assert archive.extractfile("index.html").read() == b"small\n"
    for path in ("", "/logs", "/archive?path=/www"):
        assert ann.get(f"/api/v1/containers/{other.name}{path}").status_code == 404, path
    assert ann.post(f"/api/v1/containers/{other.name}/update", json={"rollback": True}).status_code == 404
    assert ann.put("/api/v1/registries/registry.test", json={"insecure": True}).status_code == 403
