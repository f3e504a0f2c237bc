//! Offline repair of a stopped member's data directory.
//!
//! - `rebuild` replaces a damaged database with a copy from the other members.
//! - `recover` makes a new cluster from one survivor after permanent loss of quorum.

pub(crate) mod rebuild;
pub(crate) mod recover;
