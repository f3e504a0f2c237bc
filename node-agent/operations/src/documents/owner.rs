//! Chooses the node of a new VM, and checks that a VM's images are on its node.

use std::sync::Arc;

use ha_manager::{Mobility, Observations, VmView, check_stopped, place_stopped};
use proto::record::{Placement, PoolRecord};
use proto::{DiskSpec, NodeId, Reason, Revision, ValidatedVmSpec, VmId, VmSpec, parse_image};

use crate::access::Caller;
use crate::failure::Failure;
use crate::ha::{Snapshot, movable};
use crate::peers::Peers;
use crate::storage::{ImageKind, ImageUse, Pools, StorageError, image_uses};

/// The node that will own the VM: the wanted one if it can, else the one that `ha-manager` picks.
pub(crate) fn choose(
    peers: &Peers,
    snapshot: &Snapshot,
    observations: &Observations,
    spec: &VmSpec,
    wanted: &str,
) -> Result<NodeId, Failure> {
    let with_devices = with_devices(snapshot, spec);
    let snapshot = with_devices.as_ref().unwrap_or(snapshot);
    if wanted.is_empty() {
        let nowhere = nowhere(spec);
        return place_stopped(
            &snapshot.state,
            observations,
            &snapshot.policy,
            &spec.name,
            &nowhere,
        )
        .map_err(|none| Failure::new(Reason::NoPlacement, none));
    }
    let id = peers.find(wanted).ok_or_else(|| Failure::node_not_found(wanted))?;
    fits(snapshot, observations, spec, id).map_err(|denied| {
        Failure::new(Reason::NoPlacement, format!("node `{wanted}` cannot take the VM: {denied}"))
    })?;
    Ok(id)
}

/// The configuration with the devices, huge pages and CPU features that a VM needs, if it is not in it yet.
fn with_devices(snapshot: &Snapshot, spec: &VmSpec) -> Option<Snapshot> {
    let needs = crate::store::mappings::needs(spec);
    let cpu_features = spec.required_cpu_features();
    if needs.is_empty() && spec.hugepages.is_none() && cpu_features.is_empty() {
        return None;
    }
    let mut devices = snapshot.state.rules.devices().clone();
    devices.set_needs(&spec.name, needs);
    let mut snapshot = snapshot.clone();
    let rules = Arc::unwrap_or_clone(snapshot.state.rules).with_devices(devices);
    let rules = rules.with_cpu_features([(spec.name.clone(), cpu_features)]);
    let huge_pages = spec.hugepages.map(|size| (spec.name.clone(), size));
    snapshot.state.rules = Arc::new(rules.with_huge_pages(huge_pages));
    Some(snapshot)
}

/// Whether `node` can take a VM of this size that runs nowhere.
fn fits(
    snapshot: &Snapshot,
    observations: &Observations,
    spec: &VmSpec,
    node: NodeId,
) -> Result<(), ha_manager::Denied> {
    let (state, policy) = (&snapshot.state, &snapshot.policy);
    check_stopped(state, observations, policy, &spec.name, &nowhere(spec), node)
}

/// A VM that is to be made.
fn nowhere(spec: &VmSpec) -> VmView {
    VmView {
        placement: Placement {
            ha: spec.ha.enabled,
            cpus: spec.cpus,
            memory_bytes: spec.memory.0,
            // No node has this id: it is nowhere yet.
            ..Placement::new(VmId(uuid::Uuid::nil()), NodeId(0))
        },
        mod_revision: Revision(0),
        mobility: Mobility::Live,
        wishes: Arc::default(),
    }
}

/// False if the VM uses a block pool, and this node is a witness or outside that pool's nodes.
async fn serves_block_pools(pools: &Pools, spec: &VmSpec) -> Result<bool, Failure> {
    let block = |used: ImageUse<'_>| pools.block(&parse_image(&used.image).ok()?.0);
    let blocks: Vec<_> = image_uses(spec).filter_map(block).collect();
    if blocks.is_empty() {
        return Ok(true);
    }
    let serves = move || blocks.iter().all(|pool| pool.is_served_here().unwrap_or(false));
    Ok(tokio::task::spawn_blocking(serves).await?)
}

/// Boot files, and disks that are not to be made, must be there and be what they are used as: in a
/// shared pool that this node serves, otherwise at the owner. Creates and attaches nothing.
pub(crate) async fn check_images(
    peers: &Peers,
    this_node: NodeId,
    caller: &Caller,
    pools: &Pools,
    spec: &ValidatedVmSpec,
    owner: NodeId,
) -> Result<(), Failure> {
    let state = spec.state_images();
    let made = |image: &str| {
        let disk = |disk: &DiskSpec| disk.image == image && disk.size.is_some();
        state.iter().any(|state| state == image) || spec.disks.iter().any(disk)
    };
    let uses = image_uses(spec).map(|ImageUse { image, kind, .. }| {
        let is_made = made(&image);
        (image.into_owned(), kind, is_made)
    });
    let uses: Vec<(String, ImageKind, bool)> = uses.collect();
    let records: Vec<PoolRecord> = pools.records().cloned().collect();
    if owner == this_node || movable(spec, &records) && serves_block_pools(pools, spec).await? {
        let pools = pools.clone();
        let check = move || {
            uses.iter().try_for_each(|(image, kind, made)| match pools.existing_as(image, *kind) {
                Err(StorageError::MissingImage { .. }) if *made => Ok(()),
                found => found.map(drop),
            })
        };
        return tokio::task::spawn_blocking(check).await?.map_err(Failure::from);
    }
    let wanted: Vec<&str> = uses.iter().map(|(image, ..)| image.as_str()).collect();
    let images = peers.images(owner, caller, &wanted).await?;
    for (image, kind, made) in uses {
        let found = images.iter().find(|found| format!("{}/{}", found.pool, found.name) == image);
        match found {
            Some(found)
                if found.kind.is_empty() || found.kind.parse::<ImageKind>().ok() == Some(kind) => {}
            Some(found) => {
                let reason = format!("it is {} on node {}", found.kind, peers.name_of(owner));
                return Err(StorageError::WrongKind { image, used_as: kind, reason }.into());
            }
            None if made => {}
            None => {
                let cause = format!("image `{image}` is missing on node {}", peers.name_of(owner));
                return Err(Failure::new(Reason::ImageNotFound, cause)
                    .with_remedy_after("; ", "import it there with `clusterctl image import`"));
            }
        }
    }
    Ok(())
}
