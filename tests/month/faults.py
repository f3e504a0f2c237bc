"""The kinds of fault. Each function returns once it has undone its fault, and fails if the fault had no effect."""

import hashlib
import shutil
import subprocess
import threading
import time

import clock
from checks import MIB, Fault
from lab import LONG, NODES, wait
from machines import AGENT, FILLER, REBOOT_REQUIRED, RECOVERY

# Just below what a pool leaves free on a node's disk, and half of the watermark at which guests pause.
LEFT_ON_DISK, LEFT_IN_POOL = 190 * MIB, 32 * MIB
THIN_POOL = "holdfast-" + hashlib.sha256(b"/var/lib/holdfast/pools/data/.thin").hexdigest()[:12] + "-pool"
UPDATE = 5400


class Strike:
    """One fault, from its preparation until the cluster has recovered."""

    def __init__(self, month, kind, deck, random):
        self.month, self.lab, self.kind, self.deck, self.random = month, month.lab, kind, deck, random
        self.node, self.delay_s = random.choice(NODES), random.uniform(0, 1.5)
        self.has_begun, self.over, self.absent, self.fault = False, threading.Event(), (), None

    def begin(self, text, resets=(), restarts=()):
        """Waits for an operation to interrupt. The arguments are those of checks.Fault."""
        self.month.workload.busy.wait(60)
        clock.sleep(self.delay_s)
        self.has_begun, self.fault = True, Fault(text, clock.now(), None, resets, restarts)
        self.lab.say(f"fault: {text}")

    def guests_on(self, node):
        return [guest for guest in self.month.guests if self.month.monitor.acks(guest)[-1].node == node]

    def choose_busy_node(self):
        """In the first deck, which may be the only one, the node has a guest."""
        if self.deck == 1 and not self.guests_on(self.node):
            self.node = self.month.monitor.acks(self.random.choice(self.month.guests))[-1].node

    def wait_failover(self, guests):
        for guest in guests:
            wait(f"{guest.name} writes on another node than {self.node}",
                 lambda: self.month.monitor.acks(guest)[-1].node != self.node, RECOVERY, 2)
            self.lab.say(f"  {guest.name} has failed over after {clock.now() - self.fault.start:.0f} s")


def power_cut(strike):
    strike.choose_busy_node()
    lab, guests = strike.lab, strike.guests_on(strike.node)
    nodes = NODES if strike.deck > 1 and strike.random.random() < 0.3 else [strike.node]
    strike.begin(f"power cut of {', '.join(nodes)}", resets=nodes, restarts=nodes)
    for node in nodes:
        lab.script("power-off", node)
    strike.absent = nodes
    if len(nodes) == 1:
        strike.wait_failover(guests)
    clock.sleep(strike.random.uniform(5, 30))
    lab.power_on()
    monitor = strike.month.monitor
    wait("the monitor has seen each reset",
         lambda: {it.node for it in monitor.resets if it.at > strike.fault.start - 60} >= set(nodes), RECOVERY, 2)


def switch_outage(strike):
    """No network fault may reset a node. If all links fail, the guests must resume."""
    lab, seconds = strike.lab, strike.random.choice([15, 45, 120])
    is_whole = strike.deck == 1 or strike.random.random() < 0.5
    nodes, guests = NODES if is_whole else [strike.node], strike.guests_on(strike.node)
    strike.begin(f"switch outage of {', '.join(nodes)} for {seconds} s", restarts=() if is_whole else nodes)
    for node in nodes:
        lab.script("partition", node)
    strike.absent, cut = nodes, clock.now()
    clock.sleep(seconds)
    if is_whole:
        late = [it.name for it in strike.month.guests if strike.month.monitor.writes_since(it, cut + lab.lease_s)]
        lab.report(strike.fault.name, [f"{late} wrote without a lease"] if late else [])
    else:
        strike.wait_failover(guests)
    lab.script("heal")


