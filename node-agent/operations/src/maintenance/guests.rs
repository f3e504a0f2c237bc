//! Shuts guests down with the machine: ACPI power button, then the guest agent, then a forced stop.
//!
//! Needs no quorum, because it changes no placement. After the next boot the reconciler finds VMs that
//! should run and have no process, and starts them as it does after a power cut.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use ha_manager::owner::{self, Ended};
use proto::Name;
use proto::record::{Phase, Placement};
use proto::v1::VmProcessEmpty;

use super::Machine;
use crate::reconcile::departure::Guests;
use crate::store::events::stamped;
use crate::supervisor::{ExitReason, RunningVm, Stop, VmError, VmState};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the power button has before the guest agent is asked, and between two such requests.
const GUEST_AGENT_AFTER: Duration = Duration::from_secs(10);
/// After the guests' time limit: for flushing disks, and for SIGKILL to take effect.
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// Shuts all such guests down in parallel, including those whose start or arrival is under way, and
/// returns their names. Takes at most `timing.guest_shutdown_ms` plus [`STOP_LIMIT`].
pub(crate) async fn shut_down(
    machine: &Machine,
    guests: Guests,
    log: impl Fn(String),
) -> Vec<Name> {
    machine.departure.suspend(guests);
    let includes = move |_: &Name, ha: bool| guests.includes(ha);
    shut_down_some(machine, includes, machine.guest_shutdown, log).await
}

/// As [`shut_down`], for the guests that `includes` accepts by their name and whether they have HA.
/// The caller has suspended their starts.
pub(super) async fn shut_down_some(
    machine: &Machine,
    includes: impl Fn(&Name, bool) -> bool,
    limit: Duration,
    log: impl Fn(String),
) -> Vec<Name> {
    let until = Instant::now() + limit;
    let (mut begun, mut pending) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        // Before the processes are listed: a start that ends in between is seen in one of the two.
        let starting = is_starting(machine, &includes);
        let mut running = machine.supervisor.running();
        running.retain(|vm| includes(&vm.name, vm.ha));
        for vm in &running {
            if (runs_guest(vm) || Instant::now() >= until) && begun.insert(vm.name.clone()) {
                log(format!("shutting down {}, for at most {} s", vm.name, limit.as_secs()));
                pending.push(shut_down_one(machine, vm.clone(), until));
            }
        }
        if running.is_empty() && pending.is_empty() && !starting {
            break;
        }
        if Instant::now() >= until + STOP_LIMIT {
            for vm in running {
                log(format!("the process of {} does not exit: check its storage", vm.name));
            }
            break;
        }
        tokio::select! {
            Some(outcome) = pending.next() => log(outcome),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
    begun.into_iter().collect()
}

/// False for either end of a migration while the guest runs at the other end, or at neither.
fn runs_guest(vm: &RunningVm) -> bool {
    vm.migration_id.is_none()
        && !matches!(vm.state, VmState::AwaitingCommit | VmState::Migrated | VmState::Serving)
}

/// Whether the reconciler has begun a start that has no process yet.
fn is_starting(machine: &Machine, includes: &impl Fn(&Name, bool) -> bool) -> bool {
    machine.board.view().placements.iter().any(|(name, placement)| {
        let placement = &placement.value;
        placement.owner == machine.node_id
            && placement.phase == Phase::Starting
            && includes(name, placement.ha)
            && machine.jobs.try_begin(name).is_none()
    })
}

/// Returns a line for the log.
async fn shut_down_one(machine: &Machine, vm: RunningVm, until: Instant) -> String {
    let name = &vm.name;
    let (reason, stopped) =
        tokio::join!(machine.supervisor.wait_gone(name), stop(machine, &vm, until));
    crate::reconcile::disk_versions::save(&machine.store, &machine.supervisor, name).await;
    let outcome = match (reason, stopped) {
        (_, Err(error)) => return error.to_string(),
        (Some(ExitReason::GuestShutdown), _) => "was shut down",
        (Some(ExitReason::Stopped), _) => "did not power off in time and was stopped",
        (Some(reason), _) => return format!("{name} has ended: {reason}"),
        (None, _) => return format!("{name} has ended"),
    };
    let event = format!("{outcome}, because {} goes down", machine.peers.own_name());
    update(machine, name, |placement| placement.note(stamped(&event))).await;
    format!("{name} {outcome}")
}

async fn stop(machine: &Machine, vm: &RunningVm, until: Instant) -> Result<(), VmError> {
    if machine.supervisor.is_isolated(&vm.name) && !machine.lease.is_fresh() {
        // Its guest cannot react to the power button.
        return machine.supervisor.stop(&vm.name, Stop::Graceful).await;
    }
    if vm.state == VmState::Paused
        && let Err(error) = machine.supervisor.resume(&vm.name).await
    {
        tracing::warn!("{error}");
    }
    let timeout = until.saturating_duration_since(Instant::now());
    tokio::select! {
        stopped = machine.supervisor.stop(&vm.name, Stop::PowerButton { timeout, force: true }) => stopped,
        never = ask_guest_agent(machine, &vm.name) => match never {},
    }
}

/// For guests that ignore the power button.
async fn ask_guest_agent(machine: &Machine, vm: &Name) -> Infallible {
    loop {
        tokio::time::sleep(GUEST_AGENT_AFTER).await;
        if let Ok(mut process) = machine.supervisor.client(vm)
            && let Err(status) = process.guest_shutdown(VmProcessEmpty {}).await
        {
            tracing::debug!(%vm, "no shutdown by the guest agent: {}", status.message());
        }
    }
}

/// Has guests start again that were shut down for a reboot that then failed.
pub(crate) async fn restart(machine: &Machine, vms: &[Name]) {
    let restart = |placement: &mut Placement| {
        let ended = Ended::FromOutside("shut down".to_owned());
        let event = owner::lost(placement, ended, machine.peers.own_name().as_str(), None);
        placement.note(stamped(&event));
    };
    join_all(vms.iter().map(|vm| update(machine, vm, restart))).await;
}

/// Changes the placement of a VM that should run here, if there is a quorum.
async fn update(machine: &Machine, vm: &Name, change: impl Fn(&mut Placement)) {
    let updated = machine.store.update_placement(vm, |placement| {
        if placement.owner != machine.node_id || placement.phase != Phase::Started {
            return Err("it is no longer started on this node".to_owned());
        }
        change(placement);
        Ok(())
    });
    if let Err(error) = updated.await {
        tracing::debug!(%vm, "its shutdown is not recorded: {error}");
    }
}
