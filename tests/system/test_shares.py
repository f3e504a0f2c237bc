"""Directory mappings, the rules of shares, and a Linux guest with the real virtiofsd."""

import os
import signal
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from cluster import descendants, wait
from conftest import formed

# tests/system/run builds it.
GUEST = Path(os.environ["HOLDFAST_CACHE"], "images/shares")
# The last two save an emulated CPU much time.
CMDLINE = "console=ttyS0 quiet mitigations=off cryptomgr.notests"
# For one boot under nested emulation, in seconds.
BOOT = 300

boots_linux = pytest.mark.needs("virtualization")


@pytest.fixture(scope="module")
def cluster():
    yield from formed(count=3)


@pytest.fixture(scope="module")
def machines():
    yield from formed(machines=True)


def mapped(cluster, name, nodes=("n1",)):
    directory = cluster.folder / "exports" / name
    directory.mkdir(parents=True)
    cluster.ctl("mapping", "create", name, *(f"--directory={node}={directory}/" for node in nodes))
    return directory


def refused(cluster, words, *command, stdin=None):
    ran = cluster.ctl(*command, stdin=stdin, check=False)
    assert ran.returncode != 0 and words in ran.stderr, ran.stdout + ran.stderr


def document(name, shares, more=""):
    return f'name = "{name}"\nmemory = "64MiB"\nshares = [{shares}]\n{more}\n[boot]\nfirmware = "shared/guest.bin"\n'


def node_of(cluster, vm):
    return next(listed["node"] for listed in cluster.json("vm", "list")["vms"] if listed["name"] == vm)


def test_a_node_refuses_dangerous_directories(cluster):
    top = cluster.folder
    (top / "config-link").symlink_to("/etc")
    (top / "data-link").symlink_to(top / "n2/data")
    for path, words in [
        ("/", "system directory"), ("/proc/1", "system directory /proc"), (top / "config-link", "directory /etc"),
        (top / "data-link", "n2/data, which belongs"), (top / "n2/run", "n2/run, which belongs"),
        (top / "shared", "shared, which belongs"), (top, "which belongs"), (top / "missing", "node n2: cannot open"),
    ]:
        refused(cluster, words, "mapping", "create", "bad", f"--directory=n2={path}")
    refused(cluster, "system directory /etc", "config", "put", "mappings.toml", "-f", "-",
            stdin='[mappings.bad]\nkind = "directory"\nnodes.n1 = ["/etc"]\n')
    inner = mapped(cluster, "outer") / "inner"
    inner.mkdir()
    refused(cluster, "inside mapping `outer`", "mapping", "create", "bad", f"--directory=n1={inner}")
    refused(cluster, "at most 36", "mapping", "create", "x" * 37, f"--directory=n2={inner}")
    assert "bad" not in [mapping["name"] for mapping in cluster.json("mapping", "list")["mappings"]]
    answer = cluster.admin.get("/api/v1/nodes/n2/directory", params={"directory": str(inner)})
    assert answer.json() == {"directory": str(inner.resolve())}


def test_vms_stay_on_the_nodes_of_their_mapping_and_keep_it(cluster):
    directory, share = mapped(cluster, "media", ["n2", "n3"]), '{ mapping = "media" }'
    refused(cluster, "or a directory that the VM needs", "vm", "create", "-", "--node=n1", stdin=document("a", share))
    for name in ("a", "b"):
        cluster.ctl("vm", "create", "-", "--node=n2", stdin=document(name, share))
    refused(cluster, "or a directory that the VM needs", "vm", "migrate", "a", "n1")
    cluster.ctl("vm", "migrate", "a", "n3")
    wait("the VM belongs to n3", lambda: node_of(cluster, "a") == "n3")
    listed = next(it for it in cluster.json("mapping", "list")["mappings"] if it["name"] == "media")
    assert (listed["kind"], listed["vms"]) == ("directory", ["a", "b"])
    assert listed["devices"] == [{"node": node, "address": str(directory)} for node in ("n2", "n3")]
    refused(cluster, "used by VM `a`", "mapping", "delete", "media")
    for name in ("a", "b"):
        cluster.ctl("vm", "set", name, "--unset", "shares")
    cluster.ctl("mapping", "delete", "media")


def test_a_document_follows_the_rules_of_shares(cluster):
    mapped(cluster, "rules", ["n1", "n2", "n3"])
    for shares, more, words in [
        ('{ mapping = "rules" }', "ha.enabled = true", "writable share `rules`"),
        ('{ mapping = "rules" }, { mapping = "rules" }', "", "shared twice"),
        ('{ mapping = "rules", mount = "/srv" }', "", "only for containers"),
        ('{ mapping = "absent" }', "", "mapping `absent` does not exist"),
        ("", 'machine = "q35"\npci = [{ mapping = "rules" }]', "list it under [[shares]]"),
    ]:
        refused(cluster, words, "vm", "create", "-", stdin=document("ruled", shares, more))
    cluster.create_vm("ruled")
    cluster.ctl("vm", "set", "ruled", "--share", "rules:ro")
    stored = cluster.admin.get("/api/v1/documents/vms%2Fruled.toml").json()["value"]
    assert stored["shares"] == [{"mapping": "rules", "readonly": True}]
    cluster.ctl("vm", "set", "ruled", 'shares=[{ mapping = "rules" }]')
    refused(cluster, "writable share `rules`", "vm", "set", "ruled", "ha.enabled=true")


