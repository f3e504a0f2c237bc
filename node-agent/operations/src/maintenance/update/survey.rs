//! Collects what the decisions need, and makes the plan that `cluster update` shows first.

use std::sync::Arc;
use std::time::Duration;

use ha_manager::forecast::{DrainEffect, forecast_drain};
use ha_manager::{NodeState, Observations};
use proto::v1::updates_client::UpdatesClient;
use proto::v1::{CheckUpdatesRequest, ClusterUpdatePlan, InterruptedVm, NodeUpdates};
use proto::{NodeId, Reason, VmId};

use super::decide::{self, Host, View};
use super::record::{Reboot, Run, Turn};
use super::{Updater, host_failure};
use crate::access::Caller;
use crate::failure::Failure;
use crate::ha::leader_observations_via;
use crate::host::packages;
use crate::maintenance::Drain;
use crate::store::Snapshot;
use crate::volumes::{Replication, status};

/// Longer than a node's own limits for refreshing its lists and for the simulation.
const ANSWER_LIMIT: Duration = Duration::from_secs(200);

/// The cluster at one moment.
pub(super) struct Survey {
    pub(super) view: View,
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) observations: Observations,
}

pub(super) struct Plan {
    pub(super) shown: ClusterUpdatePlan,
    pub(super) turns: Vec<Turn>,
    /// Those of `shown.vms`.
    pub(super) interrupted: Vec<VmId>,
}

impl Updater {
    pub(super) async fn survey(&self, caller: &Caller) -> Result<Survey, Failure> {
        let Drain { timing, store, peers, tasks, leader, .. } = &self.drain;
        let snapshot = store.observe(*timing).await?;
        let caller = caller.for_new_request();
        let observations =
            leader_observations_via(peers, store, leader, *timing, &caller, &snapshot).await?;
        let disks = status::list(&Replication::new(*timing, store, peers, tasks), None).await?;
        let state = &snapshot.state;
        let mut hosts = Vec::new();
        for member in store.cluster().members() {
            let record = state.nodes.get(&member.node_id).map(|view| &view.record);
            let answers = matches!(
                state.node_state(&observations, member.node_id),
                NodeState::Online | NodeState::Maintenance
            );
            hosts.push(Host {
                id: member.node_id,
                name: member.name,
                voter: member.voter,
                witness: member.witness,
                online: answers && record.is_some_and(|it| it.absence.is_none()),
                drained: record.is_some_and(|it| it.maintenance),
            });
        }
        hosts.sort_by(|left, right| left.name.cmp(&right.name));
        let view = View {
            hosts,
            leader: store.cluster().leader(),
            disarmed: state.disarmed.is_some(),
            runs_ha_vms: state.vms.values().any(|vm| vm.placement.ha && vm.places().at.is_some()),
            disks,
        };
        Ok(Survey { view, snapshot, observations })
    }

    /// This node's pending updates.
    pub async fn inspect(&self, refresh: bool) -> Result<NodeUpdates, Failure> {
        self.require_own_host()?;
        self.require_no_shutdown()?;
        if refresh {
            packages::refresh().await.map_err(host_failure)?;
        }
        let pending = packages::pending().await.map_err(host_failure)?;
        let already = packages::reboot::reason().await.map_err(host_failure)?;
        let cause = pending.iter().find(|it| packages::reboot::is_needed_by(&it.name));
        let reboot_reason = cause.map(|it| it.name.clone()).or(already).unwrap_or_default();
        Ok(NodeUpdates { packages: pending, reboot_reason, ..NodeUpdates::default() })
    }

    pub(super) fn require_own_host(&self) -> Result<(), Failure> {
        if self.config.manages_packages() {
            return Ok(());
        }
        let cause = "the agent does not manage this machine's packages";
        Err(Failure::new(Reason::FailedPrecondition, cause)
            .with_remedy("set `manage_packages = true` in its node-agent.toml"))
    }

