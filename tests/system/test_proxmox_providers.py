"""The requests of the Terraform providers, written from their source: bpg's at d6bd1ffe, and Telmate's at 225e289 with
proxmox-api-go at 98ffd4b. The VMs stay stopped."""

import shutil
from urllib.parse import quote, unquote

import pytest
from proxmox import Clients
from proxmoxer import ResourceException

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ann@example.org"
MIB = 1 << 20
IMAGE = b"cloud image".ljust(MIB, b"\1")
BPG = {"acpi": 1, "agent": "enabled=0,fstrim_cloned_disks=0,type=virtio", "balloon": 0, "bios": "seabios", "cores": 1,
       "cpu": "cputype=qemu64", "keyboard": "en-us", "memory": 512, "numa": 0, "onboot": 1, "ostype": "other",
       "scsihw": "virtio-scsi-pci", "sockets": 1, "tablet": 1}
BPG_DISK = "aio=io_uring,backup=1,iothread=0,ssd=0,discard=ignore,cache=none,replicate=1"
TELMATE = {"agent": "0", "balloon": 0, "bios": "seabios", "ciupgrade": 0, "cores": 1, "cpu": "host", "kvm": 1,
           "hotplug": "network,disk,usb", "memory": 512, "numa": 0, "scsihw": "lsi", "sockets": 1, "tablet": 1}


@pytest.fixture(scope="module")
def pve(cluster):
    cluster.put("networks.toml", '[networks.lan]\nbridge = "vmbr0"\n')
    cluster.ctl("storage", "create", "fast", "--kind", "shared-dir", "--create", "--path", cluster.folder / "fast")
    (cluster.folder / "cloud.raw").write_bytes(IMAGE)
    cluster.ctl("image", "import", cluster.folder / "cloud.raw", "--pool", "shared", "--kind", "disk")
    (cluster.folder / "shared/snippets").mkdir()
    (cluster.folder / "shared/snippets/vendor.yaml").write_text("#cloud-config\npackages: [nginx]\n")
    return Clients(cluster)


@pytest.fixture(scope="module")
def template(pve):
    pve.finish(pve.api.nodes("n1").qemu.post(
        vmid=9000, name="Base", memory=64, ide2="shared:cloudinit", ciuser="debian", net0="virtio,bridge=vmbr0"))
    # As `qm set` or Ansible's proxmox_disk does it.
    pve.finish(pve.vm(9000).config.post(scsi0="shared:0,import-from=shared:import/cloud.raw", boot="order=scsi0"))
    pve.finish(pve.vm(9000).template.post())
    return pve.vm(9000)


def options(value):
    """Both providers take the part without a name for the volume."""
    return dict(part.split("=", 1) if "=" in part else ("file", part) for part in value.split(","))


def listed(pve, vmid):
    return next((vm for vm in pve.api.cluster.resources.get(type="vm") if vm["vmid"] == vmid), None)


def drift(config, wanted):
    """A value of another JSON type counts, and None stands for a key that must be absent."""
    return {key: config.get(key) for key, value in wanted.items() if config.get(key) != value}


def bpg_read(pve, vmid):
    vm = pve.api.nodes(listed(pve, vmid)["node"]).qemu(vmid)
    config = vm.config.get()
    assert vm.status.current.get()["status"] == "stopped"
    return config


def telmate_read(pve, vmid):
    entries = pve.api.nodes(listed(pve, vmid)["node"]).qemu(vmid).pending.get()
    # A third field would make it reboot the VM.
    assert all(entry.keys() == {"key", "value"} for entry in entries)
    return {entry["key"]: entry["value"] for entry in entries}


def destroy(pve, vmid, **parameters):
    pve.finish(pve.vm(vmid).delete(**parameters))
    assert listed(pve, vmid) is None
    with pytest.raises(ResourceException, match="does not exist"):
        pve.vm(vmid).status.current.get()


def file_of(pve, value):
    return pve.cluster.folder / options(value)["file"].replace(":", "/")


