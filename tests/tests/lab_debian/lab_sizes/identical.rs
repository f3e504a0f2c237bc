//! The copies end up identical although a power cut loses thin mappings that were not flushed.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use tests::guest::extents::{Action, Extents};
use tests::lab::acknowledged::now;
use tests::lab::replicated::{Pair, current_nodes};
use tests::violation;

use super::large::EXTENT_BYTES;
use super::{GIB, MIB};
use crate::replicated::subject::{Subject, repair};
use crate::replicated::watch;
use crate::site::{LIMIT, Pool, Site, Spec, Vm, plain};

/// DRBD's activity log holds 6433 extents.
const BEYOND_THE_LOG: u64 = 7000;
/// More than the guest writes between the request and the power cut.
const BURST: u64 = 4000;
const CHUNK_BYTES: u64 = 64 << 10;

/// The VM has no HA, and its guest never flushes. Each node loses power while the guest writes.
pub(super) fn unflushed_writes(site: &mut Site) -> anyhow::Result<()> {
    let spec = Spec { disk_mib: 2048 * GIB / MIB, cmdline: "probe.record-ms=0", ..plain("lazy") };
    let vm = site.start(Pool::Replicated, spec, 1)?;
    let pair = site.lab.wait_in_sync(1, vm.name(), LIMIT)?;
    let count = BEYOND_THE_LOG + 2 * BURST;
    let all = Extents { seed: 1, first: 0, stride: EXTENT_BYTES, count, bytes: 4096 };
    for skipped in (0..BEYOND_THE_LOG).step_by(1000) {
        site.say(&format!("  the guest writes to extent {} of {BEYOND_THE_LOG}", skipped + 1));
        site.extents(&vm, Action::WriteUnflushed, all.part(skipped, 1000))?;
    }
    let bursts = [all.part(BEYOND_THE_LOG, BURST), all.part(BEYOND_THE_LOG + BURST, BURST)];
    for (victim, burst) in [pair.primary, pair.secondary].into_iter().zip(bursts) {
        site.begin_extents(pair.third(), &vm, Action::WriteUnflushed, burst)?;
        site.lab.power_off(victim)?;
        site.say(&format!("  node{victim} has lost power"));
        if victim == pair.secondary {
            // Until then the guest's writes are frozen, and the cluster may have no leader.
            watch::until(site, (pair.primary, vm.name()), "the lost copy is stale", |disk| {
                Ok(current_nodes(disk) == [pair.primary])
            })?;
            site.ctl(pair.primary, &format!("vm stop {}", vm.name()))?;
        }
        repair(site)?;
        compare(site, &vm, all)?;
    }
    site.ctl(1, &format!("vm delete {} --with-disks", vm.name())).map(drop)
}

fn compare(site: &Site, vm: &Vm, all: Extents) -> anyhow::Result<()> {
    let nodes = watch::settled(site, 1, vm.name())?;
    // Twice the written length also shows a chunk that was mapped without being zeroed.
    let read = Extents { bytes: 2 * all.bytes, ..all };
    let digests = site.lab.extents_of_copies(&nodes, &vm.disk(), Action::Digest, read)?;
    let sets: Vec<BTreeSet<&str>> = digests.iter().map(|text| text.lines().collect()).collect();
    let differing: Vec<_> = sets[0].symmetric_difference(&sets[1]).take(10).collect();
    if !differing.is_empty() {
        let what = format!("{}: nodes {nodes:?} differ at {differing:?}", vm.disk());
        violation::report(&what);
        bail!(what);
    }
    site.say(&format!("  both copies have the same {} blocks", sets[0].len()));
    ensure!(sets[0].len() as u64 > BEYOND_THE_LOG / 2, "the copies have lost most blocks");
    Ok(())
}

/// Discards that begin or end inside a chunk: in sync, without the link, and before a power cut.
pub(super) fn partial_discards(site: &mut Site) -> anyhow::Result<()> {
    let mut subject = Subject::start(site, Pool::Replicated)?;
    let Pair { primary, secondary } = subject.pair;
    let data = Extents::contiguous(1, 8, 8);
    site.extents(&subject.vm, Action::Write, data)?;
    for (round, victim) in (0..).zip([None, None, Some(secondary), Some(primary)]) {
        // The same ranges in each of two MiB: inside a chunk, across a border, and around two chunks.
        let area = data.part(2 * round, 2);
        let range = |start: u64, end: u64| Extents {
            first: area.first + start,
            bytes: end - start,
            ..area
        };
        let borders = [
            0,
            512,
            8192,
            CHUNK_BYTES - 4096,
            CHUNK_BYTES + 4096,
            3 * CHUNK_BYTES - 512,
            5 * CHUNK_BYTES + 512,
            MIB,
        ];
        let ranges = || borders.iter().zip(&borders[1..]).map(|(start, end)| range(*start, *end));
        if round == 1 {
            site.lab.cut_replication()?;
            subject.wait_writes(site, now())?;
        }
        ranges()
            .skip(1)
            .step_by(2)
            .try_for_each(|it| site.extents(&subject.vm, Action::Discard, it))?;
        victim.map_or(Ok(()), |node| site.lab.power_off(node))?;
        subject.recover(site)?;
        subject.check(site)?;
        ranges().step_by(2).try_for_each(|it| site.extents(&subject.vm, Action::Check, it))?;
        if round == 0 {
            let (whole, disk) = (range(3 * CHUNK_BYTES, 5 * CHUNK_BYTES), subject.vm.disk());
            let left = site.lab.extents_of_copies(&[primary], &disk, Action::Digest, whole)?;
            ensure!(left.concat().is_empty(), "the discard was ignored: {left:?}");
        }
        site.say(&format!("  round {round}: the copies are identical, and the other data is kept"));
    }
    site.discard(&subject.vm)
}
