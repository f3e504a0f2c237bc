//! `HostNetworks`: a node's own interfaces. Each call goes to that node.

use proto::v1;
use proto::v1::host_networks_client::HostNetworksClient;
use proto::v1::host_networks_server::HostNetworks;
use tonic::{Request, Response, Status};

use super::Api;
use super::node::unknown;
use crate::access::Caller;
use crate::host_networks::{self, Local, Membership, Wanted};

const DEFAULT_BRIDGE: &str = "br0";

/// Evaluates to this node and the message, or returns the answer of the node that the message names.
macro_rules! here {
    ($api:expr, $request:ident, $method:ident) => {{
        let caller = Caller::of(&$request)?;
        let mut message = $request.into_inner();
        match $api.node() {
            Ok(node) => {
                let id = match message.node.as_str() {
                    "" => node.id,
                    wanted => node.find(wanted).ok_or_else(|| unknown(wanted))?,
                };
                if id != node.id {
                    message.node = id.to_string();
                    let mut client = HostNetworksClient::new(node.peers().channel(id)?);
                    let answer = client.$method(caller.request(message)?).await;
                    return answer.map_err(|status| node.peers().unreachable(id, &status));
                }
                let member = Membership { id, store: node.store.clone() };
                (Local { name: node.name().to_string(), node: Some(member) }, message)
            }
            Err(no_cluster) => {
                let name = $api.config.as_ref().map(|config| {
                    config.default_node_name().map(|name| name.to_string()).unwrap_or_default()
                });
                let name = name.filter(|name| message.node.is_empty() || message.node == *name);
                (Local { name: name.ok_or(no_cluster)?, node: None }, message)
            }
        }
    }};
}

#[tonic::async_trait]
impl HostNetworks for Api {
    async fn show(
        &self,
        request: Request<v1::HostNetworkRequest>,
    ) -> Result<Response<v1::HostNetwork>, Status> {
        let (local, _) = here!(self, request, show);
        Ok(Response::new(host_networks::show(&local).await?))
    }

    async fn apply(
        &self,
        request: Request<v1::ApplyHostNetworkRequest>,
    ) -> Result<Response<v1::HostNetworkChange>, Status> {
        let (local, request) = here!(self, request, apply);
        let wanted = Wanted::Document(request.document);
        let change =
            host_networks::change(local, wanted, request.confirm_within_s, request.dry_run);
        Ok(Response::new(change.await?))
    }

    async fn bridge(
        &self,
        request: Request<v1::BridgeInterfaceRequest>,
    ) -> Result<Response<v1::HostNetworkChange>, Status> {
        let (local, request) = here!(self, request, bridge);
        let name = if request.name.is_empty() { DEFAULT_BRIDGE.to_owned() } else { request.name };
        let wanted =
            Wanted::Bridge { interface: request.interface, name, vlan_aware: !request.no_vlans };
        let change =
            host_networks::change(local, wanted, request.confirm_within_s, request.dry_run);
        Ok(Response::new(change.await?))
    }

    async fn confirm(
        &self,
        request: Request<v1::HostNetworkRequest>,
    ) -> Result<Response<v1::HostNetwork>, Status> {
        let (local, _) = here!(self, request, confirm);
        Ok(Response::new(host_networks::confirm(&local).await?))
    }

    async fn rollback(
        &self,
        request: Request<v1::HostNetworkRequest>,
    ) -> Result<Response<v1::HostNetwork>, Status> {
        let (local, _) = here!(self, request, rollback);
        Ok(Response::new(host_networks::roll_back(&local).await?))
    }
}
