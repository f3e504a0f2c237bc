//! `node drain` and `node resume`. A drain marks the node, and the leader's plan moves the VMs. The task
//! watches until none is left, and says what stays, why, and what to do about it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use ha_manager::Mobility;
use proto::record::{FailuresRecord, NodeRecord, Phase};
use proto::{Name, NodeId, Reason, keys};

use super::Drain;
use super::disk_copies::DiskCopies;
use super::leader_transfer::transfer_if_drained;
pub use super::released::run_drain as run;
use crate::access::Caller;
use crate::failure::Failure;
use crate::peers::status_of;
use crate::store::{BoardView, Store, json};
use crate::task::{TaskContext, TaskError, TaskResult};

/// A drain that gets nowhere for so long is given up waiting for; the node stays drained.
const STUCK: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The VMs that are still the node's.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Here {
    /// Running, or about to.
    up: BTreeSet<Name>,
    /// Running nowhere.
    down: BTreeSet<Name>,
    migrating: bool,
}

impl Here {
    fn of(view: &BoardView, id: NodeId) -> Self {
        let mut here = Self::default();
        for (name, placement) in view.placements.iter().filter(|(_, p)| p.value.owner == id) {
            let set = match placement.value.phase {
                Phase::Stopped
                | Phase::Error
                | Phase::Recovering
                | Phase::Unplaceable
                | Phase::Frozen => &mut here.down,
                Phase::Starting
                | Phase::Started
                | Phase::Stopping
                | Phase::Migrating { .. }
                | Phase::Relocating { .. } => &mut here.up,
            };
            set.insert(name.clone());
            here.migrating |=
                matches!(placement.value.phase, Phase::Migrating { .. } | Phase::Relocating { .. });
        }
        here
    }

    fn names(&self) -> impl Iterator<Item = &Name> {
        self.up.iter().chain(&self.down)
    }

    fn len(&self) -> usize {
        self.up.len() + self.down.len()
    }
}

/// Marks the node as drained, and returns the ID of the task that watches its VMs leave.
pub async fn start(drain: &Drain, caller: &Caller, name: &str) -> Result<String, Failure> {
    let id = drain.peers.find(name).ok_or_else(|| Failure::node_not_found(name))?;
    set_maintenance(&drain.store, id, name, true).await?;
    tracing::info!(node = %name, user = %caller.user, "draining");
    transfer_if_drained(&drain.store, id).await;
    drain.tasks.start("node.drain", name, &caller.user, |task| {
        let (drain, caller) = (drain.clone(), caller.clone());
        async move { watch(&drain, &caller, &task, id).await }
    })
}

/// Ends the node's maintenance, and clears its failure count: whoever resumes it has looked at the cause.
pub async fn resume(store: &Store, id: NodeId, name: &str, user: &str) -> Result<(), Failure> {
    set_maintenance(store, id, name, false).await?;
    let key = keys::failures(id);
    let failures = store.record::<FailuresRecord>(&key, Consistency::Linearizable).await?;
    if let Some(old) = failures.filter(|failures| !failures.value.at_unix_ms.is_empty()) {
        let forgiven = FailuresRecord::forgiven(format!("resumed by {user}"));
        let record = FailuresRecord { unknown: old.value.unknown, ..forgiven };
        store.cluster().txn(Txn::new().put(key, json(&record)).by(user)).await?;
    }
    tracing::info!(node = %name, %user, "resumed");
    Ok(())
}

pub(super) async fn set_maintenance(
    store: &Store,
    id: NodeId,
    name: &str,
    maintenance: bool,
) -> Result<(), Failure> {
    let changed = store
        .update_node(id, |record| record.map(|record| NodeRecord { maintenance, ..record }))
        .await?;
    changed.map(drop).ok_or_else(|| {
        let cause = format!("node `{name}` has not come up yet: it has no record");
        Failure::new(Reason::WrongState, cause)
    })
}

/// Watches a drain to its end. VMs that run nowhere and whose files are in a local pool stay with
/// the node; that is no failure.
pub(super) async fn watch(
    drain: &Drain,
    caller: &Caller,
    task: &TaskContext,
    id: NodeId,
) -> TaskResult {
    let mut before = Here::default();
    let mut told: BTreeMap<Name, String> = BTreeMap::new();
    let mut stuck_since = None;
    let mut total = 0;
    let mut copies = DiskCopies::new(drain, task, id);
    loop {
        let view = drain.board.view();
        let here = Here::of(&view, id);
        for name in before.names().filter(|name| !here.names().any(|left| left == *name)) {
            if let Some(placement) = view.placements.get(name) {
                task.log(format!(
                    "{name} is on {} now",
                    drain.peers.name_of(placement.value.owner)
                ));
            }
        }
        total = total.max(here.len());
        let all = u64::try_from(total).unwrap_or(u64::MAX);
        let away = all.saturating_sub(u64::try_from(here.len()).unwrap_or(u64::MAX));
        task.progress(drained(away, all), away, all);
        if here.up.is_empty()
            && let Some(stay) = only_bound(drain, &here).await
        {
            check_unreadable(&drain.store, task, id).await?;
            return Ok(ended(task, &drain.peers.name_of(id), &stay, all));
        }
        if !here.migrating && drain.store.disarmed().await.is_ok_and(|mode| mode.is_some()) {
            return Err(disarmed(&here).into());
        }
        if here != before || here.migrating {
            stuck_since = None;
        }
        for (name, reason) in reasons(drain, caller).await.unwrap_or_default() {
            if here.names().any(|left| *left == name) && told.get(&name) != Some(&reason) {
                task.log(format!("{name}: {reason}"));
                told.insert(name, reason);
            }
        }
        let left: Vec<Name> = here.names().cloned().collect();
        if stuck_since.is_some() && copies.move_next(caller, &left).await? {
            stuck_since = None;
        }
        // VMs that cannot leave now may later: the node stays drained, the task ends with why.
        let stuck_for = stuck_since.get_or_insert_with(Instant::now).elapsed();
        if stuck_for > STUCK && copies.make_progress(&left).await {
            task.log("waiting until the copies of replicated disks are in sync".to_owned());
            stuck_since = None;
        } else if stuck_for > STUCK || all_stay(drain, &here, &told).await {
            return Err(stuck(&here, &told).into());
        }
        before = here;
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            () = task.cancel().cancelled() => {
                task.log("no longer waiting; the node stays drained until `node resume`".to_owned());
                return Err(TaskError::Cancelled);
            }
        }
    }
}

