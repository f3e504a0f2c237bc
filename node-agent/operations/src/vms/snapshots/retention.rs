//! Which scheduled snapshots are kept. Periods are those of UTC, and weeks begin on Monday.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use proto::documents::SnapshotSchedule;

const DAY_MS: u64 = 86_400_000;

/// For each snapshot's time, newest first, whether a rule keeps it.
pub(super) fn kept(times_unix_ms: &[u64], rules: &SnapshotSchedule) -> Vec<bool> {
    let counts = [rules.keep, rules.keep_daily, rules.keep_weekly, rules.keep_monthly];
    let mut rules = counts.map(|count| (count, None));
    let mut kept = Vec::new();
    for &at in times_unix_ms {
        let date = TimeZone::UTC.to_datetime(timestamp(at));
        let month =
            u64::from(date.year().unsigned_abs()) * 12 + u64::from(date.month().unsigned_abs());
        // 1970 began on a Thursday.
        let periods = [at, at / DAY_MS, (at / DAY_MS + 3) / 7, month];
        let mut is_kept = false;
        for ((left, last), period) in rules.iter_mut().zip(periods) {
            if *left > 0 && *last != Some(period) {
                (*left, *last, is_kept) = (*left - 1, Some(period), true);
            }
        }
        kept.push(is_kept);
    }
    kept
}

pub(super) fn timestamp(unix_ms: u64) -> Timestamp {
    let unix_ms = i64::try_from(unix_ms).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(unix_ms).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_keeps_the_newest_snapshot_of_its_periods() {
        // Hours since 1970: twice on Monday 2 February, on the Sunday before, and on 31 January.
        let times = [780_u64, 770, 750, 730].map(|hour| hour * 3_600_000);
        let with = |rules: &str| {
            kept(&times, &toml::from_str(&format!("schedule = 'daily'\n{rules}")).unwrap())
        };
        assert_eq!(with("keep = 2"), [true, true, false, false]);
        assert_eq!(with("keep = 1\nkeep_daily = 9"), [true, false, true, true]);
        assert_eq!(with("keep = 1\nkeep_weekly = 9"), [true, false, true, false]);
        assert_eq!(with("keep = 2\nkeep_monthly = 2"), [true, true, false, true]);
    }
}
