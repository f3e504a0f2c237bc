"""A guest that writes all the time (writer.c), and what its disks hold after each step.

The expected disks are computed here, without any of Holdfast's code.
"""

import json
import random
import re
import subprocess
from dataclasses import dataclass

from cluster import HERE, run, wait

SECTOR, KIB, MIB = 512, 1 << 10, 1 << 20
SEGMENT = 4 * MIB
COLD_EVERY = 50
# A raw disk and a qcow2 disk. Their last segments are short, and take the writes that cross a segment's end.
SIZES = [129 * MIB, 98 * MIB + 3 * SECTOR]
LAYOUT = """SECTIONS { .text 0xffff0000 : { *(.entry) *(.text*) *(.rodata*) }
    .reset 0xfffffff0 : { *(.reset) } /DISCARD/ : { *(*) } }"""


def import_firmware(cluster, name, **defines):
    base = cluster.folder / name
    base.with_suffix(".ld").write_text(LAYOUT)
    run("cc", "-m32", "-O1", "-ffreestanding", "-fno-pic", "-fno-stack-protector", "-mgeneral-regs-only",
        *(f"-D{key}={value}" for key, value in defines.items()), "-c", HERE / "writer.c", "-o", f"{base}.o")
    run("ld", "-m", "elf_i386", "--oformat=binary", "-T", f"{base}.ld", f"{base}.o", "-o", f"{base}.bin")
    cluster.ctl("image", "import", f"{base}.bin", "--pool", "shared", "--kind", "firmware")


def printed(cluster, vm):
    """The last number that the guest printed on its current node, or 0."""
    log = cluster.ctl("vm", "log", vm, "--tail", 64, check=False).stdout
    assert "I/O error" not in log, f"the guest of {vm} got an I/O error"
    return int(["0", *re.findall("<([0-9a-f]{8})>", log)][-1], 16)


