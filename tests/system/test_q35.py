"""The Q35 machine's devices, driven by SeaBIOS and iPXE, and a backup of a running VM. `lab_pc` has Linux guests."""

import json
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from cluster import HERE, run, wait
from conftest import formed
from guests import kernel, process_of
from PIL import Image
from repositories import Repository

pytestmark = [pytest.mark.quick, pytest.mark.needs("virtualization")]
MIB = 1 << 20
# Where boot_sector.s stores a typed character.
STORED = 8 * MIB


def assemble(source, target, address=0):
    run("as", "--32", HERE / source, "-o", f"{target}.o")
    run("ld", "-m", "elf_i386", f"-Ttext={address:x}", "-e0", "--oformat=binary", f"{target}.o", "-o", target)
    return target


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    uefi = assemble("flash.s", tmp_path_factory.mktemp("uefi") / "code.fd")
    # Firmware and variables together must fill OVMF's 4 MiB.
    uefi.write_bytes(uefi.read_bytes().rjust(0x37c000, b"\xff"))
    shutil.copy(uefi, uefi.with_suffix(".secboot.fd"))
    yield from formed(machines=True, config=f'uefi = "{uefi}"')


class Vm:
    def __init__(self, cluster, name):
        self.cluster, self.name, self.disk = cluster, name, cluster.folder / f"shared/{name}.raw"

    def prints(self, text):
        wait(f"{self.name} prints {text}", lambda: text in self.cluster.ctl("vm", "log", self.name).stdout)

    def type(self, key):
        self.cluster.ctl("vm", "send-keys", self.name, key)


@contextmanager
def started(cluster, name, keys=""):
    """A VM with boot_sector.s on a SATA disk. Each of the disk's three backup segments has data."""
    source = assemble("boot_sector.s", cluster.folder / f"{name}.raw", 0x7c00)
    source.write_bytes(source.read_bytes().ljust(4 * MIB, b"\0") * 2 + b"?" * 512)
    cluster.ctl("image", "import", source, "--pool", "shared", "--kind", "disk")
    cluster.ctl("vm", "create", "-", "--start", stdin=(
        f'name = "{name}"\nmachine = "q35"\ncpus = 1\nmemory = "256MiB"\n'
        f'disks = [{{ image = "shared/{name}.raw", bus = "sata" }}]\n{keys}'))
    try:
        yield Vm(cluster, name)
    finally:
        print(cluster.ctl("vm", "log", name, check=False).stdout)
        cluster.ctl("vm", "stop", name)


def test_a_guest_boots_from_sata_and_has_a_screen_and_a_keyboard(machines, tmp_path):
    with started(machines, "desk", 'display = "vga"\nkeyboard = "de"') as vm:
        vm.prints("ready>")
        vm.type("a")
        vm.prints("ready>a")
        assert vm.disk.read_bytes()[STORED] == ord("a")
        # SeaBIOS reads the keys as a US keyboard, which has y and & where a German one has z and /.
        machines.ctl("vm", "send-keys", "desk", "--text", "z/")
        machines.ctl("vm", "send-keys", "desk", "--keyboard", "us", "--text", "z/")
        vm.prints("ready>ay&z/")
        machines.ctl("vm", "screenshot", "desk", tmp_path / "screen.png")
    with Image.open(tmp_path / "screen.png") as screen:
        # SeaBIOS's messages, grey on black.
        assert screen.height == 400 and len(screen.convert("RGB").getcolors()) == 2


def test_backups_of_a_running_vm_are_incremental_and_restore(machines):
    def result(*words):
        return json.loads(machines.json("backup", *words, "db", "--repo", "nas")["result"])
    with Repository(machines, "nas"), started(machines, "db") as vm:
        vm.prints("ready>")
        first = result("create")
        vm.type("a")
        vm.prints("ready>a")
        second, expected = result("create"), vm.disk.read_bytes()
        vm.type("b")
        vm.prints("ready>ab")
    assert first["full"] and first["read_bytes"] > STORED
    assert not second["full"] and second["read_bytes"] < MIB
    restored = machines.folder / result("restore", "--as", "copy")["images"][0]
    is_equal = restored.read_bytes() == expected
    assert is_equal and expected[STORED] == ord("a")


def test_ipxe_gets_its_address_through_an_e1000(machines):
    machines.ctl("network", "create", "boot", "--kind", "overlay", "--subnet", "10.20.0.0/24")
    bridge, node = machines.json("network", "show", "boot")["network"]["bridge"], kernel(machines.nodes[0])
    wait("the bridge exists", lambda: bridge in node.links())
    keys = 'boot.order = ["nic"]\nnics = [{ network = "boot", model = "e1000", ip = "10.20.0.77" }]'
    with node.raw(bridge) as wire, started(machines, "diskless", keys):
        # DHCP option 50: the guest requests the address, so it has received the offer.
        wait("iPXE requests its address", lambda: bytes([50, 4, 10, 20, 0, 77]) in wire.recv(2048), longest_pause=0.05)


@pytest.mark.parametrize("is_on, verdict", [(True, "refused"), (False, "written")])
def test_secure_boot_enrols_keys_and_protects_the_variables(machines, is_on, verdict):
    with started(machines, verdict, f"boot.uefi = true\nsecure_boot = {json.dumps(is_on)}") as vm:
        vm.prints(verdict)
    assert (b"Windows UEFI CA 2023" in vm.disk.with_suffix(".efivars").read_bytes()) == is_on


def test_a_vm_gets_a_cloud_init_disk_that_mtools_reads(machines):
    with started(machines, "cloud", '[cloud_init]\nhostname = "shop"\nuser_data = "#!/bin/sh\\necho hello"') as vm:
        vm.prints("ready>")
        files = Path(f"/proc/{process_of(machines.nodes[0], 'vms/cloud')}/fd").iterdir()
        disk = next(file for file in files if "cloud-init" in str(file.resolve()))
        meta, user = (subprocess.check_output(["mtype", "-i", disk, f"::{name}-data"], text=True)
                      for name in ("meta", "user"))
    assert "shop" in meta and "#!/bin/sh\necho hello" in user


@pytest.mark.needs("node")
def test_a_guest_reads_a_usb_stick_of_its_node(machines):
    """Only the emulated stick of a test node has this serial number."""
    run("/run/modprobe", "-a", "xhci-pci", "usb-storage", "sd_mod")

    def disks():
        return [disk for serial in Path("/sys/bus/usb/devices").glob("*/serial") if serial.read_text() == "lab-stick\n"
                for disk in serial.parent.glob("*/host*/target*/*/block/*") if Path("/dev", disk.name).exists()]
    [disk] = wait("the node has its stick", disks)
    Path("/dev", disk.name).write_bytes(b"from the stick\0")
    devices = machines.json("mapping", "devices", "n1")["devices"]
    [address] = [it["address"] for it in devices if it["id"] == "46f4:0001"]
    machines.ctl("mapping", "create", "stick", "--device", f"n1={address}")
    with started(machines, "reader", 'usb = [{ mapping = "stick" }]') as vm:
        vm.prints("from the stick")
