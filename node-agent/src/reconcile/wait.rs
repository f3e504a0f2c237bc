//! Tells a start that has failed from one that only has to wait. A wait is retried for as long as it takes, and never
//! counts towards `error`.

use proto::HaSpec;
use proto::record::{Placement, WaitCause};

use super::launch::LaunchError;
use crate::network::NetworkError;
use crate::storage::StorageError;
use crate::supervisor::{ResolveError, StartError};

/// What a start waits for that found no launch description.
pub(super) fn of_launch(error: &LaunchError) -> Option<WaitCause> {
    match error {
        LaunchError::NoKvm(_) => Some(WaitCause::Kvm),
        LaunchError::Locked { .. } => Some(WaitCause::Lock),
        LaunchError::Hangs(_) | LaunchError::PoolLost(_) | LaunchError::NoLocks { .. } => {
            Some(WaitCause::Storage)
        }
        LaunchError::Resolve(ResolveError::Storage(error)) if is_away(error) => {
            Some(WaitCause::Storage)
        }
        _ => None,
    }
}

fn is_away(error: &StorageError) -> bool {
    match error {
        StorageError::Io { source, .. } => matches!(
            source.raw_os_error(),
            Some(libc::ESTALE | libc::ETIMEDOUT | libc::EHOSTDOWN | libc::ENOTCONN | libc::ENODEV)
        ),
        other => other.is_unavailable(),
    }
}

/// What a start waits for whose process did not come up. `relocates`: HA would try it again, here or elsewhere.
pub(super) fn of_start(error: &StartError, relocates: bool) -> Option<WaitCause> {
    match error {
        StartError::DiskInUse { .. } => Some(WaitCause::Lock),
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
