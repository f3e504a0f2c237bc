//! What would happen if one more node failed: for `cluster status` and `ha status`. Pure: it asks the plan itself.

use std::collections::BTreeSet;

use ha_manager::reserve::{Loss, loss};
use ha_manager::{ClusterState, Observations, Policy};
use proto::{Name, NodeId, v1};

/// A member, as far as the quorum is concerned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Voice {
    /// Who.
    pub id: NodeId,
    /// The label people see.
    pub name: String,
    /// Counts for quorum.
    pub voter: bool,
    /// Answers the leader.
    pub up: bool,
    /// Has no vote until its new copy has caught up.
    pub rebuilding: bool,
}

/// The members, by the cluster's status.
#[must_use]
pub fn voices(status: &v1::ClusterStatus) -> Vec<Voice> {
    let voice = |of: &v1::MemberStatus| {
        let member = of.member.as_ref()?;
        Some(Voice {
            id: NodeId(member.node_id),
            name: member.name.clone(),
            voter: member.voter,
            up: of.is_up(),
            rebuilding: of.rebuilding,
        })
    };
    status.members.iter().filter_map(voice).collect()
}

/// Where the next voter that fails takes the quorum along: that, and what to do about it. A cluster of one
/// node has nobody to lose.
#[must_use]
pub fn no_reserve(members: &[Voice]) -> Option<String> {
    let (voters, up) = votes(members);
    if members.len() < 2 || up != voters / 2 + 1 {
        return None;
    }
    let silent: Vec<&str> =
        members.iter().filter(|member| !member.up).map(|member| member.name.as_str()).collect();
    let rebuilt = members.iter().find(|member| member.rebuilding);
    let remedy = match (silent.as_slice(), rebuilt) {
        ([], Some(member)) => format!("{} votes again once it is rebuilt", member.name),
        ([], None) if members.len() == 2 => {
            "Add a third node; a witness is enough (`[node] witness = true`)".to_owned()
        }
        // Who has joined gets a vote in a moment.
        ([], None) => return None,
        (silent, _) => format!("Bring back {}", silent.join(", ")),
    };
    Some(format!(
        "no further failure is tolerated ({up} of {voters} voters answer): if one more fails, the \
         configuration becomes read-only and all HA VMs stop or pause. {remedy}"
    ))
}

/// How many vote, and how many of them answer.
fn votes(members: &[Voice]) -> (usize, usize) {
    let voters = members.iter().filter(|member| member.voter);
    (voters.clone().count(), voters.filter(|member| member.up).count())
}

/// What the failure of one node would mean.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outlook {
    /// Who fails.
    pub node: String,
    /// Voters that would still answer.
    pub voters_left: usize,
    /// Voters in all.
    pub voters: usize,
    /// Its HA VMs that start elsewhere.
    pub restart: Vec<Name>,
    /// Its HA VMs that no other node can take.
    pub unplaceable: Vec<Name>,
    /// Its VMs without HA, or that HA leaves alone: they go down with it.
    pub wait: Vec<Name>,
    /// Another member, which is being rebuilt and votes again after that. It is one at a time.
    pub rebuilding: Option<String>,
}

impl Outlook {
    /// Whether the cluster could still decide.
    #[must_use]
    pub fn quorum(&self) -> bool {
        self.voters_left * 2 > self.voters
    }

    /// It in words.
    #[must_use]
    pub fn summary(&self) -> String {
        let (left, voters) = (self.voters_left, self.voters);
        if !self.quorum() {
            let mut text = format!(
                "if {} fails: quorum is lost ({left} of {voters} voters left): the configuration \
                 becomes read-only and all HA VMs stop or pause; VMs without HA keep running",
                self.node
            );
            if let Some(name) = &self.rebuilding {
                text.push_str(&format!("; {name} votes again once it is rebuilt"));
            }
            return text;
        }
        let mut text = format!("if {} fails: quorum is kept ({left} of {voters})", self.node);
        let fates = [
            (&self.restart, "HA VMs that restart elsewhere"),
            (&self.unplaceable, "HA VMs that no other node can take"),
            (&self.wait, "other VMs that go down with it"),
        ];
        for (vms, fate) in fates.iter().filter(|(vms, _)| !vms.is_empty()) {
            text.push_str(&format!("; {fate}: {}", vms.len()));
        }
        text
    }
}

/// What the failure of each node that is up would mean, in the members' order.
#[must_use]
pub fn outlook(
    members: &[Voice],
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
) -> Vec<Outlook> {
    let (all, up) = votes(members);
    let after = |member: &Voice| {
        let mut outlook = without(member, state, observations, policy);
        outlook.voters = all;
        outlook.voters_left = up - usize::from(member.voter);
        let rebuilt = members.iter().find(|other| other.rebuilding && other.id != member.id);
        outlook.rebuilding = rebuilt.map(|other| other.name.clone());
        outlook
    };
    members.iter().filter(|member| member.up).map(after).collect()
}

