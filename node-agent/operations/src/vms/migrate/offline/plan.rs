//! What a stopped VM has in local pools, and whether this node can take it.

use std::collections::BTreeMap;

use cluster::Consistency;
use proto::record::{Placement, SnapshotRecord};
use proto::v1::{VmImage, VmImageRequest};
use proto::{Name, NodeId, Reason, Revision, VmSpec, parse_image};
use tokio::task::spawn_blocking;

use super::{is_stopped, started_meanwhile};
use crate::access::Caller;
use crate::documents::space;
use crate::failure::Failure;
use crate::operation::Resource;
use crate::storage::{ImageKind, Pools, SnapshotFile, StorageError, image_uses};
use crate::store::lenient;
use crate::vms::Vms;
use crate::vms::migrate::replicated;

/// An image in a local pool that the VM writes: a disk, its UEFI variables or its TPM state.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    pub(super) request: VmImageRequest,
    pub(super) kind: ImageKind,
    /// Without an identity, the VM's first start creates it.
    pub(super) found: VmImage,
    /// Its `size` in the VM's document, or 0.
    declared_bytes: u64,
    /// Changes if the disk leaves the VM for a while.
    claimed_at: Option<Revision>,
}

impl Disk {
    fn is_same(&self, other: &Self) -> bool {
        self.request == other.request
            && self.found.identity == other.found.identity
            && self.claimed_at == other.claimed_at
    }
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) placement: Placement,
    pub(super) disks: Vec<Disk>,
    /// Those whose files are copied.
    pub(super) snapshots: Vec<(Name, SnapshotRecord)>,
}

impl Plan {
    pub(super) async fn make(vms: &Vms, vm: &Name) -> Result<Self, Failure> {
        let placement =
            vms.store.placement(vm).await?.ok_or_else(|| Failure::vm_not_found(vm))?.value;
        if !is_stopped(&placement) || placement.owner == vms.node_id {
            return Err(started_meanwhile(vm));
        }
        replicated::check(vms, vm, vms.node_id).await?;
        let (disks, _) = local_disks(vms, vm, &placement).await?;
        let mut snapshots = vms.store.snapshots(vm).await?;
        snapshots.retain(|(_, record)| record.complete && record.node == placement.owner);
        let (pools, here) = (vms.store.open_pools(Consistency::Stale).await?, vms.peers.own_name());
        let check = move || -> Result<Self, Failure> {
            check_room(&pools, &disks, &here)?;
            Ok(Self { placement, disks, snapshots: to_copy(&pools, snapshots)? })
        };
        let plan = spawn_blocking(check).await??;
        space::admit(&vms.store, &vms.peers, plan.growth(vms.node_id)).await?;
        Ok(plan)
    }

    /// What the pools of `node` have to promise.
    fn growth(&self, node: NodeId) -> Vec<space::Growth> {
        let growth = |disk: &Disk| space::Growth {
            image: disk.request.image.clone(),
            node,
            size_bytes: disk.found.size_bytes.max(disk.declared_bytes),
            plus_size_of: None,
        };
        self.disks.iter().map(growth).collect()
    }

    /// Checks that the VM still has the disks that were copied. Returns its document's revision.
    pub(super) async fn confirm(&self, vms: &Vms, vm: &Name) -> Result<Revision, Failure> {
        let (now, revision) = local_disks(vms, vm, &self.placement).await?;
        if now.len() == self.disks.len() && now.iter().zip(&self.disks).all(|(a, b)| a.is_same(b)) {
            return Ok(revision);
        }
        let cause = format!("the disks of VM `{vm}` were changed during its migration");
        Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"))
    }

    pub(super) fn existing_disks(&self) -> Vec<&Disk> {
        self.disks.iter().filter(|disk| disk.found.identity.is_some()).collect()
    }

    /// For a dry run.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = vec!["the VM is stopped, and stays stopped".to_owned()];
        lines.extend(
            self.existing_disks().iter().map(|it| format!("{} is copied", it.request.image)),
        );
        lines.extend(self.snapshots.iter().map(|(name, _)| format!("snapshot {name} is copied")));
        lines
    }

    /// What an undo deletes here, last first. On both nodes the disks are deleted last, because
    /// they keep the next migration out until the cleanup is complete.
    pub(super) fn arriving(&self, here: NodeId) -> Vec<Resource> {
        let arrived = |disk: &Disk| Resource::ArrivedImage { image: disk.request.image.clone() };
        self.existing_disks().into_iter().map(arrived).chain(self.snapshot_files(here)).collect()
    }

    /// What is deleted on the source after the commit.
    pub(super) fn departing(&self) -> Vec<Resource> {
        let node = self.placement.owner;
        let disks = self.disks.iter().filter_map(|disk| {
            let (image, identity) = (disk.request.image.clone(), disk.found.identity.clone()?);
            Some(Resource::DepartedImage { node, image, identity })
        });
        self.snapshot_files(node).into_iter().chain(disks).collect()
    }

    fn snapshot_files(&self, node: NodeId) -> Option<Resource> {
        let records = || self.snapshots.iter().map(|(_, record)| record);
        let mut images: Vec<String> =
            records().flat_map(|it| &it.disks).map(|disk| disk.image.clone()).collect();
        images.sort();
        images.dedup();
        let tags: Vec<String> = records().map(|record| record.tag.clone()).collect();
        (!tags.is_empty()).then_some(Resource::SnapshotFiles { node, images, tags })
    }
}

