"""The machines' only network: a bridge with a DHCP server and a web server that Holdfast knows nothing of."""

import os
import shutil
import subprocess
import tempfile
import threading
from contextlib import ExitStack
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from lab import CACHE

# The ISO, the package in it, an SSH key and the test guest, from tests/install/run.
BUILT = Path(os.environ["HOLDFAST_INSTALL"])
RESULTS = CACHE / "lab-logs/install"
SERVER = "192.0.2.254"


def run(*command, **options):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def mac(number):
    return f"52:54:00:02:00:{number:02x}"


class Lan(ExitStack):
    def __init__(self, name):
        super().__init__()
        self.results, self.machines, self.url = RESULTS / name, [], f"http://{SERVER}:8080"

    def __enter__(self):
        shutil.rmtree(self.results, ignore_errors=True)
        self.results.mkdir(parents=True)
        with ExitStack() as undo:
            undo.push(self)
            self.start()
            undo.pop_all()
        return self

    def start(self):
        self.disks = Path(self.enter_context(tempfile.TemporaryDirectory(dir=BUILT)))
        # The path of a Unix socket has at most 107 bytes.
        self.sockets = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="hf-")))
        run("ip", "link", "add", "lan", "address", mac(254), "type", "bridge")
        self.callback(run, "ip", "link", "delete", "lan")
        run("ip", "address", "add", f"{SERVER}/24", "dev", "lan")
        run("ip", "link", "set", "lan", "up")

        (self.results / "leases").touch()
        (self.results / "udhcpd.conf").write_text(
            f"interface lan\nstart 192.0.2.150\nend 192.0.2.199\noption subnet 255.255.255.0\noption router {SERVER}\n"
            f"lease_file {self.results}/leases\npidfile {self.sockets}/udhcpd.pid\nstatic_lease {mac(3)} 192.0.2.3\n")
        self.spawn("udhcpd", "busybox", "udhcpd", "-f", self.results / "udhcpd.conf")

        handler = partial(SimpleHTTPRequestHandler, directory=BUILT / "www")
        server = self.enter_context(ThreadingHTTPServer((SERVER, 8080), handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)

    def spawn(self, name, *command):
        with open(self.results / f"{name}.log", "a") as log:
            process = subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)
        return process
