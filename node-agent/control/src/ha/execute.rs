//! Carries out one action of a plan. Decides nothing: each action is one transaction that compares
//! what it was decided on, so a stale one changes nothing.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Cluster, Consistency, Txn, TxnOutcome};
use ha_manager::{Action, Edit, FencedVm, VmRef, edits, edits_confirmed_off};
use proto::ha::TaskState;
use proto::record::{FailuresRecord, FencedRecord, Phase, Placement, Unknown};
use proto::v1::tasks_client::TasksClient;
use proto::v1::vms_client::VmsClient;
use proto::v1::{GetTaskRequest, MigrateVmRequest};
use proto::{Name, NodeId, Reason, Revision, keys};
use tokio::sync::oneshot;
use tonic::Code;

use super::Snapshot;
use super::journal::Journal;
use crate::failure::Failure;
use crate::node::Node;
use crate::node::leader::fencing::{Fenced, FencingClaim, carry_out};
use crate::node::leader::{Epoch, HA_USER, txn_of};
use crate::store::events::{plain, stamped};
use crate::store::{giving_to, json};

/// A fenced node's record names so many of its VMs.
const NAMED_MAX: usize = 10;
/// What a VM's events keep of why it was not moved.
const EVENT_BYTES_MAX: usize = 500;

/// One of the plan's own, which comes to nothing once HA is disarmed, too.
fn txn_of_plan(epoch: Epoch) -> Txn {
    txn_of(epoch).if_absent(keys::HA_DISARMED)
}

/// Adds what an action writes to a transaction.
fn with_edits(mut txn: Txn, edits: Vec<Edit>) -> Txn {
    for Edit { vm, at, mut placement, gives_to, note } in edits {
        placement.note(stamped(&note));
        let key = keys::placement(&vm);
        txn = txn.if_revision(key.clone(), at).put(key, json(&placement));
        if let Some(to) = gives_to {
            txn = giving_to(txn, to);
        }
    }
    txn
}

/// Carries out one action. Returns when its transaction is settled, except for what may take long
/// (fencing, moving): that goes on by itself.
pub(super) async fn execute(node: &Arc<Node>, snapshot: &Snapshot, action: Action) {
    let Some(epoch) = node.leader.epoch() else { return };
    let edits = edits(&snapshot.state, &action);
    match action {
        Action::Fence { node: dead, fenced, vms, failures, reason } => {
            let known = fenced != Revision(0);
            let unknown = unknown_of_failures(node, dead).await;
            if let Some(claim) = node.leader.begin_fencing(dead, epoch, known) {
                // Its silence counted. If no lease binds its VMs by now, that proves nothing.
                let unarmed = snapshot.unarmed.get(&dead).map_or(Revision(0), |said| said.0);
                let mut txn = txn_of_plan(epoch).if_revision(keys::unarmed(dead), unarmed);
                if !failures.is_empty() {
                    let quarantine = snapshot.policy.quarantines(failures.len());
                    let record = FailuresRecord {
                        at_unix_ms: failures,
                        quarantine,
                        forgiven: None,
                        unknown,
                    };
                    txn = txn.put(keys::failures(dead), json(&record));
                }
                let off = node.leader.is_confirmed_off(dead);
                let fenced =
                    fence(node, snapshot, claim, epoch, txn, dead, fenced, &vms, &reason, off);
                // Nobody waits: what becomes of it is seen by the next plan.
                tokio::spawn(on_again(node.clone(), dead, fenced));
            }
        }
        Action::Migrate { vm, from, to, reason, .. } => {
            if node.leader.begin_move(&vm.name, to) {
                let to_name = node.name_of(to);
                tracing::info!(vm = %vm.name, "HA: {reason}: moving to {to_name}");
                let node = node.clone();
                tokio::spawn(async move {
                    let moved = migrate(node.cluster(), &vm, from, to, &reason).await;
                    node.leader.end_move(&vm.name, moved.is_ok());
                    if let Err(why) = moved {
                        tracing::warn!(vm = %vm.name, "moving it failed: {why}");
                        if why.reason().code() == Code::FailedPrecondition {
                            let event =
                                format!("HA could not move it to {to_name} ({reason}): {why}");
                            note_refusal(&node, &vm.name, &plain(&event, EVENT_BYTES_MAX)).await;
                        }
                    }
                });
            }
        }
        Action::PowerOff { node: silent, reason } => {
            super::power::switch_off(node, silent, epoch, reason);
        }
        Action::Forgive { node: well, reason } => {
            let unknown = unknown_of_failures(node, well).await;
            let record = FailuresRecord { unknown, ..FailuresRecord::forgiven(reason.clone()) };
            let txn = txn_of_plan(epoch).put(keys::failures(well), json(&record));
            match node.cluster().txn(txn).await {
                Ok(_) => tracing::info!("HA: {reason}"),
                Err(error) => tracing::debug!("HA: {reason}: {error}"),
            }
        }
        Action::Start { .. }
        | Action::Relocate { .. }
        | Action::Reassign { .. }
        | Action::Remember { .. }
        | Action::NoteDisks { .. }
        | Action::Stop { .. }
        | Action::Freeze { .. }
        | Action::Delay { .. }
        | Action::MarkUnplaceable { .. }
        | Action::MarkError { .. } => {
            let Some((vm, note)) = edits.first().map(|edit| (edit.vm.clone(), edit.note.clone()))
            else {
                return;
            };
            commit(node, &vm, &note, with_edits(txn_of_plan(epoch), edits)).await;
        }
    }
}

/// The fields of a node's failure record that this release does not know. A local read.
async fn unknown_of_failures(node: &Node, of: NodeId) -> Unknown {
    let record = node.store.record::<FailuresRecord>(&keys::failures(of), Consistency::Stale).await;
    record.ok().flatten().map(|record| record.value.unknown).unwrap_or_default()
}

