//! The data folder: its lock and the RocksDB databases in it.
//!
//! ```text
//! DATA/lock            held while an agent runs; holds its process id
//! DATA/log/            RocksDB: Raft's log, its vote, what this member knows of itself
//! DATA/db/             RocksDB: the state machine's tables, a column family each
//! DATA/snapshots/      snapshots that are being sent or received
//! DATA/reserve         allocated space that is released when the file system is full
//! ```
//!
//! Invariants: every write of Raft's goes through one write-ahead log, so what a crash leaves is a
//! prefix of the writes in their order (a vote never overtakes a log entry); nothing is reported
//! durable before an fsync of that log that began after the write. The state has no write-ahead log:
//! a crash leaves it as it last reached its files, all tables at one point, and never ahead of what
//! is durable of the log.

mod batch;
mod checkpoint;
mod db;
mod exit;
mod families;
mod folder;
mod format;
mod frozen;
mod reserve;
mod state;
mod unsynced;
mod view;

pub(crate) use checkpoint::Checkpoint;
pub(crate) use db::{Db, LOG, STATE};
pub(crate) use families::Cf;
pub(crate) use folder::{FolderLock, sync_dir};
pub(crate) use format::{refuse_newer, split_entry};
pub(crate) use frozen::Frozen;
pub use reserve::Reserve;
pub(crate) use view::{LogView, View};
