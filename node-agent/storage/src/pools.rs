//! All pools of the cluster: resolves `pool/name` references and calls the pool's driver.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::Cluster;
use proto_types::documents::StorageDocument;
use proto_types::record::PoolRecord;
use proto_types::{DiskFormat, DiskSpec, Name, NodeId, VmSpec, parse_image};
use vmm_core::virtio::{Image, Qcow2Header, open_undelegated};

use super::block::{BlockPool, Context, Hint, Role, User};
use super::claims::{Claim, Claims};
use super::driver::{Volumes, driver};
use super::local_pools::LocalPools;
use super::{
    Creator, DiskCopy, DiskRestore, ImageKind, MemoryCopy, Pool, StorageError, image_uses,
};

/// All pools of the cluster, as this node sees them.
#[derive(Debug, Clone, Default)]
pub struct Pools {
    records: Vec<PoolRecord>,
    blocks: Vec<Context>,
    /// For whom the volumes of block pools are attached.
    user: Option<User>,
    hint: Hint,
    /// Absent, as `local` is, in pools that were made from records alone.
    claims: Option<Claims>,
    local: Option<LocalPools>,
    /// The disks are for a guest, so their claims record that they exist.
    is_starting: bool,
}

impl Pools {
    /// The pools of these records. Only directory pools can be opened from a record.
    #[must_use]
    pub fn new(records: Vec<PoolRecord>) -> Self {
        Self { records, ..Self::default() }
    }

    /// The pools of a storage document. Must be called inside the agent's runtime.
    pub fn of(document: &StorageDocument, cluster: &Cluster) -> Self {
        let blocks = document.pools.iter().filter(|(_, spec)| spec.kind.capabilities().block);
        let blocks =
            blocks.map(|(name, spec)| Context::new(name.clone(), spec.clone(), cluster.clone()));
        Self {
            blocks: blocks.collect(),
            claims: Some(Claims::of(cluster)),
            local: Some(LocalPools::of(cluster.data_dir())),
            ..Self::new(document.records())
        }
    }

    #[cfg(test)]
    pub fn with_block(mut self, context: Context) -> Self {
        self.records.push(context.record());
        self.blocks.push(context);
        self
    }

    /// The same pools, whose methods attach volumes for `user` and return their devices. Without a
    /// user, the path of a volume is a placeholder that does not exist.
    pub fn for_user(&self, user: User) -> Self {
        let hint = Hint { vm: Some(user.vm.clone()), ..self.hint.clone() };
        Self { user: Some(user), hint, ..self.clone() }
    }

    /// The same pools, where [`Self::boot_disk`] records each disk in its claim. Not for an operation
    /// that compares the claims' revisions.
    pub fn starting(self) -> Self {
        Self { is_starting: true, ..self }
    }

    /// The same pools, for disks that the user only reads.
    pub fn reading(&self) -> Self {
        let user = self.user.clone().map(|user| User { role: Role::Reader, ..user });
        Self { user, ..self.clone() }
    }

    /// The same pools, where new volumes belong to `vm` rather than to the user.
    pub fn creating_for(mut self, vm: Name) -> Self {
        self.hint.vm = Some(vm);
        self
    }

    /// The same pools, where [`Self::discard`] recognizes new images as those of `operation`.
    pub fn making(&self, operation: &str) -> Self {
        let hint = Hint { creator: Some(Creator::of(operation)), ..self.hint.clone() };
        Self { hint, ..self.clone() }
    }

    pub fn creator(&self) -> Option<Creator> {
        self.hint.creator
    }

    /// The same pools, where new volumes are placed on these nodes.
    pub fn allowing(mut self, nodes: BTreeSet<NodeId>) -> Self {
        self.hint.allowed = nodes;
        self
    }

    /// The pool of this name, if it is a block pool.
    pub fn block(&self, name: &Name) -> Option<Context> {
        self.blocks.iter().find(|context| context.name == *name).cloned()
    }

