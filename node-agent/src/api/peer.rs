//! `Peer`, between agents only: heartbeats to the leader, a migration's target side, and the devices of a VM that runs
//! here and whose document the leader changes.

use std::sync::Arc;

use cluster::Consistency;
use proto::record::{Phase, Placement};
use proto::v1::peer_server::Peer;
use proto::v1::{
    AbortMigrationRequest, AbortMigrationResponse, CheckMigrationResponse, FinishMigrationRequest,
    FinishMigrationResponse, HasInterfaceRequest, HasInterfaceResponse, HeartbeatRequest,
    HeartbeatResponse, PrepareMigrationRequest, PrepareMigrationResponse, RefitRequest,
    RefitResponse,
};
use proto::{NodeId, VmSpec};
use tonic::{Request, Response, Status};

use super::{Api, parse_name};
use crate::clock::boottime_ns;
use crate::migration::{Incoming, MigrationError, vm_of};
use crate::node::Node;
use crate::reconcile::fenced_locks;
use crate::storage::Pools;
use crate::vms::{Change, refit};

impl From<MigrationError> for Status {
    fn from(error: MigrationError) -> Self {
        let text = error.to_string();
        match error {
            MigrationError::Request(_) => Self::invalid_argument(text),
            MigrationError::UnknownIncoming { .. } => Self::not_found(text),
            MigrationError::Cancelled(_) => Self::cancelled(text),
            MigrationError::Vm(_)
            | MigrationError::State { .. }
            | MigrationError::Target { .. }
            | MigrationError::Failed { .. }
            | MigrationError::Refused { .. }
            | MigrationError::Lost { .. }
            | MigrationError::Processor(_)
            | MigrationError::StorageHangs(_)
            | MigrationError::NoPostCopy(_)
            | MigrationError::Resolve(_)
            | MigrationError::Start(_) => Self::failed_precondition(text),
        }
    }
}

fn incoming(node: &Node) -> Incoming {
    let advertise = node.config.advertised_migration();
    let listen = node.config.migration_listen();
    Incoming::new(node.supervisor.clone(), listen, advertise)
}

#[tonic::async_trait]
impl Peer for Api {
    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatResponse>, Status> {
        let node = self.node()?;
        let from = node.cluster().require_member(&request)?;
        let message = request.into_inner();
        if message.node_id != from.0 {
            return Err(Status::permission_denied("a node sends heartbeats for itself only"));
        }
        node.leader.heartbeat(&node, from, message).await.map(Response::new)
    }

    async fn prepare_migration(
        &self,
        request: Request<PrepareMigrationRequest>,
    ) -> Result<Response<PrepareMigrationResponse>, Status> {
        let node = self.node()?;
        let from = node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let vm = parse_name(&message.vm)?;
        let job = Arc::new(node.jobs.begin(&vm).await);
        let placement = expected(&node, &vm, from, &message).await?;
        let fenced = fenced_locks(&placement, node.lease.timing(), boottime_ns());
        let pools = Pools::new(node.store.pools(Consistency::Linearizable).await?);
        let networks = node.store.networks(Consistency::Linearizable).await?;
        let deadline_ns = node.lease.deadline_ns();
        let prepared = incoming(&node)
            .passing(fenced)
            .prepare(&message, &pools, &networks, deadline_ns, job.clone())
            .await;
        // Disks may have been made for it, whatever becomes of it.
        node.transit.notify_one();
        let prepared = prepared?;
        tracing::info!(%vm, from = %node.name_of(from), "receiving by live migration");
        Ok(Response::new(prepared))
    }

