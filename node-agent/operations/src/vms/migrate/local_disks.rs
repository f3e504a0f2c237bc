//! What a running VM has in local pools: the disks that move with it, and what becomes of them here then.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cluster::Consistency;
use proto::{DiskFormat, Level, Name, NodeId, Reason, VmSpec, parse_image};
use toml_edit::{DocumentMut, value};
use vmm_core::virtio::Qcow2Header;

use super::volumes::Volumes;
use crate::failure::Failure;
use crate::migration::{LocalFiles, MovedDisk};
use crate::reconcile::departed_disks;
use crate::storage::{Pools, Transit};
use crate::store::{Store, Versioned};
use crate::supervisor::{Launch, Supervisor};
use crate::task::TaskContext;

/// The most TiB of disks that a VM process of an earlier release may move: its bitmaps take 100 MiB for each, holes included.
const OLD_VMM_TIB_MAX: u64 = 1;

/// A disk that no other node reaches.
#[derive(Debug, Clone)]
struct LocalDisk {
    /// `pool/name`.
    image: String,
    identity: Identity,
    moved: MovedDisk,
}

/// Tells the image that the VM has open from a later one of its name.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Identity {
    Inode(u64),
    Volume(Option<String>),
}

/// What no other node reaches.
#[derive(Debug, Clone, Default)]
pub(super) struct LocalDisks {
    disks: Vec<LocalDisk>,
    boot: Vec<(String, String)>,
    /// The format that they are to have on the other node, and its name; `None`: each its own.
    format: Option<(DiskFormat, &'static str)>,
}

/// The formats of disks, as documents name them.
const FORMATS: [(DiskFormat, &str); 2] = [(DiskFormat::Raw, "raw"), (DiskFormat::Qcow2, "qcow2")];

impl LocalDisks {
    /// Those of a VM that runs here. `format`: the one that they are to have on the other node; empty: each its own.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION`: the VM does not run here, or one of them cannot move, or not so; `INVALID_ARGUMENT`.
    pub(super) async fn of(
        store: &Store,
        supervisor: &Supervisor,
        vm: &Name,
        format: &str,
    ) -> Result<Self, Failure> {
        let known = FORMATS.into_iter().find(|(_, name)| *name == format);
        if known.is_none() && !format.is_empty() {
            return Err(Failure::new(
                Reason::InvalidArgument,
                "the disk format must be `raw` or `qcow2`",
            ));
        }
        let launch = supervisor.launch_of(vm).await?;
        let process = supervisor.get(vm).ok_or_else(|| Failure::vm_not_found(vm))?;
        let pools = store.open_pools(Consistency::Stale).await?;
        let found = tokio::task::spawn_blocking(move || Self::find(&launch, &pools, process.pid));
        let found = found.await.map_err(|error| Failure::new(Reason::Internal, error))??;
        let bytes: u64 = found.disks.iter().map(|disk| disk.moved.size_bytes).sum();
        if bytes > OLD_VMM_TIB_MAX << 40
            && (store.cluster().level() < Level::TWO || supervisor.runs_old_vmm(vm))
        {
            let cause = format!(
                "VM `{vm}` cannot migrate live: its disks in local pools exceed \
                 {OLD_VMM_TIB_MAX} TiB, which needs feature level 2 and the current VMM"
            );
            let remedy = format!("upgrade all nodes, and run `clusterctl vm refresh {vm}`");
            return Err(Failure::new(Reason::NotMigratable, cause).with_remedy_after("; ", remedy));
        }
        found.volumes().check(store, vm).await?;
        let found = Self { format: known, ..found };
        found.document(store, vm).await?;
        Ok(found)
    }

    /// Whether a format is asked for, but no disk is copied.
    pub(super) fn ignores_format(&self) -> bool {
        self.format.is_some() && self.disks.is_empty()
    }

    /// The VM's document once they have moved, with the revision of the present one; `None`: it stays as it is.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION`: their format cannot be changed.
    pub(super) async fn document(
        &self,
        store: &Store,
        vm: &Name,
    ) -> Result<Option<Versioned<String>>, Failure> {
        let Some(format) = self.format else { return Ok(None) };
        let refuse = |why: String| Failure::new(Reason::NotMigratable, format!("VM `{vm}` {why}"));
        let present = store.document(vm, Consistency::Linearizable).await?;
        let present = present.ok_or_else(|| Failure::vm_not_found(vm))?;
        let images: Vec<&str> = self.disks.iter().map(|disk| disk.image.as_str()).collect();
        let Some(value) = with_format(&present.value, &images, format).map_err(refuse)? else {
            return Ok(None);
        };
        if !store.snapshots(vm).await?.is_empty() {
            let failure = refuse("has snapshots in the current disk format".to_owned());
            return Err(failure.with_remedy(format!(
                "delete them first (`clusterctl vm snapshot list {vm}`), or migrate it without --disk-format"
            )));
        }
        Ok(Some(Versioned { value, ..present }))
    }

