//! What the agent does between SIGTERM and its end.
//!
//! ```text
//!  SIGTERM ─► transfer leadership ─┬─ restart: nothing; the next agent adopts the VMs
//!                                  ├─ stop:    HA VMs leave
//!                                  └─ reboot, power-off: HA VMs leave, other guests shut down
//! ```
//!
//! During a `cluster shutdown`, the agent waits for that task instead, and stops the guests that it has left.
//!
//! Leadership goes first: every node's lease depends on the leader, and a machine that shuts down is
//! short of CPU time. Raft, the lease and the API keep running until all of this is done.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::Name;
use proto::documents::ClusterDocument;
use proto::record::AbsenceKind;

use super::absence::{self, Left};
pub use super::handles::prepare_exit as prepare;
use super::{Machine, guests};
use crate::host::systemd::{self, StopReason};
use crate::host::telemetry::LastFailure;
use crate::reconcile::departure::Guests;

const TRANSFER_ATTEMPTS: usize = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// How long a node without HA VMs waits for a quorum, to announce that it need not be fenced.
const ANNOUNCE_LIMIT: Duration = Duration::from_secs(15);

/// Returns when the agent may end.
pub(super) async fn run(machine: &Machine, signal: &str) {
    machine.departure.make_final();
    if let Some(task) = machine.departure.cluster_task() {
        machine.tasks.wait(&task).await;
        if matches!(systemd::stop_reason().await, StopReason::Machine(_)) {
            // The task may have run out of time. A remaining HA VM would keep the watchdog armed.
            guests::shut_down_some(machine, |_: &Name, _: bool| true, Duration::ZERO, log).await;
            crate::reconcile::replication::shut_down().await;
        }
        return;
    }
    let (reason, ()) = tokio::join!(systemd::stop_reason(), transfer_leadership(machine));
    match reason {
        StopReason::Machine(kind) => {
            tracing::info!("this machine goes down: HA VMs leave, other guests are shut down");
            tokio::join!(
                evacuate(machine, kind),
                guests::shut_down(machine, Guests::WithoutHa, log)
            );
            // A remaining HA VM would keep the watchdog armed, which would cut the shutdown short.
            guests::shut_down(machine, Guests::Ha, log).await;
            crate::reconcile::replication::shut_down().await;
        }
        // Nobody would renew their lease: they would end, and the watchdog would reset the machine.
        StopReason::Stop if machine.supervisor.ha_count() > 0 && !machine.lease.is_lifted() => {
            tracing::info!("the agent is stopped: HA VMs leave, other VMs keep running");
            evacuate(machine, AbsenceKind::Shutdown).await;
            if !machine.lease.is_lifted() {
                guests::shut_down(machine, Guests::Ha, log).await;
            }
        }
        StopReason::Stop | StopReason::Restart => {
            tracing::info!("{signal}: exiting; the VMs keep running");
        }
    }
}

fn log(line: String) {
    tracing::info!("{line}");
}

async fn transfer_leadership(machine: &Machine) {
    let cluster = machine.store.cluster();
    let has_successor =
        cluster.members().iter().any(|it| it.voter && it.node_id != machine.node_id);
    let leads = || has_successor && cluster.leader() == Some(machine.node_id);
    if leads() {
        tracing::info!("transferring leadership before the agent exits");
    }
    for _ in 0..TRANSFER_ATTEMPTS {
        if leads() {
            cluster.hand_over().await;
        }
        if !leads() {
            return;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    tracing::warn!("no other voter has taken over leadership");
}

/// Announces the absence and waits for the HA VMs to leave. A lost quorum is waited out: the election
/// after the transfer can take a while.
async fn evacuate(machine: &Machine, kind: AbsenceKind) {
    let settings = machine.store.settings(Consistency::Stale).await;
    let settings: ClusterDocument = settings.unwrap_or_default();
    let begin = Instant::now();
    let until = begin + Duration::from_millis(settings.ha.shutdown_limit.as_ms());
    // `node reboot` may have begun it.
    let _ = machine.departure.begin(kind);
    let report = |here: &BTreeSet<Name>| tracing::info!("{} HA VM(s) are still here", here.len());
    let mut failure = LastFailure::default();
    let left = loop {
        let limit = until.saturating_duration_since(Instant::now());
        let error = match absence::clear_node(machine, kind, limit, report).await {
            Ok(left) => break left,
            Err(error) => error,
        };
        // Isolated VMs do not count: they cannot move without a lease.
        let has_vms_to_move =
            machine.supervisor.ha_count_for_watchdog() > 0 && !machine.lease.is_lifted();
        if begin.elapsed() >= ANNOUNCE_LIMIT && (!has_vms_to_move || Instant::now() >= until) {
            return tracing::warn!("the cluster will treat this node as failed: {error}");
        }
        if failure.note(&error) {
            tracing::warn!("cannot announce that this node leaves; retrying: {error}");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    match left {
        Left::Clear => tracing::info!("no HA VM is here any more"),
        Left::Still(vms) => {
            tracing::warn!(
                "{} HA VM(s) have not left in time: they are recovered later",
                vms.len()
            );
        }
        Left::Disarmed(vms) => tracing::warn!("HA is disarmed: {} HA VM(s) do not move", vms.len()),
    }
}
