//! How an operation changes a VM's placement: start, stop, migration, relocation and snapshot restore.
//!
//! ```text
//! stopped, error, recovering, unplaceable ── start ──► starting (generation + 1)
//! a process may exist ── begin_stop ──► stopping ── finish_stop ──► stopped
//!                                                ── abort_stop ───► started
//! no process exists ──── begin_stop ──► stopped
//! started ── begin_migration ──► migrating ── abort_migration ──► started
//!                                          ── owner::committed ─► started (generation + 1)
//! started ── begin_relocation ─► relocating ─ owner::handed_over ► starting (generation + 1)
//! stopped, error, unplaceable ── begin_restore ──► stopped (generation + 1, locked)
//! starting, started ── park ──► frozen; if HA ignores the VM: starting (generation + 1)
//! ```
//!
//! The other changes of phase are in [`crate::owner`] (a process started or ended), [`crate::edit`]
//! (the plan acts) and [`crate::requested`] (HA ignores a VM).
//!
//! The caller checks that the operation applies to the present phase, adds the event, and writes the
//! placement in a transaction that compares its revision.
//!
//! Architecture invariant: the agent and the simulator change a stored phase only through this crate.

use proto_types::NodeId;
use proto_types::record::{Phase, Placement, Requested, Resume};

use crate::owner::forget_failures;
use crate::requested::ask;

/// Why a VM's phase does not allow a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotStartable {
    /// It runs, or is being moved.
    #[error("the VM is already running")]
    Running,
    /// Its owner is starting it.
    #[error("the VM is already starting")]
    Starting,
    /// Its owner is stopping it.
    #[error("the VM is stopping; start it when it has stopped")]
    Stopping,
    /// Its owner is down as planned.
    #[error("the VM is frozen; it starts when its node is back")]
    Frozen,
}

/// Who asked for a VM to move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MovedBy {
    /// The plan. The VM still returns to its [`Placement::home`].
    Ha,
    /// A user. The chosen node replaces [`Placement::home`], so HA does not move the VM back.
    User,
}

/// Checks that a VM in this phase can be started.
///
/// # Errors
/// [`NotStartable`] if a process of the VM may exist.
pub fn check_startable(phase: Phase) -> Result<(), NotStartable> {
    match phase {
        Phase::Stopped | Phase::Error | Phase::Unplaceable | Phase::Recovering => Ok(()),
        Phase::Started | Phase::Migrating { .. } | Phase::Relocating { .. } => {
            Err(NotStartable::Running)
        }
        Phase::Starting => Err(NotStartable::Starting),
        Phase::Stopping => Err(NotStartable::Stopping),
        Phase::Frozen => Err(NotStartable::Frozen),
    }
}

/// Whether the owner may have a process of a VM in this phase.
#[must_use]
pub fn may_have_process(phase: Phase) -> bool {
    check_startable(phase).is_err()
}

/// Starts a VM at a user's request on `to`, the node that [`crate::admit`] chose, and clears its
/// earlier failures. The phase must pass [`check_startable`].
pub fn start(placement: &mut Placement, to: NodeId) {
    placement.owner = to;
    placement.generation = placement.generation.next();
    placement.phase = Phase::Starting;
    ask(placement, Requested::Started);
    forget_failures(placement);
    placement.home = None;
    placement.disks_failed = None;
    placement.message = None;
}

/// Records a user's request to stop a VM. A VM without a process is stopped at once.
pub fn begin_stop(placement: &mut Placement) {
    ask(placement, Requested::Stopped);
    placement.phase =
        if may_have_process(placement.phase) { Phase::Stopping } else { Phase::Stopped };
}

/// Records that the process of a stopping VM has ended at a user's request.
///
/// Unlike [`crate::owner::stopped`], this never hands the VM to HA for recovery.
pub fn finish_stop(placement: &mut Placement) {
    placement.phase = Phase::Stopped;
    placement.message = None;
}

/// Records that a stop failed or was cancelled, and that the VM keeps running.
pub fn abort_stop(placement: &mut Placement) {
    placement.phase = Phase::Started;
    ask(placement, Requested::Started);
}

/// Prepares the return of a VM that was shut down with the whole cluster. It must have no process.
///
/// Returns false if the placement needs no change: a VM without HA restarts as after a power cut.
pub fn park(placement: &mut Placement) -> bool {
    match (placement.phase, placement.requested) {
        (Phase::Starting | Phase::Started, Requested::Started) if placement.ha => {
            placement.phase = Phase::Frozen;
        }
        // Its node would find it lost, and leave it stopped.
        (Phase::Started, Requested::Ignored) => start(placement, placement.owner),
        _ => return false,
    }
    true
}

/// Marks a started VM as migrating to `target`. The owner stays until [`crate::owner::committed`].
pub fn begin_migration(placement: &mut Placement, target: NodeId, by: MovedBy) {
    begin_move(placement, Phase::Migrating { target }, by);
}

/// Records that a migration ended before its commit, and that the VM keeps running on its owner. If a handover is
/// open, the source's process must have confirmed that it will never send the message.
pub fn abort_migration(placement: &mut Placement) {
    placement.handover = None;
    placement.phase = Phase::Started;
}

/// Asks the owner to stop a VM and give it to `target`; see [`crate::owner::handed_over`].
pub fn begin_relocation(placement: &mut Placement, target: NodeId, by: MovedBy) {
    begin_move(placement, Phase::Relocating { target }, by);
}

fn begin_move(placement: &mut Placement, phase: Phase, by: MovedBy) {
    placement.phase = phase;
    if by == MovedBy::User {
        placement.home = None;
    }
}

