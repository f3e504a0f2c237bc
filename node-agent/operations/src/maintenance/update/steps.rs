//! The steps of a node's turn, on that node. Each can be repeated, and dropped at any await.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster::Consistency;
use ha_manager::ClusterState;
use ha_manager::forecast::{DrainEffect, forecast_drain};
use proto::{Name, NodeId, Reason};

use super::record::{self, Reboot, Run, Step, Turn};
use super::survey::Survey;
use super::{Updater, decide, host_failure};
use crate::access::Caller;
use crate::failure::Failure;
use crate::host::clock::boot_id;
use crate::host::packages;
use crate::maintenance::{absence, drain, leader_transfer};
use crate::task::history::StoredTask;
use crate::task::{TaskContext, TaskError};

const POLL: Duration = Duration::from_secs(1);
/// How long an offline node, or a resync without progress, is waited for.
const STALL_LIMIT: Duration = Duration::from_secs(10 * 60);
/// How long checks may fail: after a boot, pools and networks need time.
const CHECK_LIMIT: Duration = Duration::from_secs(5 * 60);
/// systemd forces a reboot after 30 minutes.
const REBOOT_LIMIT: Duration = Duration::from_secs(35 * 60);

impl Updater {
    /// Performs `turn.step`, and notes in `turn` what later steps need.
    pub(super) async fn perform(&self, run: &Run, turn: &mut Turn) -> Result<(), Failure> {
        self.require_own_host()?;
        self.require_no_shutdown()?;
        match turn.step {
            Step::Download => self.download(run, turn).await,
            Step::Drain => self.drain_node(run, turn).await,
            Step::Install => self.install(run, turn).await,
            Step::Reboot => self.reboot(run, turn).await,
            Step::Check => self.check_node(run, turn).await,
            Step::Resume => {
                let name = self.drain.peers.own_name();
                drain::resume(&self.drain.store, turn.node, &name, &run.user).await
            }
            Step::Sync => self.settle(run).await.map(drop),
            Step::Done => Ok(()),
        }
    }

    async fn download(&self, run: &Run, turn: &mut Turn) -> Result<(), Failure> {
        let versions = selected(run).await.map_err(host_failure)?;
        packages::download(&versions).await.map_err(host_failure)?;
        if turn.failed_checks.is_none() {
            turn.failed_checks = Some(self.failed_checks().await?.into_keys().collect());
        }
        let records = self.drain.store.nodes(Consistency::Linearizable).await?;
        let in_service = records.get(&turn.node).is_some_and(|it| !it.value.maintenance);
        turn.owns_drain |= in_service && !self.config.node.witness && run.reboot != Reboot::Never;
        Ok(())
    }

    async fn drain_node(&self, run: &Run, turn: &Turn) -> Result<(), Failure> {
        let Survey { view, snapshot, observations } = self.settle(run).await?;
        if self.config.node.witness {
            return Ok(());
        }
        let (store, id) = (&self.drain.store, turn.node);
        // The VMs that may remain although the user has not allowed them to stop.
        let (mut may_remain, mut threatened) = (BTreeSet::new(), Vec::new());
        for (vm, effect) in forecast_drain(&snapshot.state, &observations, &snapshot.policy, id) {
            match effect {
                DrainEffect::Migrates => {}
                DrainEffect::Stays(_) if !turn.expects_reboot => drop(may_remain.insert(vm)),
                DrainEffect::Stays(_) | DrainEffect::Restarts(_) => threatened.push(vm),
            }
        }
        let protected = protected_vms(&snapshot.state, id, run);
        threatened.retain(|vm| protected.contains(vm));
        refuse_to_stop(&threatened)?;

        self.require_no_shutdown()?;
        drain::set_maintenance(store, id, &self.drain.peers.own_name(), true).await?;
        leader_transfer::transfer_if_drained(store, id).await;
        if view.hosts.iter().all(|host| host.id == id || host.witness) {
            return Ok(());
        }
        // Not a listed task: it would fail for the VMs that are known to stay.
        let (task, caller) =
            (TaskContext::detached(&StoredTask::default()), Caller::local(&run.user));
        let failure = match drain::watch(&self.drain, &caller, &task, id).await {
            Ok(_) => return Ok(()),
            Err(TaskError::Failed(failure)) => failure,
            Err(_) => return Err(Failure::new(Reason::WrongState, "the node was resumed")),
        };
        let snapshot = store.observe(self.drain.timing).await?;
        let only_expected = protected_vms(&snapshot.state, id, run).is_subset(&may_remain);
        if failure.reason() == Reason::DrainIncomplete && only_expected {
            Ok(())
        } else {
            Err(failure)
        }
    }

    async fn install(&self, run: &Run, turn: &mut Turn) -> Result<(), Failure> {
        let directory = self.config.data_dir.join("update");
        let versions = async {
            let versions = selected(run).await?;
            self.require_no_shutdown().map(|()| versions).map_err(|failure| failure.to_string())
        };
        packages::install(&directory, &run.id, versions).await.map_err(host_failure)?;
        let reason = packages::reboot::reason().await.map_err(host_failure)?;
        turn.old_boot_id = run.reboot.applies(reason.is_some()).then(boot_id);
        Ok(())
    }

