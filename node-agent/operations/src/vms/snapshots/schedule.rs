//! Takes the scheduled snapshots of this node's VMs, and deletes those that have expired.
//!
//! Nothing is stored but the snapshots: the next one is due at the first scheduled time after the
//! newest. So a new owner or a restarted agent continues, and makes up for missed times once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::documents::SnapshotSchedule;
use proto::record::SnapshotRecord;
use proto::{Name, Reason, VmId, v1};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};

use super::{create, delete_snapshot, is_transient, retention, snapshot_holder};
use crate::access::Caller;
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::task::TaskError;
use crate::task::calendar::Calendar;
use crate::vms::Vms;

const USER: &str = "scheduler";
/// How soon a changed schedule is noticed.
const POLL: Duration = Duration::from_secs(2);
/// The wait before a busy VM is tried again.
const RETRY: Duration = Duration::from_secs(5);
/// The longest sleep, so that a step of the clock is noticed.
const SLEEP_MAX_MS: u64 = 60_000;
/// Scheduled snapshots that one node takes at a time.
const CONCURRENT: usize = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Scheduled {
    vm: Name,
    vm_id: VmId,
    rules: SnapshotSchedule,
}

/// Keeps one timer for each VM of this node that has a schedule. Never returns.
pub async fn follow(vms: Vms) {
    let slots = Arc::new(Semaphore::new(CONCURRENT));
    let mut timers = JoinSet::new();
    let mut running: BTreeMap<Name, (Scheduled, AbortHandle)> = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL).await;
        let Ok(wanted) = schedules(&vms).await else { continue };
        running.retain(|vm, (scheduled, timer)| {
            let stays = wanted.get(vm) == Some(&*scheduled);
            if !stays {
                timer.abort();
            }
            stays
        });
        while timers.try_join_next().is_some() {}
        for (vm, scheduled) in wanted {
            running.entry(vm).or_insert_with(|| {
                (scheduled.clone(), timers.spawn(scheduled.repeat(vms.clone(), slots.clone())))
            });
        }
    }
}

async fn schedules(vms: &Vms) -> Result<BTreeMap<Name, Scheduled>, Failure> {
    let all = vms.store.with_specs(Consistency::Stale, |specs| {
        let active = specs.values().filter(|spec| !spec.template);
        active.filter_map(|it| Some((it.snapshots.clone()?, it.name.clone()))).collect::<Vec<_>>()
    });
    let own = all.await?.into_iter().filter_map(|(rules, vm)| {
        let placement = vms.board.get(&vm).filter(|it| it.value.owner == vms.node_id)?;
        Some((vm.clone(), Scheduled { vm, vm_id: placement.value.vm_id, rules }))
    });
    Ok(own.collect())
}

impl Scheduled {
    async fn repeat(self, vms: Vms, slots: Arc<Semaphore>) {
        let calendar = match Calendar::new(&self.rules.schedule, self.rules.timezone.as_deref()) {
            Ok(calendar) => calendar,
            Err(failure) => return self.report(&vms, failure),
        };
        let mut last = loop {
            if let Ok(taken) = self.taken(&vms).await {
                break taken.first().map_or(u64::MAX, |(_, it)| it.taken_unix_ms).min(unix_ms());
            }
            tokio::time::sleep(RETRY).await;
        };
        while let Some(due) = calendar.next(last) {
            let wait_ms = due.saturating_sub(unix_ms()).min(SLEEP_MAX_MS);
            if wait_ms > 0 {
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                continue;
            }
            let Ok(slot) = slots.clone().acquire_owned().await else { return };
            let (this, handles) = (self.clone(), vms.clone());
            // In its own task, so that aborting the timer never interrupts the start of an operation.
            let run = tokio::spawn(async move {
                let _slot = slot;
                this.run(&handles).await
            });
            if let Ok(Err(failure)) = run.await {
                let is_busy = matches!(failure.reason(), Reason::VmBusy | Reason::WrongState);
                let has_time = calendar.next(due).is_some_and(|next| unix_ms() < next);
                if has_time && (is_busy || is_transient(&failure)) {
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                self.report(&vms, failure);
            }
            last = unix_ms();
        }
    }

    /// Fails only if no task was started.
    async fn run(&self, vms: &Vms) -> Result<(), Failure> {
        // The quorum confirms that this node's copy of the schedule is current.
        let placement = vms.store.placement(&self.vm).await?;
        let is_owner = placement.is_some_and(|it| it.value.owner == vms.node_id);
        if !is_owner || !self.is_current(vms).await? {
            return Ok(());
        }
        let name = retention::timestamp(unix_ms()).strftime("auto-%Y%m%d-%H%M%S").to_string();
        let name: Name = name.parse().map_err(Failure::internal)?;
        let request = v1::SnapshotRequest::default();
        let task = Box::pin(create::start(vms, USER, &self.vm, &name, &request, true)).await?;
        vms.tasks.wait(&task).await;
        if let Err(failure) = Box::pin(self.prune(vms)).await {
            tracing::warn!(vm = %self.vm, "cannot delete expired snapshots: {failure}");
        }
        Ok(())
    }

    async fn is_current(&self, vms: &Vms) -> Result<bool, Failure> {
        Ok(schedules(vms).await?.get(&self.vm) == Some(self))
    }

    /// The snapshots that the schedule took, newest first.
    async fn taken(&self, vms: &Vms) -> Result<Vec<(Name, SnapshotRecord)>, Failure> {
        let mut all = vms.store.snapshots(&self.vm).await?;
        all.retain(|(_, it)| it.scheduled && it.vm_id == Some(self.vm_id));
        all.sort_by_key(|(_, it)| std::cmp::Reverse(it.taken_unix_ms));
        Ok(all)
    }

    async fn prune(&self, vms: &Vms) -> Result<(), Failure> {
        let (complete, mut expired): (Vec<_>, Vec<_>) =
            self.taken(vms).await?.into_iter().partition(|(_, it)| it.complete);
        let times: Vec<u64> = complete.iter().map(|(_, it)| it.taken_unix_ms).collect();
        let judged = complete.into_iter().zip(retention::kept(&times, &self.rules));
        expired.extend(judged.filter(|(_, is_kept)| !is_kept).map(|(snapshot, _)| snapshot));
        let caller = Caller::local(USER);
        for (name, _) in expired {
            // The retention may have been raised while the snapshot was taken.
            if !self.is_current(vms).await? {
                break;
            }
            match snapshot_holder(vms, &self.vm, &name).await? {
                Some(node) if node != vms.node_id => {
                    let asked = vms.peers.delete_snapshot(node, &caller, &self.vm, &name).await;
                    if let Err(failure) = asked {
                        tracing::warn!(vm = %self.vm, %name, "an expired snapshot stays: {failure}");
                    }
                }
                _ => {
                    let task = delete_snapshot(vms, &caller, &self.vm, &name).await?;
                    vms.tasks.wait(&task).await;
                }
            }
        }
        Ok(())
    }

    /// As a failed task, which lists show and notifications report.
    fn report(&self, vms: &Vms, failure: Failure) {
        let work = move |_| std::future::ready(Err(TaskError::from(failure)));
        if let Err(failure) = vms.tasks.start("vm.snapshot", self.vm.as_str(), USER, work) {
            tracing::warn!(vm = %self.vm, "cannot report a missed snapshot: {failure}");
        }
    }
}
