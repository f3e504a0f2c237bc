//! Prepares a writable disk for a boot: creates it once, and grows it to its document's `size`.
//!
//! The record beside an image tells that it existed and how large it was. Only deleting the image
//! through its pool removes the record.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use proto_types::{DiskFormat, DiskSpec};
use serde_json::Value;
use vmm_core::virtio::{Image, Qcow2Header, open_undelegated};

use super::{Directory, ImageInfo, open_file, read_file, write_new_file};
use crate::driver::Volumes;
use crate::{StorageError, claims};

/// In an image's record: the size of its disk, which for qcow2 is not that of the file.
const DISK_BYTES: &str = "disk_bytes";
const DRAFT_SUFFIX: &str = ".size-draft";

impl Directory {
    /// `had_bytes`: the size that the cluster knows the disk to have had.
    pub(super) fn writable_disk(
        &self,
        name: &str,
        disk: &DiskSpec,
        had_bytes: Option<u64>,
    ) -> Result<PathBuf, StorageError> {
        let recorded = self.recorded_size(name, disk.format)?;
        let had_bytes = had_bytes.max(recorded);
        match self.existing(name) {
            Err(StorageError::MissingImage { .. })
                if disk.size.is_some() && had_bytes.is_some() =>
            {
                return Err(claims::lost(&disk.image));
            }
            Err(StorageError::MissingImage { .. }) => drop(self.checked_disk(name, disk)?),
            found => drop(found?),
        }
        let path = self.checked_disk(name, &DiskSpec { size: None, ..disk.clone() })?;
        let reading = || StorageError::io("reading", &path);
        let Some(found_bytes) = disk_bytes(&path, disk.format).map_err(reading())? else {
            return Ok(path);
        };
        let size_bytes = disk.size.map_or(0, |size| size.0);
        if found_bytes < size_bytes {
            if had_bytes.is_some_and(|had| found_bytes < had) {
                let image = self.reference(name);
                return Err(StorageError::DiskLength { image, path, found_bytes, size_bytes });
            }
            grow(&path, disk.format, size_bytes).map_err(StorageError::io("growing", &path))?;
            tracing::info!(image = %disk.image, size_bytes, "disk grown to its document's size");
        }
        let size_bytes = size_bytes.max(found_bytes);
        if recorded != Some(size_bytes) {
            self.record_size(name, size_bytes);
        }
        Ok(path)
    }

    /// `None`: the image has no record. 0: the record does not have the size.
    fn recorded_size(&self, name: &str, format: DiskFormat) -> Result<Option<u64>, StorageError> {
        self.image_path(name)?;
        let path = ImageInfo::record_path(self.folder(), name);
        let record: Value = match read_file(&path) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(StorageError::io("reading", path)(error)),
        };
        // The copy that a migration fills is recorded with one byte more.
        let file_bytes = record["size_bytes"].as_u64().map(|bytes| bytes / 512 * 512);
        let raw_bytes = file_bytes.filter(|_| format == DiskFormat::Raw);
        Ok(Some(record[DISK_BYTES].as_u64().or(raw_bytes).unwrap_or(0)))
    }

    /// A failure is only logged: a full pool must not keep a VM from starting.
    pub(super) fn record_size(&self, name: &str, size_bytes: u64) {
        let info = ImageInfo::read(self.folder(), name).map(serde_json::to_value);
        let Some(Ok(Value::Object(mut record))) = info else { return };
        record.insert(DISK_BYTES.to_owned(), size_bytes.into());
        // Only the disk's writer gets here. With one name per disk, a retry removes what a crash left.
        let draft = self.folder().join(format!(".{name}{DRAFT_SUFFIX}"));
        let _ = fs::remove_file(&draft);
        let text = Value::Object(record).to_string();
        let write = || {
            write_new_file(&draft, text.as_bytes())?;
            open_file(&draft)?.sync_all()?;
            fs::rename(&draft, ImageInfo::record_path(self.folder(), name))
        };
        // An agent that starts just now may remove the draft.
        let written = write().or_else(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle => write(),
            _ => Err(error),
        });
        if let Err(error) = written {
            let _ = fs::remove_file(&draft);
            tracing::warn!(image = %self.reference(name), "cannot record the disk's size: {error}");
        }
    }
}

