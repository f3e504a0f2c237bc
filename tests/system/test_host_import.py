"""`vm import --from`: the guests of a running Proxmox or ESXi host."""

import json
import os
import subprocess
import tomllib
from contextlib import suppress
from pathlib import Path

import pytest
from cluster import PROGRAMS, descendants, wait
from hypervisors import PASSWORD, Esxi, Proxmox

DISK = os.urandom(1 << 20)
# The part of PASSWORD that no quoting changes.
SECRET = "$more"
RULES = "[OPTIONS]\nenable: 1\n[RULES]\nIN ACCEPT -p tcp -dport 2222\n"


def arguments(cluster, host, *flags):
    (cluster.folder / "source-password").write_text(PASSWORD + "\n")
    return ["vm", "import", "--from", host.url, "--pool", "shared", "--password-file",
            cluster.folder / "source-password", "-o", "json", *flags]


def imported(cluster, host, *flags, code=0):
    """The guests of the report, by their names."""
    ran = cluster.ctl(*arguments(cluster, host, "--fingerprint", host.fingerprint, *flags), check=False)
    assert ran.returncode == code, ran.stdout + ran.stderr
    return {guest["name"]: guest for guest in json.loads(ran.stdout)["guests"]}


def refusal(cluster, host, *flags):
    ran = cluster.ctl(*arguments(cluster, host, *flags), check=False)
    assert ran.returncode != 0
    return ran.stdout + ran.stderr


def keys(guest, kind="blocking"):
    return [line["key"] for line in guest["result"][kind]]


def disks(cluster, vm):
    document = tomllib.loads(cluster.ctl("config", "get", f"vms/{vm}").stdout)
    return [(cluster.folder / disk["image"]).read_bytes() for disk in document["disks"]]


def programs(cluster):
    """The command line and the environment of each program that the agent runs."""
    found = []
    for pid in descendants(cluster.nodes[0].pid):
        with suppress(OSError):
            found.append(b"".join(Path(f"/proc/{pid}/{part}").read_bytes() for part in ("cmdline", "environ")))
    return b"\n".join(found).decode(errors="replace")


def assert_no_secret(cluster):
    audit = cluster.admin.get("/api/v1/audit").text
    assert "HostImports.Import" in audit
    assert SECRET not in audit + cluster.admin.get("/api/v1/tasks").text + cluster.nodes[0].log()


def test_a_proxmox_host_is_imported_after_an_interruption(cluster, tmp_path):
    with Proxmox(tmp_path) as host:
        nic = "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,firewall=1\n"
        host.add(700, "web", DISK, "running", f"{nic}\n[before]\nmemory: 64\n", RULES)
        host.add(701, "gpu", DISK, "running", "hostpci0: 0000:01:00.0\n")
        host.add(702, "idle", DISK[::-1])
        pinned, network = ["--fingerprint", host.fingerprint], ["--network", "vmbr0=default"]

        for flags in ([], ["--fingerprint", "SHA256:other"]):
            assert f"--fingerprint {host.fingerprint}" in refusal(cluster, host, "--all", *flags)
        assert "Accepted" not in (tmp_path / "log").read_text()
        header = {"from": host.url, "fingerprint": host.fingerprint, "password": "wrong", "all": True,
                  "options": {"pool": "shared", "dry_run": True}}
        assert "Permission denied" in cluster.admin.post("/api/v1/imports/host", json=header).json()["detail"]
        cluster.user("olga", "operator")
        assert cluster.api(cluster.token("olga")).post("/api/v1/imports/host", json=header).status_code == 403

        report = imported(cluster, host, "--all", "--dry-run", "--ssh-key-file", host.key, *network, code=4)
        assert {name: keys(guest) for name, guest in report.items()} == {
            "web": ["source.running"], "gpu": ["hostpci0", "source.running"], "idle": []}
        assert "qemu-server.fw" in keys(report["web"], "mapped")
        assert keys(imported(cluster, host, "--vm", "web", *network, code=4)["web"]) == ["source.running"]
        assert host.changes() == []

        def is_clean():
            states = [task["state"] for task in cluster.admin.get("/api/v1/tasks").json()["tasks"]]
            return ("running" not in states and sorted(os.listdir(cluster.folder / "shared")) == before
                    and "vzdump" not in programs(cluster) and not os.listdir(tmp_path / "tmp"))
        before = sorted(os.listdir(cluster.folder / "shared"))
        (tmp_path / "stall").touch()
        command = [PROGRAMS / "clusterctl", *arguments(cluster, host, "--vm", "700", "--shutdown", *pinned, *network)]
        with subprocess.Popen(command, env=cluster.nodes[0].environment(), stdin=subprocess.DEVNULL) as client:
            try:
                wait("half of the disk is sent", (tmp_path / "stalled").exists)
                assert "vzdump 700" in programs(cluster) and SECRET not in programs(cluster)
            finally:
                client.kill()
        wait("nothing of the import is left", is_clean)
        assert cluster.admin.get("/api/v1/vms/web").status_code == 404

        (tmp_path / "stall").unlink()
        report = imported(cluster, host, "--all", "--shutdown", *network, code=4)
        assert host.changes() == ["qm shutdown 700", *(f"vzdump {vmid} --stdout" for vmid in (700, 700, 702))]
        assert "--stdexcludes 0" in (tmp_path / "calls").read_text()
        assert keys(report["gpu"]) == ["hostpci0"] and "[before]" in keys(report["web"], "ignored")
        assert disks(cluster, "web") == [DISK] and disks(cluster, "idle") == [DISK[::-1]]
        assert cluster.admin.get("/api/v1/vms/web").json()["vmid"] == 700
        assert "2222" in cluster.ctl("firewall", "show", "--vm", "web").stdout
        assert_no_secret(cluster)


