//! The record of the running update, or of the last one, and its transitions. Needs feature level 2.

use std::collections::BTreeSet;

use cluster::{Consistency, Txn};
use proto::record::Unknown;
use proto::{NodeId, Reason, Revision, VmId, keys};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::store::{Store, json};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Reboot {
    #[default]
    IfNeeded,
    Always,
    /// Nodes are not drained either.
    Never,
}

impl Reboot {
    pub(super) fn parse(word: &str) -> Result<Self, Failure> {
        match word {
            "" | "if-needed" => Ok(Self::IfNeeded),
            "always" => Ok(Self::Always),
            "never" => Ok(Self::Never),
            _ => Err(Failure::new(Reason::InvalidArgument, "`reboot` has an unknown value")
                .with_remedy("use if-needed, always or never")),
        }
    }

    pub(super) fn applies(self, is_needed: bool) -> bool {
        self == Self::Always || self == Self::IfNeeded && is_needed
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum State {
    #[default]
    Running,
    Done,
    Failed,
    Cancelled,
}

impl State {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// In their order. Each can be repeated after an interruption.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    #[default]
    Download,
    Drain,
    Install,
    Reboot,
    Check,
    Resume,
    Sync,
    Done,
}

impl Step {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Download => "download",
            Self::Drain => "drain",
            Self::Install => "install",
            Self::Reboot => "reboot",
            Self::Check => "check",
            Self::Resume => "resume",
            Self::Sync => "sync",
            Self::Done => "done",
        }
    }
}

/// One node's part of an update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Turn {
    pub(super) node: NodeId,
    pub(super) step: Step,
    /// The plan has announced a reboot.
    pub(super) expects_reboot: bool,
    /// The drain is the update's, so the update ends it. A node that an operator has drained stays so.
    pub(super) owns_drain: bool,
    /// The checks that failed before the update, and so do not halt it. `None`: not run yet.
    pub(super) failed_checks: Option<BTreeSet<String>>,
    /// The boot that a reboot has to end. Set after the installation; `None`: no reboot.
    pub(super) old_boot_id: Option<String>,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

impl Turn {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            step: Step::default(),
            expects_reboot: false,
            owns_drain: false,
            failed_checks: None,
            old_boot_id: None,
            unknown: Unknown::default(),
        }
    }

    /// Whether a drain of the node is the update's. After the step `resume`, it is an operator's.
    pub(super) fn holds_drain(&self) -> bool {
        self.owns_drain && self.step <= Step::Resume
    }

    fn next_step(&self, reboot: Reboot) -> Step {
        match self.step {
            Step::Download if reboot == Reboot::Never => Step::Install,
            Step::Download => Step::Drain,
            Step::Drain => Step::Install,
            Step::Install if self.old_boot_id.is_some() => Step::Reboot,
            Step::Install | Step::Reboot => Step::Check,
            Step::Check if self.owns_drain => Step::Resume,
            Step::Check | Step::Resume => Step::Sync,
            Step::Sync | Step::Done => Step::Done,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) id: String,
    pub(super) user: String,
    pub(super) state: State,
    pub(super) started_unix_ms: u64,
    pub(super) ended_unix_ms: u64,
    pub(super) reboot: Reboot,
    /// Each `NAME=VERSION` that was pending on some node at the start.
    pub(super) versions: BTreeSet<String>,
    /// The VMs that the user has allowed to stop.
    pub(super) may_stop: Vec<VmId>,
    pub(super) turns: Vec<Turn>,
    pub(super) waiting_for: String,
    pub(super) error: String,
    pub(super) reason: String,
    #[serde(flatten)]
    pub(super) unknown: Unknown,
}

impl Run {
    /// The turn that is in progress, or at which the update has halted.
    pub(super) fn unfinished(&self) -> Option<&Turn> {
        self.turns.iter().find(|turn| turn.step != Step::Done)
    }

    pub(super) fn current(&self) -> Option<&Turn> {
        self.unfinished().filter(|_| self.state == State::Running)
    }

    /// Whether this is the same update as `earlier`, and still at the same step.
    pub(super) fn is_still_at(&self, earlier: &Self) -> bool {
        let position = |run: &Self| run.current().map(|turn| (turn.node, turn.step));
        self.id == earlier.id && position(self).is_some() && position(self) == position(earlier)
    }

