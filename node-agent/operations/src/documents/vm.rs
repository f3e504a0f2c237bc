//! A VM's document: what its placement and its claims on disks become.

use std::borrow::Cow;
use std::collections::BTreeSet;

use cluster::Txn;
use ha_manager::requested::end_ha;
use proto::documents::DiskFormat;
use proto::record::{DiskClaim, Phase, Placement};
use proto::{
    ByteSize, HaSpec, Name, NodeId, Reason, ValidatedVmSpec, VmId, VmOverhead, VmSpec, keys,
    parse_image,
};

use super::hot_plug::DeviceDiff;
use super::plan::{Choose, Largest, Plan, Present, Refit, extend};
use super::{Rejection, rules, vmid};
use crate::failure::vm::{being_restored, protected, stop_first};
use crate::storage::{ImageUse, StorageError, check_sharing, image_uses};
use crate::store::{Versioned, giving_to, json};

/// Of the memory that comes while it runs, a Linux guest keeps a sixty-fourth in what it was started with, to manage it.
const MEMORY_MAX_TIMES: u64 = 16;

/// A document that is there afterwards: a new VM, or one that is changed.
pub(super) fn write(
    plan: &mut Plan,
    present: &Present,
    after: &Present,
    (path, name): (&str, &Name),
    spec: ValidatedVmSpec,
    choose: &mut Choose<'_>,
) -> Result<(), Rejection> {
    let refuse = |code, reason: String| Rejection::new(path, code, reason);
    if spec.name != *name {
        let reason = format!(
            "name = \"{}\", but the file is {name}.toml: a VM's name must match its file name, and the file cannot be renamed; use `clusterctl vm rename`",
            spec.name
        );
        return Err(refuse(Reason::InvalidDocument, reason));
    }
    let before = present.spec(name);
    let placement = present.placements.get(name);
    if before.as_ref() == Some(&spec) && placement.is_some() {
        return Ok(());
    }
    references(after, path, &spec)?;
    super::mappings::check_vm(plan, present, after, path, &spec)?;
    rules::start_order(plan, present, after, path, (before.as_ref(), &spec))?;
    let sizes = |spec: &VmSpec| (spec.memory, spec.most_memory());
    if before.as_ref().is_none_or(|before| sizes(before) != sizes(&spec)) {
        size(present, path, &spec)?;
    }
    match placement {
        None => create(plan, present, path, spec.clone(), choose)?,
        Some(placement) => {
            edit(plan, present, path, (before.as_ref(), spec.clone()), placement)?;
        }
    }
    let others = after.specs();
    check_sharing(&spec, others.values().map(|other| other.get()))
        .map_err(|error| refuse(Reason::InUse, error.to_string()))
}

fn create(
    plan: &mut Plan,
    present: &Present,
    path: &str,
    spec: ValidatedVmSpec,
    choose: &mut Choose<'_>,
) -> Result<(), Rejection> {
    let new = choose(&spec).map_err(|failure| Rejection::of(path, failure))?;
    let placement = Placement {
        ha: spec.ha.enabled,
        cpus: spec.cpus,
        memory_bytes: spec.memory.0,
        vmid: vmid::of_new(plan, present, path, &spec)?,
        events: vec![new.event],
        ..Placement::new(new.id, new.owner)
    };
    claims(plan, present, path, None, Some(&spec), new.id)?;
    let key = keys::placement(&spec.name);
    extend(plan, |txn| takes_vms(txn, new.owner).if_absent(key.clone()).put(key, json(&placement)));
    compare_references(plan, present);
    plan.look_at.push((path.to_owned(), spec, new.owner));
    Ok(())
}

/// The node takes VMs. Compared once for all that it is given: what one transaction compares is limited.
fn takes_vms(txn: Txn, node: NodeId) -> Txn {
    if txn.names(&keys::fenced(node)) { txn } else { giving_to(txn, node) }
}

