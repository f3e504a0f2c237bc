"""An NVMe disk behind a node's emulated IOMMU, and a USB stick, both driven by a guest. See deploy/node/pc."""

import hashlib
import os

import pytest
from lab import SERVER
from vm import Linux, kernel_boot

# The ID, the image and its size in MiB.
DEVICES = {"nvme": ("1b36:0010", "nvme.raw", 12), "stick": ("46f4:0001", "usb.raw", 10)}
LENGTH = 1 << 18


def node_devices(lab):
    return lab.json("mapping", "devices", SERVER)["devices"]


def map_device(lab, name, address):
    lab.ctl("mapping", "delete", name, check=False)
    lab.ctl("mapping", "create", name, "--device", f"{SERVER}={address}")


def document(lab, devices):
    return f'cpus = 1\nmemory = "256MiB"\ndisplay = "none"\n{kernel_boot(lab, "pc.modules=none")}{devices}'


@pytest.fixture(scope="module")
def guest(lab):
    for name, (wanted, _, _) in DEVICES.items():
        map_device(lab, name, next(it["address"] for it in node_devices(lab) if it["id"] == wanted))
    # Placement must find the node.
    devices = '[[pci]]\nmapping = "nvme"\n[[usb]]\nmapping = "stick"\n'
    with Linux(lab, "passthrough", document(lab, devices), node=None) as guest:
        assert guest.show()["node"] == SERVER
        yield guest


def check_data(lab, guest, name):
    """In both directions, against the image behind the node's emulated device."""
    _, file, mib = DEVICES[name]
    device, data = guest.drive(mib), os.urandom(LENGTH)
    with open(lab.directory / "3" / file, "r+b", buffering=0) as image:
        image.write(data)
        found = guest.sh(f"dd if={device} of=/tmp/data bs={LENGTH} count=1 iflag=direct && md5sum /tmp/data")
        assert hashlib.md5(data).hexdigest() in found
        guest.sh(f"dd if=/tmp/data of={device} bs={LENGTH} seek=1 oflag=direct conv=fsync")
        assert image.read(LENGTH) == data


def test_pci_device_with_msix(lab, guest):
    guest.sh("load nvme")
    check_data(lab, guest, "nvme")
    assert guest.sh("cat /sys/class/nvme/nvme*/serial") == "lab-nvme"
    guest.assert_interrupts("nvme", "MSI")
    guest.assert_no_driver_errors()


def test_pci_device_with_intx(lab, guest):
    function = guest.sh("grep -l 0x0108 /sys/bus/pci/devices/*/class").removesuffix("/class")
    guest.sh(f"rmmod nvme; echo 0 >{function}/msi_bus && load nvme")
    try:
        check_data(lab, guest, "nvme")
        guest.assert_interrupts("nvme", "IO-APIC")
        guest.assert_no_driver_errors()
    finally:
        guest.try_sh(f"rmmod nvme; echo 1 >{function}/msi_bus; load nvme")


def test_kvm_knows_the_group_and_the_container_is_closed(lab, guest):
    """The seccomp filter allows the ioctl of a bus reset, which on a container would map memory for DMA."""
    files = lab.sh(SERVER, "ls -l /proc/[0-9]*/fd/ 2>/dev/null | grep vfio")
    assert "kvm-vfio" in files and "/dev/vfio/vfio" not in files, files


def test_usb_device(lab, guest):
    guest.sh("load xhci_pci usb_storage sd_mod")
    check_data(lab, guest, "stick")
    assert "lab-stick" in guest.sh("cat /sys/bus/usb/devices/*/serial")
    guest.assert_no_driver_errors()


def test_devices_work_after_a_reset(lab, guest):
    guest.ctl("reset")
    guest.wait_boot()
    guest.sh("load nvme xhci_pci usb_storage sd_mod")
    for name in DEVICES:
        check_data(lab, guest, name)


def test_migration_and_memory_snapshot_are_refused(lab, guest):
    assert "cannot migrate" in lab.refused("vm", "migrate", guest.name, "node1")
    assert "passthrough" in lab.refused("vm", "snapshot", "create", guest.name, "busy", "--memory")
    guest.assert_same_boot()


def refusal(lab, mapping):
    """What the cluster says about a VM with this mapping that must not start."""
    text = 'name = "pc-refused"\nmachine = "q35"\n' + document(lab, f'[[pci]]\nmapping = "{mapping}"\n')
    try:
        ran = lab.ctl("vm", "create", "-", "--start", stdin=text, check=False)
        assert ran.returncode != 0, ran.stdout
        return ran.stderr
    finally:
        lab.delete("pc-refused")


def test_a_second_vm_does_not_get_the_device(lab, guest):
    assert "other VMs use" in refusal(lab, "nvme")
    assert [it["vm"] for it in node_devices(lab) if it["id"] == DEVICES["nvme"][0]] == [guest.name]


@pytest.mark.parametrize("path, cause", [("net/eth0", "eth0"), ("block/vda", "mounted")], ids=["nic", "disk"])
def test_a_device_that_the_node_uses_is_refused(lab, path, cause):
    address = lab.sh(SERVER, f"readlink -f /sys/class/{path}").split("/")[4]
    assert cause in next(it["obstacle"] for it in node_devices(lab) if it["address"] == address)
    map_device(lab, "in-use", address)
    try:
        assert cause in refusal(lab, "in-use")
    finally:
        lab.ctl("mapping", "delete", "in-use")
    assert lab.sh(SERVER, f"readlink /sys/bus/pci/devices/{address}/driver").endswith("virtio-pci")
