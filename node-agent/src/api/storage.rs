//! `Storage`: pools and networks in the configuration, images in the pools of the node that is
//! asked (for a shared pool, of all).

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::documents::{NetworksDocument, PoolSpec, StorageDocument};
use proto::record::{PoolKind, PoolRecord};
use proto::v1::storage_client::StorageClient;
use proto::v1::storage_server::Storage;
use proto::v1::{
    CreateNetworkRequest, CreatePoolRequest, DeleteImageRequest, DeleteImageResponse,
    DeleteNetworkRequest, DeleteNetworkResponse, DeletePoolRequest, DeletePoolResponse, Image,
    ImportImageRequest, ListImagesRequest, ListImagesResponse, ListNetworksRequest,
    ListNetworksResponse, ListPoolsRequest, ListPoolsResponse, Network,
};
use proto::{Name, NodeId, Reason, keys, parse_image};
use tokio::runtime::Handle;
use tonic::{Request, Response, Status, Streaming};

use super::{Api, parse_name, transfer};
use crate::access::Caller;
use crate::documents::image_locks::{ImageLock, while_locked};
use crate::documents::limited::Closed;
use crate::documents::{Documents, definitions, pending, pools};
use crate::failure::Failure;
use crate::health::pool_space::PoolSpace;
use crate::images::{Images, Input, NoFiles, Progress, Wanted, snippet_files};
use crate::node::Node;
use crate::peers::{ONLY_IMAGES, POOL_NODE};
use crate::storage::{self, ImageInfo, Pools, StorageError};
use crate::store::Store;
use crate::store::lenient::Partial;

/// Runs blocking storage work off the async threads.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, Failure> {
    Ok(tokio::task::spawn_blocking(work).await??)
}

async fn read_pools(store: &Store) -> Result<Partial<StorageDocument>, Failure> {
    let read = |at| store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, at);
    match read(Consistency::Linearizable).await {
        Ok(read) => Ok(read),
        // Reading images needs no quorum.
        Err(_) => Ok(read(Consistency::Stale).await?),
    }
}

/// The node that handles images of a shared block pool that this node does not use.
async fn other_host(
    node: &Arc<Node>,
    document: &StorageDocument,
    name: &Name,
) -> Result<Option<NodeId>, Failure> {
    let Some(spec) = document.pools.get(name) else { return Ok(None) };
    if !(spec.kind.capabilities().block && spec.kind.is_shared()) {
        return Ok(None);
    }
    pools::other_host(&Documents::of(node), &pools::message(name, spec)).await
}

/// The other node that a request names in [`POOL_NODE`].
pub(super) fn named_host<T>(node: &Node, request: &Request<T>) -> Result<Option<NodeId>, Failure> {
    let Some(name) = request.metadata().get(POOL_NODE) else { return Ok(None) };
    let name = name.to_str().unwrap_or_default();
    let host = node.peers().find(name).ok_or_else(|| Failure::node_not_found(name))?;
    Ok(Some(host).filter(|host| *host != node.id))
}

/// Locks an image that is to be deleted or replaced. Fails if it is in use.
pub(super) async fn lock_unused(node: &Node, reference: &str) -> Result<ImageLock, Status> {
    let lock = ImageLock::take(&node.store, reference).await?;
    if let Err(in_use) = check_unused(node, reference).await {
        lock.release().await;
        return Err(in_use);
    }
    Ok(lock)
}

