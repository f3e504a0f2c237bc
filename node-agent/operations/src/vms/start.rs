//! `vm start`, on the leader: has `ha-manager` say whether the VM may start, and where, says "starting"
//! in the placement, and waits for what the owner makes of it.

use std::time::Duration;

use cluster::{Consistency, Txn};
use ha_manager::transition::{self, NotStartable};
use ha_manager::{Admitted, Policy, StartDenied, admit};
use proto::record::{Phase, Placement, WaitCause};
use proto::{Name, NodeId, Reason, Revision, keys};

use super::{Vms, update_placement, why_missing};
use crate::access::Caller;
use crate::failure::Failure;
use crate::failure::vm::{more_room, restore_in_progress};
use crate::ha::await_heartbeats;
use crate::host::telemetry::LastFailure;
use crate::reconcile::pending::NOT_APPLIED;
use crate::storage::LocalPools;
use crate::store::events::stamped;
use crate::store::{Board, BoardView, Versioned, giving_to};
use crate::task::{TaskContext, TaskResult};

/// Starts a VM that runs nowhere; gives the task's id.
///
/// # Errors
/// `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed.
pub async fn start(vms: &Vms, caller: &Caller, vm: &Name) -> Result<String, Failure> {
    await_heartbeats(&vms.store, &vms.leader, vms.timing).await?;
    let snapshot = vms.store.observe(vms.timing).await?;
    let observations = vms.leader.observations(&snapshot);
    let Some(view) = snapshot.state.vms.get(vm) else {
        return Err(why_missing(&vms.store, vm).await);
    };
    startable(vm, &view.placement, &vms.peers.name_of(view.placement.owner))?;
    super::template::refuse(&vms.store, vm, "start").await?;
    let policy = &snapshot.policy;
    if let Some(waits) = snapshot.state.waits_for_copy(&observations, vm) {
        return Err(Failure::new(Reason::StaleCopy, format!("cannot start VM `{vm}`: {waits}")));
    }
    let Admitted { to, warning } = admit(&snapshot.state, &observations, policy, vm, view)
        .map_err(|denied| not_started(vm, &denied, policy))?;
    // A copy that becomes stale rewrites the placement, and the node must be chosen again.
    let seen = snapshot.state.rules.copies(vm).map(|_| view.placement.clone());
    let flaws = snapshot.documents.get(vm).map(|text| crate::documents::vm_warnings(text));
    drop(snapshot);
    let (asked, to_name) = request(vms, caller, vm, to, seen.as_ref()).await?;
    let generation = asked.value.generation;
    let vms_ = vms.clone();
    let vm_ = vm.clone();
    vms.tasks.start("vm.start", vm.as_str(), &caller.user, move |task| async move {
        task.log(format!("starting {vm_} on {to_name}, generation {generation}"));
        for warning in warning.into_iter().chain(flaws.into_iter().flatten()) {
            task.log(format!("warning: {warning}"));
        }
        wait(&vms_, &task, &vm_, asked.revision, &to_name).await
    })
}

fn not_started(vm: &Name, denied: &StartDenied, policy: &Policy) -> Failure {
    match denied {
        StartDenied::NoPlace(nowhere) => Failure::new(Reason::NoPlacement, nowhere),
        StartDenied::AtItsFiles { .. } => {
            Failure::new(Reason::NoPlacement, format!("VM `{vm}` {denied}"))
        }
        StartDenied::Reserve(_) => Failure::new(Reason::HaReserve, format!("VM `{vm}` {denied}"))
            .with_remedy_after(". ", more_room(policy)),
    }
}

/// Whether a VM in this state may be started, and why not.
fn startable(vm: &Name, placement: &Placement, owner: &str) -> Result<(), Failure> {
    if let Some(snapshot) = placement.restoring() {
        return Err(restore_in_progress(vm, snapshot));
    }
    let refuse = |why: String| Failure::new(Reason::WrongState, format!("VM `{vm}` {why}"));
    transition::check_startable(placement.phase).map_err(|why| match why {
        NotStartable::Frozen => refuse(format!(
            "is frozen during the planned shutdown of {owner}: it starts when that node is back"
        )),
        NotStartable::Running => refuse(format!("already runs on {owner}")),
        NotStartable::Starting => refuse(format!("is being started on {owner}")),
        NotStartable::Stopping => refuse(format!("is being stopped on {owner}"))
            .with_remedy_after("; ", "start it after it has stopped"),
    })
}

