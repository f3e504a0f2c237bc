//! Tells the other nodes that this one is short of space, so that they pause the guests that write
//! to its copies.

use std::collections::BTreeSet;

use cluster::{Consistency, Txn};
use proto_types::{Level, NodeId};
use serde::{Deserialize, Serialize};

use super::{LinkRecord, Result, key};
use crate::block::Context;

/// What is below its watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lack {
    /// The space for copies in sparse files.
    FileSystem,
    ThinData,
    ThinMetadata,
}

/// What `node` has published, as far as this node knows.
pub fn shortage_on(context: &Context, node: NodeId) -> BTreeSet<Lack> {
    let record = context.get::<LinkRecord>(&key(node), Consistency::Stale).ok().flatten();
    record.and_then(|(record, _)| Some(record.member(context)?.lacks.clone())).unwrap_or_default()
}

/// Writes this node's record if it says otherwise. After a conflict, the next call does it.
pub fn publish_shortage(context: &Context, lacks: BTreeSet<Lack>) -> Result<()> {
    // The previous release would keep the field, and never clear it.
    if context.cluster.level() < Level::TWO {
        return Ok(());
    }
    let key = key(context.me());
    let Some((mut record, revision)) = context.get::<LinkRecord>(&key, Consistency::Stale)? else {
        return Ok(());
    };
    match record.pools.get_mut(context.name.as_str()) {
        Some(member) if member.lacks != lacks => member.lacks = lacks,
        _ => return Ok(()),
    }
    let json = crate::replicated::to_json(&record)?;
    context.commit(Txn::new().if_revision(&key, revision).put(&key, json)).map(drop)
}