def full_pool(strike):
    """A file takes the node's disk, and zeros in the copy of an unused disk take the rest of its thin pool."""
    strike.choose_busy_node()
    lab, node, monitor = strike.lab, strike.node, strike.month.monitor
    document = {"name": "ballast", "vmid": 9000, "memory": "64MiB", "boot": {"firmware": "shared/guest.bin"},
                "disks": [{"image": "data/ballast.raw", "size": "8GiB"}]}
    lab.call("POST", "/vms", json={"document": document, "node": node}, accept=["vm-exists"])
    # The first start creates the disk.
    lab.call("POST", "/vms/ballast/start", accept=["start-pending", "wrong-state"])
    wait("the ballast runs", lambda: lab.get("/vms/ballast")["phase"] == "started", LONG, 3)
    strike.month.settle()
    lab.call("POST", "/vms/ballast/stop", accept=["wrong-state"])
    device = lab.thin_device(node, "data/ballast.raw")
    disks = {disk["image"]: disk for disk in lab.get("/disks")["disks"]}
    guests = [it for it in strike.month.guests if node in [copy["node"] for copy in disks[it.image]["copies"]]]

    strike.begin(f"full pool on {node}, which has copies of {[guest.name for guest in guests]}")
    lab.sh(node, "sync; free=$(df -B1 --output=avail /var/lib/holdfast | tail -n 1); "
                 f"fallocate -l $((free - {LEFT_ON_DISK})) {FILLER}")
    used, total = map(int, lab.sh(node, f"dmsetup status --noflush {THIN_POOL}").split()[5].split("/"))
    mib = max(0, ((total - used << 16) - LEFT_IN_POOL) // MIB)
    lab.sh(node, f"dd if=/dev/zero of={device} bs=1M seek=1024 count={mib} oflag=direct conv=notrunc", limit=RECOVERY)
    for guest in guests:
        wait(f"{guest.name} is paused because of {node}",
             lambda: node in lab.get(f"/vms/{guest.name}")["pause_reason"], LONG, 3)
    paused = clock.now()
    clock.sleep(strike.random.uniform(20, 60))
    late = [guest.name for guest in guests if monitor.writes_since(guest, paused + 10)]
    lab.report(strike.fault.name, [f"{late} wrote while paused"] if late else [])
    lab.sh(node, f"rm {FILLER}")
    lab.delete("ballast")


def agent_kill(strike):
    """An emulated agent may need longer to start than its lease lasts, and its guests then fail over."""
    lab, node = strike.lab, strike.node
    main_pid = f"systemctl show --value -p MainPID {AGENT}"
    before = lab.sh(node, main_pid)
    strike.begin(f"agent kill on {node}", restarts=[node])
    lab.sh(node, f"systemctl kill --kill-whom=main --signal=KILL {AGENT}")
    wait(f"{node} has a new agent", lambda: lab.sh(node, main_pid) not in (before, "0"), LONG, 3)
    # The cluster takes that long to miss a node.
    clock.sleep(2 * lab.lease_s)


def clock_step(strike):
    """There and back. The manual allows for differences below 30 minutes."""
    lab, node = strike.lab, strike.node
    ahead = strike.random.choice([-1, 1]) * strike.random.choice([90, 240, 1200])
    with strike.month.workload.right_clocks:
        strike.begin(f"clock step of {ahead:+} s on {node}")
        try:
            lab.set_clock(node, ahead)
            clock.sleep(strike.random.uniform(40, 90))
            assert abs(int(lab.sh(node, "date +%s")) - clock.now() - ahead) < 45, "the clock has not kept its step"
        finally:
            lab.set_clock(node)
            strike.month.clock_steps.append((strike.fault.start, clock.now(), ahead))


def certificate_renewal(strike):
    def serials():
        listed = strike.lab.get("/cluster/certificates")["certificates"]
        return {it["serial"]: it["name"] for it in listed if it["kind"] == "node" and it["state"] == "valid"}

    def renew():
        renewed = strike.lab.call("POST", "/cluster/certificates/renew", json={})["renewed"]
        strike.lab.note(f"renewed: {renewed}")
        return sorted(it["node"] for it in renewed if not it["error"]) == list(NODES)
    before = serials()
    strike.begin("renewal of all node certificates")
    wait("all nodes renew their certificates", renew, LONG, 20)
    wait("each node has only a new certificate",
         lambda: not set(now := serials()) & set(before) and set(now.values()) == set(NODES), LONG, 3)


def publish_package(lab):
    """Makes /shared/apt a repository with the lab's package under a newer version, and returns that version."""
    def run(*command):
        return subprocess.check_output(["nice", *command], text=True).strip()
    [package], tree, apt = lab.shared.glob("holdfast_*.deb"), lab.directory / "package", lab.shared / "apt"
    version = f"{run('dpkg-deb', '--field', package, 'Version')}+month{int(time.time())}"
    for directory in tree, apt:
        shutil.rmtree(directory, ignore_errors=True)
    apt.mkdir()
    run("dpkg-deb", "--raw-extract", package, tree)
    run("sed", "-i", f"s/^Version: .*/Version: {version}/", tree / "DEBIAN/control")
    # An emulated CPU is slow to decompress and to hash.
    run("dpkg-deb", "-Znone", "--build", tree, apt / "holdfast.deb")
    only_sha256 = "apt-ftparchive", "--no-md5", "--no-sha1", "--no-sha512"
    for file, command in ("Packages", "packages"), ("Release", "release"):
        text = run("env", "-C", apt, *only_sha256, command, ".")
        (apt / file).write_text(f"{text}\n")
    return version


def rolling_update(strike):
    """Each node is drained and gets a newer package. One also reboots. No guest may restart."""
    lab, version = strike.lab, publish_package(strike.lab)
    for node in NODES:
        lab.sh(node, "echo 'deb [trusted=yes check-date=no] file:/shared/apt ./' >/etc/apt/sources.list; sync")
    lab.sh(strike.node, f"touch {REBOOT_REQUIRED}")
    plan = {}
    wait(lambda: f"the update has no obstacle: {plan}",
         lambda: plan.update(lab.call("POST", "/cluster/update/check")) or not plan["obstacles"], LONG, 20)
    strike.begin(f"rolling update to {version}, with a reboot of {strike.node}", resets=[strike.node])
    lab.cli("cluster update --yes --no-wait --no-refresh")
    steps = None

    def has_ended():
        nonlocal steps
        update = lab.get("/cluster/update")
        if steps != (steps := ", ".join(f"{it['node']} {it['step']}" for it in update["nodes"])):
            lab.say(f"  update: {steps}")
        return update["state"] != "running" and update
    update = wait(lambda: f"the update ends: {steps}", has_ended, UPDATE, 10)
    assert update["state"] == "done", f"the update has {update['state']}: {update['error']}"
    assert [it["node"] for it in update["nodes"] if it["rebooted"]] == [strike.node], update
    for node in NODES:
        assert lab.sh(node, "dpkg-query --show --showformat='${Version}' holdfast") == version, f"{node} is not updated"


KINDS = {kind.__name__.replace("_", "-"): kind for kind in (
    power_cut, switch_outage, full_pool, agent_kill, clock_step, certificate_renewal, rolling_update)}
