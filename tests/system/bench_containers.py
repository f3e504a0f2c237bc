"""Containers beside Debian's LXC in one node. Run it with `tests/bench containers`."""

import argparse
import io
import json
import os
import shlex
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from bench_machine import CACHE, TOP, in_emulated_node, prepare_node
from bench_subjects import BRIDGE, HOST, LONG, UNITS, Cloud, Holdfast, Lxc, boot, output
from cluster import PROGRAMS, Cluster, run, wait
from guests import kernel
from in_node import host_has
from oci import file, symlink

PREPARED = CACHE / "images/bench-containers"
PARTS = ("start", "memory", "files", "network", "many", "cloud")
MEMORY_AIM_MIB, CLOUD_AIM = 64, 0.25


def is_native():
    return host_has("kvm") and host_has("virtualization")


def prepare(options):
    """Whatever needs the network."""
    PREPARED.mkdir(parents=True, exist_ok=True)
    run(TOP / "deploy/guest/containers", CACHE / "images/guest", PROGRAMS)
    run("zstd", "-qdf", output(TOP / "tests/containers/debian", "system").strip(), "-o", PREPARED / "root.tar")
    units = "./etc/systemd/system"
    with tarfile.open(PREPARED / "root.tar", "a") as archive:
        for info, data in [*(file(f"{units}/{name}", text, mode=0o644) for name, text in UNITS.items()),
                           symlink(f"{units}/multi-user.target.wants/answer.socket", "../answer.socket")]:
            archive.addfile(info, io.BytesIO(data))
    if "cloud" in options.parts:
        run(TOP / "deploy/guest/cloud", PREPARED / "cloud.raw")
    if not is_native():
        prepare_node()


def cold_start(subjects):
    for subject in subjects:
        subject.stop()
        subject.evict()
    return boot(subjects)


def idle_mib(subjects, options):
    for subject in subjects:
        subject.sh("systemctl is-system-running --wait || true")
    time.sleep(options.idle)
    return sum(subject.memory_bytes() for subject in subjects) / len(subjects) / (1 << 20)


def timed(subject, script):
    """By the container's clock, so that the way into it does not count."""
    printed = subject.sh(f"sync; date +%s.%N; {script}; date +%s.%N").split()
    return float(printed[-1]) - float(printed[0])


def file_speeds(subject, mib):
    write = timed(subject, f"dd if=/dev/zero of=/large bs=1M count={mib} conv=fsync status=none")
    read = timed(subject, "dd if=/large of=/dev/null bs=1M iflag=direct status=none")
    small = timed(subject, "mkdir /small; head -c 8000K /dev/zero | split -a 4 -b 4K - /small/; sync -f /small")
    subject.sh("rm -r /large /small")
    return mib / write, mib / read, 2000 / small


def megabits(subject, seconds, *flags):
    node = subject.namespace
    with subprocess.Popen(node.command("iperf3", "--server", "--one-off"), stdout=subprocess.DEVNULL) as server:
        try:
            wait("iperf3 listens", lambda: node.run("ss", "-Hltn", "sport = 5201"))
            report = json.loads(subject.sh(shlex.join(["iperf3", "--json", "-c", HOST, "-t", str(seconds), *flags])))
        finally:
            server.terminate()
    return report["end"]["sum_received"]["bits_per_second"] / 1e6


class Report:
    def __init__(self, rounds, path):
        self.rounds, self.path = rounds, path
        self.rows = json.loads(path.read_text()) if path.exists() else []

    def compare(self, names, measure, ours, theirs, rounds=None):
        """`measure` returns one figure for each name. The two subjects take turns."""
        taken = [(measure(ours), measure(theirs)) for _ in range(rounds or self.rounds)]
        other = type(theirs[0] if isinstance(theirs, list) else theirs).__name__.lower()
        for place, name in enumerate(names):
            mine, its = (statistics.median(pair[side][place] for pair in taken) for side in (0, 1))
            self.rows.append({"figure": name, "holdfast": mine, "other": its, "beside": other, "ratio": mine / its})
        # A later part may fail.
        self.path.write_text(json.dumps(self.rows))