/// Fails if a VM, its pending changes, a snapshot or a running copy needs the image.
async fn check_unused(node: &Node, reference: &str) -> Result<(), Status> {
    let store = &node.store;
    if let Some(task) = node.operations.copying_from(reference).await? {
        let cause = format!("task {task} is copying image `{reference}`");
        let remedy = format!("wait for it (`clusterctl task wait {task}`), or cancel it");
        return Err(Failure::new(Reason::InUse, cause).with_remedy(remedy).into());
    }
    for (vm, spec) in crate::vms::read_specs(store).await? {
        if let Some(used) = crate::storage::image_uses(&spec).find(|used| used.image == reference) {
            let cause = format!("image `{reference}` is a {used} of VM `{vm}`");
            let in_use = Failure::new(Reason::InUse, cause);
            return Err(in_use.with_remedy("delete the VM first").into());
        }
    }
    if let Some(vm) = store.unreadable_user(reference).await? {
        let cause = format!("image `{reference}` is named in the unreadable document of VM `{vm}`");
        let in_use = Failure::new(Reason::InUse, cause);
        return Err(in_use.with_remedy("repair the document or delete the VM first").into());
    }
    pending::check_not_needed(store, reference).await?;
    crate::vms::snapshots::check_not_needed(store, reference).await?;
    Ok(())
}

/// The data of an `ImportImage` call, for a blocking thread.
struct Upload {
    messages: Streaming<ImportImageRequest>,
    data: io::Cursor<Vec<u8>>,
    runtime: Handle,
}

impl io::Read for Upload {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.data.position() == self.data.get_ref().len() as u64 {
            match self.runtime.block_on(self.messages.message()) {
                Ok(Some(message)) => self.data = io::Cursor::new(message.data),
                Ok(None) => return Ok(0),
                Err(status) => return Err(io::Error::other(Failure::from(status))),
            }
        }
        io::Read::read(&mut self.data, buffer)
    }
}

/// Passes an import on to another node. The announced size lets that node detect a broken stream.
async fn relay_import(
    node: &Node,
    caller: &Caller,
    host: NodeId,
    first: ImportImageRequest,
    rest: Streaming<ImportImageRequest>,
) -> Result<Response<Image>, Status> {
    let peers = node.peers();
    if first.header.as_ref().is_none_or(|header| header.size_bytes == 0) {
        let host = peers.name_of(host);
        let cause = format!("this node does not use the pool: give the size, or import on {host}");
        return Err(Reason::InvalidArgument.status(cause));
    }
    let messages = transfer::relayed(first, rest);
    let mut client = StorageClient::new(peers.own_channel(host)?);
    let answer = client.import_image(caller.request(messages)?).await;
    answer.map_err(|status| peers.unreachable(host, &status))
}

/// The same number for block pools that take their space from one volume group, thin pool or ZFS
/// pool. It is above every device number, and exact in JavaScript.
fn block_space_id(spec: &PoolSpec) -> Option<u64> {
    let space = match spec.kind {
        PoolKind::Replicated => ("lvm", spec.vg.as_deref()?, None),
        PoolKind::LvmThin => ("lvm", spec.vg.as_deref()?, spec.thin_pool.as_deref()),
        PoolKind::Zfs => ("zfs", spec.dataset.as_deref()?.split('/').next()?, None),
        _ => return None,
    };
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(space);
    Some((1 << 52) | (hash >> 12))
}

/// Identifies the space that holds a pool's disks. For files, it is the device of their file system.
async fn filesystem_id(spec: &PoolSpec) -> Option<u64> {
    let has_backing_files = spec.kind == PoolKind::Replicated && spec.vg.is_none();
    if spec.kind.capabilities().block && !has_backing_files {
        return block_space_id(spec);
    }
    let found = tokio::time::timeout(Duration::from_secs(1), tokio::fs::metadata(&spec.path));
    Some(found.await.ok()?.ok()?.dev())
}

