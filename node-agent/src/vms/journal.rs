//! The images that `vm import` or `vm create --image` makes before its VM exists. Each is listed in a
//! file of the data directory before it is published, so that the next agent can remove it if this one
//! dies.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use cluster::Consistency;
use proto::Reason;
use uuid::Uuid;

use super::clone::delete_unused;
use super::copying::blocking;
use crate::failure::Failure;
use crate::images::Made;
use crate::storage::block::volume_identity;
use crate::storage::{Pools, StorageError};
use crate::store::Store;

const DIRECTORY: &str = "imports";
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Begins the names of the journals that this process writes.
static PROCESS: LazyLock<String> = LazyLock::new(|| Uuid::new_v4().to_string());

#[derive(Debug)]
pub(crate) struct Journal {
    /// For [`Made::record`], which creates the file.
    pub(crate) path: PathBuf,
}

impl Journal {
    pub(crate) fn new(store: &Store) -> Self {
        Self { path: directory(store).join(format!("{}.{}", *PROCESS, Uuid::new_v4())) }
    }

    /// Keeps the images.
    pub(crate) async fn close(self) {
        drop(blocking(move || fs::remove_file(self.path)).await);
    }

    /// Deletes the images. If that is not possible now, the agent's next start does it.
    pub(crate) async fn discard(self, store: &Store, pools: &Pools) {
        match self.delete_images(store, pools).await {
            Ok(()) => self.close().await,
            Err(failure) => {
                tracing::warn!("cannot remove the images of a failed import: {failure}")
            }
        }
    }

    /// Keeps an image that a VM uses or has written to.
    async fn delete_images(&self, store: &Store, pools: &Pools) -> Result<(), Failure> {
        let (path, searched) = (self.path.clone(), pools.clone());
        for image in blocking(move || sweep(&path, &searched)).await?? {
            match delete_unused(store, pools, &image).await {
                Ok(()) => tracing::info!(%image, "deleted the image of an unfinished import"),
                Err(failure) if is_temporary(&failure) => return Err(failure),
                Err(failure) => tracing::warn!(%image, "kept the image of an import: {failure}"),
            }
        }
        Ok(())
    }

    async fn replay(&self, store: &Store) -> Result<(), Failure> {
        let pools = store.open_pools(Consistency::Linearizable).await?;
        self.delete_images(store, &pools).await
    }
}

fn directory(store: &Store) -> PathBuf {
    store.cluster().data_dir().join(DIRECTORY)
}

/// Removes a journal's hidden files, and returns its images that are unchanged. Blocks.
fn sweep(journal: &Path, pools: &Pools) -> Result<BTreeSet<String>, Failure> {
    let text = match fs::read_to_string(journal) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read?,
    };
    let mut images = BTreeSet::new();
    // A power cut may have cut the last line short.
    for made in text.lines().filter_map(|line| serde_json::from_str::<Made>(line).ok()) {
        if let Some(recorded) = &made.volume {
            let (pool, name) = proto::parse_image(&made.image).map_err(StorageError::from)?;
            let found = pools.block(&pool).map(|context| volume_identity(&context, name));
            match found.transpose()?.flatten() {
                Some(found) if found == *recorded => images.extend([made.image]),
                Some(_) => {
                    tracing::warn!(image = %made.image, "kept a volume that an import may have left")
                }
                None => {}
            }
            continue;
        }
        let path = match pools.existing(&made.image) {
            Ok(path) => Some(path),
            // A block pool has the file under its name before it lists it.
            Err(StorageError::MissingImage { .. }) => {
                let name = made.image.rsplit('/').next().unwrap_or_default();
                made.hidden.first().map(|hidden| hidden.with_file_name(name))
            }
            Err(error) => return Err(error.into()),
        };
        for hidden in &made.hidden {
            let _ = fs::remove_file(hidden);
        }
        if path.is_some_and(|path| made.is_at(&path)) {
            images.insert(made.image);
        }
    }
    Ok(images)
}

fn is_temporary(failure: &Failure) -> bool {
    let reasons =
        [Reason::NoQuorum, Reason::LeaderChanging, Reason::Unavailable, Reason::StorageUnavailable];
    reasons.contains(&failure.reason())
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
        let journal = Journal { path };
        while let Err(failure) = journal.replay(&store).await {
            if !is_temporary(&failure) {
                tracing::warn!("cannot remove the images of an interrupted import: {failure}");
                break;
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
        journal.close().await;
    }
}

#[cfg(test)]
mod tests {
    use proto::record::{PoolKind, PoolRecord};

    use super::*;

    #[test]
    fn only_the_recorded_file_is_removed_whether_or_not_it_was_published() {
        let (directory, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (name, path) = ("p".parse().unwrap(), directory.path().to_str().unwrap().to_owned());
        let pools = Pools::new(vec![PoolRecord { name, kind: PoolKind::LocalDir, path }]);
        pools.ensure_disk("p/taken", 4096).unwrap();
        let journal = data.path().join("imports/journal");
        assert!(sweep(&journal, &pools).unwrap().is_empty());

        let hidden = |name: &str| directory.path().join(format!(".import-{name}"));
        let names = ["unnamed", "taken", "published", "written"];
        for name in names {
            fs::write(hidden(name), name).unwrap();
            let file = fs::metadata(hidden(name)).unwrap();
            Made::record(&journal, &format!("p/{name}"), vec![hidden(name)], &file).unwrap();
        }
        for name in ["published", "written"] {
            fs::hard_link(hidden(name), directory.path().join(name)).unwrap();
        }
        fs::File::open(hidden("written")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(sweep(&journal, &pools).unwrap(), BTreeSet::from(["p/published".to_owned()]));
        assert_eq!(names.map(|name| hidden(name).exists()), [false; 4]);
    }
}
