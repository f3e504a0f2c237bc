//! Seeded faults under a guest that writes. Each fault has its own seed, which selects its kind and
//! its details; consecutive seeds go through all kinds.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tests::lab::acknowledged::now;
use tests::lab::replicated::{POOLS, Pair};
use tests::lab::wait_until;

use super::rng::Rng;
use super::scenarios::STALL_LIMIT;
use super::subject::Subject;
use super::{exhaustion, interrupted};
use crate::site::{LIMIT, Pool, Site, uses_thin};

/// A guest reads all its records at each boot, so a new VM takes over after this many.
const RECORDS_MAX: usize = 4000;
/// A resync of this much lasts 2 s at [`RESYNC_RATE`].
pub(super) const RESYNC_MIB: u32 = 4;
const RESYNC_RATE: &str = "2MiB";

pub(super) type Kind = (&'static str, fn(&mut Trial<'_>) -> anyhow::Result<()>);

/// The first 13 differ. The next 7 repeat those whose outcome depends most on timing. The last 6
/// are for thin pools.
const KINDS: [Kind; 26] = [
    ("power cut of the primary", |it| it.endure(Strike::PowerCut(it.pair.primary))),
    ("power cut of the secondary", |it| it.endure(Strike::PowerCut(it.pair.secondary))),
    ("replication link cut", |it| it.endure(Strike::CutReplication)),
    ("failed disk of the primary", |it| failed_disk(it, it.pair.primary)),
    ("fault during a resync", during_resync),
    ("primary isolated", |it| it.endure(Strike::Isolate(it.pair.primary))),
    ("failed disk of the secondary", |it| failed_disk(it, it.pair.secondary)),
    ("fault during a migration", during_migration),
    ("secondary isolated", |it| it.endure(Strike::Isolate(it.pair.secondary))),
    ("power cut of the leader", |it| it.endure(Strike::PowerCut(it.leader))),
    ("pair partitioned", |it| it.endure(Strike::Partition(it.pair))),
    ("power cut of the cluster", whole_cluster),
    ("failed disk, then power cut of the cluster", failed_disk_then_cluster),
    ("fault during a migration", during_migration),
    ("replication link cut", |it| it.endure(Strike::CutReplication)),
    ("failed disk of the primary", |it| failed_disk(it, it.pair.primary)),
    ("fault during a resync", during_resync),
    ("failed disk of the secondary", |it| failed_disk(it, it.pair.secondary)),
    ("fault during a migration", during_migration),
    ("replication link cut", |it| it.endure(Strike::CutReplication)),
    ("fault during a snapshot", interrupted::snapshot),
    ("fault during a rollback", interrupted::rollback),
    ("fault during a copy move", interrupted::copy_move),
    ("fault during a conversion", interrupted::conversion),
    ("data space exhausted", exhaustion::data),
    ("metadata space exhausted", exhaustion::metadata),
];

pub(super) fn kinds() -> &'static [Kind] {
    if uses_thin() { &KINDS } else { &KINDS[..20] }
}

/// Injects one fault for each seed, and checks the disk after each.
pub(super) fn inject(site: &mut Site, seeds: Range<u64>) -> anyhow::Result<()> {
    site.create_pool(Pool::Replicated, &["--kind", "replicated", "--resync-rate", RESYNC_RATE])?;
    let mut subject = Subject::start(site, Pool::Replicated)?;
    let (choice, mut passed) = (std::env::var("HOLDFAST_FAULT_KINDS").unwrap_or_default(), 0);
    for seed in seeds.clone() {
        let (name, _) = kind(seed)?;
        if !choice.split(',').any(|part| name.contains(part)) {
            continue;
        }
        let records = inject_one(site, &mut subject, seed).with_context(|| {
            format!("{name}; repeat it with HOLDFAST_FAULT_SEED={seed} HOLDFAST_FAULTS=1")
        })?;
        passed += 1;
        if records > RECORDS_MAX {
            site.discard(&subject.vm)?;
            subject = Subject::start(site, Pool::Replicated)?;
        }
    }
    ensure!(passed > 0, "no seed in {seeds:?} is selected");
    site.say(&format!(
        "{passed} seeds in {seeds:?}: no lost write, no second writer, identical copies"
    ));
    site.discard(&subject.vm)
}

fn kind(seed: u64) -> anyhow::Result<Kind> {
    Ok(kinds()[usize::try_from(seed)? % kinds().len()])
}

