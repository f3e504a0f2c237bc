//! Runs `smartctl --json` on an ATA, NVMe or SCSI disk, and judges its health.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::v1::SmartStatus;
use serde_json::Value;
use subprocess::{Error, Finished, Program};

use super::printable;

/// `--nocheck=standby` leaves a sleeping disk alone.
const OPTIONS: [&str; 6] =
    ["--json=c", "--nocheck=standby", "--info", "--health", "--attributes", "--log=ssd"];
const LIMIT: Duration = Duration::from_secs(30);
const WORN_PERCENT: u64 = 90;

/// ATA attributes whose normalized value is the percentage of life that is left. Their numbers
/// differ among vendors, and smartctl knows their names only for the drives in its database.
const LIFE_LEFT: [&str; 6] = [
    "Percent_Lifetime_Remain",
    "Percent_Life_Remaining",
    "Remaining_Lifetime_Perc",
    "SSD_Life_Left",
    "Wear_Leveling_Count",
    "Media_Wearout_Indicator",
];
/// The bits of NVMe's critical warning, except the temperature's.
const NVME_FAULTS: [(u64, &str); 4] = [
    (0x01, "its spare blocks are running out"),
    (0x04, "its reliability is degraded"),
    (0x08, "it has become read-only"),
    (0x10, "its power-loss protection has failed"),
];
const NVME_TEMPERATURE: u64 = 0x02;

/// Reads the status of the disk at `path`. If it gives none now, the figures of `last` remain, so
/// that a failing disk does not recover by falling asleep. Blocking.
pub fn read(path: &str, last: Option<SmartStatus>) -> SmartStatus {
    let smartctl = Program::new("smartctl", "smartmontools").args(OPTIONS).args([path]);
    update(smartctl.limit(LIMIT).die_with_agent().output(), last)
}

fn update(finished: Result<Finished, Error>, last: Option<SmartStatus>) -> SmartStatus {
    // The exit status is a bit mask that is not 0 for a failing disk, so only the output counts.
    match finished.map_err(|error| error.to_string()).and_then(|it| parse(&it.stdout)) {
        Ok(status) => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            SmartStatus { read_unix_ms: u64::try_from(now.as_millis()).ok(), ..status }
        }
        Err(note) => {
            let unknown = || SmartStatus { health: "unknown".to_owned(), ..SmartStatus::default() };
            SmartStatus { note, ..last.unwrap_or_else(unknown) }
        }
    }
}

