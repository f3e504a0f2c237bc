//! The gRPC API, generated from `proto/holdfast/v1/*.proto`.

pub mod methods;
mod reason;

pub use reason::Reason;

/// Generated messages, clients and servers of the package `holdfast.v1`.
#[allow(clippy::all, clippy::pedantic)]
pub mod v1 {
    tonic::include_proto!("holdfast.v1");
}
