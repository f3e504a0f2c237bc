//! Whether the machine overheats: a sensor is close to its own critical limit, where a machine switches itself
//! off, or at the limit that the node's document names.
//!
//! ```text
//!          twice at a limit            clearly below all
//!   well ───────────────────► hot ─────────────────────► cools ──► well, after a while
//!                              ▲          at a limit       │
//!                              └───────────────────────────┘
//! ```
//! While it cools nothing leaves it any more, and nothing returns: the load that went away may be what cools it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use proto::v1::HotSensor;

use super::sensors::{Reading, read};

/// A sensor is too hot when it is so close to its critical limit, thousandths of a degree Celsius.
const MARGIN_MILLI: i32 = 5_000;
/// Clearly below: so far from being too hot.
const HYSTERESIS_MILLI: i32 = 10_000;
/// For so long, without a break, before the machine is well again.
const COOLS_FOR: Duration = Duration::from_secs(300);

/// Reads the sensors in a thread of its own: one behind a slow bus, or of a disk that hangs, holds up nobody else.
/// Until it has answered, what was known last holds.
#[derive(Debug)]
pub(super) struct Thermometer {
    class: PathBuf,
    reads: Arc<Mutex<Reads>>,
    heat: Heat,
}

#[derive(Debug, Default)]
struct Reads {
    under_way: bool,
    /// What nobody has looked at yet.
    last: Option<Vec<Reading>>,
}

impl Default for Thermometer {
    fn default() -> Self {
        Self { class: PathBuf::from("/sys/class"), reads: Arc::default(), heat: Heat::default() }
    }
}

impl Thermometer {
    /// Judges by what was read since the last look, and reads anew. `limit`: of the node's document, degrees
    /// Celsius.
    pub(super) fn look(&mut self, limit: Option<u32>, now: Instant) -> Option<HotSensor> {
        let mut reads = self.reads.lock().unwrap_or_else(PoisonError::into_inner);
        let last = reads.last.take();
        let is_idle = !std::mem::replace(&mut reads.under_way, true);
        drop(reads);
        if is_idle {
            self.read();
        }
        if let Some(readings) = last {
            self.heat.judge(hottest(&readings, limit), now);
        }
        self.heat.told()
    }

    fn read(&self) {
        let (class, reads) = (self.class.clone(), self.reads.clone());
        let thread = std::thread::Builder::new().name("sensors".to_owned());
        let begun = thread.spawn(move || {
            let last = Some(read(&class));
            let mut reads = reads.lock().unwrap_or_else(PoisonError::into_inner);
            *reads = Reads { under_way: false, last };
        });
        if let Err(error) = begun {
            self.reads.lock().unwrap_or_else(PoisonError::into_inner).under_way = false;
            tracing::warn!(%error, "cannot read the machine's temperatures");
        }
    }
}

/// A sensor, and the limit that it is closest to.
#[derive(Debug)]
struct Hottest {
    sensor: HotSensor,
    /// By how much it is too hot, thousandths of a degree Celsius.
    excess_milli: i32,
}

/// Of all sensors with a limit, the one that is closest to being too hot, or farthest beyond.
fn hottest(readings: &[Reading], limit: Option<u32>) -> Option<Hottest> {
    let said_milli = limit.and_then(|limit| i32::try_from(limit).ok()?.checked_mul(1_000));
    let by = |reading: &Reading, limit_milli: i32, margin_milli: i32| Hottest {
        sensor: HotSensor {
            sensor: reading.sensor.clone(),
            celsius: reading.milli / 1_000,
            limit_celsius: limit_milli / 1_000,
            cools: false,
        },
        excess_milli: reading.milli.saturating_sub(limit_milli.saturating_sub(margin_milli)),
    };
    let all = readings.iter().flat_map(|reading| {
        let own = reading.critical_milli.map(|limit| by(reading, limit, MARGIN_MILLI));
        own.into_iter().chain(said_milli.map(|limit| by(reading, limit, 0)))
    });
    all.max_by_key(|it| it.excess_milli)
}

#[derive(Debug, Default)]
struct Heat {
    /// It was so when it was last looked.
    at_limit: bool,
    /// The sensor that is or was too hot; and since when it is clearly below, once it cools.
    hot: Option<(HotSensor, Option<Instant>)>,
}

