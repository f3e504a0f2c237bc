//! `Vms.ConnectPort`: bytes between a client and a port of a guest's, over the VM's owner.

use std::sync::Arc;

use futures::future::ready;
use futures::{StreamExt as _, stream};
use proto::v1::vms_client::VmsClient;
use proto::v1::{PortInput, PortOutput};
use proto::{Name, Reason};
use tonic::{Status, Streaming};

use super::vm::owner_of_stream;
use super::{Answers, vm_named};
use crate::access::Caller;
use crate::node::Node;
use crate::peers::is_transport_error;

/// Connects, and passes on what either side says.
///
/// # Errors
/// Says why there is no connection, and what to do about it.
pub(super) async fn connect(
    node: &Arc<Node>,
    caller: &Caller,
    mut input: Streaming<PortInput>,
) -> Result<Answers<PortOutput>, Status> {
    let first = input.message().await?;
    let first = first.ok_or_else(|| Status::invalid_argument("the request names no VM"))?;
    let vm = vm_named(node, &first.vm).await?;
    // Where the way to the client breaks, the answers break too, and close the connection.
    let rest = input.scan((), |_, message| ready(message.ok()));
    let messages = stream::iter([first]).chain(rest);
    if let Some((to, channel)) = owner_of_stream(node, &vm).await? {
        let answer = VmsClient::new(channel).connect_port(caller.request(messages)?).await;
        let answer = answer.map_err(|status| node.peers().unreachable(to, &status))?;
        return Ok(node.peers().relayed(to, answer.into_inner()));
    }
    let process = node.supervisor.own_client(&vm);
    let mut process = process.map_err(|_| {
        Reason::WrongState
            .status(format!("VM `{vm}` is not running: start it with `clusterctl vm start {vm}`"))
    })?;
    let answer = process
        .connect_port(messages)
        .await
        .map_err(|status| if is_transport_error(&status) { broke_off(&vm) } else { status })?;
    Ok(answer.into_inner().map(move |said| said.map_err(|_| broke_off(&vm))).boxed())
}

fn broke_off(vm: &Name) -> Status {
    Status::cancelled(format!(
        "the connection to VM `{vm}` was lost: the guest closed it or rebooted, or the VM stopped \
         or moved to another node; connect again"
    ))
}