/// Returns the number of records on the disk.
fn inject_one(site: &mut Site, subject: &mut Subject, seed: u64) -> anyhow::Result<usize> {
    let ((name, fault), started) = (kind(seed)?, Instant::now());
    // The guest has been resumed after the previous check. Its writes from here on count.
    let resumed = now();
    let (pair, mut leader) = (subject.pair, 0);
    wait_until(LIMIT, "the cluster has a leader", || {
        Ok(site.lab.leader(1).map(|found| leader = found).is_ok())
    })?;
    site.say(&format!("seed {seed}: {name} ({pair:?}, leader {leader})"));
    let since = subject.wait_writes(site, resumed)?.at;
    let rng = Rng::new(seed).fork();
    fault(&mut Trial { site: &mut *site, subject: &mut *subject, pair, leader, rng })?;
    let repaired = started.elapsed();
    subject.recover(site)?;
    let (recovered, stall) = (started.elapsed(), subject.stall(site, since)?);
    let records = subject.check(site)?.len();
    site.say(&format!(
        "seed {seed}: passed in {:.1?}; fault over after {repaired:.1?}, in sync after \
         {recovered:.1?}, longest stall {stall:.1?}, {records} records",
        started.elapsed()
    ));
    Ok(records)
}

/// A failure that [`Subject::recover`] repairs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Strike {
    PowerCut(u32),
    Isolate(u32),
    Partition(Pair),
    CutReplication,
}

/// One fault in progress.
pub(super) struct Trial<'a> {
    pub(super) site: &'a mut Site,
    pub(super) subject: &'a mut Subject,
    pub(super) pair: Pair,
    leader: u32,
    rng: Rng,
}

impl Trial<'_> {
    pub(super) fn strike(&mut self, strike: Strike) -> anyhow::Result<()> {
        self.site.say(&format!("  {strike:?}"));
        let lab = &mut self.site.lab;
        match strike {
            Strike::PowerCut(node) => lab.power_off(node),
            Strike::Isolate(node) => lab.isolate(node),
            Strike::Partition(pair) => lab.partition(pair.primary, pair.secondary),
            Strike::CutReplication => lab.cut_replication(),
        }
    }

    /// Usually the failure lasts until the guest writes in spite of it. Otherwise it ends at a random
    /// moment of its detection, the arbitration or the failover.
    pub(super) fn endure(&mut self, strike: Strike) -> anyhow::Result<()> {
        self.strike(strike)?;
        if self.rng.chance(70) {
            return self.wait_writes();
        }
        let fails_over = match strike {
            Strike::PowerCut(node) | Strike::Isolate(node) => node == self.pair.primary,
            Strike::Partition(_) => true,
            Strike::CutReplication => false,
        };
        self.linger(if fails_over { self.site.lease * 6 / 5 } else { STALL_LIMIT });
        Ok(())
    }

    pub(super) fn wait_writes(&self) -> anyhow::Result<()> {
        self.subject.wait_writes(self.site, now()).map(drop)
    }

    /// Lets a random time up to `longest` pass.
    pub(super) fn linger(&mut self, longest: Duration) {
        let time = longest.mul_f64(self.rng.between(0, 1000) as f64 / 1000.0);
        self.site.say(&format!("  for {time:.1?}"));
        std::thread::sleep(time);
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.index(choices.len())]
    }

    /// Waits until the primary's `/proc/drbd` matches a pattern, and returns the matching lines.
    fn wait_drbd(&self, pattern: &str) -> anyhow::Result<String> {
        let wait = format!("until grep -E '{pattern}' /proc/drbd; do sleep 0.2; done");
        self.site.sh(self.pair.primary, &wait)
    }

    pub(super) fn wait_failed(&self, node: u32) -> anyhow::Result<()> {
        let (lab, name) = (&self.site.lab, format!("node{node}"));
        wait_until(LIMIT, "the cluster records the failed copy", || {
            let disk = lab.replicated_disk(self.pair.third(), self.subject.vm.name());
            Ok(disk.is_ok_and(|disk| {
                disk.copies.iter().any(|copy| copy.node == name && copy.standing != "current")
            }))
        })
    }

    /// Fails a copy's data, and usually its metadata too: DRBD then cannot note the failure there.
    /// Under a thin copy, the whole thin pool fails.
    fn fail_disk(&mut self, node: u32) -> anyhow::Result<Vec<String>> {
        let directory = self.subject.copy(self.site, node)?;
        let thin = format!("{POOLS}/{}/.thin", self.subject.vm.pool.name());
        let mut files = vec![format!("{}/data", if uses_thin() { &thin } else { &directory })];
        if self.rng.chance(70) {
            files.push(format!("{directory}/meta"));
            if uses_thin() && self.rng.chance(50) {
                files.push(format!("{thin}/metadata"));
            }
        }
        self.site.say(&format!("  node{node}: writes to {files:?} fail"));
        self.site.lab.fail_files(node, &files)?;
        self.wait_writes()?;
        Ok(files)
    }
}

