//! Decides which images a restore makes and what the VM's document becomes. It does no I/O itself.
//!
//! Invariant: every image that the VM writes afterwards is new, or was its own before. A backup's
//! document cannot give it another image.

use std::collections::BTreeMap;

use proto::record::{PoolKind, PoolRecord};
use proto::{ByteSize, DiskFormat, DiskSpec, Name, Reason, VmSpec};

use super::contents::{Contents, Part};
use super::document::{drop_identity, isolate, rewrite};
use super::mounts::{fit_added, fit_single};
use super::names::{marked, parts, renamed, split};
use crate::backups::dump::malformed;
use crate::backups::manifest::{
    FIRMWARE, Folders, INITRD, KERNEL, SEGMENT_BYTES, TPM_STATE, UEFI_VARIABLES,
};
use crate::failure::Failure;
use crate::storage::{ImageKind, image_uses};

/// What is to become of a backup.
#[derive(Debug, Clone)]
pub(in crate::backups) struct Wish {
    pub(in crate::backups) name: Name,
    pub(in crate::backups) pool: Option<Name>,
    /// Empty: all disks.
    pub(in crate::backups) disk: String,
    pub(in crate::backups) networks: BTreeMap<String, Name>,
    pub(in crate::backups) mode: Mode,
}

#[derive(Debug, Clone)]
pub(in crate::backups) enum Mode {
    /// Replaces the disks of the VM with this document.
    InPlace(String),
    /// The VM with its identity, which no other VM has.
    Original,
    /// A VM with its own identity.
    Copy,
    /// A temporary VM with this description.
    Isolated(String),
}

/// What the cluster has under an image's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    /// A VM's document has the name, but the image does not exist.
    Reference,
    Image,
}

/// The cluster, as far as a plan depends on it.
pub(super) struct Surroundings<'a> {
    pub(super) pools: &'a [PoolRecord],
    pub(super) find: &'a dyn Fn(&str) -> Result<Found, Failure>,
    pub(super) has_vm: &'a dyn Fn(&Name) -> bool,
    /// For each disk of the present VM, the images that it had before it was moved.
    pub(super) former: &'a [Vec<String>],
    pub(super) is_vmid_free: bool,
    /// Random. It makes image names unique.
    pub(super) mark: u32,
}

/// An image to make.
#[derive(Debug, Clone)]
pub(super) struct Item {
    pub(super) part: Part,
    pub(super) size_bytes: u64,
    pub(super) image: String,
    pub(super) kind: ImageKind,
    /// Only for a disk that lacks segments.
    pub(super) folders: Option<Folders>,
    /// The VM writes it, so in a block pool it is a volume.
    pub(super) is_written: bool,
}

impl Item {
    /// The most data that it has. `None`: the backup does not tell data from zeros.
    pub(super) fn data_bytes(&self) -> Option<u64> {
        let segments = self.folders.as_ref()?.values().copied().fold(0, u64::saturating_add);
        Some(segments.saturating_mul(SEGMENT_BYTES).min(self.size_bytes))
    }
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Disks first, in order.
    pub(super) items: Vec<Item>,
    pub(super) document: String,
    /// A document that can be checked before the images exist.
    pub(super) trial: Option<String>,
    /// The present VM's images for which the backup has a version.
    pub(super) replaced: Vec<String>,
    /// The present VM's other images that it no longer uses.
    pub(super) detached: Vec<String>,
    /// The VM must be on the node that makes the images.
    pub(super) is_bound: bool,
    pub(super) notes: Vec<String>,
}

