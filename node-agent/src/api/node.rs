//! `Nodes`: what the members are and have, and maintenance.

use cluster::Consistency;
use ha_manager::{ClusterState, NodeView};
use proto::NodeId;
use proto::record::{NodeRecord, Phase, Placement};
use proto::v1::nodes_client::NodesClient;
use proto::v1::nodes_server::Nodes;
use proto::v1::{
    CheckNodeRequest, CheckNodeResponse, DrainNodeRequest, FenceNodeRequest, FenceNodeResponse,
    ListNodesRequest, ListNodesResponse, RenameNodeRequest, ResetNodeRequest, ResetNodeResponse,
    ResumeNodeRequest, SecretRef, SetSecretRequest, ShowNodeRequest, ShutdownNodeRequest, TaskRef,
    TestFencingRequest, TestFencingResponse,
};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::Api;
use crate::access::Caller;
use crate::check::LocalNode;
use crate::documents::renamed;
use crate::failure::Failure;
use crate::ha::troubles;
use crate::maintenance::{Drain, Machine, Reset, absence, crash, drain};
use crate::node::Node;

pub(super) fn unknown(name: &str) -> Status {
    Failure::node_not_found(name).into()
}

#[tonic::async_trait]
impl Nodes for Api {
    async fn list(
        &self,
        request: Request<ListNodesRequest>,
    ) -> Result<Response<ListNodesResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        // The leader knows the leases; without one, this node tells what it has applied.
        if !caller.is_forwarded()
            && let Ok(Some(answer)) =
                node.peers().ask_leader(|channel| list_of(channel, &caller)).await
        {
            return Ok(answer);
        }
        let sight = caller.sight(&node.store).await?;
        let nodes = super::visible::nodes(&sight, list(&node).await?);
        Ok(Response::new(ListNodesResponse { nodes }))
    }

    async fn show(
        &self,
        request: Request<ShowNodeRequest>,
    ) -> Result<Response<proto::v1::Node>, Status> {
        let mut list = Request::new(ListNodesRequest {});
        *list.extensions_mut() = request.extensions().clone();
        *list.metadata_mut() = request.metadata().clone();
        let wanted = request.into_inner().node;
        let nodes = self.list(list).await?.into_inner().nodes;
        let found = nodes
            .into_iter()
            .find(|node| node.name == wanted || node.node_id.to_string() == wanted);
        found.map(Response::new).ok_or_else(|| unknown(&wanted))
    }

    async fn check(
        &self,
        request: Request<CheckNodeRequest>,
    ) -> Result<Response<CheckNodeResponse>, Status> {
        let caller = Caller::of(&request)?;
        let wanted = request.into_inner().node;
        let node = match (self.node(), &self.config) {
            (Ok(node), _) => node,
            (Err(no_cluster), Some(config)) => {
                let name = config.default_node_name().map(|name| name.to_string());
                let name = name.unwrap_or_default();
                if !wanted.is_empty() && wanted != name {
                    return Err(no_cluster);
                }
                let checks = crate::check::run(config, None).await?;
                return Ok(Response::new(CheckNodeResponse { node: name, checks }));
            }
            (Err(no_cluster), None) => return Err(no_cluster),
        };
        let id = match wanted.as_str() {
            "" => node.id,
            wanted => node.find(wanted).ok_or_else(|| unknown(wanted))?,
        };
        if id != node.id {
            let there = node.peers().channel(id)?;
            let request = caller.request(CheckNodeRequest { node: id.to_string() })?;
            let answer = NodesClient::new(there).check(request).await;
            return answer.map_err(|status| node.peers().unreachable(id, &status));
        }
        let checks = crate::check::run(&node.config, Some(&LocalNode::of(&node))).await?;
        Ok(Response::new(CheckNodeResponse { node: node.name().to_string(), checks }))
    }

    async fn drain(&self, request: Request<DrainNodeRequest>) -> Result<Response<TaskRef>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let task_id = drain::start(&Drain::of(&node), &caller, &request.into_inner().node).await?;
        Ok(Response::new(TaskRef { task_id }))
    }

    async fn resume(
        &self,
        request: Request<ResumeNodeRequest>,
    ) -> Result<Response<proto::v1::Node>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let wanted = request.get_ref().node.clone();
        let id = node.find(&wanted).ok_or_else(|| unknown(&wanted))?;
        drain::resume(&node.store, id, &wanted, &caller.user).await?;
        let mut show = Request::new(ShowNodeRequest { node: wanted });
        *show.extensions_mut() = request.extensions().clone();
        *show.metadata_mut() = request.metadata().clone();
        self.show(show).await
    }

    async fn shutdown(
        &self,
        request: Request<ShutdownNodeRequest>,
    ) -> Result<Response<TaskRef>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let request = request.into_inner();
        let wanted = request.node.clone();
        let id = node.find(&wanted).ok_or_else(|| unknown(&wanted))?;
        if id != node.id {
            let there = node.peers().channel(id)?;
            let request =
                caller.request(ShutdownNodeRequest { node: id.to_string(), ..request })?;
            let answer = NodesClient::new(there).shutdown(request).await;
            return answer.map_err(|status| node.peers().unreachable(id, &status));
        }
        let machine = Machine::of(&node);
        let task_id = absence::start(&machine, &caller, request.reboot, request.limit_ms).await?;
        Ok(Response::new(TaskRef { task_id }))
    }

    async fn reset(
        &self,
        request: Request<ResetNodeRequest>,
    ) -> Result<Response<ResetNodeResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let wanted = request.into_inner().node;
        let id = node.find(&wanted).ok_or_else(|| unknown(&wanted))?;
        crash::reset(&Reset::of(&node), &caller, id).await?;
        Ok(Response::new(ResetNodeResponse {}))
    }

    async fn rename(
        &self,
        request: Request<RenameNodeRequest>,
    ) -> Result<Response<proto::v1::Node>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let mut show = Request::new(ShowNodeRequest::default());
        *show.extensions_mut() = request.extensions().clone();
        *show.metadata_mut() = request.metadata().clone();
        let RenameNodeRequest { node: wanted, name } = request.into_inner();
        let id = node.find(&wanted).ok_or_else(|| unknown(&wanted))?;
        let name = super::parse_name(&name)?;
        renamed::rename_node(&node.store, &node.peers(), id, &name, &caller.user).await?;
        tracing::info!(from = %wanted, to = %name, user = %caller.user, "renamed");
        // By id: the node that answers may not have applied the new name yet.
        show.get_mut().node = id.to_string();
        let mut shown = self.show(show).await?;
        shown.get_mut().name = name.to_string();
        Ok(shown)
    }

    async fn fence(
        &self,
        request: Request<FenceNodeRequest>,
    ) -> Result<Response<FenceNodeResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        super::fence::fence(&node, &caller, request.into_inner()).await
    }

    async fn test_fencing(
        &self,
        request: Request<TestFencingRequest>,
    ) -> Result<Response<TestFencingResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        super::fence::test(&node, &caller, request.into_inner()).await
    }

    async fn set_secret(
        &self,
        request: Request<SetSecretRequest>,
    ) -> Result<Response<SecretRef>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        super::fence::set_secret(&node, &caller, request.into_inner()).await
    }

    async fn delete_secret(
        &self,
        request: Request<SecretRef>,
    ) -> Result<Response<SecretRef>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        super::fence::delete_secret(&node, &caller, request.into_inner()).await
    }
}

