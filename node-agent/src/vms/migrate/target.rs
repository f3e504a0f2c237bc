//! The target's side of a migration. The source's requests are checked against the placement first.

use std::sync::Arc;

use cluster::Consistency;
use proto::record::{Phase, Placement};
use proto::v1::{
    AbortMigrationRequest, FinishMigrationRequest, FinishMigrationResponse,
    PrepareMigrationRequest, PrepareMigrationResponse,
};
use proto::{Name, NodeId, Reason};

use crate::failure::Failure;
use crate::host::clock::boottime_ns;
use crate::migration::{Incoming, vm_of};
use crate::node::Node;
use crate::reconcile::{fenced_locks, may_run};
use crate::storage::Pools;

/// Starts the process that receives the VM.
pub(crate) async fn prepare(
    node: &Node,
    from: NodeId,
    vm: &Name,
    message: &PrepareMigrationRequest,
) -> Result<PrepareMigrationResponse, Failure> {
    let job = Arc::new(node.jobs.begin(vm).await);
    let placement = expected(node, vm, from, message).await?;
    let fenced = fenced_locks(&placement, node.lease.timing(), boottime_ns());
    let pools = Pools::new(node.store.pools(Consistency::Linearizable).await?);
    let networks = node.store.networks(Consistency::Linearizable).await?;
    let deadline_ns = node.lease.deadline_ns();
    let prepared = incoming(node)
        .passing(fenced)
        .prepare(message, &pools, &networks, deadline_ns, job.clone())
        .await;
    // Disks may have been made for it, whatever becomes of it.
    node.transit.notify_one();
    let prepared = prepared?;
    tracing::info!(%vm, from = %node.name_of(from), "receiving by live migration");
    Ok(prepared)
}

/// Checks that this node could receive the VM, and returns what was checked. Changes nothing.
pub(crate) async fn check(
    node: &Node,
    vm: &Name,
    message: &PrepareMigrationRequest,
) -> Result<Vec<String>, Failure> {
    takes_vms(node)?;
    let placement = node.store.placement(vm).await?;
    let placement = placement.ok_or_else(|| Failure::vm_not_found(vm))?;
    may_run(node, &placement.value)
        .await
        .map_err(|error| Failure::new(Reason::NoPlacement, error))?;
    let pools = Pools::new(node.store.pools(Consistency::Linearizable).await?);
    let networks = node.store.networks(Consistency::Linearizable).await?;
    let checks = incoming(node).check(message, &pools, &networks).await?;
    Ok(checks)
}

/// Runs the received VM, if the commit has made this node its owner.
pub(crate) async fn finish(
    node: &Node,
    vm: &Name,
    message: &FinishMigrationRequest,
) -> Result<FinishMigrationResponse, Failure> {
    let _job = node.jobs.begin(vm).await;
    // Before the placement is read: until then nobody else is given what it says is ours.
    let deadline_ns = node.lease.deadline_ns();
    // The source's word is a hint: the commit itself is read, confirmed with a quorum.
    let placement = node.store.placement(vm).await?;
    let committed = placement.filter(|placement| {
        let value = &placement.value;
        value.owner == node.id
            && value.generation.0 == message.generation
            && value.phase == Phase::Started
    });
    let Some(committed) = committed else {
        return Err(Failure::new(
            Reason::WrongState,
            format!(
                "VM `{vm}` does not belong to node {} at generation {}",
                node.name(),
                message.generation
            ),
        ));
    };
    let (id, generation) = (&message.migration_id, committed.value.generation);
    let done = incoming(node).run(vm, id, generation, deadline_ns).await?;
    node.transit.notify_one();
    tracing::info!(%vm, %generation, "running on this node after a live migration");
    Ok(done)
}

/// Ends the receiving process, unless the commit has made this node the owner.
pub(crate) async fn abort(
    node: &Node,
    vm: &Name,
    message: &AbortMigrationRequest,
) -> Result<(), Failure> {
    let _job = node.jobs.begin(vm).await;
    // Never against the placement: a commit that the source does not know of counts.
    let placement = node.store.placement(vm).await?;
    if placement.is_some_and(|placement| placement.value.owner == node.id) {
        return Err(Failure::new(
            Reason::WrongState,
            format!("VM `{vm}` belongs to this node now"),
        ));
    }
    incoming(node).abort(vm, &message.migration_id, &message.reason).await?;
    Ok(())
}

fn incoming(node: &Node) -> Incoming {
    let advertise = node.config.advertised_migration();
    let listen = node.config.migration_listen();
    Incoming::new(node.supervisor.clone(), listen, advertise)
}

fn takes_vms(node: &Node) -> Result<(), Failure> {
    if node.absence.is_leaving() {
        let cause = format!("node {} is shutting down and accepts no VMs", node.name());
        return Err(Failure::new(Reason::NoPlacement, cause));
    }
    Ok(())
}

/// Whether the placement says that `from` is moving this VM to this node.
async fn expected(
    node: &Node,
    vm: &Name,
    from: NodeId,
    request: &PrepareMigrationRequest,
) -> Result<Placement, Failure> {
    let placement = node.store.placement(vm).await?;
    let placement = placement.ok_or_else(|| Failure::vm_not_found(vm))?.value;
    let moving = placement.phase == Phase::Migrating { target: node.id };
    may_run(node, &placement).await.map_err(|error| Failure::new(Reason::NoPlacement, error))?;
    takes_vms(node)?;
    let same = placement.generation.0 == request.generation && placement.vm_id == vm_of(request)?;
    if placement.owner == from && same && moving {
        return Ok(placement);
    }
    Err(Failure::new(
        Reason::WrongState,
        format!(
            "VM `{vm}` is not being moved from {} to {}: it is {} at {}, generation {}",
            node.name_of(from),
            node.name(),
            placement.phase.word(),
            node.name_of(placement.owner),
            placement.generation
        ),
    ))
}
