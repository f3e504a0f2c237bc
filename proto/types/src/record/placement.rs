//! Placements: which node runs a VM, at which generation, and in which phase.

use serde::{Deserialize, Serialize};

use super::{FencedWriter, Unknown, WaitCause, Waiting};
use crate::{Generation, Name, NodeId, Revision, VmId};

/// Who runs a VM, at which generation, and what is being done with it.
///
/// Invariant: only a committed transaction that compares the record's revision changes it, and
/// each change of owner raises the generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The VM's id for life.
    pub vm_id: VmId,
    /// Its numeric ID. Invariant: a [`VmidRecord`] with this number names the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vmid: Option<u32>,
    /// The one node that may run it.
    pub owner: NodeId,
    /// Raised with each change of owner, and when the owner is fenced.
    pub generation: Generation,
    /// What is happening to it.
    pub phase: Phase,
    /// What was asked for.
    pub requested: Requested,
    /// Copied from the document, so that decisions need no document.
    pub ha: bool,
    /// vCPUs, for placement.
    pub cpus: u32,
    /// Guest memory in bytes, for placement.
    pub memory_bytes: u64,
    /// Starts that failed at this owner since it last ran or a person last asked for it. The owner
    /// counts; it puts the VM into [`Phase::Recovering`] with each, and the plan tries again, there
    /// or elsewhere, or gives up.
    #[serde(default)]
    pub start_failures: u32,
    /// Nodes that it left because it could not be started there, since it last ran for a while or a
    /// person last asked for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tried: Vec<NodeId>,
    /// The node that it left for that node's maintenance or shutdown, and returns to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<NodeId>,
    /// The operation that holds it (a backup, say): until that ends it is not moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<String>,
    /// After a failed start: not before this moment, in Unix milliseconds of the leader that wrote
    /// it. A courtesy between tries, never a matter of safety: a leader whose clock makes the wait
    /// longer than the back-off is writes it anew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_at_unix_ms: Option<u64>,
    /// Where it goes on from when it starts next, in place of booting: once, since its disks are others from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resume: Option<Resume>,
    /// The VM generation ID that a Q35 machine shows its guest. It is replaced whenever the disks
    /// are set back to an earlier state. Absent: derived from `vm_id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation_id: Option<uuid::Uuid>,
    /// It runs, and has not answered yet where its document says (`ha.ready`): VMs that are started after
    /// it wait.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unready: bool,
    /// Where its disks failed lately: it leaves that node for it, and no second one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disks_failed: Option<DisksFailed>,
    /// Who asked for it to be left alone, as long as it is ([`Requested::Ignored`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored: Option<Ignored>,
    /// Its start waits; see [`Placement::waits_for`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
    /// Its generations that were fenced while they may have held disk locks, the latest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fenced_writers: Vec<FencedWriter>,
    /// Its migration's source may give it away; see [`Placement::handed_to`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// Why it is in this phase, where that needs saying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// What happened to it, newest last, at most [`Placement::EVENTS_MAX`].
    #[serde(default)]
    pub events: Vec<String>,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl Placement {
    /// Of a VM that is new on `owner`: it runs nowhere and is not asked to, without HA, and without a size yet.
    #[must_use]
    pub fn new(vm_id: VmId, owner: NodeId) -> Self {
        Self {
            vm_id,
            vmid: None,
            owner,
            generation: Generation(1),
            phase: Phase::Stopped,
            requested: Requested::Stopped,
            ha: false,
            cpus: 0,
            memory_bytes: 0,
            start_failures: 0,
            tried: Vec::new(),
            home: None,
            lock: None,
            retry_at_unix_ms: None,
            resume: None,
            generation_id: None,
            unready: false,
            disks_failed: None,
            ignored: None,
            waiting: None,
            fenced_writers: Vec::new(),
            handover: None,
            message: None,
            events: Vec::new(),
            unknown: Unknown::default(),
        }
    }

    /// What its present start waits for, if it does.
    #[must_use]
    pub fn waits_for(&self) -> Option<WaitCause> {
        let waiting = self.waiting.filter(|waiting| waiting.generation == self.generation)?;
        (self.phase == Phase::Starting).then_some(waiting.cause)
    }

    /// The target of an open handover. That node may already run the VM, at the next generation.
    #[must_use]
    pub fn handed_to(&self) -> Option<NodeId> {
        let Phase::Migrating { target } = self.phase else { return None };
        self.handover.as_ref().filter(|it| it.generation == self.generation).map(|_| target)
    }

    /// In [`lock`](Self::lock), before the name of the snapshot that the disks are being replaced by.
    pub const RESTORE: &str = "restore of snapshot ";

    /// The snapshot that the disks are being replaced by. Where that was cut off they are neither: it stays
    /// so until one of the VM's snapshots is restored as a whole.
    #[must_use]
    pub fn restoring(&self) -> Option<&str> {
        self.lock.as_deref()?.strip_prefix(Self::RESTORE)
    }

    /// The [`message`](Self::message) of a VM from a backup, until a user starts it.
    pub const FROM_BACKUP: &str =
        "restored from a backup; start it only when no node of the old cluster can run it";

    /// How many events a record keeps.
    pub const EVENTS_MAX: usize = 20;

    /// Adds an event, dropping the oldest beyond the limit.
    pub fn note(&mut self, event: String) {
        self.events.push(event);
        let excess = self.events.len().saturating_sub(Self::EVENTS_MAX);
        self.events.drain(..excess);
    }
}

