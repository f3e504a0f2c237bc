//! Creates a pool on empty disks: checks everything, makes a volume group or zpool on each disk, and
//! then adds the pool. Nothing is undone, because a repeated request continues where the last one stopped.

use std::fs::File;
use std::path::Path;

use futures::future::join_all;
use proto::record::PoolKind;
use proto::v1::node_disks_client::NodeDisksClient;
use proto::v1::storage_client::StorageClient;
use proto::v1::{CreatePoolRequest, NodeDisk, Pool, PrepareDiskRequest};
use proto::{NodeId, Reason};

use super::NodeDisks;
use super::list::mark_duplicates;
use crate::access::Caller;
use crate::documents::pools;
use crate::failure::Failure;
use crate::storage::lvm::whole_disk::NewGroup;
use crate::storage::zfs::whole_disk::NewZpool;
use crate::storage::zfs::zpool_of;

const THIN_POOL: &str = "data";
const DATASET: &str = "holdfast";
const BY_HAND: &str =
    "create the volume group or zpool yourself, and use --vg or --dataset without --disk";

impl NodeDisks {
    pub async fn create_pool(
        &self,
        caller: Caller,
        pool: Pool,
        ids: &[String],
    ) -> Result<Pool, Failure> {
        let pool = with_names(pool)?;
        pools::check_new(&self.documents, &caller, pool.clone()).await?;
        let chosen = self.choose(&caller, &pool, ids).await?;
        let public = Pool { secret_value: Vec::new(), ..pool.clone() };
        for dry_run in [true, false] {
            let mut calls = Vec::new();
            for (node, disk) in &chosen {
                let request =
                    PrepareDiskRequest { disk: disk.clone(), pool: Some(public.clone()), dry_run };
                calls.push(self.prepare_on(&caller, *node, request));
            }
            join_all(calls).await.into_iter().collect::<Result<(), Failure>>()?;
        }
        // The node that adds the pool must have its volume group.
        let is_here = chosen.iter().any(|(node, _)| *node == self.node_id);
        let Some(host) = chosen.first().map(|(node, _)| *node).filter(|_| !is_here) else {
            return pools::create(self.documents.clone(), caller, pool, false).await;
        };
        let request =
            caller.request(CreatePoolRequest { pool: Some(pool), create_folder: false })?;
        let answer = StorageClient::new(self.peers.channel(host)?).create_pool(request).await;
        Ok(answer.map_err(|status| self.peers.unreachable(host, &status))?.into_inner())
    }

    /// The node of each disk.
    async fn choose(
        &self,
        caller: &Caller,
        pool: &Pool,
        ids: &[String],
    ) -> Result<Vec<(NodeId, String)>, Failure> {
        if ids.is_empty() {
            return Err(invalid("the request names no disk".to_owned(), "name at least one"));
        }
        let (disks, failed) = self.gather(caller, None).await;
        if let Some((_, failure)) = failed.iter().find(|(member, _)| !member.witness) {
            let cause = format!("a shared LUN cannot be ruled out, because {}", failure.cause());
            let first = failure.remedy().unwrap_or("repair that node");
            return Err(
                Failure::new(failure.reason(), cause).with_remedy(format!("{first}, or {BY_HAND}"))
            );
        }
        let mut hosts = self.store.cluster().members();
        hosts.retain(|it| !it.witness && (pool.nodes.is_empty() || pool.nodes.contains(&it.name)));
        let mut chosen = Vec::new();
        for id in ids {
            let node = &usable(&disks, id)?.node;
            let Some(index) = hosts.iter().position(|host| host.name == *node) else {
                let cause = format!(
                    "disk `{id}` is on node {node}, which is no node of the pool or has a disk already"
                );
                return Err(invalid(cause, "name one disk for each node of the pool"));
            };
            chosen.push((hosts.remove(index).node_id, id.clone()));
        }
        if let Some(host) = hosts.first().filter(|_| pool.kind == PoolKind::Replicated.word()) {
            let cause = format!("no disk of node {} is named", host.name);
            return Err(invalid(cause, "name one, or leave the node out with --nodes"));
        }
        Ok(chosen)
    }

    async fn prepare_on(
        &self,
        caller: &Caller,
        node: NodeId,
        request: PrepareDiskRequest,
    ) -> Result<(), Failure> {
        if node == self.node_id {
            return self.prepare(request).await;
        }
        let request = caller.request(request)?;
        let answer = NodeDisksClient::new(self.peers.channel(node)?).prepare(request).await;
        answer.map_err(|status| self.peers.unreachable(node, &status))?;
        Ok(())
    }

