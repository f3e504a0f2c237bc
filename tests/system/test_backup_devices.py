"""Backups of UEFI variables, of TPM state, and of disks on other buses and in other formats."""

import json
import os
import tomllib

import pytest
from cluster import HERE, Cluster, run, wait
from repositories import Repository
from writer import MIB, read_image

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    """Nodes whose UEFI firmware is tpm.s."""
    folder = tmp_path_factory.mktemp("devices")
    code, variables = folder / "code.fd", folder / "variables.fd"
    run("as", "--32", HERE / "tpm.s", "-o", folder / "tpm.o")
    run("ld", "-m", "elf_i386", "-Ttext=0", "-e0", "--oformat=binary", folder / "tpm.o", "-o", code)
    variables.write_bytes(b"\xff" * (528 << 10))
    # As with OVMF, both fill a flash of 4 MiB.
    code.write_bytes(code.read_bytes().rjust(4 * MIB - variables.stat().st_size, b"\xff"))
    with Cluster(folder, 3, f'uefi = "{code}"\nuefi_variables = "{variables}"', machines=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def repo(machines):
    with Repository(machines, "nas") as repo:
        yield repo


def document(cluster, vm):
    return tomllib.loads(cluster.json("vm", "show", vm)["document"])


def back_up(repo, vm):
    return json.loads(repo.cluster.json("backup", "create", vm, "--repo", repo.name)["result"])


def state_files(cluster, vm):
    variables = cluster.folder / "shared" / document(cluster, vm)["boot"].get("variables", f"{vm}.efivars")
    return variables, variables.with_suffix(".tpm")


def state(cluster, vm):
    return [path.read_bytes() for path in state_files(cluster, vm)]


def boot(cluster, vm):
    """Starts the VM, and waits until its guest has changed the TPM's state."""
    tpm = state_files(cluster, vm)[1]
    before = tpm.read_bytes() if tpm.exists() else b""
    cluster.ctl("vm", "start", vm)
    wait(f"{vm} starts its TPM", lambda: "TPM started" in cluster.ctl("vm", "log", vm).stdout
         and tpm.read_bytes() != before)


def change_state(cluster, vm):
    """Starts a stopped VM with other variables, and gives it another TPM state."""
    variables = state_files(cluster, vm)[0]
    variables.write_bytes(os.urandom(variables.stat().st_size))
    boot(cluster, vm)


@pytest.mark.parametrize("vm, consistency", [("running", "crash"), ("stopped", "stopped")])
def test_uefi_variables_and_tpm_state_are_restored(machines, repo, vm, consistency):
    machines.ctl("vm", "create", "-", stdin=(
        f'name = "{vm}"\nmemory = "64MiB"\nmachine = "q35"\ntpm = true\n'
        f'disks = [{{ image = "shared/{vm}.raw", size = "1MiB" }}]\n[boot]\nuefi = true\n'))
    boot(machines, vm)
    machines.ctl("vm", "stop", vm)
    change_state(machines, vm)
    if vm == "stopped":
        machines.ctl("vm", "stop", vm)
    saved = state(machines, vm)
    assert all(any(part) for part in saved)
    assert back_up(repo, vm)["consistency"] == consistency

    if vm == "running":
        machines.ctl("vm", "stop", vm)
    change_state(machines, vm)
    machines.ctl("vm", "stop", vm)
    changed, old = state(machines, vm), state_files(machines, vm)
    assert all(now != then for now, then in zip(changed, saved))
    machines.ctl("backup", "restore", vm, "--repo", repo.name, "--as", f"{vm}-copy")
    assert state(machines, f"{vm}-copy") == saved and state(machines, vm) == changed
    machines.ctl("backup", "restore", vm, "--repo", repo.name, "--yes")
    assert state(machines, vm) == saved
    assert not any(path.exists() for path in old)
    for restored in (vm, f"{vm}-copy"):
        boot(machines, restored)
        assert state(machines, restored)[0] == saved[0]


def test_disks_of_a_running_vm_keep_their_bus_and_format(machines, repo):
    kinds = [(bus, format) for bus in ("scsi", "sata") for format in ("raw", "qcow2")]
    contents, text = [], 'machine = "q35"\n'
    for bus, format in kinds:
        source, name = machines.folder / "source.raw", f"{bus}.{format}"
        contents.append(bytes(4 * MIB - 512) + os.urandom(8192) + bytes(MIB))
        source.write_bytes(contents[-1])
        kind = "disk" if format == "raw" else format
        machines.ctl("image", "import", source, "--pool", "shared", "--name", name, "--kind", kind)
        text += f'[[disks]]\nimage = "shared/{name}"\nbus = "{bus}"\nformat = "{format}"\n'
    machines.create_vm("buses", text, start=True)
    assert back_up(repo, "buses")["consistency"] == "crash"
    machines.ctl("vm", "stop", "buses")
    for vm, flags in [("buses-copy", ["--as", "buses-copy"]), ("buses", ["--yes"])]:
        machines.ctl("backup", "restore", "buses", "--repo", repo.name, *flags)
        disks = document(machines, vm)["disks"]
        assert [(disk["bus"], disk.get("format", "raw")) for disk in disks] == kinds
        for disk, (_, format), content in zip(disks, kinds, contents):
            path = machines.folder / disk["image"]
            assert path.read_bytes().startswith(b"QFI\xfb") == (format == "qcow2")
            is_equal = read_image(path) == content
            assert is_equal, f"{path} differs from its source"
        machines.ctl("vm", "start", vm)
