//! What is done to VMs on request: create, start, stop, move, copy, delete. The gRPC side is `api/vm.rs`.
//!
//! Each change that takes time is a task. Placements change only by transactions that compare
//! them; the owner's reconciler does what they say, except where a task holds the VM's job.
//!
//! Operations return a [`Failure`], and reach other nodes through `peers`. They take `Vms` or single
//! handles. Those that call `reconcile` or `documents` take the [`Node`] that these require: create,
//! delete, clone, hot-plug and the target's side of a migration.
//!
//! Never: chooses a node by itself (`ha-manager` does).

pub(crate) mod clone;
mod copying;
pub(crate) mod create;
mod devices;
pub(crate) mod ignored;
pub(crate) mod lifecycle;
mod memory;
pub(crate) mod migrate;
mod released;
pub(crate) mod snapshots;
pub(crate) mod start;
pub(crate) mod view;

use std::collections::BTreeMap;

use cluster::{Consistency, Txn};
use ha_manager::Timing;
use proto::record::{Phase, Placement};
use proto::{Name, NodeId, Reason, VmSpec, keys};

pub(crate) use create::{check_images, choose};
pub(crate) use devices::{Change, Exchange, refit, refit_at};
pub(crate) use migrate::target as migration_target;
pub use released::{
    check_migration, copy, create, create_snapshot, delete, delete_snapshot, ignore, list,
    list_snapshots, manage, migrate, pause, reset, restore_snapshot, resume, show, shutdown,
    snapshot_holder, start, stop,
};
pub(crate) use snapshots::being_restored;
pub(crate) use start::more_room;

use crate::failure::Failure;
use crate::ha::Leader;
use crate::lease::Lease;
use crate::node::Node;
use crate::peers::Peers;
pub use crate::storage::{ImageShared, ImageUse, check_sharing, image_uses};
use crate::store::{Board, RecordError, Store, Versioned};
use crate::supervisor::Supervisor;
pub use crate::task::Shutdowns;
use crate::task::TaskStore;
use crate::task::vm_lock::Jobs;

/// The handles that VM operations use. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Vms {
    /// This node.
    node_id: NodeId,
    timing: Timing,
    store: Store,
    board: Board,
    supervisor: Supervisor,
    tasks: TaskStore,
    peers: Peers,
    leader: Leader,
    lease: Lease,
    /// Held while a VM's process or placement is changed.
    jobs: Jobs,
    /// Held while a VM's disks are copied or restored.
    copies: Jobs,
    shutdowns: Shutdowns,
}

impl Vms {
    pub(crate) fn of(node: &Node) -> Self {
        Self {
            node_id: node.id,
            timing: node.lease.timing(),
            store: node.store.clone(),
            board: node.board.clone(),
            supervisor: node.supervisor.clone(),
            tasks: node.tasks.clone(),
            peers: node.peers(),
            leader: node.leader.clone(),
            lease: node.lease.clone(),
            jobs: node.jobs.clone(),
            copies: node.copies.clone(),
            shutdowns: node.shutdowns.clone(),
        }
    }
}

/// All VMs' documents.
///
/// # Errors
/// [`RecordError`].
pub async fn specs(node: &Node) -> Result<BTreeMap<Name, VmSpec>, RecordError> {
    read_specs(&node.store).await
}

async fn read_specs(store: &Store) -> Result<BTreeMap<Name, VmSpec>, RecordError> {
    let range = store.cluster().range(keys::VMS, "", 0, Consistency::Linearizable).await?;
    let spec = |kv: &cluster::KeyValue| {
        let spec = VmSpec::parse(&String::from_utf8_lossy(&kv.value)).ok()?;
        Some((spec.name.clone(), spec.get().clone()))
    };
    Ok(range.kvs.iter().filter_map(spec).collect())
}

/// Why something is not done to a VM that is not off, and what to do.
pub(crate) fn stop_first(vm: &Name, phase: Phase) -> String {
    not_stopped(vm, phase).to_string()
}

fn not_stopped(vm: &Name, phase: Phase) -> Failure {
    Failure::new(Reason::WrongState, format!("VM `{vm}` is {}", phase.word()))
        .with_remedy(format!("stop it first (`clusterctl vm shutdown {vm}`)"))
}

/// [`Store::update_placement_if`] for a change whose refusal has a reason of its own.
async fn update_placement(
    store: &Store,
    vm: &Name,
    mut change: impl FnMut(&mut Placement) -> Result<(), Failure>,
    base: impl Fn() -> Txn,
) -> Result<Versioned<Placement>, Failure> {
    let mut refused: Option<Failure> = None;
    let remember = |placement: &mut Placement| {
        change(placement).map_err(|failure| refused.insert(failure).to_string())
    };
    let updated = store.update_placement_if(vm, remember, base).await;
    updated.map_err(|error| refused.unwrap_or_else(|| error.into()))
}
