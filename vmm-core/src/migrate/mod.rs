//! Live migration: moves a running VM to another process, which may be on another machine.
//!
//! ```text
//! source (migrate)                                target (receive)
//!   prepare        Hello ───────── control ──────────►  same layout? same migration?
//!                  ◄───────────────────────── Accept
//!                  Attach ─────── data 1..N ─────────►
//!   disks          Pages… RoundEnd ── data ──────────►  writes them to its disks, if any are to move
//!                  ◄───────────────────────── RoundAck
//!   precopy round  Pages… RoundEnd ── data ──────────►  writes them to its memory
//!                  ◄───────────────────────── RoundAck
//!     … converge::decide after every round …
//!   stop-and-copy  (paused) Pages… RoundEnd, State ──►  restores the state
//!                  ◄───────────────────────────── Ready
//!   commit         hooks.commit(): the caller decides, elsewhere
//!                  Committed | Abandoned ────────────►  (a hint, unless it is marked as a handover)
//!   clean up       ◄─────────────────────────── Running  (its loss is harmless)
//! ```
//! Post-copy, where the caller allows it and copying does not get ahead of the guest: memory that is dirty at the pause
//! is left out. The target fetches it, from before it restores the state until long after it runs the VM: see
//! `source/serve.rs`.
//!
//! Owns the wire format, the encryption, the copying and the decision when to stop. It never decides
//! who owns a VM: the source asks its caller to commit, the target hands its caller a VM that does not run.
//! Blocking threads and [`std::net::TcpStream`]; no async runtime.
//!
//! Architecture invariants
//! - Before [`SourceHooks::commit`] says [`Commit::Committed`], every failure leaves the VM running on the
//!   source with dirty tracking off. After it, the source never resumes.
//! - [`receive`] never runs a VM. The caller does, once it has read the commit or [`Ready::is_handed_over`].
//! - A VM that runs without all of its memory never sees a page as it was before, or as zero: whoever touches one that is
//!   missing waits until it has come.
//! - The decision when to stop ([`converge`]) is pure: no clock, no I/O.
//! - A hostile peer can make a migration fail, with a clear error, in bounded time and memory; no more.

mod arriving;
mod batch;
mod cancel;
mod compress;
pub mod converge;
mod dirty;
mod disks;
mod error;
mod missing;
mod pace;
mod pagemap;
mod round;
pub mod source;
mod stream;
pub mod target;
pub mod tls;
mod vm;
mod wire;

pub(crate) use arriving::Arriving;
pub use arriving::Fetching;
pub(crate) use batch::is_zero;
pub use cancel::CancelToken;
pub use dirty::{DirtyPages, PageRun};
pub use disks::MovedDisk;
pub use error::{SourceError, StreamError, TargetError};
pub use pagemap::Pagemap;
pub use source::{
    Commit, CommitWanted, Migrated, PauseSteps, Phase, Progress, SourceHooks, SourceOptions,
    migrate,
};
pub use stream::{Acceptor, Connector, Stream};
pub use target::{MissingMemory, Outcome, Ready, TargetOptions, receive};
pub use vm::{IncomingVm, MigrationVm, VmError};
pub use wire::{PROTOCOL_MAX, PROTOCOL_MIN};

pub use crate::memory::PAGE_SIZE;

/// Bytes of a page, as a size in memory.
const PAGE_BYTES: usize = 4096;
const _: () = assert!(PAGE_BYTES as u64 == PAGE_SIZE);

/// Which VM is moved, in which migration: both sides must name the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// This migration, chosen by the agents; at most 64 bytes.
    pub migration_id: String,
    /// The VM.
    pub vm_id: proto_types::VmId,
    /// The VM's name; at most 63 bytes.
    pub vm_name: String,
    /// The generation at which the source runs it.
    pub generation: proto_types::Generation,
}
