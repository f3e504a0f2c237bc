//! The images that an import has made before its VM exists. They are listed in a file of the data
//! directory, so that the next agent can remove them if this one dies.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use cluster::Consistency;
use proto::Reason;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::failure::Failure;
use crate::images::io_failure;
use crate::storage::{Pools, StorageError};
use crate::store::Store;
use crate::vms::clone::delete_unused;
use crate::vms::copying::blocking;

const DIRECTORY: &str = "imports";
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Begins the names of the journals that this process writes.
static PROCESS: LazyLock<String> = LazyLock::new(|| Uuid::new_v4().to_string());

/// One line of a journal.
#[derive(Debug, Serialize, Deserialize)]
struct Made {
    /// `pool/name`.
    image: String,
    /// Tells the image from a later one with its name, and from one that a guest has written to.
    modified: Option<SystemTime>,
}

#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    images: Vec<String>,
}

impl Journal {
    /// Creates no file yet.
    pub(super) fn new(store: &Store) -> Self {
        let name = format!("{}.{}", *PROCESS, Uuid::new_v4());
        Self { path: directory(store).join(name), images: Vec::new() }
    }

    /// Records an image that has just been published. Blocks.
    pub(super) fn add(&mut self, pools: &Pools, image: &str) -> Result<(), Failure> {
        self.images.push(image.to_owned());
        let made = Made { image: image.to_owned(), modified: modified(pools, image)? };
        let append = || -> io::Result<()> {
            self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let mut file = File::options().create(true).append(true).open(&self.path)?;
            file.write_all(format!("{}\n", serde_json::to_string(&made)?).as_bytes())?;
            file.sync_all()
        };
        append().map_err(io_failure)
    }

    /// Keeps the images.
    pub(super) async fn close(self) {
        drop(blocking(move || fs::remove_file(self.path)).await);
    }

    /// Deletes the images. If that is not possible now, the agent's next start does it.
    pub(super) async fn discard(self, store: &Store, pools: &Pools) {
        match delete(store, pools, &self.images).await {
            Ok(()) => self.close().await,
            Err(failure) => tracing::warn!("cannot remove the images of a failed import: {failure}"),
        }
    }
}

fn directory(store: &Store) -> PathBuf {
    store.cluster().data_dir().join(DIRECTORY)
}

/// `None` if the image is missing, or is a volume by now.
fn modified(pools: &Pools, image: &str) -> Result<Option<SystemTime>, StorageError> {
    match pools.existing(image) {
        Ok(path) => Ok(fs::metadata(path).and_then(|found| found.modified()).ok()),
        Err(StorageError::MissingImage { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_temporary(failure: &Failure) -> bool {
    let reasons =
        [Reason::NoQuorum, Reason::LeaderChanging, Reason::Unavailable, Reason::StorageUnavailable];
    reasons.contains(&failure.reason())
}

/// Fails only if trying again may help. An image that a VM uses is kept.
async fn delete(store: &Store, pools: &Pools, images: &[String]) -> Result<(), Failure> {
    for image in images {
        match delete_unused(store, pools, image).await {
            Ok(()) => tracing::info!(%image, "deleted the image of an unfinished import"),
            Err(failure) if is_temporary(&failure) => return Err(failure),
            Err(failure) => tracing::warn!(%image, "kept the image of an import: {failure}"),
        }
    }
    Ok(())
}

/// Deletes the images of the imports that an earlier agent did not finish, then ends.
pub(crate) async fn remove_interrupted(store: Store) {
    let directory = directory(&store);
    let list = move || -> Vec<PathBuf> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let old = entries.filter(|it| !it.file_name().to_string_lossy().starts_with(&*PROCESS));
        old.map(|entry| entry.path()).collect()
    };
    for path in blocking(list).await.unwrap_or_default() {
        while let Err(failure) = replay(&store, &path).await {
            if !is_temporary(&failure) {
                tracing::warn!("cannot remove the images of an interrupted import: {failure}");
                break;
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
        Journal { path, images: Vec::new() }.close().await;
    }
}

async fn replay(store: &Store, path: &Path) -> Result<(), Failure> {
    let pools = store.open_pools(Consistency::Linearizable).await?;
    let (path, searched) = (path.to_owned(), pools.clone());
    let unchanged = move || -> Result<Vec<String>, Failure> {
        let mut images = Vec::new();
        for line in fs::read_to_string(path)?.lines() {
            // A power cut may have cut the last line short.
            let Ok(made) = serde_json::from_str::<Made>(line) else { continue };
            if made.modified.is_some() && made.modified == modified(&searched, &made.image)? {
                images.push(made.image);
            }
        }
        Ok(images)
    };
    let images = blocking(unchanged).await??;
    delete(store, &pools, &images).await
}
