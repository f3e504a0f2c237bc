//! `cluster update`: installs the nodes' pending packages, one node at a time.
//!
//! ```text
//!  download ─► drain ─► install ─► reboot ─► check ─► resume ─► sync ─► the next node
//! ```
//!
//! One record holds the whole update. The node whose turn it is performs its own steps and notes each
//! in the record, so neither a new leader nor a new agent has anything to take over.
//!
//! Invariants: a node is drained or rebooted only while all nodes are online and all replicated disks
//! are in sync. No VM is stopped unless the user has named it. The feature level is never raised.
//! A `cluster shutdown` cancels the update, and no step begins on a node that takes part in one.

mod decide;
mod record;
mod runner;
mod steps;
mod survey;

use cluster::Consistency;
use proto::v1::{ClusterUpdate, ClusterUpdatePlan, NodeUpdateProgress};
use proto::{Level, Reason};

use self::record::{Reboot, Run, State, Step};
pub use self::runner::follow;
pub use super::handles::Updater;
use crate::access::Caller;
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::store::Store;

fn host_failure(message: String) -> Failure {
    Failure::new(Reason::FailedPrecondition, message)
}

fn require_idle(last: Option<&Run>) -> Result<(), Failure> {
    match last.filter(|run| run.state == State::Running) {
        Some(run) => {
            let cause = format!("an update that {} started is still running", run.user);
            Err(Failure::new(Reason::WrongState, cause)
                .with_remedy("see `clusterctl cluster update status`"))
        }
        None => Ok(()),
    }
}

/// `None`: no update is running.
async fn cancel_running(store: &Store, cause: &str, user: &str) -> Result<Option<Run>, Failure> {
    let why = Failure::new(Reason::Cancelled, cause);
    loop {
        let (run, revision) = record::read(store, Consistency::Linearizable).await?;
        let Some(mut run) = run.filter(|run| run.state == State::Running) else { return Ok(None) };
        run.halt(State::Cancelled, &why, unix_ms());
        if record::write(store, &run, revision, user).await? {
            return Ok(Some(run));
        }
    }
}

/// Keeps an update from continuing at power-on, and returns whether this call has cancelled one. Needs
/// a quorum only if this node knows of a running update.
pub(super) async fn cancel_for_shutdown(store: &Store) -> Result<bool, Failure> {
    let (last, _) = record::read(store, Consistency::Stale).await?;
    if last.is_none_or(|run| run.state != State::Running) {
        return Ok(false);
    }
    Ok(cancel_running(store, "cancelled by a cluster shutdown", "system").await?.is_some())
}

impl Updater {
    fn require_no_shutdown(&self) -> Result<(), Failure> {
        if self.machine.departure.cluster_task().is_none() {
            return Ok(());
        }
        Err(Failure::new(Reason::WrongState, "the cluster is shutting down")
            .with_remedy("update it after power-on"))
    }

    fn require_level(&self) -> Result<(), Failure> {
        if self.drain.store.cluster().level() >= Level::TWO {
            return Ok(());
        }
        Err(Failure::new(Reason::FeatureLevelTooLow, "`cluster update` needs feature level 2")
            .with_remedy("upgrade the nodes with apt, and run `clusterctl cluster upgrade finish`"))
    }

    /// What an update would do. Refused during one, whose package lists must not change.
    pub async fn check(
        &self,
        caller: &Caller,
        reboot: &str,
        refresh: bool,
    ) -> Result<ClusterUpdatePlan, Failure> {
        let reboot = Reboot::parse(reboot)?;
        self.require_level()?;
        let (last, _) = record::read(&self.drain.store, Consistency::Linearizable).await?;
        require_idle(last.as_ref())?;
        Ok(self.plan(caller, reboot, refresh, last.as_ref()).await?.shown)
    }

