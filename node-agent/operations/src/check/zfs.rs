//! Checks ZFS on this node: its packages, its zpools, its module for the next boot, and the memory of its cache.

use std::fs;

use cluster::Consistency;
use proto::documents::PoolSpec;

use super::{Finding, LocalNode};
use crate::config::Config;
use crate::failure::Failure;
use crate::host::zfs_cache::ZfsCache;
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
    let Some(cache) = ZfsCache::read() else { return Ok(None) };
    let added = node.store.node_document(&node.name, Consistency::Stale).await?.reserved_memory;
    let own_bytes = crate::host::reserve::bytes(config);
    Ok(Some(compare(node.name.as_str(), cache, own_bytes, added.map_or(0, |size| size.0))))
}

/// The ARC shrinks too slowly for a VM that starts or fills its memory, so VMs must not be promised its share.
fn compare(node: &str, cache: ZfsCache, own_bytes: u64, added_bytes: u64) -> Finding {
    let (max_mib, kept_mib) = (cache.max_bytes >> 20, own_bytes.saturating_add(added_bytes) >> 20);
    let found = format!("the ARC may take {max_mib} MiB, and the host keeps {kept_mib} MiB");
    if max_mib <= kept_mib {
        return Finding::ok(found);
    }
    let limit_mib = proposed_limit_mib(cache);
    let mut steps = Vec::new();
    if limit_mib < max_mib {
        let bytes = limit_mib << 20;
        steps.push(format!(
            "write {bytes} to /sys/module/zfs/parameters/zfs_arc_max, and \
             `options zfs zfs_arc_max={bytes}` to /etc/modprobe.d/zfs.conf"
        ));
    }
    if limit_mib > added_bytes >> 20 {
        steps.push(format!(
            "run `clusterctl config set nodes/{node} reserved_memory={limit_mib}MiB`"
        ));
    }
    Finding::warning(found, steps.join("; "))
}

fn proposed_limit_mib(cache: ZfsCache) -> u64 {
    let (max_mib, host_mib) = (cache.max_bytes >> 20, cache.host_bytes >> 20);
    // The default is half of the memory or more, so the operator chose such a limit.
    if max_mib <= host_mib / 4 {
        return max_mib;
    }
    // A loaded module ignores a limit that is not above the minimum, or is below 64 MiB.
    let lowest_mib = ((cache.min_bytes >> 20) + 1).max(64);
    (host_mib / 16).max(lowest_mib).min(max_mib)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Level;

    fn cache_of(min_mib: u64, max_gib: u64) -> ZfsCache {
        let (min_bytes, max_bytes) = (min_mib << 20, max_gib << 30);
        ZfsCache { size_bytes: 0, min_bytes, max_bytes, host_bytes: 64 << 30 }
    }

    #[test]
    fn the_proposed_limit_suits_a_changed_minimum() {
        assert_eq!(proposed_limit_mib(cache_of(8192, 63)), 8193);
        assert_eq!(proposed_limit_mib(cache_of(32, 63)), 4096);
        assert_eq!(proposed_limit_mib(cache_of(32, 8)), 8192);
        assert_eq!(proposed_limit_mib(cache_of(32 << 10, 32)), 32 << 10);
    }

    #[test]
    fn the_cache_must_fit_into_the_hosts_reserve() {
        let check = |max_gib: u64, added_gib: u64| {
            compare("n1", cache_of(2048, max_gib), 1 << 30, added_gib << 30)
        };
        let default = check(63, 0);
        assert_eq!([default.level, check(4, 4).level], [Level::Warning, Level::Ok]);
        assert!(default.remedy.contains("zfs_arc_max=4294967296"));
        assert!(default.remedy.contains("reserved_memory=4096MiB"));
        assert!(!check(63, 6).remedy.contains("reserved_memory"));
        let reserve = "run `clusterctl config set nodes/n1 reserved_memory=8192MiB`";
        assert_eq!(check(8, 0).remedy, reserve);
    }
}