fn edit(
    plan: &mut Plan,
    present: &Present,
    path: &str,
    (before, spec): (Option<&ValidatedVmSpec>, ValidatedVmSpec),
    placement: &Versioned<Placement>,
) -> Result<(), Rejection> {
    let exchange = before.and_then(|before| DeviceDiff::between(before, &spec));
    let ha = (placement.value.ha != spec.ha.enabled).then_some(spec.ha.enabled);
    let had_bytes = placement.value.memory_bytes;
    let is_resized = had_bytes != spec.memory.0;
    match exchange {
        _ if present.is_reverting || present.is_cold => {}
        Some(exchange) if exchange == DeviceDiff::default() && ha.is_none() && !is_resized => {}
        Some(exchange) if placement.value.phase == Phase::Started => {
            let (path, owner) = (path.to_owned(), placement.value.owner);
            if ha == Some(true) {
                // Its silence counts for the VM from now on.
                extend(plan, |txn| takes_vms(txn, owner));
            }
            plan.refits.push(Refit { path, owner, spec: spec.clone(), exchange, ha, had_bytes });
        }
        Some(_) => in_motion(path, &spec.name, &placement.value)?,
        None => at_rest(path, &spec.name, &placement.value).map_err(|mut refusal| {
            if refusal.reason == Reason::WrongState && present.level >= proto::Level::TWO && !spec.template {
                refusal.fault.reason.push_str(", or use `--pending` to change it at its next start");
            }
            if before.is_some_and(|before| before.most_memory() != spec.most_memory()) {
                let most = before.map_or(spec.most_memory(), |before| before.most_memory());
                let more = format!(
                    ". While it runs, `memory` can be changed up to `memory_max`, which is fixed at its start: {most}"
                );
                refusal.fault.reason.push_str(&more);
            }
            refusal
        })?,
    }
    if placement.value.phase == Phase::Started {
        plan.effects.extend(before.and_then(|before| effect(before, &spec)));
    }
    let old = before.map(ValidatedVmSpec::get);
    claims(plan, present, path, old, Some(&spec), placement.value.vm_id)?;
    let mut changed = placement.value.clone();
    vmid::change(plan, present, path, &spec, &mut changed)?;
    if changed.vmid != placement.value.vmid && changed.phase != Phase::Started {
        in_motion(path, &spec.name, &placement.value)?;
    }
    match spec.ha.enabled {
        true => changed.ha = true,
        false => end_ha(&mut changed),
    }
    changed.cpus = spec.cpus;
    changed.memory_bytes = spec.memory.0;
    put_placement(plan, &spec.name, placement, Some(&changed));
    compare_references(plan, present);
    plan.look_at.push((path.to_owned(), spec, changed.owner));
    Ok(())
}

/// A document that is removed: the VM is deleted; its disk images stay.
pub(super) fn remove(
    plan: &mut Plan,
    present: &Present,
    path: &str,
    name: &Name,
) -> Result<(), Rejection> {
    let Some(placement) = present.placements.get(name) else { return Ok(()) };
    if present.spec(name).is_some_and(|spec| spec.protected) {
        return Err(Rejection::of(path, protected(name)));
    }
    // Allowed during an unfinished restore: if no snapshot is readable, nothing else can be done.
    runs_nowhere(path, name, &placement.value, "delete")?;
    let before = present.spec(name);
    let old = before.as_ref().map(ValidatedVmSpec::get);
    claims(plan, present, path, old, None, placement.value.vm_id)?;
    vmid::release(plan, &placement.value);
    put_placement(plan, name, placement, None);
    Ok(())
}

/// What could be changed while the VM runs, or is at rest: it is on its way from one to the other, or to another node.
fn in_motion(path: &str, name: &Name, placement: &Placement) -> Result<(), Rejection> {
    match placement.phase {
        phase @ (Phase::Starting
        | Phase::Stopping
        | Phase::Migrating { .. }
        | Phase::Relocating { .. }) => {
            let word = phase.word();
            let reason = format!("VM `{name}` is {word}: try again when that is done");
            Err(Rejection::new(path, Reason::WrongState, reason))
        }
        _ => at_rest(path, name, placement),
    }
}

/// When a VM that runs has what is changed: at once, or after its next start.
fn effect(before: &VmSpec, after: &VmSpec) -> Option<String> {
    let (was, is) = (&before.ha, &after.ha);
    let same = HaSpec { after: is.after.clone(), ready: is.ready, ..was.clone() };
    let at_once = [
        ("cpus", before.cpus != after.cpus),
        ("memory", before.memory != after.memory),
        ("disks", before.disks != after.disks),
        ("cdroms", before.cdroms != after.cdroms),
        ("nics", before.nics != after.nics),
        ("ha", same != *is),
    ];
    let later = [("ha.after", was.after != is.after), ("ha.ready", was.ready != is.ready)];
    let said = |when: &str, keys: &[(&str, bool)]| {
        let changed: Vec<&str> = keys.iter().filter(|(_, is)| *is).map(|(key, _)| *key).collect();
        (!changed.is_empty()).then(|| format!(" {when}: {}.", changed.join(", ")))
    };
    let now = said("At once", &at_once).unwrap_or_default();
    let later = said("After `vm shutdown` and `vm start`", &later).unwrap_or_default();
    let is_said = !(now.is_empty() && later.is_empty());
    is_said.then(|| format!("VM `{}` runs.{now}{later}", after.name))
}

