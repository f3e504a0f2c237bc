//! File formats that more than one crate reads or writes.

pub mod config_backup;
