//! Whether each block pool has been made usable on this node, and why not.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use proto_types::Name;
use proto_types::documents::PoolSpec;

use super::Context;
use super::attachments::Turn;
use crate::StorageError;

#[derive(Debug)]
struct Status {
    /// A changed definition is activated again.
    spec: PoolSpec,
    failure: Option<String>,
}

/// Global like the modules and sessions that it describes.
static POOLS: Mutex<BTreeMap<Name, Status>> = Mutex::new(BTreeMap::new());

fn pools() -> MutexGuard<'static, BTreeMap<Name, Status>> {
    POOLS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_active(context: &Context) -> bool {
    let pools = pools();
    pools.get(&context.name).is_some_and(|it| it.spec == context.spec && it.failure.is_none())
}

/// Activates the pool unless it is active. Every failure is `unavailable`: a VM's start waits while
/// the operator installs a package or corrects a password.
pub fn activate(context: &Context) -> Result<(), StorageError> {
    if is_active(context) {
        return Ok(());
    }
    let _turn = Turn::of_pool(context)?;
    if is_active(context) {
        return Ok(());
    }
    let failure = context.driver().activate().err().map(|error| reason(&error));
    let status = Status { spec: context.spec.clone(), failure: failure.clone() };
    let before = pools().insert(context.name.clone(), status).and_then(|it| it.failure);
    let pool = &context.name;
    let Some(failure) = failure else {
        tracing::info!(%pool, "the storage pool is active");
        return Ok(());
    };
    if before.as_ref() != Some(&failure) {
        tracing::warn!(%pool, "cannot activate the storage pool: {failure}");
    }
    Err(context.unavailable(failure))
}

/// Has the pool activated again.
pub(super) fn note_failed_probe(context: &Context, error: &StorageError) {
    if let Some(status) = pools().get_mut(&context.name) {
        status.failure.get_or_insert_with(|| reason(error));
    }
}

/// Why the pool's last activation or probe failed on this node. Does no I/O.
pub fn failure(pool: &Name) -> Option<String> {
    pools().get(pool)?.failure.clone()
}

/// Whether this agent's first activation of the pool has neither succeeded nor failed yet.
pub fn is_pending(pool: &Name) -> bool {
    !pools().contains_key(pool)
}

/// Forgets a deleted pool, so that a new one of its name is activated.
pub fn forget(pool: &Name) {
    pools().remove(pool);
}

fn reason(error: &StorageError) -> String {
    error.unavailable_because().map_or_else(|| error.to_string(), str::to_owned)
}
