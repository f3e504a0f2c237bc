//! The members as Raft's configuration lists them.

use std::time::Duration;

use futures::future::join_all;
use proto_types::NodeId;

use super::Node;
use crate::consensus::{Forward, Forwarded, MemberNode, Metrics, change, rebuild};
use crate::host::blocking;
use crate::types::Member;

/// How long another voter may take to be elected.
const HAND_OVER: Duration = Duration::from_secs(2);
/// How long one may take to say whether it has room.
const ANSWER: Duration = Duration::from_secs(1);

/// All of them, by id.
pub(super) fn of(metrics: &Metrics) -> Vec<Member> {
    let membership = metrics.membership_config.membership();
    // During a joint consensus: those who vote before and after it.
    let sets = membership.get_joint_config();
    membership
        .nodes()
        .map(|(id, node)| Member {
            node_id: NodeId(*id),
            name: node.name.clone(),
            api_address: node.api_address.clone(),
            enrol_address: node.enrol_address.clone(),
            voter: sets.iter().all(|voters| voters.contains(id)),
            zone: node.zone.clone(),
            witness: node.witness,
        })
        .collect()
}

impl Node {
    /// Notes where the members are reached now, and what this one is called.
    pub(super) fn follow_members(&self, metrics: &Metrics) {
        let membership = metrics.membership_config.membership();
        for (id, node) in membership.nodes() {
            self.peers.note(*id, &node.api_address);
        }
        if let Some(me) = membership.get_node(&self.id().0) {
            self.label.send_if_modified(|label| {
                let changed = *label != me.name;
                label.clone_from(&me.name);
                changed
            });
        }
    }

    /// Where the membership says something else of this node than its configuration (it came up at
    /// another address, in another zone), the leader is asked to change that. Whether it says the same.
    pub(super) async fn describe(&self) -> bool {
        let metrics = self.metrics();
        let me = self.id().0;
        let Some(present) = metrics.membership_config.membership().get_node(&me) else {
            return false;
        };
        let node = MemberNode::of(&present.name, self.config());
        if node == *present {
            return true;
        }
        tracing::info!(address = %node.api_address, zone = %node.zone, "publishing this node's \
            address and zone");
        let answer = self.ask_leader(Forward::Describe { id: me, node }, self.deadline()).await;
        if !matches!(answer, Ok(Forwarded::Done)) {
            let why = answer.map_or_else(|error| error.to_string(), |other| other.to_string());
            tracing::warn!("cannot publish this node's address and zone yet: {why}");
        }
        false
    }

    /// Notes where the others are reached, for the day on which the database does not say it.
    /// `noted`: what is noted now. Whether that is all.
    pub(super) async fn note_others(&self, noted: &mut String) -> bool {
        // A copy that has not caught up knows less than the note.
        if !*self.recovered.borrow() {
            return false;
        }
        let (me, members) = (self.id(), self.members());
        let others = members.iter().filter(|member| member.node_id != me);
        let others: String = others.map(|member| format!("{}\n", member.api_address)).collect();
        if others == *noted {
            return true;
        }
        let (folder, text) = (self.config.data_dir.clone(), others.clone());
        match blocking(self.db.host(), move || rebuild::note_others(&folder, &text)).await {
            Ok(Ok(())) => *noted = others,
            failed => tracing::debug!(?failed, "where the others are is not noted yet"),
        }
        false
    }

    /// Whether the other voters that answer, and have room on their disks, are a quorum.
    pub(super) async fn others_have_room(&self) -> bool {
        let voters: Vec<u64> = self.metrics().membership_config.membership().voter_ids().collect();
        let others = voters.iter().filter(|id| **id != self.id().0);
        let answers = join_all(others.map(|id| self.ask_member(*id, &Forward::Room, ANSWER))).await;
        2 * answers.iter().filter(|answer| matches!(answer, Forwarded::Done)).count() > voters.len()
    }

    /// Where this node leads: another voter leads instead, if one answers.
    pub(crate) async fn hand_over(&self) {
        if !self.leads() {
            return;
        }
        let (me, silence) = (self.id().0, self.silence_limit());
        let answer = change::transfer(&self.raft, &self.peers, me, None, HAND_OVER, silence).await;
        tracing::info!(%answer, "transferring leadership");
    }
}
