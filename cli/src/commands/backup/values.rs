//! The times, rates and retentions that the backup commands take.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use proto::{ByteSize, v1};

const RETENTION: &str = "Retention (a backup stays if any rule keeps it)";

#[derive(Debug, Args)]
pub(crate) struct Keep {
    /// Keep the newest N backups of each VM
    #[arg(long = "keep-last", value_name = "N", help_heading = RETENTION)]
    last: Option<u32>,
    /// Keep the newest backup of each of the last N hours that have one
    #[arg(long = "keep-hourly", value_name = "N", help_heading = RETENTION)]
    hourly: Option<u32>,
    /// Keep the newest backup of each of the last N days that have one
    #[arg(long = "keep-daily", value_name = "N", help_heading = RETENTION)]
    daily: Option<u32>,
    /// Keep the newest backup of each of the last N weeks that have one
    #[arg(long = "keep-weekly", value_name = "N", help_heading = RETENTION)]
    weekly: Option<u32>,
    /// Keep the newest backup of each of the last N months that have one
    #[arg(long = "keep-monthly", value_name = "N", help_heading = RETENTION)]
    monthly: Option<u32>,
    /// Keep the newest backup of each of the last N years that have one
    #[arg(long = "keep-yearly", value_name = "N", help_heading = RETENTION)]
    yearly: Option<u32>,
}

impl Keep {
    /// `None`: there is no rule, so all backups stay.
    pub(super) fn message(&self) -> Option<v1::BackupRetention> {
        let keep = v1::BackupRetention {
            last: self.last.unwrap_or(0),
            hourly: self.hourly.unwrap_or(0),
            daily: self.daily.unwrap_or(0),
            weekly: self.weekly.unwrap_or(0),
            monthly: self.monthly.unwrap_or(0),
            yearly: self.yearly.unwrap_or(0),
        };
        (keep != v1::BackupRetention::default()).then_some(keep)
    }
}

/// Such as `last 3, daily 7`, or `all`.
pub(super) fn retention(keep: Option<v1::BackupRetention>) -> String {
    let keep = keep.unwrap_or_default();
    let rules = [
        ("last", keep.last),
        ("hourly", keep.hourly),
        ("daily", keep.daily),
        ("weekly", keep.weekly),
        ("monthly", keep.monthly),
        ("yearly", keep.yearly),
    ];
    let set = rules.iter().filter(|(_, count)| *count > 0);
    let set: Vec<String> = set.map(|(rule, count)| format!("{rule} {count}")).collect();
    if set.is_empty() { "all".to_owned() } else { set.join(", ") }
}

/// Bytes per second, from `50MiB` or `50MiB/s`. 0 is no limit. Any other number needs a unit,
/// because vzdump reads a bare one as KiB.
pub(super) fn rate(text: &str) -> Result<u64, String> {
    let size = text.strip_suffix("/s").unwrap_or(text);
    let has_unit = size.contains(char::is_alphabetic);
    match size.parse::<ByteSize>().map_err(|error| error.to_string())?.0 {
        0 => Ok(0),
        number if !has_unit => Err(format!("add a unit, such as {number}KiB or {number}MiB")),
        1..1024 => Err("the least is 1KiB".to_owned()),
        bytes => Ok(bytes),
    }
}

pub(super) fn seconds(text: &str) -> Result<u32, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let seconds = u32::try_from(time.as_secs()).ok();
    seconds.filter(|it| (1..=86_400).contains(it)).ok_or_else(|| "give 1s to 1d".to_owned())
}

/// Unix milliseconds. A time means the end of the day, minute or second that it names, so that the
/// time that `backup list` shows for a backup selects that backup.
pub(super) fn instant(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let at = match text.strip_suffix("ago") {
        Some(age) => humantime::parse_duration(age.trim())
            .ok()
            .and_then(|age| SystemTime::now().checked_sub(age)),
        None => calendar_time(text),
    };
    let since_epoch = at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    since_epoch.and_then(|since| u64::try_from(since.as_millis()).ok()).ok_or_else(|| {
        "write a time as 2026-03-01, \"2026-03-01 14:30\" (UTC), 2026-03-01T14:30:00+01:00 or \
         \"2d ago\""
            .to_owned()
    })
}

fn calendar_time(text: &str) -> Option<SystemTime> {
    let (date, rest) = text.split_once(['T', ' ']).unwrap_or((text, "23:59"));
    let (clock, zone) = rest.split_at(rest.find(['Z', 'U', '+', '-']).unwrap_or(rest.len()));
    let clock = clock.trim();
    let rest_of_period = match clock.len() {
        5 => ":59.999",
        8 => ".999",
        _ => "",
    };
    let at = humantime::parse_rfc3339(&format!("{date}T{clock}{rest_of_period}Z")).ok()?;
    if matches!(zone, "" | "Z" | "UTC") {
        return Some(at);
    }
    let digits = zone.strip_prefix(['+', '-'])?.replace(':', "");
    let (hours, minutes) = digits.split_at_checked(2)?;
    let hours = hours.parse::<u64>().ok().filter(|hours| *hours < 24)?;
    let minutes = if minutes.is_empty() { Some(0) } else { minutes.parse::<u64>().ok() };
    let minutes = minutes.filter(|minutes| *minutes < 60)?;
    let offset = Duration::from_secs(hours * 3600 + minutes * 60);
    if zone.starts_with('+') { at.checked_sub(offset) } else { at.checked_add(offset) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output;

    #[test]
    fn a_time_includes_the_period_that_it_names() {
        let taken = 1_700_000_000_123;
        for (text, expected) in [
            (output::moment(taken).as_str(), 1_700_000_000_999),
            ("2023-11-14T22:13:20.123Z", taken),
            ("2023-11-14T22:13:20.123000+00:00", taken),
            ("2023-11-14 23:13:20 +0100", 1_700_000_000_999),
            ("2023-11-14T16:43:20-05:30", 1_700_000_000_999),
            ("2023-11-14 22:13 UTC", 1_700_000_039_999),
            ("2023-11-14", 1_700_006_399_999),
        ] {
            assert_eq!(instant(text), Ok(expected), "{text}");
        }
        assert!(instant("2d ago").unwrap() < instant("1d ago").unwrap());
        for text in ["", "ago", "14.11.2023", "2023-02-30", "2023-11-14 22:13 CET", "99999y ago"] {
            assert!(instant(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_rate_without_a_unit_is_refused() {
        assert_eq!((rate("50MiB/s"), rate("2M"), rate("0")), (Ok(50 << 20), Ok(2 << 20), Ok(0)));
        assert!(rate("50").unwrap_err().contains("50MiB"));
        for text in ["50000", "50000/s"] {
            assert!(rate(text).unwrap_err().contains("50000KiB"), "{text}");
        }
        assert_eq!((rate("50000KiB"), rate("50000B")), (Ok(50_000 << 10), Ok(50_000)));
        assert!(rate("50B").unwrap_err().contains("1KiB"));
    }
}
