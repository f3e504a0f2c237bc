//! Taking a node out: announce it, look what it owns, change Raft's membership, clear its records.
//!
//! ```text
//!   status/removals/ID := leaving ──► owns VMs? ──yes──► withdrawn, refused
//!                                         │no
//!                                  Raft's membership ──► status/removals/ID := removed,
//!                                                        its name, node and fenced records deleted
//! ```
//!
//! Invariant: every transaction that gives a VM to a node compares that its removal record is
//! absent. So what the look after the announcement does not see can never come.
//!
//! Each step can be repeated: whatever interrupted a removal, asking again (by name or id) ends it.

use proto_types::record::{Phase, Placement, RemovalRecord, RemovalState};
use proto_types::{NodeId, Revision, keys};
use serde_json::Value;
use tokio::time::Instant;

use crate::consensus::{Forward, Forwarded};
use crate::error::{MembershipError, StoreError};
use crate::json::{from_json, to_json};
use crate::membership::name_key;
use crate::node::Node;
use crate::types::{Consistency, Txn, TxnOutcome};

/// VMs that a refusal names.
const NAMED_MAX: usize = 20;
/// Attempts of a transaction whose compares meet concurrent changes.
const ATTEMPTS: usize = 16;

/// Who is to go.
#[derive(Debug, Clone)]
struct Leaver {
    id: NodeId,
    name: String,
    /// The removal record's last write, once it is written.
    announced: Revision,
    /// Somebody else had begun to remove it.
    by_others: bool,
}

/// Takes a node out, by name or id.
pub(crate) async fn remove_node(node: &Node, wanted: &str) -> Result<(), MembershipError> {
    let mut leaver = find(node, wanted).await?;
    if leaver.id == node.id() {
        let alone = node.members().len() <= 1;
        let refusal = if alone { MembershipError::LastNode } else { MembershipError::Itself };
        return Err(refusal(leaver.id));
    }
    (leaver.announced, leaver.by_others) = announce(node, &leaver).await?;
    let owned = match owned(node, leaver.id).await {
        Ok(owned) => owned,
        // They may have got so far that it is no member any more: what says so must stay.
        Err(error) if leaver.by_others => return Err(error.into()),
        Err(error) => return withdraw(node, &leaver, error.into()).await,
    };
    if !owned.is_empty() {
        let (name, vms) = (leaver.name.clone(), owned);
        return withdraw(node, &leaver, MembershipError::OwnsVms { node: name, vms }).await;
    }
    match leave_raft(node, leaver.id).await {
        Ok(()) => finish(node, &leaver).await,
        // Whether it is still a member is not known: the announcement stays for the repetition.
        Err(error @ (MembershipError::Timeout(_) | MembershipError::Store(_))) => Err(error),
        Err(error) => withdraw(node, &leaver, error).await,
    }
}

/// A member, or one whose removal was begun.
async fn find(node: &Node, wanted: &str) -> Result<Leaver, MembershipError> {
    let members = node.members();
    let member = members
        .iter()
        .find(|member| member.name == wanted)
        .or_else(|| members.iter().find(|member| member.node_id.to_string() == wanted));
    if let Some(member) = member {
        let (id, name) = (member.node_id, member.name.clone());
        return Ok(Leaver { id, name, announced: Revision(0), by_others: false });
    }
    let records = node.range(keys::REMOVALS, "", 0, Consistency::Linearizable, false).await?.kvs;
    for kv in records {
        let Ok(record) = from_json::<RemovalRecord>(&kv) else { continue };
        let Ok(id) = kv.key[keys::REMOVALS.len()..].parse().map(NodeId) else { continue };
        let begun = record.state == RemovalState::Leaving;
        if begun && (record.name == wanted || id.to_string() == wanted) {
            let (name, announced) = (record.name, kv.mod_revision);
            return Ok(Leaver { id, name, announced, by_others: true });
        }
    }
    Err(MembershipError::UnknownNode(wanted.to_owned()))
}

/// Writes the record, anew where it is there: another removal that gives up does not take it away. Gives its
/// revision, and whether it was there.
async fn announce(node: &Node, leaver: &Leaver) -> Result<(Revision, bool), MembershipError> {
    let key = keys::removal(leaver.id);
    let record = RemovalRecord { name: leaver.name.clone(), state: RemovalState::Leaving };
    let contended = || {
        MembershipError::Invalid(
            "another request is removing this node; check `clusterctl cluster status`".to_owned(),
        )
    };
    crate::retry_cas!(ATTEMPTS, contended(), {
        let (present, _) = node.get(&key, Consistency::Linearizable).await?;
        let before: Option<RemovalRecord> = present.as_ref().map(from_json).transpose()?;
        if before.as_ref().is_some_and(|record| record.state == RemovalState::Removed) {
            return Err(MembershipError::UnknownNode(leaver.name.clone()));
        }
        let revision = present.as_ref().map_or(Revision(0), |kv| kv.mod_revision);
        let txn = Txn::new().if_revision(key.clone(), revision);
        let outcome = node.txn(txn.put(key.clone(), to_json(&record)?)).await?;
        if let TxnOutcome::Committed { revision } = outcome {
            return Ok((revision, before.is_some()));
        }
    })
}

