"""Backups of a Linux guest with qemu-guest-agent, whose disks are in a replicated pool, on AHCI and on SCSI."""

import json
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest
from lab import GUESTS, LONG, NODES, TOP, wait
from vm import CMDLINE, Linux, disk

MIB = 1 << 20
# The guest's disks are told apart by their size in MiB.
EXT4, SATA, SCSI = 8, 12, 16


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


class Repository:
    """A directory that the nodes share with the host, whose restic reads it."""

    def __init__(self, lab, folder):
        self.lab, self.folder, self.password = lab, folder, folder / "password"
        self.password.write_text("correct horse battery\n")
        # BusyBox's env cannot change the directory.
        for program in ("restic", "env"):
            shutil.copy(shutil.which(program), folder)
        there = f"/shared/{folder.name}"
        for node in NODES:
            lab.sh(node, f"cp {there}/restic {there}/env /usr/bin/")
        lab.ctl("backup", "repo", "create", "nas", "--url", f"{there}/repo", "--password-file", self.password)

    def run(self, verb, vm, *flags):
        return json.loads(self.lab.json("backup", verb, vm.name, "--repo", "nas", *flags)["result"])

    def disks(self, backup):
        tree = self.folder / backup["id"]
        output("restic", "--no-cache", "--no-lock", "-r", self.folder / "repo", "--password-file", self.password,
               "restore", backup["id"], "--target", tree, "--include", "/disks")
        disks = [b""] * 3
        for path in sorted(tree.glob("disks/*/00000/*")):
            # A hole has no file.
            number = int(path.parts[-3])
            disks[number] = disks[number].ljust(int(path.name) * 4 * MIB, b"\0") + path.read_bytes()
        return disks

    def frozen_file(self, image, name):
        """Reads a file without the journal. A mounted ext4 needs no recovery only while it is frozen."""
        path = self.folder / "frozen.raw"
        path.write_bytes(image)
        assert "needs_recovery" not in output("/sbin/dumpe2fs", "-h", path)
        return output("/sbin/debugfs", "-R", f"cat {name}", path)


@pytest.fixture
def repo(lab):
    with tempfile.TemporaryDirectory(dir=lab.directory / "shared") as folder, ExitStack() as cleanup:
        cleanup.callback(lab.ctl, "backup", "repo", "delete", "nas", "--yes", check=False)
        yield Repository(lab, Path(folder))


@pytest.fixture
def guest(lab, tmp_path):
    output(TOP / "deploy/guest/agent", tmp_path / "initrd", tmp_path / "ext4.raw", GUESTS / "initrd", "amd64")
    with ExitStack() as cleanup:
        lab.ctl("storage", "create", "data", "--kind", "replicated")
        cleanup.callback(lab.ctl, "storage", "delete", "data", check=False)
        lab.ctl("image", "import", tmp_path / "ext4.raw", "--pool", "data", "--kind", "disk")
        # A backup includes the kernel, and an emulated node encrypts slowly: so the compressed one.
        kernel, initrd = lab.image("vmlinuz"), lab.image(tmp_path / "initrd", "initrd-agent")
        boot = (f'[boot]\nkernel = "{kernel}"\ninitrd = "{initrd}"\n'
                f'cmdline = "{CMDLINE} pc.modules=virtio_pci,virtio_blk,virtio_scsi,ahci,sd_mod {lab.cmdline}"\n')
        disks = (disk("data/ext4.raw", "virtio") + disk(lab.new_image("backup-sata.raw", SATA), "sata")
                 + disk(lab.new_image("backup-scsi.raw", SCSI), "scsi"))
        yield cleanup.enter_context(Linux(lab, "backup", f'cpus = 1\nmemory = "256MiB"\n{boot}{disks}'))


def assert_same(disks, expected):
    wrong = [number for number, (one, other) in enumerate(zip(disks, expected, strict=True)) if one != other]
    assert not wrong, f"these disks differ: {wrong}"


def test_backups_are_frozen_restored_and_verified(lab, repo, guest):
    def change(text, segment):
        for size in (SATA, SCSI):
            guest.sh(f"dd if=/dev/urandom of={guest.drive(size)} bs=64k seek={segment * 64} count=1 conv=fsync")
        # Without a sync, only the freeze brings this to the disk. Without the thaw, it never returns.
        guest.sh(f"echo {text} >/mnt/note")
        return [(lab.pool / f"backup-{bus}.raw").read_bytes() for bus in ("sata", "scsi")]

    wait("the guest agent answers", lambda: guest.ctl("exec", "--", "/bin/true", check=False).returncode == 0, LONG)
    guest.sh(f"mount -t ext4 {guest.drive(EXT4)} /mnt")
    backups = []
    for segment, text in enumerate(["first", "second"]):
        expected = change(text, segment)
        assert all(any(image[segment * 4 * MIB:][:512]) for image in expected)
        backup = repo.run("create", guest)
        assert (backup["consistency"], backup["full"]) == ("frozen", text == "first")
        disks = repo.disks(backup)
        assert repo.frozen_file(disks[0], "note") == f"{text}\n"
        assert_same(disks[1:], expected)
        backups.append((backup, disks))
    # The file system, one segment of each other disk, and the document.
    assert backup["read_bytes"] < (EXT4 + 2 * 4 + 1) * MIB

    guest.detach()
    guest.ctl("stop")
    first, disks = backups[0]
    restored = repo.run("restore", guest, "--id", first["id"], "--yes")
    assert restored["images"][0].startswith("data/") and restored["kept"] == []
    stopped = repo.run("create", guest)
    assert stopped["consistency"] == "stopped"
    assert_same(repo.disks(stopped), disks)

    assert repo.run("verify", guest, "--node", "node1")["sign"] == "the guest agent answers"
    assert [vm["name"] for vm in lab.json("vm", "list")["vms"] if vm["name"].startswith("verify-")] == []
