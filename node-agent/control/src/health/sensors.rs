//! Reads the temperatures that the kernel knows: of the chips under `/sys/class/hwmon`
//! (Documentation/hwmon/sysfs-interface.rst) and of thermal zones with their trip points
//! (Documentation/driver-api/thermal/sysfs-api.rst). All are in thousandths of a degree Celsius.
//!
//! What drivers and firmware say there is often rubbish, and then left out.

use std::fs;
use std::path::Path;

/// What a part of a running machine can have.
const SANE: std::ops::Range<i32> = 1_000..150_000;
/// What can be meant as the critical limit of one: 0 and 127 °C stand for none, and some firmware claims
/// that the air of a room is too hot.
const SANE_LIMIT: std::ops::Range<i32> = 50_000..127_000;

/// One sensor, now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reading {
    /// Chip and label, as in `coretemp Package id 0`.
    pub(super) sensor: String,
    /// Thousandths of a degree Celsius.
    pub(super) milli: i32,
    /// At which the part is damaged, or switches itself off.
    pub(super) critical_milli: Option<i32>,
}

/// All sensors below `/sys/class`, or what stands for it.
pub(super) fn read(class: &Path) -> Vec<Reading> {
    let mut readings = Vec::new();
    for chip in entries(&class.join("hwmon")) {
        let inputs = entries(&chip).into_iter().filter_map(|file| {
            let name = file.file_name()?.to_str()?.strip_suffix("_input")?.to_owned();
            name.starts_with("temp").then_some(name)
        });
        readings.extend(inputs.filter_map(|input| chip_reading(&chip, &input)));
    }
    let zones = entries(&class.join("thermal"));
    readings.extend(zones.iter().filter_map(|zone| zone_reading(zone)));
    readings
}

/// The paths in a folder, in order; none where it cannot be read.
fn entries(folder: &Path) -> Vec<std::path::PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn text(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let text = text.trim();
    (!text.is_empty()).then(|| text.chars().take(64).collect())
}

fn number(path: &Path) -> Option<i32> {
    text(path)?.parse().ok()
}

fn chip_reading(chip: &Path, input: &str) -> Option<Reading> {
    let file = |what: &str| chip.join(format!("{input}_{what}"));
    if number(&file("fault")).is_some_and(|fault| fault != 0) {
        return None;
    }
    let milli = number(&file("input")).filter(|milli| SANE.contains(milli))?;
    let critical_milli = number(&file("crit")).filter(|limit| SANE_LIMIT.contains(limit));
    let name = text(&chip.join("name")).unwrap_or_else(|| "hwmon".to_owned());
    let label = text(&file("label")).unwrap_or_else(|| input.to_owned());
    Some(Reading { sensor: format!("{name} {label}"), milli, critical_milli })
}

fn zone_reading(zone: &Path) -> Option<Reading> {
    let milli = number(&zone.join("temp")).filter(|milli| SANE.contains(milli))?;
    let sensor = text(&zone.join("type"))?;
    let limits = entries(zone).into_iter().filter_map(|file| {
        let trip = file.file_name()?.to_str()?.strip_suffix("_type")?.to_owned();
        let is_limit = matches!(text(&file)?.as_str(), "critical" | "hot");
        number(&zone.join(format!("{trip}_temp"))).filter(|_| is_limit)
    });
    let critical_milli = limits.filter(|limit| SANE_LIMIT.contains(limit)).min();
    Some(Reading { sensor, milli, critical_milli })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Puts files below a folder.
    pub(in crate::health) fn put(class: &Path, files: &[(&str, &str)]) {
        for (file, text) in files {
            let path = class.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
    }

    fn said(class: &Path) -> Vec<(String, i32, Option<i32>)> {
        let readings = read(class).into_iter();
        readings.map(|it| (it.sensor, it.milli, it.critical_milli)).collect()
    }

    #[test]
    fn chips_and_zones_are_read_with_their_critical_limits() {
        let folder = tempfile::tempdir().unwrap();
        assert!(read(folder.path()).is_empty(), "a machine without sensors");
        put(
            folder.path(),
            &[
                ("hwmon/hwmon0/name", "coretemp"),
                ("hwmon/hwmon0/temp1_input", "61000"),
                ("hwmon/hwmon0/temp1_label", "Package id 0"),
                ("hwmon/hwmon0/temp1_crit", "100000"),
                ("hwmon/hwmon0/fan1_input", "90000"),
                ("hwmon/hwmon1/temp2_input", "40500"),
                ("thermal/cooling_device0/type", "Processor"),
                ("thermal/thermal_zone0/type", "acpitz"),
                ("thermal/thermal_zone0/temp", "52000"),
                ("thermal/thermal_zone0/trip_point_0_type", "critical"),
                ("thermal/thermal_zone0/trip_point_0_temp", "105000"),
                ("thermal/thermal_zone0/trip_point_1_type", "hot"),
                ("thermal/thermal_zone0/trip_point_1_temp", "98000"),
                ("thermal/thermal_zone0/trip_point_2_type", "passive"),
                ("thermal/thermal_zone0/trip_point_2_temp", "60000"),
            ],
        );
        let expected = [
            ("coretemp Package id 0".to_owned(), 61_000, Some(100_000)),
            ("hwmon temp2".to_owned(), 40_500, None),
            ("acpitz".to_owned(), 52_000, Some(98_000)),
        ];
        assert_eq!(said(folder.path()), expected);
    }

    #[test]
    fn rubbish_is_no_temperature_and_no_limit() {
        let folder = tempfile::tempdir().unwrap();
        let limits = ["0", "-1000", "127000", "2147483647", "99999999999", "20800", "", "hot"];
        for (number, limit) in (1..).zip(limits) {
            let file = |what| format!("hwmon/hwmon0/temp{number}_{what}");
            put(
                folder.path(),
                &[(file("input").as_str(), "45000"), (file("crit").as_str(), limit)],
            );
        }
        let readings = read(folder.path());
        assert_eq!(readings.len(), limits.len());
        assert!(readings.iter().all(|reading| reading.critical_milli.is_none()), "{readings:?}");
        for (number, input) in (1..).zip(["-128000", "0", "255000", "", "n/a"]) {
            let file = |what| format!("hwmon/hwmon1/temp{number}_{what}");
            put(
                folder.path(),
                &[(file("input").as_str(), input), (file("crit").as_str(), "90000")],
            );
        }
        put(
            folder.path(),
            &[
                ("hwmon/hwmon2/temp1_input", "95000"),
                ("hwmon/hwmon2/temp1_fault", "1"),
                ("thermal/thermal_zone0/temp", "-5000"),
                ("thermal/thermal_zone0/type", "x86_pkg_temp"),
            ],
        );
        assert_eq!(read(folder.path()).len(), limits.len());
    }
}
