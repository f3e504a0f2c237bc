//! Enlists the other nodes in a shutdown, and follows them until they are ready or silent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cluster::Member;
use futures::future::join_all;
use proto::v1::cluster_shutdown_client::ClusterShutdownClient;
use proto::{Name, NodeId, v1};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

use crate::maintenance::Machine;
use crate::peers::is_transport_error;
use crate::task::TaskContext;

const POLL: Duration = Duration::from_millis(300);
/// A node that is ready stays up this long, so that the others learn it.
pub(super) const LINGER: Duration = Duration::from_secs(1);
/// A node that has not answered at all by then was down before.
const FIRST_ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Shorter than a boot: a node that has come back must not be enlisted again.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);

/// The VMs of each node that is still waited for. `None`: it has not answered yet.
type Running = BTreeMap<NodeId, Option<BTreeSet<String>>>;

pub(super) struct Others {
    members: Vec<Member>,
    running: Mutex<Running>,
    user: String,
    deadline: Instant,
}

/// A witness stays on: it runs no VM, and may have another power supply.
pub(super) fn members(machine: &Machine) -> Vec<Member> {
    let mut members = machine.store.cluster().members();
    members.retain(|member| member.node_id != machine.node_id && !member.witness);
    members
}

fn is_of_older_release(status: &Status) -> bool {
    status.code() == Code::Unimplemented && !is_transport_error(status)
}

impl Others {
    pub(super) fn of(machine: &Machine, user: String, deadline: Instant) -> Self {
        let members = members(machine);
        let running = Mutex::new(members.iter().map(|member| (member.node_id, None)).collect());
        Self { members, running, user, deadline }
    }

    fn running(&self) -> MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn may_run(&self, vm: &Name) -> bool {
        self.running().values().any(|vms| vms.as_ref().is_none_or(|vms| vms.contains(vm.as_str())))
    }

    pub(super) async fn wait_ready(&self, machine: &Machine, task: &TaskContext) {
        let mut pending = Vec::new();
        for member in &self.members {
            pending.push(async move {
                let outcome = self.follow(machine, member.node_id).await;
                self.running().remove(&member.node_id);
                task.log(format!("{} {outcome}", member.name));
            });
        }
        join_all(pending).await;
    }

    /// Returns the end of a line for the log.
    async fn follow(&self, machine: &Machine, id: NodeId) -> &'static str {
        let mut until = Instant::now() + FIRST_ANSWER_LIMIT;
        while Instant::now() < until {
            match timeout_at(until, self.ask(machine, id)).await {
                Ok(Ok(progress)) if progress.ready => return "is ready to power off",
                Ok(Ok(progress)) => {
                    self.running().insert(id, Some(progress.running.into_iter().collect()));
                    until = Instant::now() + SILENCE_LIMIT;
                }
                Ok(Err(status)) if is_of_older_release(&status) => {
                    return "runs an older release and stays on: power it off by hand";
                }
                Ok(Err(status)) => tracing::debug!(node = %id, "cannot enlist it: {status}"),
                Err(_) => {}
            }
            sleep(POLL).await;
        }
        "does not answer: if it is on, power it off by hand"
    }

    async fn ask(
        &self,
        machine: &Machine,
        id: NodeId,
    ) -> Result<v1::ClusterShutdownProgress, Status> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let limit_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        let request = v1::JoinClusterShutdownRequest { user: self.user.clone(), limit_ms };
        let mut client = ClusterShutdownClient::new(machine.peers.channel(id)?);
        Ok(client.join(request).await?.into_inner())
    }
}
