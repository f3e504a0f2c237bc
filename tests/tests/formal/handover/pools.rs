//! What the storage does during a handover: writes, a lost replica, Ceph's blocklist and a LUN's reservation keys.

use ha_manager::replication::sole_writer;
use ha_manager::transition;

use super::{Disk, Doing, Handover, Health, Mistake, SOURCE, Stage, State, id};

impl Disk {
    /// Whether a write can outlive its node's lease, so that the storage has to refuse it.
    pub(super) fn fences(self) -> bool {
        matches!(self, Self::Ceph | Self::Lun)
    }
}

impl State {
    /// The source waits for I/O on a frozen replica, so its migration cannot even fail.
    pub(super) fn is_stuck(&self) -> bool {
        self.link_lost
            && self.recorded_stale.is_none()
            && self.doing(SOURCE) == Some(Doing::Granted)
    }

    /// The write of a process that has ended reaches the storage.
    pub(super) fn land(&mut self, node: usize) -> Option<()> {
        std::mem::take(&mut self.nodes[node].late_write).then_some(())?;
        if !self.nodes[node].is_barred && self.runs(1 - node) {
            self.nodes[1 - node].process.as_mut()?.is_current = false;
        }
        Some(())
    }
}

impl Handover {
    pub(super) fn write(&self, state: &mut State, node: usize) -> Option<()> {
        state.runs(node).then_some(())?;
        if state.link_lost && state.recorded_stale != Some(1 - node) {
            let writer = match self.makes(Mistake::WritesAlone) {
                true => id(state.record.owner),
                false => sole_writer(&self.placement(state.record))?.node,
            };
            (writer == id(node) && state.nodes[node].health == Health::Well).then_some(())?;
            // The commit that makes the other copy stale rewrites the placement.
            state.recorded_stale = Some(1 - node);
            state.put(state.record);
        }
        let other = &mut state.nodes[1 - node];
        other.copy_is_stale |= state.link_lost || self.disk == Disk::Local;
        other.process.iter_mut().for_each(|process| process.is_current = false);
        Some(())
    }

    /// The task sees that the link is lost. It forbids the message, and then ends the migration.
    pub(super) fn revoke(&self, state: &mut State) -> Option<()> {
        let watches = state.task && !self.makes(Mistake::WaitsForFailure);
        (watches && state.link_lost && state.record.stage == Stage::Open).then_some(())?;
        let unsent = [Doing::Runs, Doing::Copies, Doing::Granted, Doing::Paused];
        let has_confirmed = state.turn(SOURCE, &unsent, Doing::Runs).is_some();
        (has_confirmed || self.makes(Mistake::RevokesUnconfirmed)).then_some(())?;
        state.nodes[SOURCE].proposed =
            Some(self.changed(state.record, transition::abort_migration));
        Some(())
    }

    /// The owner attaches the volume, which takes write access from earlier writers.
    pub(super) fn bar_other(&self, state: &mut State, node: usize) {
        let is_earlier = match self.disk {
            // The migration's target has mapped the image for generation 2.
            Disk::Ceph => state.record.generation >= 2,
            Disk::Lun => state.nodes[1 - node].health == Health::Fenced,
            Disk::Shared | Disk::Local | Disk::Replicated => return,
        };
        state.nodes[1 - node].is_barred |= is_earlier || self.makes(Mistake::BarsTarget);
    }
}