/// Asks the owner about each disk. Also returns the revision of the VM's document.
async fn local_disks(
    vms: &Vms,
    vm: &Name,
    placement: &Placement,
) -> Result<(Vec<Disk>, Revision), Failure> {
    let document = vms.store.document(vm, Consistency::Stale).await?;
    let document = document.ok_or_else(|| Failure::vm_not_found(vm))?;
    let spec = lenient::vm_spec(&document.value)
        .map_err(|error| Failure::new(Reason::UnreadableDocument, error))?;
    let pools = vms.store.open_pools(Consistency::Stale).await?;
    let mut disks = Vec::new();
    for (image, kind, is_written) in uses(&spec) {
        check_served(vms, &pools, &image).await?;
        if pools.is_shared(&image)? {
            continue;
        }
        if !is_written {
            check_same_file(vms, &pools, placement.owner, &image).await?;
            continue;
        }
        let declared =
            spec.disks.iter().find(|disk| disk.image == image).and_then(|disk| disk.size);
        let declared_bytes = declared.map_or(0, |size| size.0);
        let claimed_at = vms.store.claimed_at(&image).await?;
        let request =
            VmImageRequest { vm: vm.to_string(), generation: placement.generation.0, image };
        let found = vms.peers.describe_vm_image(placement.owner, request.clone()).await?;
        disks.push(Disk { request, kind, found, declared_bytes, claimed_at });
    }
    Ok((disks, document.revision))
}

fn uses(spec: &VmSpec) -> Vec<(String, ImageKind, bool)> {
    image_uses(spec).map(|used| (used.image.into_owned(), used.kind, used.written)).collect()
}

async fn check_served(vms: &Vms, pools: &Pools, image: &str) -> Result<(), Failure> {
    let (pool, _) = parse_image(image).map_err(StorageError::from)?;
    let Some(context) = pools.block(&pool) else { return Ok(()) };
    if spawn_blocking(move || context.is_served_here()).await?? {
        return Ok(());
    }
    let cause = format!("{} is not one of the nodes of pool `{pool}`", vms.peers.own_name());
    Err(Failure::new(Reason::NoPlacement, cause).with_remedy("choose another node"))
}

/// Other VMs may share an image that is only read, so it does not move.
async fn check_same_file(
    vms: &Vms,
    pools: &Pools,
    owner: NodeId,
    image: &str,
) -> Result<(), Failure> {
    let (pool, name) = parse_image(image).map_err(StorageError::from)?;
    let there = vms.peers.image(owner, &Caller::local("migration"), pool.as_str(), name).await?;
    let (pools, name) = (pools.clone(), name.to_owned());
    let here = spawn_blocking(move || pools.open(&pool)?.images_where(|it| it == name)).await??;
    let is_same = here.first().is_some_and(|here| {
        there.is_none_or(|it| it.size_bytes == here.size_bytes && it.sha256 == here.sha256)
    });
    if is_same {
        return Ok(());
    }
    let cause =
        format!("the read-only image `{image}` is missing or differs on {}", vms.peers.own_name());
    Err(Failure::new(Reason::NotMigratable, cause)
        .with_remedy("import the same file there, or use an image in a shared pool"))
}

/// Even the name of a disk that does not exist yet must be free: the VM would boot from that image.
fn check_room(pools: &Pools, disks: &[Disk], here: &str) -> Result<(), Failure> {
    let mut needed: BTreeMap<Name, u64> = BTreeMap::new();
    for Disk { request: VmImageRequest { image, .. }, found, .. } in disks {
        if pools.identity(image)?.is_some() {
            let cause = format!("{here} already has an image `{image}`");
            return Err(Failure::new(Reason::ImageExists, cause).with_remedy(
                "check that the nodes do not share the pool's directory, and that `clusterctl \
                 task unfinished` lists no cleanup; then move that image away",
            ));
        }
        *needed.entry(parse_image(image).map_err(StorageError::from)?.0).or_default() +=
            found.used_bytes;
    }
    for (pool, bytes) in needed {
        let free = pools.open(&pool)?.usage()?.free_bytes;
        if bytes > free {
            let (needed, free) = (bytes.div_ceil(1 << 20), free >> 20);
            let cause = format!(
                "the disks take {needed} MiB, but pool `{pool}` has {free} MiB free on {here}"
            );
            return Err(Failure::new(Reason::StorageFull, cause)
                .with_remedy("free some space, or choose another node"));
        }
    }
    Ok(())
}

/// Leaves out a snapshot of which this node has files already. Its restore fetches the rest.
fn to_copy(
    pools: &Pools,
    snapshots: Vec<(Name, SnapshotRecord)>,
) -> Result<Vec<(Name, SnapshotRecord)>, Failure> {
    let mut copied = Vec::new();
    for (name, record) in snapshots {
        if record.disks.iter().all(|disk| pools.is_shared(&disk.image).unwrap_or(true)) {
            continue;
        }
        let files = SnapshotFile::local(pools, &record);
        if files.is_empty() {
            let cause =
                format!("snapshot `{name}` is in a local block pool, and cannot leave its node");
            return Err(
                Failure::new(Reason::NotMigratable, cause).with_remedy("delete the snapshot first")
            );
        }
        let found: Vec<bool> =
            files.iter().map(|file| file.exists(pools)).collect::<Result<_, _>>()?;
        if !found.contains(&true) {
            copied.push((name, record));
        }
    }
    Ok(copied)
}
