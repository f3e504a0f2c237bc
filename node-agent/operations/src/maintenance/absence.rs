//! A machine that goes down as planned: first its HA VMs leave, or stop, as the cluster's policy says
//! (`ha.shutdown`), then it may go.
//!
//! ```text
//!  reboot, poweroff (systemd) ─► SIGTERM ─┐   absence: kind      no HA VM is left     absence: clear
//!  `node reboot`, `node shutdown` ────────┴─►──────────────► plan ───────────────► ──────────────► down
//!                                                     moves, stops, freezes
//! ```
//!
//! Invariants: a node whose absence is clear runs no HA VM, starts none and is given none, until its agent
//! has taken the absence back: its silence means nothing, so it is never fenced. A node that goes down
//! without being clear is fenced like any other that falls silent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::record::{Absence, AbsenceKind, NodeRecord, Phase, Placement, Requested};
use proto::{Name, Reason};

pub use super::released::{leave, run_departure as run};
use super::{Machine, guests, leader_transfer};
use crate::access::Caller;
use crate::failure::Failure;
use crate::host::systemd::{self, StopReason};
use crate::host::telemetry::{self, LastFailure};
use crate::reconcile::departure::Guests;
pub use crate::reconcile::departure::{Departure, Permit};
use crate::store::{RecordError, Versioned};
use crate::supervisor::{RunningVm, VmState};
use crate::task::{TaskContext, TaskError, TaskResult, history};

const LOOK_EVERY: Duration = Duration::from_millis(300);
/// What systemd is asked to wait longer, each time that there is still something to wait for.
const EXTENSION: Duration = Duration::from_secs(30);

/// How a planned departure ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Left {
    /// No HA VM is here any more.
    Clear,
    /// These still were when the time was over.
    Still(Vec<Name>),
    /// HA is disarmed: these do not leave by themselves.
    Disarmed(Vec<Name>),
}

