//! `Nodes.Fence`, passed to the leader, which alone knows who is dead; and what power fencing needs.

use cluster::SECRET_MAX;
use proto::v1::nodes_client::NodesClient;
use proto::v1::{
    FenceNodeRequest, FenceNodeResponse, SecretRef, SetSecretRequest, TestFencingRequest,
    TestFencingResponse,
};
use tonic::{Response, Status};

use crate::access::Caller;
use crate::failure::Failure;
use crate::ha::agents::{Askers, ask_here};
use crate::ha::checks::check;
use crate::ha::fence_manually;
use crate::node::Node;

pub(super) async fn fence(
    node: &std::sync::Arc<Node>,
    caller: &Caller,
    request: FenceNodeRequest,
) -> Result<Response<FenceNodeResponse>, Status> {
    let there = |channel| {
        let request = caller.request(request.clone());
        async move { NodesClient::new(channel).fence(request?).await }
    };
    if let Some(answer) = node.peers().run_on_leader(there).await? {
        return Ok(answer);
    }
    let target = node.find(&request.node).ok_or_else(|| super::node::unknown(&request.node))?;
    let vms = fence_manually(node, target, request.machine_is_off, &caller.user).await?;
    if request.machine_is_off
        && let Err(failure) = node.operations.confirm_off(target).await
    {
        tracing::warn!("the tasks of node {} still wait for it: {failure}", request.node);
    }
    Ok(Response::new(FenceNodeResponse { vms }))
}

/// Has the node's agents asked by each node that would use them: whichever leads by then.
pub(super) async fn test(
    node: &Node,
    caller: &Caller,
    request: TestFencingRequest,
) -> Result<Response<TestFencingResponse>, Status> {
    let there = |channel| {
        let request = caller.request(request.clone());
        async move { NodesClient::new(channel).test_fencing(request?).await }
    };
    if !request.here
        && let Some(answer) = node.peers().ask_leader(there).await?
    {
        return Ok(answer);
    }
    let target = node.find(&request.node).ok_or_else(|| super::node::unknown(&request.node))?;
    Ok(Response::new(match request.here {
        true => ask_here(node, target).await?,
        false => check(node, caller, target, Askers::All).await?,
    }))
}

pub(super) async fn set_secret(
    node: &Node,
    caller: &Caller,
    SetSecretRequest { name, value }: SetSecretRequest,
) -> Result<Response<SecretRef>, Status> {
    let parsed = super::parse_name(&name)?;
    if value.is_empty() || value.len() > SECRET_MAX {
        let reason =
            format!("a secret must have 1 to {SECRET_MAX} bytes, but this one has {}", value.len());
        return Err(Status::invalid_argument(reason));
    }
    let value = zeroize::Zeroizing::new(value);
    node.cluster().set_secret(&parsed, &value, &caller.user).await.map_err(Failure::from)?;
    tracing::info!(secret = %parsed, user = %caller.user, "secret set");
    Ok(Response::new(SecretRef { name }))
}

pub(super) async fn delete_secret(
    node: &Node,
    caller: &Caller,
    SecretRef { name }: SecretRef,
) -> Result<Response<SecretRef>, Status> {
    let parsed = super::parse_name(&name)?;
    node.cluster().delete_secret(&parsed, &caller.user).await.map_err(Failure::from)?;
    Ok(Response::new(SecretRef { name }))
}
