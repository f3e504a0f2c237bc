"""What `tests/bench containers` compares: the same Debian in Holdfast and in LXC, and a VM with a cloud image."""

import json
import os
import re
import subprocess
import time
import tomllib
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from threading import Event

from cluster import descendants, run
from guests import kernel

BRIDGE, HOST = "bench0", "10.99.0.254"
# For ten boots on one emulated CPU, in seconds.
LONG = 3000
MEMORY_MIB = 192
# The answer needs a process, which systemd starts only after the basic system.
UNITS = {
    "answer.socket": "[Socket]\nListenStream=7\nAccept=yes\n[Install]\nWantedBy=multi-user.target\n",
    "answer@.service": "[Service]\nExecStart=/bin/echo up\nStandardOutput=socket\n",
}
# LXC looks for the bridge in /sys, which shows the network namespace that mounted it.
OWN_SYSFS = ('mount -t sysfs sysfs "$0"; mount --rbind /sys/fs/cgroup "$0/fs/cgroup"; mount --rbind "$0" /sys; '
             'exec "$@"')


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=LONG).stdout


def boot(subjects):
    """Starts all at once, and returns the seconds until the last has answered."""
    def one(subject):
        subject.start()
        while not (subject.answers() or ended.is_set()):
            assert time.monotonic() - began < LONG, f"{subject.name} does not answer:\n{subject.log()[-3000:]}"
            time.sleep(0.02 * len(subjects))
    began, ended = time.monotonic(), Event()
    with ThreadPoolExecutor(len(subjects)) as pool:
        done, _ = wait([pool.submit(one, subject) for subject in subjects], return_when=FIRST_EXCEPTION)
        ended.set()
    for future in done:
        future.result()
    return time.monotonic() - began


class Subject:
    def __init__(self, cluster, number):
        self.cluster, self.namespace = cluster, kernel(cluster.nodes[0])
        self.name, self.address = f"{type(self).__name__.lower()}{number}", f"10.99.0.{self.FIRST + number}"
        self.runs = False

    def answers(self):
        with suppress(OSError), self.namespace.connect(self.address, 7, 0.2) as connection:
            connection.settimeout(LONG)
            return connection.recv(16).startswith(b"up")
        return False

    def evict(self):
        """Takes its files out of the node's page cache."""
        os.sync()
        for path in self.files():
            with open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class Holdfast(Subject):
    FIRST = 0

    def ctl(self, *args, **options):
        return self.cluster.ctl(*args, limit=LONG, **options).stdout

    def create(self, archive):
        self.ctl("container", "create", self.name, "--rootfs", archive, "--disk", "1GiB", "--network", "bench",
                 "--memory", f"{MEMORY_MIB}MiB", "--address", f"{self.address}/24")
        return self

    def copy(self, source):
        self.ctl("vm", "clone", source.name, self.name)
        self.ctl("vm", "set", self.name, f'container.addresses=[{{ address = "{self.address}/24" }}]')
        return self

    def start(self):
        self.runs = True
        self.ctl("vm", "start", self.name)

    def stop(self):
        if self.runs:
            self.ctl("vm", "shutdown", self.name, "--limit", f"{LONG}s")
        self.runs = False

    def remove(self):
        self.ctl("vm", "stop", self.name, check=False)

    def sh(self, script):
        return self.ctl("container", "exec", self.name, "--", "/bin/sh", "-ec", script)

    def log(self):
        return self.ctl("vm", "log", self.name, check=False)

    def files(self):
        document = json.loads(self.ctl("vm", "show", self.name, "-o", "json"))["document"]
        return [self.cluster.folder / disk["image"] for disk in tomllib.loads(document)["disks"]]

    def memory_bytes(self):
        """The proportional set size and the page tables of the VM's process."""
        found = []
        for pid in descendants(self.cluster.nodes[0].pid):
            with suppress(OSError):
                command = Path(f"/proc/{pid}/cmdline").read_text()
                if "holdfast-vm" in command and re.search(rf"\b{self.name}\b", command):
                    text = Path(f"/proc/{pid}/smaps_rollup").read_text() + Path(f"/proc/{pid}/status").read_text()
                    found += re.findall(r"(?m)^(?:Pss|VmPTE):\s+(\d+) kB", text)
        assert found, f"{self.name} has no process"
        return sum(map(int, found)) << 10


