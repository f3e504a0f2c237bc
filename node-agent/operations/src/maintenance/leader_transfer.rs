//! Where the lead goes when its node is drained or goes down as planned.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::{Consistency, Member};
use proto::record::NodeRecord;
use proto::{NodeId, keys};

pub use super::handles::leave_while_drained;
pub use super::released::leave_if_drained;
use crate::reconcile::departure::Departure;
use crate::store::Store;

/// Who may lead instead of a drained node: voters that are neither drained themselves nor
/// witnesses. With nobody of that kind the drained node leads on: two that pass the lead to and fro
/// would keep a dead node from ever being declared dead.
fn heirs(members: &[Member], drained: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let fit =
        |member: &&Member| member.voter && !member.witness && !drained.contains(&member.node_id);
    members.iter().filter(fit).map(|member| member.node_id).collect()
}

/// Has another node lead, where `from` leads and is drained.
pub(super) async fn transfer_if_drained(store: &Store, from: NodeId) {
    if store.cluster().leader() != Some(from) {
        return;
    }
    let records = match store.nodes(Consistency::Linearizable).await {
        Ok(records) => records,
        Err(error) => return tracing::debug!("cannot read which nodes are drained: {error}"),
    };
    let drained = records.iter().filter(|(_, record)| goes(&record.value));
    let drained: BTreeSet<NodeId> = drained.map(|(id, _)| *id).collect();
    if !drained.contains(&from) {
        return;
    }
    for heir in heirs(&store.cluster().members(), &drained) {
        match store.cluster().transfer_leader(Some(heir)).await {
            Ok(_) => {
                return tracing::info!(node = %heir, "took over leadership, because {from} is drained");
            }
            Err(error) => tracing::debug!(node = %heir, "cannot transfer leadership: {error}"),
        }
    }
}

/// Looks for the agent's life, while this node leads. A quorum is asked only if it is drained, for all it knows.
pub(super) async fn transfer_while_drained(store: &Store, departure: &Departure, id: NodeId) {
    let (key, mut leadership) = (keys::node(id), store.cluster().leadership());
    while leadership.wait_for(|now| now.is_leader).await.is_ok() {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let own = store.record::<NodeRecord>(&key, Consistency::Stale).await;
        // Not one that is still absent after its reboot: the next leader would have it wait for its lease once more.
        let is_drained = own.is_ok_and(|own| own.is_some_and(|own| own.value.maintenance));
        // If all nodes go down, no successor stays longer, and an election would put leases at risk.
        if (is_drained || departure.is_leaving()) && departure.cluster_task().is_none() {
            transfer_if_drained(store, id).await;
        }
    }
}

fn goes(record: &NodeRecord) -> bool {
    record.maintenance || record.absence.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, voter: bool, witness: bool) -> Member {
        Member {
            node_id: NodeId(id),
            name: format!("n{id}"),
            api_address: String::new(),
            enrol_address: String::new(),
            voter,
            zone: String::new(),
            witness,
        }
    }

    #[test]
    fn a_drained_node_leaves_the_lead_to_a_voter_that_stays() {
        let members = [
            member(1, true, false),
            member(2, true, false),
            member(3, true, true),
            member(4, false, false),
            member(5, true, false),
        ];
        assert_eq!(heirs(&members, &BTreeSet::from([NodeId(1)])), [NodeId(2), NodeId(5)]);
        let drained = BTreeSet::from([1, 2, 5].map(NodeId));
        assert_eq!(heirs(&members, &drained), []);
    }
}
