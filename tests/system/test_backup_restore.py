"""Restores and verifications: what they make, and what a failure leaves behind."""

import json
import os
import shutil
import subprocess
import tempfile
import tomllib
from pathlib import Path

import pytest
from cluster import PASSWORD, Cluster, wait

MIB = 1 << 20
needs_fuse = pytest.mark.needs("fuse")


class Saved:
    """A stopped VM with two sparse disks, and a repository with one backup of it."""

    def __init__(self, cluster, vm, more="", node=None):
        self.cluster, self.vm, self.pool = cluster, vm, cluster.folder / "shared"
        self.url = cluster.folder / f"repo-{vm}"
        attach(cluster, vm, self.url)
        self.content = []
        for name in ("root", "data"):
            file = cluster.folder / f"{vm}-{name}.raw"
            with open(file, "wb") as disk:
                disk.seek(4 * MIB - 512)
                disk.write(os.urandom(8192))
                disk.truncate(9 * MIB + 512)
            self.content.append(file.read_bytes())
            cluster.ctl("image", "import", file, "--pool", "shared", "--kind", "disk")
        disks = f'disks = [{{ image = "shared/{vm}-root.raw" }}, {{ image = "shared/{vm}-data.raw" }}] # two\n'
        cluster.create_vm(vm, disks + more, node=node)
        cluster.ctl("backup", "create", vm, "--repo", vm)

    def document(self, vm=None):
        return self.cluster.json("vm", "show", vm or self.vm)["document"]

    def disks(self, vm=None):
        return [self.cluster.folder / disk["image"] for disk in tomllib.loads(self.document(vm))["disks"]]

    def read(self, vm=None):
        return [disk.read_bytes() for disk in self.disks(vm)]

    def scribble(self):
        for disk in self.disks():
            with open(disk, "r+b") as file:
                file.write(b"changed")
        return self.read()

    def files(self):
        return sorted(os.listdir(self.pool))

    def run(self, verb, *flags, check=True):
        return self.cluster.ctl("backup", verb, self.vm, "--repo", self.vm, *flags, check=check)

    def refused(self, verb, *flags):
        ran = self.run(verb, *flags, check=False)
        assert ran.returncode != 0, ran.stdout
        return ran.stdout + ran.stderr

    def restic(self, *args, cwd=None):
        environment = {**os.environ, "RESTIC_PASSWORD": PASSWORD, "RESTIC_REPOSITORY": str(self.url)}
        command = ["restic", "--no-cache", *map(str, args)]
        return subprocess.run(command, env=environment, cwd=cwd, check=True, capture_output=True).stdout

    def rewrite(self, change):
        """Replaces the backup by one whose files `change` has altered."""
        [snapshot] = json.loads(self.restic("snapshots", "--json"))
        with tempfile.TemporaryDirectory() as tree:
            self.restic("restore", snapshot["id"], "--target", tree)
            subprocess.run(["chmod", "-R", "u+w", tree], check=True)
            change(Path(tree))
            tags = [word for tag in snapshot["tags"] for word in ("--tag", tag)]
            self.restic("backup", "--host", snapshot["hostname"], *tags, *os.listdir(tree), cwd=tree)
        self.restic("forget", snapshot["id"])


def attach(cluster, name, url):
    password = cluster.folder / "repo-password"
    password.write_text(PASSWORD + "\n")
    cluster.ctl("backup", "repo", "create", name, "--url", url, "--password-file", password)


def names(cluster):
    return sorted(vm["name"] for vm in cluster.json("vm", "list")["vms"])


@needs_fuse
def test_backups_follow_a_renamed_vm_and_not_its_name(cluster):
    def backup(*args):
        ran = cluster.ctl("backup", *args)
        return ran.stdout + ran.stderr

    def listed(vm):
        return cluster.json("backup", "list", vm, "--repo", "reused")["backups"]

    saved = Saved(cluster, "reused")
    saved.scribble()
    cluster.ctl("vm", "rename", "reused", "retired")
    cluster.create_vm("reused")
    [own] = listed("retired")
    assert own["vm"] == "retired" and listed("reused") == []
    assert f"--id {own['id']}" in saved.refused("restore", "--yes")
    assert f"--id {own['id']}" in saved.refused("verify")
    for vm, kept in [("retired", 1), ("reused", 0)]:
        assert f"{kept} to keep" in backup("repo", "prune", "reused", "--vm", vm, "--keep-last", 1, "--dry-run")
    backup("restore", "retired", "--repo", "reused", "--disk", 0, "--yes")
    assert saved.read("retired")[0] == saved.content[0]
    assert "of another VM" in backup("restore", "reused", "--repo", "reused", "--id", own["id"], "--disk", 1, "--yes")
    assert saved.read() == saved.content[1:]


