"""A cluster whose first agent kills itself at a chosen point of an operation, and the state to compare afterwards."""

import hashlib
import json
import re
import subprocess
from contextlib import suppress

from cluster import LIMIT, PROGRAMS, Cluster, wait

# Keys that change without an operation, the history of tasks and backups, and the cache of a backup.
UNRELATED = ("status/tasks/", "status/ha/", "status/nodes/", "status/notified", "status/verification",
             "status/history-age", "status/firewall/changed", "status/last-backups/", "status/disk-versions/",
             "status/image-locks/")
# Fields of records that only count or describe changes.
HISTORY = re.compile(r"unix_ms$|revision$|^(generation|events|message)$")
RANDOM = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|(?<=-r)[0-9a-f]{6}\b|(?<=-)[0-9a-f]{8,32}\b")


def timeless(fields):
    return {key: value for key, value in fields.items() if not HISTORY.search(key)}


def without_ids(state):
    """What two runs of an operation have in common."""
    return sorted(RANDOM.sub("ID", line) for line in state)


class CrashCluster(Cluster):
    """Each node has its own directory for the pool `local`."""

    def __init__(self, folder, count=1):
        super().__init__(folder, count, 'web_listen = "off"')
        self.victim, self.trigger, self.hit = self.nodes[0], self.folder / "crash", self.folder / "crash.hit"
        (self.folder / "local").mkdir()
        self.pools = [self.folder / "shared"]
        for node in self.nodes:
            self.pools.append(node.folder / "local")
            self.pools[-1].mkdir()
            node.wrapper = ["unshare", "--mount", "sh", "-ec", 'mount --bind "$1" "$2"; shift 2; exec "$@"', "sh",
                            self.pools[-1], self.folder / "local"]
        self.victim.wrapper += ["env", f"HOLDFAST_CRASH_FILE={self.trigger}"]

    def _form(self):
        super()._form()
        self.ctl("storage", "create", "local", "--kind", "local-dir", "--path", self.folder / "local")

    def run(self, line, **more):
        return self.ctl(*line.split(), **more)

    def spawn(self, line):
        return subprocess.Popen(
            [PROGRAMS / "clusterctl", *line.split()], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE, text=True, env=self.victim.environment(), cwd=self.victim.folder)

    def keys(self):
        return {file["key"]: file.get("value", "") for file in self.json("config", "ls", "--all")}

    def state(self):
        """One line for each key, and for each file in a pool, also a hidden one."""
        lines = []
        for key, value in self.keys().items():
            with suppress(ValueError):
                value = json.loads(value, object_hook=timeless)
            if not key.startswith(UNRELATED):
                lines.append(f"{key} = {value!r}")
        for path in (path for pool in self.pools for path in pool.rglob("*")):
            with suppress(FileNotFoundError):
                if path.is_file() and path.name != ".holdfast-pool":
                    # An image's record has its inode and time.
                    content = b"" if path.suffix == ".json" else path.read_bytes()
                    lines.append(f"{path.relative_to(self.folder)}: {hashlib.sha256(content).hexdigest()[:16]}")
        return sorted(lines)

    def arm(self, number):
        self.hit.unlink(missing_ok=True)
        self.trigger.write_text(str(number))

    def settle(self):
        """Waits until no operation is unfinished, or the agent has killed itself. Returns that kind and point."""
        def is_idle():
            listed = self.run("task unfinished -o json", check=False)
            return listed.returncode == 0 and not json.loads(listed.stdout)
        wait("all operations are undone or finished", lambda: self.victim.process.poll() is not None or is_idle())
        self.trigger.unlink(missing_ok=True)
        if not self.hit.exists():
            assert self.victim.process.poll() is None, self.victim.log()
            return None
        self.victim.process.wait(LIMIT)
        kind, point = self.hit.read_text().strip().split(" ", 1)
        self.hit.unlink()
        return kind, point

    def restart(self):
        """As settle, after starting the agent."""
        try:
            self.victim.start()
        except AssertionError:
            if not self.hit.exists():
                raise
        return self.settle()

    def clear(self):
        """Deletes all VMs, snapshots and disks."""
        keys = self.keys()
        for key in keys:
            if match := re.fullmatch(r"status/snapshots/(.+)/(.+)", key):
                self.run(f"vm snapshot delete {match[1]} {match[2]}")
        for key in keys:
            if match := re.fullmatch(r"vms/(.+)\.toml", key):
                self.run(f"vm delete {match[1]} --with-disks")
        self.settle()
        for path in (path for pool in self.pools for path in pool.glob("*.raw*")):
            path.unlink(missing_ok=True)
