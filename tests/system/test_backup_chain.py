"""Chains of backups of a guest that writes all the time. Each must restore to exactly the disks of its instant."""

import re
import subprocess
from contextlib import ExitStack

import pytest
from cluster import HERE, LIMIT, wait
from repositories import LOCK, PACK, S3, Repository, Rest, Sftp, find_weed
from writer import Writer, assert_full, assert_incremental, assert_instant, read_image

KINDS = ["directory", pytest.param("s3", marks=pytest.mark.skipif(not find_weed(), reason=(
    "needs SeaweedFS: put `weed` on the PATH, or install micromamba and run deploy/setup --tests")))]


@pytest.fixture(scope="module")
def chain(machines):
    """The repositories, the VM, and for each repository a backup after each event."""
    with ExitStack() as stack:
        kinds = {"directory": Repository, "rest": Rest, **({"s3": S3} if find_weed() else {})}
        repos = {name: stack.enter_context(kind(machines, name)) for name, kind in kinds.items()}
        backups = {name: {} for name in repos if name != "rest"}
        wait("all nodes vote", lambda: machines.json("cluster", "status")["failures_tolerated"] == 1)
        vm = Writer(machines, "web", "n2", ha=True)

        def back_up(event):
            for name, made in backups.items():
                made[event] = vm.back_up(name)
            # These writes precede the next event, which must not forget them.
            vm.advance()

        back_up("first")
        back_up("writes")
        machines.ctl("vm", "migrate", "web", "n3")
        vm.advance()
        back_up("migration")

        with repos["rest"].relay.holding(PACK) as held:
            vm.begin("rest")
            held()
            machines.node("n3").kill()
            repos["rest"].relay.close()
        repos["rest"].relay.open()
        wait("the VM fails over", lambda: machines.json("vm", "show", "web")["node"] in ("n1", "n2"))
        vm.advance()
        back_up("failover")
        machines.node("n3").start()
        machines.wait_online()

        machines.ctl("vm", "stop", "web")
        machines.ctl("vm", "start", "web")
        vm.advance()
        back_up("restart")
        machines.ctl("vm", "stop", "web")
        for name, made in backups.items():
            made["stop"] = vm.back_up(name)
        yield repos, vm, backups


@pytest.mark.parametrize("kind", KINDS)
def test_each_backup_restores_to_the_disks_of_its_instant(chain, kind):
    _, vm, backups = chain
    assert vm.listed(kind) == {backup.id for backup in backups[kind].values()}
    steps = [vm.assert_restores(backup) for backup in backups[kind].values()]
    assert steps == sorted(set(steps)) and len(steps) == 6
    assert steps[-1] == assert_instant([read_image(path) for path in vm.images()], vm.step, vm.step + 1)


@pytest.mark.parametrize("kind", KINDS)
def test_only_the_first_backup_and_the_one_after_the_failover_read_whole_disks(chain, kind):
    made = chain[2][kind]
    assert_full(made["first"])
    assert_incremental(made["writes"], made["first"])
    assert_incremental(made["migration"], made["writes"])
    assert_full(made["failover"])
    assert_incremental(made["restart"], made["failover"])
    assert_incremental(made["stop"], made["restart"])


def test_the_backup_that_the_power_cut_interrupted_is_not_listed(chain):
    assert chain[1].listed("rest") == set()


@pytest.mark.parametrize("kind", KINDS)
def test_stock_restic_finds_no_damage(chain, kind):
    assert "no errors were found" in chain[0][kind].restic("check", "--read-data").stdout


@pytest.mark.parametrize("kind", KINDS)
def test_the_manuals_recipe_rebuilds_a_disk(chain, kind, tmp_path):
    repos, vm, _ = chain
    manual = (HERE / "../../docs/how-to/backups.md").read_text()
    [recipe] = re.findall(r"^    restic restore .*\n(?:    .*\n)*", manual, re.M)
    subprocess.run(["sh", "-ec", recipe], cwd=tmp_path, env=repos[kind].restic_environment(), check=True, timeout=LIMIT)
    # The last backup is of the stopped VM.
    same = (tmp_path / "web.raw").read_bytes() == vm.images()[0].read_bytes()
    assert same


def test_a_chain_over_sftp(machines):
    with Sftp(machines, "sftp") as repo:
        vm = Writer(machines, "files", "n2")
        first = vm.back_up("sftp")
        vm.advance()
        second = vm.back_up("sftp")
        machines.ctl("vm", "stop", "files")
        assert_incremental(second, first)
        assert vm.assert_restores(first) < vm.assert_restores(second)
        repo.restic("check", "--read-data")


def test_a_migration_does_not_wait_for_a_stalled_backup(machines):
    with Rest(machines, "stalled") as repo:
        vm = Writer(machines, "mover", "n1")
        first = vm.back_up("stalled")
        vm.advance()
        # restic locks the repository before it reads anything.
        with repo.relay.holding(LOCK) as held:
            stalled = vm.begin("stalled")
            held()
            machines.ctl("vm", "migrate", "mover", "n2")
        vm.failure(stalled)
        assert vm.listed("stalled") == {first.id}
        second = vm.back_up("stalled")
        machines.ctl("vm", "stop", "mover")
        assert_incremental(second, first)
        vm.assert_restores(second)
