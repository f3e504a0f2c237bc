//! The VM of a verification. A file in the data directory names it from before its images exist until
//! they are deleted, so that the next agent can remove it if this one dies.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use cluster::{Consistency, FileChange};
use ha_manager::transition;
use proto::record::{Phase, Placement};
use proto::{Name, Reason, keys};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use uuid::Uuid;

use crate::access::Caller;
use crate::backups::handles::Restores;
use crate::backups::restore::is_stopped;
use crate::documents::apply_to_stopped;
use crate::failure::Failure;
use crate::vms::clone::delete_unused;

const DIRECTORY: &str = "verifications";
const STOP_LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// Begins the names of the files that this process writes.
static PROCESS: LazyLock<String> = LazyLock::new(|| Uuid::new_v4().to_string());

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Temporary {
    /// Random, and part of each image's name.
    pub(super) name: Name,
    pub(super) id: Uuid,
    pub(super) images: Vec<String>,
}

fn directory(handles: &Restores) -> PathBuf {
    handles.backups.store.cluster().data_dir().join(DIRECTORY)
}

impl Temporary {
    fn path(&self, handles: &Restores) -> PathBuf {
        directory(handles).join(format!("{}.{}", *PROCESS, self.name))
    }

    pub(super) async fn record(&self, handles: &Restores) -> Result<(), Failure> {
        let (directory, path) = (directory(handles), self.path(handles));
        let text = serde_json::to_vec(self).map_err(Failure::internal)?;
        let write = move || -> io::Result<()> {
            fs::create_dir_all(&directory)?;
            let mut file = File::create(path)?;
            file.write_all(&text)?;
            file.sync_all()?;
            File::open(directory)?.sync_all()
        };
        Ok(spawn_blocking(write).await??)
    }

    /// Stops and deletes the VM and its images, as far as they exist.
    pub(super) async fn remove(&self, handles: &Restores) -> Result<(), Failure> {
        self.delete_vm(handles).await?;
        let store = &handles.backups.store;
        let pools = store.open_pools(Consistency::Stale).await?;
        for image in &self.images {
            if let Err(failure) = delete_unused(store, &pools, image).await
                && ![Reason::ImageNotFound, Reason::PoolNotFound].contains(&failure.reason())
            {
                return Err(failure);
            }
        }
        drop(tokio::fs::remove_file(self.path(handles)).await);
        Ok(())
    }

    /// Retries for an hour. After that, the agent's next start tries again. True if it succeeded.
    pub(super) async fn keep_removing(self, handles: Restores) -> bool {
        for attempt in 0..360 {
            match self.remove(&handles).await {
                Ok(()) => return true,
                Err(failure) if attempt == 0 => {
                    tracing::warn!(vm = %self.name, "cannot remove a verification yet: {failure}");
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
        false
    }

    async fn delete_vm(&self, handles: &Restores) -> Result<(), Failure> {
        let (backups, vm, until) = (&handles.backups, &self.name, Instant::now() + STOP_LIMIT);
        let can_stop = |placement: &Placement| {
            !matches!(placement.phase, Phase::Stopping | Phase::Migrating { .. })
        };
        while let Some(placement) = backups.store.placement(vm).await? {
            let placement = placement.value;
            if placement.vm_id.0 != self.id {
                break;
            }
            if is_stopped(&placement) {
                let removal = FileChange::remove(keys::vm_document(vm));
                let caller = Caller::local("backup-verify");
                return apply_to_stopped(&backups.documents, &caller, removal, false).await;
            }
            if Instant::now() > until {
                let cause = format!("VM `{vm}` is still {}", placement.phase.word());
                return Err(Failure::new(Reason::WrongState, cause));
            }
            if can_stop(&placement) {
                // The owner's reconciler ends the process.
                let stop = |placement: &mut Placement| -> Result<(), String> {
                    if can_stop(placement) {
                        transition::begin_stop(placement);
                    }
                    Ok(())
                };
                backups.store.update_placement(vm, stop).await?;
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }
}

/// Removes the VMs of the verifications that an earlier agent did not finish, then ends.
pub(crate) async fn remove_interrupted(handles: Restores) {
    let directory = directory(&handles);
    let list = move || -> Vec<PathBuf> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let old = entries.filter(|it| !it.file_name().to_string_lossy().starts_with(&*PROCESS));
        old.map(|entry| entry.path()).collect()
    };
    for path in spawn_blocking(list).await.unwrap_or_default() {
        let Ok(text) = tokio::fs::read(&path).await else { continue };
        // A file that was cut short was written before anything else.
        let is_removed = match serde_json::from_slice::<Temporary>(&text) {
            Ok(temporary) => temporary.keep_removing(handles.clone()).await,
            Err(_) => true,
        };
        if is_removed {
            drop(tokio::fs::remove_file(path).await);
        }
    }
}
