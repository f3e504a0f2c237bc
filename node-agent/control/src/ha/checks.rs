//! Power fencing is tried before it is needed: the leader has each node's agents asked for the machine's power about
//! once an hour, one node after the other, and soon after a change of what they are given. What would fail is in `ha
//! status`.
//!
//! Kept in the leader's memory alone: a new leader finds it out anew.
//!
//! Never: switches anything; asks while a node falls silent, and may have to be switched off in a moment, or while HA is
//! disarmed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use ha_manager::{FencingCheck, Verdict};
use proto::documents::FencingLevel;
use proto::v1::{FencingAnswer, TestFencingResponse};
use proto::{Name, NodeId, Reason};
use tonic::Code;

use super::agents::{Askers, ask_each, is_fault};
use super::planning::falls_silent;
use super::power::deposed;
use crate::access::Caller;
use crate::failure::Failure;
use crate::lease::boottime_ms;
use crate::node::Node;
use crate::node::leader::checks::{CheckResult, Checks, FencingConfig};
use crate::node::leader::{Epoch, HA_USER, confirm};
use crate::store::{RecordError, Store};

/// Between two nodes.
const PAUSE: Duration = Duration::from_secs(2);

/// Runs for the agent's life; does nothing while this node does not lead.
pub async fn run(node: Arc<Node>) {
    let mut leadership = node.cluster().leadership();
    while leadership.wait_for(|now| now.is_leader).await.is_ok() {
        tokio::time::sleep(PAUSE).await;
        let Some(epoch) = node.leader.epoch() else { continue };
        tokio::select! {
            biased;
            () = deposed(&node, epoch) => {}
            checked = check_next(&node, epoch) => if let Err(failure) = checked {
                tracing::debug!("power fencing was not checked: {failure}");
            }
        }
    }
}

async fn check_next(node: &Node, epoch: Epoch) -> Result<(), Failure> {
    let given = given(&node.store).await?;
    if given.is_empty() {
        return Ok(());
    }
    let members = node.cluster().members();
    let verdicts = node.leader.verdicts(members.iter().map(|member| member.node_id)).verdicts;
    let lease_ms = node.lease.timing().lease_ms();
    if verdicts.values().any(|verdict| falls_silent(verdict, lease_ms)) {
        return Ok(());
    }
    let heard = verdicts.iter().filter(|(_, verdict)| matches!(verdict, Verdict::Alive { .. }));
    let heard: BTreeSet<NodeId> = heard.map(|(node, _)| *node).collect();
    let next = |checks: &mut Checks| checks.next(&given, &heard, boottime_ms());
    let Some(target) = node.leader.with_checks(epoch, next).flatten() else { return Ok(()) };
    // Work on the network would look like agents that fail.
    if node.store.disarmed().await?.is_some() {
        return Ok(());
    }
    // Another leader may be about to use the agents.
    confirm(node).await?;
    check(node, &Caller::local(HA_USER), target, Askers::UntilOneFails).await.map(drop)
}

/// Has a node's agents asked whether they would switch it off, and remembers what they say.
///
/// # Errors
/// `FAILED_PRECONDITION`: it has none, or they cannot be used as they are configured. `ABORTED`: a node is being
/// switched off or on. Else those of whoever was to ask.
pub async fn check(
    node: &Node,
    caller: &Caller,
    target: NodeId,
    which: Askers,
) -> Result<TestFencingResponse, Failure> {
    let epoch = node.leader.epoch();
    let given = given(&node.store).await?.remove(&target);
    let tested = node.leader.devices.ask(ask_each(node, caller, target, which)).await;
    let tested = tested.ok_or_else(|| {
        let cause = "a node is being powered off or on, so the fence devices are busy";
        Failure::new(Reason::Conflict, cause).with_remedy("try again in a moment")
    })?;
    if let (Some(epoch), Some(given)) = (epoch, given) {
        let checked = CheckResult { given, at_ms: boottime_ms(), found: judge(&tested) };
        let now = checked.found.clone();
        let before = node.leader.with_checks(epoch, |checks| checks.note(target, checked));
        tell(&node.name_of(target), before.flatten().as_ref(), now.as_ref());
    }
    tested
}

/// In the log, once.
fn tell(name: &str, before: Option<&FencingCheck>, now: Option<&FencingCheck>) {
    match now {
        Some(FencingCheck::Works) if before.is_some_and(|before| !before.faults().is_empty()) => {
            tracing::info!(node = name, "power fencing would work again");
        }
        Some(check) if !check.faults().is_empty() && before != now => {
            tracing::warn!(node = name, "power fencing would fail: {}", check.faults().join("; "));
        }
        Some(_) | None => {}
    }
}