/// What runs keeps the document it was started with, but for its devices, vCPUs and memory, and what HA makes of it: it
/// says how to receive it elsewhere.
fn at_rest(path: &str, name: &Name, placement: &Placement) -> Result<(), Rejection> {
    if let Some(snapshot) = placement.restoring() {
        let reason = being_restored(name, snapshot);
        return Err(Rejection::new(path, Reason::VmBusy, reason));
    }
    runs_nowhere(path, name, placement, "change")
}

fn runs_nowhere(
    path: &str,
    name: &Name,
    placement: &Placement,
    verb: &str,
) -> Result<(), Rejection> {
    match placement.phase {
        Phase::Stopped | Phase::Error | Phase::Unplaceable => Ok(()),
        Phase::Starting
        | Phase::Started
        | Phase::Stopping
        | Phase::Migrating { .. }
        | Phase::Relocating { .. }
        | Phase::Recovering
        | Phase::Frozen => {
            let reason = format!("{}, then {verb} it", stop_first(name, placement.phase));
            Err(Rejection::new(path, Reason::WrongState, reason))
        }
    }
}

fn put_placement(
    plan: &mut Plan,
    name: &Name,
    is: &Versioned<Placement>,
    becomes: Option<&Placement>,
) {
    let key = keys::placement(name);
    plan.writes_placement |= becomes != Some(&is.value);
    extend(plan, |txn| {
        let txn = txn.if_revision(key.clone(), is.revision);
        match becomes {
            Some(placement) if *placement == is.value => txn,
            Some(placement) => txn.put(key, json(placement)),
            None => txn.delete(key),
        }
    });
}

/// What was judged by these documents holds only as long as they do.
fn compare_references(plan: &mut Plan, present: &Present) {
    for path in [keys::STORAGE_DOCUMENT, keys::NETWORKS_DOCUMENT] {
        extend(plan, |txn| match txn.names(path) {
            true => txn,
            false => txn.if_revision(path, present.revision(path)),
        });
    }
}

fn written(spec: Option<&VmSpec>) -> BTreeSet<Cow<'_, str>> {
    let images = spec.into_iter().flat_map(image_uses);
    images.filter(|used| used.written).map(|used| used.image).collect()
}

/// Moves the claims on disks that are written from what the document was to what it becomes.
fn claims(
    plan: &mut Plan,
    present: &Present,
    path: &str,
    old: Option<&VmSpec>,
    new: Option<&VmSpec>,
    vm_id: VmId,
) -> Result<(), Rejection> {
    // Without a readable old document, only the claims say which disks the VM had.
    let own = present.claims.iter().filter(|(_, it)| keys::vm_document(&it.value.vm) == path);
    let claimed = own.map(|(image, _)| Cow::Borrowed(image.as_str()));
    let old_disks = if old.is_some() { written(old) } else { claimed.collect() };
    let new_disks = written(new);
    for image in old_disks.difference(&new_disks) {
        let key = keys::disk_claim(image);
        let claim = present.claims.get(&**image);
        if let Some(claim) = claim.filter(|claim| claim.value.vm_id == vm_id) {
            extend(plan, |txn| txn.if_revision(key.clone(), claim.revision).delete(key));
        }
    }
    if let Some(image) = new_disks.difference(&old_disks).find(|it| crate::storage::is_cached(it)) {
        let reason = format!(
            "image `{image}` is a cached download, which no VM may write to: create the VM from a \
             copy with `clusterctl vm create NAME --image {image}`, or set `readonly = true`"
        );
        return Err(Rejection::new(path, Reason::InUse, reason));
    }
    let Some(spec) = new else { return Ok(()) };
    let claim = DiskClaim { vm_id, vm: spec.name.clone() };
    for ImageUse { image, written, .. } in image_uses(spec).filter(|it| it.kind.is_disk()) {
        let key = keys::disk_claim(&image);
        match present.claims.get(&*image) {
            Some(held) if held.value.vm_id == vm_id => {}
            Some(held) if spec.tpm_state().as_deref() == Some(&*image) => {
                let reason = format!(
                    "the TPM state `{image}` belongs to VM `{}`: set `boot.variables`, after which \
                     it is named, to another image name",
                    held.value.vm
                );
                return Err(Rejection::new(path, Reason::InUse, reason));
            }
            Some(held) if spec.uefi_variables().as_deref() == Some(&*image) => {
                let reason = format!(
                    "the UEFI variables `{image}` belong to VM `{}`: set `boot.variables` to \
                     another image name",
                    held.value.vm
                );
                return Err(Rejection::new(path, Reason::InUse, reason));
            }
            Some(held) => {
                let reason = format!(
                    "disk `{}` belongs to VM `{}`: use another image, delete that VM, or give both \
                     `readonly = true`",
                    image, held.value.vm
                );
                return Err(Rejection::new(path, Reason::InUse, reason));
            }
            None => extend(plan, |txn: Txn| match (txn.names(&key), written) {
                (true, _) => txn,
                (false, false) => txn.if_absent(key),
                (false, true) => txn.if_absent(key.clone()).put(key, json(&claim)),
            }),
        }
    }
    Ok(())
}

