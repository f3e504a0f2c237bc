"""An idle node with many running VMs, beside QEMU with the same guests. Run it with `tests/bench node`."""

import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from bench_machine import Benchmark
from cluster import Cluster, descendants, wait

MEMORY_MIB = DISK_MIB = 64
# Seconds between the last start and a measurement, and the longest of the measurements that serve for comparison.
SETTLE_S, COMPARISON_S = 20, 60
# The guest prints READY and halts for ever, so every wake-up is the host's own doing.
# At the reset vector: mov $0x3f8, %dx; mov $'~', %al; out; mov $'\n', %al; out; cli; 1: hlt; jmp 1b
READY = "~"
FIRMWARE = bytes(0xfff0) + bytes.fromhex("baf803 b07e ee b00a ee fa f4 ebfd").ljust(16, b"\0")


class Counters(NamedTuple):
    """Of one process. CPU time and writes include its ended threads and children."""

    cpu_s: float
    written_bytes: int
    sleeps_by_thread: dict


class Cost(NamedTuple):
    cpu_percent: float
    memory_mib: float
    wakeups_per_s: float
    written_mb_per_hour: float


def field(path, name):
    return int(re.search(rf"(?m)^{name}:\s+(\d+)", Path(path).read_text())[1])


def counters(pid):
    sleeps = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):
            sleeps[thread.name] = field(thread / "status", "voluntary_ctxt_switches")
    # The clock of clock_getcpuclockid(3). The ticks in `stat` are too coarse for an idle process.
    own_s = time.clock_gettime(~pid << 3 | 2)
    children_ticks = sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]))
    return Counters(own_s + children_ticks / os.sysconf("SC_CLK_TCK"), field(f"/proc/{pid}/io", "write_bytes"), sleeps)


def cost(pid, before, after, seconds):
    wakeups = sum(count - before.sleeps_by_thread.get(thread, 0) for thread, count in after.sleeps_by_thread.items())
    memory_kib = field(f"/proc/{pid}/smaps_rollup", "Pss") + field(f"/proc/{pid}/status", "VmPTE")
    return Cost((after.cpu_s - before.cpu_s) / seconds * 100, memory_kib / 1024, wakeups / seconds,
                (after.written_bytes - before.written_bytes) / seconds * 3600 / 1e6)


def idle(pids, seconds):
    """The cost of each process. One that ends meanwhile fails the benchmark."""
    time.sleep(SETTLE_S)
    # A write to a page that is already dirty would not count.
    os.sync()
    began, before = time.monotonic(), [counters(pid) for pid in pids]
    time.sleep(seconds)
    seconds, after = time.monotonic() - began, [counters(pid) for pid in pids]
    return [cost(*process, seconds) for process in zip(pids, before, after)]


def combined(costs, how=sum):
    return Cost(*map(how, zip(*costs)))


def vm_processes(node):
    found = []
    for pid in descendants(node.pid):
        with suppress(OSError):
            if Path(f"/proc/{pid}/cmdline").read_text().partition("\0")[0].endswith("/holdfast-vm"):
                found.append(pid)
    return found


def start_vms(cluster, firmware, count):
    # The guests touch none of their memory, and an emulated node has only 3 GiB.
    cluster.ctl("config", "set", "cluster", "memory.overcommit=400")
    cluster.ctl("image", "import", firmware, "--pool", "shared", "--kind", "firmware")
    for name in map("vm{}".format, range(count)):
        cluster.ctl("vm", "create", "-", "--start", stdin=(
            f'name = "{name}"\ncpus = 1\nmemory = "{MEMORY_MIB}MiB"\nboot.firmware = "shared/{firmware.name}"\n'
            f'disks = [{{ image = "shared/{name}.raw", size = "{DISK_MIB}MiB" }}]\nnics = [{{ network = "lan" }}]\n'))
        wait(f"the guest of {name} runs", lambda: READY in cluster.ctl("vm", "log", name, check=False).stdout)


def start_qemu(firmware, number, cleanup):
    disk, console = (firmware.with_name(f"qemu{number}.{suffix}") for suffix in ("raw", "log"))
    console.touch()
    with open(disk, "wb") as file:
        file.truncate(DISK_MIB << 20)
    # QEMU's PIT ticks from the reset on, whereas Holdfast's waits for the guest to program it.
    process = cleanup.enter_context(subprocess.Popen([
        "qemu-system-x86_64", "-M", "microvm,pit=off", "-accel", "kvm", "-cpu", "host", "-nodefaults",
        "-no-user-config", "-display", "none", "-m", str(MEMORY_MIB), "-bios", firmware, "-serial", f"file:{console}",
        "-drive", f"id=disk,file={disk},format=raw,if=none", "-device", "virtio-blk-device,drive=disk",
        "-netdev", "tap,id=nic,script=no,downscript=no", "-device", "virtio-net-device,netdev=nic",
    ], stdin=subprocess.DEVNULL))
    cleanup.callback(process.kill)

    def runs():
        assert process.poll() is None, "QEMU has ended"
        return READY in console.read_text()
    wait(f"the guest of QEMU {number} runs", runs)
    return process.pid


def show(name, figures):
    print(f"{name:28}", *("-".rjust(16) if figure is None else f"{figure:16.4f}" for figure in figures), flush=True)


def measure_holdfast(cluster, firmware, options):
    """Shows the agent's costs, and returns the mean of the VM processes."""
    node = cluster.nodes[0]
    agent = descendants(node.pid)[0]
    show("agent, no VMs", *idle([agent], min(options.seconds, COMPARISON_S)))
    start_vms(cluster, firmware, options.vms)
    pids = vm_processes(node)
    assert len(pids) == options.vms, f"{options.vms} VMs have {len(pids)} processes"
    own, *vms = idle([agent, *pids], options.seconds)
    mean = combined(vms, statistics.fmean)
    show(f"agent, {options.vms} VMs", own)
    show("agent and VM processes", combined([own, *vms]))
    show("a VM process, maximum", combined(vms, max))
    show("a VM process, mean", mean)
    return mean


def measure(options):
    print(subprocess.check_output(["qemu-system-x86_64", "--version"], text=True).splitlines()[0])
    print(f"{'':28}", *(f"{title:>16}" for title in ("% OF A CORE", "MEMORY, MiB", "WAKE-UPS/s", "WRITTEN, MB/h")))
    with tempfile.TemporaryDirectory(prefix="hf-") as folder:
        firmware = Path(folder, "halts.bin")
        firmware.write_bytes(FIRMWARE)
        with Cluster(folder, machines=True) as cluster:
            ours = measure_holdfast(cluster, firmware, options)
        with ExitStack() as cleanup:
            pids = [start_qemu(firmware, number, cleanup) for number in range(options.vms)]
            theirs = combined(idle(pids, min(options.seconds, COMPARISON_S)), statistics.fmean)
    show("a QEMU process, mean", theirs)
    show("ratio of the means", [mine / its if its else None for mine, its in zip(ours, theirs)])


def main():
    benchmark = Benchmark("node", "kvm")
    parser = benchmark.parser
    parser.add_argument("--vms", type=int, default=50, help="that run (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=300, help="of idling with them (default: %(default)s)")
    options = parser.parse_args()
    if not (1 <= options.vms <= 1000 and 1 <= options.seconds <= 7200):
        parser.error("the limits are --vms 1 to 1000, and --seconds 1 to 7200")
    return benchmark.run(measure, options)


if __name__ == "__main__":
    sys.exit(main())
