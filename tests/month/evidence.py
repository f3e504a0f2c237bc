"""Collects what checks.py judges, between faults."""

import json
import subprocess
import time
from base64 import b64decode

import checks
import clock
from checks import MIB, SECTOR, Stall, Usage
from cluster import PASSWORD
from lab import NODES
from machines import AGENT, Failure
from tenants import KEPT_BACKUPS, KEPT_SNAPSHOTS, SNAPSHOT_MINUTES
from workload import CLEANUP, VM_KEYS

USAGE = f"""pid=$(systemctl show --value -p MainPID {AGENT})
grep RssAnon /proc/$pid/status | tr -dc '0-9\\n'
ls /proc/$pid/fd | wc -l
databases=$(find /var/lib/holdfast -xdev -maxdepth 4 -name CURRENT -printf '%h\\n' || true)
du -cb ${{databases:?}} 2>/dev/null | tail -n 1 | cut -f 1"""
# What a node must not have once all VMs are deleted.
LEFTOVERS = f"""set +e
for pid in $(pidof holdfast-vm restic); do echo process $(tr '\\0' ' ' </proc/$pid/cmdline); done
cd /var/lib/holdfast
find /run/holdfast/vms pools/data/.copies backup-scratch imports -mindepth 1 -maxdepth 1 2>/dev/null
find pools -type f -size +64k ! -path '*/.thin/*' ! -name vmlinuz ! -name guest.cpio
find /sys/fs/cgroup/holdfast -mindepth 1 -type d \\( -name 'red-*' -o -name 'blue-*' -o -name ballast \\)
ls -d /sys/class/net/*/tun_flags 2>/dev/null
grep -hs -- '-thin$' /sys/block/dm-*/dm/name
grep -s cs: /proc/drbd | grep -v Unconfigured
grep ' /var/lib/holdfast/\\| /run/holdfast/.*fuse' /proc/mounts
ls -l /proc/$(systemctl show --value -p MainPID {AGENT})/fd | grep -oE '/(shared|mnt|var)/.*deleted.*'
true"""
# These stay for as long as their repository has backups of the VM.
BACKUP_KEYS = "status/last-backups/"


