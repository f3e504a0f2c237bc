//! Whom a heartbeat is sent to: the leader that Raft knows, or one that was elected since. A node that led also
//! asks the others.
//!
//! Raft stands still on a node whose disk takes no writes: for all it knows, whoever led does so for ever,
//! this node itself perhaps. The others elect a leader meanwhile. The lease must not end for that: it says
//! whether the others may count on this node, and its disk is no part of that; VMs have theirs elsewhere.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::v1::peer_client::PeerClient;
use proto::v1::{HeartbeatRequest, HeartbeatResponse};
use tonic::Status;

use super::link::Links;
use crate::node::Node;

/// Sends one heartbeat, and waits for the answer.
pub(super) async fn ask_leader(
    node: &Node,
    links: &Links,
    sequence: u64,
) -> Result<HeartbeatResponse, Status> {
    let leader = node.cluster().latest_leader();
    let leader = leader.ok_or_else(|| Status::unavailable("no leader is known"))?;
    let timing = node.lease.timing();
    let earlier = node.cluster().since_earlier_term();
    let earlier =
        earlier.and_then(|(term, age)| Some((term, u64::try_from(age.as_millis()).ok()?)));
    let (term, since_earlier_term_ms) =
        earlier.filter(|(_, age_ms)| *age_ms < timing.lease_ms()).unwrap_or_default();
    let request = HeartbeatRequest {
        node_id: node.id.0,
        sequence,
        report: Some(node.report()),
        lease_ms: u32::try_from(timing.lease_ms()).unwrap_or(u32::MAX),
        machine: node.holder.machine.clone(),
        boot: node.holder.boot.clone(),
        run: node.holder.run.clone(),
        ends: node.ends.load(Ordering::Acquire),
        term,
        since_earlier_term_ms,
    };
    if leader == node.id {
        let patience = Duration::from_millis(timing.heartbeat_interval_ms());
        return ask_here(node, links, request, patience).await;
    }
    links.close_others();
    let dial = || node.cluster().own_peer_channel(leader);
    let channel = links.leader.to(leader, Instant::now(), dial);
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
    let answer = PeerClient::new(channel).heartbeat(request).await;
    links.leader.answered();
    Ok(answer?.into_inner())
}

/// Asks this node, which leads; and the others as well if it does not know within `patience` whether
/// it does.
async fn ask_here(
    node: &Node,
    links: &Links,
    request: HeartbeatRequest,
    patience: Duration,
) -> Result<HeartbeatResponse, Status> {
    let own = node.leader.heartbeat(node, node.id, request.clone());
    tokio::pin!(own);
    if let Ok(answer) = tokio::time::timeout(patience, &mut own).await {
        return answer.inspect(|_| links.close_others());
    }
    tokio::select! {
        answer = &mut own => answer,
        Some(answer) = ask_others(node, links, &request) => Ok(answer),
    }
}

/// Asks all others that may lead by now. Who does not, refuses.
async fn ask_others(
    node: &Node,
    links: &Links,
    request: &HeartbeatRequest,
) -> Option<HeartbeatResponse> {
    let others = node.cluster().members().into_iter().filter(|m| m.voter && m.node_id != node.id);
    let mut answers = FuturesUnordered::new();
    for other in others {
        let (voter, request) = (other.node_id, request.clone());
        let dial = move || node.cluster().own_peer_channel(voter);
        let ask = |channel| async move { PeerClient::new(channel).heartbeat(request).await };
        answers.push(links.ask_other(voter, dial, ask));
    }
    while let Some(answer) = answers.next().await {
        if let Ok(Ok(answer)) = answer {
            return Some(answer.into_inner());
        }
    }
    None
}
