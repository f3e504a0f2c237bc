//! Waiting for a replicated disk for as long as it makes progress.

use std::time::{Duration, Instant};

use anyhow::ensure;
use proto::v1::{DiskCopyStatus, ReplicatedDisk};
use tests::lab::replicated::{current_nodes, is_settled};
use tests::lab::slowdown::host_time;

use crate::site::Site;

/// Longer than a node waits before it attaches a failed copy again.
pub(crate) const NO_PROGRESS: Duration = Duration::from_secs(120);
/// Ends a wait for an operation that begins again and again.
pub(crate) const LONGEST: Duration = Duration::from_secs(900);
const PRINT_EVERY: Duration = Duration::from_secs(5);

/// Waits until a VM's first disk fulfils a condition, and prints its progress.
pub(crate) fn until(
    site: &Site,
    (asked, vm): (u32, &str),
    what: &str,
    mut condition: impl FnMut(&ReplicatedDisk) -> anyhow::Result<bool>,
) -> anyhow::Result<ReplicatedDisk> {
    let began = Instant::now();
    let (mut last, mut changed, mut printed) = (String::new(), began, began);
    loop {
        let line = match site.lab.replicated_disk(asked, vm) {
            Ok(disk) if condition(&disk)? => return Ok(disk),
            Ok(disk) => summary(&disk),
            Err(error) => format!("{error:#}"),
        };
        if line != last {
            (last, changed) = (line, Instant::now());
        }
        if changed > printed && printed.elapsed() > PRINT_EVERY {
            site.say(&format!("  {last}"));
            printed = Instant::now();
        }
        let may_wait =
            changed.elapsed() < host_time(NO_PROGRESS) && began.elapsed() < host_time(LONGEST);
        ensure!(may_wait, "waited {:.0?} in vain until {what}: {last}", began.elapsed());
        // Asking takes CPU time from the operation.
        std::thread::sleep((began.elapsed() / 10).clamp(PRINT_EVERY / 25, PRINT_EVERY / 3));
    }
}

/// Waits until the disk of a running or stopped VM is in sync, and returns the copies' nodes.
pub(crate) fn settled(site: &Site, asked: u32, vm: &str) -> anyhow::Result<Vec<u32>> {
    let disk = until(site, (asked, vm), "the copies are in sync", |disk| Ok(is_settled(disk)))?;
    Ok(current_nodes(&disk))
}

/// The copy whose node is sending the disk to another node.
pub(crate) fn sender(disk: &ReplicatedDisk) -> Option<&DiskCopyStatus> {
    disk.copies.iter().find(|copy| copy.activity.starts_with("copying"))
}

fn summary(disk: &ReplicatedDisk) -> String {
    let mut line = format!("{} is {}", disk.image, disk.state);
    for copy in &disk.copies {
        line += &format!("; {} {} {}", copy.node, copy.standing, copy.state);
        if let Some(percent) = copy.progress_percent {
            line += &format!(" {percent} %");
        }
        if !copy.activity.is_empty() {
            let (done, total) = (copy.activity_done_bytes >> 20, copy.activity_total_bytes >> 20);
            line += &format!(", {} ({done} of {total} MiB)", copy.activity);
        }
        if !copy.problem.is_empty() {
            line += &format!(" ({})", copy.problem);
        }
    }
    line
}