    pub fn blocks(&self) -> impl Iterator<Item = Context> + '_ {
        self.blocks.iter().cloned()
    }

    /// As [`Pool::initialise`], for any kind of pool.
    pub fn initialise(&self, name: &Name) -> Result<Pool, StorageError> {
        let Some(context) = self.block(name) else { return Pool::initialise(self.record(name)?) };
        Ok(Pool { name: name.clone(), volumes: Arc::new(BlockPool::initialise(&context)?) })
    }

    /// As [`Pool::probe`], for any kind of pool.
    pub fn probe(&self, name: &Name) -> Result<(), StorageError> {
        match self.block(name) {
            Some(context) => BlockPool::probe(&context),
            None => Pool::probe(self.mounted(name)?),
        }
    }

    /// Cause and remedy, if a guest that writes to `pool/name` must be paused for lack of space.
    /// Touches no storage behind a network.
    pub fn shortage(&self, image: &str) -> Option<String> {
        let (pool, name) = parse_image(image).ok()?;
        if let Some(context) = self.block(&pool) {
            return crate::space::shortage(&context, name);
        }
        let record = self.record(&pool).ok().filter(|record| !record.kind.is_shared())?;
        let data_dir = self.claims.as_ref()?.cluster().data_dir();
        crate::space::directory_shortage(&pool, record.path.as_ref(), data_dir)
    }

    /// The size of a raw disk in bytes.
    pub fn disk_size(&self, image: &str) -> Result<u64, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.disk_size(name)
    }

    /// Extends a raw disk with zeros, durably. Never shrinks it.
    pub fn grow_disk(&self, image: &str, size_bytes: u64) -> Result<(), StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.grow_disk(name, size_bytes)
    }

    /// Creates a zeroed raw disk. Fails with [`StorageError::Exists`] if the name is taken.
    pub fn create_disk(&self, image: &str, size_bytes: u64) -> Result<PathBuf, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.create_disk(name, size_bytes)
    }

    pub fn records(&self) -> impl Iterator<Item = &PoolRecord> {
        self.records.iter()
    }

    fn record(&self, name: &Name) -> Result<&PoolRecord, StorageError> {
        let record = self.records.iter().find(|record| record.name == *name);
        record.ok_or_else(|| StorageError::UnknownPool(name.clone()))
    }

    /// The record of a directory pool, unless it is a local pool whose mount is missing.
    fn mounted(&self, name: &Name) -> Result<&PoolRecord, StorageError> {
        let record = self.record(name)?;
        self.local.as_ref().map_or(Ok(()), |local| local.check(record))?;
        Ok(record)
    }

    /// Opens the pool of a `pool/name` reference. Also returns the name.
    pub(crate) fn locate<'a>(
        &self,
        image: &'a str,
    ) -> Result<(Arc<dyn Volumes>, &'a str), StorageError> {
        let (pool, name) = parse_image(image)?;
        Ok((self.open(&pool)?.volumes, name))
    }

    /// Opens a pool's folder on this node.
    ///
    /// # Errors
    /// [`StorageError::UnknownPool`], or those of [`Pool::open`].
    pub fn open(&self, name: &Name) -> Result<Pool, StorageError> {
        let Some(context) = self.block(name) else {
            let record = self.mounted(name)?;
            let mut pool = Pool::open(record)?;
            if self.creator().is_some()
                && let Some(mut directory) = pool.volumes.directory().cloned()
            {
                directory.creator = self.creator();
                pool.volumes = Arc::new(directory);
            }
            if let Some(local) = &self.local {
                local.adopt(record);
            }
            return Ok(pool);
        };
        let pool = BlockPool::open(&context, self.user.clone(), self.hint.clone())?;
        Ok(Pool { name: name.clone(), volumes: Arc::new(pool) })
    }

    /// Whether every node sees the same content under this `pool/name`.
    ///
    /// # Errors
    /// [`StorageError::UnknownPool`] or a malformed reference.
    pub fn is_shared(&self, image: &str) -> Result<bool, StorageError> {
        let (pool, _) = parse_image(image)?;
        Ok(self.record(&pool)?.kind.capabilities().shared)
    }

    /// The nodes that reach all images of a VM that `owner` owns; `None`: every node. An image in an
    /// unknown pool keeps the VM on its owner. Does no I/O.
    pub fn eligible_nodes(&self, spec: &VmSpec, owner: NodeId) -> Option<BTreeSet<NodeId>> {
        let of_image = |image: &str| -> Result<Option<BTreeSet<NodeId>>, StorageError> {
            let (pool, name) = parse_image(image)?;
            let record = self.record(&pool)?;
            Ok(driver(record).eligible_nodes(record, name, owner))
        };
        image_uses(spec)
            .filter_map(|used| {
                of_image(&used.image).unwrap_or_else(|_| Some(BTreeSet::from([owner])))
            })
            .reduce(|all, next| &all & &next)
    }

    /// The path of an image that must be there, given as `pool/name`.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`] with the path it was looked for at, and those of `open`.
    pub fn existing(&self, image: &str) -> Result<PathBuf, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.existing(name)
    }

    /// As [`Pools::existing`], of an image that can be used as `kind`.
    ///
    /// # Errors
    /// [`StorageError::WrongKind`] with what it is, and those of `existing`.
    pub fn existing_as(&self, image: &str, kind: ImageKind) -> Result<PathBuf, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.existing_as(name, kind)
    }

    /// The path of a raw disk, made (sparse, zeroed, durable) if it is not there.
    ///
    /// # Errors
    /// As [`Pools::open`]; [`StorageError::Io`] if the file system refuses.
    pub fn ensure_disk(&self, image: &str, size_bytes: u64) -> Result<PathBuf, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.ensure_disk(name, size_bytes)
    }

    /// The path of a raw disk that must be there, as a whole.
    ///
    /// # Errors
    /// [`StorageError::DiskLength`], and those of [`Pools::existing`].
    pub fn existing_disk(&self, image: &str) -> Result<PathBuf, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.existing_disk(name)
    }

    /// The image of a disk that a VM is to boot with, made (sparse, zeroed, durable) if it has a size and
    /// never existed. A writable disk grows to its size, unless it is shorter than it once was.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`]; [`StorageError::DiskLength`] if it is there and cannot be whole;
    /// [`StorageError::WrongKind`] if it has another format; those of [`Pools::open`], or the system's.
    pub fn boot_disk(&self, disk: &DiskSpec) -> Result<PathBuf, StorageError> {
        let (volumes, name) = self.locate(&disk.image)?;
        if disk.readonly {
            return volumes.boot_disk(name, disk, None).map_err(read_only);
        }
        let Some(claims) = &self.claims else { return volumes.boot_disk(name, disk, None) };
        let claim = claims.get(&disk.image)?;
        let path = volumes.boot_disk(name, disk, claim.as_ref().and_then(Claim::had_bytes))?;
        if let Some(claim) = claim.filter(|_| self.is_starting) {
            claims.note(claim, disk.size.map_or(0, |size| size.0));
        }
        Ok(path)
    }

    /// Grows a disk to its `size` after a snapshot was restored. The caller holds the disk's lock.
    pub fn regrow(&self, disk: &DiskSpec) -> Result<(), StorageError> {
        let Some(size) = disk.size else { return Ok(()) };
        if disk.format == DiskFormat::Raw {
            return self.grow_disk(&disk.image, size.0);
        }
        let path = self.existing(&disk.image)?;
        let file = open_undelegated(std::fs::File::options().read(true).write(true), &path);
        file.and_then(|file| Qcow2Header::grow(&file, size.0))
            .map_err(StorageError::io("growing", path))
    }

    /// A disk that is to stand for the backing file of an import. It is not locked: the import may be long on its way.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`]; [`StorageError::WrongKind`] if it is no disk; [`StorageError::DiskLength`] if it cannot
    /// be whole; [`StorageError::Io`] of one that a VM writes to, or the system's.
    pub fn backing_disk(&self, image: &str) -> Result<Image, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.backing_disk(name)
    }

    /// The path of an image with UEFI variables, made as a copy of `template` if it is not there.
    ///
    /// # Errors
    /// [`StorageError::OtherVariables`] if it has another size, those of [`Pools::open`], or the system's.
    pub fn ensure_variables(&self, image: &str, template: &Path) -> Result<PathBuf, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.ensure_variables(name, template)
    }

    /// Begins to copy a disk.
    ///
    /// # Errors
    /// [`StorageError::NotAFile`] of a device, or the system's.
    pub fn begin_copy(&self, image: &str, tag: &str) -> Result<DiskCopy, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.begin_copy(name, tag)
    }

    /// Begins to copy a disk to a new image in a pool. `kind` is what its VM uses it as: what is on it is its guest's.
    ///
    /// # Errors
    /// [`StorageError::Exists`], [`StorageError::NotAFile`] of a device, or the system's.
    pub fn begin_clone(
        &self,
        image: &str,
        new: &str,
        kind: ImageKind,
    ) -> Result<DiskCopy, StorageError> {
        let ((from, name), (to, new)) = (parse_image(image)?, parse_image(new)?);
        let source = self.open(&from)?.volumes;
        if from == to
            && let Some(copy) = source.begin_native_clone(name, new)?
        {
            return Ok(copy);
        }
        let disk = source.open_disk(name)?;
        self.open(&to)?.volumes.begin_clone(disk, new, kind)
    }

    /// Gets ready to put a copy back on its disk, which no VM can run with from here on. Changes nothing yet.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`], [`StorageError::Io`] of a disk that is in use, or the system's.
    pub fn begin_restore(&self, image: &str, tag: &str) -> Result<DiskRestore, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.begin_restore(name, tag)
    }

    /// Deletes a snapshot's copy of a disk; one that is not there is deleted.
    ///
    /// # Errors
    /// The system's.
    pub fn delete_copy(&self, image: &str, tag: &str) -> Result<(), StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.delete_copy(name, tag)
    }

    /// Makes the files for a VM's memory, so many bytes at most, beside the copy of a disk.
    ///
    /// # Errors
    /// The system's, or that there is no room.
    pub fn begin_memory(
        &self,
        image: &str,
        tag: &str,
        bytes: u64,
    ) -> Result<MemoryCopy, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.begin_memory(name, tag, bytes)
    }

    /// The files of a snapshot's memory, for a VM that goes on from there.
    ///
    /// # Errors
    /// [`StorageError::MissingImage`], or the system's.
    pub fn memory_files(&self, image: &str, tag: &str) -> Result<Vec<PathBuf>, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.memory_files(name, tag)
    }

    /// Deletes them; those that are not there are deleted.
    ///
    /// # Errors
    /// The system's.
    pub fn delete_memory(&self, image: &str, tag: &str) -> Result<(), StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.delete_memory(name, tag)
    }
}

