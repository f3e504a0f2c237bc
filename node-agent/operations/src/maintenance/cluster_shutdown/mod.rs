//! `cluster shutdown`: powers all nodes off so that the VMs return at power-on.
//!
//! ```text
//!  start, or a peer's Join ─► shut guests down, ─► absence: clear, ─► ready ─► all ready ─► power off
//!                             stage by stage       HA VMs frozen
//! ```
//!
//! Each node runs this by itself and enlists the others, so it needs no coordinator and no quorum. The
//! nodes wait for each other to keep the quorum, and so their leases, until the last guest is off.
//!
//! It stores nothing of its own. The cluster is left as if each node had shut down with the policy
//! `freeze`, so HA stays armed and nothing has to be undone at power-on.
//!
//! Invariant: the absence is written only as clear, when no HA VM has a process here or can get one.
//! One that is not clear would make the planner evacuate the node.

mod others;
mod stages;

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::Consistency;
use futures::future::join_all;
use ha_manager::transition;
use proto::record::{AbsenceKind, NodeRecord, Placement};
use proto::{Name, Reason, v1};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::others::Others;
use super::{Machine, absence, guests, update};
use crate::failure::Failure;
use crate::store::UpdateError;
use crate::store::events::stamped;
use crate::task::{TaskContext, TaskResult};

const DEFAULT_LIMIT_MS: u64 = 300_000;
const LIMIT_MS_MIN: u64 = 10_000;
const LIMIT_MS_MAX: u64 = 3_600_000;
/// The end of the time limit, at most a quarter of it, is for flushing disks and writing records.
const RESERVE: Duration = Duration::from_secs(45);
/// Long enough for an election.
const RECORD_LIMIT: Duration = Duration::from_secs(10);
const POWER_OFF_LIMIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// What [`start`] would do, by this node's copy of the configuration.
pub async fn plan(machine: &Machine) -> Result<v1::ClusterShutdownPlan, Failure> {
    let stage = |vms: &BTreeSet<Name>| v1::ClusterShutdownStage {
        vms: vms.iter().map(Name::to_string).collect(),
    };
    let stages = stages::read(&machine.store).await?;
    let mut nodes = vec![machine.peers.own_name()];
    nodes.extend(others::members(machine).into_iter().map(|member| member.name));
    nodes.sort();
    Ok(v1::ClusterShutdownPlan {
        cluster: machine.store.cluster().cluster_name().to_owned(),
        nodes,
        stages: stages.iter().map(stage).collect(),
    })
}

/// Returns the ID of this node's task, which may be running already.
pub fn start(
    machine: &Machine,
    user: &str,
    request: &v1::StartClusterShutdownRequest,
) -> Result<String, Failure> {
    let name = machine.store.cluster().cluster_name();
    if request.cluster != name {
        let cause = "the request does not name this cluster";
        return Err(Failure::new(Reason::InvalidArgument, cause)
            .with_remedy(format!("to power all nodes off, set `cluster` to `{name}`")));
    }
    let limit_ms = request.limit_ms.unwrap_or(DEFAULT_LIMIT_MS);
    if !(LIMIT_MS_MIN..=LIMIT_MS_MAX).contains(&limit_ms) {
        return Err(Failure::new(Reason::InvalidArgument, "the time limit must be 10s to 1h")
            .with_remedy("give less than the time that the UPS lasts"));
    }
    let has_failed = |id: &str| machine.tasks.get(id).is_none_or(|task| task.state == "failed");
    machine.departure.with_cluster(|present| match present {
        Some(id) if !has_failed(id) => Ok(id.to_owned()),
        _ => spawn(machine, user, limit_ms),
    })
}

/// Takes part in another node's shutdown, and reports how far this node is.
pub fn join(
    machine: &Machine,
    request: &v1::JoinClusterShutdownRequest,
) -> Result<v1::ClusterShutdownProgress, Failure> {
    machine.departure.with_cluster(|present| match present {
        Some(id) => Ok(id.to_owned()),
        None => spawn(machine, &request.user, request.limit_ms.min(LIMIT_MS_MAX)),
    })?;
    let running = machine.supervisor.running().into_iter().map(|vm| vm.name.to_string());
    Ok(v1::ClusterShutdownProgress {
        running: running.collect(),
        ready: machine.departure.is_ready(),
    })
}

fn spawn(machine: &Machine, user: &str, limit_ms: u64) -> Result<String, Failure> {
    let name = machine.store.cluster().cluster_name();
    machine.tasks.start("cluster.shutdown", name, user, |task| {
        run(machine.clone(), task, user.to_owned(), Duration::from_millis(limit_ms))
    })
}

