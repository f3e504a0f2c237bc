"""Pebble, an ACME server for tests, with a DNS server that resolves every name to 127.0.0.1."""

import json
import os
import socket
import subprocess

from cluster import Api, free_port, wait
from realm_servers import certify


class Pebble:
    def __init__(self, folder, lifetime_s):
        folder.mkdir()
        self.folder, self.ca, self.processes = folder, certify(folder), []
        self.port, self.management, self.challenge_port, self.dns = (free_port() for _ in range(4))
        self.directory = f"https://127.0.0.1:{self.port}/dir"
        (folder / "pebble.json").write_text(json.dumps({"pebble": {
            "listenAddress": f"127.0.0.1:{self.port}", "managementListenAddress": f"127.0.0.1:{self.management}",
            "certificate": "cert.pem", "privateKey": "key.pem", "httpPort": self.challenge_port,
            "tlsPort": free_port(), "certificateValidityPeriod": lifetime_s}}))

    def start(self):
        """Each start has a new root, and knows no accounts."""
        dns = f"127.0.0.1:{self.dns}"
        settings = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
        for command in (["pebble-challtestsrv", "-dns01", dns, "-management", f"127.0.0.1:{free_port()}",
                         "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="],
                        ["pebble", "-config", "pebble.json", "-dnsserver", dns]):
            with open(self.folder / "log", "a") as log:
                self.processes.append(subprocess.Popen(
                    command, cwd=self.folder, env={**os.environ, **settings}, stdout=log, stderr=log))

        def listen():
            assert all(process.poll() is None for process in self.processes), self.log()
            return all(is_open(port) for port in [self.port, self.management, self.dns])
        wait("pebble listens", listen)
        self.root = Api(f"https://127.0.0.1:{self.management}", self.ca).get("/roots/0").text

    def stop(self):
        while self.processes:
            process = self.processes.pop()
            process.kill()
            process.wait()

    def log(self):
        return (self.folder / "log").read_text()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