async fn request(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    to: NodeId,
    seen: Option<&Placement>,
) -> Result<(Versioned<Placement>, String), Failure> {
    let to_name = vms.peers.name_of(to);
    let change = |placement: &mut Placement| -> Result<(), Failure> {
        startable(vm, placement, &vms.peers.name_of(placement.owner))?;
        if to != placement.owner && seen.is_some_and(|seen| *seen != *placement) {
            let cause = format!("the state of VM `{vm}` or of its disks has just changed");
            return Err(Failure::new(Reason::Conflict, cause).with_remedy_after("; ", "try again"));
        }
        transition::start(placement, to);
        placement.note(stamped(&format!("start on {to_name} asked by {}", caller.user)));
        Ok(())
    };
    let changed = update_placement(&vms.store, vm, change, || giving_to(Txn::new(), to)).await?;
    Ok((changed, to_name))
}

/// Why a start failed that HA tries again. That may end otherwise than was asked for: a VM that was to go on from a
/// snapshot's memory boots.
fn tried_again(placement: &Placement) -> Option<&str> {
    placement.message.as_deref().filter(|_| placement.phase == Phase::Recovering)
}

/// Returns the VM's message once its start has waited for so long that nobody should watch it.
async fn waits_for_long(board: &Board, vm: &Name, asked: Revision) -> String {
    const PATIENCE: Duration = Duration::from_secs(10);
    /// Long enough for HA to find that the node has lost a pool, and to choose another.
    const PATIENCE_WITH_HA: Duration = Duration::from_secs(45);
    let waiting = |view: &BoardView| {
        let placement = &view.placements.get(vm).filter(|_| view.revision >= asked)?.value;
        let may_move = placement.waits_for()? != WaitCause::Lock && placement.ha;
        Some((placement.message.clone()?, if may_move { PATIENCE_WITH_HA } else { PATIENCE }))
    };
    while let Some((_, patience)) = board.wait_for(waiting).await {
        tokio::time::sleep(patience).await;
        if let Some((message, _)) = waiting(&board.view()) {
            return message;
        }
    }
    std::future::pending().await
}

/// The explanation, if the start waits for a local pool that has lost its mount.
fn lost_mount(placement: &Placement) -> Option<&str> {
    let message = placement.waits_for().and(placement.message.as_deref())?;
    let why = message.strip_prefix("waiting: ").unwrap_or(message);
    why.contains(LocalPools::NOT_MOUNTED).then_some(why)
}

/// Stops the VM once its start waits for a local pool that has lost its mount, and returns the
/// refusal. Only an administrator can end that wait.
async fn refuse_lost_mount(vms: &Vms, vm: &Name, asked: Revision) -> Failure {
    const STOP_LIMIT: Duration = Duration::from_secs(5);
    let lost = |view: &BoardView| {
        let placement = &view.placements.get(vm).filter(|_| view.revision >= asked)?.value;
        Some((lost_mount(placement)?.to_owned(), placement.generation))
    };
    if let Some((why, generation)) = vms.board.wait_for(lost).await {
        let refusal =
            || Failure::new(Reason::StorageUnavailable, format!("cannot start VM `{vm}`: {why}"));
        let stop = |placement: &mut Placement| -> Result<(), Failure> {
            if placement.generation != generation || lost_mount(placement).is_none() {
                return Err(refusal());
            }
            transition::begin_stop(placement);
            placement.note(stamped(&format!("start refused: {why}")));
            Ok(())
        };
        // If the VM is not stopped here, its start goes on and reports its own outcome.
        if let Ok(stopping) = update_placement(&vms.store, vm, stop, Txn::new).await {
            let stopped = |view: &BoardView| {
                let phase = view.placements.get(vm).map(|placement| placement.value.phase);
                (view.revision >= stopping.revision && phase != Some(Phase::Stopping)).then_some(())
            };
            tokio::time::timeout(STOP_LIMIT, vms.board.wait_for(stopped)).await.ok();
            return refusal();
        }
    }
    std::future::pending().await
}

