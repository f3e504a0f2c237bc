//! Each node's loop: performs the node's steps, and records their outcome. On the leader, it also halts
//! an update whose node does not come back.

use std::time::{Duration, Instant};

use cluster::Consistency;
use ha_manager::Verdict;
use proto::{NodeId, Reason};

use super::Updater;
use super::record::{self, Run, State};
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::host::telemetry::LastFailure;
use crate::task::TaskError;

const TICK: Duration = Duration::from_millis(500);
/// How long the node whose turn it is may be silent, as during its reboot.
const SILENCE_LIMIT: Duration = Duration::from_secs(30 * 60);

/// Never returns.
pub async fn follow(updater: Updater) {
    let (mut last_seen, mut last_failure) = (Instant::now(), LastFailure::default());
    loop {
        let read = record::read(&updater.drain.store, Consistency::Stale).await;
        let run = read.ok().and_then(|(run, _)| run).unwrap_or_default();
        let node = run.current().map(|turn| turn.node);
        let silent = node.filter(|node| updater.is_silent(*node));
        if silent.is_none() {
            last_seen = Instant::now();
        }
        let outcome = if let Some(node) = silent {
            updater.give_up(&run, node, last_seen.elapsed()).await.map(|()| false)
        } else if node == Some(updater.machine.node_id) && !updater.machine.departure.is_final() {
            updater.advance().await
        } else {
            Ok(false)
        };
        match outcome {
            Ok(true) => continue,
            Ok(false) => {}
            Err(failure) => {
                if last_failure.note(&failure) {
                    tracing::warn!("the cluster update is delayed: {failure}");
                }
            }
        }
        tokio::time::sleep(TICK).await;
    }
}

/// An election or a lost quorum is no failure of the update: the step is repeated.
fn is_transient(failure: &Failure) -> bool {
    matches!(
        failure.reason(),
        Reason::NoQuorum
            | Reason::LeaderChanging
            | Reason::OutcomeUnknown
            | Reason::NodeUnreachable
            | Reason::Unavailable
            | Reason::Conflict
    )
}

impl Updater {
    /// Performs this node's current step, and returns whether the record has changed.
    async fn advance(&self) -> Result<bool, Failure> {
        let store = &self.drain.store;
        let run = record::read(store, Consistency::Linearizable).await?.0.unwrap_or_default();
        let own = run.current().filter(|turn| turn.node == self.machine.node_id);
        let Some(mut turn) = own.cloned() else { return Ok(false) };
        tracing::info!(step = turn.step.word(), "cluster update");
        let outcome = tokio::select! {
            outcome = self.perform(&run, &mut turn) => outcome,
            () = self.ended(&run) => return Ok(false),
        };
        match outcome {
            Ok(()) => record::change(store, &run, |run| run.complete_step(&turn, unix_ms())).await,
            // The next agent repeats a step that the end of this one has disturbed.
            Err(failure) if is_transient(&failure) || self.machine.departure.is_final() => {
                Err(failure)
            }
            Err(failure) => self.fail(&run, &failure).await.map(|()| false),
        }
    }

    /// Returns when the update has been cancelled or halted by the leader, or the cluster shuts down.
    async fn ended(&self, run: &Run) {
        while self.require_no_shutdown().is_ok() {
            tokio::time::sleep(TICK).await;
            if let Ok((now, _)) = record::read(&self.drain.store, Consistency::Stale).await
                && !now.is_some_and(|now| now.is_still_at(run))
            {
                return;
            }
        }
    }

    /// Halts the update, and reports that as a failed task, which causes a notification.
    async fn fail(&self, run: &Run, failure: &Failure) -> Result<(), Failure> {
        let Some(turn) = run.current() else { return Ok(()) };
        let node = self.drain.peers.name_of(turn.node);
        let cause = format!("node {node}, step {}: {failure}", turn.step.word());
        let failure = Failure::new(failure.reason(), cause);
        let store = &self.drain.store;
        if record::change(store, run, |run| run.halt(State::Failed, &failure, unix_ms())).await? {
            let work = move |_| std::future::ready(Err(TaskError::Failed(failure)));
            self.drain.tasks.start("cluster.update", &node, &run.user, work)?;
        }
        Ok(())
    }

    /// Whether this node leads, and gets no heartbeats from another one.
    fn is_silent(&self, node: NodeId) -> bool {
        let own = self.machine.node_id;
        if node == own || self.drain.store.cluster().leader() != Some(own) {
            return false;
        }
        let seen = self.drain.leader.verdicts(std::iter::once(node));
        !matches!(seen.verdicts.get(&node), Some(Verdict::Alive { .. }))
    }

    async fn give_up(&self, run: &Run, node: NodeId, silence: Duration) -> Result<(), Failure> {
        let is_member = self.drain.store.cluster().members().iter().any(|it| it.node_id == node);
        let failure = if !is_member {
            Failure::new(Reason::NodeNotFound, "it was removed from the cluster")
        } else if silence > SILENCE_LIMIT {
            Failure::new(Reason::NodeUnreachable, "it has not answered for 30 minutes")
                .with_remedy("check its console")
        } else {
            return Ok(());
        };
        self.fail(run, &failure).await
    }
}
