//! Unique IDs that tell which operation created an image.
//!
//! An operation records a name before it creates the image, and another image may take that name first.
//! So each image gets an ID before it gets its name, and an undo deletes only images with its own IDs.

use proto_types::{Name, parse_image};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{Pools, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// The hash of an operation's ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Creator(u64);

impl Creator {
    pub(crate) fn of(operation: &str) -> Self {
        let sum = digest(&SHA256, operation.as_bytes());
        Self(sum.as_ref().iter().take(8).fold(0, |hash, byte| (hash << 8) | u64::from(*byte)))
    }

    /// 32 hexadecimal digits: a random half, then the creator.
    pub(crate) fn new_id(creator: Option<Self>) -> String {
        let (high, low) = Uuid::new_v4().as_u64_pair();
        format!("{high:016x}{:016x}", creator.map_or(low, |creator| creator.0))
    }

    /// Whether `text` begins with one of this creator's IDs.
    pub(crate) fn owns(self, text: &str) -> bool {
        text.get(16..32).is_some_and(|half| u64::from_str_radix(half, 16) == Ok(self.0))
    }

    /// The tag of the temporary snapshot of a native clone.
    pub(crate) fn clone_tag(creator: Option<Self>) -> String {
        format!("clone-{}", Self::new_id(creator).split_off(16))
    }
}

/// `operation` is the argument of [`Pools::making`]. Every method can be repeated.
impl Pools {
    /// Deletes the operation's unfinished files in the pool of `image`, and the image if the operation
    /// created it. Returns whether it deleted the image. The caller checks that no VM uses it.
    pub fn discard(&self, image: &str, operation: &str) -> Result<bool> {
        let ((volumes, name), creator) = (self.locate(image)?, Creator::of(operation));
        // First, so that an executor that still runs has nothing left to publish.
        volumes.discard_scratch(creator)?;
        let deleted = volumes.discard(name, creator)?;
        volumes.discard_scratch(creator)?;
        Ok(deleted)
    }

    /// Deletes the operation's unfinished files in a pool.
    pub fn discard_scratch(&self, pool: &Name, operation: &str) -> Result<()> {
        self.open(pool)?.volumes.discard_scratch(Creator::of(operation))
    }

    /// Deletes the snapshot of `source` that the operation took for a native clone.
    pub fn discard_clone_snapshot(&self, source: &str, operation: &str) -> Result<()> {
        if self.block(&parse_image(source)?.0).is_none() {
            return Ok(());
        }
        self.delete_copy(source, &Creator::clone_tag(Some(Creator::of(operation))))
    }

    /// Text that differs for a later image of this name, and for a file that was written since.
    /// `None`: there is no such image.
    pub fn identity(&self, image: &str) -> Result<Option<String>> {
        let (volumes, name) = self.locate(image)?;
        volumes.identity(name)
    }

    /// Deletes an image if it still has this [identity](Self::identity). Returns whether it did.
    pub fn delete_identified(&self, image: &str, identity: &str) -> Result<bool> {
        let (volumes, name) = self.locate(image)?;
        if volumes.identity(name)?.as_deref() != Some(identity) {
            return Ok(false);
        }
        volumes.delete(name).map(|()| true)
    }
}