/// Why a VM that has just started still has pending changes.
async fn still_pending(vms: &Vms, vm: &Name) -> Option<String> {
    let placement = vms.board.get(vm)?.value;
    vms.store.text(&keys::pending(placement.vm_id), Consistency::Stale).await.ok()??;
    placement.events.iter().rev().find_map(|it| Some(it[it.find(NOT_APPLIED)?..].to_owned()))
}

/// Waits for the owner's word on the start that was committed at revision `asked`.
pub(super) async fn wait(
    vms: &Vms,
    task: &TaskContext,
    vm: &Name,
    asked: Revision,
    to: &str,
) -> TaskResult {
    task.progress("starting", 0, 0);
    let mut failure = LastFailure::default();
    let mut waiting = LastFailure::default();
    let mut refused: Option<String> = None;
    let outcome = vms.board.wait_for(|view| {
        if view.revision < asked {
            return None;
        }
        let Some(placement) = view.placements.get(vm).map(|placement| &placement.value) else {
            let deleted = format!("VM `{vm}` was deleted while it was starting");
            return Some(Err(Failure::new(Reason::VmNotFound, deleted)));
        };
        if let Some(why) = tried_again(placement)
            && failure.note(&why)
        {
            task.log(format!("warning: a start failed, and HA will retry: {why}"));
        }
        if let Some(why) = lost_mount(placement) {
            refused = Some(format!("cannot start VM `{vm}`: {why}"));
        } else if let Some(why) = placement.waits_for().and(placement.message.as_deref())
            && waiting.note(&why)
        {
            task.log(why.to_owned());
        }
        let message = placement.message.clone();
        match placement.phase {
            Phase::Started | Phase::Migrating { .. } => Some(Ok(placement.owner)),
            // An HA VM that failed here is tried elsewhere.
            Phase::Starting
            | Phase::Recovering
            | Phase::Stopping
            | Phase::Relocating { .. }
            | Phase::Frozen => None,
            Phase::Stopped => Some(Err(match refused.take() {
                Some(why) => Failure::new(Reason::StorageUnavailable, why),
                None => {
                    let cause = format!("VM `{vm}` was stopped while it was starting");
                    Failure::new(Reason::Conflict, cause)
                }
            })),
            Phase::Error | Phase::Unplaceable => Some(Err(Failure::new(
                Reason::StartFailed,
                message.as_deref().unwrap_or("the VM failed to start"),
            ))),
        }
    });
    tokio::select! {
        outcome = outcome => {
            let owner = outcome.unwrap_or_else(|| Err(Failure::new(Reason::Unavailable, "the agent is shutting down")))?;
            let name = vms.peers.name_of(owner);
            if let Some(why) = still_pending(vms, vm).await {
                task.log(format!("warning: {why}"));
            }
            task.log(format!("{vm} runs on {name}"));
            Ok(Some(serde_json::json!({ "node": name })))
        }
        refusal = refuse_lost_mount(vms, vm, asked) => Err(refusal.into()),
        waits = waits_for_long(&vms.board, vm, asked) => {
            let cause = format!("VM `{vm}` is {waits}. It starts automatically when the wait ends");
            let remedy = format!("`clusterctl vm stop {vm}` cancels the start");
            Err(Failure::new(Reason::StartPending, cause).with_remedy_after("; ", remedy).into())
        }
        () = task.cancel().cancelled() => {
            let cause = format!("no longer waiting; {to} is still starting `{vm}`");
            let remedy = format!("use `clusterctl vm stop {vm}`");
            Err(Failure::new(Reason::StartPending, cause).with_remedy(remedy).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use ha_manager::owner;
    use proto::VmId;

    use super::*;
    use crate::reconcile::LaunchError;

    #[test]
    fn who_starts_an_ha_vm_is_told_that_its_saved_memory_is_lost() {
        let reason = "the VM's document was changed after the snapshot was restored".to_owned();
        let lost = LaunchError::Resume { snapshot: "busy".parse().unwrap(), reason }.to_string();
        let failed = |ha| {
            let new = Placement::new(VmId(uuid::Uuid::nil()), NodeId(1));
            let mut placement = Placement { ha, phase: Phase::Starting, ..new };
            assert_eq!(tried_again(&placement), None);
            owner::start_failed(&mut placement, "node1", lost.clone(), None);
            placement
        };
        assert_eq!(tried_again(&failed(true)), Some(lost.as_str()));
        // Nobody tries again: the task fails with it.
        assert_eq!(tried_again(&failed(false)), None);
    }
}
