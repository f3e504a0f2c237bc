//! VMs whose placement says `started` although their process has ended.
//!
//! The owner needs a lease, a quorum and free disk space to correct the placement. Until it has
//! them, status shows such a VM as `recovering`. One that was shut down with its node shows as
//! `frozen`. No decision of HA depends on this.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use proto::record::{Phase, Placement};

use super::leader::Leader;

/// This node's ended generations by VM UUID, as in `NodeReport`. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct EndedVms(Arc<ArcSwap<BTreeMap<String, u64>>>);

impl EndedVms {
    pub(crate) fn set<'a>(&self, placements: impl Iterator<Item = &'a Placement>) {
        let ended = placements.map(|it| (it.vm_id.to_string(), it.generation.0));
        self.0.store(Arc::new(ended.collect()));
    }

    pub(crate) fn all(&self) -> BTreeMap<String, u64> {
        Arc::unwrap_or_clone(self.0.load_full())
    }

    /// The phase to show, by what this node has seen or, as the leader, has been told.
    pub fn shown_phase(&self, leader: &Leader, placement: &Placement) -> Phase {
        if placement.phase != Phase::Started {
            return placement.phase;
        }
        if went_down_with_node(placement) {
            return Phase::Frozen;
        }
        let id = placement.vm_id.to_string();
        let here = self.0.load().get(&id).copied();
        let ended = [here, leader.ended_generation(placement.owner, &id)];
        if ended.contains(&Some(placement.generation.0)) {
            Phase::Recovering
        } else {
            Phase::Started
        }
    }

    /// Why the shown phase differs from the placement's.
    pub fn explanation(&self, placement: &Placement, owner: &str) -> String {
        if went_down_with_node(placement) {
            return format!("it was shut down with {owner}, and waits for that node");
        }
        format!(
            "its process on {owner} has ended, and that node has not recorded it yet; if this \
             lasts, see `clusterctl cluster status`"
        )
    }
}

/// Such a guest stays `started`, so that the next boot starts it. Only the event that
/// `maintenance/guests.rs` writes tells that it is off.
fn went_down_with_node(placement: &Placement) -> bool {
    let last = placement.events.last().and_then(|event| event.split_once(' '));
    last.is_some_and(|(_time, event)| {
        let outcomes = ["was shut down, because ", "did not power off in time and was stopped, "];
        outcomes.iter().any(|it| event.starts_with(it)) && event.ends_with(" goes down")
    })
}
