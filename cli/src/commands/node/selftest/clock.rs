//! Compares wall clocks that are read remotely, by way of this process's monotonic clock.

/// A guest sets its clock from an RTC that counts whole seconds.
const TOLERANCE_MS: u64 = 2000;

#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    unix_ms: u64,
    /// This process's clock, halfway between the request and its answer.
    local_ms: u64,
    /// Half the round trip.
    pub(super) error_ms: u64,
}

/// How far one clock is ahead of another.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lead {
    pub(super) ms: i64,
    pub(super) error_ms: u64,
}

impl Reading {
    pub(super) fn new(unix_ms: u64, asked_ms: u64, answered_ms: u64) -> Self {
        let error_ms = answered_ms.saturating_sub(asked_ms).div_ceil(2);
        Self { unix_ms, local_ms: asked_ms + error_ms, error_ms }
    }

    fn lead_over(self, other: Self) -> Lead {
        let lead = |it: Self| i128::from(it.unix_ms) - i128::from(it.local_ms);
        let ms = i64::try_from(lead(self) - lead(other)).unwrap_or(i64::MAX);
        Lead { ms, error_ms: self.error_ms + other.error_ms }
    }
}

impl Lead {
    /// A guest's clock stops while a migration pauses the guest.
    fn is_tolerable(self, paused_ms: u64) -> bool {
        let allowed_ms = TOLERANCE_MS + self.error_ms + if self.ms < 0 { paused_ms } else { 0 };
        self.ms.unsigned_abs() <= allowed_ms
    }
}

/// Parses seconds with six decimals into milliseconds.
pub(super) fn parse_ms(text: &str) -> Option<u64> {
    let (seconds, fraction) = text.split_once('.')?;
    format!("{seconds}{}", fraction.get(..3)?).parse().ok()
}

/// The guest's offset from its node. `paused_ms` is the downtime of all its migrations.
pub(super) fn offset(guest: Reading, node: Reading, paused_ms: u64) -> Result<Lead, String> {
    let lead = guest.lead_over(node);
    if !lead.is_tolerable(paused_ms) {
        return Err(format!("the guest's clock differs from the node's by {:+} ms", lead.ms));
    }
    Ok(lead)
}

/// What the guest's clock has gained in a migration with this downtime.
pub(super) fn step(before: Reading, after: Reading, paused_ms: u64) -> Result<Lead, String> {
    if after.unix_ms <= before.unix_ms {
        return Err("the guest's clock went backwards or stopped".to_owned());
    }
    let lead = after.lead_over(before);
    if !lead.is_tolerable(paused_ms) {
        return Err(format!("the guest's clock jumped by {:+} ms", lead.ms));
    }
    Ok(lead)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exact(unix_ms: u64, local_ms: u64) -> Reading {
        Reading::new(unix_ms, local_ms, local_ms)
    }

    #[test]
    fn an_offset_allows_for_round_trips_and_pauses() {
        let node = Reading::new(105_000, 4_900, 5_100);
        let lead = offset(exact(100_300, 0), node, 0).unwrap();
        assert_eq!((lead.ms, lead.error_ms), (300, 100));
        assert!(offset(exact(102_100, 0), node, 0).is_ok());
        assert!(offset(exact(102_101, 0), node, 9_000).is_err());
        assert!(offset(exact(97_000, 0), node, 0).is_err());
        assert!(offset(exact(97_000, 0), node, 900).is_ok());
        assert!(offset(exact(u64::MAX, 0), node, 0).is_err());
    }

    #[test]
    fn a_migration_may_cost_its_downtime_and_no_more() {
        let before = exact(100_000, 0);
        assert_eq!(step(before, exact(109_950, 10_000), 50).unwrap().ms, -50);
        assert!(step(before, exact(107_000, 10_000), 50).unwrap_err().contains("-3000 ms"));
        assert!(step(before, exact(113_000, 10_000), 50).unwrap_err().contains("+3000 ms"));
        assert!(step(before, exact(99_999, 500), 50).unwrap_err().contains("backwards"));
    }

    #[test]
    fn the_guests_time_is_parsed() {
        assert_eq!(parse_ms("1700000000.063114"), Some(1_700_000_000_063));
        assert_eq!((parse_ms(""), parse_ms("17.5")), (None, None));
    }
}
