//! `Imports`: operations that read files from the client. Each runs on a node that has the pool.

use std::sync::Arc;

use proto::v1::imports_client::ImportsClient;
use proto::v1::imports_server::Imports;
use proto::v1::{DownloadImageRequest, InspectUrlRequest, TaskRef, UrlInfo};
use proto::v1::{ImageImportHeader, ImageImportRequest, ImageImportResponse};
use proto::v1::{ListCatalogueRequest, ListCatalogueResponse, VmCreateRequest, VmCreateResponse};
use proto::v1::{VmExportRequest, VmExportResponse, VmImportRequest, VmImportResponse};
use tonic::{Request, Response, Status, Streaming};

use super::{Answers, Api, parse_name, storage, transfer};
use crate::access::Caller;
use crate::failure::Failure;
use crate::images::catalogue::Catalogue;
use crate::images::{Images, Progress, Remote, Replace, Wanted, download};

#[tonic::async_trait]
impl Imports for Api {
    type ImportVmStream = Answers<VmImportResponse>;

    async fn import_vm(
        &self,
        request: Request<Streaming<VmImportRequest>>,
    ) -> Result<Response<Self::ImportVmStream>, Status> {
        super::vm_transfer::import(self, request).await
    }

    type ExportVmStream = Answers<VmExportResponse>;

    async fn export_vm(
        &self,
        request: Request<VmExportRequest>,
    ) -> Result<Response<Self::ExportVmStream>, Status> {
        super::vm_transfer::export(self, request).await
    }

    type CreateVmStream = Answers<VmCreateResponse>;

    async fn create_vm(
        &self,
        request: Request<Streaming<VmCreateRequest>>,
    ) -> Result<Response<Self::CreateVmStream>, Status> {
        let node = self.node()?;
        super::provision::create_vm(&node, request).await
    }

    async fn list_catalogue(
        &self,
        _: Request<ListCatalogueRequest>,
    ) -> Result<Response<ListCatalogueResponse>, Status> {
        let node = self.node()?;
        let images = Catalogue::read(&node.store).await?.list()?;
        Ok(Response::new(ListCatalogueResponse { images }))
    }

    async fn download(
        &self,
        request: Request<DownloadImageRequest>,
    ) -> Result<Response<TaskRef>, Status> {
        let node = self.node()?;
        super::download::start(&node, request).await
    }

    async fn inspect_url(
        &self,
        request: Request<InspectUrlRequest>,
    ) -> Result<Response<UrlInfo>, Status> {
        let url = request.into_inner().url;
        let found = tokio::task::spawn_blocking(move || download::inspect(&url)).await;
        Ok(Response::new(found.map_err(Failure::from)??))
    }

    type ImportImageStream = Answers<ImageImportResponse>;

    async fn import_image(
        &self,
        request: Request<Streaming<ImageImportRequest>>,
    ) -> Result<Response<Self::ImportImageStream>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let named = storage::named_host(&node, &request)?;
        let mut requests = request.into_inner();
        let header = requests.message().await?.and_then(|first| first.header);
        let header =
            header.ok_or_else(|| Status::invalid_argument("the first message has no header"))?;
        let (pool, mut wanted) = (parse_name(&header.pool)?, wanted_image(&header)?);
        if header.replace {
            let (node, runtime) = (Arc::clone(&node), tokio::runtime::Handle::current());
            wanted.replace = Some(Replace(Arc::new(move |image: &str| {
                runtime.block_on(storage::lock_unused(&node, image)).map_err(Failure::from)
            })));
        }
        let images = Images::of(&node);
        if let Some(host) = named.or(images.other_host(&pool).await?) {
            let (peers, first) =
                (node.peers(), ImageImportRequest { header: Some(header), piece: None });
            let mut client = ImportsClient::new(peers.own_channel(host)?);
            let request = caller.request(transfer::relayed(first, requests))?;
            let answers = client.import_image(request).await;
            let answers = answers.map_err(|status| peers.unreachable(host, &status))?;
            return Ok(Response::new(peers.relayed(host, answers.into_inner())));
        }
        let destination = images.destination(&pool).await?;
        let work = move |mut remote: Remote, progress: Progress| async move {
            let import = move || match header.url.is_empty() {
                true => destination.store_file(&header.file, &wanted, &mut remote, &progress),
                false => download::import(&destination, &header, &wanted, &progress),
            };
            let info = tokio::task::spawn_blocking(import).await??;
            let (name, bytes) = (&info.name, info.size_bytes);
            tracing::info!(image = %format!("{pool}/{name}"), bytes, user = %caller.user, "imported");
            let image = Some(storage::image(pool.as_str(), info));
            Ok::<_, Failure>(ImageImportResponse { event: None, image })
        };
        Ok(transfer::serve(
            requests,
            |request| request.piece,
            |event| ImageImportResponse { event: Some(event), image: None },
            work,
        ))
    }
}

fn wanted_image(header: &ImageImportHeader) -> Result<Wanted, Status> {
    if header.file.is_empty() == header.url.is_empty() {
        return Err(Status::invalid_argument("the header must have either `file` or `url`"));
    }
    let sha256 = &header.sha256;
    if !(sha256.is_empty() || sha256.len() == 64 && sha256.bytes().all(|c| c.is_ascii_hexdigit())) {
        return Err(Status::invalid_argument("a SHA-256 checksum has 64 hexadecimal digits"));
    }
    Ok(Wanted {
        name: header.name.clone(),
        sha256: sha256.clone(),
        backing: header.backing.clone(),
        max_bytes: header.max_bytes,
        ..Wanted::of_kind(&header.kind)?
    })
}
