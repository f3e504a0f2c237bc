//! Replaces a published file. One transaction switches its record to the new version.
//!
//! Before that transaction, the new version is a complete and marked copy without its name. After a
//! crash, the copier deletes that copy if the record is the old one, and installs it otherwise.

use std::fs::File;

use cluster::{Consistency, Txn};

use super::local::Local;
use super::{Context, FileRecord, Result, key};
use crate::{Confirm, Staged, StorageError};

/// `staged` is on the file system of this node's directory. The other nodes follow.
pub(in crate::block) fn replace(
    context: &Context,
    file: &str,
    staged: Staged,
    kind: &str,
    sha256: String,
    confirm: Confirm<'_>,
) -> Result<FileRecord> {
    let (record, _publishing) = prepare(context, file, staged, (kind.to_owned(), sha256))?;
    confirm()?;
    let old_id = switch(context, file, &record)?;
    let local = Local::of(context);
    local.install_over(file, &record.id)?;
    local.unmark(&old_id);
    Ok(record)
}

/// The copier leaves the new version alone while the returned file is open.
pub(super) fn prepare(
    context: &Context,
    file: &str,
    staged: Staged,
    described: (String, String),
) -> Result<(FileRecord, File)> {
    let local = Local::of(context);
    let record = FileRecord::of(context, staged.file(), described, None)
        .map_err(StorageError::io("reading", local.path(file)?))?;
    let publishing = local.mark(file, &record.id, staged.file(), true)?;
    local.keep_unnamed(&record.id, staged)?;
    Ok((record, publishing))
}

/// Returns the id of the old version.
pub(super) fn switch(context: &Context, file: &str, new: &FileRecord) -> Result<String> {
    let key = key(context, file);
    while let Some((old, revision)) = context.get::<FileRecord>(&key, Consistency::Linearizable)? {
        if context.commit(Txn::new().if_revision(&key, revision).put(&key, new.json()))? {
            return Ok(old.id);
        }
    }
    let path = Local::of(context).path(file)?;
    Err(StorageError::MissingImage { image: context.reference(file), path })
}

/// Raises the revision of the record, so that a [`switch`] with an unknown outcome cannot commit later.
pub(super) fn abort_switch(context: &Context, file: &str) -> Result<()> {
    let key = key(context, file);
    if let Some((record, revision)) = context.get::<FileRecord>(&key, Consistency::Linearizable)? {
        // After a conflict, another write has raised it.
        context.commit(Txn::new().if_revision(&key, revision).put(&key, record.json()))?;
    }
    Ok(())
}
