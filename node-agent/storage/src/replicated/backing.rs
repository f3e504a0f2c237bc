//! One copy on this node's disk: the directory `.copies/<id>.<incarnation>` below the pool's path.
//!
//! | File | Content |
//! | --- | --- |
//! | `data` | The raw image, sparse. In a pool with `vg` it is the LV `holdfast-<id>.<incarnation>` instead, and a thin copy has the thin volume `<id>.<incarnation>`. |
//! | `meta` | DRBD's metadata |
//! | `copy.json` | The [`Label`] |

use std::fs::File;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use proto_internal::Reason;
use proto_types::Name;
use serde::{Deserialize, Serialize};

use super::metadata::{self, Origin};
use super::ranges::{self, Ranges};
use super::record::VolumeRecord;
use super::{Result, replace_file, to_json};
use crate::block::Context;
use crate::lvm::plain;
use crate::thin::ThinPool;
use crate::{PoolUsage, StorageError, space};

const COPIES: &str = ".copies";
/// A failed disk is not attached again while its file system has less room than this.
const LEAST_FREE_BYTES: u64 = 32 << 20;

/// Whose copy a directory holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Label {
    /// The id of the cluster that created or adopted the copy.
    pub(super) cluster: String,
    pub(super) pool: Name,
    pub(super) name: String,
    /// How much of the data is ready for use; 0 while the copy is being created.
    pub(super) size_bytes: u64,
    /// The volume's record may not be committed yet.
    pub(super) staged: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) thin: bool,
    /// The copy was made equal to the other and has never been attached, so it has missed no write
    /// while it is recorded as current.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) pristine: bool,
    /// The last attempt of a transfer that wrote to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) attempt: Option<u64>,
}

/// Where one copy is or would be. Making one does no I/O.
#[derive(Debug, Clone)]
pub(super) struct Backing {
    pub(super) id: String,
    pub(super) incarnation: u64,
    directory: PathBuf,
    vg: Option<String>,
    pub(super) thin_pool: Option<ThinPool>,
}

impl Backing {
    pub(super) fn new(context: &Context, id: &str, incarnation: u64) -> Self {
        let directory =
            Path::new(&context.spec.path).join(COPIES).join(format!("{id}.{incarnation}"));
        Self {
            id: id.to_owned(),
            incarnation,
            directory,
            vg: context.spec.vg.clone(),
            thin_pool: None,
        }
    }

    pub(super) fn of(context: &Context, record: &VolumeRecord, incarnation: u64) -> Self {
        Self::new(context, &record.id, incarnation).thin(context, record.thin)
    }

    pub(super) fn thin(self, context: &Context, thin: bool) -> Self {
        if thin { Self { vg: None, thin_pool: Some(ThinPool::of(context)), ..self } } else { self }
    }

    /// The name of the thin volume.
    pub(super) fn volume(&self) -> String {
        format!("{}.{}", self.id, self.incarnation)
    }

    /// The pool's copies on this node that have a readable label.
    pub(super) fn all(context: &Context) -> Vec<(Self, Label)> {
        let entries = std::fs::read_dir(Path::new(&context.spec.path).join(COPIES));
        let found = entries.into_iter().flatten().flatten().filter_map(|entry| {
            let name = entry.file_name();
            let (id, incarnation) = name.to_str()?.rsplit_once('.')?;
            let backing = Self::new(context, id, incarnation.parse().ok()?);
            let label = backing.label().ok().flatten()?;
            (label.pool == context.name).then_some((backing.thin(context, label.thin), label))
        });
        found.collect()
    }

    /// The complete copy of a volume with the highest incarnation.
    pub(super) fn newest(context: &Context, id: &str) -> Option<Self> {
        let all = Self::all(context).into_iter();
        let complete = all.filter(|(backing, label)| backing.id == id && label.size_bytes > 0);
        complete.map(|(backing, _)| backing).max_by_key(|backing| backing.incarnation)
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn is_file(&self) -> bool {
        self.vg.is_none() && self.thin_pool.is_none()
    }

    pub(super) fn is_thick_lv(&self) -> bool {
        self.vg.is_some()
    }

    pub(super) fn metadata(&self) -> PathBuf {
        self.directory.join("meta")
    }

    fn lv(&self) -> String {
        format!("holdfast-{}.{}", self.id, self.incarnation)
    }

    fn label_path(&self) -> PathBuf {
        self.directory.join("copy.json")
    }

    pub(super) fn label(&self) -> Result<Option<Label>> {
        let path = self.label_path();
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(StorageError::io("reading", &path))?,
        };
        let label = serde_json::from_slice(&bytes).map_err(std::io::Error::other);
        label.map(Some).map_err(StorageError::io("reading", &path))
    }

    pub(super) fn change_label(&self, change: impl FnOnce(&mut Label)) -> Result<()> {
        let before = self.label()?.ok_or_else(|| self.missing())?;
        let mut label = before.clone();
        change(&mut label);
        if label == before { Ok(()) } else { self.write_label(&label) }
    }

