"""The defaults of `os = "windows"`, with Linux as the guest."""

import struct

import pytest
from lab import GUESTS, SERVER_ADDRESS
from load import Loads
from vm import Linux, kernel_boot

CLOCK = "hyperv_clocksource_tsc_page"
OFFSET = 19800
# A time zone file (RFC 8536) with one fixed offset.
ZONE = b"TZif" + bytes(16) + struct.pack(">6LlBB", 0, 0, 0, 0, 1, 4, OFFSET, 0, 0) + b"IST\0"


@pytest.fixture(scope="module")
def guest(lab):
    # Linux prefers KVM's interface. This copy does not recognize KVM's signature, so it uses Hyper-V's.
    kernel = (GUESTS / "vmlinux").read_bytes()
    assert b"KVMKVMKV" in kernel
    (lab.pool / "vmlinux-hyperv").write_bytes(kernel.replace(b"KVMKVMKV", b"NOTKVMKV"))
    (lab.directory / "shared/zone").write_bytes(ZONE)
    boot = kernel_boot(lab, "pc.modules=ahci,sd_mod,e1000 pc.address=10.77.0.103/24", kernel="shared/vmlinux-hyperv")
    document = f"""os = "windows"
cpus = 2
memory = "256MiB"
{boot}
[[disks]]
image = "{lab.new_image("windows.raw", 2)}"
[[nics]]
network = "lan"
"""
    lab.sh("node1", "cp /shared/zone /etc/localtime")
    try:
        with Linux(lab, "windows", document) as guest:
            yield guest
    finally:
        lab.sh("node1", "rm /etc/localtime")


def synthetic_interrupts(guest):
    """Of the synthetic timers, for each vCPU."""
    return [int(count) for count in guest.sh("grep HVS: /proc/interrupts").split()[1:3]]


def test_hyperv_clock(guest):
    assert "Hyper-V" in guest.sh("dmesg | grep 'Hypervisor detected'")
    guest.use_clock(CLOCK)
    guest.assert_keeps_time()
    assert all(synthetic_interrupts(guest))


def test_rtc_shows_local_time(lab, guest):
    before = int(lab.sh("node1", "date +%s"))
    shown = int(guest.sh("cat /sys/class/rtc/rtc0/since_epoch")) - OFFSET
    assert before - 1 <= shown <= int(lab.sh("node1", "date +%s")) + 1


def test_hyperv_through_a_migration(guest):
    guest.use_clock(CLOCK)
    guest.until(f"ping -c 1 -W 2 {SERVER_ADDRESS}")
    assert (guest.driver(guest.drive(2)), guest.driver("eth0")) == ("ahci", "e1000")
    loads = Loads(guest, {"clock": "clock", "disk": f"disk {guest.drive(2)}", "nic": f"echo {SERVER_ADDRESS}"})
    guest.migrate()
    before = synthetic_interrupts(guest)
    loads.finish()
    for name in ("clock", "disk", "nic"):
        loads.check(name)
    guest.sh("for mask in 1 2; do taskset $mask usleep 50000; done")
    assert all(now > then for now, then in zip(synthetic_interrupts(guest), before))
    assert guest.clock() == CLOCK
    guest.assert_keeps_time()
    guest.assert_no_driver_errors()
