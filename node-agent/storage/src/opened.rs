//! An image that the agent reads itself.

use std::fs::File;

use super::driver::OpenDisk;
use super::{Pools, StorageError};

/// An image that is open for reading. A volume stays attached while this exists.
#[derive(Debug)]
pub struct OpenImage(OpenDisk);

impl OpenImage {
    pub fn file(&self) -> &File {
        &self.0.file
    }

    pub fn size_bytes(&self) -> u64 {
        self.0.size_bytes
    }
}

impl Pools {
    /// Opens `pool/name` without locking it. A volume is attached for the pools' user.
    pub fn open_image(&self, image: &str) -> Result<OpenImage, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.open_disk(name).map(OpenImage)
    }
}
