//! The only member of a cluster joins another one.
//!
//! It is let in while it still is what it was: what is refused is refused before anything is given
//! up. The new member's files are made beside the old one's, the identity last: from then on the
//! data folder is opened as the new member's, whatever comes between, and the old files are kept
//! (`swap`).

use std::path::{Path, PathBuf};

use proto_internal::v1;
use proto_types::NodeId;

use crate::cluster::Cluster;
use crate::config::ClusterConfig;
use crate::error::{JoinError, OpenError};
use crate::identity::Identity;
use crate::open::swap::JOINING;
use crate::open::{Opened, open};

impl Cluster {
    /// Has this node, the only member of its cluster, join another one with what it `brings`. It is
    /// a member there once its data folder is opened again: shut this one down. Gives the other
    /// cluster's id, and this node's in it.
    ///
    /// # Errors
    /// [`JoinError`]: this member goes on.
    pub async fn join_another(
        &self,
        token: &str,
        node_name: &str,
        brings: v1::Brought,
    ) -> Result<(String, NodeId), JoinError> {
        let own = self.node().config();
        let unusable = |path: PathBuf, detail: &str| {
            JoinError::Open(OpenError::Unusable { path, detail: detail.to_owned() })
        };
        let kept = JOINING.kept(&own.data_dir, self.cluster_id());
        if kept.exists() {
            return Err(unusable(kept, "already exists: move it elsewhere"));
        }
        let made = JOINING.made(&own.data_dir);
        let config = ClusterConfig { data_dir: made.clone(), ..own.clone() };
        let cluster = match open(config).await? {
            Opened::Fresh(fresh) => fresh.join_with(token, node_name, Some(brings)).await?,
            Opened::Member(cluster) => {
                cluster.shutdown().await;
                let detail = "this node has already joined another cluster; restart its agent";
                return Err(unusable(made, detail));
            }
        };
        let joined = (cluster.cluster_id().to_owned(), cluster.node_id());
        cluster.shutdown().await;
        Ok(joined)
    }
}

/// Where a node has joined another cluster, puts the new member's files in the place of the old
/// one's. For whoever holds the data folder's lock.
pub(crate) fn arrive(folder: &Path) -> Result<(), OpenError> {
    if !JOINING.is_made(folder) {
        return Ok(());
    }
    let exchanged = match Identity::load(folder)? {
        Some(old) => JOINING.swap(folder, &JOINING.kept(folder, &old.record.cluster_id)),
        None => JOINING.finish(folder).map(drop),
    };
    exchanged.map_err(|source| OpenError::Io { path: JOINING.made(folder), source })
}
