//! Imports images: receives a file, unpacks and converts it, and publishes it in a pool.
//!
//! ```text
//! client or URL -> staged file -> decompress, extract -> convert to raw -> image
//! ```
//!
//! Every intermediate file is a [`Staged`] file, so a failed import leaves nothing behind. A file
//! name inside an image is never opened here: it is checked and then requested from [`Files`].
//! Functions that are not `async` block.

mod archive;
pub mod catalogue;
pub(crate) mod checksum;
mod compression;
mod confined;
mod convert;
mod curl;
pub mod download;
mod export;
mod file_systems;
mod format;
mod handles;
mod head;
mod input;
mod job;
mod members;
mod naming;
mod qcow2;
mod qemu_img;
mod remote;
mod response;
pub mod snippet_files;
pub mod snippets;
mod store;
pub mod url;
mod vmdk;

pub(crate) use compression::decompressed;
pub(crate) use export::to_vmdk;
pub(crate) use file_systems::{Packed, Unpacker, check_disk_size};
pub(crate) use handles::Destination;
pub use handles::Images;
pub use head::Head;
pub(crate) use input::{Files, io_failure, shown, source_failure};
pub use input::{Input, NoFiles};
pub(crate) use naming::image_name;
pub use remote::{Progress, Remote};
pub use store::{Replace, Wanted};

pub(crate) use crate::storage::Staged;