impl Heat {
    fn judge(&mut self, hottest: Option<Hottest>, now: Instant) {
        let excess_milli = hottest.as_ref().map_or(i32::MIN, |it| it.excess_milli);
        let (at_limit, is_clear) = (excess_milli >= 0, excess_milli <= -HYSTERESIS_MILLI);
        let again = std::mem::replace(&mut self.at_limit, at_limit) && at_limit;
        let sensor = hottest.map(|it| it.sensor);
        self.hot = match self.hot.take() {
            // Once may be a moment's load.
            None => sensor.filter(|_| again).map(|sensor| (sensor, None)),
            Some((last, cools_since)) => {
                let last = sensor.unwrap_or(last);
                match cools_since {
                    _ if at_limit => Some((last, None)),
                    Some(since) if is_clear && now.duration_since(since) >= COOLS_FOR => None,
                    Some(since) => Some((last, Some(if is_clear { since } else { now }))),
                    None => Some((last, is_clear.then_some(now))),
                }
            }
        };
    }

    fn told(&self) -> Option<HotSensor> {
        let (sensor, cools_since) = self.hot.as_ref()?;
        Some(HotSensor { cools: cools_since.is_some(), ..sensor.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::super::sensors::tests::put;
    use super::*;

    fn reading(milli: i32, critical_milli: Option<i32>) -> Reading {
        Reading { sensor: "cpu".to_owned(), milli, critical_milli }
    }

    /// What is told after looks at these temperatures (°C, critical at 100), one a minute.
    fn told(temperatures: &[i32]) -> Vec<&'static str> {
        let (mut heat, begin) = (Heat::default(), Instant::now());
        let looks = (0..).zip(temperatures).map(|(minute, celsius)| {
            let readings = [reading(celsius * 1_000, Some(100_000))];
            heat.judge(hottest(&readings, None), begin + Duration::from_secs(minute * 60));
            match heat.told() {
                None => "well",
                Some(sensor) if sensor.cools => "cools",
                Some(_) => "hot",
            }
        });
        looks.collect()
    }

    #[test]
    fn a_machine_is_hot_close_to_its_limit_and_well_again_when_it_was_clearly_below_for_a_while() {
        assert_eq!(told(&[94, 95, 94, 95, 95]), ["well", "well", "well", "well", "hot"]);
        let cooling = told(&[99, 99, 86, 85, 60, 60, 60, 60, 60, 60]);
        let expected =
            ["well", "hot", "hot", "cools", "cools", "cools", "cools", "cools", "well", "well"];
        assert_eq!(cooling, expected);
        // Warm again, it has to cool for as long again; hot again, it is hot at once.
        let again = told(&[99, 99, 60, 60, 90, 60, 60, 60, 60, 95, 60]);
        assert_eq!(again[2..9], ["cools"; 7]);
        assert_eq!(again[9..], ["hot", "cools"]);
    }

    #[test]
    fn the_sensor_that_is_closest_to_a_limit_is_told() {
        let readings = [reading(70_000, Some(75_000)), reading(90_000, Some(105_000))];
        let of =
            |limit| hottest(&readings, limit).map(|it| (it.sensor.limit_celsius, it.excess_milli));
        assert_eq!(of(None), Some((75, 0)));
        assert_eq!(of(Some(85)), Some((85, 5_000)));
        assert!(hottest(&[reading(90_000, None)], None).is_none(), "nothing says what is too hot");
        assert!(hottest(&[], Some(85)).is_none());
    }

    #[test]
    fn sensors_are_read_beside_the_looks() {
        let folder = tempfile::tempdir().unwrap();
        put(
            folder.path(),
            &[("hwmon/hwmon0/temp1_input", "97500"), ("hwmon/hwmon0/temp1_crit", "100000")],
        );
        let mut thermometer =
            Thermometer { class: folder.path().to_owned(), ..Thermometer::default() };
        let mut look = || {
            let told = thermometer.look(None, Instant::now());
            while thermometer.reads.lock().unwrap().under_way {
                std::thread::yield_now();
            }
            told
        };
        assert_eq!([look(), look()], [None, None]);
        let hot = look().unwrap();
        assert_eq!((hot.celsius, hot.limit_celsius, hot.cools), (97, 100, false));
        assert_eq!(hot.sensor, "hwmon temp1");
    }
}
