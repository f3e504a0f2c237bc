//! Checks that the host's md arrays have all their members.

use super::Finding;
use crate::config::Config;
use crate::host::disks::md::{self, Array};

pub(super) fn check(config: &Config) -> Vec<Finding> {
    if !config.scans_disks() {
        return Vec::new();
    }
    md::arrays().iter().map(finding).collect()
}

fn finding(array: &Array) -> Finding {
    let Array { name, missing, is_rebuilding } = array;
    if *missing == 0 {
        return Finding::ok(format!("{name} has all its disks"));
    }
    let remedy = if *is_rebuilding {
        "wait for the rebuild; /proc/mdstat shows its progress".to_owned()
    } else {
        format!("see `mdadm --detail /dev/{name}`, and replace the failed disk")
    };
    Finding::warning(format!("{name} is degraded: it lacks {missing} of its disks"), remedy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Level;

    #[test]
    fn a_rebuilding_array_is_a_warning_with_its_own_remedy() {
        let [whole, degraded, rebuilding] =
            [(0, false), (1, false), (1, true)].map(|(missing, is_rebuilding)| {
                finding(&Array { name: "md127".to_owned(), missing, is_rebuilding })
            });
        assert_eq!(whole.level, Level::Ok);
        assert_eq!([degraded.level, rebuilding.level], [Level::Warning; 2]);
        assert!(degraded.remedy.contains("/dev/md127") && rebuilding.remedy.starts_with("wait"));
    }
}