/// Another node's answer, as the leader.
async fn list_of(channel: Channel, caller: &Caller) -> Result<Response<ListNodesResponse>, Status> {
    NodesClient::new(channel).list(caller.request(ListNodesRequest {})?).await
}

/// All nodes as this node knows them; the leader knows the leases too.
async fn list(node: &Node) -> Result<Vec<proto::v1::Node>, Failure> {
    let consistency = match node.store.nodes(Consistency::Linearizable).await {
        Ok(_) => Consistency::Linearizable,
        Err(_) => Consistency::Stale,
    };
    let records = node.store.nodes(consistency).await?;
    let fenced = node.store.fenced(consistency).await?;
    let (placements, _) = node.store.readable_placements(consistency).await?;
    let documents = node.store.node_documents(consistency).await?;
    let memory_overcommit = node.store.settings(Consistency::Stale).await?.memory.overcommit;
    let (rules, shortages) = {
        let snapshot = node.store.observe_at(node.lease.timing(), Consistency::Stale).await?;
        (snapshot.state.rules.clone(), snapshot.state.memory_shortages())
    };
    let view = |(id, record): (&NodeId, &crate::store::Versioned<NodeRecord>)| {
        let fenced = fenced.get(id).map(|fenced| fenced.revision);
        let view = NodeView {
            record: record.value.clone(),
            fenced,
            power_fencing: false,
            failures: Vec::new(),
            unarmed: false,
        };
        (*id, view)
    };
    let nodes = records.iter().map(view).collect();
    let state = ClusterState { nodes, ..ClusterState::default() };
    let members = node.cluster().members();
    let observations = node.leader.verdicts(members.iter().map(|member| member.node_id));
    let leader = node.cluster().leader();
    let nodes = members.into_iter().map(|member| {
        let id = member.node_id;
        let record = state.nodes.get(&id).map(|view| view.record.clone());
        let owned = || placements.iter().filter(|(_, p)| p.value.owner == id);
        let look = node.leader.look(id);
        let mut told = look.report.unwrap_or_default();
        let is_recent = look.age_ms.is_some_and(|ms| ms < node.lease.timing().lease_ms());
        if id == node.id {
            told.links = node.health.links.borrow().clone();
            told.missing_reserve_bytes = node.missing_reserve_bytes();
        } else if !is_recent {
            told.links.clear();
        }
        let mut troubles = troubles::in_words(&told);
        let usage =
            if id == node.id { node.health.usage() } else { told.usage.filter(|_| is_recent) };
        let said = documents.iter().find(|(name, _)| name.as_str() == member.name);
        let said = said.map(|(_, document)| document.clone()).unwrap_or_default();
        let (missing, shortage) = (told.missing_reserve_bytes, shortages.get(&id).copied());
        let of_memory = troubles::of_memory(&member.name, missing, said.reserved_memory, shortage);
        troubles.extend(of_memory.into_iter().map(|(cause, remedy)| format!("{cause}: {remedy}")));
        proto::v1::Node {
            node_id: id.0,
            name: member.name,
            state: state.node_state(&observations, id).word().to_owned(),
            api_address: member.api_address,
            cpus: record.as_ref().map_or(told.cpus, |record| record.cpus),
            memory_bytes: record.as_ref().map_or(told.memory_bytes, |record| record.memory_bytes),
            extra_reserve_bytes: said.reserved_memory.unwrap_or_default().0,
            memory_reserved_bytes: owned()
                .filter(|(_, p)| reserves(&p.value))
                .map(|(name, p)| rules.overhead(name).needs_bytes(p.value.memory_bytes))
                .fold(0, u64::saturating_add),
            vms: owned().map(|(name, _)| name.to_string()).collect(),
            lease_age_ms: look.age_ms,
            watchdog: record.as_ref().map(|record| record.watchdog.clone()).unwrap_or_default(),
            kvm: record.as_ref().map(|record| record.kvm.clone()).unwrap_or_default(),
            leader: leader == Some(id),
            version: record.as_ref().map(|record| record.version.clone()).unwrap_or_default(),
            draining: record.is_some_and(|record| record.maintenance),
            labels: said.labels.into_iter().map(|(key, value)| (key.to_string(), value)).collect(),
            notes: said.notes,
            troubles,
            links: told.links,
            usage,
            memory_overcommit,
        }
    });
    Ok(nodes.collect())
}

fn reserves(placement: &Placement) -> bool {
    match placement.phase {
        Phase::Starting
        | Phase::Started
        | Phase::Stopping
        | Phase::Migrating { .. }
        | Phase::Relocating { .. } => true,
        Phase::Stopped | Phase::Recovering | Phase::Error | Phase::Unplaceable | Phase::Frozen => {
            false
        }
    }
}
