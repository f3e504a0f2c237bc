//! Deletes the source's copy of a local disk after a live migration that could not mark it: the
//! source crashed after the commit, or the target did not confirm in time.
//!
//! The commit itself records each copy, so no record exists for a migration that did not happen.
//! A copy is deleted only while the migration's target owns the VM, answers, and has the disk. If
//! the VM or the disk has moved on, the copy may be all that is left, and only the record goes.

use std::time::Duration;

use cluster::{Consistency, Txn};
use proto::record::{DiskClaim, Phase, Placement};
use proto::{Level, NodeId, Revision, keys, parse_image};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::access::Caller;
use crate::failure::Failure;
use crate::node::Node;
use crate::storage::block::activation;
use crate::storage::{Pools, StorageError};
use crate::store::{Store, json};

/// Followed by `NODE/POOL/NAME`. Needs feature level 2.
const PREFIX: &str = "status/departed-disks/";
/// How long the target has to list the disk. The VM's job on this node is held meanwhile.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
struct Departure {
    target: NodeId,
    /// The copy's [`Pools::identity`] at the commit.
    identity: String,
    /// The revision that created the disk's claim. It changes if the disk leaves the VM.
    claimed_at: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// If the target has the disk.
    Delete,
    Keep,
    Wait,
}

impl Departure {
    fn verdict(&self, claimed_at: Revision, placement: &Placement) -> Verdict {
        if claimed_at.0 != self.claimed_at || placement.owner != self.target {
            Verdict::Keep
        } else if matches!(placement.phase, Phase::Started | Phase::Stopped) {
            Verdict::Delete
        } else {
            Verdict::Wait
        }
    }
}

/// The key and value that a migration's commit writes for a disk that leaves this node.
pub async fn record(
    store: &Store,
    image: &str,
    identity: String,
    target: NodeId,
) -> Result<Option<(String, Vec<u8>)>, Failure> {
    if store.cluster().level() < Level::TWO {
        return Ok(None);
    }
    let Some(Revision(claimed_at)) = store.claimed_at(image).await? else { return Ok(None) };
    let key = format!("{PREFIX}{}/{image}", store.cluster().node_id().0);
    Ok(Some((key, json(&Departure { target, identity, claimed_at }))))
}

/// Settles this node's records, and drops those of removed nodes. Returns whether none is left.
pub(super) async fn poll(node: &Node) -> Result<bool, Failure> {
    let cluster = node.cluster();
    let mut is_done = true;
    for kv in cluster.range(PREFIX, "", 0, Consistency::Linearizable).await?.kvs {
        let Some((source, image)) = kv.key[PREFIX.len()..].split_once('/') else { continue };
        let departure = serde_json::from_slice::<Departure>(&kv.value);
        let is_settled = match (source.parse::<u64>().map(NodeId), departure) {
            (Ok(source), Ok(departure)) if source == node.id => {
                let settled = settle(node, image, &departure).await.unwrap_or_else(|failure| {
                    tracing::debug!(image, "cannot delete a migrated disk yet: {failure}");
                    false
                });
                is_done &= settled;
                settled
            }
            (Ok(source), _) => cluster.members().iter().all(|member| member.node_id != source),
            (Err(_), _) => false,
        };
        if is_settled {
            let txn = Txn::new().if_revision(kv.key.clone(), kv.mod_revision);
            cluster.txn(txn.delete(kv.key.clone())).await?;
        }
    }
    Ok(is_done)
}

/// Returns whether the record is no longer needed.
async fn settle(node: &Node, image: &str, departure: &Departure) -> Result<bool, Failure> {
    let store = &node.store;
    let claim = store.record::<DiskClaim>(&keys::disk_claim(image), Consistency::Stale).await?;
    let Some(DiskClaim { vm, .. }) = claim.map(|claim| claim.value) else { return Ok(true) };
    // Nobody makes an image for the VM, or starts it, while its job is held.
    let Some(_job) = node.jobs.try_begin(&vm) else { return Ok(false) };
    let Some(placement) = store.placement(&vm).await? else { return Ok(false) };
    let claimed_at = store.claimed_at(image).await?.unwrap_or_default();
    match departure.verdict(claimed_at, &placement.value) {
        Verdict::Delete => {}
        Verdict::Keep => return Ok(true),
        Verdict::Wait => return Ok(false),
    }
    let pools = store.open_pools(Consistency::Stale).await?;
    let (own, name) = (pools.clone(), image.to_owned());
    let found = spawn_blocking(move || identify(&own, &name)).await??;
    let Some(identity) = found.filter(|it| *it == departure.identity) else { return Ok(true) };
    let (pool, name) = parse_image(image).map_err(StorageError::from)?;
    let (peers, caller) = (node.peers(), Caller::local("migration"));
    let asked = peers.image(departure.target, &caller, pool.as_str(), name);
    let Ok(answer) = tokio::time::timeout(ANSWER_LIMIT, asked).await else { return Ok(false) };
    if answer?.is_none() {
        return Ok(false);
    }
    let name = image.to_owned();
    let is_deleted = spawn_blocking(move || pools.delete_identified(&name, &identity)).await??;
    if is_deleted {
        tracing::info!(%vm, image, "deleted the disk that a migration had left here");
    }
    Ok(is_deleted)
}

fn identify(pools: &Pools, image: &str) -> Result<Option<String>, StorageError> {
    if let Some(pool) = pools.block(&parse_image(image)?.0) {
        // An inactive pool may list no volumes.
        activation::activate(&pool)?;
    }
    pools.identity(image)
}

#[cfg(test)]
mod tests {
    use proto::VmId;

    use super::*;

    #[test]
    fn a_copy_goes_only_while_the_target_owns_the_same_disk() {
        let (source, target, third) = (NodeId(1), NodeId(2), NodeId(3));
        let departure = Departure { target, identity: String::new(), claimed_at: 7 };
        for (claimed_at, owner, phase, expected) in [
            (7, target, Phase::Started, Verdict::Delete),
            (7, target, Phase::Stopped, Verdict::Delete),
            (7, target, Phase::Migrating { target: source }, Verdict::Wait),
            (7, target, Phase::Recovering, Verdict::Wait),
            (7, source, Phase::Started, Verdict::Keep),
            (7, third, Phase::Started, Verdict::Keep),
            (8, target, Phase::Started, Verdict::Keep),
        ] {
            let placement = Placement { phase, ..Placement::new(VmId(uuid::Uuid::nil()), owner) };
            assert_eq!(departure.verdict(Revision(claimed_at), &placement), expected, "{phase:?}");
        }
    }
}