/// A machine that was switched off for it is switched on once it is fenced.
async fn on_again(node: Arc<Node>, dead: NodeId, fenced: oneshot::Receiver<Fenced>) {
    if fenced.await == Ok(Fenced::Committed) && node.leader.take_confirmed_off(dead) {
        super::power::after_fencing(&node, dead, &Journal::of(&node, dead)).await;
    }
}

async fn commit(node: &Node, vm: &Name, reason: &str, txn: Txn) {
    match node.cluster().txn(txn).await {
        Ok(TxnOutcome::Committed { .. }) => tracing::info!(%vm, "HA: {reason}"),
        Ok(TxnOutcome::Conflict { .. }) => {
            tracing::debug!(%vm, "HA: the plan was based on stale state; planning again");
        }
        Err(error) => tracing::warn!(%vm, "HA: {error}"),
    }
}

/// Fences a node by this transaction, in a task of its own: its outcome may be long in coming, and everything else
/// goes on meanwhile.
#[expect(clippy::too_many_arguments, reason = "an action's fields, and who carries it out")]
pub(super) fn fence(
    node: &Arc<Node>,
    snapshot: &Snapshot,
    claim: FencingClaim,
    epoch: Epoch,
    txn: Txn,
    dead: NodeId,
    fenced: Revision,
    vms: &[FencedVm],
    reason: &str,
    confirmed_off: bool,
) -> oneshot::Receiver<Fenced> {
    let record =
        FencedRecord { term: epoch.term, by: node.id, reason: reason.to_owned(), vms: became(vms) };
    let key = keys::fenced(dead);
    let txn = txn.if_revision(key.clone(), fenced).put(key, json(&record));
    let (vms, failures, reason_) = (vms.to_vec(), Vec::new(), reason.to_owned());
    let action = Action::Fence { node: dead, fenced, vms, failures, reason: reason_ };
    let edits = if confirmed_off { edits_confirmed_off } else { edits };
    let txn = with_edits(txn, edits(&snapshot.state, &action));
    // Named, so that asking again tells the outcome instead of doing it twice.
    let txn = txn.named(format!("fence-{}-{}", node.id, uuid::Uuid::new_v4()), 1);
    let cluster = node.cluster().clone();
    let reason = reason.to_owned();
    let told = move || tracing::warn!(node = %dead, "HA: fenced: {reason}");
    carry_out(claim, told, move || {
        let (cluster, txn) = (cluster.clone(), txn.clone());
        async move { cluster.txn(txn).await }
    })
}

/// What becomes of a fenced node's VMs, for people: some by their names, the others counted.
fn became(vms: &[FencedVm]) -> String {
    let of = |fenced: &FencedVm| format!("{} {}", fenced.vm.name, fenced.phase.word());
    let mut said: Vec<String> = vms.iter().take(NAMED_MAX).map(of).collect();
    if vms.len() > NAMED_MAX {
        said.push(format!("{} more", vms.len() - NAMED_MAX));
    }
    said.join(", ")
}

/// The owner has refused a migration before it began: nobody else says so to people.
async fn note_refusal(node: &Node, vm: &Name, event: &str) {
    let note = |placement: &mut Placement| {
        let last = placement.events.last().and_then(|last| last.split_once(' '));
        // Each later try would say the same, and take the place of what happened before.
        if placement.phase != Phase::Started || last.is_some_and(|(_, last)| last == event) {
            return Err(String::new());
        }
        placement.note(stamped(event));
        Ok(())
    };
    drop(node.store.update_placement(vm, note).await);
}

/// Asks the owner to move the VM, and waits for its task.
async fn migrate(
    cluster: &Cluster,
    vm: &VmRef,
    from: NodeId,
    to: NodeId,
    reason: &str,
) -> Result<(), Failure> {
    let request = MigrateVmRequest {
        vm: vm.name.to_string(),
        target: to.to_string(),
        reason: reason.to_owned(),
        ..MigrateVmRequest::default()
    };
    let channel =
        cluster.peer_channel(from).map_err(|error| Failure::new(Reason::NodeUnreachable, error))?;
    let mut request = tonic::Request::new(request);
    crate::access::set_user(&mut request, HA_USER);
    let task_id = VmsClient::new(channel.clone()).migrate(request).await?.into_inner().task_id;
    let mut tasks = TasksClient::new(channel);
    loop {
        let task = tasks.get(GetTaskRequest { task_id: task_id.clone() }).await?.into_inner();
        match task.task_state() {
            TaskState::Running => tokio::time::sleep(Duration::from_millis(500)).await,
            TaskState::Done => return Ok(()),
            // Not the task's own reason: only a refusal before the task is noted by the caller.
            _ => return Err(Failure::new(Reason::Aborted, task.error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::{Generation, VmId};

    use super::*;

    #[test]
    fn a_fenced_nodes_record_names_some_of_its_vms() {
        let fenced = |number: usize| FencedVm {
            vm: VmRef {
                name: format!("vm{number}").parse().unwrap(),
                vm_id: VmId(uuid::Uuid::nil()),
                generation: Generation(1),
                mod_revision: Revision(1),
            },
            phase: if number == 0 { Phase::Stopped } else { Phase::Recovering },
        };
        let vms: Vec<FencedVm> = (0..NAMED_MAX + 2).map(fenced).collect();
        assert_eq!(became(&[]), "");
        assert_eq!(became(&vms[..2]), "vm0 stopped, vm1 recovering");
        assert!(became(&vms).ends_with("vm9 recovering, 2 more"), "{}", became(&vms));
    }
}
