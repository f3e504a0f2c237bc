//! Schedules as people write them: `daily`, `mon..fri 22:00`, `every 6h`, `30 2 * * *`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::TimeSpan;

const WEEKDAYS: [&str; 7] =
    ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// When something recurs. It keeps the text that it was read from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Schedule {
    text: String,
    interval: Option<TimeSpan>,
    /// One bit for each value: minutes, hours, days of the month, months, weekdays.
    sets: [u64; 5],
    /// As in cron: if both the day of the month and the weekday are given, either is enough.
    either_day: bool,
}

/// Why a text is not a [`Schedule`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a schedule: write hourly, daily, weekly, monthly, 02:30, mon..fri 22:00, every \
     6h, or five cron fields such as 30 2 * * *"
)]
pub struct InvalidSchedule(pub String);

impl Schedule {
    /// The interval of `every TIME`, at least a second. Such a schedule has no calendar times.
    #[must_use]
    pub fn interval(&self) -> Option<TimeSpan> {
        self.interval
    }

    /// The hours and minutes of one day, in order. Months and days count from 1; Sunday is 0.
    pub fn times_on(&self, month: u8, day: u8, weekday: u8) -> impl Iterator<Item = (u8, u8)> {
        let has = |set: u64, value: u8| value < 64 && set & (1 << value) != 0;
        let [minutes, hours, days, months, weekdays] = self.sets;
        let (by_date, by_weekday) = (has(days, day), has(weekdays, weekday));
        let on_day = if self.either_day { by_date || by_weekday } else { by_date && by_weekday };
        let runs = on_day && has(months, month);
        (0..24_u8).filter(move |hour| runs && has(hours, *hour)).flat_map(move |hour| {
            (0..60_u8).filter(move |minute| has(minutes, *minute)).map(move |minute| (hour, minute))
        })
    }

    fn read(text: &str) -> Option<Self> {
        let lower = text.to_ascii_lowercase().replace("..", "-");
        let words: Vec<&str> = lower.trim_start_matches('@').split_whitespace().collect();
        let fields = match words[..] {
            ["every", ref time @ ..] => {
                let interval: TimeSpan = time.concat().parse().ok()?;
                let fits = (1000..=366 * 86_400_000).contains(&interval.as_ms());
                let (text, interval) = (text.to_owned(), Some(interval));
                return fits.then_some(Self { text, interval, sets: [0; 5], either_day: false });
            }
            ["hourly"] => ["0", "*", "*", "*", "*"],
            ["daily"] => ["0", "0", "*", "*", "*"],
            // cron's week begins on Sunday, systemd's on Monday.
            ["weekly"] => ["0", "0", "*", "*", if text.starts_with('@') { "0" } else { "1" }],
            ["monthly"] => ["0", "0", "1", "*", "*"],
            [minutes] if minutes.starts_with("*/") && !minutes.contains(':') => {
                [minutes, "*", "*", "*", "*"]
            }
            [time] | ["daily", time] => {
                let (hours, minutes) = time.split_once(':')?;
                [minutes, hours, "*", "*", "*"]
            }
            [weekdays, time] => {
                let (hours, minutes) = time.split_once(':')?;
                [minutes, hours, "*", "*", weekdays]
            }
            [minutes, hours, days, months, weekdays] => [minutes, hours, days, months, weekdays],
            _ => return None,
        };
        let weekdays = set(fields[4], 0, 7, &WEEKDAYS)?;
        let sets = [
            set(fields[0], 0, 59, &[])?,
            set(fields[1], 0, 23, &[])?,
            set(fields[2], 1, 31, &[])?,
            set(fields[3], 1, 12, &MONTHS)?,
            weekdays | (weekdays >> 7),
        ];
        let either_day = !fields[2].starts_with('*') && !fields[4].starts_with('*');
        let schedule = Self { text: text.to_owned(), interval: None, sets, either_day };
        let lengths = [31_u8, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
        let occurs = (1_u8..).zip(lengths).any(|(month, length)| {
            (1..=length).any(|day| {
                (0..7).any(|weekday| schedule.times_on(month, day, weekday).next().is_some())
            })
        });
        occurs.then_some(schedule)
    }
}

/// One cron field. `names` stand for the values from `min` on.
fn set(field: &str, min: usize, max: usize, names: &[&str]) -> Option<u64> {
    let value = |word: &str| {
        let named = names.iter().position(|name| word.len() >= 3 && name.starts_with(word));
        let value = named.map(|index| index + min).or_else(|| word.parse().ok());
        value.filter(|value| (min..=max).contains(value))
    };
    let mut bits = 0_u64;
    for part in field.split(',') {
        let (range, step) = match part.split_once('/') {
            Some((range, step)) => {
                (range, Some(step.parse::<usize>().ok().filter(|step| (1..=max).contains(step))?))
            }
            None => (part, None),
        };
        let (first, mut last) = match range.split_once('-') {
            Some((first, last)) => (value(first)?, value(last)?),
            None if range == "*" => (min, max),
            None => (value(range)?, if step.is_some() { max } else { value(range)? }),
        };
        // Sunday is both 0 and 7, as in `sat-sun`.
        if max == 7 && last == 0 && first > 0 {
            last = 7;
        }
        if first > last {
            return None;
        }
        bits |= (first..=last).step_by(step.unwrap_or(1)).fold(0_u64, |bits, at| bits | (1 << at));
    }
    Some(bits)
}

impl FromStr for Schedule {
    type Err = InvalidSchedule;

    fn from_str(text: &str) -> Result<Self, InvalidSchedule> {
        let text = text.trim();
        let plain = text.len() <= 256 && !text.contains(char::is_control);
        let read = if plain { Self::read(text) } else { None };
        read.ok_or_else(|| InvalidSchedule(text.escape_debug().take(80).collect()))
    }
}

impl TryFrom<String> for Schedule {
    type Error = InvalidSchedule;

    fn try_from(text: String) -> Result<Self, InvalidSchedule> {
        text.parse()
    }
}

impl From<Schedule> for String {
    fn from(schedule: Schedule) -> Self {
        schedule.text
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times on 15 March, if that is this weekday.
    fn times(text: &str, weekday: u8) -> Vec<(u8, u8)> {
        text.parse::<Schedule>().unwrap().times_on(3, 15, weekday).collect()
    }

    #[test]
    fn calendar_events_and_cron_fields_give_their_times() {
        assert_eq!(times("daily", 2), [(0, 0)]);
        assert_eq!(times("2,22:30", 2), [(2, 30), (22, 30)]);
        assert_eq!(times("*/12:00", 2), [(0, 0), (12, 0)]);
        assert_eq!(times("*/30", 2).len(), 48);
        assert_eq!(times("Mon..Fri 22:00", 5), [(22, 0)]);
        assert_eq!(times("mon..fri 22:00", 6), []);
        assert_eq!(times("sat-sun 01:05", 0), [(1, 5)]);
        assert_eq!(times("30 2 1 * 7", 0), [(2, 30)]);
        assert_eq!(times("30 2 15 mar mon", 4), [(2, 30)]);
        assert_eq!(times("30 2 15 apr *", 4), []);
        let every: Schedule = "every 6 h".parse().unwrap();
        assert_eq!(every.interval(), Some(TimeSpan::from_ms(6 * 3_600_000)));
    }

    #[test]
    fn a_schedule_that_never_runs_is_refused() {
        for bad in ["", "often", "24:00", "1:60", "every 0s", "0 0 30 2 *", "*/0", "5-1 * * * *"] {
            assert!(bad.parse::<Schedule>().is_err(), "{bad}");
        }
    }
}
