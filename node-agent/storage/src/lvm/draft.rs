//! A logical volume that is being filled. Renaming it makes it a volume.

use std::fmt::Debug;
use std::fs::File;
use std::path::PathBuf;

use proto_types::NodeId;

use super::busy::Busy;
use super::{Result, mapper, naming};
use crate::StorageError;
use crate::block::Staged;

/// What a draft needs of its driver.
pub(crate) trait Drafts: Debug + Send + Sync + 'static {
    /// Renames an LV to that of `volume`, unless that exists.
    fn publish(&self, lv: &str, volume: &str) -> Result<()>;

    fn remove_lv(&self, lv: &str) -> Result<()>;
}

/// The name of a draft that this process works on. [`sweep`] leaves it alone.
pub(super) fn reserve_name(node: NodeId) -> (String, Busy) {
    let lv = naming::draft_name(node);
    let busy = Busy::wait(&lv);
    (lv, busy)
}

/// Removes the drafts among `lvs` that nobody works on. Returns whether there were any.
pub(super) fn sweep<'a>(
    driver: &impl Drafts,
    lvs: impl Iterator<Item = &'a str>,
    may_remove: impl Fn(NodeId) -> bool,
) -> bool {
    let drafts = lvs.filter(|lv| naming::draft_owner(lv).is_some_and(&may_remove));
    let mut found = false;
    for lv in drafts {
        if let Some(_busy) = Busy::if_free(lv) {
            discard(driver, lv);
            found = true;
        }
    }
    found
}

fn discard(driver: &impl Drafts, lv: &str) {
    if let Err(error) = mapper::unmap(lv).and_then(|()| driver.remove_lv(lv)) {
        tracing::warn!(
            lv,
            "an unfinished logical volume stays until the next disk is created: {error}"
        );
    }
}

/// An LV that is removed unless it is published.
#[derive(Debug)]
pub(crate) struct Draft<D: Drafts> {
    driver: D,
    lv: String,
    volume: String,
    published: bool,
    _busy: Busy,
}

impl<D: Drafts> Draft<D> {
    /// `lv` and `busy` are from [`reserve_name`].
    pub(crate) fn new(driver: D, lv: &str, busy: Busy, volume: &str) -> Self {
        let (lv, volume) = (lv.to_owned(), volume.to_owned());
        Self { driver, lv, volume, published: false, _busy: busy }
    }

    pub(crate) fn open(self, device: PathBuf) -> Result<Box<dyn Staged>> {
        let opened = File::options().read(true).write(true).open(&device);
        let file = opened.map_err(StorageError::io("opening", &device))?;
        Ok(Box::new(OpenDraft { file, device, draft: self }))
    }
}

impl<D: Drafts> Drop for Draft<D> {
    fn drop(&mut self) {
        if self.published {
            return;
        }
        // The driver blocks on the runtime, which panics on one of the runtime's own threads.
        let (driver, lv) = (&self.driver, self.lv.as_str());
        std::thread::scope(|scope| {
            drop(std::thread::Builder::new().spawn_scoped(scope, move || discard(driver, lv)));
        });
    }
}

#[derive(Debug)]
struct OpenDraft<D: Drafts> {
    // Declared first, so that it is closed before the device is removed.
    file: File,
    device: PathBuf,
    draft: Draft<D>,
}

impl<D: Drafts> Staged for OpenDraft<D> {
    fn file(&self) -> &File {
        &self.file
    }

    fn commit(self: Box<Self>) -> Result<()> {
        self.file.sync_all().map_err(StorageError::io("syncing", &self.device))?;
        let Self { file, mut draft, .. } = *self;
        drop(file);
        mapper::unmap(&draft.lv)?;
        draft.driver.publish(&draft.lv, &draft.volume)?;
        draft.published = true;
        Ok(())
    }
}

/// Turns LVM's refusal to replace an LV into [`StorageError::Exists`].
pub(super) fn taken(error: StorageError, image: String) -> StorageError {
    if error.to_string().contains("already exists in volume group") {
        StorageError::Exists(image)
    } else {
        error
    }
}