    fn find(launch: &Launch, pools: &Pools, pid: u32) -> Result<Self, Failure> {
        let mut found = Vec::new();
        for (index, disk) in launch.images() {
            if pools.is_shared(&disk.image)? {
                continue;
            }
            let refuse = |why: &str| {
                let (vm, image) = (&launch.name, &disk.image);
                let cause = format!("disk `{image}` of VM `{vm}` cannot move: {why}");
                Failure::new(Reason::NotMigratable, cause)
            };
            let file = std::fs::metadata(&disk.path)?;
            if disk.readonly {
                let why = "it is read-only and in a local pool, where other VMs may use it too";
                return Err(refuse(why).with_remedy_after("; ", "import it into a shared pool"));
            }
            if parse_image(&disk.image).is_ok_and(|(pool, _)| pools.block(&pool).is_some()) {
                let size_bytes = pools.disk_size(&disk.image)?;
                let used_bytes = pools.volume_data_bytes(&disk.image, size_bytes)?;
                let identity = Identity::Volume(pools.identity(&disk.image)?);
                let moved = MovedDisk { index, size_bytes, used_bytes };
                found.push(LocalDisk { image: disk.image.clone(), identity, moved });
                continue;
            }
            if !file.is_file() {
                return Err(refuse("it is in a local pool and is not a regular file"));
            }
            if !has_open(pid, &disk.path)? {
                let why = "its file was replaced after the VM started";
                return Err(refuse(why).with_remedy_after("; ", "stop the VM first"));
            }
            let size_bytes = match launch.format(disk) {
                DiskFormat::Raw => file.len(),
                DiskFormat::Qcow2 => Qcow2Header::read(&File::open(&disk.path)?)?.disk_bytes(),
            };
            let used_bytes = file.blocks() * 512;
            let moved = MovedDisk { index, size_bytes, used_bytes };
            let identity = Identity::Inode(file.ino());
            found.push(LocalDisk { image: disk.image.clone(), identity, moved });
        }
        let files = &launch.spec.boot;
        let files = [&files.kernel, &files.initrd, &files.firmware].into_iter().flatten();
        let mut boot = Vec::new();
        for image in files.chain(launch.spec.discs()) {
            if !pools.is_shared(image)? {
                boot.extend(pools.digest(image)?.map(|digest| (image.clone(), digest)));
            }
        }
        Ok(Self { disks: found, boot, format: None })
    }

    /// Those in block pools.
    pub(super) fn volumes(&self) -> Volumes {
        let volumes = self.disks.iter().filter(|disk| matches!(disk.identity, Identity::Volume(_)));
        Volumes(volumes.map(|disk| (disk.image.clone(), disk.moved)).collect())
    }

    pub(super) fn files(&self) -> LocalFiles {
        let disks = self.disks.iter().map(|disk| disk.moved).collect();
        LocalFiles { disks, format: self.format.map(|(format, _)| format), boot: self.boot.clone() }
    }

    /// The records that the commit writes, so that this node deletes its copies after a crash too.
    pub(super) async fn departures(&self, store: &Store, target: NodeId) -> Vec<(String, Vec<u8>)> {
        let mut records = Vec::new();
        for disk in &self.disks {
            match departure(store, disk, target).await {
                Ok(record) => records.extend(record),
                Err(failure) => {
                    tracing::warn!(image = %disk.image, "a crash would leave it here: {failure}");
                }
            }
        }
        records
    }

