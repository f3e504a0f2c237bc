//! Two machines that claim to be one node: a disk was copied, and both are on.

use std::path::Path;
use std::time::{Duration, Instant};

use node_agent::config::Config;
use proto::NodeId;
use proto::v1::ha_client::HaClient;
use proto::v1::{HaStatusRequest, HeartbeatRequest};
use tonic::Code;

use crate::rig::{Rig, config};

const LEASE_MS: u32 = 3_000;

fn hasty(dir: &Path) -> Config {
    let mut config = config(dir);
    config.timing.lease_ms = LEASE_MS.into();
    config
}

fn leads(rig: &Rig) -> bool {
    rig.agent.node().is_some_and(|node| node.cluster().leadership().borrow().is_leader)
}

fn has_lease(rig: &Rig) -> bool {
    rig.agent.node().is_some_and(|node| node.lease.is_fresh())
}

async fn three(dirs: &[tempfile::TempDir]) -> Vec<Rig> {
    let mut rigs = vec![Rig::with(hasty(dirs[0].path())).await];
    rigs[0].init("n1").await;
    for (number, dir) in [(2, &dirs[1]), (3, &dirs[2])] {
        let rig = Rig::with(hasty(dir.path())).await;
        rig.join(&rigs[0], &format!("n{number}")).await;
        rigs.push(rig);
    }
    rigs[0].three_voters().await;
    rigs
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_is_not_the_holder_gets_no_lease_until_that_is_gone() {
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut rigs = three(&dirs).await;
    let leader = rigs.iter().find(|rig| leads(rig)).unwrap().agent.node().unwrap();
    let at = rigs.iter().position(|rig| !leads(rig)).unwrap();
    let id: NodeId = rigs[at].agent.node().unwrap().id;
    let stranger = HeartbeatRequest {
        node_id: id.0,
        lease_ms: LEASE_MS,
        boot: "another".into(),
        run: "another".into(),
        ..HeartbeatRequest::default()
    };
    // That is seen once the holder was heard after it.
    let watcher = rigs.iter().find(|rig| leads(rig)).unwrap().channel.clone();
    let begin = Instant::now();
    loop {
        let answer = leader.leader.heartbeat(&leader, id, stranger.clone()).await;
        assert_eq!(answer.unwrap_err().code(), Code::FailedPrecondition);
        let status = HaClient::new(watcher.clone()).status(HaStatusRequest {}).await.unwrap();
        if status.get_ref().degraded.iter().any(|said| said.contains("two machines claim")) {
            break;
        }
        assert!(begin.elapsed() < Duration::from_secs(20), "{status:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(has_lease(&rigs[at]), "the holder has lost its lease");

    let gone = rigs.remove(at);
    let (node, ended) = (gone.agent.node().unwrap(), Instant::now());
    gone.agent.end().await;
    loop {
        let answer = leader.leader.heartbeat(&leader, id, stranger.clone()).await;
        if answer.is_ok() {
            break;
        }
        assert!(ended.elapsed() < Duration::from_secs(30), "nobody may take its place: {answer:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(!node.lease.is_fresh(), "the former lease binds VMs");
    let other_lease = HeartbeatRequest { lease_ms: 2 * LEASE_MS, ..stranger };
    let refused = leader.leader.heartbeat(&leader, id, other_lease).await.unwrap_err();
    assert!(refused.message().contains("3000 ms, this node 6000 ms"), "{refused}");
    for rig in rigs {
        rig.agent.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_agents_with_one_nodes_data_never_both_have_a_lease() {
    let dirs: Vec<_> = (0..4).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut rigs = three(&dirs).await;
    let third = rigs.pop().unwrap();
    third.agent.end().await;
    let copied = hasty(dirs[3].path());
    let copy = tokio::process::Command::new("cp")
        .arg("-a")
        .args([&third.config.data_dir, &copied.data_dir])
        .status();
    assert!(copy.await.unwrap().success());
    let original = Rig::with(third.config).await;
    rigs[0].online(3).await;
    let copy = Rig::with(copied).await;
    let (begin, mut had_lease) = (Instant::now(), 0);
    while begin.elapsed() < Duration::from_millis(4 * u64::from(LEASE_MS)) {
        let (first, second) = (has_lease(&original), has_lease(&copy));
        assert!(!(first && second), "both have a lease after {:?}", begin.elapsed());
        had_lease += u32::from(first || second);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(had_lease > 0, "neither had one: this shows nothing");
    for rig in rigs.into_iter().chain([original, copy]) {
        rig.agent.end().await;
    }
}