/// How far a drain has come.
fn drained(away: u64, all: u64) -> String {
    match (away, all) {
        (_, 0) => "no VM belongs to the node: it is empty".to_owned(),
        (away, all) if away == all => format!("all {all} VMs moved away: the node is empty"),
        (away, all) => format!("{away} of {all} VMs moved away, {} to go", all - away),
    }
}

/// Fails if the node owns a VM whose placement is unreadable: the board may lack it, and it may run.
async fn check_unreadable(store: &Store, task: &TaskContext, id: NodeId) -> Result<(), Failure> {
    let (_, unreadable) = store.readable_placements(Consistency::Stale).await?;
    for (vm, placement) in unreadable {
        let cause = format!("VM `{vm}` may still run on the node: its placement is unreadable");
        if placement.owner == Some(id) {
            return Err(Failure::new(Reason::DrainIncomplete, cause)
                .with_remedy_after("; ", "see `clusterctl ha status`"));
        }
        if placement.owner.is_none() {
            task.log(format!("warning: {cause}"));
        }
    }
    Ok(())
}

/// The VMs that are left, if all of them are bound to the node by files in a local pool.
async fn only_bound(drain: &Drain, here: &Here) -> Option<Vec<Name>> {
    let down: Vec<Name> = here.down.iter().cloned().collect();
    if down.is_empty() {
        return Some(down);
    }
    let snapshot = drain.store.observe(drain.timing).await.ok()?;
    let bound =
        |name: &Name| snapshot.state.vms.get(name).is_some_and(|vm| vm.mobility == Mobility::Bound);
    down.iter().all(bound).then_some(down)
}

/// Whether there is nothing to wait for: all that are left have files in a local pool, which was told of each.
/// Only a person moves those.
async fn all_stay(drain: &Drain, here: &Here, told: &BTreeMap<Name, String>) -> bool {
    if here.migrating || !here.names().all(|name| told.contains_key(name)) {
        return false;
    }
    let Ok(snapshot) = drain.store.observe(drain.timing).await else { return false };
    let vms = &snapshot.state.vms;
    here.names().all(|name| vms.get(name).is_some_and(|vm| vm.mobility == Mobility::Bound))
}

fn ended(task: &TaskContext, name: &str, stay: &[Name], all: u64) -> Option<serde_json::Value> {
    if stay.is_empty() {
        task.log(drained(all, all));
        return None;
    }
    let names: Vec<&str> = stay.iter().map(Name::as_str).collect();
    task.log(format!(
        "nothing runs on {name} any more. Stopped VMs with files in a local pool stay: {}. Only \
         if you remove the node permanently: before `clusterctl cluster remove {name}`, copy any \
         disks that you need out of the pool's directory, then delete the VMs (`clusterctl vm \
         delete`)",
        names.join(", ")
    ));
    Some(serde_json::json!({ "stay": names }))
}

fn disarmed(here: &Here) -> Failure {
    let names: Vec<&str> = here.names().map(Name::as_str).collect();
    let cause = format!("HA is disarmed, so nothing moves {}", names.join(", "));
    let remedy = "The node stays drained, and its VMs move after `clusterctl ha arm`; `clusterctl vm \
        migrate` moves one now";
    Failure::new(Reason::HaDisarmed, cause).with_remedy_after(". ", remedy)
}

fn stuck(here: &Here, told: &BTreeMap<Name, String>) -> Failure {
    let why: Vec<String> = here
        .names()
        .map(|name| {
            format!("{name}: {}", told.get(name).map_or("no reason is known", String::as_str))
        })
        .collect();
    let cause = format!(
        "not all VMs can leave: {}. The node stays drained, and they move as soon as they can",
        why.join(" | ")
    );
    Failure::new(Reason::DrainIncomplete, cause)
        .with_remedy_after("; ", "`clusterctl node resume` ends the drain")
}

/// What the leader's last plan says about each VM.
async fn reasons(drain: &Drain, caller: &Caller) -> Result<BTreeMap<Name, String>, Failure> {
    let Some(answer) = drain.peers.ask_leader(|channel| status_of(channel, caller)).await? else {
        let plan = drain.leader.last_plan();
        return Ok(plan
            .report
            .iter()
            .map(|(vm, report)| (vm.clone(), report.to_string()))
            .collect());
    };
    let pending = answer.get_ref().pending_vms();
    Ok(pending.iter().filter_map(|it| Some((it.vm.parse().ok()?, it.explanation()))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_counts_what_has_moved() {
        assert_eq!(drained(1, 3), "1 of 3 VMs moved away, 2 to go");
        assert_eq!(drained(3, 3), "all 3 VMs moved away: the node is empty");
        assert_eq!(drained(0, 0), "no VM belongs to the node: it is empty");
    }
}
