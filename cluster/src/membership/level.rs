//! Raising the feature level, and keeping out nodes that do not support it.
//!
//! Invariant: no member is below the cluster's level. Whoever raises the level reads [`Joins`], then
//! checks the members, and commits only if `Joins` is unchanged. A joiner that could be too old
//! changes `Joins` once more after it has become a member, and only if it still meets the level. So
//! either the raise sees that member, or the raise conflicts, or the joiner is removed again.

use proto_internal::Reason;
use proto_types::record::LevelRecord;
use proto_types::{Level, NodeId, Revision, keys};
use tonic::Status;

use super::{ATTEMPTS, NEXT_NODE_ID, read, removal};
use crate::error::StoreError;
use crate::json::{from_json, to_json};
use crate::node::Node;
use crate::types::{Txn, TxnOutcome};

/// A mark that changes whenever a node joins. See [`crate::Cluster::raise_level`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Joins(Revision);

pub(crate) async fn joins(node: &Node) -> Result<Joins, StoreError> {
    Ok(Joins(read(node, NEXT_NODE_ID).await?.map_or(Revision(0), |kv| kv.mod_revision)))
}

/// The level as a quorum confirms it, and the revision of its record (0: there is none).
async fn current(node: &Node) -> Result<(Level, Revision), StoreError> {
    match read(node, keys::LEVEL).await? {
        Some(kv) => Ok((from_json::<LevelRecord>(&kv)?.level, kv.mod_revision)),
        None => Ok((Level::FIRST_RELEASE, Revision(0))),
    }
}

/// Adds the level record to a transaction. Level 0 has none.
pub(super) fn with_record(txn: Txn, level: Level) -> Result<Txn, StoreError> {
    if level.is_first_release() {
        return Ok(txn);
    }
    Ok(txn.put(keys::LEVEL, to_json(&LevelRecord { level })?))
}

pub(crate) async fn raise(
    node: &Node,
    level: Level,
    joins: Joins,
    txn: Txn,
) -> Result<TxnOutcome, StoreError> {
    let (present, revision) = current(node).await?;
    if level <= present || level > Level::MAX {
        return Err(StoreError::Invalid(format!(
            "cannot raise the feature level from {present} to {level}: it can only rise, and this \
             node supports levels up to {}",
            Level::MAX
        )));
    }
    let txn = txn.if_revision(keys::LEVEL, revision).if_revision(NEXT_NODE_ID, joins.0);
    let mut outcome = node.txn(with_record(txn, level)?).await?;
    if let TxnOutcome::Conflict { conflicts, .. } = &mut outcome {
        conflicts.retain(|kv| !kv.key.starts_with(keys::PRIV));
    }
    Ok(outcome)
}

/// Refuses a joiner below the cluster's level. Returns the revision of the level record.
///
/// Release 0.1.0 prints the message of a `FAILED_PRECONDITION` and does not try other members.
pub(super) async fn check_joiner(
    node: &Node,
    name: &str,
    max_level: Level,
) -> Result<Revision, Status> {
    let (level, revision) = current(node).await?;
    if max_level >= level {
        return Ok(revision);
    }
    Err(Reason::NodeTooOld.status(format!(
        "node `{name}` is too old to join: it supports feature level {max_level}, and the cluster \
         is at level {level}; install Holdfast {} or newer on it, then join again",
        env!("CARGO_PKG_VERSION")
    )))
}

/// Checks a joiner again after it has become a member, and removes it if the level rose meanwhile.
pub(super) async fn confirm_joiner(
    node: &Node,
    id: NodeId,
    name: &str,
    max_level: Level,
) -> Result<(), Status> {
    // The level cannot rise above what this member supports.
    if max_level >= Level::MAX {
        return Ok(());
    }
    crate::retry_cas!(ATTEMPTS, Status::aborted("many nodes are joining at once; try again"), {
        let revision = match check_joiner(node, name, max_level).await {
            Ok(revision) => revision,
            Err(refusal) if Reason::of(&refusal) == Reason::NodeTooOld => {
                if let Err(error) = removal::remove_node(node, name).await {
                    tracing::warn!(node = %id, %error, "a node that is too old is listed as a \
                        member; remove it with `clusterctl cluster remove`");
                }
                return Err(refusal);
            }
            Err(failure) => return Err(failure),
        };
        let counter = read(node, NEXT_NODE_ID).await?;
        let counter = counter.ok_or_else(|| Status::internal("the node counter is missing"))?;
        let txn = Txn::new()
            .by("system")
            .if_revision(keys::LEVEL, revision)
            .if_revision(NEXT_NODE_ID, counter.mod_revision)
            .put(NEXT_NODE_ID, counter.value);
        if node.txn(txn).await?.committed() {
            return Ok(());
        }
    })
}
