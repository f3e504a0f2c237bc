//! Control loops on nodes that run VMs: mounting pools, and recalling NFS delegations.

pub mod delegations;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Consistency;
use futures::StreamExt as _;
use proto::documents::StorageDocument;
use proto::{Revision, keys};

use crate::config::Config;
use crate::host::systemd;
use crate::node::Node;
use crate::storage::mounted::{Mounts, Share, Wanted};
use crate::store::lenient;

const POLL_EVERY: Duration = Duration::from_secs(1);
const MOUNT_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the cluster's `nfs`, `smb` and `cephfs` pools mounted, for the agent's life. Needs no quorum.
pub async fn keep_mounted(node: Arc<Node>) {
    let mounts = Mounts::adopt(node.cluster().clone(), &node.config.run_dir);
    loop {
        let read = node.cluster().get(keys::STORAGE_DOCUMENT, Consistency::Stale).await;
        let Ok((file, revision)) = read else {
            tokio::time::sleep(POLL_EVERY).await;
            continue;
        };
        let text = file.map(|file| String::from_utf8_lossy(&file.value).into_owned());
        let read = lenient::by_entry::<StorageDocument>(&text.unwrap_or_default());
        // Any present mount may be that of an unreadable pool.
        let mut shares = if read.skipped.is_empty() { Wanted::new() } else { mounts.present() };
        shares.extend(wanted(&read.value, &node.config));
        let keep = async {
            loop {
                mounts.reconcile(&shares, Instant::now());
                tokio::time::sleep(POLL_EVERY).await;
            }
        };
        tokio::select! {
            () = keep => {}
            () = changed(&node, revision) => {}
        }
    }
}

/// Has systemd mount unreachable pools again, for the agent's life: it tries an fstab entry once, and
/// the server may boot later than the node.
pub async fn retry_failed_mounts(node: Arc<Node>) {
    while systemd::is_running() {
        tokio::time::sleep(MOUNT_RETRY_INTERVAL).await;
        let health = node.health.look();
        if health.pools_lost.is_empty() {
            continue;
        }
        let Ok(pools) = node.store.pools(Consistency::Stale).await else { continue };
        let lost = pools.into_iter().filter(|pool| health.pools_lost.contains(&pool.name));
        let paths: Vec<String> = lost.map(|pool| pool.path).collect();
        systemd::start_failed_mounts(&paths).await;
    }
}

/// Returns when the storage document may differ from what it was at `revision`.
pub(super) async fn changed(node: &Node, revision: Revision) {
    if let Ok(mut watch) = node.cluster().watch(keys::STORAGE_DOCUMENT, Revision(revision.0 + 1))
        && let Some(Ok(_)) = watch.next().await
    {
        return;
    }
    tokio::time::sleep(POLL_EVERY).await;
}

fn wanted(document: &StorageDocument, config: &Config) -> Wanted {
    let shares = document.pools.values().filter_map(|pool| {
        let (share, path) = (Share::of(pool)?, PathBuf::from(&pool.path));
        let checked = check_mount_point(&path, config);
        checked.inspect_err(|reason| tracing::warn!("{share} is not mounted: {reason}")).ok()?;
        Some((path, share))
    });
    shares.collect()
}

/// Refuses a mount point in the agent's own directories: deleting those would delete the share's files.
pub fn check_mount_point(path: &Path, config: &Config) -> Result<(), String> {
    match [&config.data_dir, &config.run_dir].into_iter().find(|own| path.starts_with(own)) {
        None => Ok(()),
        Some(own) => Err(format!(
            "the mount point {} is inside {}, which is deleted when a node is reset: choose another path",
            path.display(),
            own.display()
        )),
    }
}
