//! Checks the export of a new `nfs` pool and writes its marker, before the pool is committed.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::fchown;
use std::path::Path;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use proto_types::documents::NfsShare;
use proto_types::record::PoolRecord;
use vm_process::jail::NFS_DISK_GROUP;

use super::{command, mount_options};
use crate::{Pool, StorageError};

/// For all of it. A server in its grace period accepts the mount, and then delays every open.
const LIMIT: Duration = command::LIMIT.saturating_add(Duration::from_secs(8));

/// Prepares the export for a new pool. The mount for this is private to one thread and ends with it,
/// so a refused pool or a killed agent leaves none behind.
///
/// # Errors
/// [`StorageError::Io`] with the cause, or [`StorageError::OtherPool`].
pub async fn create_pool(record: PoolRecord, share: NfsShare) -> Result<(), StorageError> {
    let pool = record.name.clone();
    let (sender, result) = tokio::sync::oneshot::channel();
    let late = format!(
        "{share} does not answer: if its server has just restarted, try again in two minutes"
    );
    let thread = std::thread::Builder::new().name("nfs-create".to_owned());
    let reason = match thread.spawn(move || drop(sender.send(prepare(&record, &share)))) {
        Err(error) => format!("cannot start a thread to mount it: {error}"),
        Ok(_) => match tokio::time::timeout(LIMIT, result).await {
            Ok(Ok(result)) => return result,
            Ok(Err(_)) | Err(_) => late,
        },
    };
    Err(StorageError::unavailable(pool, reason))
}

fn prepare(record: &PoolRecord, share: &NfsShare) -> Result<(), StorageError> {
    let path = Path::new(&record.path);
    let unavailable = |reason| StorageError::unavailable(record.name.clone(), reason);
    enter_private_namespace(path).map_err(|error| {
        unavailable(format!("cannot mount {share}: {error}: the agent must run as root"))
    })?;
    command::mount(share, path).map_err(unavailable)?;
    try_as_root(path).map_err(|error| unavailable(explain(&error, share)))?;
    Pool::initialise(record).map(drop)
}

/// Gives this thread a mount namespace of its own, without an earlier NFS mount at `path`.
fn enter_private_namespace(path: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)?;
    if mount_options(path).is_some() {
        umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
    }
    Ok(())
}

/// Creates a file and changes its group, which a squashed root cannot do even in a directory open to all.
fn try_as_root(directory: &Path) -> io::Result<()> {
    let path = directory.join(format!(".check-{}", uuid::Uuid::new_v4()));
    let file = File::options().write(true).create_new(true).open(&path)?;
    let changed = fchown(&file, None, Some(NFS_DISK_GROUP));
    drop(file);
    fs::remove_file(&path)?;
    match changed {
        // A server that maps ids to names may not know the group. Only discard depends on it.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        changed => changed,
    }
}

fn explain(error: &io::Error, share: &NfsShare) -> String {
    match error.kind() {
        ErrorKind::PermissionDenied => {
            format!("the server squashes root on {share}: export it with `no_root_squash`")
        }
        ErrorKind::ReadOnlyFilesystem => format!("{share} is read-only: export it with `rw`"),
        _ => format!("cannot create a file on {share}: {error}"),
    }
}
