"""Each verdict of checks.py can be negative. These tests need no lab."""

import struct
import zlib
from itertools import islice
from random import Random

import checks
from checks import Ack, End, Fault, Stall, Usage


def disk(*boots):
    """Record N is from the Nth boot ID. The IDs count the boots, from 1."""
    heads = [(b"HFRECORD" + struct.pack("<QQ", number, boot - 1) + boot.to_bytes(16, "big")).ljust(508, b"\0")
             for number, boot in enumerate(boots, 1)]
    return b"".join(head + zlib.crc32(head).to_bytes(4, "little") for head in heads) + bytes(1024)


def records(*boots):
    return checks.records_of(disk(*boots))


def acks(*boots):
    """One every 100 s, on the node with the boot's number."""
    return [Ack(100 * number, f"node{boot}", boot, number) for number, boot in enumerate(boots, 1)]


def test_lost_and_damaged_records_are_found():
    assert not checks.lost_writes(acks(1, 1, 2), records(1, 1, 2, 2))
    assert checks.lost_writes(acks(1, 1, 2), records(1, 1))
    assert checks.lost_writes(acks(1, 1, 2), records(1, 2, 2))
    damaged = bytearray(disk(1, 1, 1))
    damaged[600] ^= 1
    assert checks.lost_writes(acks(1, 1), checks.records_of(damaged))
    assert checks.disorder(checks.records_of(damaged))


def test_a_second_writer_is_found():
    assert not checks.disorder(records(1, 1, 2)) + checks.second_writers(acks(1, 1, 2))
    assert checks.disorder(records(1, 2, 1))
    assert checks.second_writers(acks(1, 2, 1))
    assert checks.second_writers([*acks(1, 1), Ack(300, "node2", 2, 2)])


def test_a_backup_must_hold_its_instant():
    history = acks(1, 1, 1, 2, 2, 2)
    assert not checks.wrong_backup(records(1, 1, 1), history, 290, 350)
    for boots in [(), (1,), (1, 1, 2), (1, 1, 1, 2, 2)]:
        assert checks.wrong_backup(records(*boots), history, 290, 350), boots


def test_only_a_clock_step_of_that_time_widens_an_instant():
    assert checks.instant_range(2250, [(1000, 1100, 1200)]) == (1020, 2280)
    assert checks.instant_range(2500, [(1000, 1100, 1200)]) == (2470, 2530)


def test_an_end_needs_a_cause_on_its_node_and_at_its_time():
    cut, outage = Fault("cut", 100, 200, ["node1"], ["node1"]), Fault("outage", 300, 400, [], [])
    stall, reset = Stall("node2", 495, 499, "starved"), End(101, "node1", None)

    def cause(*end):
        return checks.explain(End(*end), [reset], [cut, outage], [stall], 10)
    assert checks.guest_ends("web", acks(1, 2, 2)) == [End(100, "node1", "web")]
    assert cause(*reset) == cause(100, "node1", "web") == cut
    assert cause(500, "node2", None) == cause(500, "node2", "web") == stall
    for end in [(150, "node1", None), (101, "node2", None), (101, "node2", "web"), (301, "node1", "web"),
                (301, "node1", None), (500, "node1", None), (550, "node2", None), (450, "node2", "web")]:
        assert cause(*end) is None, end


def test_a_busy_thread_is_not_starved():
    assert checks.is_starved(2, {1: 5, 2: 0}, {1: 6.6, 2: 0})
    assert not checks.is_starved(2, {1: 5, 2: 0}, {1: 6, 2: 1, 3: 9})
    stalls = [Stall("node1", 1, 4, ""), Stall("node1", 2, 5, ""), Stall("node2", 0, 9, "")]
    assert checks.stalled_seconds(stalls, "node1") == 4


def test_each_kind_of_growth_is_found():
    first = Usage(50, 40, 30)
    limit = Usage(*map(sum, zip(first, checks.GROWTH)))
    assert not checks.excess(first, limit)
    assert len(checks.excess(first, Usage(*(it + 1 for it in limit)))) == 3


def test_a_held_image_lock_is_left_over_but_its_record_is_not():
    records = {"status/image-locks/0": [], "status/image-locks/63": [{"image": "p/a", "until_unix_ms": 60_000}]}
    assert checks.held_locks(records, 59) == ["the lock of p/a in status/image-locks/63"]
    assert not checks.held_locks(records, 61)
    assert checks.held_locks({"status/image-locks/64": []}, 0)


def test_only_a_fault_excuses_a_failed_operation():
    assert checks.judge_operation(None, None, True) == (["after"], [])
    assert checks.judge_operation("no grant", None, True)[1]
    assert checks.judge_operation(None, "internal", False)[1]
    assert checks.judge_operation(None, "internal", True) == (["before", "after"], [])
    assert checks.judge_operation(None, "aborted", True) == (["before"], [])


def test_each_deck_has_each_kind():
    dealt = list(islice(checks.deal(Random(1), list("abcdefg")), 14))
    assert sorted(dealt) == [(number, kind) for number in (1, 2) for kind in "abcdefg"]
