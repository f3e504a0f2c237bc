//! Converts the replicated disks that are not thin, and moves their copies, as their records ask.
//! Also cleans up after the attempts of an earlier agent or of a failed node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::record::PoolKind;
use proto::{Name, Reason, keys};
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};

use crate::node::Node;
use crate::reconcile::store_changes::StoreChanges;
use crate::storage::block::Context;
use crate::storage::replicated::successor::{self, Goal, Wanted};
use crate::task::TaskError;
use crate::vms::Vms;
use crate::vms::disks::Replacement;

const POLL_EVERY: Duration = Duration::from_secs(3);
/// Between two passes, however many records change.
const LEAST_PAUSE: Duration = Duration::from_millis(200);
/// For the requests of a VM's other disks to arrive.
const GATHER: Duration = Duration::from_secs(1);
/// A VM process takes 18 file descriptors at a time, and a move needs two for each disk.
const MOST_DISKS: usize = 9;
/// After each failure but the last.
const RETRY_AFTER: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(15)];

/// The worker of each disk that has one, by pool and name.
type Active = BTreeMap<(Name, String), AbortHandle>;

/// Runs for the agent's life. Without a replicated pool it only waits for one.
pub(crate) async fn follow(node: Arc<Node>) {
    let mut changes = StoreChanges::of(node.cluster(), &[keys::STORAGE_DOCUMENT, keys::VOLUMES]);
    let mut workers = JoinSet::new();
    let mut active = Active::new();
    loop {
        while workers.try_join_next().is_some() {}
        active.retain(|_, worker| !worker.is_finished());
        let pools = node.store.open_pools(Consistency::Stale).await;
        let mut replicated: Vec<Context> = pools.iter().flat_map(|it| it.blocks()).collect();
        replicated.retain(|pool| pool.spec.kind == PoolKind::Replicated);
        if !tidy(&replicated, &active).await.is_empty() {
            tokio::time::sleep(GATHER).await;
            for group in grouped(tidy(&replicated, &active).await) {
                let worker = workers.spawn(work(Vms::of(&node), group.clone()));
                for (pool, name) in group.disks {
                    active.insert((pool.name, name), worker.clone());
                }
            }
        }
        tokio::time::sleep(LEAST_PAUSE).await;
        changes.wait((pools.is_err() || !replicated.is_empty()).then_some(POLL_EVERY)).await;
    }
}

/// Cleans up, and returns the disks that need a worker.
async fn tidy(pools: &[Context], active: &Active) -> Vec<(Context, Wanted)> {
    let mut all = Vec::new();
    for pool in pools {
        let names: BTreeSet<String> =
            active.keys().filter(|it| it.0 == pool.name).map(|it| it.1.clone()).collect();
        let pool_ = pool.clone();
        if let Ok(Ok(wanted)) = spawn_blocking(move || successor::tidy(&pool_, &names)).await {
            all.extend(wanted.into_iter().map(|disk| (pool.clone(), disk)));
        }
    }
    all
}

/// A VM's disks move together. They are converted one by one, which needs less room.
fn grouped(wanted: Vec<(Context, Wanted)>) -> Vec<Replacement> {
    let mut groups: Vec<(Option<Name>, Replacement)> = Vec::new();
    for (pool, Wanted { name, vm, goal }) in wanted {
        let vm = vm.filter(|_| goal != Goal::Convert);
        let mut open = groups.iter_mut().filter(|(_, it)| it.disks.len() < MOST_DISKS);
        match open.find(|(of, it)| vm.is_some() && *of == vm && it.goal == goal) {
            Some((_, group)) => group.disks.push((pool, name)),
            None => groups.push((vm, Replacement { disks: vec![(pool, name)], goal })),
        }
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

/// Gives the request up after repeated failures. After an interruption, a later pass starts again.
async fn work(vms: Vms, disk: Replacement) {
    let (image, goal) = (disk.images(), disk.goal);
    let mut pauses = RETRY_AFTER.into_iter();
    while let Err(TaskError::Failed(failure)) = disk.run(&vms).await {
        if matches!(
            failure.reason(),
            Reason::Conflict | Reason::VmBusy | Reason::WrongState | Reason::NoQuorum
        ) {
            tracing::debug!(image, ?goal, "copying the disk was interrupted: {failure}");
            return tokio::time::sleep(POLL_EVERY).await;
        }
        tracing::warn!(image, ?goal, "cannot copy the disk: {failure}");
        let Some(pause) = pauses.next() else {
            if let Err(error) = disk.give_up(failure.to_string()).await {
                tracing::warn!(image, "cannot record the failure: {error}");
            }
            return;
        };
        tokio::time::sleep(pause).await;
    }
}
