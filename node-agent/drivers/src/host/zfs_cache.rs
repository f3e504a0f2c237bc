//! The size and limits of ZFS's cache, the ARC.

/// From `/proc/spl/kstat/zfs/arcstats`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ZfsCache {
    pub size_bytes: u64,
    /// `c_min`: memory pressure does not shrink the cache below this.
    pub min_bytes: u64,
    /// `c_max`.
    pub max_bytes: u64,
    /// The host's memory, from which ZFS derives the default limits.
    pub host_bytes: u64,
}

impl ZfsCache {
    /// `None` unless ZFS is loaded.
    pub fn read() -> Option<Self> {
        Self::parse(&std::fs::read_to_string("/proc/spl/kstat/zfs/arcstats").ok()?)
    }

    /// Each line has a name, a type and a value.
    fn parse(text: &str) -> Option<Self> {
        let field = |name: &str| -> Option<u64> {
            let line = text.lines().find(|line| line.split_whitespace().next() == Some(name))?;
            line.split_whitespace().nth(2)?.parse().ok()
        };
        Some(Self {
            size_bytes: field("size")?,
            min_bytes: field("c_min")?,
            max_bytes: field("c_max")?,
            host_bytes: field("memory_all_bytes")?,
        })
    }

    /// What ZFS frees under memory pressure. Unlike the page cache, it is not in `MemAvailable`.
    pub fn reclaimable_bytes(self) -> u64 {
        self.size_bytes.saturating_sub(self.min_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cache_above_its_minimum_is_reclaimable() {
        let text = "9 1 0x01 123 33456 1 2\nname   type data\nc      4    700\nc_min  4    100\n\
                    c_max  4    900\ndata_size 4 5\nsize   4    600\nmemory_all_bytes 4 1000\n";
        let cache = ZfsCache::parse(text).unwrap();
        assert_eq!(
            (cache.reclaimable_bytes(), cache.max_bytes, cache.host_bytes),
            (500, 900, 1000)
        );
        assert_eq!(ZfsCache { size_bytes: 40, ..cache }.reclaimable_bytes(), 0);
        assert_eq!(ZfsCache::parse(""), None);
    }
}
