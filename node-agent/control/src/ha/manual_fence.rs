//! `node fence NODE`, on the leader: the plan step of `ha-manager`, carried out as one transaction.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_manager::by_hand::by_word_alone;
use ha_manager::{Action, ByHand, FenceDenied, NodeView, plan_by_hand};
use proto::v1::ReleasedVm;
use proto::{NodeId, Reason, keys};
use tonic::Status;

use super::Snapshot;
use super::execute::fence;
use crate::failure::Failure;
use crate::node::Node;
use crate::node::leader::fencing::Fenced;
use crate::node::leader::txn_of;

/// How long others (the plan's own fencing, changes of the VMs) may keep this one from its turn.
const TURN_LIMIT: Duration = Duration::from_secs(10);
const AGAIN: Duration = Duration::from_millis(200);

/// Fences a node that is lost for good, on the word of `user` that its machine is off: its VMs'
/// generations rise, and those that are not highly available are stopped, to be started where they
/// can run. Says what became of each.
///
/// # Errors
/// `FAILED_PRECONDITION`: it is heard, its lease may still run, or the person did not say that the
/// machine is off; nothing was changed. `UNAVAILABLE`: this node does not lead, or the outcome
/// cannot be learnt; asking again is safe.
pub async fn fence_manually(
    node: &Arc<Node>,
    target: NodeId,
    machine_is_off: bool,
    user: &str,
) -> Result<Vec<ReleasedVm>, Failure> {
    let begin = Instant::now();
    loop {
        let timing = node.lease.timing();
        let snapshot = node.store.observe(timing).await?;
        let observations = node.leader.observations(&snapshot);
        let planned =
            plan_by_hand(&snapshot.state, &observations, timing, target, machine_is_off, user);
        let planned = planned.map_err(|denied| refused(&node.name_of(target), denied))?;
        match carry_out(node, &snapshot, &planned).await? {
            Some(Fenced::Committed) => {
                tracing::warn!(node = %target, user, "fenced by hand");
                return Ok(released(&snapshot, &planned));
            }
            Some(Fenced::Failed(why)) => return Err(Failure::new(Reason::Unavailable, why)),
            Some(Fenced::Overtaken) | None if begin.elapsed() < TURN_LIMIT => {
                tokio::time::sleep(AGAIN).await;
            }
            Some(Fenced::Overtaken) | None => {
                let cause = format!(
                    "node {} is being fenced by the HA manager, or its VMs are being changed",
                    node.name_of(target)
                );
                return Err(
                    Failure::new(Reason::Conflict, cause).with_remedy_after("; ", "try again")
                );
            }
        }
    }
}

/// The released form of `fence_manually`.
///
/// # Errors
/// `FAILED_PRECONDITION` if the node may still run. `UNAVAILABLE` if this node is not the leader, or
/// the outcome is unknown.
pub async fn fence_by_hand(
    node: &Arc<Node>,
    target: NodeId,
    machine_is_off: bool,
    user: &str,
) -> Result<Vec<ReleasedVm>, Status> {
    Ok(fence_manually(node, target, machine_is_off, user).await?)
}

/// `None`: another fencing of the node is under way.
async fn carry_out(
    node: &Arc<Node>,
    snapshot: &Snapshot,
    planned: &ByHand,
) -> Result<Option<Fenced>, Failure> {
    let epoch = node.leader.epoch();
    let epoch =
        epoch.ok_or_else(|| Failure::new(Reason::LeaderChanging, FenceDenied::NotLeading))?;
    let Action::Fence { node: dead, fenced, vms, reason, .. } = &planned.action else {
        return Err(Failure::internal("not a fencing"));
    };
    // Dead, and not merely fenced once: a node that is heard again is not taken anything from. One that
    // no lease binds (it has gone as planned, or HA is disarmed) is never dead by its silence.
    let lease_ms = node.lease.timing().lease_ms();
    let silent = node.leader.look(*dead).age_ms.is_none_or(|age_ms| age_ms >= lease_ms);
    let unbound = |view: &NodeView| by_word_alone(&snapshot.state, view);
    let by_word = silent && snapshot.state.nodes.get(dead).is_some_and(unbound);
    let Some(claim) = node.leader.begin_fencing(*dead, epoch, by_word) else { return Ok(None) };
    // Whatever machine comes as this node next, it is not the one that is off.
    let txn = txn_of(epoch).delete(keys::lease_holder(*dead));
    let outcome = fence(node, snapshot, claim, epoch, txn, *dead, *fenced, vms, reason, true);
    let outcome = outcome.await;
    outcome.map(Some).map_err(|_| Failure::new(Reason::Unavailable, "the agent is stopping"))
}

fn refused(name: &str, denied: FenceDenied) -> Failure {
    let reason = match denied {
        FenceDenied::NoSuchNode => Reason::NodeNotFound,
        FenceDenied::NotLeading => Reason::LeaderChanging,
        FenceDenied::Heard { .. } | FenceDenied::LeaseMayRun { .. } | FenceDenied::Unconfirmed => {
            Reason::FencingRefused
        }
    };
    Failure::new(reason, format!("node {name} is not fenced: {denied}"))
}

fn released(snapshot: &Snapshot, planned: &ByHand) -> Vec<ReleasedVm> {
    let of = |(name, (phase, bound)): (proto::Name, (proto::record::Phase, bool))| ReleasedVm {
        ha: snapshot.state.vms.get(&name).is_some_and(|vm| vm.placement.ha),
        vm: name.to_string(),
        bound,
        phase: phase.word().to_owned(),
    };
    planned.released().into_iter().map(of).collect()
}