    fn write_label(&self, label: &Label) -> Result<()> {
        replace_file(&self.label_path(), &to_json(label)?, 0o600)
    }

    pub(super) fn missing(&self) -> StorageError {
        let lv = self.vg.as_ref().map(|vg| format!(" or the LV {vg}/{}", self.lv()));
        let message = format!(
            "the copy in {}{} is missing or incomplete: check that its disk is present and mounted",
            self.directory.display(),
            lv.unwrap_or_default()
        );
        StorageError::refused(Reason::StorageUnavailable, message)
    }

    /// The data's file or device; `None` unless the copy is complete.
    pub(super) fn data(&self) -> Result<Option<PathBuf>> {
        let exists = |path: &Path| path.try_exists().map_err(StorageError::io("reading", path));
        let size_bytes = self.label()?.map_or(0, |label| label.size_bytes);
        if size_bytes == 0 || !exists(&self.metadata())? {
            return Ok(None);
        }
        if let Some(pool) = &self.thin_pool {
            let name = self.volume();
            return match pool.active(&name) {
                None if pool.exists() && pool.has(&name)? => {
                    pool.device(&name, size_bytes).map(Some)
                }
                active => Ok(active),
            };
        }
        match &self.vg {
            Some(vg) => plain::device(vg, &self.lv()),
            None => {
                let path = self.directory.join("data");
                Ok(exists(&path)?.then_some(path))
            }
        }
    }

    /// The ranges of `data` that may hold anything but zeros; `None`: a thick LV cannot tell.
    pub(super) fn data_ranges(&self, data: &Path, size_bytes: u64) -> Result<Option<Ranges>> {
        let all = match &self.thin_pool {
            Some(pool) => pool.mapped(&self.volume())?,
            None if self.is_thick_lv() => return Ok(None),
            None => metadata::ranges_of(data, size_bytes)?,
        };
        Ok(Some(ranges::below(&all, size_bytes)))
    }

    /// Starts no program. `None`: the copy is not active, or cannot tell.
    pub(super) fn allocated_bytes(&self) -> Option<u64> {
        match &self.thin_pool {
            Some(pool) => pool.mapped_bytes(&self.volume()).ok(),
            None => Some(self.directory.join("data").metadata().ok()?.blocks() * 512),
        }
    }

    /// Gives the copy an empty directory with a label, in place of what is left of it.
    fn prepare(&self, context: &Context, name: &str, staged: bool) -> Result<()> {
        if self.directory.exists() {
            self.remove()?;
        }
        let create = || {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            crate::file_system::disable_copy_on_write(&self.directory)?;
            self.directory.ancestors().skip(1).take(2).try_for_each(|it| File::open(it)?.sync_all())
        };
        create().map_err(StorageError::io("creating", &self.directory))?;
        self.write_label(&Label {
            cluster: context.cluster.cluster_id().to_owned(),
            pool: context.name.clone(),
            name: name.to_owned(),
            size_bytes: 0,
            staged,
            thin: self.thin_pool.is_some(),
            pristine: false,
            attempt: None,
        })
    }

    /// Begins a thin copy that shares the blocks of the thin volume `from`, or is blank.
    pub(super) fn begin_thin(
        &self,
        context: &Context,
        name: &str,
        from: Option<&str>,
        staged: bool,
    ) -> Result<()> {
        let pool = ThinPool::of(context);
        pool.activate()?;
        self.prepare(context, name, staged)?;
        match from {
            Some(from) => pool.snapshot(from, &self.volume()),
            None => pool.create(&self.volume()),
        }
    }

    /// Begins a copy, and returns the data's path. It reads as zeros, except for a thick LV without
    /// `zeroed`, which reports the progress of that.
    pub(super) fn begin(
        &self,
        context: &Context,
        name: &str,
        size_bytes: u64,
        staged: bool,
        zeroed: Option<&mut dyn FnMut(u64)>,
    ) -> Result<PathBuf> {
        if let Some(pool) = &self.thin_pool {
            self.begin_thin(context, name, None, staged)?;
            return pool.device(&self.volume(), size_bytes);
        }
        self.prepare(context, name, staged)?;
        if let Some(vg) = &self.vg {
            // An LV whose directory was lost holds old data.
            if !staged {
                plain::remove(vg, &self.lv())?;
            }
            return plain::create(vg, &self.lv(), size_bytes, zeroed);
        }
        let path = self.directory.join("data");
        let created = File::create_new(&path).and_then(|file| resize(&file, size_bytes));
        created.map_err(StorageError::io("creating", &path))?;
        Ok(path)
    }

