//! The actions that apply to one VM or to several: start, shutdown, reboot, stop, reset, pause,
//! resume, refresh and delete. Each VM gets its own request and its own task.

use std::collections::BTreeSet;

use proto::v1;
use proto::v1::vms_client::VmsClient;
use serde::Serialize;

use super::select::{Targets, name_of};
use crate::connect::Session;
use crate::failure::{Exit, Failure, printable};
use crate::output::{self, or_dash};
use crate::terminal::confirmed;
use crate::wait::OnInterrupt;

/// Tasks that run at the same time.
const AT_ONCE: usize = 32;

#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    Start,
    Shutdown { timeout_s: u32, force: bool },
    Reboot { timeout_s: u32, force: bool },
    Stop,
    Reset,
    Pause,
    Resume,
    Refresh,
    Delete { with_disks: bool, yes: bool },
}

impl Action {
    fn verb(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Shutdown { .. } => "shut down",
            Self::Reboot { .. } => "reboot",
            Self::Stop => "stop",
            Self::Reset => "reset",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Refresh => "refresh",
            Self::Delete { .. } => "delete",
        }
    }

    fn what(self, vm: &str) -> String {
        format!("{} vm {vm}", self.verb())
    }

    /// Whether there is nothing to do for a VM that a filter has selected.
    fn skips(self, vm: &v1::Vm) -> bool {
        let phase = vm.phase.as_str();
        let is_off = matches!(phase, "stopped" | "error" | "unplaceable");
        match self {
            Self::Start => {
                vm.template || matches!(phase, "starting" | "started" | "migrating" | "relocating")
            }
            Self::Stop => phase == "stopped" && vm.requested != "started",
            Self::Shutdown { .. } | Self::Reboot { .. } => is_off,
            Self::Reset | Self::Pause | Self::Resume => is_off,
            Self::Refresh => !vm.old_vmm,
            Self::Delete { .. } => false,
        }
    }

    /// Gives the task's ID.
    async fn begin(self, session: &Session, vm: &str) -> Result<String, Failure> {
        let mut client = VmsClient::new(session.channel.clone());
        let plain = v1::VmRequest { vm: vm.to_owned() };
        let timed =
            |timeout_s, force| v1::ShutdownVmRequest { vm: vm.to_owned(), timeout_s, force };
        let call = async {
            match self {
                Self::Start => client.start(plain).await,
                Self::Shutdown { timeout_s, force } => {
                    client.shutdown(timed(timeout_s, force)).await
                }
                Self::Reboot { timeout_s, force } => client.reboot(timed(timeout_s, force)).await,
                Self::Stop => client.stop(plain).await,
                Self::Reset => client.reset(plain).await,
                Self::Pause => client.pause(plain).await,
                Self::Resume => client.resume(plain).await,
                Self::Refresh => client.refresh(plain).await,
                Self::Delete { with_disks: false, .. } => client.delete(plain).await,
                Self::Delete { with_disks: true, .. } => client.delete_with_disks(plain).await,
            }
        };
        Ok(session.call(&self.what(vm), call).await?.task_id)
    }
}

#[derive(Debug, Serialize)]
struct Outcomes {
    results: Vec<Outcome>,
}

#[derive(Debug, Serialize)]
struct Outcome {
    vm: String,
    /// `done`, `failed` or `skipped`; `running` if the task was not waited for; `not-requested`
    /// after an interruption.
    state: &'static str,
    task_id: String,
    /// As `-o json` prints a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<serde_json::Value>,
}

const NOT_REQUESTED: &str = "not-requested";

