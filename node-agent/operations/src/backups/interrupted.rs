//! The outcome of an interrupted backup. Its commit point is restic's snapshot, so the repository
//! decides. A complete backup is never removed.

use proto::{Name, Reason};

use super::repo::Repo;
use super::{Backups, catalog, coverage};
use crate::failure::Failure;
use crate::operation::{Cleaned, Cleanup};

/// Commits the operation if the repository has its backup.
pub async fn settle(backups: &Backups, cleanup: &Cleanup, repo: &Name) -> Result<Cleaned, Failure> {
    let Some(vm_id) = cleanup.vm_id else { return Ok(Cleaned::Done) };
    let op = &cleanup.operation;
    // The VM must not wait for the repository.
    op.unlock().await?;
    let listed = match Repo::open(backups, repo).await {
        Ok(opened) => catalog::entries(&opened).await,
        Err(failure) => Err(failure),
    };
    let entries = match listed {
        Ok(entries) => entries,
        Err(failure) => return Ok(Cleaned::Failed(unknown(repo, &failure))),
    };
    let id = cleanup.id.to_string();
    let Some(entry) = entries.into_iter().find(|entry| entry.label.operation == id) else {
        return Ok(Cleaned::Done);
    };
    coverage::note_backup(&backups.store, op, vm_id, repo, entry.label.at_unix_ms).await;
    // Also if that note could not be written.
    op.committed().await;
    Ok(Cleaned::Kept(format!("backup {} is complete in repository {repo}", entry.short_id())))
}

fn unknown(repo: &Name, failure: &Failure) -> Failure {
    let cause = format!("the backup was interrupted, and may be complete: {}", failure.cause());
    Failure::new(Reason::OutcomeUnknown, cause)
        .with_remedy_after(". ", format!("See `clusterctl backup list --repo {repo}`"))
}
