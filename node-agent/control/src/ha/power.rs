//! Power fencing by the leader: which levels a node has, and what became of switching it off.
//!
//! Levels are in the node's document (`[[fencing]]`), their secrets in the cluster's store of these.
//! The levels themselves: [`crate::power`].
//!
//! A device that is not reached is tried again for as long as its level has time. A node that is heard
//! meanwhile is well (both may be behind one switch), or has just booted, and is no longer switched off.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use ha_manager::PowerFencing;
use proto::documents::{FencingAgent, NodeDocument};
use proto::{Name, NodeId};

use super::journal::Journal;
use crate::node::Node;
use crate::node::leader::Epoch;
use crate::power::{Agent, Denied, Level, Levels, OptionValue, Outcome, Programs, switched_on};

/// Why a node's levels cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoLevels {
    /// The document has none.
    #[error(
        "node {0} has no power fencing: give it [[fencing]] levels in nodes/{0}.toml (`clusterctl \
         config explain node.fencing`)"
    )]
    None(Name),
    /// A secret is missing, an option is refused.
    #[error("{0}")]
    Unusable(String),
}

impl NoLevels {
    fn unusable(error: impl ToString) -> Self {
        Self::Unusable(error.to_string())
    }
}

/// What of a node's levels can be judged without secrets: for whoever writes the document.
///
/// # Errors
/// The level (from 0), the agent in it (from 0), and why it is refused.
pub fn check(document: &NodeDocument) -> Result<(), (usize, usize, Denied)> {
    for (number, level) in document.fencing.iter().enumerate() {
        for (index, agent) in level.agents.iter().enumerate() {
            let secret = |_: &Name| Ok::<_, std::convert::Infallible>("secret".to_owned());
            let options = match options(agent, secret) {
                Ok(options) => options,
                Err(never) => match never {},
            };
            Agent::new(&agent.program, options).map_err(|denied| (number, index, denied))?;
        }
    }
    Ok(())
}

fn options<E>(
    agent: &FencingAgent,
    secret: impl Fn(&Name) -> Result<String, E>,
) -> Result<BTreeMap<String, OptionValue>, E> {
    let plain = agent.options.iter();
    let mut options: BTreeMap<String, OptionValue> =
        plain.map(|(key, value)| (key.clone(), OptionValue::Plain(value.clone()))).collect();
    for (key, name) in &agent.secrets {
        options.insert(key.clone(), OptionValue::Secret(secret(name)?));
    }
    Ok(options)
}

/// A node's levels, with their secrets.
///
/// # Errors
/// [`NoLevels`]
async fn levels(node: &Node, target: &Name) -> Result<Levels, NoLevels> {
    let documents = node.store.node_documents(Consistency::Stale).await;
    let documents = documents.map_err(NoLevels::unusable)?;
    let document = documents.get(target).filter(|document| !document.fencing.is_empty());
    let document = document.ok_or_else(|| NoLevels::None(target.clone()))?;
    let mut levels = Vec::new();
    for level in &document.fencing {
        let mut agents = Vec::new();
        for agent in &level.agents {
            let mut secrets = BTreeMap::new();
            for name in agent.secrets.values() {
                let secret = node.cluster().secret(name).await.map_err(NoLevels::unusable)?;
                let text = std::str::from_utf8(&secret).map_err(NoLevels::unusable)?;
                secrets.insert(name.clone(), text.to_owned());
            }
            let find =
                |name: &Name| Ok::<_, NoLevels>(secrets.get(name).cloned().unwrap_or_default());
            let agent = Agent::new(&agent.program, options(agent, find)?);
            agents.push(agent.map_err(NoLevels::unusable)?);
        }
        let limit = Duration::from_millis(level.timeout.as_ms());
        levels.push(Level { agents, limit });
    }
    Levels::new(levels).map_err(NoLevels::unusable)
}

