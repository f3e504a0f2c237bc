//! Tells a start that has failed from one that only has to wait. A wait is retried for as long as it takes, and never
//! counts towards `error`.

use proto::record::{Placement, WaitCause};
use proto::{HaSpec, Name, keys};

use super::launch::LaunchError;
use crate::network::NetworkError;
use crate::storage::StorageError;
use crate::store::RecordError;
use crate::supervisor::{ResolveError, StartError};

/// Why a VM's process was not even started.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotLaunched {
    #[error(transparent)]
    Launch(#[from] LaunchError),
    #[error(
        "node {0} has no usable KVM: enable virtualization in its firmware and load kvm_intel or kvm_amd (see \
         `clusterctl node check`)"
    )]
    NoKvm(Name),
    /// `holder` says who holds the lock, and what ends the wait.
    #[error("disk `{image}` is locked by {holder}")]
    Locked { image: String, holder: String },
    #[error(
        "the lock of disk `{image}` cannot be checked: {source}. On NFS 3, check that rpc-statd runs on both sides"
    )]
    NoLocks { image: String, source: std::io::Error },
}

impl LaunchError {
    /// Whether a pool or volume is slow, busy or away, so that a later try may succeed.
    #[must_use]
    pub fn waits_for_storage(&self) -> bool {
        match self {
            Self::Hangs(_) => true,
            Self::Resolve(ResolveError::Storage(error)) => is_away(error),
            _ => false,
        }
    }
}

/// What such a start waits for.
pub(super) fn of_launch(error: &NotLaunched) -> Option<WaitCause> {
    match error {
        NotLaunched::NoKvm(_) => Some(WaitCause::Kvm),
        NotLaunched::Locked { .. } => Some(WaitCause::Lock),
        NotLaunched::NoLocks { .. } => Some(WaitCause::Storage),
        NotLaunched::Launch(error) if error.waits_for_storage() => Some(WaitCause::Storage),
        NotLaunched::Launch(LaunchError::Record(RecordError::Malformed { key, .. })) => {
            match key.as_str() {
                keys::STORAGE_DOCUMENT => Some(WaitCause::Storage),
                keys::NETWORKS_DOCUMENT => Some(WaitCause::Network),
                _ => None,
            }
        }
        NotLaunched::Launch(_) => None,
    }
}

fn is_away(error: &StorageError) -> bool {
    let away = [libc::ESTALE, libc::ETIMEDOUT, libc::EHOSTDOWN, libc::ENOTCONN, libc::ENODEV];
    let errno = match error {
        StorageError::Io { source, .. } => source.raw_os_error(),
        _ => None,
    };
    error.is_unavailable() || errno.is_some_and(|errno| away.contains(&errno))
}

/// What a start waits for whose process did not come up. `relocates`: HA would try it again, here or elsewhere.
pub(super) fn of_start(error: &StartError, relocates: bool) -> Option<WaitCause> {
    match error {
        _ if error.is_disk_in_use() => Some(WaitCause::Lock),
        // The leader does not know which interfaces a node has, so other nodes are tried first.
        StartError::Network { source: NetworkError::NoUplink(_), .. } if !relocates => {
            Some(WaitCause::Network)
        }
        _ => None,
    }
}

/// Whether HA has a restart or a relocation left for the VM after one more failure.
pub(super) fn has_tries_left(placement: &Placement, ha: &HaSpec) -> bool {
    let relocations = u32::try_from(placement.tried.len()).unwrap_or(u32::MAX);
    placement.start_failures < ha.max_restarts || relocations < ha.max_relocations
}
