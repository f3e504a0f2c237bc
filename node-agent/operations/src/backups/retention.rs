//! Which backups a retention removes. Hours, days and months are those of UTC; weeks begin on Monday.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use proto::v1::BackupRetention;

use super::catalog::Entry;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The entries that no rule keeps. `entries` are newest first, and each VM counts by itself.
pub(super) fn expired<'a>(entries: &[&'a Entry], keep: &BackupRetention) -> Vec<&'a Entry> {
    let counts = [keep.last, keep.hourly, keep.daily, keep.weekly, keep.monthly, keep.yearly];
    if counts == [0; 6] {
        return Vec::new();
    }
    // For each VM and rule: how many more it keeps, and the period of the last one.
    let mut vms: BTreeMap<&str, [(u32, String); 6]> = BTreeMap::new();
    let mut expired = Vec::new();
    for &entry in entries {
        let rules = vms.entry(entry.label.vm_uuid.as_str());
        let rules = rules.or_insert_with(|| counts.map(|count| (count, String::new())));
        let mut is_kept = false;
        for ((left, last), period) in rules.iter_mut().zip(periods(entry)) {
            if *left > 0 && *last != period {
                (*left, *last, is_kept) = (*left - 1, period, true);
            }
        }
        if !is_kept {
            expired.push(entry);
        }
    }
    expired
}

/// The period that a backup falls into, for each rule.
fn periods(entry: &Entry) -> [String; 6] {
    let at = entry.label.at_unix_ms;
    let date = humantime::format_rfc3339(UNIX_EPOCH + Duration::from_millis(at)).to_string();
    // 1970 began on a Thursday.
    let [hour, day, week] =
        [at / HOUR_MS, at / DAY_MS, (at / DAY_MS + 3) / 7].map(|n| n.to_string());
    [entry.id.clone(), hour, day, week, date[..7].to_owned(), date[..4].to_owned()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::manifest::Label;

    #[test]
    fn each_rule_keeps_the_newest_backup_of_its_periods_for_each_vm() {
        // Hours since 1970: twice on Monday 2 February, on the Sunday before, and on 31 January.
        let made = [("a", 780), ("a", 770), ("a", 750), ("a", 730), ("b", 1)];
        let entries = made.map(|(vm, hour): (&str, u64)| Entry {
            id: format!("{vm}{hour}"),
            label: Label { vm_uuid: vm.to_owned(), at_unix_ms: hour * HOUR_MS, ..Label::default() },
            proven_unix_ms: None,
        });
        let gone = |keep: BackupRetention| -> Vec<String> {
            expired(&entries.each_ref(), &keep).iter().map(|entry| entry.id.clone()).collect()
        };
        let none = BackupRetention::default;
        assert!(gone(none()).is_empty());
        assert_eq!(gone(BackupRetention { last: 2, ..none() }), ["a750", "a730"]);
        assert_eq!(gone(BackupRetention { daily: 9, ..none() }), ["a770"]);
        assert_eq!(gone(BackupRetention { weekly: 9, ..none() }), ["a770", "a730"]);
        assert_eq!(gone(BackupRetention { last: 2, monthly: 2, ..none() }), ["a750"]);
    }
}
