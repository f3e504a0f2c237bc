"""Backups of a running VM, beside plain restic on the same image. Run it with `tests/bench backup`."""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from bench_machine import Benchmark
from cluster import PROGRAMS, Cluster, descendants, wait
from repositories import Repository
from writer import KIB, MIB, SECTOR, import_firmware, printed

FIRST_AIM, INCREMENTAL_AIM = 1.1, 0.1
VM = "bench"


class Cost(NamedTuple):
    """Of one backup. All but the time are in bytes."""

    seconds: float
    read: int
    stored: int
    memory: int


def resident_bytes(pids):
    total = 0
    for pid in pids:
        with suppress(OSError):
            total += int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return total


def timed(command, environment, processes, sample_s):
    """Seconds, the largest growth of the resident memory of processes(the command's PID), and the output."""
    os.sync()
    idle, peak, ended = resident_bytes(processes(None)), [0], threading.Event()
    began = time.perf_counter()
    process = subprocess.Popen(list(map(str, command)), env=environment, stdout=subprocess.PIPE)

    def sample():
        while not ended.wait(sample_s):
            peak[0] = max(peak[0], resident_bytes(processes(process.pid)) - idle)
    sampler = threading.Thread(target=sample)
    sampler.start()
    output, _ = process.communicate()
    seconds = time.perf_counter() - began
    ended.set()
    sampler.join()
    assert process.returncode == 0, command
    return seconds, peak[0], output


def stored_bytes(repository):
    return sum(path.stat().st_size for path in repository.data.rglob("*") if path.is_file())


def plain_backup(repository, image, sample_s):
    before = stored_bytes(repository)
    seconds, memory, output = timed(["restic", "backup", "--quiet", "--json", image], repository.restic_environment(),
                                    lambda pid: [pid] if pid else [], sample_s)
    summary = json.loads(output.splitlines()[-1])
    assert not summary["files_unmodified"], "restic skipped the image as unchanged"
    return Cost(seconds, summary["total_bytes_processed"], stored_bytes(repository) - before, memory)


def holdfast_backup(repository, node, sample_s):
    before = stored_bytes(repository)
    seconds, memory, task = timed(
        [PROGRAMS / "clusterctl", "backup", "create", VM, "--repo", repository.name, "-o", "json"],
        node.environment(), lambda _: descendants(node.pid), sample_s)
    read = json.loads(json.loads(task)["result"])["read_bytes"]
    return Cost(seconds, read, stored_bytes(repository) - before, memory)


def create_vm(cluster, size, filled, extent, extents):
    """The disk begins with `filled` random bytes, and each boot changes `extents` evenly spaced pieces of them."""
    image = cluster.folder / f"shared/{VM}.raw"
    with open(image, "wb") as file:
        for _ in range(filled // MIB):
            file.write(os.urandom(MIB))
        file.seek(0)
        file.write(bytes(SECTOR))
        file.truncate(size)
    stride = filled // extents // extent * extent
    import_firmware(cluster, VM, EXTENTS=extents, EXTENT=extent // SECTOR, STRIDE=stride // SECTOR)
    cluster.ctl("vm", "create", "-", "--start", stdin=(
        f'name = "{VM}"\nmemory = "64MiB"\nboot.firmware = "shared/{VM}.bin"\n'
        f'disks = [{{ image = "shared/{VM}.raw" }}]\n'))
    return image


def compare(cluster, image, options):
    """Yields the costs of Holdfast and of plain restic: for the first backup, and then for each round."""
    plain = Repository(cluster, "plain")
    plain.restic("init")
    with Repository(cluster, "holdfast") as ours:
        for boot in range(1, options.rounds + 2):
            if boot > 1:
                cluster.ctl("vm", "reset", VM)
            wait("the guest has changed its disk", lambda: printed(cluster, VM) == boot, limit=600)
            theirs = plain_backup(plain, image, options.sample_s)
            yield holdfast_backup(ours, cluster.nodes[0], options.sample_s), theirs


def show(title, pairs, aim):
    """Prints the medians."""
    ours, theirs = (Cost(*map(statistics.median, zip(*side))) for side in zip(*pairs))
    print(f"\n{title:28}{'HOLDFAST':>10}{'RESTIC':>10}{'RATIO':>8}")
    verdict = f"  (aim: {aim}: {'met' if ours.seconds <= aim * theirs.seconds else 'MISSED'})"
    rows = [("time, s", 1, verdict), ("read, MiB", MIB, ""), ("stored, MiB", MIB, ""), ("memory, MiB", MIB, "")]
    for (name, unit, note), mine, its in zip(rows, ours, theirs):
        ratio = f"{mine / its:8.3f}" if its else ""
        print(f"{name:28}{mine / unit:10.1f}{its / unit:10.1f}{ratio}{note}", flush=True)


def measure(options):
    filled, extent = options.data * MIB, options.extent * KIB
    extents = -(-filled // (100 * extent))
    print(subprocess.check_output(["restic", "version"], text=True), end="")
    print(f"A disk of {options.size} MiB with {options.data} MiB of data. Each round changes "
          f"{extents * extent / MIB:.1f} MiB, in {extents} pieces of {options.extent} KiB.", flush=True)
    with tempfile.TemporaryDirectory(prefix="hf-") as folder, Cluster(folder, machines=True) as cluster:
        pairs = compare(cluster, create_vm(cluster, options.size * MIB, filled, extent, extents), options)
        show("FIRST BACKUP", [next(pairs)], FIRST_AIM)
        show(f"1 % CHANGED, MEDIAN OF {options.rounds}", list(pairs), INCREMENTAL_AIM)


def main():
    benchmark = Benchmark("backup", "kvm", "fuse")
    parser = benchmark.parser
    parser.add_argument("--size", type=int, default=1536 if benchmark.emulated else 8192,
                        help="of the disk, in MiB (default here: %(default)s)")
    parser.add_argument("--data", type=int, help="on the disk, in MiB (default: a third of it)")
    parser.add_argument("--extent", type=int, default=64, choices=[64, 256, 1024, 4096],
                        help="of each changed piece, in KiB (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="of changes (default: %(default)s)")
    # On an emulated CPU, frequent samples of the memory would slow the backup.
    parser.set_defaults(sample_s=1 if benchmark.emulated else 0.05)
    options = parser.parse_args()
    if options.data is None:
        options.data = options.size // 3
    if not 16 <= options.data <= options.size < 1 << 21 or options.rounds < 1:
        parser.error("the data must be 16 MiB to --size, --size below 2 TiB, and --rounds at least 1")
    return benchmark.run(measure, options)


if __name__ == "__main__":
    sys.exit(main())
