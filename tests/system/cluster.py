"""Real agents and the real CLI for the tests of the HTTP interfaces."""

import json
import os
import shutil
import socket
import subprocess
import time
from contextlib import suppress
from functools import cache
from pathlib import Path

import requests

HERE = Path(__file__).parent
PROGRAMS = Path(os.environ["HOLDFAST_PROGRAMS"])
GUEST_DIR = Path(os.environ["HOLDFAST_CACHE"], "images/guest")
PASSWORD = "correct horse battery"
# Longer than anything here takes on a slow machine, in seconds.
LIMIT = 90
NAMESPACES = 'exec unshare --net --mount --pid --kill-child --mount-proc sh "$@" 3</proc/self/ns/net'
AGENT_PROGRAMS = ["restic", "fusermount", "fusermount3", "ssh", "nft", "conntrack", "wg"]
# Below the ephemeral range, so that no outgoing connection takes one. The tests have a network namespace of their own.
_ports = iter(range(20000, 32000))


def wait(what, holds, limit=LIMIT, longest_pause=2):
    """Polls until holds() is truthy, and returns that. The pauses grow."""
    began = time.monotonic()
    while not (result := holds()):
        waited = time.monotonic() - began
        assert waited < limit, f"did not happen: {what}"
        # In an emulated node, each poll takes the only CPU from the work that it waits for.
        time.sleep(min(max(waited / 10, 0.05), longest_pause))
    return result


def free_port():
    for port in _ports:
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port
    raise AssertionError("no port is left")


def run(*command):
    subprocess.run([str(word) for word in command], check=True)


@cache
def is_earlier_release():
    """Whether the programs are of a release that refuses `guest_dir`."""
    version = subprocess.check_output([PROGRAMS / "node-agent", "--version"], text=True).split()[1]
    return version.startswith(("0.1.", "0.2."))


def descendants(pid):
    """The processes below one, parents first."""
    found = []
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                for child in map(int, (thread / "children").read_text().split()):
                    found += [child, *descendants(child)]
    return found


class Api(requests.Session):
    """A session whose paths are relative to a node."""

    def __init__(self, url, ca, secret=None):
        super().__init__()
        self.url = url
        # A proxy or REQUESTS_CA_BUNDLE of the environment would override what is set here.
        self.trust_env = False
        self.verify = str(ca)
        if secret:
            self.headers["Authorization"] = f"Bearer {secret}"

    def request(self, method, url, **more):
        more.setdefault("timeout", LIMIT)
        return super().request(method, url if "://" in url else self.url + url, **more)


class Node:
    """An agent. As a `machine` it has its own network and processes, and its VMs end with it."""

    def __init__(self, folder, number, config="", machine=False):
        self.name, self.number, self.machine = f"n{number}", number, machine
        self.folder = folder / self.name
        self.folder.mkdir(parents=True)
        self.host = f"192.0.2.{number}" if machine else "127.0.0.1"
        self.port = free_port()
        self.url = f"https://{self.host}:{self.port}"
        self.process = None
        # A command that executes the agent.
        self.wrapper = []
        if machine:
            # The PATH of its agent.
            (self.folder / "bin").mkdir()
            for program in filter(None, map(shutil.which, AGENT_PROGRAMS)):
                (self.folder / "bin" / Path(program).name).symlink_to(program)
            (self.folder / "resolv.conf").write_text("nameserver 192.0.2.254\n")
        web = "" if "web_listen" in config else f'web_listen = "{self.host}:{self.port}"\n'
        guest = "" if "guest_dir" in config or is_earlier_release() else f'guest_dir = "{GUEST_DIR}"\n'
        (self.folder / "agent.toml").write_text(
            f'node_name = "{self.name}"\nlisten = "{self.host}:{free_port()}"\n'
            f'enrol_listen = "{self.host}:{free_port()}"\n{web}'
            f'data_dir = "{self.folder}/data"\nrun_dir = "{self.folder}/run"\n{guest}'
            f'watchdog = "none"\nallow_ha_without_watchdog = true\n{config}\n[tree]\nmount = "off"\n')

    @property
    def pid(self):
        return self.process.pid

    def log(self):
        return (self.folder / "log").read_text(errors="replace")

    def start(self):
        command = [*self.wrapper, PROGRAMS / "node-agent", "--config", self.folder / "agent.toml"]
        if self.machine:
            script = HERE.parent / "tests/clusterctl/machine.sh"
            command = ["sh", "-c", NAMESPACES, "sh", script, str(self.number), self.folder, *command]
        with open(self.folder / "log", "a") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env={**os.environ, "RUST_LOG": "info"})

        def answers():
            assert self.process.poll() is None, self.log()
            status = self.ctl("cluster", "status", check=False)
            return status.returncode == 0 or "cluster init" in status.stderr or "quorum" in status.stderr
        wait(f"{self.name} answers", answers)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def wait_serves(self):
        def connects():
            with socket.socket() as probe:
                return probe.connect_ex((self.host, self.port)) == 0
        wait(f"{self.name} serves HTTPS", connects)

    def environment(self):
        own = {"HOLDFAST_SOCKET": self.folder / "run/agent.sock", "HOLDFAST_CONFIG_DIR": self.folder / "config"}
        inherited = {key: value for key, value in os.environ.items() if key != "HOLDFAST_CONTEXT"}
        return {**inherited, **{key: str(value) for key, value in own.items()}}

    def ctl(self, *args, stdin=None, check=True, limit=LIMIT):
        # `vm log` prints a guest's bytes as they are.
        ran = subprocess.run(
            [PROGRAMS / "clusterctl", *map(str, args)], input=stdin or "", text=True, capture_output=True,
            errors="replace", env=self.environment(), cwd=self.folder, timeout=limit)
        assert not check or ran.returncode == 0, f"clusterctl {args}: {ran.stdout}{ran.stderr}"
        return ran