    /// Records a new update, which the first node then begins.
    pub async fn start(
        &self,
        caller: &Caller,
        reboot: &str,
        stop_vms: &[String],
    ) -> Result<ClusterUpdate, Failure> {
        let (store, reboot) = (&self.drain.store, Reboot::parse(reboot)?);
        self.require_level()?;
        let (last, revision) = record::read(store, Consistency::Linearizable).await?;
        require_idle(last.as_ref())?;
        let plan = self.plan(caller, reboot, false, last.as_ref()).await?;
        if !plan.shown.obstacles.is_empty() {
            return Err(Failure::new(Reason::WrongState, plan.shown.obstacles.join("; ")));
        }
        let mut unnamed: Vec<String> = plan.shown.vms.iter().map(|it| it.vm.clone()).collect();
        unnamed.retain(|vm| !stop_vms.contains(vm));
        if !unnamed.is_empty() {
            let cause = format!("the update would stop {}", unnamed.join(", "));
            return Err(Failure::new(Reason::NotMigratable, cause)
                .with_remedy("move these VMs first, or allow it with `--stop-vms`"));
        }
        let (now, is_empty) = (unix_ms(), plan.turns.is_empty());
        let run = Run {
            id: uuid::Uuid::new_v4().to_string(),
            user: caller.user.clone(),
            state: if is_empty { State::Done } else { State::Running },
            started_unix_ms: now,
            ended_unix_ms: if is_empty { now } else { 0 },
            reboot,
            versions: plan
                .shown
                .nodes
                .iter()
                .flat_map(|it| decide::versions(&it.packages))
                .collect(),
            may_stop: plan.interrupted,
            turns: plan.turns,
            ..Run::default()
        };
        self.require_no_shutdown()?;
        if !record::write(store, &run, revision, &caller.user).await? {
            return Err(Failure::contended("the cluster's update"));
        }
        Ok(self.show(&run).await)
    }

    /// The running update or the last one. Without a quorum, as this node last knew it.
    pub async fn status(&self) -> Result<ClusterUpdate, Failure> {
        let (run, _) = match record::read(&self.drain.store, Consistency::Linearizable).await {
            Ok(read) => read,
            Err(_) => record::read(&self.drain.store, Consistency::Stale).await?,
        };
        Ok(match run {
            Some(run) => self.show(&run).await,
            None => ClusterUpdate { state: "none".to_owned(), ..ClusterUpdate::default() },
        })
    }

    /// Ends the update. The current node stays as it is, also if it is drained.
    pub async fn cancel(&self, caller: &Caller) -> Result<ClusterUpdate, Failure> {
        let cause = format!("cancelled by {}", caller.user);
        let Some(run) = cancel_running(&self.drain.store, &cause, &caller.user).await? else {
            return Err(Failure::new(Reason::WrongState, "no update is running"));
        };
        Ok(self.show(&run).await)
    }

    async fn show(&self, run: &Run) -> ClusterUpdate {
        let records = self.drain.store.nodes(Consistency::Stale).await.unwrap_or_default();
        let current = run.unfinished().map(|turn| turn.node);
        let nodes = run.turns.iter().map(|turn| {
            let has_begun = turn.step == Step::Done || Some(turn.node) == current;
            let is_drained = records.get(&turn.node).is_some_and(|it| it.value.maintenance);
            NodeUpdateProgress {
                node: self.drain.peers.name_of(turn.node),
                step: if has_begun { turn.step.word() } else { "waiting" }.to_owned(),
                rebooted: turn.old_boot_id.is_some() && turn.step > Step::Reboot,
                drained: turn.holds_drain() && is_drained,
            }
        });
        ClusterUpdate {
            state: run.state.word().to_owned(),
            user: run.user.clone(),
            started_unix_ms: run.started_unix_ms,
            ended_unix_ms: run.ended_unix_ms,
            nodes: nodes.collect(),
            waiting_for: run.waiting_for.clone(),
            error: run.error.clone(),
            reason: run.reason.clone(),
        }
    }
}
