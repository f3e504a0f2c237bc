"""A month of a small cluster's life. docs/contributing/lab.md describes the run."""

import time
import traceback
from contextlib import ExitStack, contextmanager
from random import Random
from threading import Thread

import clock
import pytest
from checks import deal
from evidence import Evidence
from faults import KINDS, Strike
from lab import CACHE, NODES, wait
from machines import RECOVERY, Failure, MonthLab
from monitor import Monitor
from tenants import Tenants
from workload import SharedSite, Workload

# Operations before each fault, and the pause between two during a fault, in seconds.
CALM_STEPS, PAUSE_S = 3, 5
# A further update does not begin this close to the end.
UPDATE_S = 1200


class Month:
    def __init__(self, lab, monitor, tenants):
        self.lab, self.monitor, self.tenants, self.guests = lab, monitor, tenants, tenants.guests
        self.faults, self.clock_steps = [], []

    @contextmanager
    def reporting(self, subject):
        """The run continues after a failure in the block."""
        try:
            yield
        except Exception as error:
            self.lab.note(traceback.format_exc())
            self.lab.report(subject, [f"{type(error).__name__}: {error}"])

    def settle(self):
        """Waits until all nodes are online, all disks have two current copies, and all guests write."""
        since, missing = clock.now(), []
        said = since

        def is_settled():
            nonlocal said
            ha = self.lab.get("/ha")
            failed = [f"{it['vm']}: {it['reason']}" for it in ha["resources"] if it["state"] == "error"]
            assert not failed, f"HA has given up on {failed}"
            missing[:] = [f"{it['name']} is {it['state']}" for it in ha["nodes"] if it["state"] != "online"]
            missing.extend(f"{it['image']} is {it['state']}: {it['risk']}" for it in ha["replicated_disks"]
                           if it["state"] != "in-sync" or it["moving_to"])
            recently = max(since, clock.now() - 10)
            missing.extend(f"{it.name} does not write" for it in self.guests
                           if not self.monitor.writes_since(it, recently))
            if not (ha["quorum"] and self.monitor.sees_all_since(recently)):
                missing.append("a node is silent")
            self.lab.note(f"waiting for: {missing}")
            if missing and clock.now() - said > 120:
                said = clock.now()
                self.lab.say(f"  still waiting: {', '.join(missing)}")
            return not missing
        wait(lambda: f"the cluster recovers: {missing}", is_settled, RECOVERY, 5)

    def strike(self, strike):
        try:
            findings = len(self.lab.findings)
            with self.reporting(strike.kind):
                KINDS[strike.kind](strike)
            with self.reporting(f"the recovery from {strike.kind}"):
                if len(self.lab.findings) > findings:
                    self.lab.repair()
                    self.lab.tidy()
                self.settle()
                strike.absent = ()
                self.lab.say(f"  recovered from {strike.kind}")
        finally:
            if strike.fault:
                self.faults.append(strike.fault._replace(end=clock.now()))
            strike.over.set()

    def play_round(self, strike):
        for _ in range(CALM_STEPS):
            self.workload.step()
        Thread(target=self.strike, args=[strike], daemon=True).start()
        while not strike.over.wait(PAUSE_S * clock.factor):
            self.workload.step(strike)

    def check(self):
        self.settle()
        for node in NODES:
            self.lab.set_clock(node)
        for check in (self.evidence.ends, self.evidence.disks, self.tenants.check_overlay, self.tenants.check_grants,
                      self.evidence.backups, self.workload.end_sequence, self.evidence.usage):
            with self.reporting(check.__name__):
                check()

    def spread(self):
        """Migrates one guest to a node that has none, because failovers and drains pile them up."""
        nodes = [self.monitor.acks(guest)[-1].node for guest in self.guests]
        moves = [(guest, copy["node"]) for guest, node in zip(self.guests, nodes) if nodes.count(node) > 1
                 for copy in self.lab.get(f"/vms/{guest.name}")["replicated_disks"][0]["copies"]
                 if copy["node"] not in nodes]
        for guest, target in moves[:1]:
            self.lab.say(f"  migrating {guest.name} to {target}")
            try:
                self.lab.call("POST", f"/vms/{guest.name}/migrate", json={"target": target, "downtime_limit_ms": 2000})
            except Failure as failure:
                self.lab.say(f"  it stays: {failure}")
            self.settle()

    def live(self, minutes, kinds, keep_guests):
        lab, job_minutes = self.lab, max(10, minutes // 8)
        self.settle()
        self.workload = Workload(lab, self.monitor, SharedSite(lab, self.guests))
        self.workload.site.clear()
        for guest in self.guests:
            self.tenants.write_extents(guest, 3)
        self.evidence = Evidence(self)
        self.check()
        self.job_created = clock.now()
        self.tenants.create_job(job_minutes)

        lab.say(f"the setup is done; {minutes} minutes begin")
        end = clock.monotonic() + 60 * minutes
        for number, (deck, kind) in enumerate(deal(Random(lab.seed), kinds), 1):
            left_s = end - clock.monotonic()
            if deck > 1 and left_s <= 0:
                break
            if deck > 1 and kind == "rolling-update" and left_s < UPDATE_S and len(kinds) > 1:
                continue
            lab.say(f"round {number}: {kind}, with {max(0, left_s) / 60:.0f} minutes left")
            self.spread()
            self.tenants.write_extents(self.guests[number % len(self.guests)], 1)
            self.play_round(Strike(self, kind, deck, Random(f"round {lab.seed} {deck} {kind}")))
            self.check()
        while not kinds and (clock.monotonic() < end or not self.workload.succeeded):
            self.workload.step()
            self.workload.end_sequence()
        self.finish(job_minutes, keep_guests)

    def finish(self, job_minutes, keep_guests):
        lab, workload = self.lab, self.workload
        lab.say("the last checks")
        with self.reporting("the schedules"):
            self.evidence.schedules(job_minutes)
        with self.reporting("the last sequence"):
            workload.end_sequence(force=True)
        self.settle()
        self.evidence.disks()
        self.evidence.ends()
        self.evidence.stalls()
        self.evidence.usage()
        verification = lab.call("POST", "/cluster/verify")
        lab.report("the store", [verification["summary"]] if verification["differs"] or verification["faulty"] else [])
        lab.report("the operations", [] if workload.succeeded else ["none succeeded"])
        if not keep_guests:
            self.tenants.delete()
            self.evidence.leftovers()
        lab.say(f"{len(self.faults)} faults; {workload.succeeded} operations done and {workload.interrupted} failed; "
                f"{len(self.evidence.restored)} backups of guests restored; {len(self.evidence.judged)} resets and "
                f"restarts; {len(lab.findings)} findings{'; no search for leftovers' if keep_guests else ''}")


def test_a_month(pytestconfig):
    option = pytestconfig.option
    kinds = [kind for kind in (option.faults or ",".join(KINDS)).split(",") if kind != "none"]
    assert set(kinds) <= set(KINDS), f"--faults takes `none`, or some of {','.join(KINDS)}"
    results = CACHE / f"lab-logs/month/{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}-seed-{option.seed}"
    results.mkdir(parents=True)
    lab = MonthLab((option.lab or CACHE / "lab-month").absolute(), results, option.seed)
    lab.say(f"logs: {results}")
    with ExitStack() as cleanup:
        if not option.lab:
            # An interrupted run may have left one.
            lab.script("down")
            cleanup.callback(lab.script, "down")
        cleanup.callback(lab.keep_logs)
        try:
            lab.start()
            lab.tidy()
            tenants = Tenants(lab)
            tenants.set_up()
            Month(lab, cleanup.enter_context(Monitor(lab)), tenants).live(option.minutes, kinds, option.keep_guests)
        except Exception as error:
            lab.report("the run cannot continue", [f"{type(error).__name__}: {error}"])
            raise
    if lab.findings:
        pytest.fail("\n".join([f"seed {option.seed}, logs in {results}", *lab.findings]), pytrace=False)
