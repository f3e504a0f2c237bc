//! One copy on this node's disk: the directory `.copies/<id>.<incarnation>` below the pool's path.
//!
//! | File | Content |
//! | --- | --- |
//! | `data` | The raw image, sparse. In a pool with `vg` it is the LV `holdfast-<id>.<incarnation>` instead. |
//! | `meta` | DRBD's metadata |
//! | `copy.json` | The [`Label`] |

use std::fs::File;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use proto::{Name, Reason};
use serde::{Deserialize, Serialize};

use super::metadata::{self, Origin};
use super::{Result, replace_file, to_json};
use crate::block::Context;
use crate::lvm::plain;
use crate::{PoolUsage, StorageError};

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
}

/// Where one copy is or would be. Making one does no I/O.
#[derive(Debug, Clone)]
pub(super) struct Backing {
    pub(super) id: String,
    pub(super) incarnation: u64,
    directory: PathBuf,
    vg: Option<String>,
}

impl Backing {
    pub(super) fn new(context: &Context, id: &str, incarnation: u64) -> Self {
        let directory =
            Path::new(&context.spec.path).join(COPIES).join(format!("{id}.{incarnation}"));
        Self { id: id.to_owned(), incarnation, directory, vg: context.spec.vg.clone() }
    }

    /// The pool's copies on this node that have a readable label.
    pub(super) fn all(context: &Context) -> Vec<(Self, Label)> {
        let entries = std::fs::read_dir(Path::new(&context.spec.path).join(COPIES));
        let found = entries.into_iter().flatten().flatten().filter_map(|entry| {
            let name = entry.file_name();
            let (id, incarnation) = name.to_str()?.rsplit_once('.')?;
            let backing = Self::new(context, id, incarnation.parse().ok()?);
            let label = backing.label().ok().flatten()?;
            (label.pool == context.name).then_some((backing, label))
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
        self.vg.is_none()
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
        if self.label()?.is_none_or(|label| label.size_bytes == 0) || !exists(&self.metadata())? {
            return Ok(None);
        }
        match &self.vg {
            Some(vg) => plain::device(vg, &self.lv()),
            None => {
                let path = self.directory.join("data");
                Ok(exists(&path)?.then_some(path))
            }
        }
    }

    /// Begins a copy that reads as zeros, in place of what is left of it. Returns the data's path.
    pub(super) fn begin(
        &self,
        context: &Context,
        name: &str,
        size_bytes: u64,
        staged: bool,
    ) -> Result<PathBuf> {
        if self.directory.exists() {
            self.remove()?;
        }
        let create = || {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            self.directory.ancestors().skip(1).take(2).try_for_each(|it| File::open(it)?.sync_all())
        };
        create().map_err(StorageError::io("creating", &self.directory))?;
        self.write_label(&Label {
            cluster: context.cluster.cluster_id().to_owned(),
            pool: context.name.clone(),
            name: name.to_owned(),
            size_bytes: 0,
            staged,
        })?;
        if let Some(vg) = &self.vg {
            // An LV whose directory was lost holds old data.
            if !staged {
                plain::remove(vg, &self.lv())?;
            }
            return plain::create(vg, &self.lv(), size_bytes);
        }
        let path = self.directory.join("data");
        let created = File::create_new(&path).and_then(|file| resize(&file, size_bytes));
        created.map_err(StorageError::io("creating", &path))?;
        Ok(path)
    }

    /// Makes the copy complete. Its data must be durable.
    pub(super) fn finish(&self, data: &Path, size_bytes: u64, origin: Origin) -> Result<()> {
        metadata::create(&self.metadata(), data, size_bytes, origin)?;
        self.change_label(|label| label.size_bytes = size_bytes)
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
        if let Some(vg) = &self.vg {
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
        match &self.vg {
            Some(vg) => plain::remove(vg, &self.lv())?,
            None => super::remove_file(&self.directory.join("data"))?,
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
    match &context.spec.vg {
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

/// Fails if a copy's files have no room to grow.
pub(super) fn check_not_full(context: &Context) -> Result<()> {
    if context.spec.vg.is_some() || file_system_usage(context)?.free_bytes >= LEAST_FREE_BYTES {
        return Ok(());
    }
    let message = format!("the file system of {} is full: free some space", context.spec.path);
    Err(StorageError::refused(Reason::StorageFull, message))
}