def test_bpg_creates_a_vm_from_a_cloud_image(pve):
    vmid = int(pve.api.cluster.nextid.get())
    wanted = {**BPG, "name": "web.example.com", "boot": "order=scsi0;net0", "ciuser": "ann", "ciupgrade": 1,
              "ipconfig0": "ip=dhcp", "cicustom": "vendor=shared:snippets/vendor.yaml", "sshkeys": quote(KEY, safe="")}
    pve.finish(pve.api.nodes("n1").qemu.post(
        vmid=vmid, protection=0, template=0, pool="prod", ide2="file=shared:cloudinit,",
        net0="model=virtio,bridge=vmbr0,firewall=0", **wanted,
        scsi0=f"file=fast:0,import-from=shared:import/cloud.raw,size={1 << 30},{BPG_DISK}"))
    vm = pve.vm(vmid)
    assert options(vm.config.get()["scsi0"])["size"] == "1M"
    pve.finish(vm.resize.put(disk="scsi0", size="1G"))

    config = bpg_read(pve, vmid)
    assert not drift(config, {**wanted, "machine": None, "vga": None, "description": None})
    assert not drift(options(config["scsi0"]), {**options(BPG_DISK), "format": "raw", "size": "1G"})
    assert options(config["ide2"])["file"] == f"shared:vm-{vmid}-cloudinit"
    assert options(config["smbios1"]).keys() == {"uuid"} and listed(pve, vmid)["name"] == "web.example.com"
    assert pve.api.pools.get() == [{"poolid": "prod"}]
    assert [member["vmid"] for member in pve.api.pools("prod").get()["members"]] == [vmid]
    with open(file_of(pve, config["scsi0"]), "rb") as disk:
        assert disk.read(MIB) == IMAGE
    document = pve.document("web-example-com")
    assert [document["machine"], document["disks"][0]["bus"], document["boot"]["order"]] == [
        "q35-2", "scsi", ["disk0", "nic0"]]
    assert not drift(document["cloud_init"], {
        "hostname": "web.example.com", "package_upgrade": True, "vendor_data": "#cloud-config\npackages: [nginx]\n"})

    changed = {"name": "web.example.com", "cores": 2, "memory": 128, "ipconfig0": "ip=192.0.2.5/24,gw=192.0.2.1"}
    mac = options(config["net0"])["virtio"]
    vm.config.put(**changed, net0=f"model=virtio,bridge=vmbr0,firewall=0,link_down=1,macaddr={mac}",
                  delete="vcpus,cpulimit,affinity,hookscript,hostpci0,serial1")
    vm.cloudinit.put()
    updated = bpg_read(pve, vmid)
    assert not drift(updated, {**wanted, **changed, "net0": f"virtio={mac},bridge=vmbr0,firewall=0,link_down=1"})
    assert pve.document("web-example-com")["nics"][0]["link_down"] and bpg_read(pve, vmid) == updated

    vm.config.put(delete="scsi0,name")
    assert "name" not in bpg_read(pve, vmid)
    destroy(pve, vmid, purge=1, **{"destroy-unreferenced-disks": 1})
    assert not file_of(pve, config["scsi0"]).exists()


def test_bpg_creates_a_windows_vm(pve):
    wanted = {**BPG, "ostype": "win11", "bios": "ovmf", "machine": "q35", "vga": "memory=16,type=std"}
    smbios = "base64=1,serial=YS0x,uuid=7b10d7af-b932-4c66-b2c3-3996152ec465"
    efi = "format=raw,efitype=4m,pre-enrolled-keys=1"
    pve.finish(pve.api.nodes("n1").qemu.post(
        vmid=301, **wanted, smbios1=smbios, efidisk0=f"file=shared:1,{efi}", tpmstate0="file=shared:1,version=v2.0",
        sata0="file=shared:1,aio=io_uring", net0="model=e1000,bridge=vmbr0,firewall=0", boot="order=net0;sata0"))
    pve.finish(pve.vm(301).move_disk.post(disk="efidisk0", storage="shared", delete=1))
    config, document = bpg_read(pve, 301), pve.document("vm-301")
    assert not drift(config, {**wanted, "name": None}) and options(config["smbios1"]) == options(smbios)
    assert not drift(options(config["efidisk0"]), options(efi)) and config["net0"].startswith("e1000=")
    assert config["tpmstate0"].startswith("shared:") and options(config["tpmstate0"])["version"] == "v2.0"
    assert not drift(document, {"os": "windows", "tpm": True, "secure_boot": True})
    assert (document["disks"][0]["bus"], document["nics"][0]["model"]) == ("sata", "e1000")
    assert (document["smbios"]["serial"], document["boot"]["order"]) == ("a-1", ["nic0", "disk0"])
    destroy(pve, 301, purge=1, **{"destroy-unreferenced-disks": 1})


