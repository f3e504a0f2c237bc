//! Measures how close this node comes to losing its lease.
//!
//! Invariant: only atomics are shared, so no reader can make the lease thread wait.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use ha_manager::Timing;
use serde::{Deserialize, Serialize};

const SLOT_MS: u64 = 30_000;
/// Five minutes, and the slot that is being filled.
const SLOTS: u64 = 11;

/// The highest value of the last five minutes. Each slot has its number in the upper 32 bits, so a
/// newer slot replaces an older one.
#[derive(Debug, Default)]
struct Peak([AtomicU64; 11]);

impl Peak {
    fn add(&self, now_ms: u64, value: u64) {
        let slot = now_ms / SLOT_MS;
        let index = usize::try_from(slot % SLOTS).unwrap_or(0);
        self.0[index].fetch_max((slot << 32) | value.min(u64::from(u32::MAX)), Relaxed);
    }

    fn get(&self, now_ms: u64) -> u64 {
        let slots = self.0.iter().map(|slot| slot.load(Relaxed));
        let recent = slots.filter(|slot| (slot >> 32) + SLOTS > now_ms / SLOT_MS);
        recent.map(|slot| slot & u64::from(u32::MAX)).max().unwrap_or(0)
    }
}

/// One pass of the lease thread's loop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pass {
    pub(crate) lease_age_ms: Option<u64>,
    /// HA VMs depend on the lease.
    pub(crate) has_ha_vms: bool,
    pub(crate) may_pet: bool,
    /// Until the next pass.
    pub(crate) wait_ms: u64,
}

/// Written by the lease thread. Times are `CLOCK_BOOTTIME`; 0: never.
#[derive(Debug, Default)]
pub(crate) struct Vitals {
    renewed_ms: AtomicU64,
    next_pass_ms: AtomicU64,
    has_ha_vms: AtomicBool,
    withholds_keepalives: AtomicBool,
    age: Peak,
    age_with_ha_vms: Peak,
    stall: Peak,
}

/// The measurements at one moment. Extremes cover the last five minutes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Reading {
    /// `None`: this agent has never had a lease.
    pub(crate) lease_age_ms: Option<u64>,
    /// The least time that was left until the lease expired.
    pub(crate) margin_ms: Option<u64>,
    /// Less than half was left while HA VMs depended on it.
    pub(crate) margin_is_low: bool,
    /// The longest delay of the lease thread.
    pub(crate) stall_ms: u64,
    /// The lease thread has been stalled for half of the watchdog's timeout, and still is.
    pub(crate) is_stalled: bool,
    pub(crate) withholds_keepalives: bool,
}

/// The margin is low above this age of the lease. The watchdog is still petted then.
pub(crate) fn late_after_ms(timing: Timing) -> u64 {
    timing.self_stop_ms() / 2
}

fn since(moment_ms: &AtomicU64, now_ms: u64) -> Option<u64> {
    let moment_ms = moment_ms.load(Relaxed);
    (moment_ms != 0).then(|| now_ms.saturating_sub(moment_ms))
}

impl Vitals {
    pub(crate) fn note_pass(&self, now_ms: u64, pass: Pass) {
        self.stall.add(now_ms, since(&self.next_pass_ms, now_ms).unwrap_or(0));
        self.next_pass_ms.store(now_ms.saturating_add(pass.wait_ms), Relaxed);
        // First: the HA VMs may have ended during a stall.
        self.note_age(now_ms, pass.lease_age_ms);
        self.has_ha_vms.store(pass.has_ha_vms, Relaxed);
        self.withholds_keepalives.store(!pass.may_pet, Relaxed);
    }

    /// Also to be called just before a renewal, when the lease is oldest.
    pub(crate) fn note_age(&self, now_ms: u64, lease_age_ms: Option<u64>) {
        let Some(age_ms) = lease_age_ms else { return };
        self.renewed_ms.store(now_ms.saturating_sub(age_ms), Relaxed);
        self.age.add(now_ms, age_ms);
        if self.has_ha_vms.load(Relaxed) {
            self.age_with_ha_vms.add(now_ms, age_ms);
        }
    }

    pub(crate) fn read(&self, now_ms: u64, timing: Timing) -> Reading {
        let lease_age_ms = since(&self.renewed_ms, now_ms);
        let overdue_ms = since(&self.next_pass_ms, now_ms).unwrap_or(0);
        let margin_ms = timing.self_stop_ms().saturating_sub(self.age.get(now_ms));
        Reading {
            lease_age_ms,
            margin_ms: lease_age_ms.and(Some(margin_ms)),
            margin_is_low: self.age_with_ha_vms.get(now_ms) > late_after_ms(timing),
            stall_ms: self.stall.get(now_ms).max(overdue_ms),
            is_stalled: overdue_ms >= timing.watchdog_timeout_s() * 1000 / 2,
            withholds_keepalives: self.withholds_keepalives.load(Relaxed),
        }
    }
}

/// The warning about a low margin, for the log and for `ha status`.
pub(crate) fn warning(node: &str, margin_ms: u64, stall_ms: u64) -> String {
    format!(
        "{node} had a low lease margin in the last 5 minutes ({margin_ms} ms left, longest stall \
         {stall_ms} ms), which puts its HA VMs at risk: check the load of the node and of the \
         leader, and the cluster network"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(age_ms: u64, has_ha_vms: bool) -> Pass {
        Pass { lease_age_ms: Some(age_ms), has_ha_vms, may_pet: true, wait_ms: 100 }
    }

    #[test]
    fn a_stall_is_seen_while_it_lasts_and_for_five_minutes() {
        let vitals = Vitals::default();
        let read = |now_ms| {
            let it = vitals.read(now_ms, Timing::default());
            (it.margin_ms, it.margin_is_low, it.stall_ms, it.is_stalled)
        };
        assert_eq!(read(9_000), (None, false, 0, false));
        vitals.note_pass(10_000, pass(1_000, true));
        assert_eq!(read(10_050), (Some(5_000), false, 0, false));
        assert_eq!(read(12_100), (Some(5_000), false, 2_000, true));
        vitals.note_pass(12_500, pass(3_500, false));
        (12_600..=312_500).step_by(100).for_each(|at| vitals.note_pass(at, pass(900, true)));
        assert_eq!(read(312_500), (Some(2_500), true, 2_400, false));
        (312_600..=342_500).step_by(100).for_each(|at| vitals.note_pass(at, pass(900, true)));
        assert_eq!(read(342_500), (Some(5_100), false, 0, false));
    }

    #[test]
    fn a_node_without_ha_vms_has_a_margin_but_no_warning() {
        let vitals = Vitals::default();
        vitals.note_pass(10_000, pass(1_000, false));
        vitals.note_age(16_000, Some(7_000));
        let reading = vitals.read(16_000, Timing::default());
        assert_eq!((reading.margin_ms, reading.margin_is_low), (Some(0), false));
    }
}
