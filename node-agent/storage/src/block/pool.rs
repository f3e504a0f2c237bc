//! An open block pool: its images, whether they are volumes or files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use proto_internal::Reason;
use proto_types::record::PoolRecord;
use proto_types::{Name, NodeId};

use super::attachments::Turn;
use super::files::Files;
use super::{BlockDriver, Context, Hint, Role, User, activation, catalog};
use crate::directory::LocalDir;
use crate::driver::{Sequel, StorageDriver, Volumes};
use crate::{Confirm, Creator, ImageInfo, ImageKind, Import, PoolUsage, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

#[derive(Debug, Clone)]
pub(crate) struct BlockPool {
    pub(super) context: Context,
    pub(super) driver: Arc<dyn BlockDriver>,
    pub(super) files: Files,
    /// Without a user, nothing is attached.
    pub(super) user: Option<User>,
    pub(super) hint: Hint,
}

impl BlockPool {
    pub(crate) fn open(context: &Context, user: Option<User>, hint: Hint) -> Result<Self> {
        let (driver, mut files) = (context.driver(), Files::open(context)?);
        files.directory.creator = hint.creator;
        Ok(Self { context: context.clone(), driver, files, user, hint })
    }

    /// Claims the storage first, so that storage that is refused leaves no directory behind.
    pub(crate) fn initialise(context: &Context) -> Result<Self> {
        context.driver().initialise()?;
        Self::open(context, None, Hint::default())
    }

    /// May block forever.
    pub(crate) fn probe(context: &Context) -> Result<()> {
        ByRecord.probe(&context.record())?;
        context.driver().probe().inspect_err(|error| activation::note_failed_probe(context, error))
    }

    /// Refuses a name that could leave the directory, or be taken for a snapshot's.
    pub(super) fn check_name(&self, name: &str) -> Result<()> {
        self.files.directory.image_path(name).map(drop)
    }

    /// What stands for a volume that is not attached. Nothing exists there.
    pub(super) fn placeholder(&self, name: &str) -> PathBuf {
        self.files.path(".volumes").join(name)
    }

    pub(super) fn check_vacant(&self, name: &str) -> Result<()> {
        self.check_name(name)?;
        if self.files.info(name)?.is_some() || self.driver.volume(name)?.is_some() {
            return Err(StorageError::Exists(self.context.reference(name)));
        }
        Ok(())
    }

    /// Also deletes the volume of a snapshot.
    pub(super) fn delete_volume(&self, turn: &Turn<'_>, name: &str) -> Result<()> {
        turn.detach()?;
        self.driver.delete(name)?;
        self.remove_mark(name)
    }

    /// The path of an imported file: of a complete local copy, if a VM is to open it.
    pub(super) fn file(&self, name: &str) -> Result<PathBuf> {
        if self.user.is_some() {
            return self.files.local(name);
        }
        self.files.info(name)?.ok_or_else(|| self.files.missing(name))?;
        Ok(self.files.path(name))
    }

    pub(super) fn check_kind(&self, name: &str, kind: &str, used_as: ImageKind) -> Result<()> {
        match kind.parse::<ImageKind>() {
            Ok(kind) if kind != used_as => {
                let (image, reason) = (self.context.reference(name), kind.differs_from(used_as));
                Err(StorageError::WrongKind { image, used_as, reason })
            }
            _ => Ok(()),
        }
    }
}

impl Volumes for BlockPool {
    fn existing(&self, name: &str) -> Result<PathBuf> {
        self.check_name(name)?;
        match &self.user {
            Some(user) if user.role == Role::Reader => self.readable(name, user),
            Some(_) => Ok(self.writable(name, None)?.device.clone()),
            None if self.driver.volume(name)?.is_some() => Ok(self.placeholder(name)),
            None => self.file(name),
        }
    }

    fn existing_as(&self, name: &str, used_as: ImageKind) -> Result<PathBuf> {
        self.check_name(name)?;
        let Some(info) = self.files.info(name)? else {
            self.driver.volume(name)?.ok_or_else(|| self.files.missing(name))?;
            self.check_kind(name, ImageKind::Disk.word(), used_as)?;
            return if self.user.is_some() {
                self.existing(name)
            } else {
                Ok(self.placeholder(name))
            };
        };
        self.check_kind(name, &info.kind, used_as)?;
        match (&self.user, used_as) {
            (None, _) => Ok(self.files.path(name)),
            (Some(_), ImageKind::Disk) => self.existing(name),
            (Some(_), _) => self.files.local(name),
        }
    }

    fn digest(&self, name: &str) -> Option<String> {
        let info = self.files.info(name).ok()??;
        Some(info.sha256).filter(|digest| !digest.is_empty())
    }

    fn import(&self, name: &str, size_bytes: Option<u64>) -> Result<Import> {
        self.check_vacant(name)?;
        let imported = Imported { pool: self.clone(), name: name.to_owned() };
        Ok(self.files.directory.import(name, size_bytes)?.then(Box::new(imported)))
    }

    fn replace(
        &self,
        name: &str,
        staged: crate::Staged,
        kind: &str,
        sha256: String,
        confirm: Confirm<'_>,
    ) -> Result<ImageInfo> {
        self.check_name(name)?;
        let _turn = Turn::of_volume(&self.context, name)?;
        if self.driver.volume(name)?.is_some() {
            return Err(StorageError::Exists(self.context.reference(name)));
        }
        if !self.context.spec.kind.capabilities().shared {
            return self.files.directory.replace(name, staged, kind, sha256, confirm);
        }
        let new = catalog::replace(&self.context, name, staged, kind, sha256, confirm)?;
        Ok(ImageInfo::new(name, kind, new.size_bytes, &new.sha256).immutable())
    }

    fn stage(&self) -> Result<crate::Staged> {
        self.files.directory.stage()
    }

    fn images(&self, wanted: &dyn Fn(&str) -> bool) -> Result<Vec<ImageInfo>> {
        let files = self.files.images(wanted)?.into_iter();
        let mut images: BTreeMap<_, _> = files.map(|info| (info.name.clone(), info)).collect();
        for volume in self.driver.volumes()? {
            if wanted(&volume.name) && self.check_name(&volume.name).is_ok() {
                let kind = ImageKind::Disk.word();
                let info = ImageInfo::new(&volume.name, kind, volume.size_bytes, "");
                images.insert(volume.name, info);
            }
        }
        Ok(images.into_values().collect())
    }

    fn delete_confirmed(&self, name: &str, confirm: Confirm<'_>) -> Result<()> {
        self.check_name(name)?;
        let turn = Turn::of_volume(&self.context, name)?;
        let (file, volume) = (self.files.info(name)?, self.driver.volume(name)?);
        confirm()?;
        // The file first: it is older than the volume, and must never take its place again.
        match (file, &volume) {
            // An import that a crash interrupted before it was published.
            (None, None) if self.files.path(name).is_file() => self.files.unlink(name)?,
            (None, None) => return Err(self.files.missing(name)),
            (Some(_), _) => self.files.remove(name)?,
            (None, Some(_)) => {}
        }
        volume.map_or(Ok(()), |_| self.delete_volume(&turn, name))
    }

    fn discard(&self, name: &str, creator: Creator) -> Result<bool> {
        if self.check_name(name).is_err() {
            return Ok(false);
        }
        // The first activation also removes the unnamed volumes of an earlier agent.
        activation::activate(&self.context)?;
        if self.identity(name)?.is_some_and(|id| creator.owns(&id)) {
            return self.delete(name).map(|()| true);
        }
        // A file that no catalog lists.
        self.files.directory.discard(name, creator)
    }

    fn discard_scratch(&self, creator: Creator) -> Result<()> {
        self.files.directory.discard_scratch(creator)
    }

    fn identity(&self, name: &str) -> Result<Option<String>> {
        self.check_name(name)?;
        let Some(volume) = self.driver.volume(name)? else { return self.files.identity(name) };
        Ok(Some(self.driver.volume_id(name)?.unwrap_or_else(|| volume.size_bytes.to_string())))
    }

    fn usage(&self) -> Result<PoolUsage> {
        check_active(&self.context.name)?;
        // So that the first answer for a new pool already says whether this node can use it.
        if self.context.is_served_here()? {
            activation::activate(&self.context)?;
        }
        self.driver.usage()
    }
}

/// Publishes an upload.
#[derive(Debug)]
struct Imported {
    pool: BlockPool,
    name: String,
}

impl Sequel for Imported {
    fn commit(self: Box<Self>) -> Result<()> {
        let Self { pool, name } = *self;
        // A VM may have created a volume of this name during the upload.
        let vacant = pool.driver.volume(&name).and_then(|volume| match volume {
            Some(_) => Err(StorageError::Exists(pool.context.reference(&name))),
            None => Ok(()),
        });
        vacant.inspect_err(|_| drop(pool.files.unlink(&name)))?;
        pool.files.publish(&[name])
    }
}

fn check_active(pool: &Name) -> Result<()> {
    activation::failure(pool)
        .map_or(Ok(()), |why| Err(StorageError::unavailable(pool.clone(), why)))
}

/// What a [`PoolRecord`] alone tells of a block pool. It lacks the driver's settings, so only
/// `Pools::of` can open the pool.
#[derive(Debug)]
pub(crate) struct ByRecord;

impl StorageDriver for ByRecord {
    /// Each node creates the directory itself.
    fn check_exists(&self, _: &PoolRecord) -> Result<()> {
        Ok(())
    }

    fn initialise(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>> {
        self.open(record)
    }

    fn open(&self, record: &PoolRecord) -> Result<Arc<dyn Volumes>> {
        let (pool, kind) = (&record.name, record.kind.word());
        let message = format!("pool `{pool}` is of kind `{kind}`, which this operation cannot use");
        Err(StorageError::refused(Reason::UnsupportedByPool, message))
    }

    fn probe(&self, record: &PoolRecord) -> Result<()> {
        LocalDir.probe(record)?;
        check_active(&record.name)
    }

    fn volume_at<'a>(&self, record: &PoolRecord, path: &'a str) -> Option<&'a str> {
        LocalDir.volume_at(record, path)
    }

    /// The index narrows this for a replicated volume, by its record.
    fn eligible_nodes(
        &self,
        record: &PoolRecord,
        _: &str,
        owner: NodeId,
    ) -> Option<BTreeSet<NodeId>> {
        (!record.kind.capabilities().shared).then(|| BTreeSet::from([owner]))
    }
}
