"""Sequences of operations by several users, with reused names and agent kills, compared with a model."""

import os
from contextlib import ExitStack, contextmanager

import pytest
from conftest import formed
from sequences.operations import (Adopt, BackUp, Clone, Create, Delete, Grant, Move, Rename, Resize, Restore, Rollback,
                                  Snapshot, Tag)
from sequences.player import Kill, Player
from sequences.site import Site

FIRST, COUNT = int(os.environ.get("HOLDFAST_FIRST_SEQUENCE", 1)), int(os.environ.get("HOLDFAST_SEQUENCES", 3))
WEB, NEXT = Create("web", "ann", "shared/a.raw"), Create("next", "bob", "shared/b.raw")
SWAP = [Rename("web", "old"), Rename("next", "web")]
# Each is written after a known fault.
FIXED = {
    "a restore after two renames": [WEB, NEXT, BackUp("web"), BackUp("next"), *SWAP, Restore("web"), Restore("old")],
    "a restore keeps withdrawn access away": [WEB, BackUp("web"), Tag("web", ("bob",)), Restore("web")],
    "a new vm inherits no snapshot": [
        WEB, Snapshot("web", "s1"), Delete("web", with_disks=False), Adopt("web", "bob", WEB.image),
        Rollback("web", "s1")],
    "a grant follows its vm": [WEB, NEXT, Grant("web", "cat"), *SWAP],
    "a grant ends with its vm": [Grant("web", "cat"), WEB, Delete("web"), Create("web", "bob", "shared/b.raw")],
    "a killed clone leaves nothing": [WEB, Resize("web", 64 << 20), Kill(Clone("web", "db"), at_new_file=True)],
    "a killed move leaves nothing": [WEB, Resize("web", 64 << 20), Kill(Move("web", "local/b.raw"), at_new_file=True)],
    "a task outlives its agent": [WEB, Snapshot("web", "s1"), Kill(Delete("web"))],
    "a plain delete keeps its task": [WEB, Kill(Delete("web", with_disks=False))],
    "a killed backup ends as its task says": [
        WEB, Kill(BackUp("web"), point="opened"), Kill(BackUp("web"), point="commit")],
    "a restore replaces a renamed disk": [
        WEB, BackUp("web"), Move("web", "local/b.raw"), Rename("web", "db"), Move("db", "shared/c.raw"), Restore("db")],
    "a deleted vm does not hold its disk": [
        WEB, Snapshot("web", "s1"), Delete("web", with_disks=False), Adopt("db", "bob", WEB.image),
        Move("db", "local/b.raw")],
}


@pytest.fixture(scope="module")
def play():
    """Sequences share a cluster. The one after a failure gets a new cluster."""
    site = None

    def play(steps_of):
        nonlocal site
        try:
            site = site or Site(stack.enter_context(contextmanager(formed)()))
            player = Player(site)
            player.play(steps_of(player))
        except BaseException:
            if site:
                print(*site.node.log().splitlines()[-15:], sep="\n")
            site = None
            stack.close()
            raise
    with ExitStack() as stack:
        yield play


@pytest.mark.parametrize("name", FIXED, ids=lambda name: name.replace(" ", "_"))
def test_fixed(play, name):
    play(lambda _: FIXED[name])


@pytest.mark.parametrize("seed", range(FIRST, FIRST + COUNT))
def test_seed(play, seed):
    play(lambda player: player.random_steps(seed))
