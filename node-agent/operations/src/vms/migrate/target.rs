//! The target's side of a migration. The source's requests are checked against the placement first.

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::record::{Phase, Placement};
use proto::v1::{
    AbortMigrationRequest, CompleteMigrationRequest, FinishMigrationRequest,
    FinishMigrationResponse, PrepareMigrationRequest, PrepareMigrationResponse,
    TrackConnectionsRequest,
};
use proto::{Name, NodeId, Reason};

use crate::failure::Failure;
use crate::host::clock::boottime_ns;
use crate::migration::{Incoming, connections, vm_of};
use crate::reconcile::fenced_locks;
use crate::storage::Transit;
use crate::storage::block::{Role, User};
use crate::vms::MigrationTarget;

/// Starts the process that receives the VM.
pub async fn prepare(
    target: &MigrationTarget,
    from: NodeId,
    vm: &Name,
    message: &PrepareMigrationRequest,
) -> Result<PrepareMigrationResponse, Failure> {
    await_first_lease(target).await;
    let job = Arc::new(target.jobs.begin(vm).await);
    let placement = expected(target, vm, from, message).await?;
    let fenced = fenced_locks(&placement, target.lease.timing(), boottime_ns());
    let user =
        User { vm: vm.clone(), generation: placement.generation.next(), role: Role::Incoming };
    let pools = target.store.open_pools(Consistency::Linearizable).await?.for_user(user);
    let networks = target.store.networks(Consistency::Linearizable).await?;
    let settings = target.store.settings(Consistency::Stale).await?;
    target.supervisor.set_overcommit(settings.memory.overcommit);
    target.supervisor.set_level(target.store.cluster().level());
    let incoming = incoming(target).passing(fenced);
    let prepared = async {
        let attached = incoming.attach(message, &pools, &networks, job.clone()).await?;
        // After the disks, which can outlast a deadline. Before the placement, which fencing may have changed meanwhile.
        let deadline_ns = target.lease.deadline_ns();
        expected(target, vm, from, message).await?;
        Ok::<_, Failure>(incoming.start(attached, deadline_ns).await?)
    };
    let prepared = prepared.await;
    // Disks may have been made for it, whatever becomes of it.
    target.reconciler.wake_disk_cleanup();
    let prepared = prepared?;
    tracing::info!(%vm, from = %target.peers.name_of(from), "receiving by live migration");
    Ok(prepared)
}

/// A restarted agent shows as online before its first heartbeat is answered.
async fn await_first_lease(target: &MigrationTarget) {
    let mut renewals = target.lease.subscribe();
    if target.lease.deadline_ns().is_none() {
        let limit = Duration::from_millis(2 * target.lease.timing().heartbeat_interval_ms());
        // If none comes, the supervisor refuses an HA VM.
        drop(tokio::time::timeout(limit, renewals.changed()).await);
    }
}

/// Checks that this node could receive the VM, and returns what was checked. Changes nothing.
pub async fn check(
    target: &MigrationTarget,
    vm: &Name,
    message: &PrepareMigrationRequest,
) -> Result<Vec<String>, Failure> {
    takes_vms(target)?;
    let placement = target.store.placement(vm).await?;
    let placement = placement.ok_or_else(|| Failure::vm_not_found(vm))?;
    target
        .reconciler
        .may_run(&placement.value)
        .await
        .map_err(|error| Failure::new(Reason::NoPlacement, error))?;
    let pools = target.store.open_pools(Consistency::Linearizable).await?;
    let networks = target.store.networks(Consistency::Linearizable).await?;
    let settings = target.store.settings(Consistency::Stale).await?;
    target.supervisor.set_overcommit(settings.memory.overcommit);
    target.supervisor.set_level(target.store.cluster().level());
    let checks = incoming(target).check(message, &pools, &networks).await?;
    Ok(checks)
}

/// Records that the receiving process has filled these volumes. The source commits only afterwards.
pub async fn complete(
    target: &MigrationTarget,
    vm: &Name,
    message: CompleteMigrationRequest,
) -> Result<(), Failure> {
    // A later attempt makes new volumes under the job, so a late request cannot vouch for those.
    let job = target.jobs.begin(vm).await;
    let process = target.supervisor.get(vm);
    let Some(process) =
        process.filter(|it| it.migration_id.as_ref() == Some(&message.migration_id))
    else {
        let cause = format!("node {} no longer receives VM `{vm}`", target.peers.own_name());
        return Err(Failure::new(Reason::WrongState, cause));
    };
    let transit = Transit { vm_id: process.vm_id, generation: process.generation.next() };
    let pools = target.store.open_pools(Consistency::Stale).await?;
    let complete = move || {
        let _job = job;
        message.images.iter().try_for_each(|image| pools.complete_arrival(image, transit))
    };
    Ok(tokio::task::spawn_blocking(complete).await??)
}