    async fn ask(
        &self,
        caller: &Caller,
        id: NodeId,
        refresh: bool,
    ) -> Result<NodeUpdates, Failure> {
        if id == self.machine.node_id {
            return self.inspect(refresh).await;
        }
        let peers = &self.drain.peers;
        let request = CheckUpdatesRequest { no_refresh: !refresh, reboot: String::new() };
        let request = caller.for_new_request().request(request)?;
        let mut client = UpdatesClient::new(peers.own_channel(id)?);
        let answer = tokio::time::timeout(ANSWER_LIMIT, client.inspect(request)).await;
        let answer = answer.map_err(|_| Failure::new(Reason::NodeUnreachable, "no answer"))?;
        Ok(answer.map_err(|status| peers.unreachable(id, &status))?.into_inner())
    }

    async fn updates_of(&self, caller: &Caller, host: &Host, refresh: bool) -> NodeUpdates {
        let mut found = NodeUpdates::default();
        if host.online {
            match self.ask(caller, host.id, refresh).await {
                Ok(answer) => found = answer,
                Err(failure) => found.error = failure.to_string(),
            }
        } else {
            found.error = "it is not online".to_owned();
        }
        NodeUpdates { node: host.name.clone(), ..found }
    }

    pub(super) async fn plan(
        &self,
        caller: &Caller,
        reboot: Reboot,
        refresh: bool,
        last: Option<&Run>,
    ) -> Result<Plan, Failure> {
        let survey = self.survey(caller).await?;
        let mut answers = Vec::new();
        for host in &survey.view.hosts {
            answers.push(self.updates_of(caller, host, refresh));
        }
        let found = futures::future::join_all(answers).await;
        Ok(plan(&survey, &found, reboot, last))
    }
}

fn plan(survey: &Survey, found: &[NodeUpdates], reboot: Reboot, last: Option<&Run>) -> Plan {
    let view = &survey.view;
    let turns = decide::turns(view, found, reboot, last);
    let mut shown = ClusterUpdatePlan { obstacles: view.unsettled(reboot), ..Default::default() };
    shown.obstacles.extend(decide::mixed_releases(found));
    let mut nodes = Vec::new();
    for (host, updates) in view.hosts.iter().zip(found) {
        let position = turns.iter().position(|turn| turn.node == host.id);
        let reboots = position.is_some_and(|at| turns[at].expects_reboot);
        if host.online && !updates.error.is_empty() {
            shown.obstacles.push(format!("node {}: {}", host.name, updates.error));
        }
        if reboots && let Some(obstacle) = view.reboot_obstacle(host) {
            shown.obstacles.push(obstacle);
        } else if reboots && view.reboot_loses_quorum(host) {
            shown.warnings.push(format!("the cluster has no quorum while {} reboots", host.name));
        }
        let updates = NodeUpdates { included: position.is_some(), reboots, ..updates.clone() };
        nodes.push((position.unwrap_or(usize::MAX), updates));
    }
    nodes.sort_by_key(|(position, _)| *position);
    shown.nodes = nodes.into_iter().map(|(_, updates)| updates).collect();

    let (mut state, mut interrupted) = (survey.snapshot.state.clone(), Vec::new());
    for turn in turns.iter().filter(|_| reboot != Reboot::Never) {
        let node = view.host(turn.node).map(|host| host.name.clone()).unwrap_or_default();
        let policy = &survey.snapshot.policy;
        for (vm, effect) in forecast_drain(&state, &survey.observations, policy, turn.node) {
            let (effect, cause) = match effect {
                DrainEffect::Restarts(cause) => ("restart", cause),
                DrainEffect::Stays(cause) if turn.expects_reboot => ("stop", cause),
                DrainEffect::Stays(_) | DrainEffect::Migrates => continue,
            };
            interrupted.extend(state.vms.get(&vm).map(|vm| vm.placement.vm_id));
            let (vm, effect) = (vm.to_string(), effect.to_owned());
            shown.vms.push(InterruptedVm { vm, node: node.clone(), effect, cause });
        }
        // The node that the last update left drained takes VMs again before the others have their turn.
        if let Some(node) = state.nodes.get_mut(&turn.node).filter(|_| turn.owns_drain) {
            node.record.maintenance = false;
        }
    }
    Plan { shown, turns, interrupted }
}
