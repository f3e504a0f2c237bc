"""Watches from outside the product: the guests' acknowledged writes, the nodes' boots, and stalls."""

import os
import select
import subprocess
import threading
from collections import defaultdict, deque
from contextlib import suppress
from pathlib import Path

import clock
from checks import STALL_S, Ack, End, Stall, is_starved
from lab import NODES, TOP

# It has a real-time priority and starts no program, so it is late only if the node's CPU stands still.
# It ends when its input does.
TICKER = """read -r boot </proc/sys/kernel/random/boot_id
while read -r up _ </proc/uptime; echo $boot $up; read -t 0.5; [ $? -gt 128 ]; do :; done"""
# The connection to a node that was reset stays open.
SILENCE_S = 45


def waited_seconds(pid):
    """How long each thread of a process has been ready to run without a CPU."""
    waited = {}
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                waited[thread.name] = int((thread / "schedstat").read_text().split()[1]) / 1e9 / clock.factor
    return waited


class Monitor:
    """Runs from `with` to the end of the block."""

    def __init__(self, lab):
        self.lab, self.began, self.resets, self.stalls = lab, clock.now(), [], []
        # Each node's boot ID, and when it was last seen.
        self.seen = {}
        self._acks, self._lock, self._ended = defaultdict(list), threading.Lock(), threading.Event()
        self._threads = [threading.Thread(target=self._follow, args=[node], daemon=True) for node in NODES]
        self._threads.append(threading.Thread(target=self._watch_host, daemon=True))

    def __enter__(self):
        self._log = open(self.lab.directory / "switch/acknowledged.log", "rb")
        # Earlier lines may be about other disks.
        self._log.readlines()
        self._rest = b""
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._ended.set()
        for thread in self._threads:
            thread.join(SILENCE_S)
        self._log.close()

    def acks(self, guest):
        with self._lock:
            *lines, self._rest = (self._rest + self._log.read()).split(b"\n")
            for at_us, node, host, boot, number in (line.decode().split() for line in lines):
                at = clock.of_host(int(at_us) / 1e6)
                self._acks[int(host)].append(Ack(at, f"node{node}", int(boot, 16), int(number)))
            return list(self._acks[guest.host])

    def writes_since(self, guest, since):
        return any(ack.at > since for ack in self.acks(guest)[-1:])

    def sees_all_since(self, since):
        return all(node in self.seen and self.seen[node][1] > since for node in NODES)

    def _stall(self, node, seconds, how):
        now = clock.now()
        self.stalls.append(Stall(node, now - seconds, now, how))
        self.lab.note(f"stall of {node} for {seconds:.1f} s: {how}")

    def _follow(self, node):
        command = [TOP / "deploy/lab", "--dir", self.lab.directory, "ssh", node,
                   "chrt", "-f", "50", "bash", "-c", TICKER]
        while not self._ended.wait(2):
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                  stderr=subprocess.DEVNULL) as ticker:
                try:
                    self._read_ticks(node, ticker.stdout.fileno())
                finally:
                    ticker.kill()

    def _read_ticks(self, node, pipe):
        rest, before, limit = b"", None, SILENCE_S * clock.factor
        while not self._ended.is_set() and select.select([pipe], [], [], limit)[0] and (new := os.read(pipe, 4096)):
            *lines, rest = (rest + new).split(b"\n")
            for boot, uptime in (line.decode().split() for line in lines):
                last_boot, last_at = self.seen.get(node, (boot, 0))
                if boot != last_boot:
                    self.resets.append(End(last_at, node, None))
                self.seen[node] = boot, clock.now()
                if before and (late := float(uptime) - before - 0.5) >= STALL_S:
                    self._stall(node, late, "its emulated CPU was paused")
                before = float(uptime)

    def _watch_host(self):
        samples = deque(maxlen=2 * STALL_S + 1)
        while not self._ended.wait(0.5 * clock.factor):
            now, waited = clock.monotonic(), {node: {} for node in NODES}
            with suppress(OSError, ValueError):
                for node, machine in zip(NODES, self.lab.state()["nodes"]):
                    waited[node] = waited_seconds(machine["process"]["pid"]) if machine["process"] else {}
            for node in NODES if len(samples) == samples.maxlen else ():
                if (late := now - samples[-1][0] - 0.5) >= STALL_S:
                    self._stall(node, late, "the host was paused")
                elif is_starved(now - samples[1][0], samples[1][1][node], waited[node]):
                    self._stall(node, now - samples[1][0], "its QEMU waited for a CPU")
            samples.append((now, waited))
