"""What SeaBIOS, iPXE and OVMF boot."""

import shutil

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
        screen.wait_for(MEMTEST, "started", LONG)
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


def uefi_guest(lab, name, keys, cpus=1):
    """The firmware tries the unsigned loader first, and then Debian's shim."""
    signed = boot_disk(lab, "uefi.raw", f"{name}.raw", "pc.modules=efivarfs")
    document = f"""cpus = {cpus}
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


def test_uefi_without_secure_boot_runs_an_unsigned_loader(lab):
    with uefi_guest(lab, "uefi", "") as guest:
        assert UNSIGNED_RUNS in guest.log()
        assert not secure_boot(guest)
        assert guest.sh("dmidecode -s system-uuid") == guest.show()["id"]
        # Linux draws on the frame buffer that the firmware has set up.
        guest.sh(r"printf '\033[2J\033[H\n\n   printed on the screen\n' >/dev/tty1")
        Screen(guest).wait_for("on the screen", "console")
        guest.assert_no_driver_errors()


@pytest.fixture(scope="module")
def secure(lab):
    with uefi_guest(lab, "secure", "secure_boot = true\ntpm = true", cpus=2) as guest:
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
    """Each write of a variable enters SMM, on q35-2 with both vCPUs."""
    def write(name, text):
        path = f"{VARIABLES}/{name}-014a5aea-88a0-4f8f-9aab-b272b040447c"
        secure.sh(rf"printf '\7\0\0\0{text}' >{path}")
        return path

    before, measured = write("Before", "one"), secure.sh("tpm2 pcrread sha256:7")
    secure.migrate()
    after = write("After", "two")
    assert [secure.sh(f"tail -c +5 {path}") for path in (before, after)] == ["one", "two"]
    assert secure_boot(secure) and secure.sh("tpm2 pcrread sha256:7") == measured
    secure.assert_same_boot()
