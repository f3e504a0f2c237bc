//! The released ways to look at the configuration. The agent itself calls `Store::observe`.

use std::sync::Arc;

use proto::record::PoolRecord;
use proto::{VmSpec, parse_image};

use crate::node::Node;
use crate::storage::image_uses;
use crate::store::{RecordError, Snapshot};

/// Whether everything a VM needs is in shared pools, so that it can run on any node.
#[must_use]
pub fn movable(spec: &VmSpec, pools: &[PoolRecord]) -> bool {
    image_uses(spec).all(|used| {
        let Ok((pool, _)) = parse_image(&used.image) else { return false };
        pools.iter().any(|record| record.name == pool && record.kind.capabilities().shared)
    })
}

/// A copy of the whole configuration, confirmed with a quorum.
///
/// # Errors
/// [`RecordError`].
pub async fn observe(node: &Node) -> Result<Snapshot, RecordError> {
    node.store.observe(node.lease.timing()).await.map(Arc::unwrap_or_clone)
}
