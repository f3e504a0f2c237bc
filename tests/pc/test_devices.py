"""One guest with every emulated device: migration under load, hot-plug, a snapshot, and the TPM through a failover."""

import hashlib
import itertools
import os
import threading
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from lab import GUESTS, LONG, SERVER, SERVER_ADDRESS, wait
from load import Loads, check_written, patterned_disc
from PIL import Image
from screen import EV_ABS, KEYBOARD, TABLET, Screen, Viewer, check_keyboard, check_tablet, events, same
from vm import Linux, disk, kernel_boot, nic

# The sizes in MiB tell the disks apart.
DISKS = {"sata": 2, "scsi": 3}
RESEEDED = "dmesg | grep -c 'crng reseeded due to virtual machine fork'"


@pytest.fixture(scope="module")
def guest(lab):
    disks = "".join(disk(lab.new_image(f"devices-{bus}.raw", mib), bus) for bus, mib in DISKS.items())
    document = f"""cpus = 1
cpus_max = 2
memory = "320MiB"
tpm = true
cdrom_bus = "sata"
cdroms = ["{patterned_disc(lab, "devices.iso")}"]
{kernel_boot(lab, "pc.address=10.77.0.102/24 iomem=relaxed", "initrd-tpm")}{disks}{nic("e1000")}"""
    with Linux(lab, "devices", document) as guest:
        yield guest


def seal(guest, handle):
    """Seals a new secret in a persistent object of the TPM."""
    secret = os.urandom(8).hex()
    guest.sh(f"tpm2 createprimary -Q -G ecc -c /tmp/primary && echo -n {secret} | "
             "tpm2 create -Q -C /tmp/primary -i - -c /tmp/sealed -a 'fixedtpm|fixedparent|userwithauth|noda' && "
             f"tpm2 evictcontrol -Q -c /tmp/sealed {handle}", LONG)
    return secret


def unseal(guest, handle):
    return guest.sh(f"tpm2 unseal -c {handle}")


@contextmanager
def busy_user(guest):
    """Moves the pointer and types `x`. Input that arrives during the handover may be refused."""
    def use_input():
        for position in itertools.cycle(range(1, 300, 7)):
            viewer.client.mouseMove(position, position)
            guest.ctl("send-keys", "x", check=False)
            if done.wait(1):
                return

    done, user = threading.Event(), threading.Thread(target=use_input)
    with Viewer(guest) as viewer:
        user.start()
        try:
            yield
        finally:
            done.set()
            user.join()


@pytest.fixture(scope="module")
def migrated(guest):
    guest.revive()
    guest.suspect = True
    guest.run(f"ping -c 1 -w 10 {SERVER_ADDRESS}")
    result = SimpleNamespace(secret=None)
    try:
        result.secret = seal(guest, 0x81000001)
    except AssertionError as error:
        result.tpm_failure = error
    with ExitStack() as cleanup:
        result.keyboard = cleanup.enter_context(events(guest, KEYBOARD))
        result.tablet = cleanup.enter_context(events(guest, TABLET))
        with guest.on_clock("hpet"):
            result.loads = Loads(guest, {
                **{bus: f"disk {guest.drive(mib)}" for bus, mib in DISKS.items()}, "cdrom": "disc /dev/sr0",
                "e1000": f"echo {SERVER_ADDRESS}", "vga": "screen", "rtc": "rtc", "hpet_timer": "hpet",
                "hpet_counter": "clock", "tpm": "tpm"})
            with busy_user(guest):
                guest.migrate()
            result.loads.finish()
        yield result


@pytest.mark.parametrize("bus", DISKS)
def test_migration_of_disk(lab, guest, migrated, bus):
    migrated.loads.check(bus)
    check_written(lab.pool / f"devices-{bus}.raw")
    assert guest.driver(guest.drive(DISKS[bus])) == {"sata": "ahci", "scsi": "virtio-pci"}[bus]
    guest.assert_interrupts({"sata": "ahci", "scsi": "request"}[bus], "MSI")


@pytest.mark.parametrize("device", ["cdrom", "e1000", "rtc", "hpet_timer", "hpet_counter"])
def test_migration_of(guest, migrated, device):
    migrated.loads.check(device)
    if device == "hpet_counter":
        assert migrated.loads.clock == "hpet"
    if device == "rtc":
        guest.assert_interrupts("rtc0", "IO-APIC")


def test_migration_of_vga(guest, migrated):
    """A line is painted once in 80 s at most, so a page of video memory that the migration missed shows."""
    steps = migrated.loads.check("vga")
    width, height = map(int, guest.sh("cat /sys/class/graphics/fb0/virtual_size").split(","))
    wanted = Image.new("RGB", (width, min(steps, height)))
    for step in range(max(0, steps - height), steps):
        colour = ((step + 1) * 0x9e3779 & 0xffffff).to_bytes(3, "big")
        wanted.paste(tuple(colour), (0, step % height, width, step % height + 1))
    wanted.save(guest.lab.results / f"{guest.name}-vga-wanted.png")
    with Viewer(guest) as viewer:
        for screen in (Screen(guest), viewer):
            wait("the screen shows the painted lines", lambda: same(screen.look().image.crop(wanted.getbbox()), wanted))