/// Removes the drafts of size records that a crash left. A process does so once per directory.
pub(super) fn remove_drafts(folder: &Path) {
    static DONE: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    if !DONE.lock().is_ok_and(|mut done| done.insert(folder.to_owned())) {
        return;
    }
    let is_draft = |name: &str| name.starts_with('.') && name.ends_with(DRAFT_SUFFIX);
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(is_draft) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// `None`: it is a block device, whose size is its operator's concern.
fn disk_bytes(path: &Path, format: DiskFormat) -> io::Result<Option<u64>> {
    let found = fs::metadata(path)?;
    match format {
        DiskFormat::Raw => Ok(found.is_file().then_some(found.len())),
        DiskFormat::Qcow2 => Ok(Some(Qcow2Header::read(&open_file(path)?)?.disk_bytes())),
    }
}

/// Takes the disk's lock, which also checks that a qcow2 image is complete.
fn grow(path: &Path, format: DiskFormat, size_bytes: u64) -> io::Result<()> {
    let image = Image::open(path, false).and_then(|image| image.with_format(format));
    let image = image.map_err(io::Error::other)?;
    image.lock().map_err(io::Error::other)?;
    let file = open_undelegated(File::options().read(true).write(true), path)?;
    match format {
        DiskFormat::Qcow2 => Qcow2Header::grow(&file, size_bytes)?,
        DiskFormat::Raw if file.metadata()?.len() < size_bytes => {
            file.set_len(size_bytes)?;
            file.sync_all()?;
        }
        DiskFormat::Raw => {}
    }
    image.unlock().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use proto_types::VmSpec;
    use proto_types::record::{PoolKind, PoolRecord};

    use super::*;
    use crate::{ImageKind, Pools};

    const MIB: u64 = 1 << 20;

    fn pools(folder: &Path) -> Pools {
        let path = folder.display().to_string();
        Pools::new(vec![PoolRecord { name: "p".parse().unwrap(), kind: PoolKind::LocalDir, path }])
    }

    fn disk(more: &str) -> DiskSpec {
        let text = format!("name = 'a'\nmemory = '64MiB'\n[[disks]]\nimage = 'p/disk'\n{more}");
        VmSpec::parse(&text).unwrap().disks[0].clone()
    }

    fn import(pools: &Pools, kind: ImageKind) {
        let mut import = pools.open(&"p".parse().unwrap()).unwrap().import("disk", None).unwrap();
        import.write(&[7; 4096]).unwrap();
        import.commit(Some(kind), "").unwrap();
    }

    #[test]
    fn a_repeated_resize_removes_a_half_written_record() {
        let folder = tempfile::tempdir().unwrap();
        let pools = pools(folder.path());
        import(&pools, ImageKind::Disk);
        let draft = folder.path().join(".disk.size-draft");
        fs::write(&draft, "{").unwrap();
        pools.grow_disk("p/disk", MIB).unwrap();
        assert!(!draft.exists());
        let record = fs::read(ImageInfo::record_path(folder.path(), "disk")).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&record).unwrap()[DISK_BYTES], MIB);
    }

    #[test]
    fn opening_a_pool_removes_half_written_records_and_nothing_else() {
        let folder = tempfile::tempdir().unwrap();
        let files = [".disk.size-draft", "disk.size-draft", ".disk.size-draft.json"];
        for name in files {
            fs::write(folder.path().join(name), "{").unwrap();
        }
        pools(folder.path()).open(&"p".parse().unwrap()).unwrap();
        assert_eq!(files.map(|name| folder.path().join(name).exists()), [false, true, true]);
    }

    #[test]
    fn a_raw_disk_grows_unless_it_was_cut_off() {
        let folder = tempfile::tempdir().unwrap();
        let pools = pools(folder.path());
        import(&pools, ImageKind::Disk);
        pools.boot_disk(&disk("size = '8MiB'\nreadonly = true")).unwrap_err();
        pools.boot_disk(&disk("size = '8MiB'")).unwrap();
        let path = pools.boot_disk(&disk("size = '16MiB'")).unwrap();
        let mut wanted = vec![0; 16 << 20];
        wanted[..4096].fill(7);
        assert!(fs::read(&path).unwrap() == wanted);
        assert!(path.metadata().unwrap().blocks() * 512 < MIB, "it is not sparse");

        pools.grow_disk("p/disk", 32 * MIB).unwrap();
        File::options().write(true).open(&path).unwrap().set_len(24 * MIB).unwrap();
        let refused = pools.boot_disk(&disk("size = '32MiB'")).unwrap_err();
        assert!(matches!(refused, StorageError::DiskLength { .. }), "{refused}");
        assert_eq!(path.metadata().unwrap().len(), 24 * MIB);
        // The operator accepts the loss.
        pools.boot_disk(&disk("size = '24MiB'")).unwrap();
        pools.boot_disk(&disk("size = '32MiB'")).unwrap();
        assert_eq!(path.metadata().unwrap().len(), 32 * MIB);
    }

    #[test]
    fn a_qcow2_disk_grows_beyond_its_first_table_entry() {
        let folder = tempfile::tempdir().unwrap();
        let pools = pools(folder.path());
        import(&pools, ImageKind::Qcow2);
        let path = pools.boot_disk(&disk("format = 'qcow2'\nsize = '300GiB'")).unwrap();
        let image = Image::open(&path, true).unwrap().with_format(DiskFormat::Qcow2).unwrap();
        image.lock().unwrap();
        assert_eq!(image.sectors() * 512, 300 << 30);
        for (offset, byte) in [(0, 7), (4096, 0), ((300 << 30) - 4096, 0)] {
            let mut read = [1; 4096];
            image.read_at(offset, &mut read).unwrap();
            assert_eq!(read, [byte; 4096], "at {offset}");
        }
    }

    #[test]
    fn a_disk_is_created_again_only_after_it_was_deleted_through_its_pool() {
        for text in ["size = '8MiB'", "format = 'qcow2'\nsize = '8MiB'"] {
            let folder = tempfile::tempdir().unwrap();
            let pools = pools(folder.path());
            pools.boot_disk(&disk(text)).unwrap();
            pools.open(&"p".parse().unwrap()).unwrap().delete("disk").unwrap();
            let path = pools.boot_disk(&disk(text)).unwrap();
            fs::remove_file(&path).unwrap();
            let refused = pools.boot_disk(&disk(text)).unwrap_err().to_string();
            assert!(refused.contains("existed before") && !path.exists(), "{refused}");
        }
    }
}