/// Has the HA VMs leave this node, for at most `limit`. `report` is told what is still here, each
/// time that it changes.
///
/// # Errors
/// The configuration cannot be written.
pub(super) async fn clear_node(
    machine: &Machine,
    kind: AbsenceKind,
    limit: Duration,
    report: impl Fn(&BTreeSet<Name>),
) -> Result<Left, RecordError> {
    let until = Instant::now() + limit;
    machine.store.update_node(machine.node_id, |record| with(record, kind, false)).await?;
    let mut told = None;
    loop {
        machine.departure.reopen();
        leader_transfer::transfer_if_drained(&machine.store, machine.node_id).await;
        let mut here = here(machine, &machine.board.view().placements);
        // Nothing moves them, or stops them: what becomes of them is what HA was disarmed for.
        if !here.is_empty() && machine.store.disarmed().await?.is_some() {
            return Ok(Left::Disarmed(here.into_iter().collect()));
        }
        if told.as_ref() != Some(&here) {
            report(&here);
            told = Some(here.clone());
        }
        if here.is_empty() {
            // From here on none is started; one whose start was under way is waited for, and seen.
            machine.departure.close();
            while machine.departure.is_starting() && Instant::now() < until {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            // Nor is one given to it. One that was, a moment ago, is in what is read after that.
            machine.store.close_node(machine.node_id).await?;
            let (placements, unreadable) =
                machine.store.readable_placements(Consistency::Linearizable).await?;
            // If the owner is unreadable too, only a process here counts.
            let owned = unreadable.into_iter().filter(|(_, it)| it.owner == Some(machine.node_id));
            here.extend(owned.map(|(name, _)| name));
            let is_empty = here.is_empty() && self::here(machine, &placements).is_empty();
            if !machine.departure.is_starting() && is_empty {
                break;
            }
        }
        if Instant::now() >= until {
            return Ok(Left::Still(here.into_iter().collect()));
        }
        telemetry::notify_longer(EXTENSION);
        tokio::time::sleep(LOOK_EVERY).await;
    }
    machine.store.update_node(machine.node_id, |record| with(record, kind, true)).await?;
    Ok(Left::Clear)
}

pub(super) fn with(
    record: Option<NodeRecord>,
    kind: AbsenceKind,
    clear: bool,
) -> Option<NodeRecord> {
    let absence = Some(Absence { kind, clear });
    record.map(|record| NodeRecord { absence, ..record })
}

/// The HA VMs that run here, are to, or are on their way here; and all that still fetch memory from here.
fn here(machine: &Machine, placements: &BTreeMap<Name, Versioned<Placement>>) -> BTreeSet<Name> {
    let up = |phase| match phase {
        Phase::Starting | Phase::Started | Phase::Stopping => true,
        Phase::Migrating { .. } | Phase::Relocating { .. } => true,
        Phase::Stopped | Phase::Recovering | Phase::Error | Phase::Unplaceable | Phase::Frozen => {
            false
        }
    };
    let coming = |phase| match phase {
        Phase::Migrating { target } | Phase::Relocating { target } => target == machine.node_id,
        _ => false,
    };
    let all = placements.iter().map(|(name, placement)| (name, &placement.value));
    let managed = all.filter(|(_, p)| p.ha && p.requested != Requested::Ignored);
    let mut here: BTreeSet<Name> = managed
        .filter(|(_, p)| p.owner == machine.node_id && up(p.phase) || coming(p.phase))
        .map(|(name, _)| name.clone())
        .collect();
    let ignored =
        |name: &Name| placements.get(name).is_some_and(|p| p.value.requested == Requested::Ignored);
    let needed = |process: &RunningVm| process.ha || process.state == VmState::Serving;
    let processes = machine.supervisor.running().into_iter().filter(needed);
    here.extend(processes.map(|process| process.name).filter(|name| !ignored(name)));
    here
}

/// What systemd is doing with this machine; `None`: it stays up, or is not systemd's.
pub async fn machine_goes_down() -> Option<AbsenceKind> {
    match systemd::stop_reason().await {
        StopReason::Machine(kind) => Some(kind),
        StopReason::Stop | StopReason::Restart => None,
    }
}

/// Begins `node reboot` or `node shutdown` on this node, and returns the task's ID.
pub async fn start(
    machine: &Machine,
    caller: &Caller,
    reboot: bool,
    limit_ms: Option<u64>,
) -> Result<String, Failure> {
    let kind = if reboot { AbsenceKind::Reboot } else { AbsenceKind::Shutdown };
    let settings = machine.store.settings(Consistency::Linearizable).await?.ha;
    let name = machine.peers.own_name();
    if !machine.departure.begin(kind) {
        return Err(Failure::new(
            Reason::WrongState,
            format!("node {name} is already shutting down"),
        )
        .with_remedy("see `clusterctl task list`"));
    }
    let limit_ms = limit_ms.unwrap_or(settings.shutdown_limit.as_ms());
    let limit = Duration::from_millis(limit_ms.min(86_400_000));
    let word = if reboot { "node.reboot" } else { "node.shutdown" };
    tracing::info!(user = %caller.user, reboot, "this machine goes down");
    let started = machine.tasks.start(word, name.as_str(), &caller.user, |task| {
        let machine = machine.clone();
        async move { depart(&machine, &task, kind, limit).await }
    });
    started.inspect_err(|_| machine.departure.end())
}

/// The VMs leave, then the machine goes down.
pub(super) async fn depart(
    machine: &Machine,
    task: &TaskContext,
    kind: AbsenceKind,
    limit: Duration,
) -> TaskResult {
    let report = |here: &BTreeSet<Name>| {
        let left = here.len();
        task.progress(format!("{left} HA VM(s) are still here"), 0, 0);
        if left > 0 {
            task.log(format!("still here: {}", names(here.iter())));
        }
    };
    let leaving = clear_node(machine, kind, limit, report);
    let failed: Option<TaskError> = tokio::select! {
        left = leaving => match left {
            Ok(Left::Clear) => None,
            Ok(Left::Still(left)) => Some(still_here(limit, &left).into()),
            Ok(Left::Disarmed(here)) => Some(disarmed(&here).into()),
            Err(error) => Some(TaskError::from(error)),
        },
        () = task.cancel().cancelled() => Some(TaskError::Cancelled),
    };
    if let Some(failed) = failed {
        stay(machine, &[]).await;
        return Err(failed);
    }
    let shut_down = guests::shut_down(machine, Guests::WithoutHa, |line| task.log(line)).await;
    // Before the next check, because a cluster shutdown may begin while this waits.
    history::store_as_done(&machine.tasks, machine.store.cluster(), task).await;
    if machine.departure.cluster_task().is_some() {
        let cause = "the whole cluster shuts down, and this node powers off with it";
        return Err(Failure::new(Reason::WrongState, cause).into());
    }
    task.log("no HA VM is here any more: the machine goes down".to_owned());
    if let Err(failure) = go_down(kind).await {
        stay(machine, &shut_down).await;
        return Err(failure.into());
    }
    Ok(None)
}

fn still_here(limit: Duration, vms: &[Name]) -> Failure {
    let (seconds, vms) = (limit.as_secs(), names(vms.iter()));
    let cause = format!("still here after {seconds} s: {vms}. The machine stays up");
    Failure::new(Reason::DrainIncomplete, cause)
        .with_remedy_after("; ", "see `clusterctl ha explain VM`")
}

fn disarmed(vms: &[Name]) -> Failure {
    let vms = names(vms.iter());
    let cause = format!("HA is disarmed, so nothing moves {vms}. The machine stays up");
    Failure::new(Reason::HaDisarmed, cause)
        .with_remedy_after("; ", "migrate or stop them, or `clusterctl ha arm` first")
}

fn names<'a>(names: impl Iterator<Item = &'a Name>) -> String {
    names.map(Name::as_str).collect::<Vec<_>>().join(", ")
}

/// The machine does not go down after all. The guests that were `shut_down` for it start again.
async fn stay(machine: &Machine, shut_down: &[Name]) {
    if machine.departure.is_final() {
        return;
    }
    let here =
        |record: Option<NodeRecord>| record.map(|record| NodeRecord { absence: None, ..record });
    let mut failure = LastFailure::default();
    // First the record: while that says that no HA VM is here, none is started.
    while let Err(error) = machine.store.update_node(machine.node_id, here).await {
        if failure.note(&error) {
            tracing::warn!("this node's record still says that it is shutting down: {error}");
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    guests::restart(machine, shut_down).await;
    machine.departure.end();
}

pub(super) async fn go_down(kind: AbsenceKind) -> Result<(), Failure> {
    let word = match kind {
        AbsenceKind::Reboot => "reboot",
        AbsenceKind::Shutdown => "poweroff",
    };
    let mut command = if systemd::is_running() {
        let mut command = tokio::process::Command::new("systemctl");
        command.arg(word);
        command
    } else {
        tokio::process::Command::new(word)
    };
    let why = match command.status().await {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    let cause = format!("cannot shut down or reboot the machine: `{word}`: {why}");
    Err(Failure::new(Reason::NodeShutdownFailed, cause))
}