/// A read-only disk that is smaller than its `size` is not damaged: it cannot grow.
fn read_only(error: StorageError) -> StorageError {
    match error {
        StorageError::DiskLength { image, found_bytes, size_bytes, .. }
            if found_bytes < size_bytes && found_bytes.is_multiple_of(512) =>
        {
            let message = format!(
                "disk `{image}` has {found_bytes} bytes, and a read-only disk does not grow to the \
                 {size_bytes} bytes of its document: remove `size` or `readonly`"
            );
            StorageError::refused(proto_internal::Reason::ImageUnusable, message)
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use proto_types::record::PoolKind;

    use super::*;

    #[test]
    fn a_vm_is_eligible_for_the_nodes_that_reach_all_its_images() {
        let kinds = [PoolKind::LocalDir, PoolKind::SharedDir, PoolKind::Nfs];
        let record = |kind: PoolKind| PoolRecord {
            name: kind.word().parse().unwrap(),
            kind,
            path: format!("/pools/{}", kind.word()),
        };
        let pools = Pools::new(kinds.map(record).to_vec());
        let eligible = |kernel: &str, disk: &str| {
            let text = format!(
                "name = \"a\"\nmemory = \"64MiB\"\n[boot]\nkernel = \"{kernel}/kernel\"\n\
                 [[disks]]\nimage = \"{disk}/disk\"\n"
            );
            pools.eligible_nodes(VmSpec::parse(&text).unwrap().get(), NodeId(2))
        };
        assert_eq!(eligible("shared-dir", "nfs"), None);
        let owner = Some(BTreeSet::from([NodeId(2)]));
        for (kernel, disk) in [("local-dir", "nfs"), ("nfs", "local-dir"), ("nfs", "unknown")] {
            assert_eq!(eligible(kernel, disk), owner, "{kernel}, {disk}");
        }
    }
}