    /// Makes the pool's volume group or zpool on a disk of this node. The sender has checked the pool.
    pub async fn prepare(&self, request: PrepareDiskRequest) -> Result<(), Failure> {
        let PrepareDiskRequest { disk: id, pool, dry_run } = request;
        let pool = pool.ok_or_else(|| Failure::new(Reason::InvalidArgument, "no pool is named"))?;
        let (NodeDisk { node, path, .. }, held) = self.hold(&id).await?;
        let group = NewGroup {
            owner: format!("{}\n{}\n{id}", self.store.cluster().cluster_id(), pool.name),
            vg: pool.vg,
            thin_pool: Some(pool.thin_pool).filter(|name| !name.is_empty()),
        };
        let zpool = (pool.kind == PoolKind::Zfs.word()).then(|| NewZpool {
            owner: group.owner.clone(),
            name: zpool_of(&pool.dataset).to_owned(),
        });
        let created = tokio::task::spawn_blocking(move || {
            let _held = held;
            match zpool {
                Some(zpool) => zpool.create(Path::new(&path), dry_run),
                None => group.create(Path::new(&path), dry_run),
            }
        });
        if let Err(error) = created.await? {
            return Err(Failure::new(
                error.reason(),
                format!("disk `{id}` of node {node}: {error}"),
            ));
        }
        if !dry_run {
            tracing::info!(disk = %id, pool = %pool.name, "the disk is ready for the pool");
        }
        Ok(())
    }

    /// Opens this node's disk `id`. While it is open, the kernel gives its name to no other disk,
    /// even if it is unplugged.
    async fn hold(&self, id: &str) -> Result<(NodeDisk, File), Failure> {
        let before = self.find_own(id).await?;
        let named = format!("disk `{id}` of node {}", before.node);
        let path = before.path.clone();
        let held =
            tokio::task::spawn_blocking(move || File::open(path)).await?.map_err(|error| {
                Failure::new(
                    Reason::FailedPrecondition,
                    format!("{named} cannot be opened: {error}"),
                )
            })?;
        // The name may have passed to another disk before it was opened.
        let disk = self.find_own(id).await?;
        if disk.path != before.path {
            let cause = format!("{named} has changed its device name, and was not written");
            return Err(Failure::new(Reason::FailedPrecondition, cause)
                .with_remedy("check its connection, and repeat the command"));
        }
        Ok((disk, held))
    }

    async fn find_own(&self, id: &str) -> Result<NodeDisk, Failure> {
        let mut disks = self.own().await?;
        mark_duplicates(&mut disks);
        usable(&disks, id).cloned()
    }
}

fn invalid(cause: String, remedy: &str) -> Failure {
    Failure::new(Reason::InvalidArgument, cause).with_remedy(remedy)
}

fn with_names(mut pool: Pool) -> Result<Pool, Failure> {
    if pool.kind == PoolKind::Zfs.word() {
        if pool.dataset.is_empty() {
            pool.dataset = format!("{}/{DATASET}", pool.name);
        }
        if pool.dataset.matches('/').count() > 1 {
            let cause = format!("a new zpool does not have the parent of `{}`", pool.dataset);
            return Err(invalid(cause, "use --dataset ZPOOL/NAME"));
        }
        return Ok(pool);
    }
    let is_thin = pool.kind == PoolKind::LvmThin.word();
    if !is_thin && pool.kind != PoolKind::Replicated.word() {
        let cause = format!("a pool of kind `{}` cannot be created on a node's disks", pool.kind);
        return Err(invalid(cause, "use the kind replicated, lvm-thin or zfs"));
    }
    if pool.vg.is_empty() {
        pool.vg.clone_from(&pool.name);
    }
    if is_thin && pool.thin_pool.is_empty() {
        pool.thin_pool = THIN_POOL.to_owned();
    }
    Ok(pool)
}

/// The disk with this ID, unless the listing already rules it out.
fn usable<'a>(disks: &'a [NodeDisk], id: &str) -> Result<&'a NodeDisk, Failure> {
    let Some(disk) = disks.iter().find(|disk| disk.id == id && !id.is_empty()) else {
        return Err(Failure::new(
            Reason::NotFound,
            format!("no node has a disk with the ID `{id}`"),
        )
        .with_remedy("take the ID from `clusterctl node disk list`"));
    };
    let named = format!("disk `{id}` of node {}", disk.node);
    if !disk.obstacle.is_empty() {
        let cause = format!("{named} cannot be used, because {}", disk.obstacle);
        return Err(Failure::new(Reason::FailedPrecondition, cause)
            .with_remedy(format!("choose another disk, or {BY_HAND}")));
    }
    // LVM or ZFS may be from an earlier attempt, which only the disk's node can tell.
    if !["", "LVM", "ZFS"].contains(&disk.usage.as_str()) {
        let cause = format!("{named} is in use ({}), and was not changed", disk.usage);
        return Err(Failure::new(Reason::DeviceHoldsData, cause)
            .with_remedy("choose an empty disk, or erase this one yourself"));
    }
    Ok(disk)
}