/// Its guest can live in its memory, and some node could run it, were it empty. One that grew too large by the loss
/// of a node may be changed in all else.
fn size(present: &Present, path: &str, spec: &VmSpec) -> Result<(), Rejection> {
    if spec.most_memory().0 / MEMORY_MAX_TIMES > spec.memory.0 {
        let reason = format!(
            "memory_max = \"{}\" is more than {MEMORY_MAX_TIMES} times `memory`, which is {}: the guest's kernel would \
             take most of that to manage the rest",
            spec.most_memory(),
            spec.memory
        );
        return Err(Rejection::new(path, Reason::InvalidDocument, reason));
    }
    let overhead = VmOverhead::of(spec);
    let too_small = |largest: &&Largest| largest.memory_bytes < overhead.needs_bytes(spec.memory.0);
    let Some(largest) = present.largest.as_ref().filter(too_small) else { return Ok(()) };
    let reason = format!(
        "memory = \"{}\", with {} for its process, is more than any node has: the largest, {}, has {} for VMs",
        spec.memory,
        ByteSize(overhead.bytes(spec.memory.0)),
        largest.node,
        ByteSize(largest.memory_bytes >> 20 << 20)
    );
    Err(Rejection::new(path, Reason::InvalidDocument, reason))
}

/// The pools and networks it names are there, and will do.
fn references(after: &Present, path: &str, spec: &VmSpec) -> Result<(), Rejection> {
    let refuse = |code, reason: String| Err(Rejection::new(path, code, reason));
    let pools = after.storage().pools;
    for (image, written) in image_uses(spec).map(|used| (used.image, used.written)) {
        let Ok((pool, _)) = parse_image(&image) else { continue };
        match pools.get(&pool) {
            None => {
                return refuse(Reason::PoolNotFound, StorageError::UnknownPool(pool).to_string());
            }
            Some(entry) if spec.ha.enabled && !entry.kind.capabilities().shared => {
                return refuse(
                    Reason::SharedStorageRequired,
                    format!(
                        "`{image}` is in pool `{pool}`, which is local to each node: a highly \
                         available VM needs all its files in shared pools; move it, or set [ha] \
                         enabled = false"
                    ),
                );
            }
            Some(entry) if spec.ha.enabled && written && !entry.kind.takes_ha_writes() => {
                let reason = format!(
                    "a highly available VM cannot write to `{image}`, because a pool of kind `{}` \
                     cannot fence a failed node: move it, or set [ha] enabled = false",
                    entry.kind.word()
                );
                return refuse(Reason::UnsupportedByPool, reason);
            }
            Some(_) => {}
        }
    }
    for disk in spec.disks.iter().filter(|disk| disk.format != DiskFormat::Raw) {
        let Ok((pool, _)) = parse_image(&disk.image) else { continue };
        if let Some(entry) = pools.get(&pool).filter(|entry| !entry.kind.holds_qcow2()) {
            let reason = format!(
                "disk `{}` is qcow2, but a pool of kind `{}` holds only raw disks: import the \
                 image without `--kind qcow2`, and remove `format`",
                disk.image,
                entry.kind.word()
            );
            return refuse(Reason::UnsupportedByPool, reason);
        }
    }
    let networks = after.networks();
    match spec.nics.iter().find(|nic| !networks.networks.contains_key(&nic.network)) {
        None => super::overlays::checks::vm(&networks, path, spec),
        Some(nic) => refuse(
            Reason::NetworkNotFound,
            format!(
                "network `{0}` does not exist: create it with `clusterctl network create {0}`, or \
                 change the VM's [[nics]]",
                nic.network
            ),
        ),
    }
}