/// The error says why the output has no status.
fn parse(output: &str) -> Result<SmartStatus, String> {
    let report: Value = serde_json::from_str(output)
        .map_err(|error| format!("the output of smartctl cannot be read: {error}"))?;
    let passed = report["smart_status"]["passed"].as_bool().ok_or_else(|| why_absent(&report))?;
    let (faults, wear) = (faults(&report, passed), wear_percent(&report));
    let worn = wear.filter(|percent| *percent >= WORN_PERCENT);
    let worn = worn.map(|percent| format!("{percent} % of its rated endurance is used"));
    let levels =
        [("failing", faults), ("worn", worn.into_iter().collect()), ("warning", warnings(&report))];
    let health = levels.iter().find(|level| !level.1.is_empty()).map_or("ok", |level| level.0);
    let narrow = |value: Option<u64>| u32::try_from(value?).ok();
    Ok(SmartStatus {
        health: health.to_owned(),
        findings: levels.into_iter().flat_map(|level| level.1).collect(),
        wear_percent: narrow(wear),
        temperature_celsius: narrow(report["temperature"]["current"].as_u64()),
        power_on_hours: report["power_on_time"]["hours"].as_u64(),
        media_errors: media_errors(&report),
        ..SmartStatus::default()
    })
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn attributes(report: &Value) -> &[Value] {
    items(&report["ata_smart_attributes"]["table"])
}

fn nvme(report: &Value, key: &str) -> Option<u64> {
    report["nvme_smart_health_information_log"][key].as_u64()
}

/// The count in an ATA attribute. Vendors pack other figures into the raw value, and smartctl's
/// text begins with the count.
fn count(report: &Value, id: u64) -> Option<u64> {
    let attribute = attributes(report).iter().find(|it| it["id"] == id)?;
    attribute["raw"]["string"].as_str()?.split([' ', '/']).next()?.parse().ok()
}

fn why_absent(report: &Value) -> String {
    let messages = items(&report["smartctl"]["messages"]);
    let texts: Vec<&str> = messages.iter().filter_map(|it| it["string"].as_str()).collect();
    if texts.iter().any(|text| text.starts_with("Device is in ")) {
        "the disk is asleep, and was not woken".to_owned()
    } else if report["smart_support"]["enabled"] == false {
        "SMART is disabled: enable it with `smartctl --smart=on`".to_owned()
    } else {
        printable(texts.first().copied().unwrap_or("the disk reports no SMART status"))
    }
}

fn faults(report: &Value, passed: bool) -> Vec<String> {
    let failed = |it: &&Value| it["when_failed"] == "now" && it["flags"]["prefailure"] == true;
    let names = attributes(report).iter().filter(failed).filter_map(|it| it["name"].as_str());
    let mut faults: Vec<String> =
        names.map(|name| format!("{} has reached its threshold", printable(name))).collect();
    let critical = nvme(report, "critical_warning").unwrap_or(0);
    faults.extend(NVME_FAULTS.iter().filter(|it| critical & it.0 != 0).map(|it| it.1.to_owned()));
    faults.extend(report["smart_status"]["scsi"]["ie_string"].as_str().map(printable));
    // smartctl also fails an NVMe drive that is only too warm.
    if faults.is_empty() && !passed && critical != NVME_TEMPERATURE {
        faults.push("its self-assessment has failed".to_owned());
    }
    faults
}

fn warnings(report: &Value) -> Vec<String> {
    let counts = [
        ("pending sectors", count(report, 197)),
        ("uncorrectable sectors", count(report, 198)),
        ("media errors", nvme(report, "media_errors")),
    ];
    let mut warnings = Vec::new();
    for (what, count) in counts {
        warnings.extend(count.filter(|it| *it > 0).map(|count| format!("{what}: {count}")));
    }
    if nvme(report, "critical_warning").unwrap_or(0) & NVME_TEMPERATURE != 0 {
        warnings.push("its temperature is out of range".to_owned());
    }
    warnings
}

fn media_errors(report: &Value) -> Option<u64> {
    let ata = [5, 197].into_iter().filter_map(|id| count(report, id)).reduce(u64::saturating_add);
    ata.or(nvme(report, "media_errors")).or(report["scsi_grown_defect_list"].as_u64())
}

fn wear_percent(report: &Value) -> Option<u64> {
    let pages = items(&report["ata_device_statistics"]["pages"]);
    let mut statistics = pages.iter().flat_map(|page| items(&page["table"]));
    let standard = statistics.find(|it| it["name"] == "Percentage Used Endurance Indicator");
    let is_known = report["in_smartctl_database"] == true;
    let life_left = LIFE_LEFT.iter().filter(|_| is_known).find_map(|name| {
        attributes(report).iter().find(|it| it["name"] == *name)?["value"].as_u64()
    });
    nvme(report, "percentage_used")
        .or(report["scsi_percentage_used_endurance_indicator"].as_u64())
        .or(standard.and_then(|it| it["value"].as_u64()))
        .or(life_left.map(|left| 100_u64.saturating_sub(left)))
}

/// The samples are not recorded. They are written from the format that the source of smartmontools
/// 7.3 and 7.4 prints, which is the same for these keys, and leave out most other keys.
#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn judged(report: &Value) -> (String, String, Option<u32>, Option<u64>) {
        let status = parse(&report.to_string()).unwrap();
        (status.health, status.findings.join("; "), status.wear_percent, status.media_errors)
    }

    fn expect(
        report: &Value,
        health: &str,
        findings: &str,
        wear: Option<u32>,
        errors: Option<u64>,
    ) {
        assert_eq!(judged(report), (health.to_owned(), findings.to_owned(), wear, errors));
    }

    fn attribute(id: u8, name: &str, value: u8, raw: &str) -> Value {
        json!({
            "id": id, "name": name, "value": value, "worst": value, "thresh": 10, "when_failed": "",
            "flags": {"value": 51, "prefailure": id == 5}, "raw": {"value": 1_u64 << 32, "string": raw},
        })
    }

    #[test]
    fn ata_disks() {
        let mut report = json!({
            "in_smartctl_database": true,
            "smart_status": {"passed": true},
            "ata_smart_attributes": {"revision": 1, "table": [
                attribute(5, "Reallocated_Sector_Ct", 99, "8 (0 1)"),
                attribute(177, "Wear_Leveling_Count", 93, "120"),
                attribute(197, "Current_Pending_Sector", 100, "0"),
            ]},
            "power_on_time": {"hours": 26_280},
            "temperature": {"current": 34},
        });
        expect(&report, "ok", "", Some(7), Some(8));
        let status = parse(&report.to_string()).unwrap();
        assert_eq!((status.temperature_celsius, status.power_on_hours), (Some(34), Some(26_280)));

        report["in_smartctl_database"] = json!(false);
        report["ata_smart_attributes"]["table"][2]["raw"]["string"] = json!("2");
        expect(&report, "warning", "pending sectors: 2", None, Some(10));

        report["ata_smart_attributes"]["table"][2]["raw"]["string"] = json!("0");
        report["ata_device_statistics"] = json!({"pages": [{"number": 7, "table": [
            {"offset": 8, "name": "Percentage Used Endurance Indicator", "size": 1, "value": 90},
        ]}]});
        expect(&report, "worn", "90 % of its rated endurance is used", Some(90), Some(8));

        report["ata_device_statistics"] = Value::Null;
        report["ata_smart_attributes"]["table"][0]["when_failed"] = json!("past");
        expect(&report, "ok", "", None, Some(8));
        report["ata_smart_attributes"]["table"][0]["when_failed"] = json!("now");
        expect(
            &report,
            "failing",
            "Reallocated_Sector_Ct has reached its threshold",
            None,
            Some(8),
        );
    }

    #[test]
    fn nvme_disks() {
        let report = |warning: u8, used: u8| {
            json!({
                "smart_status": {"passed": warning == 0, "nvme": {"value": warning}},
                "nvme_smart_health_information_log":
                    {"critical_warning": warning, "percentage_used": used, "media_errors": 0},
            })
        };
        expect(&report(0, 89), "ok", "", Some(89), Some(0));
        expect(&report(2, 0), "warning", "its temperature is out of range", Some(0), Some(0));
        let findings = "its reliability is degraded; 255 % of its rated endurance is used";
        expect(&report(4, 255), "failing", findings, Some(255), Some(0));
        expect(&report(0x20, 1), "failing", "its self-assessment has failed", Some(1), Some(0));
    }

    #[test]
    fn scsi_disks() {
        let mut report = json!({
            "smart_status": {"passed": true},
            "scsi_percentage_used_endurance_indicator": 3,
            "scsi_grown_defect_list": 12,
        });
        expect(&report, "ok", "", Some(3), Some(12));
        let cause = "FAILURE PREDICTION THRESHOLD EXCEEDED";
        report["smart_status"] =
            json!({"passed": false, "scsi": {"asc": 93, "ascq": 0, "ie_string": cause}});
        expect(&report, "failing", cause, Some(3), Some(12));
    }

    #[test]
    fn without_an_answer_the_last_status_remains() {
        let ended = |code: i32, stdout: String| -> Result<Finished, Error> {
            Ok(Finished { code: Some(code), stdout, stderr: String::new() })
        };
        let failing =
            update(ended(8, json!({"smart_status": {"passed": false}}).to_string()), None);
        assert!(failing.health == "failing" && failing.read_unix_ms.is_some(), "{failing:?}");
        let says = |text: &str| json!({"smartctl": {"messages": [{"string": text}]}}).to_string();
        let disabled = json!({"smart_support": {"available": true, "enabled": false}});
        let missing = Program::new("no-such-smartctl", "smartmontools").output();
        for (finished, note) in [
            (ended(2, says("Device is in STANDBY mode, exit(2)")), "asleep"),
            (ended(1, says("/dev/vda: Unable to detect device type")), "Unable to detect"),
            (ended(0, disabled.to_string()), "SMART is disabled"),
            (ended(0, "[]".to_owned()), "no SMART status"),
            (ended(1, "Usage".to_owned()), "cannot be read"),
            (missing, "install the package smartmontools"),
        ] {
            let status = update(finished, Some(failing.clone()));
            assert!(status.note.contains(note), "{status:?}");
            assert_eq!(SmartStatus { note: String::new(), ..status }, failing);
        }
        assert_eq!(update(ended(1, String::new()), None).health, "unknown");
    }
}
