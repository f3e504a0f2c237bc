//! The gRPC protocols of the store, the VM process and the storage drivers, the messages that they
//! share with the public API, and the reason codes of failures.
//!
//! `INTERNAL_FILES` in `proto/codegen/mod.rs` lists the .proto files.
//!
//! Architecture invariant: no public service. A change here rebuilds the store and the VM process.

mod reason;
#[doc(hidden)]
pub mod unary;

pub use reason::Reason;

/// Generated messages, clients and servers: the internal part of the package `holdfast.v1`.
#[allow(clippy::all, clippy::pedantic)]
pub mod v1 {
    tonic::include_proto!("holdfast.v1");
}

impl v1::MemberStatus {
    /// Whether the member is the leader or answers it.
    #[must_use]
    pub fn is_up(&self) -> bool {
        matches!(self.health.as_str(), "leader" | "well" | "behind")
    }
}