@needs_fuse
def test_in_place_needs_confirmation_and_leaves_only_sparse_restored_disks(cluster):
    saved = Saved(cluster, "place")
    changed, old = saved.scribble(), saved.disks()
    assert "--yes" in saved.refused("restore")
    assert saved.read() == changed
    saved.run("restore", "--yes")
    assert saved.read() == saved.content
    assert all(disk.stat().st_blocks * 512 < MIB for disk in saved.disks())
    assert not any(disk.exists() for disk in old)
    assert "# two" in saved.document()


@pytest.mark.full
def test_one_disk_leaves_the_other_and_a_snapshot_keeps_its_image(cluster):
    saved = Saved(cluster, "one")
    changed, old = saved.scribble(), saved.disks()
    cluster.ctl("vm", "snapshot", "create", "one", "before")
    assert "shared/one-data.raw" in saved.refused("restore", "--disk", "2", "--yes")
    saved.run("restore", "--disk", "1", "--yes")
    assert saved.read() == [changed[0], saved.content[1]]
    assert saved.disks()[0] == old[0] and old[1].read_bytes() == changed[1]


@pytest.mark.full
def test_a_vmid_means_the_existing_vm(cluster):
    saved = Saved(cluster, "numbered", "vmid = 4712")
    saved.scribble()
    assert [it["vm"] for it in cluster.json("backup", "list", 4712, "--repo", "numbered")["backups"]] == ["numbered"]
    cluster.ctl("vm", "set", "numbered", "protected=true")
    assert "protected=false" in cluster.ctl("backup", "restore", 4712, "--repo", "numbered", check=False).stderr
    cluster.ctl("vm", "set", "numbered", "protected=false")
    cluster.ctl("backup", "restore", 4712, "--repo", "numbered", "--yes")
    assert saved.read() == saved.content
    absent = cluster.ctl("backup", "restore", 4713, "--repo", "numbered", check=False)
    assert "no backup of VM `4713`" in absent.stdout + absent.stderr


@needs_fuse
def test_a_copy_has_its_own_identity_in_another_pool(cluster):
    saved = Saved(cluster, "source", "vmid = 4711")
    changed = saved.scribble()
    cluster.ctl("storage", "create", "own", "--kind", "local-dir", "--create", "--path", cluster.folder / "own")
    assert "already exists" in saved.refused("restore", "--as", "source", "--yes")
    saved.run("restore", "--as", "copy", "--pool", "own")
    assert saved.disks("copy") == [cluster.folder / "own/copy-root.raw", cluster.folder / "own/copy-data.raw"]
    assert saved.read("copy") == saved.content and saved.read() == changed
    assert "vmid" not in saved.document("copy")


