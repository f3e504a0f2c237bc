"""The verdicts of the suite, as pure functions. Each returns what is wrong as a list of sentences.

Times are those of clock.py, in seconds since 1970.
"""

import struct
import zlib
from collections import namedtuple

SECTOR, MIB = 512, 1 << 20
# A record that a guest's disk has acknowledged, as the lab's switch saw it.
Ack = namedtuple("Ack", "at node boot number")
Record = namedtuple("Record", "number boots_before boot")
# The last sign of life of a boot that has ended. `guest` is None for the node's own boot.
End = namedtuple("End", "at node guest")
# `resets` and `restarts`: the nodes that it may reset once, and those whose guests it may restart.
Fault = namedtuple("Fault", "name start end resets restarts")
Stall = namedtuple("Stall", "node start end how")
Usage = namedtuple("Usage", "memory descriptors database")

# A fifth of the default lease, and half of what its watchdog allows.
STALL_S = 2
# Stalls that fill more of a run could explain anything.
STALLED_SHARE = 0.25
# The nodes have no time server, and a backup's time is its node's.
CLOCK_SLACK_S = 30
# Over the agent's figures at the start of the run.
GROWTH = Usage(memory=192 * MIB, descriptors=64, database=160 * MIB)
IMAGE_LOCKS = "status/image-locks/"
# A busy cluster gives these answers without any fault.
TRANSIENT = {"no-answer", "no-quorum", "node-unreachable", "outcome-unknown", "conflict", "leader-changing",
             "unavailable", "deadline-exceeded", "aborted"}


def decode(sector):
    """See tests/src/guest/records.rs."""
    if sector[:8] != b"HFRECORD" or zlib.crc32(sector[:508]).to_bytes(4, "little") != sector[508:]:
        return None
    return Record(*struct.unpack_from("<QQ", sector, 8), int.from_bytes(sector[24:40], "big"))


def records_of(data):
    """Up to the last valid record. A sector without one is None."""
    records = [decode(data[at:at + SECTOR]) for at in range(0, len(data), SECTOR)]
    while records and not records[-1]:
        records.pop()
    return records


def disorder(records):
    """Each boot continues after the last record of the previous one."""
    last = Record(0, -1, None)
    for number, record in enumerate(records, 1):
        if not record or record.number != number:
            return [f"the place of record {number} holds {record}"]
        if record.boots_before != last.boots_before + (record.boot != last.boot):
            return [f"two writers: {record} follows {last}"]
        last = record
    return []


def lost_writes(acks, records):
    lost = [ack for ack in acks
            if ack.number > len(records) or getattr(records[ack.number - 1], "boot", None) != ack.boot]
    return [f"{len(lost)} acknowledged records are lost, the first is {lost[0]}"] if lost else []


def second_writers(acks):
    """The numbers only rise, and a boot never writes after its successor."""
    ended = set()
    for before, ack in zip(acks, acks[1:]):
        if ack.number <= before.number or ack.boot in ended:
            return [f"two writers: {ack} came after {before}"]
        if ack.boot != before.boot:
            ended.add(before.boot)
    return []


def instant_range(at, clock_steps):
    """The true times that a node's time can stand for. A clock step is (start, end, seconds ahead)."""
    times = [at] + [at - ahead for start, end, ahead in clock_steps
                    if start - CLOCK_SLACK_S <= at - ahead <= end + CLOCK_SLACK_S]
    return min(times) - CLOCK_SLACK_S, max(times) + CLOCK_SLACK_S


def wrong_backup(records, acks, earliest, latest):
    """A restored disk holds the guest's history up to an instant between the two times."""
    due = [ack for ack in acks if ack.at < earliest or ack.number <= len(records)]
    # The record after the last announced one may have been on the disk already.
    later = [ack for ack in acks if ack.at > latest and ack.number < len(records)]
    return [*([] if records else ["it has no record"]), *disorder(records), *lost_writes(due, records),
            *([f"it has {later[0]}, which was written after its instant"] if later else [])]


def guest_ends(guest, acks):
    return [End(before.at, before.node, guest) for before, ack in zip(acks, acks[1:]) if ack.boot != before.boot]


def explain(end, ends, faults, stalls, lease_s):
    """The Fault, the Stall or the node's End that explains an End, or None."""
    # A guest writes twice a second, and so does the monitor in a node.
    during = [fault for fault in faults if fault.start - lease_s <= end.at <= fault.end]
    resets = [it for it in ends if it.node == end.node and not it.guest]
    if end.guest:
        # A fault may hold the guest, which is then silent long before it ends.
        first, last = end.at - 2 * lease_s, max([end.at + lease_s, *(fault.end for fault in during)])
        causes = [fault for fault in during if end.node in fault.restarts]
        causes += [reset for reset in resets if end.at - lease_s <= reset.at <= last]
    else:
        first, last = end.at - lease_s, end.at + lease_s / 2
        causes = [fault for fault in during if end.node in fault.resets
                  and not any(fault.start - lease_s <= reset.at < end.at for reset in resets)]
    causes += [stall for stall in stalls if stall.node == end.node and stall.start <= last and stall.end >= first]
    return causes[0] if causes else None


def is_starved(seconds, waited_before, waited_after):
    """Whether a thread spent three quarters of the time waiting for a CPU. The maps hold seconds by thread."""
    return any(waited - waited_before.get(thread, waited) >= 0.75 * seconds for thread, waited in waited_after.items())


def stalled_seconds(stalls, node):
    total = until = 0
    for stall in sorted(it for it in stalls if it.node == node):
        total += max(0, stall.end - max(until, stall.start))
        until = max(until, stall.end)
    return total


def excess(first, now):
    return [f"its {name} grew from {before} to {after}, by more than {limit}"
            for name, before, after, limit in zip(Usage._fields, first, now, GROWTH) if after - before > limit]


def held_locks(records, now):
    """`records`: the entries of each key below IMAGE_LOCKS. The 64 keys stay, as does a killed agent's expired lock."""
    known = {f"{IMAGE_LOCKS}{number}" for number in range(64)}
    return [*(f"the key {key}" for key in sorted(set(records) - known)),
            *(f"the lock of {entry['image']} in {key}" for key, entries in sorted(records.items())
              for entry in entries if entry["until_unix_ms"] > 1000 * now)]


def judge_operation(refusal, reason, is_disturbed):
    """The states that the cluster may be in after a request, and what is wrong with its answer.

    `refusal`: why the model refuses it, if it does. `reason`: the code of its error, or None.
    """
    if not reason:
        return ["after"], [f"it succeeded, although {refusal}"] if refusal else []
    if reason in ("aborted", "no-quorum"):
        return ["before"], []
    if is_disturbed or reason in TRANSIENT:
        return ["before", "after"], []
    return ["before"], [] if refusal else ["it failed without a fault"]


def deal(random, kinds):
    """Yields the number of the deck and a kind, for ever. Each deck has each kind once."""
    number = 0
    while kinds:
        number += 1
        yield from ((number, kind) for kind in random.sample(kinds, len(kinds)))
