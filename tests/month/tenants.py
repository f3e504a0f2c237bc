"""Two tenants, and their guests that run all month. Each guest is guest-probe with a replicated disk."""

import json
import shutil
import time
from dataclasses import dataclass, field
from pathlib import Path

import clock
import oci
from cluster import PASSWORD
from lab import LONG, NODES, wait
from machines import BUILT, RECOVERY
from sequences import repository

GIB = 1 << 30
TENANTS = ("red", "blue")
PROBE = "probe.announce=1 probe.record-ms=500 probe.memory-mib=0"
INITTAB = "::respawn:/month/container\n::respawn:/bin/nc -ll -p 7000 -e /month/knock\n"
EXTENTS, EXTENT_BYTES = 64, 256 << 10
KEPT_BACKUPS, KEPT_SNAPSHOTS, SNAPSHOT_MINUTES = 3, 2, 5
SETUP = [
    "storage create data --kind replicated",
    "storage create nfs --kind nfs --server 10.77.0.10 --export /srv/nfs",
    "image import /shared/month/vmlinuz --pool data",
    "image import /shared/month/guest.cpio --pool data",
    "network create lan --bridge hfbr0",
    "network create tenants --kind overlay --subnet 10.10.0.0/24",
    "firewall add --all-vms in accept --network tenants --protocol tcp --port 7777 --source tag:red",
    "firewall add --all-vms in drop --network tenants",
]


@dataclass
class Guest:
    """`lan` carries its announcements and the suite's commands. The firewall filters only `tenants`."""
    name: str
    # The last octet of both addresses.
    host: int
    disk_bytes: int
    # Selects the content of its extents, so that those of an earlier run do not count.
    content: int = field(default_factory=lambda: int(time.time()) % 65536)
    # When each extent was acknowledged.
    written: list = field(default_factory=list)

    def __post_init__(self):
        self.tenant, self.kind = self.name.split("-")
        self.image = f"data/{self.name}-records.raw"

    def extents(self, action, first, count):
        """A request for tests/src/guest/extents.rs. The records are in the first GiB."""
        stride = (self.disk_bytes - GIB) // EXTENTS
        return json.dumps([action, {"seed": self.content, "first": GIB + first * stride, "stride": stride,
                                    "count": count, "bytes": EXTENT_BYTES}], separators=(",", ":"))

    def settings(self):
        return {"tags": [self.tenant], "ha": {"enabled": True},
                "nics": [{"network": "lan"}, {"network": "tenants", "ip": f"10.10.0.{self.host}"}],
                "disks": [{"image": self.image, "size": f"{self.disk_bytes // GIB}GiB"}],
                "snapshots": {"schedule": f"every {SNAPSHOT_MINUTES}min", "keep": KEPT_SNAPSHOTS}}


def root_file_system():
    """BusyBox's init, and the probe in a directory of its own. See guest/container."""
    scripts = Path(__file__).parent / "guest"
    entries = [*oci.busybox(), oci.symlink("sbin/init", "../bin/busybox"), oci.file("etc/inittab", INITTAB),
               *(oci.directory(name) for name in ("month", "probe", "probe/dev", "probe/proc", "probe/proc/sys",
                                                  "probe/proc/sys/kernel", "probe/proc/sys/kernel/random")),
               *(oci.file(f"month/{name}", (scripts / name).read_bytes()) for name in ("container", "knock")),
               oci.file("probe/proc/cmdline", PROBE), oci.file("probe/dev/vda", "")]
    for path in sorted((BUILT / "probe").rglob("*")):
        name = str(path.relative_to(BUILT))
        entries.append(oci.directory(name) if path.is_dir() else oci.file(name, path.read_bytes()))
    return oci.tar(entries)


def add_repository(lab, name):
    """It is in the host's directory, which no fault takes away."""
    def initialize():
        shutil.rmtree(lab.shared / name, ignore_errors=True)
        repository.create(lab.shared / name)
    lab.once(f"restic init {name}", initialize)
    (lab.shared / "password").write_text(PASSWORD)
    lab.create_once(f"backup repo create {name} --url /shared/{name} --password-file /shared/password")


