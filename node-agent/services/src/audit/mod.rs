//! The audit log: every call that changes something and every login, whether it succeeds or not.
//!
//! The node that a client is connected to records the call; forwarded calls are not recorded again.
//! An entry names its subject by fields that `subject.rs` lists, so no secret can get into it.

mod files;
mod layer;
mod log;
mod subject;

pub use files::RecordedWriter;
pub use layer::Recorder;
pub use log::{Log, newest};

/// The outcome of a call that succeeded.
pub(crate) const OK: &str = "ok";
