//! Checks ZFS on this node: its packages, its zpools, its module for the next boot, and the memory of its cache.

use std::fs;

use cluster::Consistency;
use proto::documents::PoolSpec;

use super::{Finding, LocalNode};
use crate::config::Config;
use crate::failure::Failure;
use crate::storage::block::{Program, load_module};
use crate::storage::zfs::{INSTALL, PACKAGE, health, zpool_of};

/// The first program or module that a `zfs` pool lacks. Blocks.
pub(super) fn missing(spec: &PoolSpec) -> Option<Finding> {
    let programs = spec.dataset.as_ref().map(|_| ["zfs", "zpool", "dmsetup"])?;
    let is_missing = |program: &&str| Program::new(program, PACKAGE).find().is_none();
    let found = match programs.into_iter().find(is_missing) {
        Some(program) => format!("the program `{program}` is missing"),
        None if load_module("zfs").is_err() => {
            "the kernel module `zfs` cannot be loaded".to_owned()
        }
        None => return None,
    };
    Some(Finding::failed(found, INSTALL))
}

/// What does not keep a `zfs` pool from working yet. Blocks.
pub(super) fn warnings(spec: &PoolSpec) -> Vec<Finding> {
    let Some(zpool) = spec.dataset.as_deref().map(zpool_of) else { return Vec::new() };
    let degraded = health(zpool).is_ok_and(|state| state == "DEGRADED").then(|| {
        Finding::warning(
            format!("zpool `{zpool}` is degraded"),
            format!("replace the disk that `zpool status {zpool}` names"),
        )
    });
    degraded.into_iter().chain(unbuilt_module()).collect()
}

/// Debian links its newest kernel, which it boots by default.
fn unbuilt_module() -> Option<Finding> {
    let image = fs::read_link("/vmlinuz").or_else(|_| fs::read_link("/boot/vmlinuz")).ok()?;
    let kernel = image.file_name()?.to_str()?.strip_prefix("vmlinuz-")?;
    let probe = Program::new("modinfo", "kmod").args(["-k", kernel, "-n", "zfs"]);
    (probe.output().ok()?.code != Some(0)).then(|| {
        Finding::warning(
            format!("kernel {kernel} has no module `zfs`, so a reboot makes the pool unavailable"),
            format!("apt install linux-headers-{kernel} && dkms autoinstall -k {kernel}"),
        )
    })
}

/// Nothing unless ZFS is loaded.
pub(super) async fn cache(config: &Config, node: &LocalNode) -> Result<Option<Finding>, Failure> {
    let Ok(statistics) = fs::read_to_string("/proc/spl/kstat/zfs/arcstats") else {
        return Ok(None);
    };
    let added = node.store.node_document(&node.name, Consistency::Stale).await?.reserved_memory;
    Ok(compare(&statistics, crate::host::reserve::bytes(config), added.map_or(0, |size| size.0)))
}

/// The ARC shrinks too slowly for a VM that starts or fills its memory, so VMs must not be promised its share.
fn compare(statistics: &str, own_bytes: u64, added_bytes: u64) -> Option<Finding> {
    let line = statistics.lines().find(|line| line.starts_with("c_max "))?;
    let limit_bytes: u64 = line.split_whitespace().next_back()?.parse().ok()?;
    let (limit_mib, kept_mib) = (limit_bytes >> 20, own_bytes.saturating_add(added_bytes) >> 20);
    let found = format!("the ARC may take {limit_mib} MiB, and the host keeps {kept_mib} MiB");
    if limit_mib < kept_mib {
        return Some(Finding::ok(found));
    }
    let remedy = "lower the module parameter `zfs_arc_max`, and add that much to the node's `reserved_memory`";
    Some(Finding::warning(found, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Level;

    #[test]
    fn the_cache_must_fit_into_the_hosts_reserve() {
        let statistics = "name     type data\nc_min    4    33554432\nc_max    4    4294967296\n";
        let level = |added_bytes| compare(statistics, 1 << 30, added_bytes).unwrap().level;
        assert_eq!([level(0), level(4 << 30)], [Level::Warning, Level::Ok]);
        assert_eq!(compare("", 0, 0), None);
    }
}
