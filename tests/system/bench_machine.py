"""Runs a benchmark on this machine or, if it lacks what the benchmark needs, in an emulated node (tests/in-node)."""

import argparse
import os
import shlex
import subprocess
import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path

from cluster import HERE, run
from in_node import host_has

TOP, CACHE = HERE.parents[1], Path(os.environ["HOLDFAST_CACHE"])
# Set only inside a node: the file that takes the benchmark's output.
OUTPUT = os.environ.get("HOLDFAST_BENCH_OUTPUT")


def prepare_node():
    """Downloads and builds what a node boots. The benchmarks themselves have no network."""
    run(TOP / "deploy/qemu-patched")
    run(TOP / "tests/in-node", "--prepare")


def in_emulated_node(module, writable, *arguments, node=(), **variables):
    """Runs `module` with this program's arguments and `arguments`, and returns the exit status.

    `node` has defaults for the variables of tests/in-node.
    """
    kept = [f"{key}={value}" for key, value in {**os.environ, **variables}.items()
            if key.startswith("HOLDFAST_") or key in ("PATH", "PYTHONPYCACHEPREFIX")]
    command = [*kept, "unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh",
               sys.executable, "-m", module, *sys.argv[1:], *map(str, arguments)]
    queue = writable / "queue"
    queue.write_text(f"{module}\tenv\t{HERE}\t{shlex.join(command)}\n")
    settings = {"HOLDFAST_NODE_LIMIT": str(4 * 3600), "HOLDFAST_NODE_TRIES": "1", **dict(node),
                "HOLDFAST_PATCHED_QEMU": subprocess.check_output([TOP / "deploy/qemu-patched"], text=True).strip()}
    return subprocess.run([TOP / "tests/in-node", queue], stdout=sys.stderr,
                          env={**settings, **os.environ, "HOLDFAST_NODE_WRITABLE": str(writable)}).returncode


class Benchmark:
    """`tests/bench NAME`, for a benchmark that prints its results. `needs` are features that in_node.PROBES names."""

    def __init__(self, name, *needs):
        self.module = f"bench_{name}"
        self.emulated = bool(OUTPUT) or not all(map(host_has, needs))
        self.parser = argparse.ArgumentParser(prog=f"tests/bench {name}")
        self.parser.add_argument("--prepare", action="store_true", help=argparse.SUPPRESS)

    def run(self, measure, options):
        """Calls measure(options) where it can run, and returns the exit status."""
        if options.prepare:
            if self.emulated:
                prepare_node()
        elif OUTPUT:
            with open(OUTPUT, "a", buffering=1) as file, redirect_stdout(file):
                self._measure(measure, options)
        elif self.emulated:
            return self._in_node()
        else:
            self._measure(measure, options)
        return 0

    def _measure(self, measure, options):
        where = "an emulated node, so only ratios are meaningful" if self.emulated else "this machine"
        print(f"Measured on {where}. Linux {os.uname().release}, CPUs: {os.cpu_count()}", flush=True)
        measure(options)

    def _in_node(self):
        with tempfile.TemporaryDirectory(prefix="bench.", dir=CACHE) as directory:
            output = Path(directory, "output")
            output.touch()
            print(f"Running in an emulated node. Until it ends, the output is in {output}", file=sys.stderr)
            try:
                return in_emulated_node(self.module, output.parent, HOLDFAST_BENCH_OUTPUT=output)
            finally:
                print(output.read_text(), end="")
