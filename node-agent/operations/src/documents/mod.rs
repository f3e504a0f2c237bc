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
pub mod backups;
pub mod belongings;
mod commit;
pub mod confined;
pub mod dangling;
pub mod definitions;
mod entry;
pub mod firewall;
mod handles;
pub mod hot_plug;
pub mod image_locks;
pub mod limited;
pub mod mappings;
mod memory;
pub mod overlays;
pub mod owner;
mod paths;
pub mod pending;
mod plan;
pub mod pools;
pub mod quota;
mod quota_ledger;
mod read;
mod refusal;
mod released;
pub mod renamed;
mod review;
mod rules;
mod shared;
pub mod space;
#[cfg(test)]
mod tests;
pub mod uplinks;
mod users;
mod vm;
mod vmid;

use async_trait::async_trait;
use cluster::{FileChange, FileRefused, FileWriter};
use proto::Revision;

pub use commit::apply;
pub use commit::{Done, Wanted, need_leader};
pub(crate) use commit::{apply_to_off, apply_to_stopped, remove_vm};
pub use entry::Entry;
pub use handles::Documents;
pub use handles::HotPlug;
pub use refusal::Refusal;
pub(crate) use refusal::Rejection;
pub use released::commit;
pub(crate) use review::{check_host_bits, vm_warnings};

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
