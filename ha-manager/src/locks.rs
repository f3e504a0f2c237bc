//! When a recovered VM may pass the disk locks that a fenced generation left on a storage server.
//!
//! The lease is the first guard against two writers and the locks are the second. They hold where the lease does not:
//! on a node that is paused with its clock, on one without a watchdog, and in the case below. So fencing alone is
//! no reason to pass a lock.
//!
//! ```text
//! fenced node  heartbeat ── 0.4 L ───── 0.8 L ──── L ──── 1.2 L ──── 1.44 L
//!                           last pet    reset             reset at
//!                                                         the latest
//! new owner                                        fenced ────────── lock passed
//! ```
//!
//! Linux pets a watchdog once more when the process that holds it dies. An agent that is killed just before the reset
//! therefore delays it by one timeout, to 1.2 L. The rest allows for clock rates that differ by 20 %.
//!
//! The fencing transaction records the proof in the placement, and the new owner counts the delay on its own clock from
//! the moment that it reads the record. No further transaction or leader is needed.

use proto_types::NodeId;
use proto_types::record::{EndProof, FencedWriter, Phase, Placement};

use crate::lease::Timing;
use crate::state::NodeView;

/// A placement keeps so many fenced generations. The locks of older ones are waited for.
pub const FENCED_WRITERS_MAX: usize = 16;

/// What fencing this node proves about its HA VMs.
#[must_use]
pub fn proof(node: &NodeView, confirmed_off: bool) -> EndProof {
    // Earlier releases did not check a watchdog's worst case, and publish no time.
    let has_watchdog = !node.record.watchdog.is_empty() && node.record.watchdog_reset_ms > 0;
    let is_reset = has_watchdog && !node.record.in_vm && !node.unarmed;
    match (confirmed_off, is_reset) {
        (true, _) => EndProof::Ended,
        (false, true) => EndProof::Watchdog,
        (false, false) => EndProof::Unproven,
    }
}

/// How long after reading a [`FencedWriter`] a node may pass its locks; `None`: never.
#[must_use]
pub fn pass_after_ms(timing: Timing, proof: EndProof) -> Option<u64> {
    let latest_reset_ms = timing.pet_limit_ms() + 2 * timing.watchdog_timeout_s() * 1000;
    match proof {
        EndProof::Unproven => None,
        EndProof::Watchdog => {
            Some((latest_reset_ms * 6).div_ceil(5).saturating_sub(timing.lease_ms()))
        }
        EndProof::Ended => Some(0),
    }
}

/// Records that the placement's present generation is fenced. To be called before the generation is raised.
pub(crate) fn note_fenced(placement: &mut Placement, proof: EndProof) {
    if matches!(placement.phase, Phase::Stopped | Phase::Error | Phase::Unplaceable) {
        return;
    }
    let (node, generation) = (placement.owner, placement.generation);
    placement.fenced_writers.push(FencedWriter { node, generation, proof });
    let excess = placement.fenced_writers.len().saturating_sub(FENCED_WRITERS_MAX);
    placement.fenced_writers.drain(..excess);
}

/// Whether the VM's locks from this node cannot be passed without a confirmation that the node is off.
pub(crate) fn needs_confirmation(placement: &Placement, node: NodeId) -> bool {
    let unproven = |it: &FencedWriter| it.node == node && it.proof == EndProof::Unproven;
    placement.fenced_writers.iter().any(unproven)
}

/// Records that this node is off: nothing that it ran before can write.
pub(crate) fn confirm_off(placement: &mut Placement, node: NodeId) {
    let of_node = placement.fenced_writers.iter_mut().filter(|writer| writer.node == node);
    of_node.for_each(|writer| writer.proof = EndProof::Ended);
}

/// Records that the watchdogs' delay has passed, so that later starts and migrations do not wait for it again.
pub fn delay_has_passed(placement: &mut Placement) {
    let waited = placement.fenced_writers.iter_mut().filter(|it| it.proof == EndProof::Watchdog);
    waited.for_each(|writer| writer.proof = EndProof::Ended);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_covers_two_watchdog_timeouts_on_a_slow_clock() {
        assert_eq!(pass_after_ms(Timing::default(), EndProof::Watchdog), Some(4_400));
        for lease_ms in (Timing::LEASE_MIN_MS..=Timing::LEASE_MAX_MS).step_by(700) {
            let timing = Timing::new(lease_ms).unwrap();
            let passed_ms = lease_ms + pass_after_ms(timing, EndProof::Watchdog).unwrap();
            let reset_ms = timing.pet_limit_ms() + 2_000 * timing.watchdog_timeout_s();
            assert!(passed_ms * 5 >= reset_ms * 6, "{lease_ms}");
        }
    }
}
