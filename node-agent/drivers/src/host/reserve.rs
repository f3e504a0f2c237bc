//! The memory that a node keeps for the host, and so does not offer to VMs.
//!
//! The default of a new node follows the host's memory. A node that an earlier release set up keeps the default of
//! that release: a larger reserve could leave its VMs without room for a restart or a failover.

use super::hardware::memory_total_bytes;
use crate::config::{Config, LEAST_RESERVE_MIB};

/// An empty file in the data directory of a new node.
const MARKER: &str = "scaled-memory-reserve";

/// The default for a host with this much memory. Small hosts keep most of theirs for VMs.
fn scaled_bytes(total_bytes: u64) -> u64 {
    let mib = total_bytes >> 20;
    let (middle, top) = (mib.clamp(4 << 10, 20 << 10) - (4 << 10), mib.saturating_sub(20 << 10));
    // In steps, because the total differs a little between kernels.
    ((1 + (middle / 8 + top / 64) / LEAST_RESERVE_MIB) * LEAST_RESERVE_MIB) << 20
}

fn is_chosen(config: &Config) -> bool {
    config.sets_reserve || config.reserve_memory_mib != LEAST_RESERVE_MIB
}

/// Gives a node that belongs to no cluster yet the scaled default, from now on.
pub fn mark_new_node(config: &Config) {
    let path = config.data_dir.join(MARKER);
    if let Err(error) = std::fs::write(&path, "") {
        tracing::warn!("cannot write {}: {error}", path.display());
    }
}

/// This node's reserve, without the `reserved_memory` of its document.
#[must_use]
pub fn bytes(config: &Config) -> u64 {
    bytes_of(config, memory_total_bytes())
}

fn bytes_of(config: &Config, total_bytes: u64) -> u64 {
    if !is_chosen(config) && config.data_dir.join(MARKER).exists() {
        return scaled_bytes(total_bytes);
    }
    config.reserve_memory_mib << 20
}

/// How much less than a new node this one reserves, if it offers `offered_bytes` to VMs. 0 if its operator chose the
/// reserve. Reads no disk.
#[must_use]
pub fn missing_bytes(config: &Config, offered_bytes: u64) -> u64 {
    if config.node.witness || is_chosen(config) {
        return 0;
    }
    let total_bytes = memory_total_bytes();
    scaled_bytes(total_bytes).saturating_sub(total_bytes.saturating_sub(offered_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Flags;

    #[test]
    fn the_default_follows_the_hosts_memory() {
        let mib = [0_u64, 1, 4, 8, 16, 64, 256, 1024].map(|gib| scaled_bytes(gib << 30) >> 20);
        assert_eq!(mib, [128, 128, 128, 640, 1664, 2816, 5888, 18176]);
    }

    #[test]
    fn only_a_new_node_without_a_setting_gets_the_scaled_default() {
        let directory = tempfile::tempdir().unwrap();
        let load = |text: &str| {
            let file = directory.path().join("agent.toml");
            std::fs::write(&file, text).unwrap();
            let config = Config::load(&Flags { config: Some(file), ..Flags::default() }).unwrap();
            Config { data_dir: directory.path().to_owned(), ..config }
        };
        let mib = |text: &str| bytes_of(&load(text), 64 << 30) >> 20;
        assert_eq!(mib(""), 128);
        mark_new_node(&load(""));
        assert_eq!(
            ["", "reserve_memory_mib = 128", "reserve_memory_mib = 9"].map(mib),
            [2816, 128, 9]
        );
    }
}
