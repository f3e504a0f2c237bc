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
    // The minimum is 1/32 of the memory by default, and ZFS ignores a new limit that is not above
    // it. A limit of up to a quarter of the memory is no default, so the operator chose it.
    let min_mib = cache.min_bytes.div_ceil(1 << 20);
    let limit_mib = if max_mib <= 8 * min_mib { max_mib } else { 2 * min_mib };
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Level;

    #[test]
    fn the_cache_must_fit_into_the_hosts_reserve() {
        let check = |max_gib: u64, added_gib: u64| {
            let cache = ZfsCache { size_bytes: 0, min_bytes: 2 << 30, max_bytes: max_gib << 30 };
            compare("n1", cache, 1 << 30, added_gib << 30)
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
