"""What SeaBIOS, iPXE and OVMF boot."""

import shutil
from contextlib import contextmanager

import pytest
from lab import GUESTS, LONG, SERVER_ADDRESS
from screen import Screen, Viewer
from vm import Linux, Vm, boot_disk, disk, nic

MEMTEST = "Pattern"
VARIABLES = "/sys/firmware/efi/efivars"
GLOBAL = "8be4df61-93ca-11d2-aa0d-00e098032b8c"
UNSIGNED_RUNS = "the unsigned loader runs"


def test_memtest_on_vga(lab):
    """Its own drivers for the text mode and the keyboard, through a migration and a restart of the firmware."""
    with Vm(lab, "memtest", f'cpus = 1\nmemory = "64MiB"\ncdroms = ["{lab.image("memtest.iso")}"]\n') as vm:
        screen = Screen(vm)
        # It starts the other vCPUs before its first test, and must not count those that can be plugged.
        screen.wait_for("Address test|inversions", "started", LONG)
        vm.ctl("send-keys", "f1")
        screen.wait_for("Test selection", "menu")
        vm.migrate()
        with Viewer(vm) as viewer:
            viewer.wait_for("Test selection", "migrated")
            viewer.press("f1")
            viewer.wait_for("Clear selection", "submenu")
        vm.ctl("reset")
        screen.wait_for(f"^(?!.*selection).*({MEMTEST})", "restarted", LONG)


@pytest.mark.parametrize("model", ["e1000", "virtio"])
def test_ipxe(lab, model):
    """The VM has no drive, so memtest86+ can only come from the server."""
    www = lab.directory / "shared/www"
    shutil.copyfile(GUESTS / "memtest.bin", www / "memtest")
    (www / "boot.ipxe").write_text(f"#!ipxe\nkernel http://{SERVER_ADDRESS}:8080/memtest\nboot\n")
    with Vm(lab, f"ipxe-{model}", f'cpus = 1\nmemory = "64MiB"\n[boot]\norder = ["nic"]\n{nic(model)}') as vm:
        Screen(vm).wait_for(MEMTEST, "booted", LONG)


def uefi_guest(lab, name, keys):
    """The firmware tries the unsigned loader first, and then Debian's shim."""
    signed = boot_disk(lab, "uefi.raw", f"{name}.raw", "pc.modules=efivarfs")
    document = f"""cpus = 1
memory = "512MiB"
{keys}
[boot]
uefi = true
order = ["disk0", "disk1"]
{disk(lab.image("unsigned.raw", f"{name}-unsigned.raw"), "scsi")}{disk(signed, "sata")}"""
    return Linux(lab, name, document)


def secure_boot(guest):
    # The first four bytes of a variable are its attributes.
    return guest.run(f"od -An -tu1 {VARIABLES}/SecureBoot-{GLOBAL}")[1].split()[4:] == ["1"]


def write_variable(guest, name, text):
    path = f"{VARIABLES}/{name}-014a5aea-88a0-4f8f-9aab-b272b040447c"
    guest.sh(rf"printf '\7\0\0\0{text}' >{path}")
    return path


def test_uefi_without_secure_boot_runs_an_unsigned_loader(lab):
    with uefi_guest(lab, "uefi", "") as guest:
        assert UNSIGNED_RUNS in guest.log()
        assert not secure_boot(guest)
        assert guest.sh("dmidecode -s system-uuid") == guest.show()["id"]
        # Linux draws on the frame buffer that the firmware has set up.
        guest.sh(r"printf '\033[2J\033[H\n\n   printed on the screen\n' >/dev/tty1")
        Screen(guest).wait_for("on the screen", "console")
        guest.assert_no_driver_errors()