/// Runs the received VM, if the commit has made this node its owner.
pub async fn finish(
    target: &MigrationTarget,
    vm: &Name,
    message: &FinishMigrationRequest,
) -> Result<FinishMigrationResponse, Failure> {
    let _job = target.jobs.begin(vm).await;
    // Before the placement is read: until then nobody else is given what it says is ours.
    let deadline_ns = target.lease.deadline_ns();
    // The source's word is a hint: the commit itself is read, confirmed with a quorum.
    let placement = target.store.placement(vm).await?;
    let committed = placement.filter(|placement| {
        let value = &placement.value;
        value.owner == target.node_id
            && value.generation.0 == message.generation
            && value.phase == Phase::Started
    });
    let Some(committed) = committed else {
        return Err(Failure::new(
            Reason::WrongState,
            format!(
                "VM `{vm}` does not belong to node {} at generation {}",
                target.peers.own_name(),
                message.generation
            ),
        ));
    };
    let (id, generation) = (&message.migration_id, committed.value.generation);
    let done = incoming(target).run(vm, id, generation, deadline_ns).await?;
    target.reconciler.wake_disk_cleanup();
    tracing::info!(%vm, %generation, "running on this node after a live migration");
    Ok(done)
}

/// Ends the receiving process, unless the commit has made this node the owner.
pub async fn abort(
    target: &MigrationTarget,
    vm: &Name,
    message: &AbortMigrationRequest,
) -> Result<(), Failure> {
    let _job = target.jobs.begin(vm).await;
    // Never against the placement: a commit that the source does not know of counts.
    let placement = target.store.placement(vm).await?;
    if placement.is_some_and(|placement| placement.value.owner == target.node_id) {
        return Err(Failure::new(
            Reason::WrongState,
            format!("VM `{vm}` belongs to this node now"),
        ));
    }
    incoming(target).abort(vm, &message.migration_id, &message.reason).await?;
    Ok(())
}

/// Adds the tracked connections of a VM that arrives or has arrived.
pub async fn track_connections(
    target: &MigrationTarget,
    vm: &Name,
    message: TrackConnectionsRequest,
) -> Result<(), Failure> {
    if target.supervisor.get(vm).is_none() {
        let cause = format!("VM `{vm}` has no process on node {}", target.peers.own_name());
        return Err(Failure::new(Reason::WrongState, cause));
    }
    connections::track(message).await.map_err(|why| Failure::new(Reason::MigrationFailed, why))
}

fn incoming(target: &MigrationTarget) -> Incoming {
    let advertise = target.config.advertised_migration();
    let listen = target.config.migration_listen();
    Incoming::new(target.supervisor.clone(), listen, advertise)
}

fn takes_vms(target: &MigrationTarget) -> Result<(), Failure> {
    if target.departure.is_leaving() {
        let cause = format!("node {} is shutting down and accepts no VMs", target.peers.own_name());
        return Err(Failure::new(Reason::NoPlacement, cause));
    }
    Ok(())
}

/// Whether the placement says that `from` is moving this VM to this node.
async fn expected(
    target: &MigrationTarget,
    vm: &Name,
    from: NodeId,
    request: &PrepareMigrationRequest,
) -> Result<Placement, Failure> {
    let placement = target.store.placement(vm).await?;
    let placement = placement.ok_or_else(|| Failure::vm_not_found(vm))?.value;
    let moving = placement.phase == Phase::Migrating { target: target.node_id };
    target
        .reconciler
        .may_run(&placement)
        .await
        .map_err(|error| Failure::new(Reason::NoPlacement, error))?;
    takes_vms(target)?;
    let same = placement.generation.0 == request.generation && placement.vm_id == vm_of(request)?;
    if placement.owner == from && same && moving {
        return Ok(placement);
    }
    Err(Failure::new(
        Reason::WrongState,
        format!(
            "VM `{vm}` is not being moved from {} to {}: it is {} at {}, generation {}",
            target.peers.name_of(from),
            target.peers.own_name(),
            placement.phase.word(),
            target.peers.name_of(placement.owner),
            placement.generation
        ),
    ))
}
