"""Stock Linux without virtio drivers and without MSI, as a stand-in for systems that have neither."""

import hashlib
import io
import re
import subprocess
import tarfile

import pytest
from lab import GUESTS, SERVER, SERVER_ADDRESS, wait
from load import Loads, check_written, patterned_disc
from screen import (BTN_LEFT, EV_KEY, EV_REL, KEYBOARD, MOUSE, TABLET, Viewer, check_keyboard, check_tablet,
                    event_device, events)
from vm import Linux, boot_disk, disk, nic

MODULES = "ahci,sd_mod,sr_mod,e1000,evdev,psmouse,button"
SCRATCH_MIB = 4


@pytest.fixture(scope="module")
def guest(lab):
    # An emulated TSC can look unstable, and Linux would then not offer it.
    cmdline = f"pci=nomsi tsc=reliable pc.modules={MODULES} pc.address=10.77.0.101/24"
    document = f"""os = "other"
cpus = 1
memory = "256MiB"
cdroms = ["{patterned_disc(lab, "stock.iso")}"]
[smbios]
serial = "LAB-0042"
[boot]
order = ["disk1"]
{disk(lab.new_image("stock-scratch.raw", SCRATCH_MIB), "sata")}
{disk(boot_disk(lab, "bios.raw", "stock.raw", cmdline), "sata")}
{nic("e1000")}"""
    with Linux(lab, "stock", document) as guest:
        yield guest


def test_boots_from_ahci(lab, guest):
    assert "virtio" not in guest.sh("cat /proc/modules")
    device = guest.drive((lab.pool / "stock.raw").stat().st_size >> 20)
    assert guest.driver(device) == "ahci"
    found = guest.sh(f"load vfat nls_cp437 nls_ascii && mount -t vfat -o ro {device}1 /mnt && "
                     "md5sum /mnt/boot/vmlinuz; umount /mnt")
    assert hashlib.md5((GUESTS / "vmlinuz").read_bytes()).hexdigest() in found
    guest.assert_interrupts("ahci", "IO-APIC")
    assert "PCI-MSI" not in guest.sh("cat /proc/interrupts")


def test_e1000(lab, guest):
    assert guest.driver("eth0") == "e1000"
    data = (GUESTS / "vmlinuz").read_bytes()[:2 << 20]
    (lab.directory / "shared/www/data").write_bytes(data)
    guest.until(f"ping -c 1 -W 2 {SERVER_ADDRESS}")
    assert hashlib.md5(data).hexdigest() in guest.sh(f"wget -qO- http://{SERVER_ADDRESS}:8080/data | md5sum")
    assert "1 packets received" in lab.sh(SERVER, "ping -c 1 -s 1400 10.77.0.101")
    guest.assert_interrupts("eth0", "IO-APIC")


@pytest.mark.parametrize("source", ["tsc", "hpet", "acpi_pm", "kvm-clock"])
def test_keeps_time(guest, source):
    with guest.on_clock(source):
        guest.assert_keeps_time()
        assert guest.clock() == source, guest.run("dmesg | grep -iE 'clocksource|hpet|PM-Timer'")[1]


def test_rtc_shows_utc_and_can_be_set(lab, guest):
    node = guest.show()["node"]
    before = int(lab.sh(node, "date +%s"))
    shown = int(guest.sh("cat /sys/class/rtc/rtc0/since_epoch"))
    assert before - 1 <= shown <= int(lab.sh(node, "date +%s")) + 1
    assert guest.sh("date -us '2040-02-29 12:00:00' >/dev/null && hwclock -uw && "
                    "cat /sys/class/rtc/rtc0/date") == "2040-02-29"


