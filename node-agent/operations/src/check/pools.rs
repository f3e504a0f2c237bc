//! Checks that each pool responds, takes writes and locks, and is mounted with safe options.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use ha_manager::isolation::Storage;
use proto::Name;
use proto::documents::{PoolSpec, StorageDocument};
use proto::record::PoolRecord;
use tokio::sync::oneshot;

use super::mounts::Mount;
use super::{Finding, block_pools, zfs};
use crate::reconcile::isolation::storage_of;
use crate::storage::mounted::unsafe_option;
use crate::storage::{LocalPools, Pool};

const PROBE_LIMIT: Duration = Duration::from_secs(10);
/// File systems that only one machine can have mounted.
const LOCAL_TYPES: [&str; 7] = ["ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "tmpfs"];

/// Paths whose probe has timed out and still hangs. They are not probed again, so that repeated checks
/// do not pile up threads.
static HANGING: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

#[derive(Debug)]
pub(super) struct Checked {
    pub(super) name: Name,
    /// Set for a shared pool on NFS.
    pub(super) nfs_version: Option<String>,
    /// What becomes of a pending write; `None` if the pool does not respond.
    pub(super) storage: Option<Storage>,
    pub(super) findings: Vec<Finding>,
}

pub(super) async fn check(
    document: StorageDocument,
    data_dir: &Path,
    has_peers: bool,
) -> Vec<Checked> {
    let pools = document.records().into_iter().zip(document.pools.into_values());
    let checks = pools.map(|(pool, spec)| async move {
        match spec.kind.capabilities().block {
            true => check_block(pool, spec).await,
            false => check_one(pool, LocalPools::of(data_dir), has_peers).await,
        }
    });
    join_all(checks).await
}

/// The packages and modules, then the driver's state and the pool's directory.
async fn check_block(pool: PoolRecord, spec: PoolSpec) -> Checked {
    let record = pool.clone();
    let probe = move || {
        let mut findings = block_pools::missing(&spec);
        findings.extend(zfs::missing(&spec));
        if findings.is_empty() {
            findings.push(block_directory(&record));
            findings.extend(block_pools::file_system_warning(&spec));
            findings.extend(zfs::warnings(&spec));
        }
        Ok(findings)
    };
    let findings = within(PROBE_LIMIT, &pool.path, probe).await.unwrap_or_else(|it| vec![it]);
    let storage = Some(storage_of(pool.kind, Path::new(&pool.path)));
    Checked { name: pool.name, nfs_version: None, storage, findings }
}

fn block_directory(pool: &PoolRecord) -> Finding {
    if let Err(error) = Pool::probe(pool) {
        let remedy = "fix the cause; the agent tries again every few seconds";
        return Finding::failed(error.to_string(), remedy);
    }
    let directory = match probe(pool) {
        Ok(directory) => directory,
        Err(finding) => return finding,
    };
    match Mount::of(&directory).map(|mount| mount.fs_type) {
        Some(fs_type)
            if ["tmpfs", "ramfs", "nfs", "nfs4", "cifs", "ceph"].contains(&fs_type.as_str()) =>
        {
            Finding::failed(
                format!("{} is on {fs_type}, not on a disk of this node", pool.path),
                "mount a local file system there",
            )
        }
        _ => Finding::ok(format!(
            "the {} driver is active, and {} is writable",
            pool.kind.word(),
            pool.path
        )),
    }
}

async fn check_one(pool: PoolRecord, local: LocalPools, has_peers: bool) -> Checked {
    let shared = pool.kind.capabilities().shared;
    let record = pool.clone();
    let mounted = move || {
        let remedy = "mount the pool's file system";
        local.check(&record).map_err(|error| Finding::failed(error.to_string(), remedy))?;
        probe(&record)
    };
    let probed = within(PROBE_LIMIT, &pool.path, mounted).await;
    let path = probed.as_deref().unwrap_or(Path::new(&pool.path));
    let mount = Mount::of(path);
    let nfs_version = mount.as_ref().and_then(Mount::nfs_version).map(str::to_owned);
    let file_system = match (&nfs_version, &mount) {
        (Some(version), _) => format!("NFS {version}"),
        (None, Some(mount)) => mount.fs_type.clone(),
        (None, None) => "an unknown file system".to_owned(),
    };
    let is_local = mount.as_ref().is_some_and(|it| LOCAL_TYPES.contains(&it.fs_type.as_str()));
    let mut findings = vec![match &probed {
        Err(finding) => finding.clone(),
        Ok(_) if shared && has_peers && is_local => Finding::warning(
            format!("{} is shared, but on {file_system}, a local file system", pool.path),
            "mount the share there, unless this node exports the directory to the others",
        ),
        Ok(_) => Finding::ok(format!("{} on {file_system} is writable", pool.path)),
    }];
    findings.extend(mount.iter().flat_map(unsafe_options));
    let (kind, directory) = (pool.kind, path.to_owned());
    let classify = move || Ok(storage_of(kind, &directory));
    let storage = within(PROBE_LIMIT, &pool.path, classify).await.ok().filter(|_| probed.is_ok());
    Checked { name: pool.name, nfs_version: nfs_version.filter(|_| shared), storage, findings }
}

/// Runs `probe` on a thread of its own, which a dead server can block for ever.
async fn within<T: Send + 'static>(
    limit: Duration,
    path: &str,
    probe: impl FnOnce() -> Result<T, Finding> + Send + 'static,
) -> Result<T, Finding> {
    let hanging = || HANGING.lock().unwrap_or_else(PoisonError::into_inner);
    let no_response = || {
        Finding::failed(
            format!("{path} does not respond within {} s", limit.as_secs()),
            "check the storage server and the network to it",
        )
    };
    if hanging().contains(path) {
        return Err(no_response());
    }
    let (sender, mut receiver) = oneshot::channel();
    let key = path.to_owned();
    let thread = std::thread::Builder::new().name("pool-check".to_owned()).spawn(move || {
        drop(sender.send(probe()));
        hanging().remove(&key);
    });
    thread
        .map_err(|error| Finding::failed(format!("cannot probe {path}: {error}"), "try again"))?;
    if let Ok(result) = tokio::time::timeout(limit, &mut receiver).await {
        return result.unwrap_or_else(|_| Err(no_response()));
    }
    // Under the lock: either the thread has sent its result, or it has yet to remove the entry.
    let mut hanging = hanging();
    receiver.try_recv().unwrap_or_else(|_| {
        hanging.insert(path.to_owned());
        Err(no_response())
    })
}