/// Ignores cancellation: the other nodes may be off already.
async fn run(machine: Machine, task: TaskContext, user: String, limit: Duration) -> TaskResult {
    let deadline = Instant::now() + limit;
    task.log(format!("the cluster shuts down, within {} s", limit.as_secs()));
    let others = Others::of(&machine, user, deadline);
    let own_part = async {
        let guest_limit = limit - RESERVE.min(limit / 4);
        tokio::join!(
            shut_guests_down(&machine, &task, &others, guest_limit),
            cancel_update(&machine, &task)
        );
        if let Err(why) = record_absence(&machine, &task).await {
            task.log(format!("the cluster will treat this node as failed: {why}"));
        }
        machine.departure.set_ready();
        task.log("waiting for the other nodes");
    };
    let all = async {
        tokio::join!(own_part, others.wait_ready(&machine, &task));
        sleep(others::LINGER).await;
    };
    if timeout_at(deadline, all).await.is_err() {
        task.log("the time limit has passed");
    }
    machine.departure.set_ready();
    task.log("powering off");
    let powered_off = timeout(POWER_OFF_LIMIT, absence::go_down(AbsenceKind::Shutdown)).await;
    let cause = match powered_off {
        Ok(Ok(())) => return Ok(None),
        Ok(Err(failure)) => failure.cause().to_owned(),
        Err(_) => "the command to power off does not return".to_owned(),
    };
    let remedy = "power the machine off by hand, or restart its agent to run VMs again";
    Err(Failure::new(Reason::NodeShutdownFailed, cause).with_remedy(remedy).into())
}

async fn cancel_update(machine: &Machine, task: &TaskContext) {
    match timeout(RECORD_LIMIT, update::cancel_for_shutdown(&machine.store)).await {
        Ok(Ok(false)) => {}
        Ok(Ok(true)) => task.log("cancelled the running `cluster update`"),
        Ok(Err(_)) | Err(_) => {
            task.log("cannot cancel `cluster update`: it may continue at power-on")
        }
    }
}

/// Each stage waits for those before it, but only for their share of `limit`. So a guest that ignores
/// the power button delays the later ones without using up their time.
async fn shut_guests_down(machine: &Machine, task: &TaskContext, others: &Others, limit: Duration) {
    let begin = Instant::now();
    let stages = stages::read(&machine.store).await.unwrap_or_else(|error| {
        task.log(format!("all guests shut down at once: cannot read their order: {error}"));
        Vec::new()
    });
    let share = limit / u32::try_from(stages.len().max(1)).unwrap_or(u32::MAX);
    let left = move || limit.saturating_sub(begin.elapsed()).min(machine.guest_shutdown);
    let (mut pending, mut latest) = (Vec::new(), begin);
    for (index, vms) in stages.iter().enumerate() {
        let earlier = &stages[..index];
        pending.push(async move {
            while Instant::now() < latest && any_runs(machine, others, earlier) {
                sleep(POLL).await;
            }
            let includes = |vm: &Name, _: bool| vms.contains(vm);
            guests::shut_down_some(machine, includes, left(), |line| task.log(line)).await;
        });
        latest += share;
    }
    join_all(pending).await;
    // Those that this node's copy did not list, or that have arrived since.
    guests::shut_down_some(machine, |_: &Name, _: bool| true, left(), |line| task.log(line)).await;
}

fn any_runs(machine: &Machine, others: &Others, stages: &[BTreeSet<Name>]) -> bool {
    let mut vms = stages.iter().flatten();
    vms.any(|vm| machine.supervisor.is_busy(vm) || others.may_run(vm))
}

/// Tells the cluster that this node need not be fenced. A lost quorum is waited out for a while.
async fn record_absence(machine: &Machine, task: &TaskContext) -> Result<(), String> {
    let mut why = "there is no quorum".to_owned();
    let attempts = async {
        loop {
            if machine.departure.is_starting()
                || machine.supervisor.running().iter().any(|vm| vm.ha)
            {
                why = "an HA VM still has a process".to_owned();
            } else if let Err(error) = write_absence(machine).await {
                why = error.to_string();
            } else {
                return;
            }
            sleep(POLL).await;
        }
    };
    let written = timeout(RECORD_LIMIT, attempts).await;
    if written.is_err() {
        return Err(why);
    }
    if machine.store.disarmed().await.is_ok_and(|mode| mode.is_some()) {
        task.log("HA is disarmed: after power-on, HA VMs wait for `clusterctl ha arm`");
    }
    Ok(())
}

async fn write_absence(machine: &Machine) -> Result<(), Failure> {
    let (store, id) = (&machine.store, machine.node_id);
    let clear = |record: Option<NodeRecord>| absence::with(record, AbsenceKind::Shutdown, true);
    store.update_node(id, clear).await?;
    // No VM is given to this node afterwards, so the next read has them all.
    store.close_node(id).await?;
    let (placements, _) = store.readable_placements(Consistency::Linearizable).await?;
    let mut pending = Vec::new();
    for (name, placement) in placements {
        let mut placement = placement.value;
        if placement.owner == id && transition::park(&mut placement) {
            pending.push(park(machine, name));
        }
    }
    join_all(pending).await.into_iter().collect()
}

async fn park(machine: &Machine, vm: Name) -> Result<(), Failure> {
    let change = |placement: &mut Placement| {
        if placement.owner != machine.node_id || !transition::park(placement) {
            return Err("it has changed".to_owned());
        }
        placement.note(stamped("down with the cluster; starts again at power-on"));
        Ok(())
    };
    match machine.store.update_placement(&vm, change).await {
        Ok(_) | Err(UpdateError::Refused(_) | UpdateError::Unknown(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
