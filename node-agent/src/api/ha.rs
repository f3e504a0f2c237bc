//! `Ha`: what the leader thinks of nodes and VMs, and why.

use ha_manager::{Disarm, Explainer, FencingCheck, Mobility, NodeState, NodeView, Outages, VmView};
use proto::Name;
use proto::v1::ha_client::HaClient;
use proto::v1::ha_server::Ha;
use proto::v1::{
    ArmRequest, ArmResponse, DisarmRequest, DisarmResponse, ExplainRequest, Explanation, HaNode,
    HaResource, HaStatus, HaStatusRequest, IgnoreRequest, IgnoreResponse, ManageRequest,
    ManageResponse, Place,
};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::Api;
use crate::access::Caller;
use crate::ha::troubles::hot_sensor;
use crate::ha::{Snapshot, arming, ask_warm_leader, observe, tolerance};
use crate::node::Node;
use crate::peers::status_of;
use crate::vms;

#[tonic::async_trait]
impl Ha for Api {
    async fn status(
        &self,
        request: Request<HaStatusRequest>,
    ) -> Result<Response<HaStatus>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let lease_ms = u32::try_from(node.config.timing.lease_ms).unwrap_or(u32::MAX);
        match ask_warm_leader(&node, |channel| status_of(channel, &caller)).await {
            Ok(None) => Ok(Response::new(status(&node, lease_ms).await?)),
            Ok(Some(answer)) => Ok(answer),
            Err(none) if none.code() == Code::Unavailable => Ok(Response::new(HaStatus {
                quorum: false,
                lease_ms,
                report: vec![none.message().to_owned()],
                ..HaStatus::default()
            })),
            Err(refused) => Err(refused),
        }
    }

    async fn explain(
        &self,
        request: Request<ExplainRequest>,
    ) -> Result<Response<Explanation>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let vm = super::parse_name(&request.get_ref().vm)?;
        match ask_warm_leader(&node, |channel| explanation_of(channel, &caller, &vm)).await? {
            Some(answer) => Ok(answer),
            None => Ok(Response::new(explain(&node, &vm).await?)),
        }
    }

    async fn disarm(
        &self,
        request: Request<DisarmRequest>,
    ) -> Result<Response<DisarmResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let mode = match request.get_ref().mode.as_str() {
            "freeze" => Disarm::Freeze,
            "ignore" => Disarm::Ignore,
            other => {
                let text = format!("no way to disarm HA is called `{other}`: freeze or ignore");
                return Err(Status::invalid_argument(text));
            }
        };
        arming::disarm(&node, mode, caller.user).await?;
        Ok(Response::new(DisarmResponse {}))
    }

    async fn arm(&self, request: Request<ArmRequest>) -> Result<Response<ArmResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        arming::arm(&node, &caller.user).await?;
        Ok(Response::new(ArmResponse {}))
    }

    async fn ignore(
        &self,
        request: Request<IgnoreRequest>,
    ) -> Result<Response<IgnoreResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        vms::ignore(&node, &caller, &super::parse_name(&request.get_ref().vm)?).await?;
        Ok(Response::new(IgnoreResponse {}))
    }

    async fn manage(
        &self,
        request: Request<ManageRequest>,
    ) -> Result<Response<ManageResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let vm = super::parse_name(&request.get_ref().vm)?;
        let requested = vms::manage(&node, &caller, &vm).await?.word().to_owned();
        Ok(Response::new(ManageResponse { requested }))
    }
}

async fn explanation_of(
    channel: Channel,
    caller: &Caller,
    vm: &Name,
) -> Result<Response<Explanation>, Status> {
    let request = caller.request(ExplainRequest { vm: vm.to_string() })?;
    HaClient::new(channel).explain(request).await
}

async fn explain(node: &Node, name: &Name) -> Result<Explanation, Status> {
    let snapshot = observe(node).await?;
    let observations = node.leader.observations(&snapshot);
    let plan = node.leader.last_plan();
    let explainer = Explainer::new(&snapshot.state, &observations, &snapshot.policy, &plan);
    let none = || Status::not_found(format!("no VM `{name}` in this cluster"));
    let view = snapshot.state.vms.get(name).ok_or_else(none)?;
    let report = explainer.explain(name).ok_or_else(none)?;
    let (placement, wishes) = (&view.placement, &view.wishes);
    let places = explainer.places(name).unwrap_or_default();
    let mobility = match view.mobility {
        Mobility::Live => "live",
        Mobility::Cold => "cold",
        Mobility::Bound => "bound",
    };
    Ok(Explanation {
        resource: Some(resource(node, name, view, report.why)),
        ha: placement.ha,
        places: places.into_iter().map(|place| message(&snapshot, place)).collect(),
        rules: explainer.rules(name),
        priority: wishes.priority,
        after: wishes.after.iter().map(ToString::to_string).collect(),
        start_failures: placement.start_failures,
        max_restarts: wishes.max_restarts,
        max_relocations: wishes.max_relocations,
        home: placement.home.map(|home| node.name_of(home)).unwrap_or_default(),
        mobility: mobility.to_owned(),
        retry_at_unix_ms: placement.retry_at_unix_ms,
        events: placement.events.clone(),
    })
}