class Tenants:
    def __init__(self, lab):
        self.lab = lab
        self.guests = [Guest("red-virt", 101, 2048 * GIB), Guest("blue-q35", 102, 100 * GIB),
                       Guest("red-container", 103, 32 * GIB)]

    def set_up(self):
        """Uses the guests of an earlier run, if there are any."""
        for line in SETUP:
            self.lab.create_once(line)
        add_repository(self.lab, "vault")
        self.clients = {name: self.lab.client(name, f"--grant operator:tag={name}") for name in TENANTS}
        self.delete_job()
        # The container first, so that its helper VM does not compete with booting guests.
        for guest, node in zip(reversed(self.guests), NODES):
            vm = self.lab.call("GET", f"/vms/{guest.name}", accept=["vm-not-found"])
            if not vm or vm["requested"] != "started" or vm["phase"] == "error":
                self.lab.say(f"setup: {guest.name}")
                if not vm:
                    (self._create_container if guest.kind == "container" else self._create_vm)(guest, node)
                if guest.kind == "container":
                    self._configure_container(guest)
                self.lab.call("POST", f"/vms/{guest.name}/start", client=self.clients[guest.tenant],
                              accept=["start-pending", "wrong-state"])

    def _create_vm(self, guest, node):
        cmdline = f"console=ttyS0 quiet panic=-1 mitigations=off {PROBE} guest.address=10.77.0.{guest.host}/24"
        document = {"name": guest.name, "machine": guest.kind, "memory": "256MiB", "display": "none",
                    "boot": {"kernel": "data/vmlinuz", "initrd": "data/guest.cpio", "cmdline": cmdline},
                    **guest.settings()}
        self.lab.call("POST", "/vms", json={"document": document, "node": node}, accept=["vm-exists"])

    def _create_container(self, guest, node):
        (self.lab.shared / "month/root.tar").write_bytes(root_file_system())
        self.lab.create(f"container create {guest.name} --rootfs /shared/month/root.tar --disk 1GiB --memory 256MiB "
                        f"--pool data --network lan --node {node}", node)

    def _configure_container(self, guest):
        path, settings = f"/documents/vms%2F{guest.name}.toml", guest.settings()
        document = self.lab.get(path)["value"]
        if len(document["disks"]) > 1:
            return
        settings["disks"][:0] = document["disks"]
        addresses = [{"nic": 0, "address": f"10.77.0.{guest.host}/24"}, {"nic": 1, "address": "dhcp"}]
        self.lab.call("PATCH", path, json={**settings, "container": {"addresses": addresses}})

    def create_job(self, minutes, flags=""):
        vms = " ".join(f"--vm {guest.name}" for guest in self.guests)
        self.lab.create(f"backup job create guests --repo vault --schedule 'every {minutes}min' {vms} "
                        f"--keep-last {KEPT_BACKUPS} --replace {flags}")

    def run_job(self):
        """Ends the schedule, and runs the job a last time."""
        self.create_job(60, "--disabled")
        wait("the job's scheduled run ends",
             lambda: self.lab.get("/backup-jobs")["jobs"][0]["backups"]["state"] != "running", RECOVERY, 5)
        self.lab.call("POST", "/backup-jobs/guests/run")

    def delete_job(self):
        self.lab.call("DELETE", "/backup-jobs/guests", accept=["backup-job-not-found"])

    def delete(self):
        self.delete_job()
        for guest in self.guests:
            self.lab.delete(guest.name)

    def ask(self, guest, command):
        """Asks a guest's probe from the NFS server. Without an answer, it asks again."""
        line = f"timeout 120 lab-node ask 10.77.0.{guest.host}:7777 '{command}'"
        return wait(f"{guest.name} answers {command}",
                    lambda: self.lab.sh("nfs", line, check=False, limit=RECOVERY), RECOVERY, 3)

    def write_extents(self, guest, count):
        """Each lies in a segment that nothing else changes, so an incremental backup cannot have it by chance."""
        if count := min(count, EXTENTS - len(guest.written)):
            answer = self.ask(guest, f"extents {guest.extents('Write', len(guest.written), count)}")
            assert answer == "done", f"{guest.name} cannot write: {answer}"
            guest.written += [clock.now()] * count

    def check_overlay(self):
        """Red reaches the others, which shows that all three have a working NIC. Blue reaches neither."""
        virt, q35, container = self.guests

        def knock(source, target):
            line = f"echo 10.10.0.{target.host} | timeout 60 nc 10.77.0.{source.host} 7000"
            return wait(f"{source.name} answers", lambda: self.lab.sh("nfs", line, check=False), LONG, 3)
        for source, target in [(virt, container), (container, virt), (container, q35)]:
            wait(f"{source.name} reaches {target.name} over the overlay",
                 lambda: knock(source, target) == self.ask(target, "boot-id"), LONG, 3)
        for target in virt, container:
            assert knock(q35, target) == "no answer", f"the firewall lets {q35.name} reach {target.name}"

    def check_grants(self):
        for tenant, client in self.clients.items():
            seen = {vm["name"] for vm in self.lab.get("/vms", client)["vms"]}
            assert seen == {guest.name for guest in self.guests if guest.tenant == tenant}, f"{tenant} sees {seen}"
