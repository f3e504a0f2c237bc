//! Asks nodes' fence agents whether they would do it, and switches nothing: for `node fence NODE --test`, and for
//! [`super::checks`].
//!
//! Invariant: no agent is asked by the leader while it has a node switched off or on. Many devices let one in at a
//! time, and a fencing does not wait.

use std::time::{Duration, Instant};

use cluster::Member;
use ha_manager::Verdict;
use proto::v1::nodes_client::NodesClient;
use proto::v1::{FencingAnswer, TestFencingRequest, TestFencingResponse};
use proto::{NodeId, Reason};
use tonic::Code;

use super::power;
use crate::access::Caller;
use crate::failure::Failure;
use crate::node::Node;
use crate::power::{AgentError, Power, Programs};

/// How soon a heartbeat is looked for again.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Which of those that could lead are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Askers {
    /// Each of them.
    All,
    /// This node, then the others, until an agent fails: it probably fails all of them, and some devices lock an
    /// account after a few wrong passwords.
    UntilOneFails,
}

/// Has the node's agents asked by each node that would use them: whichever leads by then.
pub(super) async fn ask_each(
    node: &Node,
    caller: &Caller,
    target: NodeId,
    which: Askers,
) -> Result<TestFencingResponse, Failure> {
    let is_alive = |id: NodeId| {
        let verdicts = node.leader.verdicts([id]).verdicts;
        matches!(verdicts.get(&id), Some(Verdict::Alive { .. }))
    };
    let mut tested = TestFencingResponse::default();
    let mut askers = could_lead(&node.cluster().members(), target);
    askers.sort_by_key(|id| *id != node.id);
    // One after the other: some devices let one in at a time.
    for id in askers {
        if which == Askers::UntilOneFails && tested.answers.iter().any(is_fault) {
            break;
        }
        if id == node.id {
            tested.answers.extend(ask_here(node, target).await?.answers);
        } else if is_alive(id) {
            let asked = TestFencingRequest { node: target.to_string(), here: true };
            let mut client = NodesClient::new(node.peers().channel(id)?);
            let answer = client.test_fencing(caller.request(asked)?).await;
            match answer.map_err(|status| node.peers().unreachable(id, &status)) {
                Ok(answer) => tested.answers.extend(answer.into_inner().answers),
                Err(status) if status.code() == Code::Unavailable => {
                    tested.silent.push(node.name_of(id));
                }
                Err(status) => return Err(status.into()),
            }
        } else {
            tested.silent.push(node.name_of(id));
        }
    }
    if tested.answers.iter().any(is_off) && is_heard_again(node, target).await {
        // Some other machine has this plug, and would be switched off in its place.
        let error = format!("{} is on: this plug belongs to another machine", node.name_of(target));
        for answer in tested.answers.iter_mut().filter(|answer| is_off(answer)) {
            (answer.error, answer.brief) = (error.clone(), error.clone());
        }
    }
    Ok(tested)
}

pub(super) fn is_fault(answer: &FencingAnswer) -> bool {
    !answer.error.is_empty()
}

fn is_off(answer: &FencingAnswer) -> bool {
    answer.power == power_word(Power::Off)
}

/// Whether a node gives a sign of life from now on: one from before says nothing of a machine that has lost its
/// power since.
async fn is_heard_again(node: &Node, target: NodeId) -> bool {
    let begin = Instant::now();
    let limit = Duration::from_millis(node.lease.timing().unknown_after_ms());
    loop {
        let age = node.leader.look(target).age_ms.map(Duration::from_millis);
        if target == node.id || age.is_some_and(|age| age < begin.elapsed()) {
            return true;
        }
        if begin.elapsed() >= limit {
            return false;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Who may lead when the node is to be switched off: not itself, unless it is alone.
fn could_lead(members: &[Member], target: NodeId) -> Vec<NodeId> {
    let voters = members.iter().filter(|member| member.voter).map(|member| member.node_id);
    let others: Vec<NodeId> = voters.filter(|id| *id != target).collect();
    if others.is_empty() { vec![target] } else { others }
}

/// Runs the node's agents here.
///
/// # Errors
/// `FAILED_PRECONDITION`: it has none, or they cannot be used as they are configured.
pub async fn ask_here(node: &Node, target: NodeId) -> Result<TestFencingResponse, Failure> {
    let levels = power::levels_of(node, target).await;
    let levels = levels.map_err(|error| Failure::new(Reason::FencingUnusable, error))?;
    let by = node.name().to_string();
    let mut answers = Vec::new();
    for report in levels.test(&Programs::installed()).await {
        let level = u32::try_from(report.level).unwrap_or(u32::MAX);
        let agents = report.agents.into_iter();
        answers.extend(agents.map(|agent| answer(level, agent.agent, agent.answer, by.clone())));
    }
    Ok(TestFencingResponse { answers, silent: Vec::new() })
}

/// The value of `FencingAnswer.power`.
fn power_word(power: Power) -> &'static str {
    match power {
        Power::On => "on",
        Power::Off => "off",
    }
}

fn answer(level: u32, agent: String, said: Result<Power, AgentError>, by: String) -> FencingAnswer {
    let power = said.as_ref().map_or("", |power| power_word(*power));
    let error = said.as_ref().err().map(ToString::to_string).unwrap_or_default();
    let brief = said.as_ref().err().map(AgentError::brief).unwrap_or_default();
    FencingAnswer { level, agent, power: power.to_owned(), error, by, brief }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_could_lead_is_asked_and_a_node_only_where_it_is_alone() {
        let member = |id: u64, voter: bool| Member {
            node_id: NodeId(id),
            name: format!("n{id}"),
            api_address: String::new(),
            enrol_address: String::new(),
            voter,
            zone: String::new(),
            witness: false,
        };
        let members = [member(1, true), member(2, true), member(3, true), member(4, false)];
        assert_eq!(could_lead(&members, NodeId(2)), [NodeId(1), NodeId(3)]);
        assert_eq!(could_lead(&members[..1], NodeId(1)), [NodeId(1)]);
    }
}
