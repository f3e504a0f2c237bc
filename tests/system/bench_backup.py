"""Backups of a running VM, beside plain restic on the same image. Run it with `tests/bench backup`."""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path

from cluster import PROGRAMS, Cluster, descendants, wait
from repositories import Repository
from writer import KIB, MIB, SECTOR, import_firmware, printed

REQUIRED, AIM = 0.1, 1.1


def resident_bytes(pids):
    total = 0
    for pid in pids:
        with suppress(OSError):
            total += int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return total


def measure(command, environment, processes):
    """Seconds, the largest growth of the resident memory of processes(the command's PID), and the output."""
    os.sync()
    idle, peak, ended = resident_bytes(processes(None)), [0], threading.Event()
    began = time.perf_counter()
    process = subprocess.Popen(list(map(str, command)), env=environment, stdout=subprocess.PIPE)

    def sample():
        while not ended.wait(0.05):
            peak[0] = max(peak[0], resident_bytes(processes(process.pid)) - idle)
    sampler = threading.Thread(target=sample)
    sampler.start()
    output, _ = process.communicate()
    seconds = time.perf_counter() - began
    ended.set()
    sampler.join()
    assert process.returncode == 0, command
    return seconds, peak[0], output


def create_vm(cluster, name, size, filled, extent):
    """The disk begins with `filled` random bytes, and each boot changes a hundredth of the disk within them."""
    image = cluster.folder / f"shared/{name}.raw"
    with open(image, "wb") as file:
        for _ in range(filled // MIB):
            file.write(os.urandom(MIB))
        file.seek(0)
        file.write(bytes(SECTOR))
        file.truncate(size)
    extents = -(-size // (100 * extent))
    stride = filled // extents // extent * extent
    import_firmware(cluster, name, EXTENTS=extents, EXTENT=extent // SECTOR, STRIDE=stride // SECTOR)
    cluster.ctl("vm", "create", "-", "--start", stdin=(
        f'name = "{name}"\nmemory = "64MiB"\nboot.firmware = "shared/{name}.bin"\n'
        f'disks = [{{ image = "shared/{name}.raw" }}]\n'))
    return image


def compare(cluster, size, filled, extent, rounds):
    """Returns a row for the first backups, and one for the medians of the later ones."""
    name, node, results = f"vm{size // MIB}", cluster.nodes[0], []
    image = create_vm(cluster, name, size, filled, extent)
    plain = Repository(cluster, f"plain-{name}")
    plain.restic("init")
    with Repository(cluster, name) as ours:
        for boot in range(1, rounds + 2):
            if boot > 1:
                cluster.ctl("vm", "reset", name)
            wait("the guest has changed its disk", lambda: printed(cluster, name) == boot, limit=600)
            theirs = measure(["restic", "backup", "--quiet", image], plain.restic_environment(),
                             lambda pid: [pid] if pid else [])
            seconds, memory, task = measure(
                [PROGRAMS / "clusterctl", "backup", "create", name, "--repo", name,
                 "-o", "json"], node.environment(), lambda _: descendants(node.pid))
            read = json.loads(json.loads(task)["result"])["read_bytes"]
            results.append([seconds, theirs[0], memory, theirs[1], read])
    cluster.ctl("vm", "stop", name)
    for repository in (plain, ours):
        shutil.rmtree(repository.folder)
    image.unlink()
    return results[0], [statistics.median(column) for column in zip(*results[1:])]


def main():
    parser = argparse.ArgumentParser(prog="tests/bench backup")
    parser.add_argument("--size", type=int, default=8192,
                        help="of the smaller disk, in MiB; the other is ten times as large")
    parser.add_argument("--data", type=int, help="on each disk, in MiB; by default the smaller disk is full")
    parser.add_argument("--extent", type=int, default=4096, choices=[64, 256, 1024, 4096],
                        help="of each change, in KiB")
    parser.add_argument("--rounds", type=int, default=3, help="of changes; the larger disk has a third as many")
    options = parser.parse_args()
    if options.size < 64 or options.rounds < 1:
        parser.error("--size must be at least 64, and --rounds at least 1")
    data = options.size if options.data is None else options.data
    least = options.size // 10 + 5
    if not least <= data <= options.size:
        parser.error(f"--data must be {least} to {options.size} MiB, so that it can hold 1 % of the larger disk")
    print(subprocess.check_output(["restic", "version"], text=True))
    print(f"{'time':>42}{'memory':>39}")
    print("     disk  backup        Holdfast    restic  ratio  target       Holdfast    restic  Holdfast read")
    missed = False
    with tempfile.TemporaryDirectory(prefix="hf-") as folder, Cluster(folder, machines=True) as cluster:
        for size, rounds in [(options.size, options.rounds), (10 * options.size, max(1, options.rounds // 3))]:
            rows = compare(cluster, size * MIB, data * MIB, options.extent * KIB, rounds)
            for label, target, row in zip(["first", "1 % changed"], [AIM, REQUIRED], rows):
                ratio = row[0] / row[1]
                # The larger disk shows how time and memory grow.
                missed |= target == REQUIRED and size == options.size and ratio > target
                print(f"{size:5} MiB  {label:12} {row[0]:7.2f} s {row[1]:7.2f} s {ratio:6.3f}  {target} "
                      f"{'met' if ratio <= target else 'MISSED':7} {row[2] / MIB:6.0f} MiB {row[3] / MIB:5.0f} MiB "
                      f"{row[4] / MIB:10.0f} MiB", flush=True)
    sys.exit(missed)


if __name__ == "__main__":
    main()
