//! `Imports.ImportVm` and `Imports.ExportVm`.

use std::io::{self, BufWriter, Write};

use futures::StreamExt as _;
use proto::v1::imports_client::ImportsClient;
use proto::v1::{VmExportRequest, VmExportResponse, VmImportRequest, VmImportResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::vm::owner_of_stream;
use super::{Answers, Api, transfer, vm_named};
use crate::access::Caller;
use crate::documents::Documents;
use crate::failure::Failure;
use crate::images::{Images, Progress, Remote};
use crate::operation::{Begin, Kind};
use crate::vms::Vms;
use crate::vms::export::Export;
use crate::vms::import::Import;

/// The most data in one response.
const CHUNK: usize = 256 << 10;

pub(super) async fn import(
    api: &Api,
    request: Request<Streaming<VmImportRequest>>,
) -> Result<Response<Answers<VmImportResponse>>, Status> {
    let (node, caller) = (api.node()?, Caller::of(&request)?);
    let mut requests = request.into_inner();
    let header = requests.message().await?.and_then(|first| first.header);
    let header =
        header.ok_or_else(|| Status::invalid_argument("the first message has no header"))?;
    let (vms, documents, images) = (Vms::of(&node), Documents::of(&node), Images::of(&node));
    let import = Import::prepare(vms, documents, images, &caller, header).await?;
    if let Some(host) = import.other_host {
        let peers = node.peers();
        let first = VmImportRequest { header: Some(import.header), piece: None };
        let mut client = ImportsClient::new(peers.own_channel(host)?);
        let request = caller.request(transfer::relayed(first, requests))?;
        let answers = client.import_vm(request).await;
        let answers = answers.map_err(|status| peers.unreachable(host, &status))?;
        return Ok(Response::new(peers.relayed(host, answers.into_inner())));
    }
    let work = move |remote: Remote, progress: Progress| async move {
        let result = import.run(remote, progress).await?;
        Ok::<_, Failure>(VmImportResponse { event: None, result: Some(result) })
    };
    Ok(transfer::serve(
        requests,
        |request| request.piece,
        |event| VmImportResponse { event: Some(event), result: None },
        work,
    ))
}

pub(super) async fn export(
    api: &Api,
    request: Request<VmExportRequest>,
) -> Result<Response<Answers<VmExportResponse>>, Status> {
    let (node, caller) = (api.node()?, Caller::of(&request)?);
    let message = request.into_inner();
    let vm = vm_named(&node, &message.vm).await?;
    if let Some((owner, channel)) = owner_of_stream(&node, &vm).await? {
        let peers = node.peers();
        let answers = ImportsClient::new(channel).export_vm(caller.request(message)?).await;
        let answers = answers.map_err(|status| peers.unreachable(owner, &status))?;
        return Ok(Response::new(peers.relayed(owner, answers.into_inner())));
    }
    let (op, running) = node.operations.begin(Begin::new(Kind::Export, &vm, &caller.user)).await?;
    let export = match Export::begin(Vms::of(&node), op.clone(), &vm).await {
        Ok(export) => export,
        Err(failure) => return running.end(Err(failure)).await.map_err(Status::from),
    };
    tracing::info!(%vm, user = %caller.user, "exporting");
    let (reporter, events) = mpsc::channel(16);
    let (_, progress) = Remote::new(futures::stream::empty().boxed(), reporter);
    let (sender, data) = mpsc::channel(4);
    let chunks = sender.clone();
    let mut writing = tokio::task::spawn_blocking(move || {
        export.write(BufWriter::with_capacity(CHUNK, Chunks(&chunks)), &progress)
    });
    tokio::spawn(async move {
        let written = tokio::select! {
            written = &mut writing => written.map_err(Failure::from).and_then(|written| written),
            () = op.task().cancel().cancelled() => {
                // The error ends the response, and that ends the writer.
                let cancelled = Failure::new(proto::Reason::Cancelled, "the export was cancelled");
                drop(sender.send(Err(Status::from(cancelled.clone()))).await);
                drop(writing.await);
                Err(cancelled)
            }
        };
        // The client may delete the VM as soon as it has the last response.
        let written = running.end(written).await;
        let end = VmExportResponse { complete: true, ..VmExportResponse::default() };
        drop(sender.send(written.map(|()| end).map_err(Status::from)).await);
    });
    let events = ReceiverStream::new(events).map(|event| {
        Ok::<_, Status>(VmExportResponse {
            progress: event.progress,
            ..VmExportResponse::default()
        })
    });
    Ok(Response::new(futures::stream::select(events, ReceiverStream::new(data)).boxed()))
}

/// Sends what is written as responses.
struct Chunks<'a>(&'a mpsc::Sender<Result<VmExportResponse, Status>>);

impl Write for Chunks<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let count = data.len().min(CHUNK);
        let chunk =
            VmExportResponse { data: data[..count].to_vec(), ..VmExportResponse::default() };
        self.0.blocking_send(Ok(chunk)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
