//! The record that orders all changes under quotas, whichever node checks them.
//!
//! A check reads the ledger before the totals, and its transaction compares and writes it. A disk
//! grows before its document changes, so a resize first reserves its size here.

use cluster::{Consistency, Txn};
use proto::{ByteSize, Level, Revision, VmSpec, keys};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::store::{Store, json};

/// The size that a disk is about to have.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Reservation {
    /// The key of the operation's record. The reservation ends with that record.
    pub(super) holder: String,
    pub(super) image: String,
    pub(super) size_bytes: u64,
}

/// The default adds nothing to a transaction, as is needed below feature level 2.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    revision: Option<Revision>,
    pub(super) reservations: Vec<Reservation>,
}

impl Ledger {
    pub(super) async fn read(store: &Store) -> Result<Self, Failure> {
        let cluster = store.cluster();
        let (stored, _) = cluster.get(keys::QUOTAS, Consistency::Linearizable).await?;
        if cluster.level() < Level::TWO {
            return Ok(Self::default());
        }
        let (revision, value) = stored.map(|kv| (kv.mod_revision, kv.value)).unwrap_or_default();
        let listed: Vec<Reservation> = serde_json::from_slice(&value).unwrap_or_default();
        let mut reservations = Vec::new();
        for reservation in listed {
            if cluster.get(&reservation.holder, Consistency::Stale).await?.0.is_some() {
                reservations.push(reservation);
            }
        }
        Ok(Self { revision: Some(revision), reservations })
    }

    /// Gives a VM's disks their reserved sizes.
    pub(super) fn apply(&self, spec: &mut VmSpec) {
        for reserved in &self.reservations {
            for disk in spec.disks.iter_mut().filter(|disk| disk.image == reserved.image) {
                disk.size = disk.size.max(Some(ByteSize(reserved.size_bytes)));
            }
        }
    }

    /// Makes a transaction fail if another has raised a total since the ledger was read.
    pub(super) fn guard(&self, txn: Txn) -> Txn {
        let Some(revision) = self.revision else { return txn };
        txn.if_revision(keys::QUOTAS, revision).put(keys::QUOTAS, json(&self.reservations))
    }
}