pub(super) fn plan(
    contents: &Contents,
    wish: &Wish,
    around: &Surroundings<'_>,
) -> Result<Plan, Failure> {
    let present = match &wish.mode {
        Mode::InPlace(text) => Some((text.as_str(), parse(text)?)),
        _ => None,
    };
    let mut planner = Planner { contents, wish, around, plan: Plan::default() };
    let only =
        (!wish.disk.is_empty()).then(|| find_disk(&contents.spec, &wish.disk)).transpose()?;
    if let Some(index) = only.filter(|index| contents.excludes(*index)) {
        let cause = format!("disk {index} is not in the backup, because it had `backup = false`");
        return Err(Failure::new(Reason::NotFound, cause)
            .with_remedy("choose another backup with --id or --at"));
    }
    let (text, before, spec) = match (&present, only) {
        (Some((text, present)), Some(index)) => (*text, present, planner.one_disk(present, index)?),
        _ => {
            let spec = planner.whole(present.as_ref().map(|it| &it.1), only)?;
            (contents.document.as_str(), &contents.spec, spec)
        }
    };
    let is_bound = image_uses(&spec).any(|used| planner.kind_of(&used.image).is_some_and(binds));
    let mut plan = Plan { is_bound, document: rewrite(text, before, &spec)?, ..planner.plan };
    parse(&plan.document)?;
    plan.notes.extend(unused_networks(&contents.spec, wish, present.is_some() && only.is_some()));
    plan.trial = trial(&spec, &plan.items);
    for item in &mut plan.items {
        item.is_written = image_uses(&spec).any(|used| used.written && used.image == item.image);
    }
    if let Some((_, present)) = &present {
        let is_left = |image: &String| {
            !plan.replaced.contains(image) && image_uses(&spec).all(|it| it.image != image.as_str())
        };
        let written = image_uses(present).filter(|used| used.written);
        let detached = written.map(|used| used.image.into_owned()).filter(is_left).collect();
        plan.detached = detached;
    }
    Ok(plan)
}

/// Notes about the entries of `--network` that move no NIC.
fn unused_networks(saved: &VmSpec, wish: &Wish, is_one_disk: bool) -> Vec<String> {
    let has_nic = |old: &str| saved.nics.iter().any(|nic| nic.network.as_str() == old);
    let cause = if is_one_disk {
        "only a disk is restored"
    } else {
        "the backup has none on a network of that name"
    };
    let unused = wish.networks.iter().filter(|(old, _)| is_one_disk || !has_nic(old));
    unused.map(|(old, new)| format!("`--network {old:.80}={new}` moves no NIC: {cause}")).collect()
}

/// Whether a new image in such a pool is usable only on the node that made it, at first.
pub(super) fn binds(kind: PoolKind) -> bool {
    !kind.capabilities().shared || kind == PoolKind::Replicated
}

fn parse(text: &str) -> Result<VmSpec, Failure> {
    let spec = VmSpec::parse(text).map_err(|error| Failure::new(Reason::InvalidDocument, error))?;
    Ok(spec.get().clone())
}

/// A disk with a `size` need not exist. Boot files must, so those that are restored are left out.
fn trial(spec: &VmSpec, items: &[Item]) -> Option<String> {
    let mut spec = spec.clone();
    // The restore replaces an address that another VM has taken.
    for nic in &mut spec.nics {
        (nic.ip, nic.ip6) = (None, None);
    }
    for disk in &mut spec.disks {
        if items.iter().any(|item| item.image == disk.image) {
            disk.size = Some(ByteSize(64 << 20));
        }
    }
    if items.iter().any(|item| !item.kind.is_disk()) {
        (spec.boot.kernel, spec.boot.initrd, spec.boot.firmware) = (None, None, None);
        spec.boot.cmdline.clear();
    }
    toml::to_string(&spec).ok().filter(|text| VmSpec::parse(text).is_ok())
}

fn find_disk(spec: &VmSpec, wanted: &str) -> Result<usize, Failure> {
    let (disks, count) = (|| spec.disks.iter().enumerate(), spec.disks.len());
    let named = disks().filter(|(_, it)| it.image == wanted || split(&it.image).1 == wanted);
    let named: Vec<usize> = named.map(|(index, _)| index).collect();
    match (&named[..], wanted.parse::<usize>()) {
        ([index], _) => Ok(*index),
        ([], Ok(index)) if index < count => Ok(index),
        _ => {
            let all: Vec<_> = disks().map(|(at, it)| format!("{at} (`{}`)", it.image)).collect();
            let cause = format!("`{wanted:.200}` does not name one disk of the backup");
            Err(Failure::new(Reason::NotFound, cause)
                .with_remedy(format!("give the number or image of one of: {}", all.join(", "))))
        }
    }
}

struct Planner<'a> {
    contents: &'a Contents,
    wish: &'a Wish,
    around: &'a Surroundings<'a>,
    plan: Plan,
}

