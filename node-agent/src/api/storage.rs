//! `Storage`: pools and networks in the configuration, images in the pools of the node that is
//! asked (for a shared pool, of all).

use cluster::Consistency;
use futures::StreamExt as _;
use proto::documents::{NetworksDocument, NfsShare, PoolSpec, StorageDocument};
use proto::record::{NetworkRecord, PoolRecord};
use proto::v1::storage_server::Storage;
use proto::v1::{
    CreateNetworkRequest, CreatePoolRequest, DeleteImageRequest, DeleteImageResponse,
    DeleteNetworkRequest, DeleteNetworkResponse, DeletePoolRequest, DeletePoolResponse, Image,
    ImportImageRequest, ListImagesRequest, ListImagesResponse, ListNetworksRequest,
    ListNetworksResponse, ListPoolsRequest, ListPoolsResponse, Network,
};
use proto::{Reason, keys, parse_image};
use tonic::{Request, Response, Status, Streaming};

use super::{Api, parse_name, uplink};
use crate::access::Caller;
use crate::documents::{Documents, definitions};
use crate::failure::Failure;
use crate::node::Node;
use crate::peers::ONLY_IMAGES;
use crate::storage::{self, ImageInfo, ImageKind, Import, Pools, StorageError};
use crate::store::Store;

impl From<StorageError> for Status {
    fn from(error: StorageError) -> Self {
        Failure::from(error).into()
    }
}

/// Runs blocking storage work off the async threads.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, Failure> {
    Ok(tokio::task::spawn_blocking(work).await??)
}

async fn pools(store: &Store) -> Result<Vec<PoolRecord>, Failure> {
    match store.pools(Consistency::Linearizable).await {
        Ok(pools) => Ok(pools),
        // Reading images needs no quorum.
        Err(_) => Ok(store.pools(Consistency::Stale).await?),
    }
}

/// A pool as this node sees it. A witness mounts nothing.
async fn describe(node: &Node, record: PoolRecord, share: Option<NfsShare>) -> proto::v1::Pool {
    let mut pool = proto::v1::Pool {
        name: record.name.to_string(),
        kind: record.kind.word().to_owned(),
        path: record.path.clone(),
        ..proto::v1::Pool::default()
    };
    if let Some(NfsShare { server, export, version }) = share {
        (pool.server, pool.export, pool.nfs_version) = (server, export, version.word().to_owned());
        if node.config.node.witness {
            pool.unavailable = "a witness mounts no pools: ask another node".to_owned();
            return pool;
        }
    }
    match storage::usage(&record).await {
        Ok(usage) => {
            pool.capacity_bytes = Some(usage.capacity_bytes);
            pool.free_bytes = Some(usage.free_bytes);
        }
        Err(error) => {
            pool.unavailable =
                error.unavailable_because().map_or_else(|| error.to_string(), str::to_owned);
        }
    }
    pool
}

/// All pools, as this node sees them.
async fn describe_all(node: &Node) -> Result<Vec<proto::v1::Pool>, Failure> {
    let read = |at| node.store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, at);
    let read = match read(Consistency::Linearizable).await {
        Ok(read) => read,
        Err(_) => read(Consistency::Stale).await?,
    };
    let shares = read.value.pools.values().map(PoolSpec::nfs_share);
    let pools = read.value.records().into_iter().zip(shares);
    let pools = pools.map(|(record, share)| describe(node, record, share));
    let mut pools = futures::future::join_all(pools).await;
    for skipped in read.skipped.iter().filter(|skipped| skipped.part.section == "pools") {
        let Some(name) = skipped.part.entry.clone() else { continue };
        let unavailable = format!("{} is unreadable: {}", keys::STORAGE_DOCUMENT, skipped.error);
        pools.push(proto::v1::Pool { name, unavailable, ..proto::v1::Pool::default() });
    }
    pools.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(pools)
}

