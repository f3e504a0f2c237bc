"""libiscsi's conformance tests, which a guest sends to a SCSI disk through SG_IO."""

import re

import pytest
from lab import LONG
from vm import Linux, disk, kernel_boot

# On a disk of 32 MiB or more, WriteSame16.Unmap writes more in one command than SG_IO takes.
MIB = 16
# For each run of the program: its patterns, and how many tests pass without skipping a step. A test that tries every
# length takes 500 to 1,500 commands, so only some forms of each command get one.
RUNS = {
    "identity": ("Inquiry Mandatory ModeSense6 ReadCapacity1[06] TestUnitReady", 19),
    "fields": ("Read1?.*Protect Write1?.*Protect WriteSame1?.*Protect Verify1[06].*Protect Read1?.DpoFua "
               "Write1?.DpoFua Verify1[06].Dpo Verify1[06].Flags", 10),
    "ranges": ("Read1?.ZeroBlocks Write1?.ZeroBlocks Verify1[06].ZeroBlocks WriteSame1?.ZeroBlocks "
               "Read10.BeyondEol", 9),
    "transfers": ("Read6.Simple Read16.Simple Write12.Simple", 3),
    "unmap": ("Unmap WriteSame1?.UnmapVPD WriteSame1?.UnmapUntilEnd WriteSame16.Unmap", 8),
    "pattern": ("WriteSame10.Check", 1),
}
# QEMU's scsi-hd also refuses a VERIFY that compares data (BYTCHK).
KNOWN_FAILURES = {"fields": {"Verify10.Flags", "Verify16.Flags"}}


@pytest.fixture(scope="module")
def guest(lab):
    document = f"""cpus = 1
memory = "256MiB"
display = "none"
{kernel_boot(lab, "pc.modules=virtio_pci,virtio_scsi,sd_mod", "initrd-scsi")}
{disk(lab.new_image("scsi-scratch.raw", MIB), "scsi")}"""
    with Linux(lab, "scsi", document) as guest:
        yield guest


def parse(report):
    """The verdict and the output of each test. CUnit counts a skipped test as passed."""
    tests = {}
    for suite, text in re.findall(r"^Suite: (\w+)(.*?)(?=^Suite: |^Run Summary:|\Z)", report, re.S | re.M):
        for name, output in re.findall(r"^  Test: (\S+) \.\.\.(.*?)(?=^  Test: |\Z)", text, re.S | re.M):
            log, *passed = re.split(r"^passed", output, flags=re.M)
            verdict = "failed" if not passed else "skipped" if "[SKIPPED]" in log else "passed"
            tests[f"{suite}.{name}"] = verdict, output
    return tests


@pytest.mark.parametrize("run", RUNS)
def test_libiscsi(lab, guest, run):
    patterns, wanted = RUNS[run]
    selection = ",".join(f"SCSI.{pattern}" for pattern in patterns.split())
    try:
        guest.run(f"iscsi-test-cu --dataloss --test='{selection}' {guest.drive(MIB)} >/tmp/report 2>&1", LONG)
    finally:
        report = guest.read("cat /tmp/report").decode(errors="replace")
        (lab.results / f"libiscsi-{run}.log").write_text(report)
        print(report[-3000:])
    assert "Run Summary:" in report, "iscsi-test-cu did not finish"
    tests = parse(report)
    failed = {name: output[:600] for name, (verdict, output) in tests.items() if verdict == "failed"}
    assert failed.keys() == KNOWN_FAILURES.get(run, set()), "\n".join(f"{name}:{failed[name]}" for name in failed)
    verdicts = {name: verdict for name, (verdict, _) in tests.items()}
    assert list(verdicts.values()).count("passed") >= wanted, str(verdicts)


def test_driver_logged_no_errors(guest):
    guest.assert_no_driver_errors()
