//! The results of power fencing checks, and which node is checked next.

use std::collections::{BTreeMap, BTreeSet};

use ha_manager::FencingCheck;
use proto::documents::FencingLevel;
use proto::{NodeId, Revision};

/// Between two checks of a node.
const EVERY_MS: u64 = 3_600_000;
/// The same where the last one found something, or came to nothing. Not sooner: some devices lock an account after a
/// few wrong passwords.
const AFTER_FAULT_MS: u64 = 900_000;

/// What a node's agents are given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FencingConfig {
    pub(crate) levels: Vec<FencingLevel>,
    /// When each of their secrets was last set.
    pub(crate) secrets: Vec<Option<Revision>>,
}

/// What was found, by node, for as long as its agents are given the same.
#[derive(Debug, Default)]
pub(crate) struct Checks(BTreeMap<NodeId, CheckResult>);

#[derive(Debug)]
pub(crate) struct CheckResult {
    pub(crate) given: FencingConfig,
    pub(crate) at_ms: u64,
    /// `None`: nobody could be asked.
    pub(crate) found: Option<FencingCheck>,
}

impl CheckResult {
    fn due_ms(&self) -> u64 {
        let works = self.found == Some(FencingCheck::Works);
        self.at_ms.saturating_add(if works { EVERY_MS } else { AFTER_FAULT_MS })
    }
}

impl Checks {
    pub(crate) fn found(&self) -> BTreeMap<NodeId, FencingCheck> {
        let found = self.0.iter();
        found.filter_map(|(node, checked)| Some((*node, checked.found.clone()?))).collect()
    }

    /// Whose agents are to be asked now: of those that are `heard`, whoever waits longest.
    pub(crate) fn next(
        &mut self,
        given: &BTreeMap<NodeId, FencingConfig>,
        heard: &BTreeSet<NodeId>,
        now_ms: u64,
    ) -> Option<NodeId> {
        self.0.retain(|node, checked| given.get(node) == Some(&checked.given));
        let due_ms = |node: &NodeId| self.0.get(node).map_or(0, CheckResult::due_ms);
        let due = given.keys().filter(|node| heard.contains(*node));
        let due = due.map(|node| (due_ms(node), *node)).filter(|(due_ms, _)| *due_ms <= now_ms);
        due.min().map(|(_, node)| node)
    }

    /// Gives what was found before. That holds on where nobody could be asked.
    pub(crate) fn note(&mut self, node: NodeId, mut checked: CheckResult) -> Option<FencingCheck> {
        let same = |before: &CheckResult| before.given == checked.given;
        let before = self.0.remove(&node).filter(same).and_then(|before| before.found);
        checked.found = checked.found.or_else(|| before.clone());
        self.0.insert(node, checked);
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn given(secret: u64) -> FencingConfig {
        FencingConfig { levels: Vec::new(), secrets: vec![Some(Revision(secret))] }
    }

    fn checked(at_ms: u64, found: FencingCheck) -> CheckResult {
        CheckResult { given: given(1), at_ms, found: Some(found) }
    }

    #[test]
    fn each_node_has_its_turn_each_hour_and_soon_after_a_fault_or_a_change() {
        let mut checks = Checks::default();
        let mut all = BTreeMap::from([(A, given(1)), (B, given(1))]);
        let (both, one) = (BTreeSet::from([A, B]), BTreeSet::from([A]));
        assert_eq!(checks.next(&all, &both, 5), Some(A));
        checks.note(A, checked(5, FencingCheck::Works));
        assert_eq!(checks.next(&all, &both, 6), Some(B));
        assert_eq!(checks.next(&all, &one, 6), None, "the other is silent");
        checks.note(B, checked(6, FencingCheck::Fails(Vec::new())));
        assert_eq!(checks.next(&all, &both, 7), None);
        assert_eq!(checks.next(&all, &both, 6 + AFTER_FAULT_MS), Some(B));
        checks.note(B, checked(9, FencingCheck::Works));
        assert_eq!(checks.next(&all, &both, 4 + EVERY_MS), None);
        assert_eq!(checks.next(&all, &both, 9 + EVERY_MS), Some(A), "it waits longer");
        let unasked = CheckResult { found: None, ..checked(9, FencingCheck::Works) };
        assert_eq!(checks.note(A, unasked), Some(FencingCheck::Works));
        assert_eq!(checks.found()[&A], FencingCheck::Works);
        // Another password: what the last one came to says nothing any more.
        all.insert(B, given(2));
        assert_eq!(checks.next(&all, &both, 10), Some(B));
        assert_eq!(checks.found().keys().collect::<Vec<_>>(), [&A]);
        all.remove(&A);
        checks.next(&all, &one, 11);
        assert!(checks.found().is_empty());
    }
}
