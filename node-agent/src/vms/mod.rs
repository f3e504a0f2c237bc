//! What is done to VMs on request: create, start, stop, move, copy, delete. The gRPC side is `api/vm.rs`.
//!
//! Each change that takes time is a task. Placements change only by transactions that compare
//! them; the owner's reconciler does what they say, except where a task holds the VM's job.
//!
//! Never: chooses a node by itself (`ha-manager` does).

mod clone;
mod copying;
mod create;
mod devices;
mod ignored;
mod lifecycle;
mod memory;
mod migrate;
mod snapshots;
mod start;
mod view;

use std::collections::BTreeMap;

use cluster::Consistency;
use proto::record::Phase;
use proto::{Name, VmSpec, keys};

pub use clone::copy;
pub use create::create;
pub(crate) use create::{check_images, choose};
pub(crate) use devices::{Change, Exchange, refit, refit_at};
pub use ignored::{ignore, manage};
pub use lifecycle::{delete, pause, reset, resume, shutdown, stop};
pub(crate) use migrate::target as migration_target;
pub use migrate::{check_migration, migrate};
pub(crate) use snapshots::being_restored;
pub use snapshots::{
    create_snapshot, delete_snapshot, list_snapshots, restore_snapshot, snapshot_holder,
};
pub(crate) use start::more_room;
pub use start::start;
pub use view::{list, show};

use crate::node::Node;
pub use crate::storage::{ImageShared, ImageUse, check_sharing, image_uses};
use crate::store::{RecordError, unknown_vm};
pub use crate::task::Shutdowns;

/// All VMs' documents.
///
/// # Errors
/// [`RecordError`].
pub async fn specs(node: &Node) -> Result<BTreeMap<Name, VmSpec>, RecordError> {
    let range = node.cluster().range(keys::VMS, "", 0, Consistency::Linearizable).await?;
    let spec = |kv: &cluster::KeyValue| {
        let spec = VmSpec::parse(&String::from_utf8_lossy(&kv.value)).ok()?;
        Some((spec.name.clone(), spec.get().clone()))
    };
    Ok(range.kvs.iter().filter_map(spec).collect())
}

/// Why something is not done to a VM that is not off, and what to do.
pub(crate) fn stop_first(vm: &Name, phase: Phase) -> String {
    format!("VM `{vm}` is {}: stop it first (`clusterctl vm shutdown {vm}`)", phase.word())
}

/// A task that cannot be made for want of its number.
pub(crate) fn no_task(error: std::io::Error) -> tonic::Status {
    tonic::Status::internal(format!("cannot write the task counter in the data folder: {error}"))
}