pub(super) async fn run(
    session: &Session,
    action: Action,
    targets: Targets,
) -> Result<(), Failure> {
    if let [vm] = targets.vms.as_slice() {
        let task_id = action.begin(session, vm).await?;
        return session.finish(&action.what(vm), &task_id).await;
    }
    let mut results = choose(session, action, targets).await?;
    let failures = perform(session, action, &mut results).await;
    let count = results.len();
    output::print(session.global.output, &Outcomes { results }, table)?;
    // An interruption or a timeout is the last failure, and decides the exit code.
    let ended = failures.last().filter(|last| ends_waiting(last));
    match ended.or(failures.first()) {
        None => Ok(()),
        Some(failure) => {
            let what = format!("cannot {} {} of {count} VMs", action.verb(), failures.len());
            Err(Failure::new(failure.exit, what))
        }
    }
}

fn ends_waiting(failure: &Failure) -> bool {
    failure.exit == Exit::Interrupted || (failure.exit == Exit::Timeout && failure.code.is_none())
}

async fn choose(
    session: &Session,
    action: Action,
    targets: Targets,
) -> Result<Vec<Outcome>, Failure> {
    let outcome = |vm: String, state| Outcome { vm, state, task_id: String::new(), error: None };
    if !targets.vms.is_empty() {
        let (mut seen, mut named) = (BTreeSet::new(), Vec::new());
        for vm in targets.vms {
            // An unknown ID fails with its own request.
            let vm = name_of(session, vm.clone()).await.unwrap_or(vm);
            if seen.insert(vm.clone()) {
                named.push(outcome(vm, NOT_REQUESTED));
            }
        }
        return Ok(named);
    }
    let vms = targets.filters.list(session).await?.vms;
    if vms.is_empty() && !targets.all {
        return Err(Failure::new(Exit::NotFound, format!("cannot {} VMs", action.verb()))
            .why("no VM matches the filters")
            .remedy("see `clusterctl vm list`"));
    }
    if let Action::Delete { with_disks, yes: false } = action
        && !vms.is_empty()
    {
        let names: Vec<&str> = vms.iter().map(|vm| vm.name.as_str()).collect();
        let disks = if with_disks { ", with their disks and snapshots" } else { "" };
        confirmed(&format!("These VMs will be deleted{disks}: {}", names.join(", ")), "delete")
            .await?;
    }
    let selected = |vm: v1::Vm| {
        let state = if action.skips(&vm) { "skipped" } else { NOT_REQUESTED };
        outcome(vm.name, state)
    };
    Ok(vms.into_iter().map(selected).collect())
}

/// One VM's failure does not stop the others.
async fn perform(session: &Session, action: Action, results: &mut [Outcome]) -> Vec<Failure> {
    let mut failures = Vec::new();
    let mut fail = |outcome: &mut Outcome, failure: Failure| {
        eprintln!("{failure}");
        let ends = ends_waiting(&failure);
        if !ends {
            outcome.state = "failed";
        }
        outcome.error = failure.structured().get("error").cloned();
        failures.push(failure);
        ends
    };
    let mut wanted: Vec<&mut Outcome> =
        results.iter_mut().filter(|outcome| outcome.state == NOT_REQUESTED).collect();
    'all: for batch in wanted.chunks_mut(AT_ONCE) {
        for outcome in batch.iter_mut() {
            match action.begin(session, &outcome.vm).await {
                Ok(task_id) => (outcome.state, outcome.task_id) = ("running", task_id),
                Err(failure) => {
                    outcome.state = "failed";
                    if fail(outcome, failure) {
                        break 'all;
                    }
                }
            }
        }
        if session.global.no_wait {
            continue;
        }
        for outcome in batch.iter_mut().filter(|outcome| outcome.state == "running") {
            let what = action.what(&outcome.vm);
            let waited = session.wait(&what, &outcome.task_id, OnInterrupt::Leave).await;
            match waited {
                Ok(_) => outcome.state = "done",
                Err(failure) => {
                    if fail(outcome, failure) {
                        break 'all;
                    }
                }
            }
        }
    }
    failures
}

fn table(outcomes: &Outcomes) -> String {
    let row = |it: &Outcome| [printable(&it.vm), it.state.to_owned(), or_dash(&it.task_id)];
    output::columns(["VM", "RESULT", "TASK"], outcomes.results.iter().map(row))
}
