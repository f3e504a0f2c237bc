//! Seeded faults in the middle of an operation on a thin disk. The operation may succeed or fail,
//! and can be repeated afterwards.

use std::time::Duration;

use anyhow::ensure;
use proto::v1::ListTasksResponse;
use tests::lab::replicated::{Pair, current_nodes};
use tests::lab::wait_until;

use super::faults::{RESYNC_MIB, Strike, Trial};
use super::snapshot::Snapshot;
use super::subject::{Subject, repair};
use super::watch;
use crate::site::{LIMIT, Pool, Site};

const SNAPSHOT: &str = "seeded";

/// A snapshot that is listed after the fault must be whole on both nodes.
pub(super) fn snapshot(it: &mut Trial<'_>) -> anyhow::Result<()> {
    let vm = it.subject.vm.name().to_owned();
    let acknowledged = it.subject.acknowledged(it.site, it.subject.promised_since)?;
    it.site.ctl(it.pair.third(), &format!("--no-wait vm snapshot create {vm} {SNAPSHOT}"))?;
    it.linger(Duration::from_millis(1500));
    let strike = against_pair(it);
    it.endure(strike)?;
    it.subject.recover(it.site)?;
    wait_tasks(it.site)?;
    // The rollback would hide a lost write.
    it.subject.check(it.site)?;
    let snapshot = match it.site.ctl(1, &format!("vm snapshot list {vm}"))?.contains(SNAPSHOT) {
        true => Snapshot::taken(it.site, it.subject, SNAPSHOT, acknowledged)?,
        false => Snapshot::take(it.site, it.subject, SNAPSHOT)?,
    };
    it.site.ctl(1, &format!("vm stop {vm}"))?;
    snapshot.restore(it.site, it.subject)?;
    snapshot.finish(it.site, it.subject)
}

/// After the fault, both copies have either the snapshot or every acknowledged write.
pub(super) fn rollback(it: &mut Trial<'_>) -> anyhow::Result<()> {
    let (vm, asked) = (it.subject.vm.name().to_owned(), it.pair.third());
    let snapshot = Snapshot::take(it.site, it.subject, SNAPSHOT)?;
    it.site.ctl(asked, &format!("vm stop {vm}"))?;
    it.site.ctl(asked, &format!("--no-wait vm snapshot restore {vm} {SNAPSHOT}"))?;
    it.linger(Duration::from_secs(3));
    let strike = against_pair(it);
    it.strike(strike)?;
    it.linger(it.site.lease);
    repair(it.site)?;
    wait_tasks(it.site)?;
    if !snapshot.is_restored(it.site, it.subject)? {
        let all = it.subject.acknowledged(it.site, it.subject.promised_since)?;
        let (nodes, pool) = (watch::settled(it.site, asked, &vm)?, it.subject.vm.pool.name());
        it.site.lab.check_copies(&nodes, pool, &it.subject.vm.guest, &all)?;
    }
    // A fault before the commit has undone the rollback.
    snapshot.restore(it.site, it.subject)?;
    snapshot.finish(it.site, it.subject)
}

pub(super) fn copy_move(it: &mut Trial<'_>) -> anyhow::Result<()> {
    let (Pair { primary, secondary }, third) = (it.pair, it.pair.third());
    let vm = &it.subject.vm;
    it.site.command(vm, &format!("overwrite {RESYNC_MIB}"))?;
    it.site.ctl(secondary, &format!("--no-wait storage copy move {} node{third}", vm.disk()))?;
    watch::until(it.site, (secondary, vm.name()), "the move begins", |disk| {
        Ok(watch::sender(disk).is_some() || current_nodes(disk).contains(&third))
    })?;
    it.linger(Duration::from_secs(6));
    let strike = it.pick(&[
        Strike::PowerCut(primary),
        Strike::PowerCut(secondary),
        Strike::PowerCut(third),
        Strike::Partition(Pair { primary, secondary: third }),
        Strike::CutReplication,
    ]);
    it.endure(strike)
}

/// A new VM gets a disk that is not thin. Later seeds continue on the converted disk.
pub(super) fn conversion(it: &mut Trial<'_>) -> anyhow::Result<()> {
    it.site.discard(&it.subject.vm)?;
    it.site.ctl(1, "config set storage pools.data.thin=false")?;
    *it.subject = Subject::start(it.site, Pool::Replicated)?;
    it.pair = it.subject.pair;
    let vm = it.subject.vm.name().to_owned();
    ensure!(!it.site.lab.replicated_disk(1, &vm)?.thin, "the new disk is thin already");
    it.site.command(&it.subject.vm, &format!("overwrite {RESYNC_MIB}"))?;
    it.site.ctl(it.pair.third(), "--no-wait storage convert data")?;
    it.linger(Duration::from_secs(12));
    let strike = against_pair(it);
    it.endure(strike)?;
    it.subject.recover(it.site)?;
    wait_tasks(it.site)?;
    it.site.ctl(1, "storage convert data")?;
    ensure!(it.site.lab.replicated_disk(1, &vm)?.thin, "the disk was not converted");
    Ok(())
}

fn against_pair(it: &mut Trial<'_>) -> Strike {
    it.pick(&[
        Strike::PowerCut(it.pair.primary),
        Strike::PowerCut(it.pair.secondary),
        Strike::Partition(it.pair),
        Strike::CutReplication,
    ])
}

fn wait_tasks(site: &Site) -> anyhow::Result<()> {
    wait_until(LIMIT, "the interrupted task has ended", || {
        let listed = site.lab.ctl_json::<ListTasksResponse>(1, &["task", "list"]);
        Ok(listed.is_ok_and(|listed| listed.tasks.iter().all(|task| task.state != "running")))
    })?;
    wait_until(LIMIT, "the interrupted operation is undone or finished", || {
        let listed = site.lab.ctl_json::<serde_json::Value>(1, &["task", "unfinished"]);
        Ok(listed.is_ok_and(|it| it.as_array().is_some_and(Vec::is_empty)))
    })
}
