//! The leader's verdicts, for decisions that another node takes (the owner, about a migration).

use ha_manager::{Observations, Timing, Verdict};
use proto::ha::NodeState;
use proto::v1::HaNode;
use proto::{Name, NodeId, Reason};
use tonic::Status;

use super::warmup::ask_warm_leader_via;
use super::{Leader, Snapshot};
use crate::access::Caller;
use crate::failure::Failure;
use crate::node::Node;
use crate::node::leader::note_outages;
use crate::node::leader::troubles::note_heat;
use crate::peers::{Peers, node_states_of};
use crate::store::Store;

/// What the leader observes of the nodes.
pub(crate) async fn leader_observations(
    node: &Node,
    caller: &Caller,
    snapshot: &Snapshot,
) -> Result<Observations, Failure> {
    let (peers, timing) = (node.peers(), node.lease.timing());
    leader_observations_via(&peers, &node.store, &node.leader, timing, caller, snapshot).await
}

/// [`leader_observations`] for a caller that has handles instead of the node.
pub async fn leader_observations_via(
    peers: &Peers,
    store: &Store,
    leader: &Leader,
    timing: Timing,
    caller: &Caller,
    snapshot: &Snapshot,
) -> Result<Observations, Failure> {
    let Some(status) = ask_warm_leader_via(peers, store, leader, timing, |channel| {
        node_states_of(channel, caller)
    })
    .await?
    else {
        return Ok(leader.observations(snapshot));
    };
    let status = status.into_inner();
    if !status.quorum {
        // Who was asked led no more, and found nobody who does.
        return Err(Failure::new(Reason::NoQuorum, status.report.join("; ")));
    }
    let mut observations = Observations::default();
    for reported in &status.nodes {
        let mut nodes = snapshot.state.nodes.iter();
        let found = nodes.find(|(id, view)| describes(reported, **id, &view.record.name));
        let Some((&id, _)) = found else { continue };
        observations.verdicts.insert(id, verdict(reported));
        note_outages(&mut observations.pools_lost, id, &reported.pools_lost, 0);
        note_outages(&mut observations.uplinks_down, id, &reported.uplinks_down, 0);
        note_heat(&mut observations.hot, id, reported.hot.as_ref(), 0);
    }
    Ok(observations)
}

/// The released form of `leader_observations`.
///
/// # Errors
/// `UNAVAILABLE` without a leader.
pub async fn observations(
    node: &Node,
    caller: &Caller,
    snapshot: &Snapshot,
) -> Result<Observations, Status> {
    Ok(leader_observations(node, caller, snapshot).await?)
}

/// A leader of the first release sends only the name.
fn describes(reported: &HaNode, id: NodeId, name: &Name) -> bool {
    reported.node_id.map_or(reported.name == name.as_str(), |reported| reported == id.0)
}

fn verdict(reported: &HaNode) -> Verdict {
    let age_ms = reported.lease_age_ms.unwrap_or(0);
    match reported.node_state() {
        // A fenced record is in the snapshot and weighs more than this.
        NodeState::Online | NodeState::Maintenance | NodeState::Fenced => Verdict::Alive { age_ms },
        NodeState::Fencing => Verdict::Dead { age_ms },
        _ => Verdict::Unknown { age_ms },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_found_by_id_and_only_without_one_by_name() {
        let reported = |node_id| HaNode { name: "old".to_owned(), node_id, ..HaNode::default() };
        let [old, new] = ["old", "new"].map(|name| name.parse::<Name>().unwrap());
        assert!(describes(&reported(Some(2)), NodeId(2), &new));
        assert!(!describes(&reported(Some(2)), NodeId(3), &old));
        assert!(describes(&reported(None), NodeId(2), &old));
        assert!(!describes(&reported(None), NodeId(2), &new));
    }

    #[test]
    fn every_state_that_a_leader_sends_is_understood() {
        use ha_manager::NodeState as Sent;

        let age_ms = 0;
        for (sent, parsed, expected) in [
            (Sent::Online, NodeState::Online, Verdict::Alive { age_ms }),
            (Sent::Maintenance, NodeState::Maintenance, Verdict::Alive { age_ms }),
            (Sent::Unknown, NodeState::Unknown, Verdict::Unknown { age_ms }),
            (Sent::Fencing, NodeState::Fencing, Verdict::Dead { age_ms }),
            (Sent::Fenced, NodeState::Fenced, Verdict::Alive { age_ms }),
            (Sent::Gone, NodeState::Gone, Verdict::Unknown { age_ms }),
        ] {
            let reported = HaNode { state: sent.word().to_owned(), ..HaNode::default() };
            assert_eq!((reported.node_state(), verdict(&reported)), (parsed, expected));
        }
    }
}