@pytest.mark.full
def test_a_new_cluster_needs_only_the_url_and_the_password(cluster):
    saved = Saved(cluster, "lost")
    folder = Path(tempfile.mkdtemp(prefix="hf-"))
    try:
        with Cluster(folder) as new:
            new.ctl("image", "delete", "shared/guest.bin")
            attach(new, "found", saved.url)
            new.ctl("backup", "restore", "lost", "--repo", "found")
            then, now = (it.json("vm", "show", "lost") for it in (cluster, new))
            assert (now["id"], now["document"]) == (then["id"], then["document"])
            assert [(folder / f"shared/lost-{it}.raw").read_bytes() for it in ("root", "data")] == saved.content
            assert (folder / "shared/guest.bin").read_bytes() == (saved.pool / "guest.bin").read_bytes()
            # A different VM with the same name has the newest backup in the shared repository.
            new.ctl("vm", "delete", "lost", "--yes")
            new.create_vm("lost", 'disks = [{ image = "shared/lost-data.raw" }]')
            new.ctl("backup", "create", "lost", "--repo", "found")
            saved.scribble()
            saved.run("restore", "--yes")
            assert saved.read() == saved.content
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@pytest.mark.full
def test_a_new_vm_gets_the_firewall_rules_or_a_warning(cluster):
    def rules(vm):
        return cluster.ctl("config", "get", f"firewall/vms/{vm}.toml", check=False).stdout.strip()

    def restore(*flags):
        ran = saved.run("restore", *flags)
        return ran.stdout + ran.stderr

    saved = Saved(cluster, "walled")
    text = '# SSH only\ndefault_in = "drop"\n[[rules]]\naction = "accept"\nsource = ["set:admins"]'
    cluster.ctl("firewall", "address-set", "put", "admins", "192.0.2.0/24")
    cluster.put("firewall/vms/walled.toml", text + "\n")
    cluster.ctl("backup", "create", "walled", "--repo", "walled")
    assert "firewall" not in restore("--as", "walled-copy")
    assert rules("walled-copy") == text

    cluster.put("firewall/vms/walled.toml", 'default_in = "drop"\n')
    assert "keeps its present firewall rules" in restore("--yes")
    assert rules("walled") == 'default_in = "drop"'

    # As on a new cluster, the rules now name a set that does not exist.
    cluster.ctl("vm", "delete", "walled-copy", "--yes")
    cluster.ctl("firewall", "address-set", "delete", "admins")
    output = restore("--as", "walled-open")
    assert "warning: walled-open has no firewall rules" in output and "`admins`" in output
    assert rules("walled-open") == "" and saved.read("walled-open") == saved.content


def lose_segment(tree):
    (tree / "disks/1/00000/0001").unlink()


def add_disk(tree):
    document = tree / "files/vm.toml"
    document.write_text(document.read_text().replace("}] # two", '}, { image = "shared/other.raw" }]'))


@pytest.mark.full
@pytest.mark.parametrize("vm, change, cause", [
    ("gap", lose_segment, "disks/1/00000/0001 is missing"), ("extra", add_disk, "lacks disk 2")])
def test_a_malformed_backup_leaves_the_vm_untouched(cluster, vm, change, cause):
    saved = Saved(cluster, vm)
    saved.rewrite(change)
    before = saved.scribble(), saved.document(), saved.files()
    assert cause in saved.refused("restore", "--yes")
    assert (saved.read(), saved.document(), saved.files()) == before


def proofs(saved):
    listed = saved.cluster.json("backup", "list", saved.vm, "--repo", saved.vm)
    return [backup["proven_unix_ms"] for backup in listed["backups"]]


def test_only_a_sign_of_life_proves_a_backup(machines):
    saved = Saved(machines, "alive", 'nics = [{ network = "lan" }]')
    machines.ctl("vm", "start", "alive")
    assert "stop it first" in saved.refused("restore")
    assert "stop it first" in saved.refused("restore", "--yes")
    before = names(machines), saved.files()
    # The firmware prints a banner, which is no login prompt.
    assert "no sign of life" in saved.refused("verify", "--boot-timeout", "3s")
    assert proofs(saved) == [None]
    vmid = machines.json("vm", "show", "alive")["vmid"]
    machines.ctl("backup", "verify", vmid, "--repo", "alive", "--console", "guest ready")
    assert proofs(saved)[0] > 0
    assert (names(machines), saved.files()) == before


def test_a_verification_has_no_network_and_is_removed_after_a_crash(machines):
    saved = Saved(machines, "crash", 'nics = [{ network = "lan" }]')
    before, node = (names(machines), saved.files()), machines.node("n2")
    saved.run("verify", "--node", "n2", "--console", "never", "--no-wait")
    [temporary] = wait("the temporary VM exists", lambda: set(names(machines)) - set(before[0]))
    wait("it runs", lambda: machines.json("vm", "show", temporary)["phase"] == "started")
    assert not tomllib.loads(saved.document(temporary)).get("nics")
    assert saved.read(temporary) == saved.content
    node.kill()
    node.start()
    machines.wait_online()
    wait("the VM and its disks are gone", lambda: (names(machines), saved.files()) == before)
    assert proofs(saved) == [None]