/// A pool as this node sees it. A witness mounts nothing.
async fn describe(
    node: &Node,
    all: &Pools,
    record: PoolRecord,
    spec: &PoolSpec,
) -> proto::v1::Pool {
    let mut pool = pools::message(&record.name, spec);
    let capabilities = record.kind.capabilities();
    if node.config.node.witness && (capabilities.managed_mount || capabilities.block) {
        pool.unavailable = "a witness mounts no pools: ask another node".to_owned();
        return pool;
    }
    if !spec.includes(&node.name()) {
        pool.unavailable = "this node is not among the pool's nodes".to_owned();
        return pool;
    }
    match PoolSpace::here(&node.store, &record.name, spec).measure(all).await {
        Ok((space, _)) => {
            pool.capacity_bytes = space.capacity_bytes;
            pool.free_bytes = space.free_bytes;
            pool.promised_bytes = space.promised_bytes;
            pool.metadata_used_percent = space.metadata_used_percent;
            pool.space_warnings = space.space_warnings;
            pool.filesystem_id = filesystem_id(spec).await;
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
    let read = read_pools(&node.store).await?;
    let all = Pools::of(&read.value, node.cluster());
    let mut pools = Vec::new();
    for (record, spec) in read.value.records().into_iter().zip(read.value.pools.values()) {
        pools.push(describe(node, &all, record, spec));
    }
    let mut pools = futures::future::join_all(pools).await;
    for skipped in read.skipped.iter().filter(|skipped| skipped.part.section == "pools") {
        let Some(name) = skipped.part.entry.clone() else { continue };
        let unavailable = format!("{} is unreadable: {}", keys::STORAGE_DOCUMENT, skipped.error);
        pools.push(proto::v1::Pool { name, unavailable, ..proto::v1::Pool::default() });
    }
    pools.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(pools)
}

pub(super) fn image(pool: &str, info: ImageInfo) -> Image {
    Image {
        pool: pool.to_owned(),
        name: info.name,
        kind: info.kind,
        size_bytes: info.size_bytes,
        sha256: info.sha256,
        unchanged: info.unchanged,
    }
}

#[tonic::async_trait]
impl Storage for Api {
    async fn list_pools(
        &self,
        request: Request<ListPoolsRequest>,
    ) -> Result<Response<ListPoolsResponse>, Status> {
        let caller = Caller::of(&request)?;
        let node = self.node()?;
        if let Some(host) = named_host(&node, &request)? {
            let (request, peers) = (caller.request(ListPoolsRequest {})?, node.peers());
            let answer = StorageClient::new(peers.channel(host)?).list_pools(request).await;
            return answer.map_err(|status| peers.unreachable(host, &status));
        }
        let mut pools = super::visible::pools(&caller, describe_all(&node).await?);
        let hidden = Closed::hidden(&node.store, &caller).await?;
        pools.retain(|pool| !hidden.pools.contains(&pool.name));
        Ok(Response::new(ListPoolsResponse { pools }))
    }

    async fn create_pool(
        &self,
        request: Request<CreatePoolRequest>,
    ) -> Result<Response<proto::v1::Pool>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let CreatePoolRequest { pool: wanted, create_folder } = request.into_inner();
        let wanted = wanted.ok_or_else(|| Status::invalid_argument("the request names no pool"))?;
        Ok(Response::new(pools::create(Documents::of(&node), caller, wanted, create_folder).await?))
    }

    async fn list_images(
        &self,
        request: Request<ListImagesRequest>,
    ) -> Result<Response<ListImagesResponse>, Status> {
        let (caller, node) = (Caller::of(&request)?, self.node()?);
        let document = read_pools(&node.store).await?.value;
        let (mut records, pools) = (document.records(), Pools::of(&document, node.cluster()));
        let only = request.metadata().get(ONLY_IMAGES).and_then(|list| list.to_str().ok());
        let only: Option<Vec<String>> =
            only.map(|list| list.split(',').map(str::to_owned).collect());
        // Another node checks a document: it needs the truth, and shows none of it.
        let is_check = caller.is_forwarded() && only.is_some();
        let named = named_host(&node, &request)?;
        let wanted = request.into_inner().pool;
        if cluster::Outage::lacks_quorum() {
            // The list of a block pool would wait for the quorum on another thread.
            let is_block = |record: &PoolRecord| record.kind.capabilities().block;
            if records.iter().any(|record| is_block(record) && record.name.as_str() == wanted) {
                return Err(node.peers().no_quorum());
            }
            records.retain(|record| !is_block(record));
        }
        let names: Vec<Name> = if wanted.is_empty() {
            // One pool whose server hangs does not hide the others.
            let mut answers = Vec::new();
            for record in &records {
                answers.push(storage::usage_of(&pools, record));
            }
            let answers = futures::future::join_all(answers).await;
            let answering = records.iter().zip(answers).filter(|(_, answer)| answer.is_ok());
            answering.map(|(record, _)| record.name.clone()).collect()
        } else {
            let name = parse_name(&wanted)?;
            if let Some(host) = named.or(other_host(&node, &document, &name).await?) {
                let mut request = caller.request(ListImagesRequest { pool: wanted })?;
                if let Some(list) =
                    only.filter(|_| is_check).and_then(|it| it.join(",").parse().ok())
                {
                    request.metadata_mut().insert(ONLY_IMAGES, list);
                }
                let peers = node.peers();
                let answer = StorageClient::new(peers.channel(host)?).list_images(request).await;
                return answer.map_err(|status| peers.unreachable(host, &status));
            }
            vec![name]
        };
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
                });
                let found = match found {
                    // Nor does a block pool, whose list needs a quorum.
                    Err(error) if wanted.is_empty() && error.is_unavailable() => continue,
                    found => found?,
                };
                images.extend(found.into_iter().map(|info| image(name.as_str(), info)));
            }
            Ok(images)
        });
        let mut images = images.await?;
        if !is_check {
            images = super::visible::images(&caller, &node.store, images).await?;
        }
        Ok(Response::new(ListImagesResponse { images }))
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
        let wanted = Wanted::of_kind(&header.kind)?;
        let reference = format!("{}/{}", header.pool, header.name);
        let invalid = |error: proto::InvalidImage| Status::invalid_argument(error.to_string());
        let (pool, _) = parse_image(&reference).map_err(invalid)?;
        let images = Images::of(&node);
        if let Some(host) = images.other_host(&pool).await? {
            let first = ImportImageRequest { header: Some(header), backing, data: Vec::new() };
            return relay_import(&node, &caller, host, first, messages).await;
        }
        let destination = images.destination(&pool).await?;
        let wanted = Wanted { name: header.name, sha256: header.sha256, backing, ..wanted };
        let size = (header.size_bytes > 0).then_some(header.size_bytes);
        let upload = Upload { messages, data: io::Cursor::default(), runtime: Handle::current() };
        let import = move || {
            let input = Input::new(&wanted.name, size, upload);
            destination.store(input, &wanted, &mut NoFiles, &Progress::none())
        };
        let info = tokio::task::spawn_blocking(import).await.map_err(Failure::from)??;
        tracing::info!(image = %reference, bytes = info.size_bytes, user = %caller.user, "imported");
        Ok(Response::new(image(&header.pool, info)))
    }

    async fn delete_image(
        &self,
        request: Request<DeleteImageRequest>,
    ) -> Result<Response<DeleteImageResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        let named = named_host(&node, &request)?;
        let message = request.into_inner();
        let reference = format!("{}/{}", message.pool, message.name);
        let invalid = |error: proto::InvalidImage| Status::invalid_argument(error.to_string());
        let (pool, _) = parse_image(&reference).map_err(invalid)?;
        check_unused(&node, &reference).await?;
        let document = read_pools(&node.store).await?.value;
        if let Some(host) = named.or(other_host(&node, &document, &pool).await?) {
            let (request, peers) = (caller.request(message)?, node.peers());
            let answer = StorageClient::new(peers.channel(host)?).delete_image(request).await;
            return answer.map_err(|status| peers.unreachable(host, &status));
        }
        let pools = Pools::of(&document, node.cluster());
        let (image, runtime) = (reference.clone(), Handle::current());
        // The thread keeps the lock if the caller goes away.
        let delete = move || {
            let lock =
                |image: &str| runtime.block_on(lock_unused(&node, image)).map_err(Failure::from);
            while_locked(&image, lock, |confirm| {
                pools.open(&pool)?.delete_confirmed(&message.name, confirm)
            })
        };
        tokio::task::spawn_blocking(delete).await.map_err(Failure::from)??;
        tracing::info!(image = %reference, user = %caller.user, "deleted");
        Ok(Response::new(DeleteImageResponse {}))
    }

    async fn list_snippets(
        &self,
        request: Request<ListImagesRequest>,
    ) -> Result<Response<ListImagesResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        if let Some(host) = named_host(&node, &request)? {
            let (request, peers) = (caller.request(request.into_inner())?, node.peers());
            let answer = StorageClient::new(peers.channel(host)?).list_snippets(request).await;
            return answer.map_err(|status| peers.unreachable(host, &status));
        }
        let pool = parse_name(&request.into_inner().pool)?;
        let images = snippet_files::list(&node.store, &pool).await?;
        Ok(Response::new(ListImagesResponse { images }))
    }

    async fn delete_snippet(
        &self,
        request: Request<DeleteImageRequest>,
    ) -> Result<Response<DeleteImageResponse>, Status> {
        let (node, caller) = (self.node()?, Caller::of(&request)?);
        if let Some(host) = named_host(&node, &request)? {
            let (request, peers) = (caller.request(request.into_inner())?, node.peers());
            let answer = StorageClient::new(peers.channel(host)?).delete_snippet(request).await;
            return answer.map_err(|status| peers.unreachable(host, &status));
        }
        let DeleteImageRequest { pool, name } = request.into_inner();
        snippet_files::delete(&node.store, &parse_name(&pool)?, &name).await?;
        Ok(Response::new(DeleteImageResponse {}))
    }

    async fn list_networks(
        &self,
        request: Request<ListNetworksRequest>,
    ) -> Result<Response<ListNetworksResponse>, Status> {
        let caller = Caller::of(&request)?;
        let node = self.node()?;
        let sight = caller.sight(&node.store).await?;
        let read = |at| node.store.entries::<NetworksDocument>(keys::NETWORKS_DOCUMENT, at);
        let read = match read(Consistency::Linearizable).await {
            Ok(read) => read,
            Err(_) => read(Consistency::Stale).await.map_err(Failure::from)?,
        };
        let hidden = Closed::hidden(&node.store, &caller).await?;
        let networks = read.value.networks.iter();
        let mut networks: Vec<Network> =
            networks.map(|(name, spec)| definitions::network_message(name, spec)).collect();
        networks.retain(|network| !hidden.networks.contains(&network.name));
        for network in &mut networks {
            if caller.is_limited() {
                network.grant_tags.clear();
            }
            network.forwards.retain(|forward| sight.sees(&forward.vm));
        }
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
        let documents = Documents::of(&node);
        definitions::create_network(&documents, &caller, &name, &wanted, force).await?;
        Ok(Response::new(crate::documents::overlays::operations::find(&documents, &name).await?))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pools_in_one_volume_group_or_zfs_pool_share_their_space() {
        let mut ids = Vec::new();
        for (kind, key, value) in [
            ("replicated", "vg", "tank"),
            ("replicated", "vg", "tank"),
            ("zfs", "dataset", "tank/a"),
            ("zfs", "dataset", "tank/b"),
            ("zfs", "dataset", "other/a"),
        ] {
            let mut spec = serde_json::json!({ "kind": kind, "path": "/pool" });
            spec[key] = value.into();
            let spec: PoolSpec = serde_json::from_value(spec).unwrap();
            ids.push(filesystem_id(&spec).await.unwrap());
        }
        ids.dedup();
        assert_eq!(ids.len(), 3);
        assert!(ids.iter().all(|id| *id < 1 << 53));
    }
}
