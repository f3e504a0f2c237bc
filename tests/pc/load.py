"""A live migration while the guest's `pc-load` keeps devices busy and checks their results."""

import re
import struct
from collections import namedtuple
from contextlib import suppress

from lab import wait

# More than the blocks of a disk load, so that it verifies each of them again.
DISK_STEPS, STEPS = 30, 3
Status = namedtuple("Status", "state steps reason")


def patterned_disc(lab, name):
    """An image for the load `disc`."""
    return lab.new_image(name, 1, struct.pack("<131072Q", *range(0, 1 << 20, 8)))


class Loads:
    """Starts the loads, given by name. One that fails or hangs does not disturb the others: `check` reports it."""

    def __init__(self, guest, loads):
        self.guest = guest
        self.wanted = {name: DISK_STEPS if load.startswith("disk") else STEPS for name, load in loads.items()}
        guest.sh("rm -f /tmp/stop /tmp/*.load")
        for name, load in loads.items():
            guest.sh(f"pc-load {name} {load}")
        self.before = self._until(lambda name, now: now.steps >= STEPS)

    def _status(self):
        lines = re.findall(r"/tmp/(\w+)\.load:(\w+) (\d+)(.*)", self.guest.sh("grep -H . /tmp/*.load | tr -s ' '"))
        return {name: Status(state, int(steps), reason.strip()) for name, state, steps, reason in lines}

    def _until(self, holds):
        with suppress(AssertionError):
            wait("", lambda: all(now.state == "failed" or holds(name, now) for name, now in self._status().items()),
                 pause=1)
        return self._status()

    def finish(self):
        """Call it after the migration."""
        self.guest.assert_same_boot()
        self.after, self.clock = self._status(), self.guest.clock()
        self._until(lambda name, now: now.steps >= self.after[name].steps + self.wanted[name])
        self.guest.sh(": >/tmp/stop")
        self.final = self._until(lambda name, now: now.state == "stopped")

    def check(self, name):
        before, after, final = self.before[name], self.after[name], self.final[name]
        assert before.state == "running" and before.steps >= STEPS, f"before the migration: {before}"
        assert final.state == "stopped" and final.steps >= after.steps + self.wanted[name], f"{after}, then {final}"
        return final.steps


def check_written(image):
    """The image has the blocks of a disk load, each whole and at its place."""
    data = image.read_bytes()
    for offset in range(0, 24 << 15, 1 << 15):
        words = struct.unpack_from("<4096Q", data, offset)
        first = words[0] >> 32 << 32 | offset
        assert first >> 32 and words == tuple(range(first, first + (1 << 15), 8)), f"the block at {offset} is wrong"
