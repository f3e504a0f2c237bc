//! Deletes the images of imports that an agent of release 0.2.0 did not finish. That release listed
//! them in files of the data directory. Nothing writes such files now.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use cluster::Consistency;
use serde::Deserialize;

use super::cleanup::user_of;
use super::copying::blocking;
use crate::failure::Failure;
use crate::storage::{Pools, StorageError};
use crate::store::Store;

/// One line of a journal.
#[derive(Debug, Deserialize)]
struct Entry {
    image: String,
    hidden: Vec<PathBuf>,
    inode: u64,
    modified: SystemTime,
    volume: Option<String>,
}

impl Entry {
    /// Keeps another image of this name, and a file that was written since. Blocks.
    fn delete(&self, pools: &Pools) -> Result<(), StorageError> {
        for path in &self.hidden {
            let _ = fs::remove_file(path);
        }
        let identity = match pools.identity(&self.image) {
            Ok(None) | Err(StorageError::UnknownPool(_)) => return Ok(()),
            found => found?.unwrap_or_default(),
        };
        let is_same = match &self.volume {
            // The ID of a replicated volume, or the size of a local one.
            Some(volume) => volume.trim_end_matches(&format!(" {}", uuid::Uuid::nil())) == identity,
            None => pools.existing(&self.image)?.metadata().is_ok_and(|found| {
                found.ino() == self.inode && found.modified().ok() == Some(self.modified)
            }),
        };
        if is_same { pools.delete_identified(&self.image, &identity).map(drop) } else { Ok(()) }
    }
}

async fn replay(store: &Store, journal: &Path) -> Result<(), Failure> {
    let text = fs::read_to_string(journal)?;
    for line in text.lines() {
        // A power cut may have cut the last line short.
        let Ok(entry) = serde_json::from_str::<Entry>(line) else { continue };
        if user_of(store, &entry.image).await?.is_none() {
            let pools = store.open_pools(Consistency::Stale).await?;
            blocking(move || entry.delete(&pools)).await??;
        }
    }
    Ok(fs::remove_file(journal)?)
}

/// Retries for a minute, while the cluster and its pools come up. The next agent tries again.
pub async fn remove_interrupted(store: Store) {
    let Ok(entries) = fs::read_dir(store.cluster().data_dir().join("imports")) else { return };
    let journals: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    for journal in journals {
        for _ in 0..12 {
            let Err(failure) = replay(&store, &journal).await else { break };
            tracing::warn!("cannot remove the images of an interrupted import: {failure}");
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    }
}
