//! Backups of VMs in restic repositories.
//!
//! One restic snapshot is one backup (`manifest`). The repository is the only record of which
//! backups exist (`catalog`). restic reads a VM's disks from a FUSE view (`view`), in which a
//! segment's modification time changes with its content, so that it skips unchanged segments.
//!
//! Invariant: an incomplete backup is never listed. `save` says how.

pub(crate) mod catalog;
pub(crate) mod coverage;
pub(crate) mod create;
mod dump;
mod handles;
pub(crate) mod interrupted;
pub(crate) mod jobs;
pub(crate) mod maintain;
pub(crate) mod manifest;
mod process;
pub(crate) mod repo;
pub(crate) mod repos;
pub(crate) mod restic;
pub(crate) mod restore;
mod retention;
mod save;
pub(crate) mod verify;
mod view;

pub(crate) use handles::Backups;
