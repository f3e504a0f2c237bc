//! No node has a quorum, as during a reboot of the only switch. Every guest continues afterwards.

use std::time::Duration;

use anyhow::{Context, ensure};
use tests::guest::records::Record;
use tests::lab::acknowledged::{Acknowledgement, now};
use tests::lab::switch::Rules;
use tests::lab::wait_until;

use super::baseline::{Baseline, RESUMED};
use crate::replicated::subject::Subject;
use crate::site::{LIMIT, Pool, Site};

const API_PORT: u16 = 7400;
/// Half of what a clock that stood still would lose in the shortest outage.
const CLOCK_ERROR_MAX_S: f64 = 2.0;

pub(super) fn cut(site: &mut Site, length: Duration) -> anyhow::Result<()> {
    survive(site, length, isolate_all)
}

/// DRBD stays connected, so only the VM's process can stop the guest's writes.
pub(super) fn cut_agents(site: &mut Site) -> anyhow::Result<()> {
    let length = site.lease * 3;
    survive(site, length, |rules| rules.dropped_ports.extend([(API_PORT, API_PORT)]))
}

/// The process that a refresh or a handover leaves is isolated like the first one. The disk has 2 TiB.
pub(super) fn cut_after_moves(site: &mut Site) -> anyhow::Result<()> {
    let mut subject = Subject::start_sized(site, Pool::Replicated, 2 << 20)?;
    let (vm, pair) = (subject.vm.name().to_owned(), subject.pair);
    cut_after(site, &mut subject, &format!("vm refresh {vm}"), pair.primary)?;
    let migrate = format!("vm migrate {vm} node{} --downtime 2s", pair.secondary);
    cut_after(site, &mut subject, &migrate, pair.secondary)?;
    subject.finish(site)
}

/// A VM that has started with a disk on NFS is isolated once that disk is unplugged.
pub(super) fn cut_after_unplug(site: &mut Site) -> anyhow::Result<()> {
    let mut subject = Subject::start(site, Pool::Replicated)?;
    let (vm, owner) = (subject.vm.name().to_owned(), subject.pair.primary);
    site.provide(Pool::Nfs)?;
    site.ctl(1, &format!("vm stop {vm}"))?;
    site.ctl(1, &format!("vm set {vm} disks[+].image=nfs4/extra.raw disks[1].size=16MiB"))?;
    let logged = site.lab.log_length(owner)?;
    site.ctl(1, &format!("vm start {vm}"))?;
    site.lab.wait_log(owner, logged, "the VM is killed if the node's lease ends")?;
    site.wait_new_boot(&mut subject.vm)?;
    cut_after(site, &mut subject, &format!("vm set {vm} --unset disks[1]"), owner)?;
    subject.finish(site)
}

/// Runs a command that leaves the VM on `owner`, and checks that the guest then survives a cut.
fn cut_after(
    site: &mut Site,
    subject: &mut Subject,
    command: &str,
    owner: u32,
) -> anyhow::Result<()> {
    let logged = site.lab.log_length(owner)?;
    site.say(&site.ctl(1, command)?);
    site.lab.wait_log(owner, logged, "the VM is paused if the node's lease ends")?;
    let baseline = Baseline::take(site, subject)?;
    site.lab.network(isolate_all)?;
    std::thread::sleep(site.lease);
    subject.recover(site)?;
    wait_until(LIMIT, "the VM has resumed", || baseline.has_event(site, RESUMED))?;
    site.status(&subject.vm)?;
    baseline.check_no_reset(site)
}

fn isolate_all(rules: &mut Rules) {
    (1..=3).for_each(|node| rules.isolate(node, 1..=3));
}

/// One guest runs on the leader, and one on a follower.
fn survive(site: &mut Site, length: Duration, fault: fn(&mut Rules)) -> anyhow::Result<()> {
    site.lab.set_leader(1, 1)?;
    site.wait_ready()?;
    let mut guests = Vec::new();
    for node in [1, 2] {
        let subject = Subject::start_on(site, Pool::Replicated, 16, node)?;
        guests.push((Baseline::take(site, &subject)?, subject));
    }
    site.lab.network(fault)?;
    let cut = now();
    std::thread::sleep(length);
    let healed = now();
    site.lab.heal()?;
    for (baseline, mut subject) in guests {
        subject.recover(site)?;
        baseline.check_no_reset(site)?;
        // Fails after a reboot or an I/O error.
        site.status(&subject.vm)?;
        let name = subject.vm.name();
        wait_until(LIMIT, &format!("{name} has the event `{RESUMED}`"), || {
            baseline.has_event(site, RESUMED)
        })?;
        let seen = subject.acknowledged(site, Duration::ZERO)?;
        let before = &seen[..seen.partition_point(|one| one.at < cut)];
        let after = &seen[seen.partition_point(|one| one.at < cut + site.lease)..];
        let first = after.first().context("the guest did not write again")?;
        ensure!(first.at >= healed, "{name} wrote without a lease: {first:?}");
        let records = subject.check(site)?;
        let error_s = clock_lag_s(after, &records)? - clock_lag_s(before, &records)?;
        let waited = first.at - healed;
        site.say(&format!(
            "{name} wrote {waited:.1?} after the heal; its clock lost {error_s:.2} s"
        ));
        ensure!(error_s.abs() < CLOCK_ERROR_MAX_S, "the clock of {name} lost {error_s:.1} s");
        site.discard(&subject.vm)?;
    }
    Ok(())
}

/// How far the guest's clock is behind the host's, by the record that was announced soonest.
fn clock_lag_s(seen: &[Acknowledgement], records: &[Record]) -> anyhow::Result<f64> {
    let lags = seen.iter().filter_map(|one| {
        let index = records.binary_search_by_key(&one.number, |record| record.number).ok()?;
        Some(one.at.as_secs_f64() - Duration::from_nanos(records[index].wall_ns).as_secs_f64())
    });
    lags.min_by(f64::total_cmp).context("no announced record is on the disk")
}
