//! Both ends of a live migration, as their agents see it. The VM processes do the copying.
//!
//! ```text
//!  source agent                                   target agent
//!  run_source ── Prepare ───────────────────────► prepare: starts a receiving VM process
//!     │ MigrateOut ─► source process ═══ TLS ═══► receiving process
//!     │ ◄─ commit_wanted (vCPUs paused)
//!     │ commit(): the transaction, until its outcome is known
//!     │ ResolveCommit ─► source process, and at the same time:
//!     └─ Finish ────────────────────────────────► reads the placement itself, then run
//! ```
//! With a handover record, the agents have no part in the pause:
//! ```text
//!     │ ◄─ handover_wanted (the guest runs)
//!     │ open(): the handover record; SetHandover ─► source process
//!     │               source process ═ pause, the rest, one message ═► receiving process runs the VM
//!     │ ◄─ commit_wanted (handed over)
//!     │ close(): the new owner, until that is written
//!     └─ Finish ────────────────────────────────► runs the VM if the message was lost
//! ```
//! Post-copy: the VM may run before all of its memory is there. The source process lives on until the target has
//! fetched that, whatever becomes of the agents meanwhile; it ends sooner if the placement says that the VM has ended.
//! Should it be lost itself, the VM's memory is, too.
//!
//! Decides nothing about ownership: `commit` is the caller's transaction, and the caller reads the
//! placement before it calls [`Incoming::run`].
//!
//! Invariants: a failure before the commit or the message leaves the VM running at the source and no process at
//! the target; after either, the source process never resumes, and the target runs the VM only at the
//! generation of the commit.

pub mod connections;
mod cpu;
mod incoming;
mod manifest;
pub mod pause;
mod source;

#[cfg(test)]
mod golden_tests;

use std::time::Duration;

use async_trait::async_trait;
use proto::v1::peer_client::PeerClient;
use proto::v1::{
    AbortMigrationRequest, FinishMigrationRequest, FinishMigrationResponse,
    PrepareMigrationRequest, PrepareMigrationResponse,
};
use proto::{DiskFormat, Generation, Name, NodeId};
use serde::{Deserialize, Serialize};
use tonic::Status;
use tonic::transport::Channel;
use vmm_core::cpuid::CpuidError;
use vmm_core::migrate::{PROTOCOL_MAX, PROTOCOL_MIN};

use crate::supervisor::{ResolveError, StartError, VmError};

pub use incoming::{Attached, Incoming, vm_of};
pub use manifest::Manifest;
pub use source::run_source_timed;
pub use source::{Moved, Rest, ask_target, run_source};

/// The versions of the stream between VM processes that this build speaks.
pub const PROTOCOL: std::ops::RangeInclusive<u32> = PROTOCOL_MIN as u32..=PROTOCOL_MAX as u32;

/// The target's agent, as the source's sees it.
#[async_trait]
pub trait TargetPeer: Send + Sync {
    /// [`Incoming::prepare`] over there.
    async fn prepare(
        &self,
        request: PrepareMigrationRequest,
    ) -> Result<PrepareMigrationResponse, Status>;
    /// [`Incoming::run`] over there, once its agent has read the commit.
    async fn finish(
        &self,
        request: FinishMigrationRequest,
    ) -> Result<FinishMigrationResponse, Status>;
    /// [`Incoming::abort`] over there.
    async fn abort(&self, request: AbortMigrationRequest) -> Result<(), Status>;
}

#[async_trait]
impl TargetPeer for PeerClient<Channel> {
    async fn prepare(
        &self,
        request: PrepareMigrationRequest,
    ) -> Result<PrepareMigrationResponse, Status> {
        Ok(self.clone().prepare_migration(request).await?.into_inner())
    }
    async fn finish(
        &self,
        request: FinishMigrationRequest,
    ) -> Result<FinishMigrationResponse, Status> {
        Ok(self.clone().finish_migration(request).await?.into_inner())
    }
    async fn abort(&self, request: AbortMigrationRequest) -> Result<(), Status> {
        self.clone().abort_migration(request).await.map(drop)
    }
}

/// The record under which the source's process gives the VM away with one message.
#[async_trait]
pub trait Handover: Send + Sync {
    /// Commits the record. After an error it may still be committed.
    async fn open(&self) -> Result<(), String>;
    /// After the message: makes the target the owner, however long that takes.
    async fn close(&self) -> CommitOutcome;
}

