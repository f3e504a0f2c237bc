//! The documents that people write: every way to write one (the API, `vm create`, the mounted
//! tree) ends here.
//!
//! ```text
//!   changes ─► paths ─► plan (pure: schemas, references, what follows) ─► one transaction
//! ```
//!
//! Owns: what a change of documents means for the records under `status/`. Never: writes a record
//! of a VM that runs, but for claims on disks that it is given or has lost.
//!
//! Invariants: a document that is there keeps its schema; what was read to judge a change is
//! compared in the transaction that makes it.

mod access;
pub(crate) mod backups;
pub(crate) mod belongings;
mod commit;
pub(crate) mod confined;
pub(crate) mod dangling;
pub(crate) mod definitions;
mod entry;
pub(crate) mod firewall;
mod handles;
pub(crate) mod hot_plug;
pub(crate) mod limited;
pub(crate) mod mappings;
mod memory;
pub(crate) mod overlays;
pub(crate) mod owner;
mod paths;
pub(crate) mod pending;
mod plan;
pub(crate) mod pools;
pub(crate) mod quota;
mod quota_ledger;
mod read;
mod refusal;
mod released;
pub mod renamed;
mod review;
mod rules;
mod shared;
pub(crate) mod space;
#[cfg(test)]
mod tests;
pub(crate) mod uplinks;
mod users;
mod vm;
mod vmid;

use async_trait::async_trait;
use cluster::{FileChange, FileRefused, FileWriter};
use proto::Revision;

pub use commit::{Done, Wanted, need_leader};
pub(crate) use commit::{apply, apply_to_stopped, remove_vm};
pub use entry::Entry;
pub use handles::Documents;
pub(crate) use handles::HotPlug;
pub use refusal::Refusal;
pub(crate) use refusal::Rejection;
pub use released::commit;
pub(crate) use review::vm_warnings;

/// The tag of a backup verification's VM.
pub(crate) const VERIFY_TAG: &str = "holdfast-verify";

#[async_trait]
impl FileWriter for Documents {
    async fn commit(
        &self,
        changes: Vec<FileChange>,
        author: &str,
    ) -> Result<Revision, FileRefused> {
        commit::route(self, changes, author).await
    }
}
