//! What a drain does about replicated disks: it waits for copies that make progress, and moves copies
//! to a third node for a VM that cannot leave otherwise.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use cluster::Consistency;
use ha_manager::drain::copy_target;
use proto::v1::ReplicatedDisk;
use proto::{Level, Name, NodeId};

use super::Drain;
use crate::access::Caller;
use crate::failure::Failure;
use crate::ha::leader_observations_via;
use crate::task::{TaskContext, TaskError};
use crate::volumes::{Replication, copies, status};

/// Copies that make no progress for so long are no reason to wait.
const STALL_LIMIT: Duration = Duration::from_secs(120);
const CHECK_EVERY: Duration = Duration::from_secs(3);

/// The replicated disks during one drain.
pub(super) struct DiskCopies<'a> {
    drain: &'a Drain,
    task: &'a TaskContext,
    node: NodeId,
    handles: Replication,
    /// A VM's copies go to each node at most once, so that the drain ends.
    tried: BTreeSet<(Name, NodeId)>,
    logged: BTreeSet<String>,
    checked_at: Instant,
    progress: Progress,
}

impl<'a> DiskCopies<'a> {
    pub(super) fn new(drain: &'a Drain, task: &'a TaskContext, node: NodeId) -> Self {
        let handles = Replication::new(drain.timing, &drain.store, &drain.peers, &drain.tasks);
        let (tried, logged, progress) = Default::default();
        Self { drain, task, node, handles, tried, logged, checked_at: Instant::now(), progress }
    }

    /// Whether one of the VMs waits for a copy that makes progress.
    pub(super) async fn make_progress(&mut self, vms: &[Name]) -> bool {
        let disks = status::list_or_empty(&self.handles, None).await;
        self.progress.continues(&disks, vms, Instant::now())
    }

    /// Moves the copies of one VM that needs it, and returns whether there was one. The next VM is
    /// placed only after this one has taken its memory.
    pub(super) async fn move_next(
        &mut self,
        caller: &Caller,
        vms: &[Name],
    ) -> Result<bool, TaskError> {
        let level = self.drain.store.cluster().level();
        if level < Level::TWO || self.checked_at.elapsed() < CHECK_EVERY {
            return Ok(false);
        }
        let chosen = self.choose(caller, vms).await.unwrap_or_else(|failure| {
            self.log_once(format!("cannot look for a node for replicated disks: {failure}"));
            None
        });
        if let Some((bundle, to)) = &chosen {
            self.tried.extend(bundle.iter().map(|vm| (vm.clone(), *to)));
            let moved = tokio::select! {
                moved = self.bring(bundle, *to) => moved,
                never = self.cancel_when_resumed() => match never {},
            };
            match moved {
                Err(TaskError::Failed(failure)) => self.task.log(format!("warning: {failure}")),
                other => other?,
            }
        }
        self.checked_at = Instant::now();
        Ok(chosen.is_some())
    }

    async fn bring(&self, bundle: &[Name], to: NodeId) -> Result<(), TaskError> {
        let name = self.drain.peers.name_of(to);
        for vm in bundle {
            self.task.log(format!(
                "{vm}: no node with a copy of its disks can take it, so {name} gets a copy"
            ));
            copies::bring_to(&self.handles, self.task, vm, to).await?;
        }
        Ok(())
    }

    async fn cancel_when_resumed(&self) -> Infallible {
        while !self.task.cancel().is_cancelled() {
            tokio::time::sleep(CHECK_EVERY).await;
            let Ok(nodes) = self.drain.store.nodes(Consistency::Stale).await else { continue };
            if nodes.values().any(|it| it.value.node_id == self.node && !it.value.maintenance) {
                self.task.log("the node was resumed".to_owned());
                self.task.cancel().cancel();
            }
        }
        std::future::pending().await
    }

    /// VMs that must run together, and the node that is to get their copies.
    async fn choose(
        &mut self,
        caller: &Caller,
        vms: &[Name],
    ) -> Result<Option<(Vec<Name>, NodeId)>, Failure> {
        let Drain { peers, store, leader, timing, .. } = self.drain;
        let snapshot = store.observe(*timing).await?;
        let (state, rules) = (&snapshot.state, &snapshot.state.rules);
        if vms.iter().all(|vm| rules.copies(vm).is_none()) {
            return Ok(None);
        }
        let caller = caller.for_new_request();
        let seen =
            leader_observations_via(peers, store, leader, *timing, &caller, &snapshot).await?;
        for vm in vms {
            let mut bundle = vec![vm.clone()];
            bundle.extend_from_slice(rules.bundle(vm));
            bundle.retain(|vm| rules.copies(vm).is_some());
            bundle.sort();
            bundle.dedup();
            let mut usable: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
            usable.retain(|node| !self.tried.contains(&(vm.clone(), *node)));
            while let Some(to) = copy_target(state, &seen, &snapshot.policy, vm, &usable) {
                match self.obstacle(&bundle, to).await? {
                    None => return Ok(Some((bundle, to))),
                    Some(why) => self.log_once(format!("{vm}: {why}")),
                }
                usable.remove(&to);
            }
        }
        Ok(None)
    }

