//! `vm create`, on the leader: writes the document; and where a new VM can be.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::FileChange;
use ha_manager::{Mobility, Observations, VmView, check_stopped, place_stopped};
use proto::record::{Phase, Placement, PoolRecord};
use proto::v1::{CreateVmRequest, CreateVmResponse};
use proto::{
    DiskSpec, MachineType, Name, NodeId, Reason, Revision, ValidatedVmSpec, VmId, VmSpec, keys,
    parse_image,
};

use super::start::start;
use super::view::show;
use super::{ImageUse, Vms, image_uses};
use crate::access::Caller;
use crate::documents::{self, Documents, Rejection, Wanted};
use crate::failure::Failure;
use crate::ha::{Snapshot, movable};
use crate::peers::Peers;
use crate::storage::{ImageKind, Pools, StorageError};
use crate::store::Store;

/// Runs [`create`] on the leader, which may be this node.
pub(crate) async fn create_on_leader(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    request: CreateVmRequest,
) -> Result<CreateVmResponse, Failure> {
    let forwarded = vms.peers.create_vm(caller, &request).await?;
    match forwarded {
        Some(created) => Ok(created),
        None => create(vms, documents, caller, request).await,
    }
}

/// Checks everything and creates the VM; starts it where asked.
///
/// # Errors
/// `INVALID_ARGUMENT`, `ALREADY_EXISTS`, `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed.
pub(super) async fn create(
    vms: &Vms,
    documents: &Documents,
    caller: &Caller,
    mut request: CreateVmRequest,
) -> Result<CreateVmResponse, Failure> {
    let invalid = |error: proto::DocumentError| Failure::new(Reason::InvalidDocument, error);
    let spec = VmSpec::parse(&request.document).map_err(invalid)?;
    if let Some(pinned) = pinned(&request.document, &spec, MachineType::NEWEST_Q35) {
        request.document = pinned;
    }
    let path = keys::vm_document(&spec.name);
    let change = FileChange::write(path, request.document.clone()).if_revision(Revision(0));
    let no_id = || Failure::new(Reason::InvalidArgument, "`id` is not a valid VM ID (a UUID)");
    let id = match request.id.as_str() {
        "" => None,
        id => Some(VmId(id.parse().map_err(|_| no_id())?)),
    };
    if id.is_some() && caller.scope().is_some() {
        // What a deleted VM has left, such as its console log, goes by its ID.
        return Err(documents::confined::denied("a grant does not allow choosing a VM's `id`"));
    }
    let (node_name, dry_run) = (request.node.clone(), request.dry_run);
    let wanted = Wanted { node: node_name, id, dry_run, make_folders: false };
    let done = match documents::apply(documents, caller, &[change], &wanted).await? {
        Ok(done) => done,
        Err(refusals) => {
            let taken = |refusal: &&Rejection| refusal.present.is_some();
            return Err(match (refusals.iter().find(taken), refusals.first()) {
                (Some(_), _) | (None, None) => name_taken(&spec.name),
                (None, Some(refusal)) => refusal.failure(),
            });
        }
    };
    let warnings = if done.pending.is_empty() { Vec::new() } else { vec![done.pending] };
    if request.dry_run {
        let owner = done.owner.map(|owner| vms.peers.name_of(owner)).unwrap_or_default();
        let vm = checked(&spec, owner, request.document);
        return Ok(CreateVmResponse { vm: Some(vm), task_id: String::new(), warnings });
    }
    tracing::info!(vm = %spec.name, user = %caller.user, "created");
    let task_id = match request.start {
        true => start(vms, caller, &spec.name).await?,
        false => String::new(),
    };
    Ok(CreateVmResponse { vm: Some(show(vms, &spec.name).await?), task_id, warnings })
}

/// The document with `version` as its machine, if it has a Q35 machine without a version.
pub(super) fn pinned(document: &str, spec: &VmSpec, version: MachineType) -> Option<String> {
    if !spec.is_pc() || !matches!(spec.machine, None | Some(MachineType::Q35)) {
        return None;
    }
    let mut document: toml_edit::DocumentMut = document.parse().ok()?;
    let mut word = toml_edit::Value::from(version.word());
    if let Some(present) = document.get("machine").and_then(toml_edit::Item::as_value) {
        *word.decor_mut() = present.decor().clone();
    }
    document["machine"] = toml_edit::Item::Value(word);
    Some(document.to_string())
}

/// `wanted` if no VM has that numeric ID, or without it the lowest free one. Reserves nothing.
pub(crate) async fn free_vmid(store: &Store, wanted: Option<u32>) -> Result<u32, Failure> {
    // This node may not have applied the VM that the caller has just created.
    store.cluster().get(keys::VMIDS, cluster::Consistency::Linearizable).await?;
    let Some(id) = wanted else {
        let free = store.reserve_vmids(1, &BTreeSet::new()).await?;
        let none = || Failure::new(Reason::ResourceExhausted, "no numeric ID is free");
        return free.ids().first().copied().ok_or_else(none);
    };
    if !proto::VMIDS.contains(&id) {
        return Err(Failure::new(Reason::InvalidArgument, "a numeric ID is 100 to 999999999"));
    }
    match store.vmid_holder(id).await? {
        Some(_) => Err(Failure::new(Reason::VmExists, format!("VM {id} already exists"))),
        None => Ok(id),
    }
}

/// What a VM that was only checked looks like.
fn checked(spec: &VmSpec, node: String, document: String) -> proto::v1::Vm {
    proto::v1::Vm {
        name: spec.name.to_string(),
        node,
        phase: Phase::Stopped.word().to_owned(),
        ha: spec.ha.enabled,
        cpus: spec.cpus,
        memory_bytes: spec.memory.0,
        document,
        vmid: spec.vmid,
        description: spec.description.clone(),
        tags: spec.tags.clone(),
        template: spec.template,
        protected: spec.protected,
        display: spec.has_display(),
        message: "checked only, nothing was created".to_owned(),
        ..proto::v1::Vm::default()
    }
}

fn name_taken(name: &Name) -> Failure {
    Failure::new(Reason::VmExists, format!("VM `{name}` already exists")).with_remedy(format!(
        "choose another name, or delete it with `clusterctl vm delete {name}`"
    ))
}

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

/// The configuration with the passthrough devices and huge pages of a VM that is not in it yet, if it has any.
fn with_devices(snapshot: &Snapshot, spec: &VmSpec) -> Option<Snapshot> {
    let needs = crate::store::mappings::needs(spec);
    if needs.is_empty() && spec.hugepages.is_none() {
        return None;
    }
    let mut devices = snapshot.state.rules.devices().clone();
    devices.set_needs(&spec.name, needs);
    let mut snapshot = snapshot.clone();
    let rules = Arc::unwrap_or_clone(snapshot.state.rules).with_devices(devices);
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
