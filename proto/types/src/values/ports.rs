//! Port numbers that several crates must agree on.

use std::ops::RangeInclusive;

/// The TCP ports on which a node receives live migrations, with their disks: one port for each.
///
/// They lie within Linux's default ephemeral range, which firewalls between nodes of the first
/// release already allow.
pub const MIGRATION_PORTS: RangeInclusive<u16> = 60000..=60255;