/// Allows the source of a migration to give the VM to the target with one message. Needs feature level 1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The source's generation.
    pub generation: Generation,
    /// Who asked for the migration, and why.
    pub by: String,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// Reserves a numeric ID for one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmidRecord {
    /// The VM's name.
    pub vm: Name,
}

/// The memory of a snapshot, whose disks a VM has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resume {
    /// The snapshot.
    pub snapshot: Name,
    /// The VM's document then. With another one it boots: its disks may have been somebody else's meanwhile.
    pub document_revision: Revision,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// The storage of a VM's disks gave errors or no answer on one node, and answers others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisksFailed {
    /// Where.
    pub node: NodeId,
    /// When that was noted, Unix milliseconds of the leader that did.
    pub at_unix_ms: u64,
}

/// Resource states (DESIGN's words; Proxmox and Pacemaker operators will know them).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "state")]
pub enum Phase {
    /// Not running, and not to be.
    Stopped,
    /// The owner is to start it, or is doing so.
    Starting,
    /// Running at its owner.
    Started,
    /// The owner is to stop it, or is doing so.
    Stopping,
    /// Live migration under way; the owner still runs it.
    Migrating {
        /// Where to.
        target: NodeId,
    },
    /// It cannot move while it runs: the owner stops it, gives it to the target, which starts it.
    Relocating {
        /// Where to.
        target: NodeId,
    },
    /// Its owner was fenced, or could not start it: it runs nowhere, and waits for a new owner or
    /// another try.
    Recovering,
    /// It cannot be run; see the message. An operator's `vm start` tries again.
    Error,
    /// No node can take it at present; tried again when something changes.
    Unplaceable,
    /// Its owner stops it, or has, for a planned shutdown, and starts it again when it is back.
    Frozen,
}

impl Phase {
    /// The word shown to people.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Starting => "starting",
            Self::Started => "started",
            Self::Stopping => "stopping",
            Self::Migrating { .. } => "migrating",
            Self::Relocating { .. } => "relocating",
            Self::Recovering => "recovering",
            Self::Error => "error",
            Self::Unplaceable => "unplaceable",
            Self::Frozen => "frozen",
        }
    }
}

/// What was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Requested {
    /// To run.
    Started,
    /// Not to run.
    Stopped,
    /// Whatever it does: HA leaves it alone, running or not, until a person asks for something else.
    Ignored,
}

impl Requested {
    /// The word shown to people.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Stopped => "stopped",
            Self::Ignored => "ignored",
        }
    }
}

/// HA leaves a VM alone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ignored {
    /// Who asked for it.
    pub by: String,
    /// Since when, by the clock of the node that was asked.
    pub since_unix_ms: u64,
    /// Fields of a newer release.
    #[serde(flatten)]
    pub unknown: Unknown,
}
