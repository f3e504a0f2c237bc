"""What a backup skips, and the ways in which a disk changes while no VM process tracks it."""

import json
import random

import pytest
from cluster import Cluster
from repositories import Repository, rebuilt

SEGMENT = 4 << 20
SIZE = 2 * SEGMENT
pytestmark = [pytest.mark.full, pytest.mark.needs("kvm")]


@pytest.fixture(scope="module")
def repo(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("versions"), 3, machines=True) as cluster, Repository(cluster, "nas") as repo:
        yield repo


class Idle:
    """A stopped VM with two disks of the same size, which its guest never writes."""

    def __init__(self, repo, name):
        self.repo, self.cluster, self.name = repo, repo.cluster, name
        self.images = [f"{name}-{number}.raw" for number in range(2)]
        for image in self.images:
            source = self.cluster.folder / image
            source.write_bytes(random.Random(image).randbytes(SIZE))
            self.cluster.ctl("image", "import", source, "--pool", "shared", "--name", image, "--kind", "disk")
        disks = ", ".join(f'{{ image = "shared/{image}" }}' for image in self.images)
        self.cluster.create_vm(name, f"disks = [{disks}]", node=self.cluster.nodes[0].name)

    def do(self, verb, *more):
        self.cluster.ctl("vm", *verb.split(), self.name, *more)

    def path(self, number):
        return self.cluster.folder / "shared" / self.images[number]

    def overwrite(self, number):
        with open(self.path(number), "r+b") as disk:
            disk.seek(SEGMENT + 17)
            disk.write(b"written by another program")

    def back_up(self, *flags, repo=None):
        """Compares the backup with the disks. Returns how many whole segments it read."""
        repo = repo or self.repo
        result = json.loads(self.cluster.json("backup", "create", self.name, "--repo", repo.name, *flags)["result"])
        out = repo.folder / result["id"]
        repo.restic("restore", result["id"], "--target", out)
        for number in range(len(self.images)):
            saved = rebuilt(out, number)
            is_equal = saved == self.path(number).read_bytes()
            assert is_equal, f"the backup of disk {number} differs from the disk"
        return result["read_bytes"] // SEGMENT


def test_versions_survive_starts_stops_and_migrations(repo):
    vm = Idle(repo, "idle")
    assert vm.back_up() == 4
    assert vm.back_up() == 0
    vm.do("start")
    assert vm.back_up() == 0
    here = vm.cluster.json("vm", "show", vm.name)["node"]
    vm.do("migrate", next(node.name for node in vm.cluster.nodes if node.name != here))
    vm.do("stop")
    assert vm.back_up() == 0
    assert vm.back_up("--full") == 4


@pytest.mark.parametrize("then", ["stopped", "started"])
def test_a_file_that_was_written_while_the_vm_was_stopped_is_read_again(repo, then):
    vm = Idle(repo, f"offline-{then}")
    vm.do("start")
    vm.back_up()
    vm.do("stop")
    vm.overwrite(1)
    if then == "started":
        vm.do("start")
    assert vm.back_up() == 2


def test_a_rollback_is_read_again_and_after_a_resize_only_the_new_part(repo):
    vm = Idle(repo, "rollback")
    vm.do("snapshot create", "before")
    vm.overwrite(0)
    vm.back_up()
    vm.do("snapshot restore", "before")
    vm.do("start")
    assert vm.back_up() == 4
    vm.do("disk resize", "0", "+4MiB")
    assert vm.back_up() == 1
    vm.do("stop")
    vm.do("disk resize", "1", "+4MiB")
    assert vm.back_up() == 1


def test_a_disk_that_takes_the_place_of_another_is_read_again(repo):
    vm = Idle(repo, "shifted")
    vm.back_up()
    vm.do("set", "--unset", "disks[0]")
    del vm.images[0]
    assert vm.back_up() == 2


def test_a_backup_to_one_repository_hides_no_change_from_another(repo):
    vm = Idle(repo, "twice")
    with Repository(vm.cluster, "second") as second:
        vm.back_up(repo=second)
        vm.overwrite(0)
        assert vm.back_up() == 4
        assert vm.back_up(repo=second) == 2
