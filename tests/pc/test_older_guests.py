"""Linux as a stand-in for an older system: legacy virtio drivers, hidden CPU flags, and a German keyboard."""

import pytest
from lab import SERVER_ADDRESS, wait
from load import Loads, check_written
from screen import KEYBOARD, Viewer, events
from vm import Linux, disk, kernel_boot, nic

MODULES = "virtio_pci,virtio_blk,virtio_scsi,sd_mod,virtio_net,evdev"
# The sizes in MiB tell the disks apart.
DISKS = {"virtio": 2, "scsi": 3}
# From CPUID leaves 1 and 7.
HIDDEN = {"movbe", "adx"}
F_VERSION_1 = 32
# In Linux's key codes, which name positions on a US keyboard: Y; [; AltGr and Q; the dead acute accent and E; the key
# beside the left Shift; Shift and 7.
TEXT, KEYS = "zü@é</", [21, 26, 100, 16, 13, 18, 86, 42, 8]


@pytest.fixture(scope="module")
def guest(lab):
    disks = "".join(disk(lab.new_image(f"older-{bus}.raw", mib), bus) for bus, mib in DISKS.items())
    cmdline = f"virtio_pci.force_legacy=1 pc.modules={MODULES} pc.address=10.77.0.109/24"
    document = f"""cpus = 1
memory = "256MiB"
cpu_flags = {[f"-{flag}" for flag in sorted(HIDDEN)]}
keyboard = "de"
{kernel_boot(lab, cmdline)}{disks}{nic("virtio")}"""
    with Linux(lab, "older", document) as guest:
        yield guest


def test_drivers_use_the_legacy_interface(guest):
    assert guest.sh("dmidecode -s system-version") == "q35-2"
    assert guest.sh("cat /sys/module/virtio_pci/parameters/force_legacy") == "Y"
    # Linux falls back to the modern interface where there is no other.
    for device in (*map(guest.drive, DISKS.values()), "eth0"):
        assert guest.sh(f"cat {guest.pci_function(device)}/virtio*/features")[F_VERSION_1] == "0", device


def test_cpu_flags_are_hidden(lab, guest):
    command = "grep -m 1 ^flags /proc/cpuinfo"
    assert HIDDEN <= set(lab.sh(guest.show()["node"], command).split()), "the node lacks them, too"
    flags = set(guest.sh(command).split())
    assert not HIDDEN & flags
    assert {"popcnt", "smep"} <= flags, "other flags of the same leaves remain"


def test_send_keys_follows_the_layout(guest):
    with events(guest, KEYBOARD) as keyboard:
        guest.ctl("send-keys", "--text", TEXT)
        wait(lambda: f"{KEYS} arrive: {keyboard.pressed()}", lambda: keyboard.pressed() == KEYS, limit=30)


def test_paste_follows_the_layout(guest):
    with events(guest, KEYBOARD) as keyboard, Viewer(guest) as viewer:
        viewer.client.paste(TEXT)
        viewer.press("ctrl-alt-shift-v")
        wait(lambda: f"{KEYS} arrive: {keyboard.pressed()}", lambda: keyboard.pressed()[-len(KEYS):] == KEYS, limit=30)


@pytest.fixture(scope="module")
def migrated(guest):
    guest.revive()
    guest.suspect = True
    guest.run(f"ping -c 1 -w 10 {SERVER_ADDRESS}")
    loads = Loads(guest, {**{bus: f"disk {guest.drive(mib)}" for bus, mib in DISKS.items()},
                          "nic": f"echo {SERVER_ADDRESS}"})
    guest.migrate()
    loads.finish()
    return loads


@pytest.mark.parametrize("device", [*DISKS, "nic"])
def test_migration_with_legacy_drivers(lab, guest, migrated, device):
    migrated.check(device)
    if device in DISKS:
        check_written(lab.pool / f"older-{device}.raw")


def test_drivers_logged_no_errors(guest):
    guest.assert_no_driver_errors()
