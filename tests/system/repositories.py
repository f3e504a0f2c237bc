"""Backup repositories of each kind, with real servers on loopback, and stock restic to read them."""

import json
import os
import re
import shutil
import socket
import subprocess
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster import LIMIT, PASSWORD, free_port, run, wait

# The tests' own address on the switch of the machines.
SWITCH = "192.0.2.254"
LOCK, PACK, SNAPSHOT = (rb"(POST|PUT) /\S*%s/" % folder for folder in (b"locks", b"data", b"snapshots"))


def find_weed():
    return shutil.which("weed", path=f"{os.environ['PATH']}:{os.environ['HOLDFAST_CACHE']}/seaweedfs/bin")


def rebuilt(tree: Path, number: int) -> bytes:
    """A disk from the files that `restic restore` wrote. Holes have no file."""
    disk = bytearray()
    for path in sorted(tree.glob(f"disks/{number}/*/*")):
        offset = (int(path.parent.name) * 1024 + int(path.name)) << 22
        disk += bytes(offset - len(disk)) + path.read_bytes()
    return bytes(disk)


class Relay:
    """Connects the machines to a server on loopback, and can hold back HTTP requests."""

    def __init__(self, target):
        self.target, self.port = target, free_port()
        self.address = f"{SWITCH}:{self.port}"
        self.pattern, self.reached, self.released = None, threading.Event(), threading.Event()
        self.open()

    def open(self):
        self.sockets = [socket.create_server((SWITCH, self.port))]
        threading.Thread(target=self._accept, args=(self.sockets,), daemon=True).start()

    def close(self):
        """Ends all connections, and refuses new ones. Held requests never arrive."""
        for one in list(self.sockets):
            with suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            one.close()

    @contextmanager
    def holding(self, pattern):
        """Gives a function that waits until a matching request is held."""
        self.reached, self.released, self.pattern = threading.Event(), threading.Event(), re.compile(pattern)
        try:
            yield lambda: wait(f"restic sends {pattern}", self.reached.is_set)
        finally:
            self.pattern = None
            self.released.set()

    def _accept(self, sockets):
        with suppress(OSError):
            while True:
                client, _ = sockets[0].accept()
                server = socket.create_connection(("127.0.0.1", self.target))
                sockets += [client, server]
                for ends in ((client, server), (server, client)):
                    ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, target):
        with suppress(OSError):
            while data := source.recv(1 << 18):
                if (pattern := self.pattern) and pattern.match(data):
                    self.reached.set()
                    self.released.wait()
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class Repository:
    """A directory. `flags` are the credentials for clusterctl; `environment` and `options` are those for restic."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.folder = cluster.folder / f"repo-{name}"
        self.folder.mkdir()
        self.data = self.folder / "data"
        self.url, self.flags, self.environment, self.options = str(self.data), [], {}, []
        self.password = self.file("password", PASSWORD)
        self.process = self.relay = None

    def __enter__(self):
        try:
            self.start()
            self.cluster.ctl("backup", "repo", "create", self.name, "--url", self.url, "--password-file", self.password,
                             *self.flags)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        if self.relay:
            self.relay.close()
        if self.process:
            self.process.kill()
            self.process.wait()

    def start(self):
        self.data.mkdir(exist_ok=True)

    def file(self, name, text):
        (self.folder / name).write_text(text + "\n")
        return self.folder / name

    def serve(self, port, *command):
        with open(self.folder / "log", "w") as log:
            self.process = subprocess.Popen(
                list(map(str, command)), stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder)

        def listens():
            assert self.process.poll() is None, (self.folder / "log").read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0
        wait(f"the server of {self.name} listens", listens)
        self.relay = Relay(port)

    def restic_environment(self):
        return {"PATH": os.environ["PATH"], "RESTIC_REPOSITORY": self.url, "RESTIC_PASSWORD_FILE": str(self.password),
                "RESTIC_CACHE_DIR": str(self.folder / "cache"), **self.environment}

    def restic(self, *args, check=True):
        ran = subprocess.run(["restic", *self.options, *map(str, args)], env=self.restic_environment(), text=True,
                             stdin=subprocess.DEVNULL, capture_output=True, timeout=LIMIT)
        assert not check or ran.returncode == 0, f"restic {args}: {ran.stdout}{ran.stderr}"
        return ran

    def packs(self):
        return {path for path in self.data.glob("data/*/*") if len(path.name) == 64}


class Rest(Repository):
    """rclone's server of restic's REST protocol."""

    def start(self):
        super().start()
        port = free_port()
        self.serve(port, "rclone", "serve", "restic", self.data, "--addr", f"127.0.0.1:{port}", "--user", "backup",
                   "--pass", "rest-secret", "--config", self.file("rclone.conf", ""), "--cache-objects=false")
        self.url = f"rest:http://{self.relay.address}/"
        self.flags = ["--rest-user", "backup", "--rest-password-file", self.file("secret", "rest-secret")]
        self.environment = {"RESTIC_REPOSITORY": f"rest:http://backup:rest-secret@{self.relay.address}/"}


class Sftp(Repository):
    """OpenSSH, with keys of its own."""

    def start(self):
        super().start()
        port, host, client = free_port(), self.folder / "host", self.folder / "client"
        for key in (host, client):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
        config = self.file("sshd_config", (
            f"ListenAddress 127.0.0.1:{port}\nHostKey {host}\nAuthorizedKeysFile {client}.pub\nStrictModes no\n"
            "AuthenticationMethods publickey\nPidFile none\nDisableForwarding yes\nSubsystem sftp internal-sftp\n"
            "ForceCommand internal-sftp"))
        # sshd needs /run/sshd, which only its service creates.
        script = 'mount -t tmpfs tmpfs /run && mkdir /run/sshd && exec /usr/sbin/sshd -D -e -f "$0"'
        self.serve(port, "unshare", "--mount", "sh", "-c", script, config)
        known = self.file("known_hosts", f"[{SWITCH}]:{self.relay.port} {Path(f'{host}.pub').read_text().strip()}")
        self.url = f"sftp://root@{self.relay.address}/{self.data}"
        self.flags = ["--ssh-key-file", client, "--known-hosts-file", known]
        self.options = ["-o", f"sftp.command=ssh -F none -i {client} -o IdentitiesOnly=yes "
                              f"-o UserKnownHostsFile={known} -p {self.relay.port} root@{SWITCH} -s sftp"]


class S3(Repository):
    """SeaweedFS, which checks the signatures of requests."""

    def start(self):
        super().start()
        identity = {"name": "backup", "credentials": [{"accessKey": "backup", "secretKey": "s3-secret"}],
                    "actions": ["Admin", "Read", "Write", "List"]}
        ports = {f"{part}.port{kind}": free_port()
                 for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
        self.file("s3.json", json.dumps({"identities": [identity]}))
        # It leaves sockets in /tmp, under names that a concurrent run would use too.
        script = 'mount --bind . /mnt && mount -t tmpfs tmpfs /tmp && cd /mnt && exec "$@"'
        self.serve(
            ports["s3.port"], "unshare", "--mount", "sh", "-c", script, "sh", find_weed(), "server", "-dir=data",
            "-ip=127.0.0.1", "-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=256",
            "-volume.max=32", "-s3", "-s3.port.iceberg=0", "-s3.config=s3.json",
            *(f"-{name}={port}" for name, port in ports.items()))
        self.url = f"s3:http://{self.relay.address}/backups/holdfast"
        self.flags = ["--access-key-id", "backup", "--secret-key-file", self.file("secret", "s3-secret")]
        self.environment = {"AWS_ACCESS_KEY_ID": "backup", "AWS_SECRET_ACCESS_KEY": "s3-secret"}
