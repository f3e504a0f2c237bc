//! What can switch a node off from outside: whether it does, and whether the leader knows beforehand that it
//! would not.

use std::collections::BTreeMap;

use ha_manager::{FencingCheck, PowerFencing};
use proto::NodeId;

use super::{Event, Index, World, node_id};

/// Each node's fence agents are asked about so often whether they would do it.
const CHECKED_EVERY_MS: u64 = 3_600_000;

impl World {
    pub(super) fn fail_fencing(&mut self, node: Index) {
        self.machines[node].fencing_fails_since_ms.get_or_insert(self.now_ms);
    }

    /// What the checks have found, of nodes that are up.
    pub(super) fn fencing_checks(&self) -> BTreeMap<NodeId, FencingCheck> {
        let known = self.machines.iter().filter(|machine| {
            let since_ms = machine.fencing_fails_since_ms;
            let asked = since_ms.is_some_and(|ms| self.now_ms >= ms + CHECKED_EVERY_MS);
            asked && machine.runs(self.now_ms)
        });
        let fails = || FencingCheck::Fails(vec!["its fence agent does not answer".to_owned()]);
        known.map(|machine| (machine.id, fails())).collect()
    }

    pub(super) fn switched_off(&mut self, by: Index, term: u64, node: Index, asked_ms: u64) {
        self.switching_off.remove(&node);
        let machine = &self.machines[node];
        let name = machine.name.clone();
        let outcome = match (machine.contact_ms > asked_ms, machine.fencing_fails_since_ms) {
            (true, _) => {
                self.tell(format!("{name}: is up and was not powered off by fencing"));
                None
            }
            (false, Some(_)) => {
                self.tell(format!("{name}: power fencing failed"));
                Some(PowerFencing::Failed)
            }
            (false, None) => {
                self.judge_reset(node);
                self.set_power(node, false);
                Some(PowerFencing::Confirmed)
            }
        };
        if let Some(leads) = self.machines[by].leads.as_mut().filter(|leads| leads.term == term) {
            leads.power.remove(&node_id(node));
            leads.power.extend(outcome.map(|power| (node_id(node), power)));
        }
        if self.machines[by].runs(self.now_ms) {
            self.push(10, Event::Plan(by));
        }
    }
}
