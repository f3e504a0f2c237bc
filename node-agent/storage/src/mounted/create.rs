//! Checks the share of a new mounted pool and writes its marker, before the pool is committed.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use proto_internal::Reason;
use proto_types::record::PoolRecord;
use vm_process::jail::NFS_DISK_GROUP;
use zeroize::Zeroizing;

use super::{Share, mount_at, nfs};
use crate::{Pool, StorageError};

/// For all of it. A server in its grace period accepts the mount, and then delays every open.
const LIMIT: Duration = nfs::LIMIT.saturating_add(Duration::from_secs(8));

/// Prepares the share for a new pool. The mount for this is private to one thread and ends with it,
/// so a refused pool or a killed agent leaves none behind. `secret` is empty if the share names none.
///
/// # Errors
/// [`StorageError::Io`] with the cause, or [`StorageError::OtherPool`].
pub async fn create_pool(
    record: PoolRecord,
    share: Share,
    secret: Zeroizing<Vec<u8>>,
) -> Result<(), StorageError> {
    let refused = |message: String| StorageError::refused(Reason::BadCredentials, message);
    share.check_secret(&secret).map_err(refused)?;
    let pool = record.name.clone();
    let (sender, result) = tokio::sync::oneshot::channel();
    let late = format!(
        "{share} does not answer: if its server has just restarted, try again in two minutes"
    );
    let thread = std::thread::Builder::new().name("pool-create".to_owned());
    let reason = match thread.spawn(move || drop(sender.send(prepare(&record, &share, &secret)))) {
        Err(error) => format!("cannot start a thread to mount it: {error}"),
        Ok(_) => match tokio::time::timeout(LIMIT, result).await {
            Ok(Ok(result)) => return result,
            Ok(Err(_)) | Err(_) => late,
        },
    };
    Err(StorageError::unavailable(pool, reason))
}

fn prepare(record: &PoolRecord, share: &Share, secret: &[u8]) -> Result<(), StorageError> {
    let path = Path::new(&record.path);
    let unavailable = |reason| StorageError::unavailable(record.name.clone(), reason);
    enter_private_namespace(path).map_err(|error| {
        unavailable(format!("cannot mount {share}: {error}: the agent must run as root"))
    })?;
    share.mount(secret, path).map_err(unavailable)?;
    let tried = match share {
        Share::Nfs(_) => try_as_root(path),
        Share::Smb(_) | Share::Cephfs(_) => try_publishing(path),
    };
    tried.map_err(|error| unavailable(explain(&error, share)))?;
    Pool::initialise(record).map(drop)
}

/// Gives this thread a mount namespace of its own, without an earlier network mount at `path`.
fn enter_private_namespace(path: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)?;
    if mount_at(path).is_some() {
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

/// Writes a file and links it to a second name, as an import does. On SMB only a link can take a name
/// without replacing a file that another node has just made.
fn try_publishing(directory: &Path) -> io::Result<()> {
    let path = directory.join(format!(".check-{}", uuid::Uuid::new_v4()));
    let link = path.with_extension("link");
    let mut file = File::create_new(&path)?;
    let tried = file.write_all(b"check").and_then(|()| file.sync_all()).and_then(|()| {
        let linked = fs::hard_link(&path, &link).and_then(|()| fs::metadata(&link));
        if linked.ok().map(|link| link.ino()) == Some(file.metadata()?.ino()) {
            return Ok(());
        }
        Err(io::Error::other(
            "it has no hard links or no stable file IDs: share a file system that has them",
        ))
    });
    drop(file);
    let _ = fs::remove_file(&link);
    tried.and(fs::remove_file(&path))
}

fn explain(error: &io::Error, share: &Share) -> String {
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
            if !matches!(share, Share::Nfs(_)) =>
        {
            format!("the pool's user cannot write to {share}: give it write access on the server")
        }
        ErrorKind::PermissionDenied => {
            format!("the server squashes root on {share}: export it with `no_root_squash`")
        }
        ErrorKind::ReadOnlyFilesystem => format!("{share} is read-only: export it with `rw`"),
        _ => format!("cannot create a file on {share}: {error}"),
    }
}
