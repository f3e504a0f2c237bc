//! What the cluster remembers of a VM's disk: that it existed, and its size.
//!
//! This is the key `size_bytes` of the disk's claim, written at feature level 1. It holds on every
//! node and for every kind of pool, and ends when the disk leaves its VM.

use cluster::{Cluster, Consistency, Txn};
use proto_internal::Reason;
use proto_types::{Revision, keys};
use serde_json::{Map, Value};
use tokio::runtime::Handle;

use super::StorageError;

const SIZE: &str = "size_bytes";
/// Set by a disk move, whose copy exists.
const MOVED_FROM: &str = "moved_from";

/// Blocking access to the disk claims.
#[derive(Debug, Clone)]
pub(crate) struct Claims {
    cluster: Cluster,
    runtime: Handle,
}

/// One claim, with all its fields.
#[derive(Debug)]
pub(crate) struct Claim {
    key: String,
    revision: Revision,
    fields: Map<String, Value>,
}

impl Claim {
    /// The size that the disk had at least; `None`: it has not been used yet.
    pub(crate) fn had_bytes(&self) -> Option<u64> {
        let is_moved = self.fields.get(MOVED_FROM).is_some_and(Value::is_string);
        self.fields.get(SIZE).and_then(Value::as_u64).or(is_moved.then_some(0))
    }
}

impl Claims {
    /// Must be called inside the agent's runtime.
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self { cluster: cluster.clone(), runtime: Handle::current() }
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// `None`: no VM writes the image, or its claim is unreadable.
    pub(crate) fn get(&self, image: &str) -> Result<Option<Claim>, StorageError> {
        let key = keys::disk_claim(image);
        let read = self.runtime.block_on(self.cluster.get(&key, Consistency::Stale));
        let (found, _) = read.map_err(|error| {
            let message = format!("cannot read the claim on disk `{image}`: {error}");
            StorageError::refused(Reason::StorageUnavailable, message)
        })?;
        Ok(found.and_then(|kv| {
            let fields = serde_json::from_slice(&kv.value).ok()?;
            Some(Claim { key, revision: kv.mod_revision, fields })
        }))
    }

    /// Records that the disk exists with at least this size. After a failure, the next start does it.
    pub(crate) fn note(&self, mut claim: Claim, size_bytes: u64) {
        if claim.had_bytes() == Some(size_bytes) || self.cluster.level().is_first_release() {
            return;
        }
        claim.fields.insert(SIZE.to_owned(), size_bytes.into());
        let Claim { key, revision, fields } = claim;
        let value = Value::Object(fields).to_string();
        let txn = Txn::new().if_revision(key.clone(), revision).put(key.clone(), value);
        if let Err(error) = self.runtime.block_on(self.cluster.txn(txn)) {
            tracing::warn!(%key, "cannot record the size of this disk: {error}");
        }
    }
}

/// The refusal to create a disk for the second time.
pub(crate) fn lost(image: &str) -> StorageError {
    let message = format!(
        "disk `{image}` existed before, but is missing on this node, and is not replaced by an \
         empty one: restore it or import an image under this name; for an empty disk, give it \
         another `image` name in the VM's document"
    );
    StorageError::refused(Reason::ImageNotFound, message)
}