class Evidence:
    def __init__(self, month):
        self.month, self.lab, self.monitor = month, month.lab, month.monitor
        self.first_usage, self.judged = {}, {}
        self.known = {backup["id"] for backup in self._backups()}
        self.restored = []

    def _read(self, machine, path, records):
        """The start of a disk, with room for so many records."""
        self.lab.sh(machine, f"dd if={path} of=/shared/records iflag=direct bs=1M count={records * SECTOR // MIB + 1}")
        return (self.lab.shared / "records").read_bytes()

    def _wrong_extents(self, machine, path, guest, count):
        assert count, "there is no extent to compare"
        answer = self.lab.sh(machine, f"lab-node extents {path} '{guest.extents('Check', 0, count)}' 2>&1 || true")
        return [] if answer == "done" else [f"one of {count} acknowledged extents is lost: {answer}"]

    def disks(self):
        """Reads both copies of each disk while the guest runs, up to the last record that was acknowledged before."""
        disks = {disk["image"]: disk for disk in self.lab.get("/disks")["disks"]}
        for guest in self.month.guests:
            acks = self.monitor.acks(guest)
            self.lab.report(guest.name, checks.second_writers(acks), violation=True)
            nodes = [copy["node"] for copy in disks[guest.image]["copies"]]
            assert len(nodes) == 2, f"{guest.image} has copies on {nodes}"
            for node in nodes:
                device, last = self.lab.thin_device(node, guest.image), max(ack.number for ack in acks)
                records = checks.records_of(self._read(node, device, last)[:last * SECTOR])
                problems = [*checks.disorder(records), *checks.lost_writes(acks, records),
                            *self._wrong_extents(node, device, guest, len(guest.written))]
                # A stall can have made the copy stale meanwhile.
                if problems and not self._is_current(guest, node):
                    self.lab.say(f"  the copy of {guest.image} on {node} is no longer current")
                    self.month.settle()
                    return self.disks()
                self.lab.report(f"{guest.image} on {node}", problems, violation=True)
        self.lab.say("  read both copies of each disk: " + ", ".join(
            f"{guest.name} has {self.monitor.acks(guest)[-1].number} records" for guest in self.month.guests))

    def _is_current(self, guest, node):
        [disk] = [disk for disk in self.lab.get("/disks")["disks"] if disk["image"] == guest.image]
        return any(copy["node"] == node and copy["standing"] == "current" for copy in disk["copies"])

    def _backups(self):
        return self.lab.backups("vault")

    def backups(self):
        """Restores each new backup of the job to the NFS pool, and reads it on the server."""
        for backup in reversed(self._backups()):
            if backup["id"] not in self.known:
                self.known.add(backup["id"])
                subject, began = f"backup {backup['id'][:8]} of {backup['vm']}", clock.now()
                try:
                    self.lab.report(subject, self._restore(backup))
                except Failure as failure:
                    is_listed = backup["id"] in [it["id"] for it in self._backups()]
                    self.lab.report(subject, [f"{failure}" if is_listed else "was pruned before it could be restored"])
                self.lab.delete("restored")
                self.restored.append(backup)
                self.lab.say(f"  restored {subject} ({clock.now() - began:.0f} s)")

    def _restore(self, backup):
        [guest] = [guest for guest in self.month.guests if guest.name == backup["vm"]]
        self.lab.restore(backup, "nfs")
        images = [disk["image"] for disk in self.lab.get("/documents/vms%2Frestored.toml")["value"]["disks"]]
        *roots, path = (f"/srv/{image}" for image in images)
        earliest, latest = checks.instant_range(backup["at_unix_ms"] / 1000, self.month.clock_steps)
        acks = self.monitor.acks(guest)
        records = checks.records_of(self._read("nfs", path, acks[-1].number))
        extents = sum(at < max(earliest, self.month.job_created) for at in guest.written)
        problems = [*checks.wrong_backup(records, acks, earliest, latest),
                    *self._wrong_extents("nfs", path, guest, extents)]
        if (size := int(self.lab.sh("nfs", f"stat -c %s {path}"))) != guest.disk_bytes:
            problems.append(f"its disk has {size} bytes")
        for root in roots:
            if "chroot /probe" not in self.lab.sh("nfs", f"debugfs -c -R 'cat /month/container' {root}"):
                problems.append("its root file system lacks a file")
        return problems

    def schedules(self, job_minutes):
        """Runs the job once more, and checks that both schedules have worked and kept to their retention."""
        lab, minutes = self.lab, (clock.now() - self.month.job_created) / 60
        for schedule, every in ("backup", job_minutes), ("snapshot", SNAPSHOT_MINUTES):
            if minutes <= 3 * every:
                lab.say(f"  {minutes:.0f} minutes are too few to require a scheduled {schedule}")
        self.backups()
        scheduled = {backup["vm"] for backup in self.restored}
        self.month.tenants.run_job()
        self.backups()
        listed = self._backups()
        for guest in self.month.guests:
            snapshots = [it for it in lab.get(f"/vms/{guest.name}/snapshots")["snapshots"] if it["scheduled"]]
            is_recent = any(it["taken_unix_ms"] / 1000 > clock.now() - 180 * SNAPSHOT_MINUTES for it in snapshots)
            backups = sum(backup["vm"] == guest.name for backup in listed
                          if backup["vm_uuid"] == lab.get(f"/vms/{guest.name}")["id"])
            lab.report(guest.name, [problem for problem, holds in [
                ("no backup was restored", guest.name not in [backup["vm"] for backup in self.restored]),
                ("no scheduled backup succeeded", minutes > 3 * job_minutes and guest.name not in scheduled),
                (f"{backups} backups are kept", backups > KEPT_BACKUPS),
                ("it has no recent snapshot", minutes > 3 * SNAPSHOT_MINUTES and not is_recent),
                # The oldest goes after a new one is taken.
                (f"{len(snapshots)} snapshots are kept", len(snapshots) > KEPT_SNAPSHOTS + 1)] if holds])
        self.month.tenants.delete_job()
        checked = subprocess.run(["nice", "restic", "--no-cache", "--no-lock", "-r", lab.shared / "vault", "check",
                                  "--read-data", "-p", "/dev/stdin"], input=PASSWORD, text=True, capture_output=True)
        lab.report("restic check", [checked.stdout + checked.stderr] if checked.returncode else [])

    def ends(self):
        """Explains each reset and restart that is new."""
        ends = [*self.monitor.resets,
                *(end for it in self.month.guests for end in checks.guest_ends(it.name, self.monitor.acks(it)))]
        for end in sorted(set(ends) - set(self.judged), key=lambda end: end.at):
            cause = checks.explain(end, ends, self.month.faults, self.monitor.stalls, self.lab.lease_s)
            self.judged[end] = cause
            subject = f"{f'restart of {end.guest} on' if end.guest else 'reset of'} {end.node} at {clock.text(end.at)}"
            events = self.lab.get("/ha/events", subject=end.guest or end.node, limit=8)["events"]
            said = "".join(f"\n    {clock.text(it['at_ms'] / 1000)} {it['event']}" for it in events)
            if cause:
                self.lab.say(f"  {subject}: {describe(cause)}{said if isinstance(cause, Stall) else ''}")
            else:
                self.lab.report(subject, [f"no fault or stall explains it. The cluster's events:{said}"])

    def stalls(self):
        for node in NODES:
            share = checks.stalled_seconds(self.monitor.stalls, node) / (clock.now() - self.monitor.began)
            excused = sum(isinstance(cause, Stall) and cause.node == node for cause in self.judged.values())
            self.lab.say(f"  {node} was stalled for {share:.1%} of the run, which explains {excused} ended boots")
            if excused and share > checks.STALLED_SHARE:
                self.lab.report(node, ["it was stalled so often that a stall explains nothing: use a less busy host"])

    def usage(self):
        shown = []
        for node in NODES:
            memory_kib, descriptors, database = map(int, self.lab.sh(node, USAGE).split())
            now = Usage(memory_kib << 10, descriptors, database)
            self.lab.report(f"the agent of {node}", checks.excess(self.first_usage.setdefault(node, now), now))
            shown.append(f"{node} {now.memory // MIB} MiB, {descriptors} descriptors, database {database // MIB} MiB")
        self.lab.say(f"  agents: {'; '.join(shown)}")

    def _leftovers(self):
        lab = self.lab
        left = [f"the key {key}" for key in sorted(lab.keys()) if not key.startswith(BACKUP_KEYS)
                and key.startswith((*VM_KEYS, "status/volumes/", "status/operations/", "status/backup-runs/"))]
        locks = lab.get("/keys", prefix=checks.IMAGE_LOCKS)["kvs"]
        left += checks.held_locks({kv["key"]: json.loads(b64decode(kv["value"])) for kv in locks}, clock.now())
        left += [f"the task {it}" for it in lab.get("/tasks")["tasks"] if it["state"] == "running"]
        left += [f"{node}: {line}" for node in NODES for line in lab.sh(node, LEFTOVERS).splitlines()]
        return left + lab.sh("nfs", "find /srv/nfs -type f ! -name .holdfast-pool").splitlines()

    def leftovers(self):
        """Call it when all VMs are deleted. The model has searched its own pools."""
        end = clock.monotonic() + CLEANUP
        while (left := self._leftovers()) and clock.monotonic() < end:
            time.sleep(15)
        self.lab.report("left over", ["\n    ".join(left)] if left else [])


def describe(cause):
    if isinstance(cause, Stall):
        return f"a stall of {cause.end - cause.start:.1f} s at {clock.text(cause.start)}: {cause.how}"
    return cause.name if isinstance(cause, checks.Fault) else f"the node's reset at {clock.text(cause.at)}"
