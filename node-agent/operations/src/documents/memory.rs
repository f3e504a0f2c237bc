//! Whether VMs that run can have more memory.

use ha_manager::{GrowthDenied, admit_memory};
use proto::{Name, Reason, keys};

use super::Rejection;
use super::plan::Refit;
use crate::failure::vm::more_room;
use crate::ha::{Leader, Snapshot};

/// Whether their nodes have it, and the cluster's reserve lasts; what is to be said of that.
pub(super) fn grow(
    leader: &Leader,
    snapshot: Option<&Snapshot>,
    refits: &[Refit],
) -> Result<Vec<String>, Rejection> {
    let growing = refits.iter().filter(|refit| refit.grows());
    let vms: Vec<(&Name, u64)> =
        growing.map(|refit| (&refit.spec.name, refit.spec.memory.0)).collect();
    let (Some(snapshot), Some((first, _))) = (snapshot, vms.first()) else { return Ok(Vec::new()) };
    let (policy, observations) = (&snapshot.policy, leader.observations(snapshot));
    let short = admit_memory(&snapshot.state, &observations, policy, &vms).map_err(|denied| {
        let (code, remedy) = match denied {
            GrowthDenied::Full { .. } => (
                Reason::NoPlacement,
                format!(
                    "Stop or move another VM, or move this one: `clusterctl vm migrate {first}`"
                ),
            ),
            GrowthDenied::Reserve(_) => (Reason::HaReserve, more_room(policy)),
        };
        let reason = format!("cannot increase the memory of VM `{first}`: {denied}. {remedy}");
        Rejection::new(&keys::vm_document(first), code, reason)
    })?;
    Ok(short.into_iter().collect())
}
