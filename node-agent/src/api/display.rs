//! `Displays`: the graphical console, served by the VM's owner.

use futures::future::ready;
use futures::{StreamExt as _, stream};
use proto::documents::Role;
use proto::v1::displays_client::DisplaysClient;
use proto::v1::displays_server::Displays;
use proto::v1::{
    DisplayInput, DisplayOutput, ScreenshotRequest, ScreenshotResponse, SendKeysRequest,
    SendKeysResponse,
};
use proto::{NodeId, Reason};
use tonic::{Code, Request, Response, Status, Streaming};

use super::vm::owner_of_stream;
use super::{Answers, Api, vm_named};
use crate::access::Caller;
use crate::node::Node;
use crate::vms::{Vms, display};

/// More than the largest screen takes if it does not compress.
const SCREENSHOT_BYTES_MAX: usize = 32 << 20;

// The owner checks a grant again, because it may still know an earlier VM by the same name.
#[tonic::async_trait]
impl Displays for Api {
    type ConnectDisplayStream = Answers<DisplayOutput>;

    async fn connect_display(
        &self,
        request: Request<Streaming<DisplayInput>>,
    ) -> Result<Response<Self::ConnectDisplayStream>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let mut input = request.into_inner();
        let first = input.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("the request names no VM"))?;
        let vm = vm_named(&node, &first.vm).await?;
        // A broken input ends the session as a closed one does.
        let rest = input.scan((), |_, message| ready(message.ok()));
        let messages = stream::iter([first]).chain(rest);
        if let Some((to, channel)) = owner_of_stream(&node, &vm).await? {
            let mut client = DisplaysClient::new(channel);
            let answer = client.connect_display(caller.request(messages)?).await;
            let answer = answer.map_err(|status| forwarding_failed(&node, to, &status))?;
            return Ok(Response::new(node.peers().relayed(to, answer.into_inner())));
        }
        caller.require(&node.store, &vm, Role::Operator).await?;
        let bytes = messages.map(|message| message.data);
        let output = display::connect(&Vms::of(&node), &vm, bytes).await?;
        let output = output.map(|data| match data {
            Ok(data) => Ok(DisplayOutput { data }),
            Err(failure) => Err(Status::from(failure)),
        });
        Ok(Response::new(output.boxed()))
    }

    async fn screenshot(
        &self,
        request: Request<ScreenshotRequest>,
    ) -> Result<Response<ScreenshotResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let message = request.into_inner();
        let vm = vm_named(&node, &message.vm).await?;
        if let Some((to, channel)) = owner_of_stream(&node, &vm).await? {
            let mut client =
                DisplaysClient::new(channel).max_decoding_message_size(SCREENSHOT_BYTES_MAX);
            let answer = client.screenshot(caller.request(message)?).await;
            return answer.map_err(|status| forwarding_failed(&node, to, &status));
        }
        caller.require(&node.store, &vm, Role::Operator).await?;
        Ok(Response::new(display::screenshot(&Vms::of(&node), &vm).await?))
    }

    async fn send_keys(
        &self,
        request: Request<SendKeysRequest>,
    ) -> Result<Response<SendKeysResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let message = request.into_inner();
        let vm = vm_named(&node, &message.vm).await?;
        display::requested_layout(&Vms::of(&node), &message)?;
        if let Some((to, channel)) = owner_of_stream(&node, &vm).await? {
            let answer = DisplaysClient::new(channel).send_keys(caller.request(message)?).await;
            return answer.map_err(|status| forwarding_failed(&node, to, &status));
        }
        caller.require(&node.store, &vm, Role::Operator).await?;
        let keyboard = message.keyboard.clone();
        display::send_keys(&Vms::of(&node), &vm, message).await?;
        Ok(Response::new(SendKeysResponse { keyboard }))
    }
}

fn forwarding_failed(node: &Node, to: NodeId, status: &Status) -> Status {
    if status.code() == Code::Unimplemented {
        let name = node.name_of(to);
        return Reason::NodeTooOld
            .status(format!("node {name} has no graphical console: upgrade it"));
    }
    node.peers().unreachable(to, status)
}