/// How a migration is to be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceOptions {
    /// Names this attempt; unique, at most 64 bytes.
    pub migration_id: String,
    /// This node.
    pub source_node: NodeId,
    /// Longest stop of the vCPUs that is aimed at; 0: the default.
    pub downtime_limit_ms: u32,
    /// 0: as fast as it goes.
    pub bandwidth_limit_mib_s: u32,
    /// Memory and disks are compressed where the connection is slower than that.
    pub compress: bool,
    /// How long memory may be copied while the VM runs; 0: as long as that helps.
    pub precopy_limit_ms: u64,
    /// The longest stop where more copying does not help, or takes too long; `None`: the default.
    pub forced_downtime_limit_ms: Option<u64>,
    /// The VM may run at the target before all of its memory is there, where nothing milder helps.
    pub post_copy: bool,
    /// By how many percent the guest may be slowed down; `None`: as far as it takes.
    pub throttle_limit_percent: Option<u8>,
    /// What the target does not reach.
    pub local: LocalFiles,
}

/// What a VM has in local pools of its node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalFiles {
    /// Disks that move with the VM.
    pub disks: Vec<MovedDisk>,
    /// The format that those of its document are to have over there; `None`: each its own. The target reads it in the VM's
    /// description.
    #[serde(skip)]
    pub format: Option<DiskFormat>,
    /// Files that it boots from, as `pool/name` with their SHA-256. The target must have them too: a reset reads them
    /// again.
    pub boot: Vec<(String, String)>,
}

/// A disk that moves with its VM, from one node's local pool to another's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedDisk {
    /// The number that the VM's process knows it by: in the document, from 0, or `VARIABLES_IMAGE`.
    pub index: u16,
    /// Its size, bytes.
    pub size_bytes: u64,
    /// What of it takes space, bytes.
    pub used_bytes: u64,
}

/// What became of the commit transaction. There is no "unknown": the callback asks until it knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommitOutcome {
    /// The target owns the VM, at this generation.
    Committed(Generation),
    /// Nothing changed: the VM is this node's, at the generation it had.
    Refused(String),
    /// It was not committed, and the VM is not this node's either any more.
    Gone(String),
}

/// Why a migration did not happen, or not to its end.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    /// The VM's process.
    #[error(transparent)]
    Vm(#[from] VmError),
    /// Not in a state to be moved.
    #[error("VM `{name}` is {state} and cannot be moved live: resume or start it first")]
    State {
        /// The VM.
        name: Name,
        /// What it does.
        state: &'static str,
    },
    /// The target said no.
    #[error("the target cannot take VM `{name}`: {}", status.message())]
    Target {
        /// The VM.
        name: Name,
        /// Its words.
        status: Status,
    },
    /// Before the commit; the VM runs on at the source.
    #[error("migration of VM `{name}` failed; the VM is still running on the source: {reason}")]
    Failed {
        /// The VM.
        name: Name,
        /// Why.
        reason: String,
    },
    /// Asked for; the VM runs on at the source.
    #[error("migration of VM `{0}` was cancelled; the VM is still running on the source")]
    Cancelled(Name),
    /// The placement changed meanwhile; the VM runs on at the source as far as it may.
    #[error(
        "migration of VM `{name}` was not committed; the VM is still running on the source: {reason}"
    )]
    Refused {
        /// The VM.
        name: Name,
        /// Why.
        reason: String,
    },
    /// The VM process ended during its migration, before the commit.
    #[error("VM `{name}` ended during its migration: {reason}")]
    Lost {
        /// The VM.
        name: Name,
        /// Why.
        reason: String,
    },
    /// Target side: it cannot fetch memory for a VM that runs.
    #[error(
        "this node cannot receive a post-copy migration: its agent may not use userfaultfd for \
         kernel faults ({0}); run the agent as root, or migrate without post-copy"
    )]
    NoPostCopy(std::io::Error),
    /// Target side: the request makes no sense.
    #[error("migration request refused: {0}")]
    Request(String),
    /// Target side: its processor is another.
    #[error(transparent)]
    Processor(#[from] CpuidError),
    /// Target side: its storage hangs.
    #[error("the VM's storage did not respond within {} s on the target: check that it is reachable and mounted", .0.as_secs())]
    StorageHangs(Duration),
    /// Target side: disks, networks.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// Target side: the receiving process.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Target side: there is no such incoming VM.
    #[error("no incoming migration `{migration_id}` of VM `{name}` on this node")]
    UnknownIncoming {
        /// The VM.
        name: Name,
        /// The attempt.
        migration_id: String,
    },
}

impl From<MigrationError> for Status {
    fn from(error: MigrationError) -> Self {
        let text = error.to_string();
        match error {
            MigrationError::Request(_) => Self::invalid_argument(text),
            MigrationError::UnknownIncoming { .. } => Self::not_found(text),
            MigrationError::Cancelled(_) => Self::cancelled(text),
            MigrationError::Vm(_)
            | MigrationError::State { .. }
            | MigrationError::Target { .. }
            | MigrationError::Failed { .. }
            | MigrationError::Refused { .. }
            | MigrationError::Lost { .. }
            | MigrationError::Processor(_)
            | MigrationError::StorageHangs(_)
            | MigrationError::NoPostCopy(_)
            | MigrationError::Resolve(_)
            | MigrationError::Start(_) => Self::failed_precondition(text),
        }
    }
}
