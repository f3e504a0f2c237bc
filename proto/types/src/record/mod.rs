//! The records that the system keeps in the replicated configuration, as JSON. Additive only: a
//! new field has a default, and a record that is changed in place keeps [`Unknown`] fields.

mod access;
mod firewall;
mod ha;
mod network;
mod node;
mod placement;
mod snapshot;
mod start;
mod storage;
mod store;
mod unknown;

pub use self::access::{AdministrationRecord, CertificateHolder, CertificateRecord, Revocation};
pub use self::firewall::FirewallTrial;
pub use self::ha::{
    Disarm, DisarmedRecord, FailuresRecord, FencedRecord, HaLeaderRecord, LeaseHolder, PowerRecord,
    UnarmedRecord,
};
pub use self::network::NetworkRecord;
pub use self::node::{Absence, AbsenceKind, CpuidRecord, NodeRecord, RemovalRecord, RemovalState};
pub use self::placement::{
    DisksFailed, Handover, Ignored, Phase, Placement, Requested, Resume, VmidRecord,
};
pub use self::snapshot::{SnapshotDisk, SnapshotMemory, SnapshotRecord};
pub use self::start::{EndProof, FencedWriter, WaitCause, Waiting};
pub use self::storage::{DiskClaim, PoolRecord};
pub use self::store::{
    AgeMark, AgeRecord, MemberVerification, VerificationOutcome, VerificationRecord,
};
pub use self::unknown::Unknown;
pub use crate::documents::PoolKind;
pub use crate::level::LevelRecord;
