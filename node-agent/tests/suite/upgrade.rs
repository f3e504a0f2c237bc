//! Feature levels with whole agents: the gate on documents, `cluster upgrade status` and `finish`.

use std::path::Path;
use std::time::Instant;

use cluster::{ClusterConfig, Consistency, Opened, Txn};
use node_agent::config::{Config, WebListen};
use proto::record::NodeRecord;
use proto::v1::config_client::ConfigClient;
use proto::v1::storage_client::StorageClient;
use proto::v1::upgrades_client::UpgradesClient;
use proto::v1::web_client::WebClient;
use proto::{Level, Reason, keys, v1};
use tonic::Status;

use crate::common::LIMIT;
use crate::ports::free_port;
use crate::rig::{Rig, config};

/// The first node of a cluster at level 0.
async fn first_at_level_0(directory: &Path) -> Rig {
    #[expect(deprecated, reason = "ring is the only provider: see deny.toml")]
    drop(rustls::crypto::ring::default_provider().install_default());
    let web_listen = Some(WebListen::At(([127, 0, 0, 1], free_port()).into()));
    let config = Config { web_listen, ..config(directory) };
    let (api, enrol) = (config.listen.to_string(), config.enrol_listen.to_string());
    let settings = ClusterConfig::new(config.data_dir.clone(), api, enrol);
    {
        let Opened::Fresh(fresh) = cluster::open(settings).await.unwrap() else {
            panic!("the data directory is not empty")
        };
        fresh.init_at("test", "n1", Level::FIRST_RELEASE).await.unwrap().shutdown().await;
    }
    let rig = Rig::with(config).await;
    rig.online(1).await;
    rig
}

async fn status(rig: &Rig) -> v1::UpgradeStatus {
    let mut client = UpgradesClient::new(rig.channel.clone());
    client.status(v1::UpgradeStatusRequest {}).await.unwrap().into_inner()
}

/// The level before and after.
async fn finish(rig: &Rig) -> Result<(u32, u32), Status> {
    let mut client = UpgradesClient::new(rig.channel.clone());
    let finished = client.finish(v1::FinishUpgradeRequest {}).await?.into_inner();
    Ok((finished.previous_level, finished.level))
}

/// Validates a `storage.toml` with an NFS pool, without mounting or committing it.
async fn nfs_refusals(rig: &Rig, path: &Path) -> Vec<v1::Refusal> {
    let text = format!(
        "[pools.nas]\nkind = \"nfs\"\npath = {path:?}\nserver = \"nas.invalid\"\nexport = \"/vms\"\n"
    );
    let change = v1::FileChange {
        path: keys::STORAGE_DOCUMENT.to_owned(),
        content: Some(text.into_bytes()),
        expected_revision: None,
    };
    let request = v1::CommitRequest { changes: vec![change], dry_run: true, pending: false };
    ConfigClient::new(rig.channel.clone()).commit(request).await.unwrap().into_inner().refusals
}

/// Rewrites a node's record as the first release does.
async fn drop_max_level(rig: &Rig, name: &str) {
    let node = rig.agent.node().unwrap();
    let key = keys::node(node.find(name).unwrap());
    let record = node.store.record::<NodeRecord>(&key, Consistency::Linearizable).await.unwrap();
    let old = NodeRecord { max_level: Level::FIRST_RELEASE, ..record.unwrap().value };
    let txn = Txn::new().put(key, serde_json::to_vec(&old).unwrap());
    assert!(node.cluster().txn(txn).await.unwrap().committed());
}