/// Writes, syncs and locks a temporary file. Returns the pool's path without symbolic links.
fn probe(pool: &PoolRecord) -> Result<PathBuf, Finding> {
    let remedy =
        "mount the pool read-write, with free space; an NFS export needs `rw,no_root_squash`";
    Pool::probe(pool).map_err(|error| Finding::failed(error.to_string(), remedy))?;
    let unwritable =
        |error| Finding::failed(format!("cannot write to {}: {error}", pool.path), remedy);
    let directory = Path::new(&pool.path).canonicalize().map_err(unwritable)?;
    let path = directory.join(format!(".holdfast-check-{}", uuid::Uuid::new_v4()));
    let mut file = File::create_new(&path).map_err(unwritable)?;
    let written = file.write_all(&[0; 4096]).and_then(|()| file.sync_all());
    let locked = file.try_lock();
    drop(file);
    let removed = std::fs::remove_file(&path);
    written.and(removed).map_err(unwritable)?;
    locked.map_err(|error| {
        Finding::failed(
            format!("cannot lock a file in {}: {}", pool.path, std::io::Error::from(error)),
            "use a file system with locks; NFS 3 needs rpc.statd here and lockd on the server",
        )
    })?;
    Ok(directory)
}

fn unsafe_options(mount: &Mount) -> Vec<Finding> {
    let findings = mount.options.iter().filter_map(|option| {
        let (risk, instead) = unsafe_option(&mount.fs_type, option)?;
        Some(Finding::failed(
            format!("mounted with `{option}`: {risk}"),
            format!("mount {} with {instead}", mount.point.display()),
        ))
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_mounts_and_local_locks_fail() {
        let found = |fs_type: &str, options: &str| {
            let line = format!("31 30 0:31 / /p rw - {fs_type} nas:/vms rw,vers=3,{options}");
            let findings = unsafe_options(&Mount::find(&line, Path::new("/p")).unwrap());
            let option = |it: &Finding| it.found.split('`').nth(1).unwrap().to_owned();
            findings.iter().map(option).collect::<Vec<_>>()
        };
        assert_eq!(found("nfs", "hard,softreval,local_lock=none"), [""; 0]);
        assert_eq!(
            found("nfs", "soft,nolock,local_lock=all"),
            ["soft", "nolock", "local_lock=all"]
        );
        assert_eq!(found("cifs", "cache=loose,soft,nobrl"), ["cache=loose", "soft", "nobrl"]);
        assert_eq!(found("cifs", "cache=strict,hard"), [""; 0]);
        assert_eq!(found("ext4", "soft"), [""; 0]);
    }

    #[tokio::test]
    async fn a_hanging_pool_fails_and_gets_no_second_thread() {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let hangs = within(Duration::from_millis(20), "/hangs", move || Ok(released.recv()));
        assert!(hangs.await.unwrap_err().found.contains("does not respond"));
        assert!(within(PROBE_LIMIT, "/hangs", || Ok(())).await.is_err());
        drop(release);
        let recovers = async {
            while within(PROBE_LIMIT, "/hangs", || Ok(())).await.is_err() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(PROBE_LIMIT, recovers).await.unwrap();
    }
}
