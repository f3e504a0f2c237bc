//! The public gRPC API. This crate also re-exports the two crates below it.
//!
//! | Crate | Contents | Direct users |
//! | --- | --- | --- |
//! | [`proto_types`] | IDs, documents, records and keys | the VMM, the HA planner and other pure code |
//! | [`proto_internal`] | [`Reason`], the internal protocols and their messages | the store, the VM process, storage |
//! | `proto` | the rest of [`v1`], [`methods`], [`ha`] | the agent, the web server, the CLI |
//!
//! Architecture invariant: no I/O and no clock. A new public RPC changes this crate only, so it
//! rebuilds neither the VMM nor the store.

pub mod ha;
pub mod methods;

pub use proto_internal::Reason;
use proto_internal::unary;
pub use proto_types::*;

/// Generated messages, clients and servers of the package `holdfast.v1`.
#[allow(clippy::all, clippy::pedantic)]
pub mod v1 {
    pub use proto_internal::v1::*;

    tonic::include_proto!("holdfast.v1");
}
