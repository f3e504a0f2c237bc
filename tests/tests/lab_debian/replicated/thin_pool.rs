//! The kernel's view of a node's thin pool.

use anyhow::Context;

use crate::site::Site;

#[derive(Debug)]
pub(crate) struct ThinPool {
    pub(super) device: String,
    pub(crate) used_chunks: u64,
    pub(crate) free_bytes: u64,
    /// `rw`, `ro` or `out_of_data_space`.
    pub(super) mode: String,
}

impl ThinPool {
    /// The pool below the replicated pool `data`.
    pub(crate) fn on(site: &Site, node: u32) -> anyhow::Result<Self> {
        const STATUS: &str = "set -- $(printf /var/lib/holdfast/pools/data/.thin | sha256sum); \
            name=$(printf holdfast-%.12s-pool $1); echo $name; dmsetup status --noflush $name";
        let status = site.sh(node, STATUS)?;
        Self::parse(&status).with_context(|| format!("the thin pool of node{node}: {status}"))
    }

    fn parse(status: &str) -> Option<Self> {
        let words: Vec<&str> = status.split_whitespace().collect();
        let [device, _, _, "thin-pool", _, _, data, _, mode, ..] = words[..] else { return None };
        let (used, total) = data.split_once('/')?;
        let used_chunks: u64 = used.parse().ok()?;
        let free_bytes = (total.parse::<u64>().ok()? - used_chunks) << 16;
        Some(Self { device: device.into(), used_chunks, free_bytes, mode: mode.into() })
    }
}
