//! What is done to a node while a VM runs on it: another name, another address, another database.

use std::path::Path;

use node_agent::agent::Agent;
use node_agent::config::Config;
use node_agent::rebuild::rebuild;
use proto::v1::membership_client::MembershipClient;
use proto::v1::nodes_client::NodesClient;
use proto::v1::{ClusterStatusRequest, Member, RenameNodeRequest, VmRequest};
use tokio_util::sync::CancellationToken;

use crate::rig::Rig;
use crate::tree::harness::until;
use crate::vm::{config, first_with, kvm_is_here, start};

/// Three agents and a busy guest on one emulated CPU can keep the leader from answering for seconds.
fn patient(dir: &Path, uid_base: u32) -> Config {
    let mut config = config(dir, uid_base);
    config.timing.quorum_wait_ms = 15_000;
    config
}

/// The third member, as another one knows it.
async fn third(rig: &Rig) -> Member {
    let mut membership = MembershipClient::new(rig.channel.clone());
    let status = membership.status(ClusterStatusRequest {}).await.unwrap().into_inner();
    let mut members = status.members.into_iter().filter_map(|of| of.member);
    members.find(|member| member.node_id == 3).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vm_runs_on_while_its_node_gets_another_name_address_and_database() {
    if !kvm_is_here() {
        return;
    }
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let rig = first_with(dirs[0].path(), patient(dirs[0].path(), 910_000)).await;
    let second = Rig::with(patient(dirs[1].path(), 960_000)).await;
    second.join(&rig, "n2").await;
    let node = Rig::with(patient(dirs[2].path(), 1_010_000)).await;
    node.join(&rig, "n3").await;
    rig.three_voters().await;
    start(&rig, "web", false, "n3").await;
    let process = |rig: &Rig| {
        let process = rig.agent.node().unwrap().supervisor.get(&"web".parse().unwrap()).unwrap();
        (process.pid, process.generation)
    };
    let before = process(&node);

    let rename = RenameNodeRequest { node: "n3".into(), name: "three".into() };
    NodesClient::new(rig.channel.clone()).rename(rename).await.unwrap();
    assert_eq!(rig.vm("web").await.node, "three");
    assert_eq!(process(&node), before);

    let ports = crate::rig::config(dirs[2].path());
    let (listen, enrol_listen) = (ports.listen, ports.enrol_listen);
    let moved = Config { listen, enrol_listen, ..node.config.clone() };
    node.agent.end().await;
    drop(node);
    let node = Rig::with(moved.clone()).await;
    until("the others know where it is", async || {
        third(&rig).await.api_address == moved.advertised_api()
    })
    .await;
    assert_eq!(process(&node), before);

    let others = moved.data_dir.join("members");
    until("it has noted where the others are", async || {
        std::fs::read_to_string(&others).is_ok_and(|others| others.lines().count() == 2)
    })
    .await;
    let refused = rebuild(&moved, None, true).await.unwrap_err();
    assert!(refused.to_string().contains("must be stopped first"), "{refused:#}");
    node.agent.end().await;
    drop(node);
    std::fs::remove_file(moved.data_dir.join("db/CURRENT")).unwrap();
    let started = Agent::start(moved.clone(), CancellationToken::new()).await;
    let refused = started.map(drop).unwrap_err().to_string();
    assert!(refused.contains("run `node-agent rebuild`"), "{refused}");
    rebuild(&moved, None, false).await.unwrap();
    assert!(!third(&rig).await.voter, "the others count on what it has forgotten");
    let node = Rig::with(moved).await;
    until("it votes again", async || third(&rig).await.voter).await;
    assert_eq!(process(&node), before);
    let vm = node.vm("web").await;
    assert_eq!((vm.node.as_str(), vm.phase.as_str()), ("three", "started"), "{vm:?}");

    let stop = rig.vm_client().stop(VmRequest { vm: "web".into() }).await.unwrap().into_inner();
    rig.done(stop).await;
    for agent in [&rig.agent, &second.agent, &node.agent] {
        agent.end().await;
    }
}