    /// Why the copies of these VMs cannot move to a node.
    async fn obstacle(&self, bundle: &[Name], to: NodeId) -> Result<Option<String>, Failure> {
        for vm in bundle {
            for disk in self.handles.disks_of(vm).await? {
                let (image, record) = (&disk.image, &disk.record);
                if record.copy_on(to).is_some() || record.move_to == Some(to) {
                    continue;
                }
                if record.move_to.is_some() {
                    return Ok(Some(format!("a copy of {image} is already moving")));
                }
                if let Err(failure) = copies::check_destination(&self.handles, &disk, to).await {
                    return Ok(Some(failure.to_string()));
                }
                if !copies::keeps_old_copy(&self.handles, disk.clone(), to).await? {
                    let to = self.drain.peers.name_of(to);
                    return Ok(Some(format!(
                        "{image} would have one copy while it moves; to accept that, run \
                         `clusterctl storage copy move {image} {to}`"
                    )));
                }
            }
        }
        Ok(None)
    }

    fn log_once(&mut self, line: String) {
        if self.logged.insert(line.clone()) {
            self.task.log(line);
        }
    }
}

/// The counters of the copies that are waited for, and when they last changed.
#[derive(Default)]
struct Progress(Option<(Vec<[u64; 3]>, Instant)>);

impl Progress {
    fn continues(&mut self, disks: &[ReplicatedDisk], vms: &[Name], now: Instant) -> bool {
        let is_busy = |disk: &&ReplicatedDisk| {
            disk.state == "syncing"
                || !disk.moving_to.is_empty()
                || disk.state != "in-sync" && disk.copies.iter().any(|it| !it.activity.is_empty())
        };
        let is_own = |disk: &&ReplicatedDisk| vms.iter().any(|vm| vm.as_str() == disk.vm);
        let mut watched: Vec<_> = disks.iter().filter(is_own).filter(is_busy).collect();
        // A queued disk comes closer while any other makes progress.
        if watched.iter().flat_map(|disk| &disk.copies).any(|copy| copy.activity == "queued") {
            watched = disks.iter().collect();
        }
        let counters = watched.iter().flat_map(|disk| &disk.copies).map(|copy| {
            // Outside a resync, this only counts the guest's writes.
            let is_syncing = copy.connected && copy.progress_percent.is_some();
            let to_go = if is_syncing { copy.out_of_sync_bytes } else { 0 };
            [copy.activity_done_bytes, to_go, copy.progress_percent.unwrap_or(0).into()]
        });
        let counters: Vec<_> = counters.collect();
        match &self.0 {
            Some((before, since)) if *before == counters => {
                !counters.is_empty() && now.duration_since(*since) < STALL_LIMIT
            }
            // Also when the last copy has just become current: its VM needs time to leave.
            before => {
                let continues = before.is_some() || !counters.is_empty();
                self.0 = Some((counters, now));
                continues
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::DiskCopyStatus;

    use super::*;

    fn moving(vm: &str, activity: &str, activity_done_bytes: u64) -> ReplicatedDisk {
        let activity = activity.to_owned();
        let copies = vec![DiskCopyStatus { activity, activity_done_bytes, ..Default::default() }];
        ReplicatedDisk { vm: vm.into(), moving_to: "node3".into(), copies, ..Default::default() }
    }

    #[test]
    fn a_drain_waits_as_long_as_its_copies_make_progress() {
        let (mut progress, mut now) = (Progress::default(), Instant::now());
        let mut continues = |disks: &[ReplicatedDisk]| {
            now += STALL_LIMIT;
            progress.continues(disks, &["web".parse().unwrap()], now)
        };
        assert!(!continues(&[moving("other", "copying", 1)]));
        for bytes in 2..9 {
            assert!(continues(&[moving("web", "queued", 0), moving("other", "copying", bytes)]));
        }
        assert!(continues(&[moving("web", "copying", 1), moving("other", "copying", 9)]));
        assert!(!continues(&[moving("web", "copying", 1), moving("other", "copying", 10)]));
        assert!(continues(&[]) && !continues(&[]));
    }
}