impl Planner<'_> {
    fn whole(&mut self, present: Option<&VmSpec>, only: Option<usize>) -> Result<VmSpec, Failure> {
        let mut spec = VmSpec { name: self.wish.name.clone(), ..self.contents.spec.clone() };
        match &self.wish.mode {
            Mode::InPlace(_) => {
                spec.vmid = present.and_then(|present| present.vmid);
                // Grants, firewall rules and backup jobs select by tag.
                spec.tags = present.map(|present| present.tags.clone()).unwrap_or_default();
                self.note_tags(&spec.tags);
            }
            Mode::Original => spec.vmid = spec.vmid.filter(|_| self.around.is_vmid_free),
            Mode::Copy => drop_identity(&mut spec),
            Mode::Isolated(description) => isolate(&mut spec, description.clone()),
        }
        if present.is_none() && spec.is_pc() {
            spec.machine = Some(spec.machine_type());
        }
        let mut disks = Vec::new();
        for (index, disk) in spec.disks.iter().enumerate() {
            if only.is_some_and(|only| only != index) {
                continue;
            }
            if disk.readonly && only.is_none() && self.exists(&disk.image) {
                disks.push(disk.clone());
                continue;
            }
            let old = present.and_then(|it| Some(&it.disks[self.counterpart(it, index)?]));
            if self.contents.excludes(index) {
                let outcome = if old.is_some() { "keeps its present data" } else { "is empty" };
                self.plan.notes.push(format!("disk {index} is not in the backup, so it {outcome}"));
                if let Some(old) = old {
                    let origin = old.origin.clone().filter(|_| spec.container.is_some());
                    disks.push(DiskSpec { mount: disk.mount.clone(), origin, ..old.clone() });
                    continue;
                }
            }
            disks.push(self.disk(index, disk, old)?);
        }
        spec.disks = disks;
        if only.is_some() {
            spec.boot.order.clear();
            self.plan.notes.extend(fit_single(&mut spec));
        }
        self.state(&mut spec, present)?;
        self.boot_files(&mut spec)?;
        self.adapt(&mut spec);
        Ok(spec)
    }

    fn note_tags(&mut self, kept: &[String]) {
        let (saved, notes) = (&self.contents.spec.tags, &mut self.plan.notes);
        for tag in kept.iter().filter(|tag| !saved.contains(tag)) {
            notes.push(format!("the VM keeps the tag `{tag}`, which the backup lacks"));
        }
        for tag in saved.iter().filter(|tag| !kept.contains(tag)) {
            notes.push(format!("the backup's tag `{tag}` is not restored"));
        }
    }

    fn one_disk(&mut self, present: &VmSpec, index: usize) -> Result<VmSpec, Failure> {
        let (mut spec, contents) = (present.clone(), self.contents);
        let saved = &contents.spec.disks[index];
        match self.counterpart(present, index) {
            Some(at) => {
                let old = &present.disks[at];
                let origin = saved.origin.clone().filter(|_| present.container.is_some());
                let (image, size) = (saved.image.clone(), saved.size);
                let like = DiskSpec { image, size, origin, ..old.clone() };
                spec.disks[at] = self.disk(index, &like, Some(old))?;
            }
            None => {
                let mut disk = self.disk(index, &DiskSpec { slot: None, ..saved.clone() }, None)?;
                let note = format!("the VM has no disk like {}, so it is added", saved.image);
                self.plan.notes.push(note);
                self.plan.notes.extend(fit_added(&mut disk, present));
                spec.disks.push(disk);
            }
        }
        if !present.disks.is_empty() && spec.state_images() != present.state_images() {
            let cause = "the UEFI variables and the TPM state must stay with the first disk";
            return Err(Failure::new(Reason::InvalidArgument, cause)
                .with_remedy("omit --pool, and move the disk afterwards"));
        }
        Ok(spec)
    }

    /// The present disk that the backup's disk is a version of.
    fn counterpart(&self, present: &VmSpec, index: usize) -> Option<usize> {
        self.by_name(present, index).or_else(|| self.by_former_name(present, index))
    }

    /// A disk that a move has renamed. It gets deleted, so the match must be the only one for both.
    fn by_former_name(&self, present: &VmSpec, index: usize) -> Option<usize> {
        let (saved, former) = (&self.contents.spec.disks, self.around.former);
        let named: Vec<_> = (0..saved.len()).map(|it| self.by_name(present, it)).collect();
        let fits = |index: usize, at: usize| {
            let name = parts(split(&saved[index].image).1);
            named[index].is_none()
                && !named.contains(&Some(at))
                && former[at].iter().any(|image| parts(split(image).1) == name)
        };
        let found: Vec<usize> = (0..former.len()).filter(|at| fits(index, *at)).collect();
        let [at] = found[..] else { return None };
        (0..saved.len()).all(|other| other == index || !fits(other, at)).then_some(at)
    }

    /// A move or a restore may have changed the disk's pool or its mark.
    fn by_name(&self, present: &VmSpec, index: usize) -> Option<usize> {
        let saved = &self.contents.spec.disks;
        let (pool, name) = split(&saved[index].image);
        let is_alike = |disk: &DiskSpec| parts(split(&disk.image).1) == parts(name);
        let only = |found: Vec<usize>| found.first().copied().filter(|_| found.len() == 1);
        let among = |disks: &[DiskSpec], in_pool: bool| {
            let fits =
                |disk: &DiskSpec| is_alike(disk) && (!in_pool || split(&disk.image).0 == pool);
            only((0..disks.len()).filter(|at| fits(&disks[*at])).collect())
        };
        let same = present.disks.iter().position(|disk| disk.image == saved[index].image);
        let alike = |in_pool: bool| among(saved, in_pool).and(among(&present.disks, in_pool));
        same.or_else(|| alike(true)).or_else(|| alike(false))
    }

    /// Plans the disk `index` of the backup, with the settings of `like`.
    fn disk(
        &mut self,
        index: usize,
        like: &DiskSpec,
        old: Option<&DiskSpec>,
    ) -> Result<DiskSpec, Failure> {
        let pool = self.pool_for(&old.unwrap_or(like).image)?;
        let image = self.new_image(&pool, split(&like.image).1)?;
        let is_raw = self.kind_of(&image).is_some_and(|kind| !kind.holds_qcow2());
        let format = if is_raw { DiskFormat::Raw } else { like.format };
        let part = Part::Disk(u32::try_from(index).unwrap_or(u32::MAX));
        if !self.add(part, &image, ImageKind::of_disk(format)) {
            return Err(malformed(format!("it lacks disk {index}, `{}`", like.image)));
        }
        self.plan.replaced.extend(old.filter(|old| !old.readonly).map(|old| old.image.clone()));
        Ok(DiskSpec { image, format, ..like.clone() })
    }

    /// The UEFI variables and the TPM state. Their names follow from `boot.variables`.
    fn state(&mut self, spec: &mut VmSpec, present: Option<&VmSpec>) -> Result<(), Failure> {
        if spec.name != self.contents.spec.name {
            spec.boot.variables = None;
        }
        for image in spec.state_images() {
            if present.is_some() || !self.is_free(&image)? {
                spec.boot.variables = Some(marked(&spec.variables_name(), self.around.mark));
            }
        }
        let states = [
            (UEFI_VARIABLES, spec.uefi_variables(), present.and_then(VmSpec::uefi_variables)),
            (TPM_STATE, spec.tpm_state(), present.and_then(VmSpec::tpm_state)),
        ];
        for (name, image, old) in states {
            // A VM that never started has neither.
            if image.is_some_and(|image| self.add(Part::File(name), &image, ImageKind::Disk)) {
                self.plan.replaced.extend(old);
            }
        }
        Ok(())
    }

    /// Boot files are shared, so only missing ones are restored.
    fn boot_files(&mut self, spec: &mut VmSpec) -> Result<(), Failure> {
        let files = [
            (KERNEL, ImageKind::Kernel, &mut spec.boot.kernel),
            (INITRD, ImageKind::Initrd, &mut spec.boot.initrd),
            (FIRMWARE, ImageKind::Firmware, &mut spec.boot.firmware),
        ];
        for (name, kind, image) in files {
            let Some(image) = image.as_mut().filter(|image| !self.exists(image)) else { continue };
            let new = self.new_image(&self.pool_for(image)?, split(image).1)?;
            if self.add(Part::File(name), &new, kind) {
                *image = new;
            }
        }
        Ok(())
    }

    /// Removes references that this cluster cannot meet, and that the VM can do without.
    fn adapt(&mut self, spec: &mut VmSpec) {
        let mut notes = Vec::new();
        for nic in &mut spec.nics {
            if let Some(network) = self.wish.networks.get(nic.network.as_str()) {
                nic.network = network.clone();
            }
        }
        for disc in &mut spec.cdroms {
            if disc.as_str() != VmSpec::NO_DISC && !self.exists(disc) {
                notes.push(format!("the disc {disc} does not exist, so its drive is empty"));
                *disc = VmSpec::NO_DISC.to_owned();
            }
        }
        // The VM may have taken the name of one that it started after.
        spec.ha.after.retain(|vm| *vm != self.wish.name);
        for gone in spec.ha.after.extract_if(.., |vm| !(self.around.has_vm)(vm)) {
            notes.push(format!("VM {gone} does not exist, so it is removed from `ha.after`"));
        }
        let is_local = |kind: PoolKind| !kind.capabilities().shared;
        if spec.ha.enabled
            && image_uses(spec).any(|it| self.kind_of(&it.image).is_some_and(is_local))
        {
            notes.push("HA is disabled, because the VM uses a local pool".to_owned());
            spec.ha.enabled = false;
        }
        let is_unfenced = |image: &str| self.kind_of(image).is_some_and(|it| !it.takes_ha_writes());
        if spec.ha.enabled && image_uses(spec).any(|it| it.written && is_unfenced(&it.image)) {
            notes.push("HA is disabled, because the VM writes to SMB or CephFS".to_owned());
            spec.ha.enabled = false;
        }
        self.plan.notes.extend(notes);
    }

    /// False if the backup does not have the part.
    fn add(&mut self, part: Part, image: &str, kind: ImageKind) -> bool {
        let Some(size_bytes) = self.contents.size_of(&part) else { return false };
        let (image, folders) = (image.to_owned(), self.contents.folders_of(&part).cloned());
        self.plan.items.push(Item { part, size_bytes, image, kind, folders, is_written: false });
        true
    }

    fn pool_for(&self, image: &str) -> Result<String, Failure> {
        let pool = self.wish.pool.as_ref().map_or(split(image).0, Name::as_str);
        if self.around.pools.iter().any(|it| it.name.as_str() == pool) {
            return Ok(pool.to_owned());
        }
        let cause = format!("pool `{pool}`, for image `{image}`, does not exist");
        Err(Failure::new(Reason::PoolNotFound, cause)
            .with_remedy("choose one of `clusterctl storage list` with --pool"))
    }

    /// A restore in place never reuses a name, so nothing that is known about an old image applies.
    fn new_image(&self, pool: &str, name: &str) -> Result<String, Failure> {
        let is_in_place = matches!(self.wish.mode, Mode::InPlace(_));
        // The disks of a renamed VM keep their stems, by which the next restore recognizes them.
        let from = self.contents.spec.name.as_str();
        let name = renamed(name, from, if is_in_place { from } else { self.wish.name.as_str() });
        let plain = (!is_in_place).then(|| name.clone());
        let others = (0..32).map(|step| marked(&name, self.around.mark.wrapping_add(step)));
        for image in plain.into_iter().chain(others).map(|name| format!("{pool}/{name}")) {
            if self.is_free(&image)? {
                return Ok(image);
            }
        }
        Err(Failure::new(Reason::Conflict, format!("no name is free for image `{pool}/{name}`")))
    }

    fn is_free(&self, image: &str) -> Result<bool, Failure> {
        let is_planned = self.plan.items.iter().any(|item| item.image == image);
        Ok(!is_planned && (self.around.find)(image)? == Found::Nothing)
    }

    fn exists(&self, image: &str) -> bool {
        (self.around.find)(image).is_ok_and(|found| found == Found::Image)
    }

    fn kind_of(&self, image: &str) -> Option<PoolKind> {
        let pool = split(image).0;
        self.around.pools.iter().find(|it| it.name.as_str() == pool).map(|it| it.kind)
    }
}
