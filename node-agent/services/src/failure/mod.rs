//! The error of an operation: a stable [`Reason`], the cause, and the remedy if one is known.
//!
//! Operations return a [`Failure`]. Only the API turns it into a gRPC status. `task/error.rs` has the
//! conversions from the errors of the other services, which import this module.

mod convert;
mod membership;
pub mod vm;

use std::fmt;

use proto::{Name, Reason};

/// Why an operation was refused or failed. `Display` gives the cause, then the remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    reason: Reason,
    cause: String,
    /// With the punctuation that joins it to the cause.
    remedy: Option<(&'static str, String)>,
}

impl Failure {
    /// A failure without a remedy. The cause names the object.
    #[must_use]
    pub fn new(reason: Reason, cause: impl fmt::Display) -> Self {
        Self { reason, cause: cause.to_string(), remedy: None }
    }

    /// Adds what to do. The message becomes `cause: remedy`.
    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        self.with_remedy_after(": ", remedy)
    }

    /// Adds what to do, joined to the cause by `separator`, such as `"; "`.
    #[must_use]
    pub fn with_remedy_after(self, separator: &'static str, remedy: impl Into<String>) -> Self {
        Self { remedy: Some((separator, remedy.into())), ..self }
    }

    /// The stable code.
    #[must_use]
    pub fn reason(&self) -> Reason {
        self.reason
    }

    /// The code for a request whose earlier step took effect. `NoQuorum` would deny that.
    #[must_use]
    pub fn reason_after_a_change(&self) -> Reason {
        if self.reason == Reason::NoQuorum { Reason::OutcomeUnknown } else { self.reason }
    }

    /// What went wrong. For a failure from a peer or a lower layer, its whole message.
    #[must_use]
    pub fn cause(&self) -> &str {
        &self.cause
    }

    /// What to do about it.
    #[must_use]
    pub fn remedy(&self) -> Option<&str> {
        self.remedy.as_ref().map(|(_, remedy)| remedy.as_str())
    }

    /// A bug, such as a panic in a worker thread.
    pub fn internal(error: impl fmt::Display) -> Self {
        Self::new(Reason::Internal, format!("internal error: {error}"))
    }

    /// Every attempt of a compare-and-swap on `subject` met a conflict.
    pub fn contended(subject: impl fmt::Display) -> Self {
        Self::new(Reason::Conflict, format!("{subject} keeps being changed concurrently"))
            .with_remedy("try again")
    }

    pub fn vm_not_found(vm: &Name) -> Self {
        Self::new(Reason::VmNotFound, format!("no VM `{vm}` in this cluster"))
            .with_remedy("see `clusterctl vm list`")
    }

    pub fn node_not_found(node: &str) -> Self {
        Self::new(Reason::NodeNotFound, format!("no node `{node}` in this cluster"))
            .with_remedy("see `clusterctl node list`")
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Some((separator, remedy)) => write!(f, "{}{separator}{remedy}", self.cause),
            None => f.write_str(&self.cause),
        }
    }
}

impl std::error::Error for Failure {}
