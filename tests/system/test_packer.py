"""Debian 12's Packer builds a template from an ISO through the Proxmox-compatible API."""

import json
import os
import platform
import subprocess
from pathlib import Path

import pytest
from cluster import HERE, PASSWORD, run
from conftest import formed
from proxmox import Clients

PACKER = Path(os.environ["HOLDFAST_CACHE"], "packages/packer/usr/bin/packer")
IS_DEBIAN_13 = platform.freedesktop_os_release().get("VERSION_ID") == "13"
# Packer does not finish within its time limit under the instruction clock.
pytestmark = [pytest.mark.full, pytest.mark.needs("virtualization"), pytest.mark.real_clock,
              pytest.mark.skipif(IS_DEBIAN_13 and not PACKER.exists(), reason="Debian 13 has no Packer")]


@pytest.fixture(scope="module")
def machines():
    assert PACKER.exists(), "Packer was not fetched: `deploy/package packer usr/bin/packer` shows why"
    yield from formed(machines=True)


def make_iso(folder):
    (folder / "root").mkdir()
    run("as", "--32", HERE / "installer.s", "-o", folder / "boot.o")
    run("ld", "-m", "elf_i386", "-Ttext=7c00", "-e0", "--oformat=binary", folder / "boot.o", "-o", folder / "root/boot")
    run("xorriso", "-as", "mkisofs", "-quiet", "-b", "boot", "-no-emul-boot", "-boot-load-size", "4", "-o",
        folder / "tiny.iso", folder / "root")
    return folder / "tiny.iso"


def test_packer_builds_a_template(machines, tmp_path):
    pve = Clients(machines)
    builder = {
        "type": "proxmox-iso", "proxmox_url": f"{machines.url}/api2/json", "insecure_skip_tls_verify": True,
        "username": pve.user, "password": PASSWORD, "node": "n1", "vm_id": 700, "memory": 64, "communicator": "none",
        "iso_url": str(make_iso(tmp_path)), "iso_checksum": "none", "iso_storage_pool": "shared", "unmount_iso": True,
        "network_adapters": [{"bridge": "lan"}],
        "disks": [{"disk_size": "8M", "storage_pool": "shared", "storage_pool_type": "directory", "format": "raw"}],
        # Packer cannot see when the guest is ready for keys.
        "boot_wait": "45s", "boot_key_interval": "200ms", "boot_command": ["Hi, *<enter>"],
        "template_name": "Base.example.com", "template_description": "Built", "cloud_init": True,
        "cloud_init_storage_pool": "shared"}
    (tmp_path / "template.json").write_text(json.dumps({"builders": [builder]}))
    built = subprocess.run(
        [PACKER, "build", "-color=false", "template.json"], cwd=tmp_path, text=True, capture_output=True, timeout=780,
        stdin=subprocess.DEVNULL, env={"PATH": os.environ["PATH"], "HOME": str(tmp_path), "CHECKPOINT_DISABLE": "1"})
    assert built.returncode == 0, built.stdout + built.stderr

    config, document = pve.vm(700).config.get(), pve.document("base-example-com")
    assert (config["name"], config["template"], config["ide2"]) == ("Base.example.com", 1, "none,media=cdrom")
    assert "cloudinit" in config["ide3"] and config["description"] == "Built"
    assert (document["disks"][0]["bus"], document["nics"][0]["model"]) == ("scsi", "e1000")
    assert (machines.folder / document["disks"][0]["image"]).read_bytes()[512:520] == b"Hi, *\r\0\0"