def test_a_grant_neither_adds_nor_widens_a_share(cluster):
    directory = mapped(cluster, "lent")
    mapped(cluster, "withheld")
    cluster.user("ann")
    cluster.put("access/users/ann.toml", 'grants = [{ role = "operator", tag = "ann" }]\n')
    ann = cluster.api(cluster.token("ann"))
    cluster.create_vm("rented", 'tags = ["ann"]\nshares = [{ mapping = "lent", readonly = true }]\n'
                                'disks = [{ image = "shared/rented.raw", size = "1MiB" }]')
    path, lent = "/api/v1/documents/vms%2Frented.toml", {"mapping": "lent", "readonly": True}
    for answer in [
        ann.patch(path, json={"shares": [{"mapping": "lent"}]}),
        ann.patch(path, json={"shares": [lent, {"mapping": "withheld", "readonly": True}]}),
        ann.post("/api/v1/vms/rented/clone", json={"name": "copy", "create": True}),
    ]:
        assert answer.status_code == 403 and "`shares`" in answer.text, answer.text
    own = {"name": "own", "devices": [{"node": "n1", "address": str(directory)}]}
    assert ann.post("/api/v1/mappings", json=own).status_code == 403
    ann.patch(path, json={"description": "It keeps its share."}).raise_for_status()
    ann.patch(path, json={"shares": []}).raise_for_status()


def daemons(node):
    found = []
    for pid in descendants(node.pid):
        with suppress(OSError):
            if b"virtiofsd\0" in Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(pid)
    return found


class Guest:
    """A VM with deploy/guest/shares-init, a writable share and a read-only one."""

    def __init__(self, cluster):
        self.cluster, self.work, self.docs = cluster, cluster.folder / "exports/work", cluster.folder / "exports/docs"

    def step(self, boot, name):
        def printed():
            lines = self.cluster.ctl("vm", "log", "guest").stdout.split("\n")[:-1]
            line = next((line for line in lines if start in line), None)
            # Polling would take an emulated CPU from the guest.
            time.sleep(0 if line else 2)
            return line
        start = f"boot {boot} {name}: "
        return wait(f"the guest prints {start}", printed, BOOT).partition(start)[2].strip()

    def uses_its_shares(self, boot):
        assert self.step(boot, "reload") == "hello ok"
        assert self.step(boot, "read") == "hello ok"
        assert (self.work / f"copy{boot}").read_bytes() == (self.docs / "large").read_bytes()
        assert "Read-only file system" in self.step(boot, "readonly") and not (self.docs / "new").exists()
        assert "Operation not permitted" in self.step(boot, "device") and not (self.work / "null").exists()

    def keeps_writing(self):
        ticks = self.work / "ticks"
        wait("the guest writes", ticks.exists)
        before = ticks.stat().st_size
        wait("the guest writes again", lambda: ticks.stat().st_size > before)


@pytest.fixture(scope="module")
def guest(machines):
    mapped(machines, "work")
    docs = mapped(machines, "docs")
    (docs / "greeting").write_text("hello\n")
    (docs / "large").write_bytes(os.urandom(1 << 20))
    machines.ctl("image", "import", GUEST / "vmlinuz", "--pool", "shared", "--kind", "kernel")
    machines.ctl("image", "import", GUEST / "shares.cpio", "--pool", "shared", "--kind", "initrd")
    return Guest(machines)


@contextmanager
def started(guest, keys=""):
    cluster = guest.cluster
    for file in guest.work.iterdir():
        file.unlink()
    cluster.ctl("vm", "create", "-", stdin=(
        f'name = "guest"\nmemory = "256MiB"\ndisks = [{{ image = "shared/guest.raw", size = "1MiB" }}]\n{keys}\n'
        'shares = [{ mapping = "work" }, { mapping = "docs", readonly = true }]\n'
        f'[boot]\nkernel = "shared/vmlinuz"\ninitrd = "shared/shares.cpio"\ncmdline = "{CMDLINE}"\n'))
    try:
        cluster.ctl("vm", "start", "guest")
        yield
    finally:
        print(cluster.ctl("vm", "log", "guest", check=False).stdout)
        cluster.ctl("vm", "stop", "guest", check=False)
        cluster.ctl("vm", "delete", "guest", "--with-disks", check=False)


@pytest.mark.quick
@boots_linux
def test_a_guest_uses_its_shares_across_a_reset(machines, guest):
    node = machines.nodes[0]
    with started(guest):
        guest.uses_its_shares(1)
        machines.ctl("vm", "pause", "guest")
        machines.ctl("vm", "resume", "guest")
        guest.keeps_writing()
        refused(machines, "cannot migrate live", "vm", "migrate", "guest")
        refused(machines, "or a share", "vm", "refresh", "guest")
        refused(machines, "has a share", "vm", "snapshot", "create", "guest", "busy", "--memory")
        machines.ctl("vm", "reset", "guest")
        guest.uses_its_shares(2)

        of_docs = [pid for pid in daemons(node) if Path(f"/proc/{pid}/root/greeting").exists()]
        os.kill(of_docs[-1], signal.SIGKILL)
        assert "not connected" in guest.step(2, "lost")
        guest.keeps_writing()
        # The other one hangs, and still ends with its VM.
        os.kill(daemons(node)[-1], signal.SIGSTOP)
        machines.ctl("vm", "stop", "guest")
        wait("no virtiofsd is left", lambda: not daemons(node))


@boots_linux
def test_a_q35_machine_has_shares(machines, guest):
    with started(guest, 'machine = "q35"'):
        guest.uses_its_shares(1)


@boots_linux
def test_a_start_checks_the_directory_again(machines):
    directory = mapped(machines, "swapped")
    directory.rmdir()
    directory.symlink_to(machines.folder / "shared")
    machines.create_vm("late", 'shares = [{ mapping = "swapped" }]')
    refused(machines, "has a symbolic link", "vm", "start", "late")
    assert not daemons(machines.nodes[0])