def measure(cluster, options, cleanup):
    def kept(subject):
        cleanup.callback(subject.remove)
        return subject

    kernel(cluster.nodes[0]).ip(f"link add {BRIDGE} up address 02:00:00:99:00:fe type bridge",
                                f"address add {HOST}/24 dev {BRIDGE}",
                                # ARP's usual second between two tries would be the resolution of each start time.
                                f"ntable change name arp_cache dev {BRIDGE} retrans 50")
    cluster.ctl("network", "create", "bench", "--bridge", BRIDGE)
    ours, theirs = kept(Holdfast(cluster, 1)), kept(Lxc(cluster, 1))
    report, parts = Report(options.rounds, options.rows), options.parts
    # A first boot makes keys and identifiers, and is not measured.
    for subject in (theirs, ours):
        boot([subject.create(PREPARED / "root.tar")])

    def alone(subject):
        """Nothing else may use the CPU."""
        for other in everything:
            other.stop()
        return cold_start([subject])
    everything = [ours, theirs]

    if "start" in parts:
        report.compare(["first_answer_s"], lambda it: [alone(it)], ours, theirs)
    if "cloud" in parts:
        everything.append(kept(Cloud(cluster, 1)).create(PREPARED / "cloud.raw"))
        report.compare(["first_answer_s"], lambda it: [alone(it)], ours, everything[-1])
    if {"memory", "files", "network"} & set(parts):
        alone(ours)
        cold_start([theirs])
    if "memory" in parts:
        report.compare(["idle_memory_mib"], lambda it: [idle_mib([it], options)], ours, theirs, rounds=1)
    if "files" in parts:
        report.compare(["write_mib_per_s", "read_mib_per_s", "small_files_per_s"],
                       lambda it: file_speeds(it, options.size), ours, theirs)
    if "network" in parts:
        report.compare(["send_mbit_per_s", "receive_mbit_per_s"],
                       lambda it: [megabits(it, options.seconds), megabits(it, options.seconds, "-R")], ours, theirs)
    if "many" in parts:
        for subject in everything:
            subject.stop()

        def together(group):
            boot(group)
            figures = [cold_start(group), idle_mib(group, options)]
            for subject in group:
                subject.stop()
            return figures
        groups = [[first, *(kept(type(first)(cluster, number)).copy(first) for number in range(2, options.count + 1))]
                  for first in (ours, theirs)]
        report.compare([f"all_of_{options.count}_answer_s", f"memory_each_of_{options.count}_mib"], together, *groups,
                       rounds=1)


def with_aim(row):
    if "memory" in row["figure"]:
        more_mib = row["holdfast"] - row["other"]
        return {**row, "aim": f"at most {MEMORY_AIM_MIB} MiB more", "met": more_mib <= MEMORY_AIM_MIB}
    if row["beside"] == "cloud":
        return {**row, "aim": f"a ratio of at most {CLOUD_AIM}", "met": row["ratio"] <= CLOUD_AIM}
    return row


def show(rows, options):
    machine = {"emulated": not is_native(), "cpus": os.cpu_count() if is_native() else
               int(os.environ.get("HOLDFAST_NODE_CPUS", 1)), "lxc": output("lxc-start", "--version").strip()}
    if options.output == "json":
        print(json.dumps({**machine, "figures": rows}, indent=2))
        return
    print(f"LXC {machine['lxc']}, {machine['cpus']} {'emulated ' * machine['emulated']}CPUs")
    print(f"{'FIGURE':24}{'HOLDFAST':>10}{'OTHER':>10}  {'BESIDE':7}{'RATIO':>6}")
    for row in rows:
        aim = f"  (aim: {row['aim']}: {'met' if row['met'] else 'MISSED'})" if "aim" in row else ""
        print("{figure:24}{holdfast:10.2f}{other:10.2f}  {beside:7}{ratio:6.2f}".format(**row) + aim)


def parse():
    parser = argparse.ArgumentParser(prog="tests/bench containers")
    parser.add_argument("--parts", type=lambda text: text.split(","), default=PARTS, help=f"some of {','.join(PARTS)}")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--count", type=int, default=10, help="of the containers that start at once")
    parser.add_argument("--size", type=int, default=128, help="of the large file, in MiB")
    parser.add_argument("--seconds", type=int, default=5, help="of each run of iperf3")
    parser.add_argument("--idle", type=int, default=30, help="seconds between a boot and the measurement of memory")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--prepare", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--rows", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not set(options.parts) <= set(PARTS):
        parser.error(f"--parts takes some of {','.join(PARTS)}")
    if not (options.rounds >= 1 and 2 <= options.count <= 50 and 1 <= options.size <= 512
            and 1 <= options.seconds <= 60 and 0 <= options.idle <= LONG):
        parser.error(f"the limits are --rounds 1 or more, --count 2 to 50, --size 1 to 512, --seconds 1 to 60, "
                     f"--idle 0 to {LONG}")
    return options


def measure_here(options):
    with tempfile.TemporaryDirectory(prefix="hf-") as folder, Cluster(folder, machines=True) as cluster:
        with ExitStack() as cleanup:
            measure(cluster, options, cleanup)


def measure_in_nodes(options):
    """`many` gets a node of its own. By the real clock, its guests share one CPU so slowly that systemd gives up."""
    crowded = {"HOLDFAST_NODE_CLOCK": "instructions", "HOLDFAST_NODE_MEMORY": str(2048 + 320 * options.count)}
    for parts, node in (set(options.parts) - {"many"}, {}), (set(options.parts) & {"many"}, crowded):
        arguments = "--rows", options.rows, "--parts", ",".join(parts)
        if parts and (status := in_emulated_node("bench_containers", options.rows.parent, *arguments, node=node)):
            return status
    return 0


def main():
    options = parse()
    if options.prepare:
        return prepare(options)
    if options.rows:
        return measure_here(options)
    with tempfile.TemporaryDirectory(prefix="bench.", dir=CACHE) as directory:
        options.rows = Path(directory, "rows")
        try:
            return measure_here(options) if is_native() else measure_in_nodes(options)
        finally:
            if options.rows.exists():
                show([with_aim(row) for row in json.loads(options.rows.read_text())], options)


if __name__ == "__main__":
    sys.exit(main())