class Cloud(Holdfast):
    FIRST = 200

    def create(self, image):
        run("cp", "--sparse=always", image, self.cluster.folder / f"shared/{self.name}.raw")
        files = [{"path": f"/etc/systemd/system/{name}", "content": text} for name, text in UNITS.items()]
        user_data = {"write_files": files, "runcmd": ["systemctl enable --now answer.socket"]}
        self.ctl("vm", "create", "-", stdin=(
            f'name = "{self.name}"\ncpus = 1\nmemory = "512MiB"\ndisks = [{{ image = "shared/{self.name}.raw" }}]\n'
            f'nics = [{{ network = "bench" }}]\n[cloud_init]\naddresses = [{{ address = "{self.address}/24" }}]\n'
            f"user_data = '''#cloud-config\n{json.dumps(user_data)}'''\n"))
        boot([self])
        return self

    def stop(self):
        """It answers before logind listens for the power button, so the first press can be lost."""
        began = time.monotonic()
        while self.runs and json.loads(self.ctl("vm", "show", self.name, "-o", "json"))["phase"] != "stopped":
            assert time.monotonic() - began < LONG, f"{self.name} does not shut down:\n{self.log()[-3000:]}"
            self.ctl("vm", "shutdown", self.name, check=False)
        self.runs = False


class Lxc(Subject):
    """A privileged container on a directory, with Debian's defaults except AppArmor."""
    FIRST = 100

    def __init__(self, cluster, number):
        super().__init__(cluster, number)
        self.directory = cluster.folder / "lxc" / self.name
        self.root = self.directory / "root"

    def lxc(self, command, *args):
        return [f"lxc-{command}", "--lxcpath", self.directory.parent, "--name", self.name, *args]

    def _configure(self):
        self.root.mkdir(parents=True)
        settings = {
            "include": "/usr/share/lxc/config/common.conf", "rootfs.path": f"dir:{self.root}", "uts.name": self.name,
            "apparmor.profile": "unconfined", "console.logfile": self.directory / "console", "tty.max": 0,
            "cgroup2.memory.max": f"{MEMORY_MIB}M", "net.0.type": "veth", "net.0.link": BRIDGE, "net.0.flags": "up",
            "net.0.name": "eth0", "net.0.ipv4.address": f"{self.address}/24",
            "net.0.hwaddr": f"02:00:00:99:00:{int(self.address.rpartition('.')[2]):02x}"}
        (self.directory / "config").write_text("".join(f"lxc.{key} = {value}\n" for key, value in settings.items()))

    def create(self, archive):
        self._configure()
        run("tar", "--numeric-owner", "--xattrs", "--xattrs-include=*", "-C", self.root, "-xpf", archive)
        return self

    def copy(self, source):
        self._configure()
        run("cp", "-aT", source.root, self.root)
        return self

    def start(self):
        self.runs = True
        log = ["--logfile", self.directory / "log", "--logpriority", "warn"]
        (sysfs := self.directory / "sys").mkdir(exist_ok=True)
        command = ["unshare", "--mount", "sh", "-ec", OWN_SYSFS, sysfs, *self.lxc("start", *log)]
        ran = subprocess.run(self.namespace.command(*command), stdout=subprocess.DEVNULL)
        assert ran.returncode == 0, self.log()

    def stop(self):
        if self.runs:
            output(*self.namespace.command(*self.lxc("stop", "--timeout", LONG)))
        self.runs = False

    def remove(self):
        if self.runs:
            subprocess.run(self.namespace.command(*self.lxc("stop", "--kill")))

    def sh(self, script):
        return output(*self.namespace.command(*self.lxc("attach", "--clear-env", "--", "/bin/sh", "-ec", script)))

    def log(self):
        paths = [self.directory / name for name in ("console", "log")]
        return "".join(path.read_text(errors="replace") for path in paths if path.exists())

    def files(self):
        return [path for path in self.root.rglob("*") if path.is_file() and not path.is_symlink()]

    def memory_bytes(self):
        """Its cgroup, with the page cache and the kernel's memory."""
        return int(output(*self.namespace.command(*self.lxc("cgroup", "memory.current"))))
