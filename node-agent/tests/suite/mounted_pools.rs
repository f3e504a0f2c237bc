//! SMB and CephFS pools as far as they get without a server. The conformance suite has the rest.

use proto::v1::storage_client::StorageClient;
use proto::{Reason, v1};

use crate::rig::Rig;

/// The secret is checked before any name is resolved or any server is contacted.
#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_password_or_key_is_refused_unquoted_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let rig = Rig::new(directory.path()).await;
    rig.init("n1").await;
    rig.online(1).await;
    let mount_point = directory.path().join("nas");
    let common = v1::Pool {
        name: "nas".into(),
        path: mount_point.display().to_string(),
        user: "ann".into(),
        secret_value: b"hunter\0,soft".to_vec(),
        ..v1::Pool::default()
    };
    let (server, share) = ("nas.invalid".to_owned(), "VM disks".to_owned());
    let smb = v1::Pool { kind: "smb".into(), server, share, ..common.clone() };
    let cephfs = v1::Pool { kind: "cephfs".into(), monitors: vec!["mon.invalid".into()], ..common };

    let mut client = StorageClient::new(rig.channel.clone());
    for (pool, expected) in [(smb, "holds no SMB password"), (cephfs, "holds no Ceph key")] {
        let request = v1::CreatePoolRequest { pool: Some(pool), create_folder: false };
        let refused = client.create_pool(request).await.unwrap_err();
        assert_eq!(Reason::of(&refused), Reason::BadCredentials, "{refused}");
        let message = refused.message();
        assert!(message.contains(expected) && !message.contains("hunter"), "{message}");

        let (node, secret) = (rig.agent.node().unwrap(), "pool-nas".parse().unwrap());
        assert!(node.cluster().secret_revision(&secret).await.unwrap().is_none());
        let listed = client.list_pools(v1::ListPoolsRequest {}).await.unwrap().into_inner();
        assert!(listed.pools.iter().all(|pool| pool.name != "nas") && !mount_point.exists());
    }
    rig.agent.end().await;
}
