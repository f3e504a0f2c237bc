//! What makes a transaction, on any node, the commit point of an operation.

use cluster::Txn;
use proto::{Revision, keys};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// An operation's ID and the revision of its record. Every write of the record, and so every new
/// epoch, invalidates it. Empty if the record is not in the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    record: Option<(Uuid, Revision)>,
    commits: bool,
}

impl Ticket {
    pub fn new(id: Uuid, revision: Revision) -> Self {
        Self { record: Some((id, revision)), commits: true }
    }

    /// A ticket for a transaction that is not the commit point.
    pub fn guard_only(self) -> Self {
        Self { commits: false, ..self }
    }

    pub fn is_empty(self) -> bool {
        self.record.is_none()
    }

    /// Makes `txn` fail unless the ticket is still valid.
    pub fn guard(self, txn: Txn) -> Txn {
        let Some((id, revision)) = self.record else { return txn };
        txn.if_revision(keys::operation(id), revision)
    }

    /// As [`Self::guard`], and marks the operation as committed.
    pub fn join(self, txn: Txn) -> Txn {
        let Some((id, _)) = self.record.filter(|_| self.commits) else { return self.guard(txn) };
        self.guard(txn).put(keys::operation_commit(id), "{}")
    }
}
