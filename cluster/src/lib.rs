//! The replicated configuration: one multi-version key-value store on every node, kept the same
//! by Raft, and the membership and identity of the nodes that keep it.
//!
//! ```text
//!   Cluster ── txn/get/range ─► consensus (openraft) ─► machine (pure) ─► RocksDB
//!      │                            │ gRPC, mTLS                            │
//!      ├── watch ◄──────────────────┼──────────── history by revision ◄─────┘
//!      └── identity (CA, tokens) ── tls (listener, connector)
//! ```
//!
//! Owns: the data folder (lock, keys, certificates, database, snapshots), the Raft instance, the
//! gRPC services `Raft`, `Enrolment`. Never: VMs, HA decisions, listening
//! sockets (the agent binds them and mounts the services).
//!
//! The modules are layers. Outside tests, each imports only from those listed after it.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`tree`] | the cluster file system (FUSE) |
//! | `recovery` | offline repair: rebuilding a replica, recovery from quorum loss |
//! | `open` | opening a data directory; creating, joining and restoring a cluster |
//! | `cluster` | [`Cluster`], the public handle |
//! | `service` | the gRPC services `Raft` and `Enrolment` |
//! | `membership` | join tokens; adding, renaming and removing nodes; the feature level; cluster status |
//! | `pki` | the CA, certificates and their renewal, secrets |
//! | `node` | a running member: reads, writes, watches, voters, backups, housekeeping |
//! | `consensus` | Raft: log, state machine adapter, network, wire messages |
//! | [`tls`] | listeners and connectors |
//! | `identity` | keys, certificates and tokens as values and files |
//! | `storage` | the data directory and its RocksDB databases |
//! | `machine` | the pure state machine |
//! | `config` | the settings of a member |
//! | [`host`] | the machine's network, disk and clock |
//! | `json`, `retry`, `error`, `types` | record encoding, [`retry_cas!`], errors and their gRPC codes, plain types |
//!
//! Invariants: `openraft` is named only in [`consensus`]; `machine` reads no clock, draws no random
//! number and does no I/O of its own; what was acknowledged is on the disks of a quorum.

mod cluster;
mod config;
mod consensus;
mod decode;
mod error;
pub mod host;
mod identity;
mod json;
mod machine;
mod membership;
mod node;
mod open;
mod pki;
mod recovery;
mod retry;
mod service;
mod storage;
pub mod tls;
pub mod tree;
mod types;

pub use cluster::Cluster;
pub use config::{CertificateLives, ClusterConfig, Limits, RaftTimings, Retention};
pub use consensus::{is_repeated_peer_warning, never_connected, says_removed};
pub use error::{
    Compacted, InitError, JoinError, MembershipError, NotLeader, OpenError, ReadAtError,
    StoreError, WatchError,
};
pub use membership::level::Joins;
pub use node::Outage;
pub use open::restore::{RestoreError, Restored};
pub use open::{Opened, Uninitialized, open};
pub use pki::login_cipher::LoginCipher;
pub use pki::secrets::{SECRET_MAX, SecretError};
pub use recovery::rebuild::{RebuildError, rebuild};
pub use recovery::recover::{Heard, RecoverError, Recovered, Survey, Survivor, finish_recovery};
pub use retry::CAS_ATTEMPTS;
pub use service::{EnrolmentService, RaftService};
pub use storage::Reserve;
pub use tree::writer::{FileChange, FileRefused, FileWriter};
pub use types::{
    Change, Confirmed, Consistency, History, KeyValue, Leadership, Member, RangeResult, Txn,
    TxnOutcome, WatchBatch, WatchEvent, Write,
};