def test_migration_of_keyboard(guest, migrated):
    assert 45 in migrated.keyboard.pressed(), "no key arrived during the migration"
    check_keyboard(guest, migrated.keyboard)


def test_migration_of_tablet(guest, migrated):
    assert migrated.tablet.values(EV_ABS, 0), "the pointer did not move during the migration"
    check_tablet(guest, migrated.tablet)


def test_migration_of_tpm(guest, migrated):
    """The PCR shows whether each command ran exactly once."""
    pcr = bytes(32)
    for _ in range(migrated.loads.check("tpm")):
        pcr = hashlib.sha256(pcr + bytes(32)).digest()
    assert pcr.hex() in guest.sh("tpm2 pcrread sha256:16").lower()


def test_secret_is_unsealed_after_migration(guest, migrated):
    if not migrated.secret:
        raise migrated.tpm_failure
    assert unseal(guest, 0x81000001) == migrated.secret


def test_migration_keeps_the_generation_id(guest, migrated):
    assert "/sys/bus/" in guest.sh("ls -d /sys/bus/*/drivers/vmgenid/*:*")
    assert guest.run(RESEEDED)[1] == "0"


@pytest.mark.parametrize("bus, mib", [("sata", 5), ("scsi", 6), ("virtio", 7)])
def test_hot_plug_of_disk(lab, guest, bus, mib):
    image = lab.new_image(f"plugged-{bus}.raw", mib, b"from the host")
    guest.ctl("set", f"disks[+].image={image}", f"disks[2].bus={bus}")
    try:
        device = guest.drive(mib)
        assert guest.driver(device) == ("ahci" if bus == "sata" else "virtio-pci")
        assert device.startswith("/dev/vd") == (bus == "virtio")
        assert guest.sh(f"head -c 13 {device}") == "from the host"
        guest.sh(f"echo from the guest | dd of={device} bs=512 seek=1 conv=fsync")
        assert (lab.pool / f"plugged-{bus}.raw").read_bytes()[512:].startswith(b"from the guest")
    finally:
        guest.ctl("set", "--unset", "disks[2]")
    wait("the disk is gone", lambda: mib not in guest.drives())


@pytest.mark.parametrize("model", ["e1000", "virtio"])
def test_hot_plug_of_nic(lab, guest, model):
    lab.sh(SERVER, "ip address add 10.78.0.3/24 dev hfbr0 2>/dev/null || :")
    guest.ctl("set", "nics[+].network=lan", f"nics[1].model={model}", "nics[1].mac=02:00:00:00:78:01")
    try:
        assert guest.until("cat /sys/class/net/eth1/address") == "02:00:00:00:78:01"
        assert guest.driver("eth1") == {"e1000": "e1000", "virtio": "virtio-pci"}[model]
        guest.sh("ip link set eth1 up && ip address add 10.78.0.102/24 dev eth1")
        guest.until("ping -c 1 -W 2 10.78.0.3")
    finally:
        guest.ctl("set", "--unset", "nics[1]")
    guest.until("test ! -e /sys/class/net/eth1")


def test_hot_plug_of_vcpu(guest):
    guest.ctl("set", "cpus=2")
    try:
        guest.until("echo 1 >/sys/devices/system/cpu/cpu1/online")
        assert guest.sh("taskset 2 cut -d ' ' -f 39 /proc/self/stat") == "1"
    finally:
        guest.ctl("set", "cpus=1")
    guest.until("test ! -e /sys/devices/system/cpu/cpu1")


def test_change_of_disc(lab, guest):
    guest.ctl("cdrom insert", lab.image("memtest.iso"))
    try:
        guest.until("mount -t iso9660 -o ro /dev/sr0 /mnt")
        found = guest.sh("md5sum /mnt/boot/memtest; umount /mnt")
        assert hashlib.md5((GUESTS / "memtest.bin").read_bytes()).hexdigest() in found
        guest.ctl("cdrom eject")
        guest.until("head -c 1 /dev/sr0 2>&1 | grep 'No medium'")
    finally:
        guest.ctl("cdrom insert", "shared/devices.iso")


def test_drivers_logged_no_errors(guest):
    guest.assert_no_driver_errors()


def test_restored_snapshot_has_a_new_generation_id(guest):
    guest.ctl("snapshot create", "before", "--memory")
    guest.sh(": >/tmp/after-snapshot")
    assert guest.run(RESEEDED)[1] == "0"
    guest.detach()
    guest.ctl("stop")
    guest.ctl("snapshot restore", "before")
    guest.ctl("start")
    guest.assert_same_boot()
    guest.sh("test ! -e /tmp/after-snapshot")
    assert guest.until(RESEEDED) == "1"
    assert guest.sh("dmidecode -s system-uuid") == guest.show()["id"]


def test_secret_is_unsealed_after_failover(lab, guest):
    guest.ctl("set", "ha.enabled=true")
    secret = seal(guest, 0x81000002)
    owner = guest.show()["node"]
    lab.script("power-off", owner)
    try:
        wait("the VM runs on another node",
             lambda: (now := guest.show()).get("node") != owner and now["phase"] == "started", LONG, pause=2)
        guest.wait_boot()
        assert unseal(guest, 0x81000002) == secret
        assert guest.sh("dmidecode -s system-uuid") == guest.show()["id"]
    finally:
        lab.script("power-on", owner)
        lab.wait_online()