/// Stops and locks a VM without a process before a snapshot replaces its disks. `lock` is
/// [`Placement::RESTORE`] followed by the snapshot's name.
///
/// The generation rises so that a node that reads the disks meanwhile notices the change.
pub fn begin_restore(placement: &mut Placement, lock: &str) {
    placement.generation = placement.generation.next();
    placement.phase = Phase::Stopped;
    ask(placement, Requested::Stopped);
    placement.lock = Some(lock.to_owned());
    placement.resume = None;
}

/// Unlocks a VM whose disks are restored. Its next start resumes from `resume`, if there is one.
/// Does nothing if the VM no longer has this `lock`.
pub fn finish_restore(placement: &mut Placement, lock: &str, resume: Option<&Resume>) {
    if placement.lock.as_deref() == Some(lock) {
        placement.lock = None;
        placement.resume = resume.cloned();
    }
}

#[cfg(test)]
mod tests {
    use proto_types::record::DisksFailed;
    use proto_types::{Generation, Revision};

    use super::*;

    const OWNER: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn placement(phase: Phase, requested: Requested) -> Placement {
        let id = serde_json::from_str("\"00000000-0000-4000-8000-000000000001\"").unwrap();
        Placement { phase, requested, ha: true, ..Placement::new(id, OWNER) }
    }

    #[test]
    fn a_start_assigns_the_vm_and_clears_its_failures() {
        let mut vm = Placement {
            start_failures: 2,
            tried: vec![OTHER],
            home: Some(OWNER),
            retry_at_unix_ms: Some(5),
            disks_failed: Some(DisksFailed { node: OWNER, at_unix_ms: 3 }),
            message: Some("no such kernel".to_owned()),
            ..placement(Phase::Error, Requested::Stopped)
        };
        start(&mut vm, OTHER);
        let starting = placement(Phase::Starting, Requested::Started);
        assert_eq!(vm, Placement { owner: OTHER, generation: Generation(2), ..starting });
        assert_eq!(check_startable(vm.phase), Err(NotStartable::Starting));
    }

    #[test]
    fn a_stop_waits_for_the_owner_only_if_a_process_may_exist() {
        for (before, after) in [
            (Phase::Starting, Phase::Stopping),
            (Phase::Started, Phase::Stopping),
            (Phase::Relocating { target: OTHER }, Phase::Stopping),
            (Phase::Frozen, Phase::Stopping),
            (Phase::Recovering, Phase::Stopped),
            (Phase::Unplaceable, Phase::Stopped),
            (Phase::Error, Phase::Stopped),
        ] {
            let mut vm = placement(before, Requested::Started);
            begin_stop(&mut vm);
            assert_eq!(vm, placement(after, Requested::Stopped), "{before:?}");
        }
    }

    #[test]
    fn an_aborted_stop_restores_the_placement() {
        let running = placement(Phase::Started, Requested::Started);
        let mut vm = running.clone();
        begin_stop(&mut vm);
        abort_stop(&mut vm);
        assert_eq!(vm, running);
    }

    #[test]
    fn an_ignored_vm_stays_ignored() {
        let mut vm = placement(Phase::Started, Requested::Ignored);
        begin_stop(&mut vm);
        finish_stop(&mut vm);
        assert_eq!(vm, placement(Phase::Stopped, Requested::Ignored));
        start(&mut vm, OWNER);
        assert_eq!((vm.phase, vm.requested), (Phase::Starting, Requested::Ignored));
    }

    #[test]
    fn only_vms_that_ran_are_parked() {
        for (before, requested, after) in [
            (Phase::Started, Requested::Started, Phase::Frozen),
            (Phase::Starting, Requested::Started, Phase::Frozen),
            (Phase::Started, Requested::Ignored, Phase::Starting),
            (Phase::Stopped, Requested::Ignored, Phase::Stopped),
            (Phase::Stopping, Requested::Stopped, Phase::Stopping),
        ] {
            let mut vm = placement(before, requested);
            assert_eq!(park(&mut vm), before != after);
            assert_eq!((vm.phase, vm.requested, vm.owner), (after, requested, OWNER));
        }
        assert!(!park(&mut Placement {
            ha: false,
            ..placement(Phase::Started, Requested::Started)
        }));
    }

    #[test]
    fn only_a_move_by_a_user_clears_the_home_node() {
        let running = placement(Phase::Started, Requested::Started);
        for (by, home) in [(MovedBy::Ha, Some(OTHER)), (MovedBy::User, None)] {
            let mut vm = Placement { home: Some(OTHER), ..running.clone() };
            begin_migration(&mut vm, OTHER, by);
            assert_eq!(vm.phase, Phase::Migrating { target: OTHER });
            abort_migration(&mut vm);
            assert_eq!(vm, Placement { home, ..running.clone() }, "{by:?}");
        }
    }

    #[test]
    fn a_restore_releases_only_its_own_lock() {
        let lock = format!("{}monday", Placement::RESTORE);
        let resume = Resume {
            snapshot: "monday".parse().unwrap(),
            document_revision: Revision(4),
            unknown: Default::default(),
        };
        let mut vm = placement(Phase::Error, Requested::Started);
        begin_restore(&mut vm, &lock);
        finish_restore(&mut vm, "another lock", Some(&resume));
        assert_eq!((vm.restoring(), vm.resume.is_some()), (Some("monday"), false));
        finish_restore(&mut vm, &lock, Some(&resume));
        let stopped = placement(Phase::Stopped, Requested::Stopped);
        assert_eq!(vm, Placement { generation: Generation(2), resume: Some(resume), ..stopped });
    }
}
