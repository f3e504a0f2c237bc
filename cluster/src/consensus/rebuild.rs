//! The files that a rebuild relies on: the marker of a replica that has not caught up yet, and the
//! addresses of the other members. [`crate::recovery::rebuild`] has the procedure and its safety
//! argument.

use std::fs;
use std::io;
use std::path::Path;

use super::types::Resume;
use crate::error::OpenError;
use crate::machine::decode;
use crate::storage::{LOG, STATE, sync_dir};

/// Where the other members are: an address a line.
const OTHERS: &str = "members";
/// Is there until the new copy has caught up, and holds a [`Resume`]; in the log's folder, so that it
/// goes where that goes.
pub(crate) const MARK: &str = "rebuilding";

/// What supersedes all that a member forgot whose copy is a new one; `None`: it is not, or has
/// caught up.
pub(crate) fn resume(folder: &Path) -> Result<Option<Resume>, OpenError> {
    let path = folder.join(LOG).join(MARK);
    match fs::read(&path).and_then(|bytes| decode(&bytes)) {
        Ok(resume) => Ok(Some(resume)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(OpenError::Unusable {
            path,
            detail: format!(
                "cannot be read ({error}): stop this agent and run `node-agent rebuild --force`"
            ),
        }),
    }
}

/// Whether a member's copy is a new one that has not caught up yet.
pub(crate) fn is_under_way(folder: &Path) -> bool {
    folder.join(LOG).join(MARK).exists()
}

/// Whether an agent is to make that copy's database.
pub(crate) fn begins(folder: &Path) -> bool {
    is_under_way(folder) && !folder.join(STATE).exists()
}

/// The copy has caught up, and its log is synced. Durable: the others may count on this node's vote from now on.
pub(crate) fn end(folder: &Path) -> io::Result<()> {
    match fs::remove_file(folder.join(LOG).join(MARK)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => sync_dir(&folder.join(LOG)),
    }
}

/// Where the other members were when this one last knew, as [`note_others`] was told.
pub(crate) fn others(folder: &Path) -> String {
    fs::read_to_string(folder.join(OTHERS)).unwrap_or_default()
}

/// Notes where the other members are, beside the database.
pub(crate) fn note_others(folder: &Path, others: &str) -> io::Result<()> {
    fs::write(folder.join(OTHERS), others)
}
