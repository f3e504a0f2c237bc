//! A real store with one member, in a temporary directory. It opens no socket.

use cluster::{Cluster, ClusterConfig, Opened, Retention};
use tempfile::TempDir;

pub(crate) struct TestStore {
    pub(crate) cluster: Cluster,
    _directory: TempDir,
}

impl TestStore {
    pub(crate) async fn start(retention: Retention) -> Self {
        #[expect(deprecated, reason = "ring is the only provider: see deny.toml")]
        drop(rustls::crypto::ring::default_provider().install_default());
        let directory = tempfile::tempdir().unwrap();
        let (api, enrol) = ("127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned());
        let config = ClusterConfig::new(directory.path().join("data"), api, enrol);
        let opened = cluster::open(ClusterConfig { retention, ..config }).await.unwrap();
        let Opened::Fresh(fresh) = opened else { panic!("the directory is new") };
        let cluster = fresh.init("test", "n1").await.unwrap();
        Self { cluster, _directory: directory }
    }

    pub(crate) async fn stop(self) {
        self.cluster.shutdown().await;
    }
}
