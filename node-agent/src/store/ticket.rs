//! What makes a transaction, on any node, the commit point of an operation.

use cluster::Txn;
use proto::{Revision, keys};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// An operation's ID and the revision of its record. Every write of the record, and so every new
/// epoch, invalidates it. Empty if the record is not in the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ticket(pub(crate) Option<(Uuid, Revision)>);

impl Ticket {
    pub(crate) fn is_empty(self) -> bool {
        self.0.is_none()
    }

    /// Makes `txn` fail unless the ticket is still valid.
    pub(crate) fn guard(self, txn: Txn) -> Txn {
        let Some((id, revision)) = self.0 else { return txn };
        txn.if_revision(keys::operation(id), revision)
    }

    /// As [`Self::guard`], and marks the operation as committed.
    pub(crate) fn join(self, txn: Txn) -> Txn {
        let Some((id, _)) = self.0 else { return txn };
        self.guard(txn).put(keys::operation_commit(id), "{}")
    }
}