def test_bpg_clones_a_template_to_another_pool(pve, template):
    pve.finish(template.clone.post(newid=302, full=1, name="Web01", storage="fast"))
    vm = pve.vm(302)
    vm.config.put(delete="ide2")
    vm.config.put(ide2="file=fast:cloudinit,", ipconfig0="ip=dhcp", onboot=1, serial0="socket",
                  delete="serial1,serial2,serial3," + ",".join(f"net{number}" for number in range(1, 32)))
    volume = options(vm.config.get()["scsi0"])["file"]
    vm.config.put(scsi0=f"file={volume},size={MIB},{BPG_DISK}")
    config = bpg_read(pve, 302)
    assert not drift(config, {"name": "Web01", "ciuser": "debian", "serial0": "socket", "template": None})
    assert volume.startswith("fast:") and file_of(pve, config["scsi0"]).read_bytes() == IMAGE
    assert pve.document("web01")["cloud_init"]["hostname"] == "Web01"
    destroy(pve, 302, purge=1, **{"destroy-unreferenced-disks": 1})


def test_telmate_creates_updates_and_destroys_a_vm(pve):
    wanted = {**TELMATE, "name": "Db01", "description": "Managed by Terraform."}
    upid = pve.api.nodes("n1").qemu.post(
        vmid=303, **wanted, protection=0, cicustom="", net0="virtio,bridge=vmbr0",
        scsi0="shared:0.001,format=raw,replicate=0", ide2="none,media=cdrom")
    assert "WARN: scsihw has no effect" in str(pve.api.nodes("n1").tasks(upid).log.get())
    vm = pve.vm(303)
    pve.finish(vm.resize.put(disk="scsi0", size="8192K"))
    config = telmate_read(pve, 303)
    assert not drift(config, {**wanted, "ide2": "none,media=cdrom", "machine": None, "cicustom": None})
    # It takes the format from the volume's extension.
    assert config["scsi0"].split(",")[0].split(".")[1:] == ["raw"] and options(config["scsi0"])["size"] == "8M"

    changed = {**wanted, "name": "db02", "hotplug": "0", "memory": 128}
    vm.config.put(**changed, boot=config["boot"], smbios1=config["smbios1"], net0=config["net0"], cicustom="",
                  delete="tpmstate0,ciuser,cipassword,sshkeys,shares")
    updated = telmate_read(pve, 303)
    assert not drift(updated, {**config, **changed, "digest": updated["digest"]})
    assert "cloud_init" not in pve.document("db02") and telmate_read(pve, 303) == updated
    destroy(pve, 303)
    assert not file_of(pve, config["scsi0"]).exists()


def test_telmate_clones_a_template_under_a_name_that_exists(pve, template):
    pve.finish(template.clone.post(newid=304, full=1, name="Base", target="n1"))
    wanted = {**TELMATE, "ciuser": "ann", "ipconfig0": "ip=dhcp"}
    pve.vm(304).config.put(**wanted, cicustom="", sshkeys=quote(KEY + "\n", safe=""), delete="cipassword,tpmstate0")
    config = telmate_read(pve, 304)
    assert not drift(config, {**wanted, "name": "Base", "ide2": "shared:vm-304-cloudinit,media=cdrom"})
    assert unquote(config["sshkeys"]) == KEY and pve.document("base-304")["vmid"] == 304
    destroy(pve, 304)


def test_an_import_beyond_the_pools_limit_is_refused_before_the_copy(pve, cluster):
    cluster.ctl("storage", "create", "tight", "--kind", "shared-dir", "--create", "--path", cluster.folder / "tight",
                "--overcommit-limit", "100")
    with open(cluster.folder / "tight/huge.raw", "wb") as huge:
        # The pool can promise this once, but not twice.
        huge.truncate(shutil.disk_usage(cluster.folder).total * 3 // 4 // MIB * MIB)
    with pytest.raises(ResourceException, match="overcommit_limit"):
        pve.api.nodes("n1").qemu.post(vmid=306, memory=64, scsi0="tight:0,import-from=tight:huge.raw")
    (cluster.folder / "tight/huge.raw").unlink()
    cluster.ctl("storage", "delete", "tight")


def test_a_failed_import_leaves_nothing_and_a_foreign_volume_outlives_its_vm(pve, cluster):
    files = set((cluster.folder / "fast").glob("*.raw"))
    for bad in ({"scsi1": "fast:0,import-from=shared:absent.raw"}, {"cicustom": "user=shared:snippets/absent.yaml"}):
        with pytest.raises(ResourceException, match="absent"):
            pve.api.nodes("n1").qemu.post(vmid=305, scsi0="fast:0,import-from=shared:cloud.raw", **bad)
    assert listed(pve, 305) is None and set((cluster.folder / "fast").glob("*.raw")) == files

    volume = cluster.folder / "fast/vm-9999-pvc-1.raw"
    volume.write_bytes(IMAGE)
    pve.finish(pve.api.nodes("n1").qemu.post(vmid=305, memory=64, scsi1=f"fast:9999/{volume.name}"))
    destroy(pve, 305, **{"destroy-unreferenced-disks": 1})
    assert volume.read_bytes() == IMAGE