def test_iasl_accepts_the_acpi_tables(lab, guest):
    directory = lab.results / "acpi"
    directory.mkdir()
    with tarfile.open(fileobj=io.BytesIO(guest.read("tar -c -C /sys/firmware/acpi/tables ."))) as archive:
        tables = {member.name[2:]: archive.extractfile(member).read() for member in archive if member.isfile()}
    assert {"FACP", "FACS", "DSDT", "APIC", "MCFG", "HPET", "WAET"} <= tables.keys()

    def iasl(*args):
        ran = subprocess.run(["iasl", *args], cwd=directory, capture_output=True, text=True)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout + ran.stderr

    for name, table in tables.items():
        (directory / f"{name}.dat").write_bytes(table)
        said = iasl("-d", f"{name}.dat") + (directory / f"{name}.dsl").read_text()
        assert not re.findall(r".*(?:Incorrect checksum|\*\*\*\* (?!32-bit)|Firmware (?:Error|Warning)).*", said), name
    assert " 0 Errors" in iasl("DSDT.dsl")
    assert guest.run("dmesg | grep -E 'ACPI.*(Error|Warning|Exception)'")[1] == ""


def test_dmidecode_accepts_the_smbios_tables(lab, guest):
    text = guest.sh("dmidecode")
    (lab.results / "dmidecode.txt").write_text(text)
    assert not re.findall(r".*(?:OUT OF SPEC|BAD INDEX|TRUNCATED|Invalid|Wrong DMI|broken).*", text)
    assert {0, 1, 3, 4, 16, 17, 19, 32, 127} <= {int(kind) for kind in re.findall(r"DMI type (\d+)", text)}
    for line in (f"UUID: {guest.show()['id']}", "Serial Number: LAB-0042", "Manufacturer: Holdfast", "Size: 256 MB"):
        assert line in text


def test_ps2_keyboard(guest):
    with events(guest, KEYBOARD) as keyboard:
        check_keyboard(guest, keyboard)


def check_mouse(guest, mouse):
    with Viewer(guest) as viewer:
        viewer.client.mouseMove(100, 100)
        viewer.click(110, 110)
        wait("a click arrives", lambda: mouse.values(EV_KEY, BTN_LEFT) == [1, 0])
        mouse.forget()
        viewer.click(140, 90)
        wait("a second click arrives", lambda: mouse.values(EV_KEY, BTN_LEFT) == [1, 0])
    assert [sum(mouse.values(EV_REL, axis)) for axis in (0, 1)] == [30, -20]


def test_ps2_mouse(guest):
    with events(guest, MOUSE) as mouse:
        check_mouse(guest, mouse)


@pytest.fixture(scope="module")
def migrated(guest):
    guest.revive()
    guest.suspect = True
    guest.run(f"ping -c 1 -w 10 {SERVER_ADDRESS}")
    with guest.on_clock("acpi_pm"):
        loads = Loads(guest, {"sata": f"disk {guest.drive(SCRATCH_MIB)}", "cdrom": "disc /dev/sr0",
                              "e1000": f"echo {SERVER_ADDRESS}", "acpi_pm": "clock"})
        guest.migrate()
        loads.finish()
    return loads


@pytest.mark.parametrize("device", ["sata", "cdrom", "e1000", "acpi_pm"])
def test_migration_with_intx(lab, guest, migrated, device):
    migrated.check(device)
    if device == "acpi_pm":
        assert migrated.clock == "acpi_pm"
    if device == "sata":
        check_written(lab.pool / "stock-scratch.raw")


def test_ps2_mouse_after_migration(guest, migrated):
    with events(guest, MOUSE) as mouse:
        check_mouse(guest, mouse)


def test_tablet_with_intx(guest):
    guest.sh("load xhci_pci usbhid hid_generic")
    with events(guest, TABLET) as tablet:
        check_tablet(guest, tablet)
    guest.assert_interrupts("xhci", "IO-APIC")


def test_drivers_logged_no_errors(guest):
    guest.assert_no_driver_errors()


def test_power_button(guest):
    button = event_device(guest, "Power Button")
    guest.sh(f"command exec 5<{button}; (dd bs=24 count=1 <&5 && poweroff -f) & :")
    guest.ctl("shutdown")
    assert guest.show()["phase"] == "stopped"
    assert "reboot: Power down" in guest.log()
