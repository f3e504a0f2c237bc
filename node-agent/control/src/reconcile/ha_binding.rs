//! HA begins to look after a VM that runs here, or ends to, as its document says from now on.
//!
//! ```text
//!  on   the leader reads the placement ─► `begin`: the lease binds the process ─► document and placement are
//!       committed, if the placement is as it was read
//!  off  document and placement are committed ─► `end`: the placement is written once more ─► the lease lets go
//! ```
//! Invariant: while a VM's placement says `ha`, the node lease binds its process. For whatever lets go of a process
//! writes the placement first: who has asked for `begin` before, and not committed yet, comes to nothing by that, and
//! asks anew. Both hold the VM's job, so that neither comes into the other.
//!
//! What is cut off in between (an agent that ends, a leader that is lost) leaves a process that is bound for nothing.
//! The reconciler finds it, and calls `end`.

use ha_manager::owner::is_bound_for_nothing;
use proto::Name;
use proto::record::{Phase, Placement};
use tonic::Status;

use super::may_run;
use crate::node::Node;
use crate::store::{store_status, unknown_vm};

/// Has the node lease bind the process of a VM that runs here. The caller holds its job.
///
/// # Errors
/// `FAILED_PRECONDITION`, `UNAVAILABLE`: what is in the way. Its document cannot say `ha` now.
pub(crate) async fn begin(node: &Node, vm: &Name) -> Result<(), Status> {
    let placement = node.store.placement(vm).await?.ok_or_else(|| unknown_vm(vm))?.value;
    if placement.ha {
        return Ok(()); // it is bound
    }
    let refuse = |why: &str| Err(Status::failed_precondition(format!("VM `{vm}` {why}")));
    let current = node.supervisor.get(vm).is_some_and(|process| {
        process.vm_id == placement.vm_id && process.generation == placement.generation
    });
    if !current || placement.owner != node.id || placement.phase != Phase::Started {
        return refuse("no longer runs on this node: try again");
    }
    let Some(_permit) = node.absence.permit() else {
        return refuse("is on a node that is shutting down: try again when the VM has moved");
    };
    may_run(node, &Placement { ha: true, ..placement }).await.map_err(|error| {
        let remedy = format!("or move the VM to another one first (`clusterctl vm migrate {vm}`)");
        Status::failed_precondition(format!("{error}; {remedy}"))
    })?;
    let lease = || node.lease.deadline_ns().filter(|_| node.lease.may_start());
    let bound = node.supervisor.begin_ha(vm, lease).await;
    bound.map_err(|error| Status::failed_precondition(error.to_string()))?;
    tracing::info!(%vm, "the VM becomes highly available: the node lease is now enforced for it");
    Ok(())
}

/// Lets go of a VM's process here that the node lease binds although its placement does not say `ha`. The caller
/// holds the VM's job.
///
/// # Errors
/// The store's, or the process's: to be tried again.
pub(crate) async fn end(node: &Node, vm: &Name) -> Result<(), Status> {
    let Some(placement) = node.store.placement(vm).await? else { return Ok(()) };
    let bound = node.supervisor.get(vm).is_some_and(|process| process.ha);
    if !is_bound_for_nothing(node.id, &placement.value, bound) {
        return Ok(());
    }
    let written = node.store.put_placement_at(vm, placement.revision, &placement.value).await;
    if !written.map_err(|error| store_status(&error))? {
        return Err(Status::aborted(format!("VM `{vm}` was changed meanwhile")));
    }
    let let_go = node.supervisor.end_ha(vm).await;
    let_go.map_err(|error| Status::unavailable(error.to_string()))?;
    tracing::info!(%vm, "the VM is not highly available: lease expiry no longer stops it");
    Ok(())
}
