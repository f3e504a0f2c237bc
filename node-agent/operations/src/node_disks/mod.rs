//! The physical disks of the nodes: lists them, and creates pools on empty ones.

mod create;
mod handles;
mod list;

pub use handles::NodeDisks;