fn image(pool: &str, info: ImageInfo) -> Image {
    Image {
        pool: pool.to_owned(),
        name: info.name,
        kind: info.kind,
        size_bytes: info.size_bytes,
        sha256: info.sha256,
    }
}

#[tonic::async_trait]
impl Storage for Api {
    async fn list_pools(
        &self,
        request: Request<ListPoolsRequest>,
    ) -> Result<Response<ListPoolsResponse>, Status> {
        Caller::of(&request)?;
        Ok(Response::new(ListPoolsResponse { pools: describe_all(&*self.node()?).await? }))
    }

    async fn create_pool(
        &self,
        request: Request<CreatePoolRequest>,
    ) -> Result<Response<proto::v1::Pool>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let CreatePoolRequest { pool: wanted, create_folder } = request.into_inner();
        let wanted = wanted.ok_or_else(|| Status::invalid_argument("the request names no pool"))?;
        Ok(Response::new(
            definitions::create_pool(&Documents::of(&node), &caller, wanted, create_folder).await?,
        ))
    }

    async fn list_images(
        &self,
        request: Request<ListImagesRequest>,
    ) -> Result<Response<ListImagesResponse>, Status> {
        Caller::of(&request)?;
        let node = self.node()?;
        let records = pools(&node.store).await?;
        let only = request.metadata().get(ONLY_IMAGES).and_then(|list| list.to_str().ok());
        let only: Option<Vec<String>> =
            only.map(|list| list.split(',').map(str::to_owned).collect());
        let wanted = request.into_inner().pool;
        let names: Vec<proto::Name> = if wanted.is_empty() {
            // One pool whose server hangs does not hide the others.
            let answers = futures::future::join_all(records.iter().map(storage::usage)).await;
            let answering = records.iter().zip(answers).filter(|(_, answer)| answer.is_ok());
            answering.map(|(record, _)| record.name.clone()).collect()
        } else {
            vec![parse_name(&wanted)?]
        };
        let pools = Pools::new(records);
        let images = blocking(move || {
            let mut images = Vec::new();
            for name in names {
                let pool = match pools.open(&name) {
                    // One share that is not mounted here does not hide the other pools.
                    Err(_) if wanted.is_empty() => continue,
                    pool => pool?,
                };
                let found = pool.images_where(|image| {
                    only.as_ref().is_none_or(|only| only.contains(&format!("{name}/{image}")))
                })?;
                images.extend(found.into_iter().map(|info| image(name.as_str(), info)));
            }
            Ok(images)
        });
        Ok(Response::new(ListImagesResponse { images: images.await? }))
    }

    async fn import_image(
        &self,
        request: Request<Streaming<ImportImageRequest>>,
    ) -> Result<Response<Image>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let mut messages = request.into_inner();
        let ImportImageRequest { header, backing, .. } =
            messages.message().await?.unwrap_or_default();
        let header =
            header.ok_or_else(|| Status::invalid_argument("the first message has no header"))?;
        let kind = (!header.kind.is_empty()).then(|| header.kind.parse::<ImageKind>()).transpose();
        let kind = kind.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let reference = format!("{}/{}", header.pool, header.name);
        let invalid = |error: proto::InvalidImage| Status::invalid_argument(error.to_string());
        let (pool, _) = parse_image(&reference).map_err(invalid)?;
        let pools = Pools::new(pools(&node.store).await?);
        let (name, size) = (header.name.clone(), header.size_bytes);
        let begun = blocking(move || {
            let backing =
                (!backing.is_empty()).then(|| pools.backing_disk(&backing)).transpose()?;
            Ok(pools.open(&pool)?.import(&name, (size > 0).then_some(size))?.over(backing))
        });
        let mut import: Import = begun.await?;
        // Dropped on any error: nothing is left of a broken import.
        while let Some(message) = messages.next().await {
            let data = message?.data;
            import = blocking(move || import.write(&data).map(|()| import)).await?;
        }
        let sha256 = header.sha256.clone();
        let info = blocking(move || import.commit(kind, &sha256)).await?;
        tracing::info!(image = %reference, bytes = info.size_bytes, user = %caller.user, "imported");
        Ok(Response::new(image(&header.pool, info)))
    }

    async fn delete_image(
        &self,
        request: Request<DeleteImageRequest>,
    ) -> Result<Response<DeleteImageResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let message = request.into_inner();
        let reference = format!("{}/{}", message.pool, message.name);
        let invalid = |error: proto::InvalidImage| Status::invalid_argument(error.to_string());
        let (pool, _) = parse_image(&reference).map_err(invalid)?;
        for (vm, spec) in crate::vms::read_specs(&node.store).await? {
            if let Some(used) =
                crate::storage::image_uses(&spec).find(|used| used.image == reference)
            {
                let cause = format!("image `{reference}` is a {used} of VM `{vm}`");
                let in_use = Failure::new(Reason::InUse, cause);
                return Err(in_use.with_remedy("delete the VM first").into());
            }
        }
        if let Some(vm) = node.store.unreadable_user(&reference).await? {
            let cause =
                format!("image `{reference}` is named in the unreadable document of VM `{vm}`");
            let in_use = Failure::new(Reason::InUse, cause);
            return Err(in_use.with_remedy("repair the document or delete the VM first").into());
        }
        let pools = Pools::new(pools(&node.store).await?);
        blocking(move || pools.open(&pool)?.delete(&message.name)).await?;
        tracing::info!(image = %reference, user = %caller.user, "deleted");
        Ok(Response::new(DeleteImageResponse {}))
    }

    async fn list_networks(
        &self,
        request: Request<ListNetworksRequest>,
    ) -> Result<Response<ListNetworksResponse>, Status> {
        Caller::of(&request)?;
        let node = self.node()?;
        let read = |at| node.store.entries::<NetworksDocument>(keys::NETWORKS_DOCUMENT, at);
        let read = match read(Consistency::Linearizable).await {
            Ok(read) => read,
            Err(_) => read(Consistency::Stale).await.map_err(Failure::from)?,
        };
        let network = |record: NetworkRecord| Network {
            name: record.name.to_string(),
            bridge: record.bridge,
            uplink: record.uplink,
        };
        let mut networks: Vec<Network> = read.value.records().into_iter().map(network).collect();
        // An unreadable network is listed without a bridge.
        for skipped in read.skipped.iter().filter(|skipped| skipped.part.section == "networks") {
            let Some(name) = skipped.part.entry.clone() else { continue };
            networks.push(Network { name, ..Network::default() });
        }
        networks.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(Response::new(ListNetworksResponse { networks }))
    }

    async fn create_network(
        &self,
        request: Request<CreateNetworkRequest>,
    ) -> Result<Response<Network>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let CreateNetworkRequest { network: wanted, force } = request.into_inner();
        let wanted =
            wanted.ok_or_else(|| Status::invalid_argument("the request names no network"))?;
        let name = parse_name(&wanted.name)?;
        if !force {
            uplink::check(node.cluster(), &wanted.uplink).await?;
        }
        definitions::create_network(&Documents::of(&node), &caller, &name, &wanted).await?;
        Ok(Response::new(wanted))
    }

    async fn delete_pool(
        &self,
        request: Request<DeletePoolRequest>,
    ) -> Result<Response<DeletePoolResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let name = parse_name(&request.into_inner().name)?;
        definitions::delete_pool(&Documents::of(&node), &caller, &name).await?;
        Ok(Response::new(DeletePoolResponse {}))
    }

    async fn delete_network(
        &self,
        request: Request<DeleteNetworkRequest>,
    ) -> Result<Response<DeleteNetworkResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let name = parse_name(&request.into_inner().name)?;
        definitions::delete_network(&Documents::of(&node), &caller, &name).await?;
        Ok(Response::new(DeleteNetworkResponse {}))
    }
}
