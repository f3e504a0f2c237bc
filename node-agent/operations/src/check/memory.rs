//! Checks the memory that a node reserves for the host, and that its VMs fit into the rest.

use cluster::Consistency;

use super::{Finding, LocalNode};
use crate::failure::Failure;
use crate::ha::troubles;

pub(super) async fn check(node: &LocalNode) -> Result<Vec<Finding>, Failure> {
    let reserved = node.store.node_document(&node.name, Consistency::Stale).await?.reserved_memory;
    let snapshot = node.store.observe_at(node.timing, Consistency::Stale).await?;
    let shortage = snapshot.state.memory_shortages().remove(&node.id);
    let found =
        troubles::of_memory(node.name.as_str(), node.missing_reserve_bytes, reserved, shortage);
    if found.is_empty() {
        return Ok(vec![Finding::ok("its VMs fit beside the host's reserve")]);
    }
    Ok(found.into_iter().map(|(cause, remedy)| Finding::warning(cause, remedy)).collect())
}