    /// Ends the current step. `turn` has what the step has found out.
    pub(super) fn complete_step(&mut self, turn: &Turn, now_unix_ms: u64) {
        let step = turn.next_step(self.reboot);
        if let Some(own) = self.turns.iter_mut().find(|it| it.node == turn.node) {
            *own = Turn { step, ..turn.clone() };
        }
        self.waiting_for.clear();
        if self.unfinished().is_none() {
            (self.state, self.ended_unix_ms) = (State::Done, now_unix_ms);
        }
    }

    pub(super) fn halt(&mut self, state: State, failure: &Failure, now_unix_ms: u64) {
        (self.state, self.ended_unix_ms) = (state, now_unix_ms);
        (self.error, self.reason) = (failure.to_string(), failure.reason().to_string());
        self.waiting_for.clear();
    }
}

/// An unreadable record counts as none, so that a new update can replace it.
pub(super) async fn read(
    store: &Store,
    consistency: Consistency,
) -> Result<(Option<Run>, Revision), Failure> {
    let read = store.record_if_readable::<Run>(keys::CLUSTER_UPDATE, consistency).await?;
    Ok(read.map_or((None, Revision(0)), |it| (it.value, it.revision)))
}

/// `false`: the record is no longer at `revision`.
pub(super) async fn write(
    store: &Store,
    run: &Run,
    revision: Revision,
    user: &str,
) -> Result<bool, Failure> {
    let txn = Txn::new().if_revision(keys::CLUSTER_UPDATE, revision);
    let txn = txn.put(keys::CLUSTER_UPDATE, json(run)).by(user);
    Ok(store.cluster().txn(txn).await?.committed())
}

/// Edits the record. `false`: the update has left the step that it has in `earlier`.
pub(super) async fn change(
    store: &Store,
    earlier: &Run,
    edit: impl Fn(&mut Run),
) -> Result<bool, Failure> {
    loop {
        let (run, revision) = read(store, Consistency::Linearizable).await?;
        let Some(mut run) = run.filter(|run| run.is_still_at(earlier)) else { return Ok(false) };
        edit(&mut run);
        if write(store, &run, revision, "system").await? {
            return Ok(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps of an update of two nodes. Only node 1 reboots, and an operator has drained node 2.
    fn steps(reboot: Reboot) -> String {
        let turns = vec![Turn::new(NodeId(1)), Turn::new(NodeId(2))];
        let (mut run, mut steps) = (Run { reboot, turns, ..Run::default() }, Vec::new());
        while let Some(mut turn) = run.current().cloned() {
            steps.push(format!("{}:{}", turn.node.0, turn.step.word()));
            turn.owns_drain = turn.node == NodeId(1) && reboot != Reboot::Never;
            turn.old_boot_id = turn.owns_drain.then(String::new);
            let earlier = run.clone();
            run.complete_step(&turn, 7);
            assert!(earlier.is_still_at(&earlier) && !run.is_still_at(&earlier));
            run = serde_json::from_slice(&json(&run)).unwrap();
        }
        assert_eq!((run.state, run.ended_unix_ms), (State::Done, 7));
        steps.join(" ")
    }

    #[test]
    fn a_node_begins_only_after_the_one_before_is_in_sync() {
        let expected = "1:download 1:drain 1:install 1:reboot 1:check 1:resume 1:sync \
                        2:download 2:drain 2:install 2:check 2:sync";
        assert_eq!(steps(Reboot::IfNeeded), expected);
        let expected = "1:download 1:install 1:check 1:sync 2:download 2:install 2:check 2:sync";
        assert_eq!(steps(Reboot::Never), expected);
    }

    #[test]
    fn a_step_of_a_halted_or_replaced_update_changes_nothing() {
        let earlier = Run { turns: vec![Turn::new(NodeId(1))], ..Run::default() };
        assert!(!Run { id: "next".into(), ..earlier.clone() }.is_still_at(&earlier));
        let mut run = earlier.clone();
        run.halt(State::Cancelled, &Failure::new(Reason::Cancelled, "by ann"), 7);
        assert!(!run.is_still_at(&earlier) && run.unfinished().is_some());
    }
}