    /// The VM is another node's now, with them. If it runs there for certain, what is here is worth nothing any more.
    pub(super) async fn leave(
        &self,
        store: &Store,
        task: &TaskContext,
        transit: Transit,
        runs_there: bool,
    ) {
        for disk in &self.disks {
            let image = &disk.image;
            let left = if runs_there {
                mark(store, disk.clone(), transit).await
            } else {
                Err(anyhow::anyhow!("the target has not confirmed that the VM is running"))
            };
            match left {
                Ok(()) => {
                    task.log(format!("disk {image} migrated; the source image will be deleted"))
                }
                Err(why) => task.log(format!(
                    "disk {image} migrated; the source image is kept for now: {why:#}"
                )),
            }
        }
    }
}

/// A VM's document in which the disks with these images have this format; `None`: they have it. The error is what is the
/// matter with the VM.
fn with_format(
    text: &str,
    images: &[&str],
    (format, name): (DiskFormat, &str),
) -> Result<Option<String>, String> {
    let broken =
        |error: &dyn std::fmt::Display| format!("has a document that cannot be read: {error}");
    let spec = VmSpec::parse(text).map_err(|error| broken(&error))?;
    let mut document: DocumentMut = text.parse().map_err(|error| broken(&error))?;
    let disks = spec.disks.iter().enumerate();
    let moved: Vec<_> = disks.filter(|(_, disk)| images.contains(&disk.image.as_str())).collect();
    if moved.is_empty() {
        return Err("has no disk in a local pool, and only copied disks can change format: migrate it without --disk-format"
            .to_owned());
    }
    for (index, _) in moved.iter().filter(|(_, disk)| disk.format != format) {
        document["disks"][*index]["format"] = value(name);
    }
    let is_changed = moved.iter().any(|(_, disk)| disk.format != format);
    Ok(is_changed.then(|| document.to_string()))
}

/// The guest is paused: a file no longer changes, and there is no time to ask a block driver.
async fn departure(
    store: &Store,
    disk: &LocalDisk,
    target: NodeId,
) -> Result<Option<(String, Vec<u8>)>, Failure> {
    let identity = match disk.identity.clone() {
        Identity::Volume(identity) => identity,
        Identity::Inode(inode) => {
            let (pools, image) = (store.open_pools(Consistency::Stale).await?, disk.image.clone());
            let identify = move || -> Result<Option<String>, Failure> {
                let is_same = std::fs::metadata(pools.existing(&image)?)?.ino() == inode;
                Ok(pools.identity(&image)?.filter(|_| is_same))
            };
            tokio::task::spawn_blocking(identify).await??
        }
    };
    let Some(identity) = identity else { return Ok(None) };
    departed_disks::record(store, &disk.image, identity, target).await
}

async fn mark(store: &Store, disk: LocalDisk, transit: Transit) -> anyhow::Result<()> {
    let pools = store.open_pools(Consistency::Stale).await?;
    let marked = tokio::task::spawn_blocking(move || {
        let now = match disk.identity {
            Identity::Inode(_) => {
                Identity::Inode(std::fs::metadata(pools.existing(&disk.image)?)?.ino())
            }
            Identity::Volume(_) => Identity::Volume(pools.identity(&disk.image)?),
        };
        anyhow::ensure!(now == disk.identity, "the image was replaced");
        Ok(pools.mark(&disk.image, Some(transit))?)
    });
    marked.await?
}

/// Whether the process has the file open that is at this path now.
fn has_open(pid: u32, path: &Path) -> std::io::Result<bool> {
    let wanted = std::fs::metadata(path)?;
    for open in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        // It may be closed by now, or be no file.
        let Ok(found) = std::fs::metadata(open?.path()) else { continue };
        if (found.dev(), found.ino()) == (wanted.dev(), wanted.ino()) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_disks_that_move_get_the_other_format() {
        let [raw, qcow2] = FORMATS;
        let head = "# the shop\nname = \"web\"\nmemory = \"64MiB\"\n";
        for disks in [
            "[[disks]]\nimage = \"shared/a\"\n[[disks]]\nimage = \"own/b\" # its data\n",
            "disks = [{ image = \"shared/a\" }, { image = \"own/b\", format = \"raw\" }] # its data\n",
        ] {
            let text = format!("{head}{disks}");
            let changed = with_format(&text, &["own/b"], qcow2).unwrap().unwrap();
            assert!(changed.starts_with(head) && changed.contains("# its data"), "{changed}");
            let spec = VmSpec::parse(&changed).unwrap();
            assert!(spec.disks.iter().map(|disk| disk.format).eq([raw.0, qcow2.0]), "{changed}");
            assert_eq!(with_format(&text, &["own/b"], raw), Ok(None));
            assert!(with_format(&text, &[], raw).unwrap_err().contains("no disk in a local pool"));
        }
    }

    #[test]
    fn a_file_that_took_the_place_of_an_open_one_is_another() {
        let folder = tempfile::tempdir().unwrap();
        let [disk, other] = ["disk", "other"].map(|name| folder.path().join(name));
        std::fs::write(&disk, "a").unwrap();
        std::fs::write(&other, "b").unwrap();
        let _open = std::fs::File::open(&disk).unwrap();
        assert!(has_open(std::process::id(), &disk).unwrap());
        std::fs::rename(&other, &disk).unwrap();
        assert!(!has_open(std::process::id(), &disk).unwrap());
    }
}
