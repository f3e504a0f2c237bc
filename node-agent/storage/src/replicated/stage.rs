//! A new volume. Its first content is written below DRBD, which then copies only those blocks.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Mutex;

use proto_internal::Reason;
use proto_types::ByteSize;

use super::backing::{self, Backing};
use super::metadata::Origin;
use super::record::VolumeRecord;
use super::{Result, lock, place, volumes};
use crate::block::{Context, Hint, Staged};
use crate::loop_device::LoopDevice;
use crate::{Creator, StorageError};

/// The ids of the volumes that this agent is creating.
static STAGING: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(super) fn is_staging(id: &str) -> bool {
    lock(&STAGING).contains(id)
}

/// Removes the copy when it is dropped, unless a record may name it.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) backing: Backing,
    keep: bool,
}

impl Claim {
    pub(super) fn new(context: &Context, thin: bool, creator: Option<Creator>) -> Self {
        let id = Creator::new_id(creator);
        let backing = Backing::new(context, &id, 0).thin(context, thin);
        lock(&STAGING).insert(id);
        Self { backing, keep: false }
    }

    /// An unanswered commit may still take effect. The sweep removes the copy if it does not.
    pub(super) fn settle(&mut self, created: Result<VolumeRecord>) -> Result<VolumeRecord> {
        self.keep = created.as_ref().map_or_else(StorageError::is_unavailable, |_| true);
        created
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if !self.keep
            && let Err(error) = self.backing.remove()
        {
            tracing::warn!("cannot remove an unfinished disk: {error}");
        }
        lock(&STAGING).remove(&self.backing.id);
    }
}

#[derive(Debug)]
struct NewVolume {
    /// Closed before the claim removes what it refers to.
    file: File,
    claim: Claim,
    context: Context,
    name: String,
    data: PathBuf,
    size_bytes: u64,
    hint: Hint,
}

pub(super) fn begin(
    context: &Context,
    name: &str,
    size_bytes: u64,
    hint: &Hint,
) -> Result<Box<dyn Staged>> {
    volumes::check_size(context, name, size_bytes)?;
    place::check(context, name, size_bytes, hint)?;
    let free_bytes = backing::usage(context)?.free_bytes;
    if context.spec.is_thin() {
        backing::make_room(context, hint.data_bytes.unwrap_or(0))?;
    } else if free_bytes < size_bytes {
        let message = format!(
            "cannot create `{}`: it needs {}, and the pool has {} MiB free on this node; free some \
             space or use another node",
            context.reference(name),
            ByteSize(size_bytes),
            free_bytes >> 20
        );
        return Err(StorageError::refused(Reason::StorageFull, message));
    }
    let claim = Claim::new(context, context.spec.is_thin(), hint.creator);
    let data = claim.backing.begin(context, name, size_bytes, true, Some(&mut drop))?;
    let file = if !claim.backing.is_thick_lv() {
        File::options()
            .read(true)
            .write(true)
            .open(&data)
            .map_err(StorageError::io("opening", &data))?
    } else {
        // The LV is rounded up to whole extents.
        LoopDevice::over(&data, size_bytes)?.file
    };
    let (context, name, hint) = (context.clone(), name.to_owned(), hint.clone());
    Ok(Box::new(NewVolume { file, claim, context, name, data, size_bytes, hint }))
}

impl Staged for NewVolume {
    fn file(&self) -> &File {
        &self.file
    }

    fn commit(self: Box<Self>) -> Result<()> {
        let Self { file, mut claim, context, name, data, size_bytes, hint } = *self;
        let synced = file.sync_all();
        drop(file);
        synced.map_err(StorageError::io("writing", &data))?;
        claim.backing.finish(&data, size_bytes, Origin::First)?;
        let hint = Hint { data_bytes: claim.backing.allocated_bytes(), ..hint };
        let created = place::create(&context, &name, |minor| {
            let peer = place::second_node(&context, &name, size_bytes, &hint)?;
            let record =
                VolumeRecord::new(&claim.backing.id, minor, size_bytes, context.me(), peer);
            let thin = context.spec.is_thin();
            let first_bytes = hint.data_bytes.filter(|bytes| thin && *bytes > 0);
            Ok(VolumeRecord { vm: hint.vm.clone(), thin, first_bytes, ..record })
        });
        claim.settle(created).map(drop)
    }
}