/// The node's VMs after its fencing.
fn without(
    member: &Voice,
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
) -> Outlook {
    let Loss { restart, unplaceable, wait } =
        loss(state, observations, policy, &BTreeSet::from([member.id]));
    let node = member.name.clone();
    Outlook { node, voters_left: 0, voters: 0, restart, unplaceable, wait, rebuilding: None }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use std::sync::Arc;

    use ha_manager::{Mobility, NodeView, Verdict, VmView};
    use proto::Revision;
    use proto::record::Phase;

    use super::*;

    fn node(id: u64, memory_mib: u64) -> (NodeId, NodeView) {
        let record = serde_json::from_value(serde_json::json!({
            "node_id": id, "name": format!("node{id}"), "api_address": "", "cpus": 4,
            "memory_bytes": memory_mib << 20, "watchdog": "softdog",
        }));
        let record = record.unwrap();
        (
            NodeId(id),
            NodeView {
                record,
                fenced: None,
                power_fencing: false,
                failures: Vec::new(),
                unarmed: false,
            },
        )
    }

    fn vm(name: &str, owner: u64, ha: bool, phase: Phase) -> (Name, VmView) {
        let placement = serde_json::from_value(serde_json::json!({
            "vm_id": "00000000-0000-4000-8000-000000000001", "owner": owner, "generation": 3,
            "phase": phase, "requested": "started", "ha": ha, "cpus": 1,
            "memory_bytes": 256 << 20,
        }));
        let view = VmView {
            placement: placement.unwrap(),
            mod_revision: Revision(4),
            mobility: Mobility::Live,
            wishes: Arc::default(),
        };
        (name.parse().unwrap(), view)
    }

    /// Each with its id, whether it votes, and whether it answers.
    fn members(votes: &[(u64, bool, bool)]) -> Vec<Voice> {
        let member = |&(id, voter, up): &(u64, bool, bool)| Voice {
            id: NodeId(id),
            name: format!("node{id}"),
            voter,
            up,
            // A learner beside two voters has its reason.
            rebuilding: !voter && votes.len() == 3,
        };
        votes.iter().map(member).collect()
    }

    fn summaries(votes: &[(u64, bool, bool)], vms: Vec<(Name, VmView)>) -> Vec<String> {
        let nodes: BTreeMap<_, _> = votes.iter().map(|(id, _, _)| node(*id, 700)).collect();
        let verdict = |up: bool| {
            if up { Verdict::Alive { age_ms: 0 } } else { Verdict::Dead { age_ms: 20_000 } }
        };
        let verdicts = votes.iter().map(|(id, _, up)| (NodeId(*id), verdict(*up))).collect();
        let observations = Observations { verdicts, ..Observations::default() };
        let vms = vms.into_iter().collect();
        let state = ClusterState { nodes, vms, ..ClusterState::default() };
        outlook(&members(votes), &state, &observations, &Policy::default())
            .iter()
            .map(Outlook::summary)
            .collect()
    }

    #[test]
    fn three_voters_survive_one_and_the_vms_start_as_far_as_there_is_room() {
        let vms = vec![
            vm("a", 2, true, Phase::Started),
            vm("b", 2, true, Phase::Starting),
            vm("plain", 2, false, Phase::Started),
            vm("off", 2, true, Phase::Error),
            vm("c", 1, true, Phase::Started),
            vm("d", 3, true, Phase::Started),
            vm("e", 3, true, Phase::Started),
        ];
        assert_eq!(
            summaries(&[(1, true, true), (2, true, true), (3, true, true)], vms),
            [
                "if node1 fails: quorum is kept (2 of 3); HA VMs that no other node can take: 1",
                "if node2 fails: quorum is kept (2 of 3); HA VMs that restart elsewhere: 1; HA VMs \
                 that no other node can take: 1; other VMs that go down with it: 1",
                "if node3 fails: quorum is kept (2 of 3); HA VMs that restart elsewhere: 1; HA VMs \
                 that no other node can take: 1",
            ]
        );
    }

    #[test]
    fn without_a_spare_voter_the_next_failure_ends_it_but_a_learners_does_not() {
        let vms = vec![vm("a", 4, true, Phase::Started)];
        let votes = [(1, true, true), (2, true, true), (3, true, false), (4, false, true)];
        let told = summaries(&votes, vms);
        // The node that is down already is not asked about.
        assert_eq!(told.len(), 3);
        assert!(told[0].starts_with("if node1 fails: quorum is lost (1 of 3"), "{told:?}");
        assert_eq!(
            told[2],
            "if node4 fails: quorum is kept (2 of 3); HA VMs that restart elsewhere: 1"
        );
    }

    #[test]
    fn whose_vote_will_come_back_is_said_where_it_is_missed() {
        let told = summaries(&[(1, true, true), (2, true, true), (3, false, true)], Vec::new());
        assert!(told[0].contains("quorum is lost (1 of 2"), "{told:?}");
        assert!(told[0].ends_with("; node3 votes again once it is rebuilt"), "{told:?}");
        assert_eq!(told[2], "if node3 fails: quorum is kept (2 of 2)");
    }

    #[test]
    fn a_quorum_without_reserve_is_named_with_what_gives_it_one() {
        let said = |votes: &[(u64, bool, bool)]| no_reserve(&members(votes));
        let (up, down) = (|id| (id, true, true), |id| (id, true, false));
        assert_eq!(said(&[up(1)]), None);
        assert_eq!(said(&[up(1), up(2), up(3)]), None);
        assert_eq!(said(&[up(1), up(2), up(3), up(4), down(5)]), None);
        // Two at first, for a moment: the others are to vote.
        assert_eq!(said(&[up(1), up(2), (3, false, true), (4, false, true)]), None);
        for (votes, remedy) in [
            (vec![up(1), down(2), up(3)], "(2 of 3 voters answer)"),
            (vec![up(1), down(2), up(3)], "Bring back node2"),
            (vec![up(1), up(2)], "Add a third node; a witness is enough (`[node] witness = true`)"),
            (vec![up(1), up(2), (3, false, true)], "node3 votes again once it is rebuilt"),
        ] {
            let said = said(&votes).unwrap_or_default();
            assert!(said.contains(remedy), "{votes:?}: {said}");
        }
    }
}
