//! `Guests`: commands in a guest, served by the VM's owner.

use proto::v1::guests_client::GuestsClient;
use proto::v1::guests_server::Guests;
use proto::v1::{GuestCommand, PollCommandRequest, StartCommandRequest};
use proto::{NodeId, Reason};
use tonic::{Code, Request, Response, Status};

use super::vm::owner;
use super::{Api, vm_named};
use crate::access::Caller;
use crate::node::Node;
use crate::vms::{Vms, commands};

#[tonic::async_trait]
impl Guests for Api {
    async fn start_command(
        &self,
        request: Request<StartCommandRequest>,
    ) -> Result<Response<GuestCommand>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let message = request.into_inner();
        let vm = vm_named(&node, &message.vm).await?;
        if let Some((to, channel)) = owner(&node, &vm).await? {
            let answer = GuestsClient::new(channel).start_command(caller.request(message)?).await;
            return answer.map_err(|status| forwarding_failed(&node, to, &status));
        }
        Ok(Response::new(commands::start(&Vms::of(&node), &caller, &vm, message).await?))
    }

    async fn poll_command(
        &self,
        request: Request<PollCommandRequest>,
    ) -> Result<Response<GuestCommand>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let message = request.into_inner();
        let vm = vm_named(&node, &message.vm).await?;
        if let Some((to, channel)) = owner(&node, &vm).await? {
            let answer = GuestsClient::new(channel).poll_command(caller.request(message)?).await;
            return answer.map_err(|status| forwarding_failed(&node, to, &status));
        }
        Ok(Response::new(commands::poll(&Vms::of(&node), &vm, message.pid).await?))
    }
}

fn forwarding_failed(node: &Node, to: NodeId, status: &Status) -> Status {
    if status.code() == Code::Unimplemented {
        let name = node.name_of(to);
        return Reason::NodeTooOld
            .status(format!("node {name} cannot run commands in guests: upgrade it"));
    }
    node.peers().unreachable(to, status)
}
