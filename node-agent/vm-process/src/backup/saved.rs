//! Takes the disks' backup versions across a clean stop, in two files of the VM's run directory.
//!
//! Invariant: versions are written only by a process that ran the guest and has flushed its disks for the last time, and
//! are used by at most one process, of the next generation.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proto_types::{Generation, VmId};
use serde::{Deserialize, Serialize};
use vmm_core::virtio::{Image, Versions};

use crate::control::Control;
use crate::launch::ProcessLaunch;

/// For all disks together, so that they fit into one value of the replicated store.
const MAX_BYTES: usize = 512 << 10;

/// The versions of a VM's disks while no process writes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedVersions {
    /// The VM.
    pub vm_id: VmId,
    /// The last generation that may have written the disks.
    pub generation: Generation,
    /// By their paths on this node.
    pub disks: Vec<(PathBuf, SavedDisk)>,
}

/// The versions of one disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedDisk {
    /// They are valid only while the image has this [`Image::stamp`].
    pub stamp: String,
    /// Base64.
    pub versions: String,
}

impl SavedDisk {
    /// `disks`: how many the VM has.
    ///
    /// # Errors
    /// The image's stamp cannot be read.
    pub fn new(image: &Image, versions: &Versions, disks: usize) -> io::Result<Self> {
        let versions = STANDARD.encode(versions.encode(MAX_BYTES / disks.max(1)));
        Ok(Self { stamp: image.stamp()?, versions })
    }

    /// `None`: the image has changed since they were saved.
    #[must_use]
    pub fn versions_of(&self, image: &Image) -> Option<Versions> {
        if image.stamp().ok()? != self.stamp {
            return None;
        }
        Versions::decode(&STANDARD.decode(&self.versions).ok()?, image.sectors() * 512)
    }
}

/// What the process has of the two files.
#[derive(Debug)]
pub(crate) struct VersionFiles {
    at_start: Mutex<Vec<(PathBuf, SavedDisk)>>,
    at_stop: Option<File>,
}

impl VersionFiles {
    /// Call it before the jail closes. A failure only costs a full read.
    pub(crate) fn open(process: &ProcessLaunch) -> Self {
        let (launch, path) = (&process.launch, process.folder.versions_at_start());
        let text = fs::read(&path).ok().filter(|_| fs::remove_file(&path).is_ok());
        let saved = text.and_then(|text| serde_json::from_slice::<SavedVersions>(&text).ok());
        let saved = saved.filter(|saved| {
            saved.vm_id == launch.vm_id
                && saved.generation.next() == launch.generation
                && !launch.goes_on()
        });
        Self {
            at_start: Mutex::new(saved.map(|saved| saved.disks).unwrap_or_default()),
            at_stop: File::create(process.folder.versions_at_stop()).ok(),
        }
    }
}

impl Control {
    /// Call it when the disks are locked, before the guest runs.
    pub(crate) fn load_versions(&self) {
        let at_start = self.version_files.at_start.lock();
        let disks = std::mem::take(&mut *at_start.unwrap_or_else(PoisonError::into_inner));
        for (path, saved) in disks {
            let images = self.machine.pci().images();
            if let Some(image) = images.iter().find(|image| image.path() == path.as_path())
                && let Some(versions) = saved.versions_of(image)
            {
                image.set_versions(&versions);
            } else {
                let path = path.display();
                tracing::info!(%path, "the disk changed while the VM was stopped; its next backup reads all of it");
            }
        }
    }

    /// Call it when the guest will never run again here, and the disks are flushed.
    pub(crate) fn save_versions(&self, generation: Generation) {
        let images = self.machine.pci().images();
        let disks = images.iter().filter(|image| !image.readonly()).filter_map(|image| {
            let saved = SavedDisk::new(image, &image.versions()?, images.len()).ok()?;
            Some((image.path().to_owned(), saved))
        });
        let saved = SavedVersions { vm_id: self.vm_id, generation, disks: disks.collect() };
        // With a closed gate, the stamps may be those of another node's writes.
        if let Some(file) = &self.version_files.at_stop
            && !saved.disks.is_empty()
            && self.gate.check().is_ok()
            && let Ok(text) = serde_json::to_vec(&saved)
            && let Err(error) = file.write_all_at(&text, 0)
        {
            tracing::warn!(%error, "cannot save the disks' versions; the next backup reads everything");
        }
    }
}