@pytest.fixture
def ovmf_13(lab):
    """Gives node1 the firmware of Debian 13 for one test."""
    shutil.copytree(GUESTS / "ovmf-13", lab.directory / "shared/ovmf-13", dirs_exist_ok=True)
    lab.sh("node1", "cd /usr/share; [ -e OVMF.own ] || mv OVMF OVMF.own; rm -rf OVMF; cp -r /shared/ovmf-13 OVMF")
    yield
    lab.sh("node1", "cd /usr/share; rm -rf OVMF; mv OVMF.own OVMF")


@contextmanager
def boot_ovmf_13(lab, name, keys, bus, before="", cmdline="", machine="q35-2"):
    """Boots Debian's shim from `bus`, after the disks `before`. Linux then takes that disk over from the firmware."""
    driver = {"virtio": "virtio_blk", "scsi": "virtio_scsi,sd_mod"}[bus]
    signed = boot_disk(lab, "uefi.raw", f"{name}.raw", f"pc.modules=efivarfs,virtio_pci,{driver} {cmdline}")
    order = ["disk0", "disk1"] if before else ["disk0"]
    document = f'memory = "512MiB"\n{keys}\n[boot]\nuefi = true\norder = {order}\n{before}{disk(signed, bus)}'
    with Linux(lab, name, document, machine=machine) as guest:
        # The firmware writes its own version into the SMBIOS tables.
        assert guest.sh("dmidecode -s bios-version").startswith("2025.02")
        assert guest.sh("dmidecode -s system-version") == machine
        device = guest.drive((lab.pool / f"{name}.raw").stat().st_size >> 20)
        assert guest.sh(f"head -c 520 {device} | tail -c 8") == "EFI PART"
        yield guest
        guest.assert_no_driver_errors()


def test_ovmf_of_debian_13_boots_from_virtio_blk(lab, ovmf_13):
    with boot_ovmf_13(lab, "ovmf13", "cpus = 1", "virtio") as guest:
        assert not secure_boot(guest)


@pytest.mark.parametrize("machine", ["q35-1", "q35-2"])
def test_ovmf_of_debian_13_enforces_secure_boot_on_two_vcpus(lab, ovmf_13, machine):
    """Only the first vCPU runs SMI handlers. `isolcpus` makes Linux call the firmware from the second one."""
    unsigned = disk(lab.image("unsigned.raw", "secure13-unsigned.raw"), "scsi")
    keys = "cpus = 2\nsecure_boot = true"
    with boot_ovmf_13(lab, "secure13", keys, "scsi", unsigned, "isolcpus=0", machine) as guest:
        log = guest.log()
        assert "Access Denied" in log and UNSIGNED_RUNS not in log, log[-3000:]
        assert guest.sh("cat /sys/devices/virtual/workqueue/cpumask") == "2"
        assert secure_boot(guest), guest.sh(f"ls {VARIABLES}; dmesg | grep -i efi")
        assert guest.sh(f"tail -c +5 {write_variable(guest, 'Written', 'one')}") == "one"


@pytest.fixture(scope="module")
def secure(lab):
    with uefi_guest(lab, "secure", "secure_boot = true\ntpm = true") as guest:
        yield guest


def test_secure_boot_runs_the_signed_shim(secure):
    assert secure_boot(secure)
    assert "[integrity]" in secure.sh("mount -t securityfs none /mnt; cat /mnt/lockdown")


def test_secure_boot_refuses_an_unsigned_loader(secure):
    log = secure.log()
    assert "Access Denied" in log and UNSIGNED_RUNS not in log


def test_secure_boot_is_measured(secure):
    assert "0" * 64 not in secure.sh("tpm2 pcrread sha256:0,4,7")


def test_secure_boot_after_migration(secure):
    """Each write of a variable enters SMM."""
    before, measured = write_variable(secure, "Before", "one"), secure.sh("tpm2 pcrread sha256:7")
    secure.migrate()
    after = write_variable(secure, "After", "two")
    assert [secure.sh(f"tail -c +5 {path}") for path in (before, after)] == ["one", "two"]
    assert secure_boot(secure) and secure.sh("tpm2 pcrread sha256:7") == measured
    secure.assert_same_boot()