    /// Makes the copy complete. Its data must be durable.
    pub(super) fn finish(&self, data: &Path, size_bytes: u64, origin: Origin) -> Result<()> {
        let written = match origin {
            Origin::First => match self.data_ranges(data, size_bytes)? {
                Some(ranges) => ranges,
                None => metadata::ranges_of(data, size_bytes)?,
            },
            _ => Vec::new(),
        };
        metadata::create(&self.metadata(), &written, size_bytes, origin)?;
        let pristine = matches!(origin, Origin::Equal(_));
        self.change_label(|label| (label.size_bytes, label.pristine) = (size_bytes, pristine))
    }

    /// Makes the data that was written so far durable.
    pub(super) fn flush(&self) -> Result<()> {
        let data = self.data()?.ok_or_else(|| self.missing())?;
        let flushed = File::open(&data).and_then(|file| file.sync_all());
        flushed.map_err(StorageError::io("flushing", &data))
    }

    /// Appends zeros. DRBD exposes them only once it is told the new size.
    pub(super) fn extend(&self, size_bytes: u64) -> Result<()> {
        let present = self.label()?.ok_or_else(|| self.missing())?.size_bytes;
        if present >= size_bytes {
            return Ok(());
        }
        metadata::reserve(&self.metadata(), size_bytes)?;
        if let Some(pool) = &self.thin_pool {
            pool.device(&self.volume(), size_bytes)?;
        } else if let Some(vg) = &self.vg {
            plain::grow(vg, &self.lv(), present, size_bytes)?;
        } else {
            let path = self.directory.join("data");
            let file = File::options().write(true).open(&path);
            let grown = file.and_then(|file| resize(&file, size_bytes));
            grown.map_err(StorageError::io("growing", &path))?;
        }
        self.change_label(|label| label.size_bytes = size_bytes)
    }

    /// Idempotent. The label goes last, so that an interrupted removal is found again.
    pub(super) fn remove(&self) -> Result<()> {
        super::remove_file(&self.metadata())?;
        match (&self.thin_pool, &self.vg) {
            (Some(pool), _) if pool.exists() => pool.remove(&self.volume())?,
            (_, Some(vg)) => plain::remove(vg, &self.lv())?,
            (_, None) => super::remove_file(&self.directory.join("data"))?,
        }
        match std::fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(StorageError::io("removing", &self.directory)),
        }
    }
}

fn resize(file: &File, size_bytes: u64) -> std::io::Result<()> {
    file.set_len(size_bytes)?;
    file.sync_all()
}

/// This node's space for copies.
pub(super) fn usage(context: &Context) -> Result<PoolUsage> {
    let pool = ThinPool::of(context);
    match &context.spec.vg {
        _ if context.spec.is_thin() && pool.exists() => Ok(pool.status()?.usage()),
        Some(vg) => plain::space(vg),
        None => file_system_usage(context),
    }
}

pub(super) fn file_system_usage(context: &Context) -> Result<PoolUsage> {
    let path = Path::new(&context.spec.path);
    let stats = nix::sys::statvfs::statvfs(path).map_err(std::io::Error::from);
    let stats = stats.map_err(StorageError::io("measuring", path))?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.fragment_size());
    Ok(PoolUsage {
        capacity_bytes: bytes(stats.blocks()),
        free_bytes: bytes(stats.blocks_available()),
    })
}

/// What a new copy or a new disk must leave free, so that it pauses no guest.
pub(super) fn margin_bytes(capacity_bytes: u64) -> u64 {
    space::watermark_bytes(capacity_bytes) / 4 * 5
}

/// Prepares the thin pool for `bytes` that are not a guest's.
pub(super) fn make_room(context: &Context, bytes: u64) -> Result<()> {
    let pool = ThinPool::of(context);
    pool.activate()?;
    let usage = pool.status()?.usage();
    let free_bytes = usage.free_bytes.saturating_sub(margin_bytes(usage.capacity_bytes));
    if free_bytes >= bytes.max(1) {
        return pool.make_room(bytes);
    }
    let message = format!(
        "pool `{}` is too full on {}: {} MiB are needed, and {} MiB are free beyond what running \
         guests need; delete disks or snapshots, or add space",
        context.name,
        super::node_name(context, context.me()),
        bytes.max(1).div_ceil(1 << 20),
        free_bytes >> 20
    );
    Err(StorageError::refused(Reason::StorageFull, message))
}

/// Fails if a copy has no room to grow.
pub(super) fn check_not_full(context: &Context, backing: &Backing) -> Result<()> {
    if let Some(pool) = &backing.thin_pool {
        pool.activate()?;
        let status = pool.status()?;
        if !status.is_damaged
            && !status.is_exhausted
            && status.usage().free_bytes >= LEAST_FREE_BYTES
        {
            return Ok(());
        }
        let message =
            "the thin pool is full or has failed: free some space, and see the kernel log";
        return Err(StorageError::refused(Reason::StorageFull, message));
    }
    if context.spec.vg.is_some() || file_system_usage(context)?.free_bytes >= LEAST_FREE_BYTES {
        return Ok(());
    }
    let message = format!("the file system of {} is full: free some space", context.spec.path);
    Err(StorageError::refused(Reason::StorageFull, message))
}