@pytest.mark.full
def test_a_failed_import_stops_the_rest_and_keeps_their_sources_running(cluster, tmp_path):
    with Proxmox(tmp_path) as host:
        host.add(710, "first", DISK)
        host.add(711, "second", DISK, "running")
        (tmp_path / "bin/vzdump").write_text('#!/bin/sh\ncat $1.vma; echo "ERROR: cannot read the disk" >&2; exit 255')
        report = imported(cluster, host, "--all", "--shutdown", code=1)
        assert "cannot read the disk" in report["first"]["error"] and "not attempted" in report["second"]["error"]
        assert host.changes() == [] and not list((cluster.folder / "shared").glob("first*"))


@pytest.mark.full
def test_an_esxi_host_is_imported(cluster, tmp_path):
    with Esxi(tmp_path) as host:
        mail, vsan = host.NAMES
        elsewhere = f"/vmfs/volumes/{host.datastore.name}/more data/disk.vmdk"
        host.define(mail, {"displayName": "mail", "scsi0:0.present": "TRUE", "scsi0:0.fileName": "disk.vmdk",
                           "scsi0:1.present": "TRUE", "scsi0:1.fileName": elsewhere})
        host.add_disk(f"{mail}/disk", DISK)
        host.add_disk("more data/disk", DISK[::-1])
        host.define(vsan, {"displayName": "vsan", "scsi0:0.present": "TRUE", "scsi0:0.fileName": "disk.vmdk"})
        host.add_disk(f"{vsan}/disk", DISK, extent="vsan://52e1")

        for flags in ([], ["--fingerprint", "00" * 32]):
            assert f"--fingerprint {host.fingerprint}" in refusal(cluster, host, "--all", *flags)
        header = {"from": host.url, "fingerprint": host.fingerprint, "password": "wrong", "all": True,
                  "options": {"pool": "shared"}}
        assert "Login failed" in cluster.admin.post("/api/v1/imports/host", json=header).json()["detail"]
        report = imported(cluster, host, "--all", "--dry-run", code=4)
        assert (keys(report[mail]), keys(report[vsan])) == (["source.running"], ["scsi0:0", "source.running"])

        os.truncate(host.datastore / "more data/disk-flat.vmdk", 4096)
        assert "truncated" in refusal(cluster, host, "--vm", mail, "--shutdown", "--fingerprint", host.fingerprint)
        assert not list((cluster.folder / "shared").glob("mail*"))

        host.add_disk("more data/disk", DISK[::-1])
        imported(cluster, host, "--all", "--shutdown", code=4)
        assert disks(cluster, "mail") == [DISK, DISK[::-1]]
        report = imported(cluster, host, "--all", "--dry-run", code=4)
        assert (report[mail]["running"], report[vsan]["running"]) == (False, True)
        assert_no_secret(cluster)


@pytest.mark.full
def test_the_ui_imports_from_a_host(cluster, ui, tmp_path):
    from playwright.sync_api import expect
    with Proxmox(tmp_path) as host:
        host.add(720, "shop", DISK, "running", "hostpci0: 0000:01:00.0\n")
        page = ui.log_in(path="/vms/_new?from=host")
        page.get_by_label("Address", exact=True).fill(f"127.0.0.1:{host.port}")
        page.get_by_label("Password", exact=True).fill(PASSWORD)
        page.get_by_role("button", name="Connect", exact=True).click()
        page.get_by_role("button", name="Use the fingerprint").click()
        expect(page.get_by_label("Fingerprint", exact=True)).to_have_value(host.fingerprint)
        page.get_by_role("button", name="Connect", exact=True).click()
        expect(page.get_by_role("row").filter(has_text="shop (720)")).to_contain_text("hostpci0")
        ui.check("vm-import-host")
        page.get_by_label("VM to import").select_option("720")
        page.get_by_label("Shut a running source down").check()
        page.get_by_label("hostpci0", exact=True).select_option("/drop")
        expect(page.get_by_text("The VM can be created.")).to_be_visible()
        page.get_by_role("button", name="Import VM").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("shop")
        assert disks(cluster, "shop") == [DISK]
