//! Storage pools and their images. The crate `storage` has the code; only these items are public API.

pub(crate) use ::storage::*;
pub use ::storage::{
    Arrival, Content, Copied, DiskCopy, DiskRestore, ImageInfo, ImageKind, ImageShared, ImageUse,
    Import, MemoryCopy, Pool, PoolUsage, Pools, StorageError, Transit, UnknownKind, check_sharing,
    image_uses,
};
