//! The released signatures of document writes, which take a [`Node`] and fail with a gRPC status.

use std::sync::Arc;

use cluster::FileChange;
use proto::Name;
use tonic::Status;

use super::entry::Change;
use super::renamed::{add_new, change, remove_old};
use super::{Documents, Done, Entry, Refusal, Wanted, apply};
use crate::access::Caller;
use crate::node::Node;

/// The released form of `apply`.
///
/// # Errors
/// The store's, as a status.
pub async fn commit(
    node: &Arc<Node>,
    caller: &Caller,
    changes: &[FileChange],
    wanted: &Wanted,
) -> Result<Result<Done, Vec<Refusal>>, Status> {
    let applied = apply(&Documents::of(node), caller, changes, wanted).await?;
    Ok(applied.map_err(|rejections| rejections.into_iter().map(Refusal::from).collect()))
}

impl Entry<'_> {
    /// Adds it, with these keys and texts.
    ///
    /// # Errors
    /// `ALREADY_EXISTS`, or the document's refusal.
    pub async fn add(
        self,
        node: &Arc<Node>,
        caller: &Caller,
        fields: &[(&str, &str)],
        wanted: &Wanted,
    ) -> Result<(), Status> {
        Ok(self.change(&Documents::of(node), caller, &Change::Add(fields), wanted).await?)
    }

    /// Removes it.
    ///
    /// # Errors
    /// `NOT_FOUND`, or the document's refusal.
    pub async fn remove(self, node: &Arc<Node>, caller: &Caller) -> Result<(), Status> {
        Ok(self.change(&Documents::of(node), caller, &Change::Remove, &Wanted::default()).await?)
    }
}

/// Names `new` beside `old` in every rule, with the same weight.
///
/// # Errors
/// The store's.
pub async fn name_both(node: &Node, old: &Name, new: &Name, author: &str) -> Result<(), Status> {
    Ok(change(&node.store, author, |nodes| add_new(nodes, old, new)).await?)
}

/// Removes `old` from every rule that names `new` as well.
///
/// # Errors
/// The store's.
pub async fn drop_old(node: &Node, old: &Name, new: &Name, author: &str) -> Result<(), Status> {
    Ok(change(&node.store, author, |nodes| remove_old(nodes, old, new)).await?)
}