fn failed_disk(it: &mut Trial<'_>, node: u32) -> anyhow::Result<()> {
    let files = it.fail_disk(node)?;
    it.wait_failed(node)?;
    it.site.lab.repair_files(node, &files)
}

fn during_resync(it: &mut Trial<'_>) -> anyhow::Result<()> {
    it.strike(Strike::CutReplication)?;
    it.wait_writes()?;
    it.site.command(&it.subject.vm, &format!("overwrite {RESYNC_MIB}"))?;
    it.site.lab.heal()?;
    let state = it.wait_drbd("SyncSource|UpToDate/UpToDate")?;
    ensure!(state.contains("SyncSource"), "the resync ended before the fault: {state}");
    it.linger(Duration::from_millis(800));
    let Pair { primary, secondary } = it.pair;
    match it.pick(&[Strike::PowerCut(primary), Strike::PowerCut(secondary), Strike::CutReplication])
    {
        // The guest cannot run until the only complete copy is back.
        Strike::PowerCut(node) if node == primary => {
            it.strike(Strike::PowerCut(primary))?;
            it.linger(it.site.lease * 3 / 2);
            Ok(())
        }
        strike => it.endure(strike),
    }
}

fn during_migration(it: &mut Trial<'_>) -> anyhow::Result<()> {
    let Pair { primary, secondary } = it.pair;
    let migrate = format!(
        "setsid clusterctl vm migrate {} node{secondary} --downtime 2s >/dev/null 2>&1 </dev/null &",
        it.subject.vm.name()
    );
    // The shell outlives the start of its child, which would otherwise end with it.
    it.site.sh(it.pair.third(), &format!("{migrate} sleep 0.5"))?;
    it.wait_drbd("Primary/Primary").context("the migration did not begin")?;
    it.linger(Duration::from_secs(6));
    let state = it.site.sh(primary, "grep cs: /proc/drbd")?;
    it.site.say(&format!("  {}", state.trim()));
    let strike = it.pick(&[
        Strike::PowerCut(primary),
        Strike::PowerCut(secondary),
        Strike::CutReplication,
        Strike::Partition(it.pair),
    ]);
    it.endure(strike)
}

fn whole_cluster(it: &mut Trial<'_>) -> anyhow::Result<()> {
    let late = it.pick(&[None, Some(it.pair.primary), Some(it.pair.secondary)]);
    blackout(it, late)
}

/// The copy that missed writes looks intact after the power cut, and it returns first.
fn failed_disk_then_cluster(it: &mut Trial<'_>) -> anyhow::Result<()> {
    let Pair { primary, secondary } = it.pair;
    let (failed, intact) = it.pick(&[(primary, secondary), (secondary, primary)]);
    let files = it.fail_disk(failed)?;
    it.site.lab.repair_files(failed, &files)?;
    blackout(it, Some(intact))
}

/// Cuts the power of all nodes. The others have a quorum for longer than a lease before `late` returns.
fn blackout(it: &mut Trial<'_>, late: Option<u32>) -> anyhow::Result<()> {
    let mut nodes = it.site.lab.numbers();
    let first = it.rng.index(nodes.len());
    nodes.rotate_left(first);
    nodes.iter().try_for_each(|node| it.strike(Strike::PowerCut(*node)))?;
    let Some(late) = late else { return Ok(()) };
    it.site.say(&format!("  node{late} returns last"));
    nodes.retain(|node| *node != late);
    nodes.iter().try_for_each(|node| it.site.lab.power_on(*node))?;
    it.site.wait_booted(nodes[0])?;
    wait_until(LIMIT, "two nodes have a quorum", || Ok(it.site.lab.leader(nodes[0]).is_ok()))?;
    std::thread::sleep(it.site.lease);
    it.linger(it.site.lease / 2);
    Ok(())
}