    async fn reboot(&self, run: &Run, turn: &Turn) -> Result<(), Failure> {
        if turn.old_boot_id != Some(boot_id()) {
            return Ok(());
        }
        if !self.machine.departure.is_leaving() {
            packages::reboot::check_modules().await.map_err(host_failure)?;
            let Survey { view, snapshot, .. } = self.settle(run).await?;
            if let Some(obstacle) = view.host(turn.node).and_then(|it| view.reboot_obstacle(it)) {
                return Err(Failure::new(Reason::WrongState, obstacle));
            }
            refuse_to_stop(&Vec::from_iter(protected_vms(&snapshot.state, turn.node, run)))?;
            // A write, so that a cancellation before this moment prevents the reboot.
            self.note(run, "the node to come back").await?;
            let id = absence::start(&self.machine, &Caller::local(&run.user), true, None).await?;
            if let Some(task) = self.machine.tasks.wait(&id).await.filter(|it| it.state != "done") {
                let cause = format!("task {id} ended as {}. {}", task.state, task.error);
                return Err(Failure::new(Reason::NodeShutdownFailed, cause.trim_end()));
            }
        }
        tokio::time::sleep(REBOOT_LIMIT).await;
        Err(Failure::new(Reason::NodeShutdownFailed, "the machine has not rebooted in 35 minutes"))
    }

    async fn check_node(&self, run: &Run, turn: &Turn) -> Result<(), Failure> {
        let (until, mut noted) = (Instant::now() + CHECK_LIMIT, String::new());
        let known = turn.failed_checks.clone().unwrap_or_default();
        loop {
            let mut failed = self.failed_checks().await?;
            failed.retain(|name, _| !known.contains(name));
            if failed.is_empty() {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(host_failure(Vec::from_iter(failed.into_values()).join("; ")));
            }
            let text = format!("checks to pass: {}", Vec::from_iter(failed.into_keys()).join(", "));
            if text != noted {
                self.note(run, &text).await?;
                noted = text;
            }
            tokio::time::sleep(POLL * 3).await;
        }
    }

    /// The failed results of `node check`, by name.
    async fn failed_checks(&self) -> Result<BTreeMap<String, String>, Failure> {
        let checks = self.checker.run().await?;
        let failed = checks.into_iter().filter(|check| check.status == "failed");
        let described = failed.map(|check| {
            let text = format!("check `{}`: {}: {}", check.name, check.found, check.remedy);
            (check.name, text)
        });
        Ok(described.collect())
    }

    /// Waits until all nodes are online and all replicated disks are in sync. A resync may take any
    /// time, as long as it makes progress.
    async fn settle(&self, run: &Run) -> Result<Survey, Failure> {
        let caller = Caller::local(&run.user);
        let (mut noted, mut counters, mut since) = (String::new(), Vec::new(), Instant::now());
        loop {
            let survey = self.survey(&caller).await?;
            let causes = survey.view.unsettled(run.reboot).join("; ");
            if causes.is_empty() {
                return Ok(survey);
            }
            let now = survey.view.sync_counters();
            if now != counters {
                (counters, since) = (now, Instant::now());
            } else if since.elapsed() > STALL_LIMIT {
                let cause = format!("no progress for 10 minutes: {causes}");
                return Err(Failure::new(Reason::WrongState, cause)
                    .with_remedy_after("; ", "see `clusterctl ha status`"));
            }
            if causes != noted {
                self.note(run, &format!("the cluster to recover: {causes}")).await?;
                noted = causes;
            }
            tokio::time::sleep(if survey.view.disks.is_empty() { POLL } else { POLL * 3 }).await;
        }
    }

    /// Records what the step waits for. Fails if the update has ended.
    async fn note(&self, run: &Run, text: &str) -> Result<(), Failure> {
        let edit = |run: &mut Run| text.clone_into(&mut run.waiting_for);
        if record::change(&self.drain.store, run, edit).await? {
            return Ok(());
        }
        Err(Failure::new(Reason::Cancelled, "the update has ended"))
    }
}

/// What this node still has to install.
async fn selected(run: &Run) -> Result<Vec<String>, String> {
    decide::select(&packages::pending().await?, &run.versions)
}

/// The VMs that run on a node, and that the user has not allowed to stop.
fn protected_vms(state: &ClusterState, node: NodeId, run: &Run) -> BTreeSet<Name> {
    let here = state.vms.iter().filter(|(_, vm)| vm.places().at == Some(node));
    let protected = here.filter(|(_, vm)| !run.may_stop.contains(&vm.placement.vm_id));
    protected.map(|(name, _)| name.clone()).collect()
}

fn refuse_to_stop(vms: &[Name]) -> Result<(), Failure> {
    if vms.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = vms.iter().map(Name::as_str).collect();
    let cause = format!("it would stop {}, which the plan did not list", names.join(", "));
    Err(Failure::new(Reason::NotMigratable, cause)
        .with_remedy("move these VMs, or run `clusterctl cluster update --stop-vms`"))
}