/// What the agents' answers mean; `None`: nothing, as nobody could be asked.
fn judge(tested: &Result<TestFencingResponse, Failure>) -> Option<FencingCheck> {
    let answers = match tested {
        Ok(tested) if tested.answers.is_empty() => return None,
        Ok(tested) => &tested.answers,
        // A secret is missing, say. By the gRPC code, because an older node sends no reason.
        Err(failure) if failure.reason().code() == Code::FailedPrecondition => {
            return Some(FencingCheck::Fails(vec![failure.to_string()]));
        }
        Err(_) => return None,
    };
    let faults: Vec<String> = answers.iter().filter(|answer| is_fault(answer)).map(fault).collect();
    if faults.is_empty() {
        return Some(FencingCheck::Works);
    }
    // A level needs all of its agents, whoever asks needs one level.
    let mut levels: BTreeMap<(&str, u32), bool> = BTreeMap::new();
    for answer in answers {
        *levels.entry((answer.by.as_str(), answer.level)).or_insert(true) &= !is_fault(answer);
    }
    let askers: BTreeSet<&str> = levels.keys().map(|(by, _)| *by).collect();
    let has_level = |by: &&str| levels.iter().any(|((of, _), works)| of == by && *works);
    Some(match askers.iter().all(has_level) {
        true => FencingCheck::InPart(faults),
        false => FencingCheck::Fails(faults),
    })
}

fn fault(answer: &FencingAnswer) -> String {
    let FencingAnswer { agent, level, by, brief, .. } = answer;
    format!("{agent} (level {level}, asked by {by}): {brief}")
}

/// What all nodes' agents are given, of those that have any.
async fn given(store: &Store) -> Result<BTreeMap<NodeId, FencingConfig>, RecordError> {
    let mut documents = store.node_documents(Consistency::Stale).await?;
    documents.retain(|_, document| !document.fencing.is_empty());
    let mut given = BTreeMap::new();
    for member in store.cluster().members() {
        let name = member.name.parse::<Name>().ok();
        let Some(document) = name.and_then(|name| documents.remove(&name)) else { continue };
        let levels = document.fencing;
        let mut secrets = Vec::new();
        for name in secrets_of(&levels) {
            secrets.push(store.cluster().secret_revision(&name).await?);
        }
        given.insert(member.node_id, FencingConfig { levels, secrets });
    }
    Ok(given)
}

fn secrets_of(levels: &[FencingLevel]) -> Vec<Name> {
    let agents = levels.iter().flat_map(|level| &level.agents);
    agents.flat_map(|agent| agent.secrets.values()).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(by: &str, level: u32, error: &str) -> FencingAnswer {
        let (error, brief) = (format!("{error}, it said s3cret"), error.to_owned());
        let error = if brief.is_empty() { String::new() } else { error };
        let agent = "fence_x at pdu1".to_owned();
        FencingAnswer { level, agent, power: String::new(), error, by: by.to_owned(), brief }
    }

    fn judged<const N: usize>(answers: [FencingAnswer; N]) -> Option<FencingCheck> {
        judge(&Ok(TestFencingResponse { answers: answers.into(), silent: Vec::new() }))
    }

    #[test]
    fn one_whole_level_is_enough_for_each_that_could_lead() {
        let (well, bad) = (|by, level| answer(by, level, ""), |by, level| answer(by, level, "no"));
        let fault =
            |by: &str, level: u32| format!("fence_x at pdu1 (level {level}, asked by {by}): no");
        assert_eq!(judged([]), None);
        assert_eq!(judged([well("n1", 1), well("n2", 1)]), Some(FencingCheck::Works));
        let second = judged([bad("n1", 1), well("n1", 2), well("n2", 1)]);
        assert_eq!(second, Some(FencingCheck::InPart(vec![fault("n1", 1)])));
        // Half of a machine's power supplies switch nothing off.
        let half = judged([well("n1", 1), bad("n1", 1), well("n2", 1)]);
        assert_eq!(half, Some(FencingCheck::Fails(vec![fault("n1", 1)])));
    }

    #[test]
    fn what_cannot_be_used_fails_and_what_was_not_asked_says_nothing() {
        let missing =
            judge(&Err(Failure::new(Reason::FencingUnusable, "there is no secret `bmc`")));
        assert_eq!(missing, Some(FencingCheck::Fails(vec!["there is no secret `bmc`".to_owned()])));
        assert_eq!(judge(&Err(Failure::new(Reason::NodeUnreachable, "n2 does not answer"))), None);
    }
}
