//! `HaOperations` on real agents. No node is reset here: the lab's failover suite does that.

use proto::Reason;
use proto::v1::ha_operations_client::HaOperationsClient;
use proto::v1::nodes_client::NodesClient;
use proto::v1::{DrainNodeRequest, ListHaEventsRequest, RehearseRequest, ResumeNodeRequest};

use crate::rig::Rig;

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_lists_events_and_refuses_an_unsafe_rehearsal() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Rig::new(dirs[0].path()).await;
    first.init("n1").await;
    first.online(1).await;
    let second = Rig::new(dirs[1].path()).await;
    second.join(&first, "n2").await;
    first.online(2).await;
    let mut ha = HaOperationsClient::new(first.channel.clone());
    let mut nodes = NodesClient::new(first.channel.clone());

    let drain = nodes.drain(DrainNodeRequest { node: "n2".into() }).await.unwrap();
    first.done(drain.into_inner()).await;
    for (node, reason) in [
        ("n1", Reason::InvalidArgument),
        ("n9", Reason::NodeNotFound),
        ("n2", Reason::RehearsalRefused),
    ] {
        let request = RehearseRequest { node: node.into(), ..RehearseRequest::default() };
        let status = ha.rehearse(request).await.unwrap_err();
        assert_eq!(Reason::of(&status), reason, "{status}");
    }
    nodes.resume(ResumeNodeRequest { node: "n2".into() }).await.unwrap();

    let both = ["maintenance begins", "maintenance ends"];
    for (limit, expected) in [(2, &both[..]), (1, &both[1..])] {
        let request = ListHaEventsRequest { subject: Some("n2".into()), limit };
        let events = ha.list_events(request).await.unwrap().into_inner().events;
        assert_eq!(events.iter().map(|it| it.event.as_str()).collect::<Vec<_>>(), expected);
    }
    for rig in [&first, &second] {
        rig.agent.end().await;
    }
}
