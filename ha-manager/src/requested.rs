//! What people ask for a VM: that it runs, that it does not, or that HA leaves it alone for a while.
//!
//! One that HA leaves alone is started, moved and stopped by people only. What happens to it by itself it stays
//! as: off, if its process ends. Its node's lease binds it all the same, so that HA can look after it again at any
//! moment, wherever it is by then.

use proto_types::record::{Ignored, Phase, Placement, Requested};

use crate::owner::forget_failures;

/// Why HA is not had to leave a VM alone now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// HA has nothing to do with it.
    #[error("it is not highly available, so HA does not manage it")]
    NotHa,
    /// It is about to be another node's.
    #[error("it is being moved to another node: try again when the move is complete")]
    Moving,
    /// Its node is to start it again.
    #[error("it is frozen during a planned shutdown of its node: try again when the node is back")]
    Frozen,
}

/// Puts that a person wants the VM to run, or not to: HA sees to it, unless it leaves the VM alone.
pub fn ask(placement: &mut Placement, wanted: Requested) {
    if placement.requested != Requested::Ignored {
        placement.requested = wanted;
    }
}

/// Puts that HA leaves the VM alone from now on.
///
/// # Errors
/// [`Denied`]: nothing is changed.
pub fn leave_alone(placement: &mut Placement, asked: Ignored) -> Result<(), Denied> {
    if !placement.ha {
        return Err(Denied::NotHa);
    }
    match placement.phase {
        Phase::Migrating { .. } | Phase::Relocating { .. } => return Err(Denied::Moving),
        // By HA, to be started elsewhere: it would stay off.
        Phase::Stopping if placement.requested == Requested::Started => {
            return Err(Denied::Moving);
        }
        Phase::Frozen => return Err(Denied::Frozen),
        // It runs nowhere, and nobody looks for a place for it any more.
        Phase::Recovering | Phase::Unplaceable => {
            placement.phase = Phase::Stopped;
            forget_failures(placement);
        }
        Phase::Starting | Phase::Started | Phase::Stopping | Phase::Stopped | Phase::Error => {}
    }
    placement.requested = Requested::Ignored;
    placement.ignored.get_or_insert(asked);
    Ok(())
}

/// Puts that HA does not leave the VM alone any more: it keeps it as it is now, running or not.
pub fn look_after(placement: &mut Placement) {
    placement.ignored = None;
    if placement.requested != Requested::Ignored {
        return;
    }
    placement.requested = match placement.phase {
        Phase::Starting
        | Phase::Started
        | Phase::Migrating { .. }
        | Phase::Relocating { .. }
        | Phase::Recovering
        | Phase::Unplaceable
        | Phase::Frozen => Requested::Started,
        Phase::Stopping | Phase::Stopped | Phase::Error => Requested::Stopped,
    };
    forget_failures(placement);
}

/// Puts that the VM is not highly available (any more): nobody need be told to leave it alone, nor brings it back to
/// where it was.
pub fn end_ha(placement: &mut Placement) {
    placement.ha = false;
    placement.home = None;
    look_after(placement);
}

#[cfg(test)]
mod tests {
    use proto_types::NodeId;

    use super::*;

    fn placement(phase: Phase, ha: bool) -> Placement {
        serde_json::from_value(serde_json::json!({
            "vm_id": "00000000-0000-4000-8000-000000000007", "owner": 1, "generation": 1,
            "phase": phase, "requested": "started", "ha": ha, "cpus": 1, "memory_bytes": 64 << 20,
        }))
        .unwrap()
    }

    fn asked(by: &str) -> Ignored {
        Ignored { by: by.to_owned(), since_unix_ms: 7, ..Ignored::default() }
    }

    #[test]
    fn what_is_left_alone_is_started_and_stopped_by_people_only() {
        let mut vm = placement(Phase::Started, true);
        leave_alone(&mut vm, asked("ann")).unwrap();
        leave_alone(&mut vm, asked("bob")).unwrap();
        assert_eq!((vm.requested, &vm.ignored), (Requested::Ignored, &Some(asked("ann"))));
        for wanted in [Requested::Stopped, Requested::Started] {
            ask(&mut vm, wanted);
            assert_eq!(vm.requested, Requested::Ignored, "HA would look after it again");
        }
        look_after(&mut vm);
        assert_eq!((vm.requested, &vm.ignored), (Requested::Started, &None));
        ask(&mut vm, Requested::Stopped);
        look_after(&mut vm);
        assert_eq!(vm.requested, Requested::Stopped, "it was not left alone");
    }

    #[test]
    fn it_is_looked_after_again_as_it_is() {
        for (phase, then) in [
            (Phase::Started, Requested::Started),
            (Phase::Stopped, Requested::Stopped),
            // Nobody looks for a place for it meanwhile: a person may start it anywhere.
            (Phase::Recovering, Requested::Stopped),
            (Phase::Error, Requested::Stopped),
        ] {
            let mut vm = placement(phase, true);
            leave_alone(&mut vm, asked("ann")).unwrap();
            assert!(!matches!(vm.phase, Phase::Recovering | Phase::Unplaceable));
            look_after(&mut vm);
            assert_eq!(vm.requested, then, "{phase:?}");
        }
        let mut ends = placement(Phase::Stopping, true);
        ask(&mut ends, Requested::Stopped);
        leave_alone(&mut ends, asked("ann")).unwrap();
        look_after(&mut ends);
        assert_eq!(ends.requested, Requested::Stopped);
    }

    #[test]
    fn what_is_on_its_way_is_not_interrupted() {
        let target = NodeId(2);
        for (phase, ha, denied) in [
            (Phase::Started, false, Denied::NotHa),
            (Phase::Migrating { target }, true, Denied::Moving),
            (Phase::Relocating { target }, true, Denied::Moving),
            (Phase::Stopping, true, Denied::Moving),
            (Phase::Frozen, true, Denied::Frozen),
        ] {
            let mut vm = placement(phase, ha);
            let before = vm.clone();
            assert_eq!(leave_alone(&mut vm, asked("ann")), Err(denied));
            assert_eq!(vm, before);
        }
    }
}
