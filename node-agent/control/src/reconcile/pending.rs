//! Has the leader apply a VM's pending changes before the VM boots. They never prevent the boot.

use std::time::Duration;

use cluster::Consistency;
use proto::record::Placement;
use proto::v1::ApplyPendingRequest;
use proto::{Name, Reason, keys};

use super::act::ActError;
use crate::failure::Failure;
use crate::node::Node;
use crate::store::Versioned;
use crate::store::events::{plain, stamped};

/// Begins the event of a start without the pending changes.
pub const NOT_APPLIED: &str = "pending changes were not applied";
/// How long a boot waits for the leader.
const LIMIT: Duration = Duration::from_secs(15);
const EVENT_BYTES_MAX: usize = 500;

/// Returns the placement to boot with. `present` was read from a quorum.
pub(super) async fn apply(
    node: &Node,
    vm: &Name,
    present: &Versioned<Placement>,
) -> Result<Versioned<Placement>, ActError> {
    let key = keys::pending(present.value.vm_id);
    let is_retry = present.value.waits_for().is_some();
    if is_retry || node.store.text(&key, Consistency::Stale).await?.is_none() {
        return Ok(present.clone());
    }
    let request =
        ApplyPendingRequest { vm: vm.to_string(), placement_revision: present.revision.0 };
    let answer = ask_leader(node, request).await;
    let now = node.store.placement(vm).await?.ok_or(ActError::Changed)?;
    let start = |it: &Placement| (it.vm_id, it.owner, it.generation, it.phase, it.ha);
    if start(&now.value) != start(&present.value) {
        return Err(ActError::Changed);
    }
    let is_left = node.store.text(&key, Consistency::Stale).await?.is_some();
    let event = match answer {
        Err(_) if is_left && now.revision != present.revision => return Err(ActError::Changed),
        Err(failure) if is_left => format!("{NOT_APPLIED}: {failure}"),
        _ => "pending changes applied".to_owned(),
    };
    // This write also rules out a commit that is still under way.
    let mut noted = now.value;
    noted.note(stamped(&plain(&event, EVENT_BYTES_MAX)));
    if !node.store.put_placement_at(vm, now.revision, &noted).await? {
        return Err(ActError::Changed);
    }
    node.store.placement(vm).await?.filter(|it| it.value == noted).ok_or(ActError::Changed)
}

/// Through the API even if this node leads, because document writes are a layer above.
async fn ask_leader(node: &Node, request: ApplyPendingRequest) -> Result<(), Failure> {
    let peers = node.peers();
    let leader = node.cluster().leader().ok_or_else(|| peers.no_quorum())?;
    let mut client = peers.client(leader)?;
    let answer = tokio::time::timeout(LIMIT, client.apply_pending(request)).await;
    let answer = answer
        .map_err(|_| Failure::new(Reason::Unavailable, "the leader did not answer in time"))?;
    answer.map(drop).map_err(|status| peers.unreachable(leader, &status).into())
}
