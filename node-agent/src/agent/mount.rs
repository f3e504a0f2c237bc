//! The mounted tree of this node: mounted as long as the agent is a member, tried again where it
//! cannot be. The agent works without it, and never looks into it: it would wait for itself.

use std::sync::Arc;
use std::time::Duration;

use cluster::tree::{Mount, MountError, TreeConfig};
use cluster::{Cluster, FileWriter};

use crate::config::Tree;
use crate::host::telemetry::LastFailure;

/// Before the next attempt.
const PAUSE: Duration = Duration::from_secs(30);

/// Keeps the tree mounted until it is dropped.
pub async fn run(config: Tree, cluster: Cluster, writer: Arc<dyn FileWriter>) {
    let Some(path) = config.path() else { return };
    let config = TreeConfig { mount: path.to_owned() };
    let mut failure = LastFailure::default();
    loop {
        match Mount::start(cluster.clone(), writer.clone(), config.clone()).await {
            Ok(mount) => {
                failure.end();
                mount.ended().await;
                tracing::warn!(path = %path.display(), "the configuration file system was unmounted");
            }
            Err(error @ MountError::NotRoot) => {
                tracing::warn!("the configuration file system is not mounted: {error}");
                return;
            }
            Err(error) if failure.note(&error) => {
                tracing::warn!(
                    "the configuration file system is not mounted: {error}; retrying periodically"
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
}