/// How soon a node that is heard again is no longer switched off.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Switches a silent node off, in a task of its own: what becomes of it is seen by the next plan.
pub(super) fn switch_off(node: &Arc<Node>, target: NodeId, epoch: Epoch, reason: String) {
    if !node.leader.begin_power_off(target, epoch, node.cluster().contact_ms(target)) {
        return;
    }
    let journal = Journal::of(node, target);
    journal.tell(reason);
    let node = node.clone();
    tokio::spawn(async move {
        let _at_work = node.leader.devices.take().await;
        let outcome = tokio::select! {
            biased;
            // This ends the agents that are at work.
            () = called_off(&node, target, epoch) => None,
            outcome = off(&node, target, &journal) => Some(outcome),
        };
        if outcome.is_none() {
            undo(&node, target, epoch, &journal).await;
        }
        node.leader.end_power_off(target, epoch, outcome);
        // Its lease may have ended before, and it is fenced already.
        let fenced = proto::keys::fenced(target);
        let fenced = node.cluster().get(&fenced, Consistency::Linearizable).await;
        if outcome == Some(PowerFencing::Confirmed)
            && fenced.is_ok_and(|(record, _)| record.is_some())
            && node.leader.take_confirmed_off(target)
        {
            after_fencing(&node, target, &journal).await;
        }
    });
}

/// The node is fenced and confirmed off. Other nodes may finish its operations, and it may start again.
pub(super) async fn after_fencing(node: &Node, target: NodeId, journal: &Journal) {
    if let Err(failure) = node.operations.confirm_off(target).await {
        tracing::warn!("the tasks of node {} still wait for it: {failure}", node.name_of(target));
    }
    switch_on(node, target, journal).await;
}

async fn off(node: &Node, target: NodeId, journal: &Journal) -> PowerFencing {
    // Work on the network may have begun since.
    if !matches!(node.store.disarmed().await, Ok(None)) {
        journal.tell("not switched off from outside: HA is disarmed, or may be".to_owned());
        return PowerFencing::Failed;
    }
    let outcome = match levels_of(node, target).await {
        Ok(levels) => levels.off(&Programs::installed()).await,
        Err(error) => {
            journal.tell(format!("could not be switched off from outside: {error}"));
            return PowerFencing::Failed;
        }
    };
    journal.tell(outcome.brief());
    match outcome {
        Outcome::Confirmed { .. } => PowerFencing::Confirmed,
        Outcome::Failed { .. } => PowerFencing::Failed,
    }
}

/// Returns when the node is not to be switched off any more.
async fn called_off(node: &Node, target: NodeId, epoch: Epoch) {
    while node.leader.wants_off(target, epoch, node.cluster().contact_ms(target)) {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// A node that was heard while it was being switched off has all its power back: one of two supplies may
/// be off by now. Not once another node leads: that may be switching it off in its turn, and would take
/// it to be off with one supply on again.
async fn undo(node: &Node, target: NodeId, epoch: Epoch, journal: &Journal) {
    let give = async {
        journal.tell("is up, and not switched off from outside".to_owned());
        if let Ok(levels) = levels_of(node, target).await {
            give_power(&levels, journal).await;
        }
    };
    tokio::select! {
        biased;
        () = deposed(node, epoch) => journal.tell(format!(
            "not switched off from outside by {}, which is no longer the leader: if the node has \
             several power supplies, check that all are on",
            node.name()
        )),
        () = give => {}
    }
}

/// Returns when this node leads no more, or anew.
pub(super) async fn deposed(node: &Node, epoch: Epoch) {
    while node.leader.epoch() == Some(epoch) {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

pub(super) async fn levels_of(node: &Node, target: NodeId) -> Result<Levels, NoLevels> {
    let name = node.name_of(target).parse::<Name>().map_err(NoLevels::unusable)?;
    levels(node, &name).await
}

/// Switches a node that was switched off and is fenced on again, if its document lets it.
async fn switch_on(node: &Node, target: NodeId, journal: &Journal) {
    let name = node.name_of(target);
    let documents = node.store.node_documents(Consistency::Stale).await.unwrap_or_default();
    let wanted = documents.iter().any(|(node, said)| node.as_str() == name && said.power_on);
    if !wanted {
        return journal.tell("stays off, as its document says (power_on)".to_owned());
    }
    let _at_work = node.leader.devices.take().await;
    match levels_of(node, target).await {
        Ok(levels) => give_power(&levels, journal).await,
        Err(error) => journal.tell(format!("stays off: {error}")),
    }
}

async fn give_power(levels: &Levels, journal: &Journal) {
    let reports = levels.on(&Programs::installed()).await;
    for agent in reports.iter().flat_map(|level| &level.agents) {
        if let Err(error) = &agent.answer {
            tracing::warn!("power fencing: {}: {error}", agent.agent);
        }
    }
    journal.tell(switched_on(&reports));
}
