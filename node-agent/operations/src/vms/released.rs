//! The released signatures of the VM operations, which take a [`Node`] and fail with a gRPC status.
//! Each calls the operation of the same name. A `String` result is the ID of a task.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::record::Requested;
use proto::v1::{
    CreateVmRequest, CreateVmResponse, MigrateVmRequest, MigrationCheck, Vm, VmSnapshot,
};
use proto::{Name, NodeId, VmSpec};
use tonic::Status;

use super::Vms;
use crate::access::Caller;
use crate::documents::Documents;
use crate::node::Node;
use crate::store::RecordError;

/// Creates a VM. For the leader.
pub async fn create(
    node: &Arc<Node>,
    caller: &Caller,
    request: CreateVmRequest,
) -> Result<CreateVmResponse, Status> {
    super::create::create(&Vms::of(node), &Documents::of(node), caller, request)
        .await
        .map_err(Status::from)
}

/// Starts a VM. For the leader.
pub async fn start(node: &Arc<Node>, caller: &Caller, vm: &Name) -> Result<String, Status> {
    super::start::start(&Vms::of(node), caller, vm).await.map_err(Status::from)
}

/// Stops a VM at once.
pub async fn stop(node: &Arc<Node>, caller: &Caller, vm: &Name) -> Result<String, Status> {
    super::lifecycle::stop(&Vms::of(node), caller, vm).await.map_err(Status::from)
}

/// Shuts a VM down with its power button.
pub async fn shutdown(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    timeout_s: u32,
    force: bool,
) -> Result<String, Status> {
    super::lifecycle::shutdown(&Vms::of(node), caller, vm, timeout_s, force)
        .await
        .map_err(Status::from)
}

/// Resets a VM.
pub async fn reset(node: &Arc<Node>, caller: &Caller, vm: &Name) -> Result<String, Status> {
    super::lifecycle::reset(&Vms::of(node), caller, vm).await.map_err(Status::from)
}

/// Pauses a VM.
pub async fn pause(node: &Arc<Node>, caller: &Caller, vm: &Name) -> Result<String, Status> {
    super::lifecycle::pause(&Vms::of(node), caller, vm).await.map_err(Status::from)
}

/// Resumes a paused VM.
pub async fn resume(node: &Arc<Node>, caller: &Caller, vm: &Name) -> Result<String, Status> {
    super::lifecycle::resume(&Vms::of(node), caller, vm).await.map_err(Status::from)
}

/// Deletes a stopped VM.
pub async fn delete(node: &Arc<Node>, caller: &Caller, vm: &Name) -> Result<String, Status> {
    super::lifecycle::delete(&Vms::of(node), &Documents::of(node), caller, vm)
        .await
        .map_err(Status::from)
}

/// Migrates a running VM.
pub async fn migrate(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    request: MigrateVmRequest,
) -> Result<String, Status> {
    super::migrate::migrate(&Vms::of(node), caller, vm, request, node.disk_cleanup_waker())
        .await
        .map_err(Status::from)
}

/// Checks whether a VM can migrate.
pub async fn check_migration(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    request: &MigrateVmRequest,
) -> Result<MigrationCheck, Status> {
    super::migrate::check_migration(&Vms::of(node), caller, vm, request).await.map_err(Status::from)
}

/// Copies a VM's disks for the VM `name`, without creating that VM.
pub async fn copy(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    name: &Name,
) -> Result<String, Status> {
    let request = proto::v1::CopyVmRequest::default();
    super::clone::copy(&Vms::of(node), &Documents::of(node), caller, vm, name, &request)
        .await
        .map_err(Status::from)
}

/// Takes a snapshot.
pub async fn create_snapshot(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
    with_memory: bool,
) -> Result<String, Status> {
    let request = proto::v1::SnapshotRequest { memory: with_memory, ..Default::default() };
    super::snapshots::create_snapshot(&Vms::of(node), caller, vm, snapshot, &request)
        .await
        .map_err(Status::from)
}

/// Restores a snapshot.
pub async fn restore_snapshot(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
    with_memory: bool,
) -> Result<String, Status> {
    let request = proto::v1::SnapshotRequest { memory: with_memory, ..Default::default() };
    let documents = crate::documents::Documents::of(node);
    super::snapshots::restore_snapshot(&Vms::of(node), &documents, caller, vm, snapshot, &request)
        .await
        .map_err(Status::from)
}

/// Deletes a snapshot.
pub async fn delete_snapshot(
    node: &Arc<Node>,
    caller: &Caller,
    vm: &Name,
    snapshot: &Name,
) -> Result<String, Status> {
    super::snapshots::delete_snapshot(&Vms::of(node), caller, vm, snapshot)
        .await
        .map_err(Status::from)
}

/// The node that has a snapshot's files, if they are in a local pool.
pub async fn snapshot_holder(
    node: &Node,
    vm: &Name,
    snapshot: &Name,
) -> Result<Option<NodeId>, Status> {
    super::snapshots::snapshot_holder(&Vms::of(node), vm, snapshot).await.map_err(Status::from)
}

/// Has HA ignore a VM.
pub async fn ignore(node: &Node, caller: &Caller, vm: &Name) -> Result<(), Status> {
    super::ignored::ignore(&node.store, caller, vm).await.map_err(Status::from)
}

/// Has HA manage a VM again.
pub async fn manage(node: &Node, caller: &Caller, vm: &Name) -> Result<Requested, Status> {
    super::ignored::manage(&node.store, caller, vm).await.map_err(Status::from)
}

/// All VMs, by name.
pub async fn list(node: &Node) -> Result<Vec<Vm>, Status> {
    super::view::list(&Vms::of(node)).await.map_err(Status::from)
}

/// One VM.
pub async fn show(node: &Node, name: &Name) -> Result<Vm, Status> {
    super::view::show(&Vms::of(node), name).await.map_err(Status::from)
}

/// A VM's snapshots, oldest first.
pub async fn list_snapshots(node: &Node, vm: &Name) -> Result<Vec<VmSnapshot>, RecordError> {
    super::snapshots::list_snapshots(&Vms::of(node), vm).await
}

/// All VMs' documents.
///
/// # Errors
/// [`RecordError`].
pub async fn specs(node: &Node) -> Result<BTreeMap<Name, VmSpec>, RecordError> {
    super::read_specs(&node.store).await
}
