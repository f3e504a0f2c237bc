//! `Imports.CreateVm`: validates the request here, and runs it on the node that makes the disk.

use std::sync::Arc;

use proto::v1::imports_client::ImportsClient;
use proto::v1::{VmCreateRequest, VmCreateResponse};
use tonic::{Request, Response, Status, Streaming};

use super::{Answers, transfer};
use crate::access::Caller;
use crate::documents::Documents;
use crate::failure::Failure;
use crate::images::{Images, Progress, Remote};
use crate::node::Node;
use crate::vms::Vms;
use crate::vms::provision::Provision;

pub(super) async fn create_vm(
    node: &Arc<Node>,
    request: Request<Streaming<VmCreateRequest>>,
) -> Result<Response<Answers<VmCreateResponse>>, Status> {
    let caller = Caller::of(&request)?;
    let mut requests = request.into_inner();
    let header = requests.message().await?.and_then(|first| first.header);
    let header =
        header.ok_or_else(|| Status::invalid_argument("the first message has no header"))?;
    let (vms, documents, images) = (Vms::of(node), Documents::of(node), Images::of(node));
    let provision = Provision::prepare(vms, documents, images, &caller, header).await?;
    if let Some(host) = provision.other_host {
        let first = VmCreateRequest { header: Some(provision.header), piece: None };
        let peers = node.peers();
        let mut client = ImportsClient::new(peers.own_channel(host)?);
        let request = caller.request(transfer::relayed(first, requests))?;
        let answers = client.create_vm(request).await;
        let answers = answers.map_err(|status| peers.unreachable(host, &status))?;
        return Ok(Response::new(peers.relayed(host, answers.into_inner())));
    }
    let work = move |remote: Remote, progress: Progress| async move {
        let created = Some(provision.run(remote, progress).await?);
        Ok::<_, Failure>(VmCreateResponse { event: None, created })
    };
    Ok(transfer::serve(
        requests,
        |request| request.piece,
        |event| VmCreateResponse { event: Some(event), created: None },
        work,
    ))
}