fn message(snapshot: &Snapshot, place: ha_manager::Place) -> Place {
    let mut nodes = snapshot.state.nodes.values().map(|view| &view.record);
    let record = nodes.find(|record| record.name == place.node);
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    Place {
        here: place.here,
        denied: place.denied.map(|denied| denied.to_string()).unwrap_or_default(),
        weight: place.weight,
        together: number(place.together),
        apart: number(place.apart),
        vms: place.vms,
        memory_bytes: place.memory_bytes,
        memory_total_bytes: record.map_or(0, |record| record.memory_bytes),
        cpus: place.cpus,
        cpus_total: record.map_or(0, |record| record.cpus),
        node: place.node.to_string(),
    }
}

fn resource(node: &Node, name: &Name, vm: &VmView, reason: String) -> HaResource {
    let placement = &vm.placement;
    let ignored = placement.ignored.clone().unwrap_or_default();
    HaResource {
        vm: name.to_string(),
        state: placement.phase.word().to_owned(),
        requested: placement.requested.word().to_owned(),
        node: node.name_of(placement.owner),
        generation: placement.generation.0,
        reason,
        ignored_by: ignored.by,
        ignored_unix_ms: ignored.since_unix_ms,
    }
}

/// How a node is kept from running HA VMs that it should not run any more.
fn protection(view: &NodeView, check: Option<&FencingCheck>) -> String {
    let mut layers = vec![if view.unarmed { "lease (lifted)" } else { "lease" }.to_owned()];
    if !view.record.watchdog.is_empty() {
        layers.push(format!("watchdog ({})", view.record.watchdog));
    }
    if view.power_fencing {
        layers.push(format!(
            "power fencing{}",
            match check {
                Some(FencingCheck::Works) => "",
                Some(FencingCheck::InPart(_)) => " (fails in part)",
                Some(FencingCheck::Fails(_)) => " (fails)",
                None => " (not checked yet)",
            }
        ));
    }
    layers.join(", ")
}

fn strings(outages: Option<&Outages>) -> Vec<String> {
    outages.into_iter().flat_map(|lost| lost.keys()).map(ToString::to_string).collect()
}

async fn status(node: &Node, lease_ms: u32) -> Result<HaStatus, Status> {
    let snapshot = observe(node).await?;
    let members = tolerance::voices(&node.cluster().status().await);
    let observations = node.leader.observations(&snapshot);
    let plan = node.leader.last_plan();
    let explainer = Explainer::new(&snapshot.state, &observations, &snapshot.policy, &plan);
    let nodes = snapshot.state.nodes.iter().map(|(id, view)| {
        let state: NodeState = snapshot.state.node_state(&observations, *id);
        HaNode {
            name: view.record.name.to_string(),
            state: state.word().to_owned(),
            lease_age_ms: node.leader.look(*id).age_ms,
            protection: protection(view, observations.fencing.get(id)),
            lifted: match snapshot.unarmed.get(id) {
                Some((_, said)) => said.done,
                // It runs no VMs, and says nothing.
                None => view.record.witness && snapshot.disarmed.is_some(),
            },
            unarmed: view.unarmed,
            pools_lost: strings(observations.pools_lost.get(id)),
            uplinks_down: strings(observations.uplinks_down.get(id)),
            hot: observations.hot.get(id).map(hot_sensor),
        }
    });
    let managed = snapshot.state.vms.iter().filter(|(_, vm)| vm.placement.ha);
    let resources = managed.map(|(name, vm)| {
        let why = explainer.report(name).map(|report| report.why).unwrap_or_default();
        resource(node, name, vm, why)
    });
    let degraded = tolerance::no_reserve(&members).into_iter().chain(explainer.degraded());
    Ok(HaStatus {
        quorum: true,
        leader: node.name().to_string(),
        lease_ms,
        nodes: nodes.collect(),
        resources: resources.collect(),
        report: plan.report.iter().map(|(name, report)| format!("{name}: {report}")).collect(),
        degraded: degraded.collect(),
        disarmed: snapshot.disarmed.as_ref().map_or("", |record| record.mode.word()).to_owned(),
        disarmed_by: snapshot.disarmed.as_ref().map(|record| record.by.clone()).unwrap_or_default(),
        disarmed_unix_ms: snapshot.disarmed.as_ref().map_or(0, |record| record.since_unix_ms),
    })
}
