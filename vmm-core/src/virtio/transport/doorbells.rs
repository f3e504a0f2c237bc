//! Queue notifications, and the ioeventfds that spare them an exit.

use super::layout::{DOORBELL_STEP, DOORBELLS};
use super::{Phase, VirtioPci};

impl VirtioPci {
    /// A doorbell that did not come by ioeventfd.
    pub(super) fn ring(&self, index: usize) {
        if let Some(doorbell) = self.doorbells.get(index) {
            // Fails only when the counter is full, which is a doorbell that rings.
            let _ = doorbell.write(1);
        }
    }

    /// Registers the doorbells where the BAR is while the device runs, nowhere otherwise.
    pub(super) fn place_doorbells(&mut self) {
        let wanted = match (self.phase, self.config.bar()) {
            (Phase::Running, Some((base, _))) => Some(base + DOORBELLS),
            _ => None,
        };
        self.move_doorbells(wanted);
    }

    /// Registers the doorbells at the BAR's present place before the device runs. Each takes KVM an SRCU grace period.
    pub(crate) fn place_doorbells_ahead(&mut self) {
        self.move_doorbells(self.config.bar().map(|(base, _)| base + DOORBELLS));
    }

    pub(super) fn move_doorbells(&mut self, wanted: Option<u64>) {
        if wanted == self.doorbells_at {
            return;
        }
        if let Some(base) = self.doorbells_at.take() {
            self.remove_doorbells(base, self.doorbells.len());
        }
        let Some(base) = wanted else { return };
        for (index, address) in doorbell_addresses(base, self.doorbells.len()) {
            if let Err(error) = self.platform.add_doorbell(address, &self.doorbells[index]) {
                // The write then comes as an exit, to `ring`: slower, but it works.
                if !std::mem::replace(&mut self.complained, true) {
                    let error: &dyn std::error::Error = &error;
                    tracing::warn!(
                        device = self.name(),
                        error,
                        "cannot register an ioeventfd; queue notifications will be slower"
                    );
                }
                self.remove_doorbells(base, index);
                return;
            }
        }
        self.doorbells_at = Some(base);
    }

    pub(super) fn remove_doorbells(&self, base: u64, count: usize) {
        for (index, address) in doorbell_addresses(base, count) {
            if let Err(error) = self.platform.remove_doorbell(address, &self.doorbells[index]) {
                let error: &dyn std::error::Error = &error;
                tracing::warn!(device = self.name(), error, "cannot unregister an ioeventfd");
            }
        }
    }
}

fn doorbell_addresses(base: u64, count: usize) -> impl Iterator<Item = (usize, u64)> {
    (0..count).zip((base..).step_by(DOORBELL_STEP as usize))
}
