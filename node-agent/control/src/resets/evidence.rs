//! What an agent last knew about a boot, and what that says about how the boot ended. No I/O.

use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::node::vitals::Reading;

/// The end of the year 9999, after which RFC 3339 has no times.
const LATEST_UNIX_MS: u64 = 253_402_300_799_000;

/// Why the agent exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Exit {
    /// The machine reboots or powers off.
    Shutdown,
    /// Only the agent stops or restarts.
    Agent,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Evidence {
    pub(super) boot_id: String,
    pub(super) saved_unix_ms: u64,
    /// The identity of the armed watchdog; empty: none.
    pub(super) watchdog: String,
    pub(super) reading: Reading,
    pub(super) exit: Option<Exit>,
    /// Added by the next boot: a watchdog's driver says that it has reset the machine.
    pub(super) driver_reports_reset: bool,
}

impl Evidence {
    /// Until a restarted agent has a lease, the previous agent's lease and watchdog still count.
    pub(super) fn updated(
        &self,
        saved_unix_ms: u64,
        mut watchdog: String,
        mut reading: Reading,
    ) -> Self {
        if reading.lease_age_ms.is_none() {
            let passed_ms = saved_unix_ms.saturating_sub(self.saved_unix_ms);
            reading.lease_age_ms = self.reading.lease_age_ms.map(|ms| ms.saturating_add(passed_ms));
            reading.margin_ms = self.reading.margin_ms;
            reading.stall_ms = reading.stall_ms.max(self.reading.stall_ms);
            if watchdog.is_empty() {
                watchdog.clone_from(&self.watchdog);
            }
        }
        Self { saved_unix_ms, watchdog, reading, ..self.clone() }
    }

    /// The text of the event.
    pub(super) fn event(&self) -> String {
        let saved = UNIX_EPOCH + Duration::from_millis(self.saved_unix_ms.min(LATEST_UNIX_MS));
        let saved = humantime::format_rfc3339_seconds(saved);
        let Reading { lease_age_ms, margin_ms, stall_ms, .. } = self.reading;
        let lease = match lease_age_ms.zip(margin_ms) {
            Some((age, margin)) => format!("lease age {age} ms, lowest margin {margin} ms"),
            None => "no lease".to_owned(),
        };
        let watchdog = if self.watchdog.is_empty() { "none" } else { self.watchdog.as_str() };
        format!(
            "previous boot ended {}; last saved at {saved}: {lease}, longest stall {stall_ms} ms, \
             watchdog: {watchdog}",
            self.cause()
        )
    }

    fn cause(&self) -> &'static str {
        let (is_armed, reading) = (!self.watchdog.is_empty(), self.reading);
        match self.exit {
            Some(Exit::Shutdown) if self.driver_reports_reset => {
                "with a clean shutdown (the watchdog's driver also reports a reset)"
            }
            Some(Exit::Shutdown) => "with a clean shutdown",
            _ if self.driver_reports_reset => "with a watchdog reset (reported by its driver)",
            // The stand-in pets or stops the watchdog then, and saves nothing.
            Some(Exit::Agent) => "for an unknown cause (the agent was not running)",
            None if is_armed && reading.withholds_keepalives => {
                "with a watchdog reset (inferred: the lease was not renewed, so keepalives stopped)"
            }
            None if is_armed && reading.is_stalled => {
                "with a watchdog reset (inferred: the lease thread was stalled)"
            }
            None if is_armed => {
                "for an unknown cause (power loss, a crash, or a sudden stall that fired the watchdog)"
            }
            None => "for an unknown cause (power loss or a crash)",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watchdog_is_blamed_only_with_evidence() {
        let idle = Reading::default();
        let busy = Reading { stall_ms: 3_000, ..idle };
        let cut_off = Reading { withholds_keepalives: true, ..busy };
        for (watchdog, reading, exit, driver_reports_reset, expected) in [
            ("iTCO", cut_off, Some(Exit::Shutdown), false, "with a clean shutdown"),
            ("iTCO", idle, Some(Exit::Shutdown), true, "with a clean shutdown (the watchdog"),
            ("iTCO", idle, None, true, "with a watchdog reset (reported"),
            ("iTCO", cut_off, None, false, "with a watchdog reset (inferred"),
            ("iTCO", Reading { is_stalled: true, ..idle }, None, false, "with a watchdog reset"),
            ("iTCO", cut_off, Some(Exit::Agent), false, "for an unknown cause"),
            ("iTCO", idle, Some(Exit::Agent), false, "for an unknown cause"),
            ("iTCO", busy, None, false, "for an unknown cause"),
            ("", cut_off, None, false, "for an unknown cause"),
        ] {
            let watchdog = watchdog.to_owned();
            let it =
                Evidence { watchdog, reading, exit, driver_reports_reset, ..Default::default() };
            assert!(it.cause().starts_with(expected), "{it:?}: {}", it.cause());
        }
    }

    #[test]
    fn a_reset_during_an_agent_restart_keeps_the_previous_measurements() {
        let old = Reading { lease_age_ms: Some(700), margin_ms: Some(4_900), ..Reading::default() };
        let new = Reading { withholds_keepalives: true, ..Reading::default() };
        let before = Evidence::default().updated(1_000, "iTCO".to_owned(), old);
        let event = before.updated(6_000, String::new(), new).event();
        assert!(event.contains("watchdog reset") && event.contains("age 5700 ms"), "{event}");
    }

    #[test]
    fn the_event_has_the_measurements_whatever_the_clock_said() {
        let (lease_age_ms, margin_ms) = (Some(700), Some(4_900));
        let reading = Reading { lease_age_ms, margin_ms, stall_ms: 12, ..Reading::default() };
        assert_eq!(
            Evidence { reading, saved_unix_ms: u64::MAX, ..Evidence::default() }.event(),
            "previous boot ended for an unknown cause (power loss or a crash); last saved at \
             9999-12-31T23:59:59Z: lease age 700 ms, lowest margin 4900 ms, longest stall 12 ms, \
             watchdog: none"
        );
    }
}
