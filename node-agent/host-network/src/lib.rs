//! A host's network as a document: bridges, bonds, VLANs and addresses, for systemd-networkd.
//!
//! ```text
//!  Document ──► render ──► the files that a host boots with
//!  Document + Host ──► Change ──► files for `trial.sh`, which applies them and keeps or undoes them
//! ```
//!
//! Architecture invariant: no I/O and no clock. The caller reads the [`Host`] and runs the script.

#![forbid(unsafe_code)]

mod bridge;
mod change;
mod commands;
mod document;
mod host;
mod previous;
mod render;
#[cfg(test)]
mod tests;
mod validate;

use std::fmt;

pub use bridge::bridged;
pub use change::{Change, check_applied};
pub use document::{DOCUMENT, Document, Interface, Kind};
pub use host::{Host, Link, Resolver, SOURCES};
pub use render::permanent_files;

/// Why a document or a change is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub cause: String,
    pub remedy: String,
}

impl fmt::Display for Refusal {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}: {}", self.cause, self.remedy)
    }
}

impl std::error::Error for Refusal {}

fn refuse<T>(cause: impl Into<String>, remedy: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal { cause: cause.into(), remedy: remedy.into() })
}