async fn await_published(rig: &Rig, name: &str) {
    let node = rig.agent.node().unwrap();
    let (key, begin) = (keys::node(node.find(name).unwrap()), Instant::now());
    loop {
        let record = node.store.record::<NodeRecord>(&key, Consistency::Linearizable).await;
        if record.ok().flatten().is_some_and(|record| record.value.max_level == Level::MAX) {
            return;
        }
        assert!(begin.elapsed() < LIMIT, "{name} did not publish its level");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_nothing_to_finish() {
    let directory = tempfile::tempdir().unwrap();
    let rig = Rig::new(directory.path()).await;
    rig.init("n1").await;
    let shown = status(&rig).await;
    assert_eq!((shown.level, shown.max_level), (Level::MAX.0, Level::MAX.0));
    assert!(shown.next_step.starts_with("none"), "{shown:?}");
    assert_eq!(finish(&rig).await.unwrap(), (Level::MAX.0, Level::MAX.0));
    rig.agent.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_https_port_opens_when_the_upgrade_is_finished() {
    let directory = tempfile::tempdir().unwrap();
    let rig = first_at_level_0(directory.path()).await;
    await_published(&rig, "n1").await;
    let Some(WebListen::At(address)) = rig.agent.node().unwrap().config.web_listen else {
        panic!("the rig sets no address")
    };
    let mut client = WebClient::new(rig.channel.clone());
    let shown = client.show(v1::ShowWebListenerRequest {}).await.unwrap().into_inner();
    assert!(shown.problems.concat().contains("upgrade finish"), "{shown:?}");
    assert!(tokio::net::TcpStream::connect(address).await.is_err());

    finish(&rig).await.unwrap();
    let begin = Instant::now();
    while tokio::net::TcpStream::connect(address).await.is_err() {
        assert!(begin.elapsed() < LIMIT, "the port did not open");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    rig.agent.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_nfs_pool_is_refused_until_the_upgrade_is_finished() {
    let directory = tempfile::tempdir().unwrap();
    let rig = first_at_level_0(directory.path()).await;
    await_published(&rig, "n1").await;
    let mount_point = directory.path().join("nas");

    let pool = v1::Pool {
        name: "nas".into(),
        kind: "nfs".into(),
        path: mount_point.display().to_string(),
        server: "nas.invalid".into(),
        export: "/vms".into(),
        ..v1::Pool::default()
    };
    let request = v1::CreatePoolRequest { pool: Some(pool), create_folder: true };
    let refused = StorageClient::new(rig.channel.clone()).create_pool(request).await.unwrap_err();
    assert_eq!(Reason::of(&refused), Reason::FeatureLevelTooLow, "{refused}");
    let remedy = "all nodes are upgraded, so run `clusterctl cluster upgrade finish`";
    assert!(refused.message().ends_with(remedy), "{refused}");
    assert!(!mount_point.exists());
    let refusals = nfs_refusals(&rig, &mount_point).await;
    assert_eq!((refusals[0].reason_code.as_str(), refusals[0].line), ("feature-level-too-low", 2));
    rig.pool("shared", "shared-dir", &directory.path().join("shared")).await;

    // As when an older node drains this one. `finish` waits until the level is published again.
    drop_max_level(&rig, "n1").await;
    assert_eq!(finish(&rig).await.unwrap(), (0, Level::MAX.0));
    assert_eq!(finish(&rig).await.unwrap(), (Level::MAX.0, Level::MAX.0));
    assert_eq!(nfs_refusals(&rig, &mount_point).await, []);
    rig.agent.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_vms_get_numeric_ids_when_the_upgrade_is_finished() {
    let directory = tempfile::tempdir().unwrap();
    let rig = first_at_level_0(directory.path()).await;
    await_published(&rig, "n1").await;
    rig.pool("shared", "shared-dir", &directory.path().join("shared")).await;
    rig.image("shared", "vmlinuz", "kernel", b"\x7fELF".to_vec()).await;
    for name in ["web", "db"] {
        let text = format!("name = '{name}'\nmemory = '64MiB'\nboot.kernel = 'shared/vmlinuz'\n");
        rig.create(&text).await.unwrap();
        assert_eq!(rig.vm(name).await.vmid, None);
    }
    finish(&rig).await.unwrap();
    let begin = Instant::now();
    while rig.vm("web").await.vmid.is_none() {
        assert!(begin.elapsed() < LIMIT, "the VM got no ID");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    assert_eq!([rig.vm("100").await.name, rig.vm("101").await.name], ["db", "web"]);
    rig.agent.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn finish_needs_every_member_online_and_upgraded() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let n1 = first_at_level_0(directories[0].path()).await;
    let n2 = Rig::new(directories[1].path()).await;
    n2.join(&n1, "n2").await;
    let mut witness = config(directories[2].path());
    witness.node.witness = true;
    let n3 = Rig::with(witness.clone()).await;
    n3.join(&n1, "n3").await;
    for name in ["n1", "n2", "n3"] {
        await_published(&n2, name).await;
    }
    let shown = status(&n2).await;
    assert_eq!((shown.level, shown.nodes.len()), (0, 3));
    assert_eq!(shown.next_step, "run `clusterctl cluster upgrade finish`");
    assert!(shown.nodes.iter().all(|node| node.version == env!("CARGO_PKG_VERSION")), "{shown:?}");

    // Its record says that it is upgraded, but it may have been rolled back since.
    n3.agent.end().await;
    drop(n3);
    // A leader that ends hands over first.
    await_published(&n2, "n3").await;
    let offline = finish(&n2).await.unwrap_err();
    assert_eq!(Reason::of(&offline), Reason::NodeUnreachable, "{offline}");
    assert!(offline.message().contains("node n3"), "{offline}");

    drop_max_level(&n2, "n3").await;
    let too_old = finish(&n2).await.unwrap_err();
    assert_eq!(Reason::of(&too_old), Reason::NodeTooOld, "{too_old}");
    let shown = status(&n2).await;
    let last = &shown.nodes[2];
    assert_eq!((shown.level, last.name.as_str(), last.max_level, last.online), (0, "n3", 0, false));
    let refusals = nfs_refusals(&n2, &directories[1].path().join("nas")).await;
    assert!(refusals[0].reason.contains("upgrade node n3, then run"), "{refusals:?}");

    let n3 = Rig::with(witness).await;
    await_published(&n2, "n3").await;
    assert_eq!(finish(&n2).await.unwrap(), (0, Level::MAX.0));
    for rig in [&n1, &n2] {
        assert_eq!(status(rig).await.level, Level::MAX.0);
    }
    for rig in [n3, n2, n1] {
        rig.agent.end().await;
    }
}