/// The VMs that are the node's, or on their way to it.
async fn owned(node: &Node, id: NodeId) -> Result<Vec<String>, StoreError> {
    let placements = node.range(keys::PLACEMENTS, "", 0, Consistency::Linearizable, false).await?;
    let mut owned = Vec::new();
    for kv in placements.kvs {
        let vm = &kv.key[keys::PLACEMENTS.len()..];
        let Ok(placement) = from_json::<Placement>(&kv) else {
            if may_concern(&kv.value, id) && owned.len() < NAMED_MAX {
                owned.push(format!("{vm} (its record `{}` is unreadable)", kv.key));
            }
            continue;
        };
        let coming = matches!(
            placement.phase,
            Phase::Migrating { target } | Phase::Relocating { target } if target == id
        );
        if (placement.owner == id || coming) && owned.len() < NAMED_MAX {
            owned.push(vm.to_owned());
        }
    }
    Ok(owned)
}

/// Whether an unreadable placement may give its VM to a node: it names no owner, or names that node
/// as the owner or in the phase.
fn may_concern(placement: &[u8], id: NodeId) -> bool {
    let fields = serde_json::from_slice::<Value>(placement).unwrap_or_default();
    fields["owner"].as_u64().is_none_or(|owner| owner == id.0) || mentions(&fields["phase"], id)
}

fn mentions(value: &Value, id: NodeId) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| mentions(item, id)),
        Value::Object(fields) => fields.values().any(|field| mentions(field, id)),
        other => other.as_u64() == Some(id.0),
    }
}

/// The node stays: it may be given VMs again. Where this cannot be written, the next attempt does.
async fn withdraw(
    node: &Node,
    leaver: &Leaver,
    why: MembershipError,
) -> Result<(), MembershipError> {
    let key = keys::removal(leaver.id);
    let txn = Txn::new().if_revision(key.clone(), leaver.announced).delete(key);
    if let Err(error) = node.txn(txn).await {
        tracing::warn!(node = %leaver.name, "cannot withdraw the removal; the node remains a \
            member but cannot be given VMs yet: {error}");
    }
    Err(why)
}

async fn leave_raft(node: &Node, id: NodeId) -> Result<(), MembershipError> {
    let limit = node.config().request_timeout * 2;
    match node.ask_leader(Forward::Remove { id: id.0 }, Instant::now() + limit).await {
        Err(StoreError::UnknownOutcome { .. }) => Err(MembershipError::Timeout(limit)),
        Err(error) => Err(error.into()),
        // Gone from Raft already: an earlier attempt got no further.
        Ok(Forwarded::Done | Forwarded::UnknownNode) => Ok(()),
        Ok(Forwarded::LastNode) => Err(MembershipError::LastNode(id)),
        Ok(Forwarded::QuorumAtRisk { left, voters }) => {
            Err(MembershipError::QuorumAtRisk { node: id, left, voters })
        }
        Ok(Forwarded::DiskFull { folder, free_bytes }) => {
            Err(StoreError::DiskFull { path: folder.into(), free_bytes }.into())
        }
        // It leads, and nobody else can.
        Ok(Forwarded::Refused(why)) => {
            Err(MembershipError::Invalid(format!("node {id} was not removed: {why}")))
        }
        Ok(other) => Err(StoreError::UnknownOutcome { why: other.to_string() }.into()),
    }
}

/// It is no member any more: its name is free, its records go.
async fn finish(node: &Node, leaver: &Leaver) -> Result<(), MembershipError> {
    let record = RemovalRecord { name: leaver.name.clone(), state: RemovalState::Removed };
    let mut txn = Txn::new()
        .put(keys::removal(leaver.id), to_json(&record)?)
        .delete(keys::node(leaver.id))
        .delete(keys::fenced(leaver.id))
        .delete(keys::failures(leaver.id))
        .delete(keys::power(leaver.id))
        .delete(keys::unarmed(leaver.id))
        .delete(keys::closed(leaver.id))
        .delete(keys::lease_holder(leaver.id));
    for taken in node.range(&name_key(""), "", 0, Consistency::Linearizable, true).await?.kvs {
        if from_json::<u64>(&taken).is_ok_and(|id| id == leaver.id.0) {
            txn = txn.delete(taken.key);
        }
    }
    node.txn(txn).await?;
    Ok(())
}
