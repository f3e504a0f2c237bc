//! A leader that was just elected knows nothing of the others until their next heartbeats.

use std::time::{Duration, Instant};

use ha_manager::Timing;
use proto::{NodeId, Reason};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::Leader;
use crate::failure::Failure;
use crate::node::Node;
use crate::peers::Peers;
use crate::store::Store;

const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// Whoever asked has not much more patience, however long the lease is.
const LIMIT: Duration = Duration::from_secs(3);

/// Waits until a new leader has heard all nodes that are up, or would have. Before that a person would be told of
/// healthy nodes that they do not answer.
///
/// What a decision rests on is to be read afterwards: others may have decided meanwhile.
///
/// # Errors
/// `UNAVAILABLE` if another node took the lead meanwhile: this one knows nothing of the others then.
pub async fn await_heartbeats(
    store: &Store,
    leader: &Leader,
    timing: Timing,
) -> Result<(), Failure> {
    let cluster = store.cluster();
    let everyone = cluster.members().into_iter().map(|member| member.node_id);
    if !leader.is_new_to(everyone) {
        return Ok(());
    }
    // Whoever asked reads it, too, and is told why it cannot be read.
    let Ok(snapshot) = store.observe(timing).await else { return Ok(()) };
    let is_down = |id: &NodeId| {
        snapshot.state.nodes.get(id).is_some_and(|view| {
            view.fenced.is_some() || view.record.absence.is_some_and(|absence| absence.clear)
        })
    };
    let up: Vec<NodeId> = snapshot.state.nodes.keys().copied().filter(|id| !is_down(id)).collect();
    drop(snapshot);
    let until = Instant::now() + LIMIT;
    while leader.is_new_to(up.iter().copied()) && Instant::now() < until {
        tokio::time::sleep(LOOK_AGAIN).await;
        if cluster.leader() != Some(cluster.node_id()) {
            let cause = "the leader is changing; nothing was done";
            return Err(Failure::new(Reason::LeaderChanging, cause).with_remedy("try again"));
        }
    }
    Ok(())
}

/// The released form of `await_heartbeats`.
///
/// # Errors
/// `UNAVAILABLE` if another node became the leader meanwhile.
pub async fn hear_out(node: &Node) -> Result<(), Status> {
    Ok(await_heartbeats(&node.store, &node.leader, node.lease.timing()).await?)
}

/// Asks the leader a question that depends on its view of the nodes. `None`: this node leads, and has
/// [waited for the nodes' heartbeats](await_heartbeats). If it loses leadership meanwhile, the next leader is asked.
pub async fn ask_warm_leader<T, F>(
    node: &Node,
    call: impl Fn(Channel) -> F,
) -> Result<Option<Response<T>>, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let peers = node.peers();
    ask_warm_leader_via(&peers, &node.store, &node.leader, node.lease.timing(), call).await
}

/// [`ask_warm_leader`] for a caller that has handles instead of the node.
pub(super) async fn ask_warm_leader_via<T, F>(
    peers: &Peers,
    store: &Store,
    leader: &Leader,
    timing: Timing,
    call: impl Fn(Channel) -> F,
) -> Result<Option<Response<T>>, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    loop {
        let answer = peers.ask_leader(&call).await?;
        if answer.is_some() || await_heartbeats(store, leader, timing).await.is_ok() {
            return Ok(answer);
        }
    }
}
