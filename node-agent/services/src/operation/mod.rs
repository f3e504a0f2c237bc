//! Long operations on VMs. One record is an operation's task, its lock and its recovery log.
//!
//! ```text
//! begin ─► record a resource ─► make it ─► … ─► commit ─► finish ─► end
//!          └─────── error, cancel or crash: undo ──┘       └─ crash: finish again
//! ```
//!
//! Invariants:
//! - A resource is recorded before it is made.
//! - Every write of the record, and the commit, fail once another executor has raised the epoch.
//! - An undo begins only when the commit can no longer happen.
//! - A change in place moves to another node only if its executor is confirmed off.
//! - The record of another cluster is never acted on without an administrator.
//!
//! Never: knows how to clean a resource (see [`Cleaner`]), or delays a stop or a failover.

mod begin;
mod cleanup;
mod crash;
mod end;
mod handle;
mod kind;
mod record;
mod recovery;
mod resolve;
mod resource;
mod storing;
mod takeover;
mod tasks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use proto::NodeId;
use uuid::Uuid;

pub use self::begin::Begin;
pub use self::cleanup::{Cleaned, Cleaner, Cleanup};
pub use self::crash::point as crash_point;
pub use self::handle::Operation;
pub use self::kind::Kind;
pub use self::record::Holder;
pub use self::resource::Resource;
use crate::store::Store;
use crate::task::TaskStore;
use crate::task::vm_lock::Jobs;

/// The operations of this node. Clones share them.
#[derive(Debug, Clone)]
pub struct Operations {
    node: NodeId,
    store: Store,
    tasks: TaskStore,
    /// Excludes local work that has no record. Below feature level 2 it is the only lock.
    copies: Jobs,
    cleaner: Arc<OnceLock<Arc<dyn Cleaner>>>,
    /// Recovery leaves an operation alone while this process has a handle on it.
    active: Arc<Mutex<BTreeMap<Uuid, Weak<handle::Shared>>>>,
}

impl Operations {
    pub fn new(store: Store, tasks: TaskStore, copies: Jobs) -> Self {
        let node = store.cluster().node_id();
        Self { node, store, tasks, copies, cleaner: Arc::default(), active: Arc::default() }
    }

    /// Separate from `new`, because the cleaner needs the node that owns this value.
    pub fn set_cleaner(&self, cleaner: Arc<dyn Cleaner>) {
        self.cleaner.get_or_init(|| cleaner);
    }

    fn active(&self) -> BTreeMap<Uuid, Operation> {
        let active = lock(&self.active);
        active.iter().filter_map(|(id, weak)| Some((*id, Operation(weak.upgrade()?)))).collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