    async fn check_migration(
        &self,
        request: Request<PrepareMigrationRequest>,
    ) -> Result<Response<CheckMigrationResponse>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        takes_vms(&node)?;
        let vm = parse_name(&request.get_ref().vm)?;
        let placement = node.store.placement(&vm).await?;
        let placement = placement.ok_or_else(|| super::super::vms::unknown_vm(&vm))?;
        crate::reconcile::may_run(&node, &placement.value)
            .await
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        let pools = Pools::new(node.store.pools(Consistency::Linearizable).await?);
        let networks = node.store.networks(Consistency::Linearizable).await?;
        let checks = incoming(&node).check(request.get_ref(), &pools, &networks).await?;
        Ok(Response::new(CheckMigrationResponse { checks }))
    }

    async fn finish_migration(
        &self,
        request: Request<FinishMigrationRequest>,
    ) -> Result<Response<FinishMigrationResponse>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let vm = parse_name(&message.vm)?;
        let _job = node.jobs.begin(&vm).await;
        // Before the placement is read: until then nobody else is given what it says is ours.
        let deadline_ns = node.lease.deadline_ns();
        // The source's word is a hint: the commit itself is read, confirmed with a quorum.
        let placement = node.store.placement(&vm).await?;
        let committed = placement.filter(|placement| {
            let value = &placement.value;
            value.owner == node.id
                && value.generation.0 == message.generation
                && value.phase == Phase::Started
        });
        let Some(committed) = committed else {
            return Err(Status::failed_precondition(format!(
                "VM `{vm}` does not belong to node {} at generation {}",
                node.name(),
                message.generation
            )));
        };
        let (id, generation) = (&message.migration_id, committed.value.generation);
        let done = incoming(&node).run(&vm, id, generation, deadline_ns).await?;
        node.transit.notify_one();
        tracing::info!(%vm, %generation, "runs here after a live migration");
        Ok(Response::new(done))
    }

    async fn abort_migration(
        &self,
        request: Request<AbortMigrationRequest>,
    ) -> Result<Response<AbortMigrationResponse>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let message = request.into_inner();
        let vm = parse_name(&message.vm)?;
        let _job = node.jobs.begin(&vm).await;
        // Never against the placement: a commit that the source does not know of counts.
        let placement = node.store.placement(&vm).await?;
        if placement.is_some_and(|placement| placement.value.owner == node.id) {
            return Err(Status::failed_precondition(format!("VM `{vm}` belongs to this node now")));
        }
        incoming(&node).abort(&vm, &message.migration_id, &message.reason).await?;
        Ok(Response::new(AbortMigrationResponse {}))
    }

    async fn refit(
        &self,
        request: Request<RefitRequest>,
    ) -> Result<Response<RefitResponse>, Status> {
        let node = self.node()?;
        node.cluster().require_member(&request)?;
        let RefitRequest { vm, document, more_memory } = request.into_inner();
        let document = document.map(|json| serde_json::from_slice::<VmSpec>(&json)).transpose();
        let document = document.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let change = document.as_ref().map_or(Change::Committed { more_memory }, Change::Comes);
        refit(&node, &parse_name(&vm)?, change).await?;
        Ok(Response::new(RefitResponse {}))
    }

    async fn probe(
        &self,
        request: Request<proto::v1::ProbeRequest>,
    ) -> Result<Response<proto::v1::ProbeResponse>, Status> {
        let node = self.node()?;
        let from = node.cluster().require_member(&request)?;
        crate::check::answer_probe(&node, from, request.into_inner()).await.map(Response::new)
    }

    async fn has_interface(
        &self,
        request: Request<HasInterfaceRequest>,
    ) -> Result<Response<HasInterfaceResponse>, Status> {
        self.node()?.cluster().require_member(&request)?;
        let is_there = crate::network::has_interface(&request.get_ref().name);
        Ok(Response::new(HasInterfaceResponse { is_there }))
    }
}

fn takes_vms(node: &Node) -> Result<(), Status> {
    if node.absence.is_leaving() {
        let reason = format!("node {} goes down: it takes no VMs", node.name());
        return Err(Status::failed_precondition(reason));
    }
    Ok(())
}

/// Whether the placement says that `from` is moving this VM to this node.
async fn expected(
    node: &Node,
    vm: &proto::Name,
    from: NodeId,
    request: &PrepareMigrationRequest,
) -> Result<Placement, Status> {
    let placement = node.store.placement(vm).await?;
    let placement = placement.ok_or_else(|| super::super::vms::unknown_vm(vm))?.value;
    let moving = placement.phase == Phase::Migrating { target: node.id };
    crate::reconcile::may_run(node, &placement)
        .await
        .map_err(|error| Status::failed_precondition(error.to_string()))?;
    takes_vms(node)?;
    let same = placement.generation.0 == request.generation && placement.vm_id == vm_of(request)?;
    if placement.owner == from && same && moving {
        return Ok(placement);
    }
    Err(Status::failed_precondition(format!(
        "VM `{vm}` is not being moved from {} to {}: it is {} at {}, generation {}",
        node.name_of(from),
        node.name(),
        placement.phase.word(),
        node.name_of(placement.owner),
        placement.generation
    )))
}