def change(step):
    """The disk, the offset and the bytes of a step.

    Most steps write to a disk's first segment. The others reach each remaining segment so rarely that no later
    write hides a lost dirty bit.
    """
    block = step.to_bytes(4, "little") * KIB
    if step % COLD_EVERY:
        return step % 2, (1 + step * 37 % 2000) * SECTOR, block
    turn, disk = divmod(step // COLD_EVERY, 2)
    start = (1 + turn * 5 % (SIZES[disk] // SEGMENT - 1)) * SEGMENT
    sector, data = [(4099, block), (8189, block), (5, bytes(30 * SECTOR)), (0, bytes(MIB))][turn % 4]
    return disk, start + sector * SECTOR, data


def apply(disks, step):
    disk, offset, data = change(step)
    disks[disk][offset:offset + len(data)] = data


def disks_after(steps):
    """Each segment starts with random bytes, except for the counter's sector. The rest is a hole."""
    disks = [bytearray(size) for size in SIZES]
    for number, disk in enumerate(disks):
        source = random.Random(number)
        for start in range(0, len(disk), SEGMENT):
            disk[start:start + 768 * KIB] = source.randbytes(768 * KIB)
    for step in range(1, steps + 1):
        apply(disks, step)
    disks[0][:SECTOR] = steps.to_bytes(SECTOR, "little")
    return disks


def dirty_bytes(first, last):
    """The size of the segments that the steps from `first` to `last` touch."""
    segments = {(0, 0)}
    for disk, offset, data in map(change, range(first, last + 1)):
        segments |= {(disk, offset // SEGMENT), (disk, (offset + len(data) - 1) // SEGMENT)}
    return sum(min(SEGMENT, SIZES[disk] - segment * SEGMENT) for disk, segment in segments)


def assert_instant(disks, earliest, latest):
    """Both disks are as they were at one instant between two printed steps. Returns the step."""
    assert [len(disk) for disk in disks] == SIZES
    step = int.from_bytes(disks[0][:4], "little")
    assert earliest <= step <= latest, f"the disks are from step {step}, not from {earliest} to {latest}"
    expected = disks_after(step)
    if expected != disks:
        # The guest may have been between the next step's write and its counter.
        apply(expected, step + 1)
    wrong = [(number, start // SEGMENT) for number, size in enumerate(SIZES) for start in range(0, size, SEGMENT)
             if expected[number][start:start + SEGMENT] != disks[number][start:start + SEGMENT]]
    assert not wrong, f"these (disk, segment) differ from step {step}: {wrong}"
    return step


def read_image(path):
    with open(path, "rb") as image:
        if image.read(4) != b"QFI\xfb":
            return path.read_bytes()
    raw = path.parent.parent / "converted.raw"
    subprocess.run(["qemu-img", "convert", "-f", "qcow2", "-O", "raw", path, raw], check=True)
    return raw.read_bytes()


@dataclass
class Backup:
    """A backup's task, and the steps between which its instant lies."""

    repo: str
    task: str
    earliest: int
    latest: int = 0
    result: dict | None = None

    @property
    def id(self):
        return self.result["id"]


class Writer:
    """A running VM with that guest."""

    def __init__(self, cluster, name, node, ha=False):
        self.cluster, self.name, self.step, self.tasks = cluster, name, 0, []
        import_firmware(cluster, name)
        document = f'name = "{name}"\nmemory = "64MiB"\nboot.firmware = "shared/{name}.bin"\n'
        document += f"ha.enabled = {str(ha).lower()}\n"
        for disk, format, kind in zip(disks_after(0), ["raw", "qcow2"], ["disk", "qcow2"]):
            source = cluster.folder / "source.raw"
            source.write_bytes(disk)
            cluster.ctl("image", "import", source, "--pool", "shared", "--name", f"{name}.{format}", "--kind", kind)
            document += f'[[disks]]\nimage = "shared/{name}.{format}"\nformat = "{format}"\n'
        cluster.ctl("vm", "create", "-", "--node", node, "--start", stdin=document)
        self.advance()

    def start(self):
        """Also after its node has restarted."""
        goal = self.progress() + 2

        def writes():
            self.cluster.ctl("vm", "start", self.name, check=False)
            return self.progress() >= goal
        wait(f"{self.name} writes", writes)

    def progress(self):
        # A node to which the VM returns still has the log of its earlier stay.
        self.step = max(self.step, printed(self.cluster, self.name))
        return self.step

    def advance(self, steps=2 * COLD_EVERY):
        """By default, waits until the guest has changed a rarely written segment of each disk."""
        goal = self.progress() + steps
        wait(f"{self.name} reaches step {goal}", lambda: self.progress() >= goal)
        return self.step

    def images(self):
        return [self.cluster.folder / f"shared/{self.name}.{format}" for format in ("raw", "qcow2")]

    def begin(self, repo, *flags):
        earliest = self.progress()
        task = self.cluster.json("backup", "create", self.name, "--repo", repo, *flags, "--no-wait")["task_id"]
        self.tasks.append(task)
        return Backup(repo, task, earliest)

    def finish(self, backup):
        backup.result = json.loads(self.cluster.json("task", "wait", backup.task)["result"])
        # The guest stores a step's number before it prints it.
        backup.latest = backup.latest or self.progress() + 1
        return backup

    def back_up(self, repo, *flags):
        return self.finish(self.begin(repo, *flags))

    def failure(self, backup):
        """The task of a backup that must fail."""
        waited = self.cluster.ctl("task", "wait", backup.task, check=False)
        assert waited.returncode != 0, f"the backup succeeded: {waited.stdout}"
        return self.cluster.json("task", "show", backup.task)

    def listed(self, repo):
        return {backup["id"] for backup in self.cluster.json("backup", "list", self.name, "--repo", repo)["backups"]}

    def assert_restores(self, backup):
        """Restores a backup as a new VM, and compares its disks. Returns the step of the instant."""
        copy = f"{self.name}-{backup.id[:8]}"
        task = self.cluster.json("backup", "restore", self.name, "--repo", backup.repo, "--id", backup.id, "--as", copy)
        paths = [self.cluster.folder / image for image in json.loads(task["result"])["images"][:2]]
        step = assert_instant([read_image(path) for path in paths], backup.earliest, backup.latest)
        assert paths[0].stat().st_blocks * 512 < SIZES[0] / 2, "the restored disk is not sparse"
        self.cluster.ctl("vm", "delete", copy)
        for path in paths:
            path.unlink(missing_ok=True)
        return step


def assert_incremental(backup, parent):
    """The backup read only segments that the guest changed since its parent."""
    # The document is read each time.
    assert 0 < backup.result["read_bytes"] <= dirty_bytes(parent.earliest, backup.latest + 1) + MIB


def assert_full(backup):
    """The backup read all segments but those that the guest had emptied."""
    emptied = sum(not disk[start:start + SEGMENT].strip(b"\0")
                  for disk in disks_after(backup.earliest) for start in range(0, len(disk), SEGMENT))
    emptied += sum(len(change(step)[2]) == MIB for step in range(backup.earliest, backup.latest + 2))
    assert backup.result["full"] and backup.result["read_bytes"] >= sum(SIZES) - emptied * SEGMENT