class Cluster:
    """Agents that form a cluster, with the pool `shared` and the administrator `boss`."""

    def __init__(self, folder, count=1, config="", machines=False):
        self.folder, self.machines = Path(folder), machines
        self.nodes = [Node(self.folder, number + 1, config, machines) for number in range(count)]
        self.serves = "web_listen" not in config
        self.url = self.nodes[0].url
        self.ca = str(self.folder / "ca.pem")
        self.ctl = self.nodes[0].ctl
        self._admin = None

    def __enter__(self):
        try:
            self._form()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for node in self.nodes:
            node.kill()
        if self.machines:
            run("ip", "link", "delete", "switch")

    def _form(self):
        if self.machines:
            run("ip", "link", "add", "switch", "address", "02:00:00:00:00:fe", "type", "bridge")
            run("ip", "address", "add", "192.0.2.254/24", "dev", "switch")
            run("ip", "link", "set", "switch", "up")
        for node in self.nodes:
            node.start()
        self.ctl("cluster", "init", "--name", "test")
        for node in self.nodes[1:]:
            node.ctl("cluster", "join", self.ctl("cluster", "token", "create").stdout.strip())
        self.wait_online()
        self.ctl("storage", "create", "shared", "--kind", "shared-dir", "--create", "--path", self.folder / "shared")
        run("as", "--32", HERE / "guest.s", "-o", self.folder / "guest.o")
        run("ld", "-m", "elf_i386", "-Ttext=0", "-e0", "--oformat=binary", self.folder / "guest.o", "-o",
            self.folder / "guest.bin")
        self.ctl("image", "import", self.folder / "guest.bin", "--pool", "shared", "--kind", "firmware")
        if self.machines:
            self.ctl("network", "create", "lan", "--bridge", "lan0")
        Path(self.ca).write_text(self.ctl("web", "ca").stdout)
        if self.serves:
            for node in self.nodes:
                node.wait_serves()
        # A node joins as a learner.
        if len(self.nodes) >= 3:
            wait("three nodes vote", lambda: self.json("cluster", "status")["failures_tolerated"] >= 1)

    def wait_online(self):
        def online():
            listed = self.ctl("node", "list", "-o", "json", check=False)
            return listed.returncode == 0 and listed.stdout.count('"online"') == len(self.nodes)
        wait("all nodes are online", online)

    def node(self, name):
        return next(node for node in self.nodes if node.name == name)

    def json(self, *args):
        return json.loads(self.ctl(*args, "-o", "json").stdout)

    def put(self, path, text):
        self.ctl("config", "put", path, "-f", "-", stdin=text)

    def create_vm(self, name, more="", node=None, start=False):
        keys = {line.split("=")[0].strip() for line in more.splitlines()}
        size = "".join(f"{key} = {value}\n" for key, value in [("cpus", 1), ("memory", '"64MiB"')] if key not in keys)
        document = f'name = "{name}"\n{size}{more}\n[boot]\nfirmware = "shared/guest.bin"\n'
        flags = [*(["--node", node] if node else []), *(["--start"] if start else [])]
        self.ctl("vm", "create", "-", *flags, stdin=document)

    def user(self, name, role=None, password=PASSWORD):
        file = self.folder / "password"
        file.write_text(password + "\n")
        self.ctl("user", "create", name, *(["--role", role] if role else []), "--password-file", file)

    def token(self, user, name="test", *flags):
        return self.json("user", "token", "create", user, name, *flags)["secret"]

    def api(self, secret=None):
        return Api(self.url, self.ca, secret)

    @property
    def admin(self):
        if not self._admin:
            self.user("boss", "admin")
            self._admin = self.api(self.token("boss", "harness"))
        return self._admin
