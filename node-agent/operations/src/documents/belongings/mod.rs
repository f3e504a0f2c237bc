//! What belongs to a VM, and what each operation does with it.
//!
//! Keys and documents use names, and a name means the VM that has it now. So the transaction that
//! frees or takes a name also moves, removes or sets aside everything under that name.
//!
//! Each operation matches [`Belonging`] without a wildcard: a new entry does not compile until all
//! of them handle it.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

mod commit;
mod edits;
mod firmware_state;
mod grants;
mod history;
mod references;
mod rename;
mod revert;
mod snapshots;
#[cfg(test)]
mod tests;
mod transfer;

pub(super) use commit::follow;
pub(crate) use firmware_state::with_fresh_state;
pub use history::history;
pub use rename::rename;
pub use revert::revert;
pub(crate) use revert::{Past, Revert, left_alone};
pub(crate) use snapshots::Owner;
pub use snapshots::snapshots;
pub(crate) use transfer::{Origin, ensure_rules};
pub use transfer::{create, export, prepare};

/// Defines the enum together with the list of its variants, so that the list cannot miss one.
macro_rules! belongings {
    ($($(#[$doc:meta])* $variant:ident => $words:literal,)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        enum Belonging {
            $($(#[$doc])* $variant,)+
        }

        impl Belonging {
            const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// Its name in messages and in the manual.
            fn words(self) -> &'static str {
                match self {
                    $(Self::$variant => $words,)+
                }
            }
        }
    };
}

belongings! {
    /// The claims on them, their replication records and their backup versions.
    Disks => "disks",
    /// Images that are named after the VM by default.
    FirmwareState => "UEFI and TPM state",
    NumericId => "numeric ID",
    /// On overlay networks.
    Addresses => "IP addresses",
    /// Grants, firewall rules and backup jobs select by them.
    Tags => "tags",
    /// Those that name the VM.
    Grants => "grants",
    /// The jobs that name or exclude the VM.
    BackupJobs => "backup jobs",
    HaRules => "HA rules",
    /// `ha.after`.
    StartOrder => "start order",
    FirewallRules => "firewall rules",
    Forwards => "port forwards",
    Snapshots => "snapshots",
    /// Stored by UUID.
    PendingChanges => "pending changes",
    /// Labelled with the UUID.
    Backups => "backups",
    /// The events in the placement, and the document's earlier versions.
    History => "history",
    /// In the agents' memory, by UUID.
    Usage => "usage",
}
