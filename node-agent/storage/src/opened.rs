//! An image that the agent reads itself.

use std::fs::File;
use std::ops::Range;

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
    /// The ranges of a volume that may hold anything but zeros, ascending. Covers every write that
    /// completed before the call. `None`: it is no volume that is attached here, or its driver
    /// cannot tell.
    pub fn data_ranges(&self, image: &str) -> Result<Option<Vec<Range<u64>>>, StorageError> {
        let (pool, name) = proto::parse_image(image)?;
        let Some(driver) = self.block(&pool).map(|context| context.driver()) else {
            return Ok(None);
        };
        let attached = driver.attached()?.into_iter().find(|(attached, _)| attached == name);
        attached.map_or(Ok(None), |(_, device)| super::block::data_ranges(&*driver, name, &device))
    }

    /// Opens `pool/name` without locking it. A volume is attached for the pools' user.
    pub fn open_image(&self, image: &str) -> Result<OpenImage, StorageError> {
        let (volumes, name) = self.locate(image)?;
        volumes.open_disk(name).map(OpenImage)
    }
}
