//! The last topology, in the data directory. After a power cut the store cannot be read until the node
//! has reached a leader, which may take a detour.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use cluster::Cluster;
use tokio::task::spawn_blocking;

use super::topology::Topology;

const FILE: &str = "links.json";

#[derive(Debug)]
pub(super) struct Saved {
    directory: PathBuf,
    cluster_id: String,
    pub(super) topology: Option<Topology>,
    is_written: bool,
}

impl Saved {
    /// Ignores a file that is damaged, or from an earlier membership.
    pub(super) async fn load(cluster: &Cluster) -> Self {
        let directory = cluster.data_dir().to_owned();
        let cluster_id = cluster.cluster_id().to_owned();
        let bytes = tokio::fs::read(directory.join(FILE)).await.unwrap_or_default();
        let found = serde_json::from_slice::<(String, Topology)>(&bytes).ok();
        let found = found.filter(|(id, it)| *id == cluster_id && it.own.id == cluster.node_id());
        Self { directory, cluster_id, topology: found.map(|(_, it)| it), is_written: true }
    }

    /// The next call repeats a write that has failed.
    pub(super) async fn set(&mut self, topology: Option<Topology>) {
        if self.is_written && self.topology == topology {
            return;
        }
        let content = topology.clone().map(|it| (self.cluster_id.clone(), it));
        let directory = self.directory.clone();
        let written = spawn_blocking(move || write(&directory, content)).await;
        let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
        if let (Err(error), true) = (&written, self.is_written) {
            tracing::warn!("cannot write {}: {error}", self.directory.join(FILE).display());
        }
        (self.topology, self.is_written) = (topology, written.is_ok());
    }
}

fn write(directory: &Path, content: Option<(String, Topology)>) -> io::Result<()> {
    let path = directory.join(FILE);
    if let Some(content) = content {
        let draft = path.with_extension("new");
        let mut file = File::create(&draft)?;
        file.write_all(&serde_json::to_vec(&content)?)?;
        file.sync_all()?;
        fs::rename(draft, path)?;
    } else if path.exists() {
        fs::remove_file(path)?;
    }
    File::open(directory)?.sync_all()
}
