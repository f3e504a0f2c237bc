//! The keys of pools whose disks are block devices: their defaults, and what they may contain.
//!
//! The values become arguments of programs, so none may start with `-` or contain a separator.

use core::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use super::PoolSpec;
use super::nfs::is_server;
use crate::{ByteSize, Name, TimeSpan};

const RESYNC_RATE: ByteSize = ByteSize(100 << 20);
const REPLACE_AFTER: TimeSpan = TimeSpan::from_ms(10 * 60_000);
const VERIFY_EVERY: TimeSpan = TimeSpan::from_ms(30 * 86_400_000);

impl PoolSpec {
    /// Whether replication traffic goes through WireGuard.
    #[must_use]
    pub fn encrypts(&self) -> bool {
        self.encrypt.unwrap_or(true)
    }

    /// Whether new disks of a replicated pool are thin volumes.
    #[must_use]
    pub fn is_thin(&self) -> bool {
        self.thin.unwrap_or(false)
    }

    /// One node's budget for resyncs, moves and comparisons.
    #[must_use]
    pub fn resync_bytes_per_second(&self) -> u64 {
        self.resync_rate.unwrap_or(RESYNC_RATE).0
    }

    /// How long a copy may stay out of reach before a new one is made on another node.
    #[must_use]
    pub fn replace_delay(&self) -> Duration {
        self.replace_after.unwrap_or(REPLACE_AFTER).into()
    }

    /// The time between two scheduled comparisons of a disk's copies. `None`: never.
    #[must_use]
    pub fn verify_interval(&self) -> Option<Duration> {
        let interval = Duration::from(self.verify_every.unwrap_or(VERIFY_EVERY));
        (!interval.is_zero()).then_some(interval)
    }

    /// Whether `nodes` allows this node. The caller also excludes witnesses.
    #[must_use]
    pub fn includes(&self, node: &Name) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.contains(node))
    }

    /// Whether `address` is inside `network`. False if the pool has no `network`.
    #[must_use]
    pub fn in_network(&self, address: IpAddr) -> bool {
        let Some((network, prefix)) = self.network.as_deref().and_then(parse_network) else {
            return false;
        };
        let common_bits = match (network, address) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        common_bits >= prefix
    }

    /// The Ceph user, without `client.`.
    #[must_use]
    pub fn ceph_user(&self) -> &str {
        self.user.as_deref().unwrap_or("admin")
    }
}

/// The address and the prefix length of a network in CIDR notation.
pub(super) fn parse_network(text: &str) -> Option<(IpAddr, u32)> {
    let (address, prefix) = text.split_once('/')?;
    let (address, prefix): (IpAddr, u32) = (address.parse().ok()?, prefix.parse().ok()?);
    (1..=if address.is_ipv4() { 32 } else { 128 }).contains(&prefix).then_some((address, prefix))
}

/// `HOST`, `HOST:PORT`, an IPv6 address or `[ADDRESS]:PORT`.
pub(super) fn is_endpoint(text: &str) -> bool {
    is_server(text)
        || text.rsplit_once(':').is_some_and(|(host, port)| {
            is_server(host)
                && host.parse::<Ipv6Addr>().is_err()
                && port.bytes().all(|byte| byte.is_ascii_digit())
                && port.parse::<u16>().is_ok_and(|port| port != 0)
        })
}

fn is_word(text: &str, longest: usize, punctuation: &[u8]) -> bool {
    text.len() <= longest
        && text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

/// The name of a volume group, a logical volume or a Ceph pool.
pub(super) fn is_storage_name(text: &str) -> bool {
    is_word(text, 48, b"_.-")
}

/// A ZFS dataset below a zpool's top. It leaves room for the names of zvols and their snapshots.
pub(super) fn is_dataset(text: &str) -> bool {
    text.len() <= 100
        && text.contains('/')
        && text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.split('/').all(|part| is_word(part, 100, b"_.-:"))
}

/// The name of an iSCSI target, or of a Ceph or CHAP user.
pub(super) fn is_identifier(text: &str) -> bool {
    is_word(text, 223, b"_.-:@")
}

pub(super) fn is_device(path: &str) -> bool {
    path.strip_prefix("/dev/").is_some_and(|rest| {
        is_word(rest, 1024, b"_.-:@/+=#[]")
            && rest.split('/').all(|part| !["", ".."].contains(&part))
    })
}

pub(super) fn are_nodes(nodes: &[Name]) -> bool {
    let distinct = |(index, node): (usize, &Name)| !nodes[..index].contains(node);
    (2..=1000).contains(&nodes.len()) && nodes.iter().enumerate().all(distinct)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::documents::StorageDocument;
    use crate::documents::parse::parse;

    const RBD: &str = "kind = 'rbd'\nmonitors = ['mon1']\nceph_pool = 'vms'\n";
    const LUN: &str = "kind = 'lvm'\nvg = 'san'\ndevice = '/dev/mapper/mpatha'\n";
    const ISCSI: &str = "kind = 'lvm'\nvg = 'san'\nportal = '192.0.2.1:3260'\n\
                         target = 'iqn.2026-01.example:vms'\nlun = 1\n";
    const THIN: &str = "kind = 'lvm-thin'\nvg = 'local'\nthin_pool = 'data'\n";

    fn pool(keys: &str) -> Result<PoolSpec, String> {
        let document: StorageDocument =
            parse(&format!("[pools.a]\npath = '/srv/a'\n{keys}")).map_err(|it| it.to_string())?;
        Ok(document.pools.into_values().next().unwrap())
    }

    fn replicated(keys: &str) -> Result<PoolSpec, String> {
        pool(&format!("kind = 'replicated'\n{keys}"))
    }

    #[test]
    fn a_replicated_pool_has_safe_defaults() {
        let spec = replicated("").unwrap();
        assert!(spec.encrypts() && spec.includes(&"n1".parse().unwrap()));
        assert_eq!(spec.resync_bytes_per_second(), 100 << 20);
        assert_eq!(spec.replace_delay(), Duration::from_secs(600));
        assert_eq!(spec.verify_interval(), Some(Duration::from_secs(30 * 86_400)));
        let spec =
            replicated("encrypt = false\nverify_every = '0s'\nnodes = ['n2', 'n3']").unwrap();
        assert!(!spec.encrypts() && !spec.includes(&"n1".parse().unwrap()));
        assert_eq!(spec.verify_interval(), None);
    }

    #[test]
    fn addresses_are_matched_against_the_network() {
        for (network, address, inside) in [
            ("10.1.2.0/23", "10.1.3.255", true),
            ("10.1.2.0/23", "10.1.4.0", false),
            ("10.1.2.3/32", "10.1.2.3", true),
            ("10.1.2.0/23", "fd00::1", false),
            ("fd00::/64", "fd00::1", true),
            ("fd00::/64", "fd00:0:0:1::1", false),
        ] {
            let spec = replicated(&format!("network = '{network}'")).unwrap();
            assert_eq!(spec.in_network(address.parse().unwrap()), inside, "{network} {address}");
        }
    }

    #[test]
    fn values_that_a_program_could_misread_are_refused() {
        for keys in [
            "vg = '--force'",
            "vg = 'a/b'",
            "vg = ''",
            "nodes = ['n1']",
            "nodes = ['n1', 'n1']",
            "network = '10.0.0.0'",
            "network = '10.0.0.0/33'",
            "resync_rate = 0",
            "replace_after = '1s'",
            "verify_every = '1s'",
        ] {
            let key = keys.split(' ').next().unwrap();
            let error = replicated(keys).unwrap_err();
            assert!(error.contains(&format!("`{key}` is refused")), "{keys}: {error}");
        }
        for endpoint in ["mon1", "mon1:3300", "192.0.2.1:6789", "fd00::1", "[fd00::1]:3300"] {
            assert!(is_endpoint(endpoint), "{endpoint}");
        }
        for endpoint in ["", "-m", "a,b", "a:0", "a:+1", "a:65536", "a:1:2", "a:1/0"] {
            assert!(!is_endpoint(endpoint), "{endpoint}");
        }
        assert!(is_device("/dev/disk/by-path/ip-192.0.2.1:3260-iscsi-iqn.2026-01.a:b-lun-1"));
        for device in ["sdb", "/dev/", "/dev/a/../../etc/passwd", "/dev/a,b", "/dev/a\"b"] {
            assert!(!is_device(device), "{device}");
        }
    }

    #[test]
    fn keys_go_with_the_kind() {
        let chap = format!("{ISCSI}user = 'u'\nsecret = 's'\n");
        for keys in [RBD, LUN, ISCSI, THIN, chap.as_str()] {
            pool(keys).unwrap();
        }
        for (keys, expected) in [
            (RBD.replace("ceph_pool = 'vms'", ""), "needs `ceph_pool`"),
            (THIN.replace("thin_pool = 'data'", ""), "needs `thin_pool`"),
            (ISCSI.replace("lun = 1", ""), "needs either `device`, or"),
            (format!("{ISCSI}device = '/dev/sdb'"), "needs either `device`, or"),
            (format!("{ISCSI}user = 'u'"), "CHAP needs"),
            (format!("{LUN}user = 'u'\nsecret = 's'"), "CHAP needs"),
            (format!("{RBD}vg = 'a'"), "`vg` is only for pools of kind `replicated` or `lvm` or"),
            (format!("{THIN}encrypt = true"), "`encrypt` is only for pools of kind `replicated`"),
        ] {
            let error = pool(&keys).unwrap_err();
            assert!(error.contains(expected), "{keys}: {error}");
        }
    }

    #[test]
    fn the_list_of_kinds_has_those_of_the_schema() {
        use crate::documents::PoolKind;
        use crate::schema::{Described, Shape};

        let words: Vec<&str> = PoolKind::EVERY.iter().copied().map(PoolKind::word).collect();
        assert!(matches!(PoolKind::SHAPE, Shape::Words(known) if words == known), "{words:?}");
    }

    #[test]
    fn a_zfs_pool_has_a_dataset_of_its_own() {
        let zfs = |dataset: &str| format!("kind = 'zfs'\ndataset = '{dataset}'\n");
        for dataset in ["tank", "tank/", "-r/a", "1/a", "a//b", "a/..", "a/b@c", "a/b c", "a/b%c"] {
            assert!(pool(&zfs(dataset)).unwrap_err().contains("`dataset` is refused"), "{dataset}");
        }
        assert!(pool("kind = 'zfs'").unwrap_err().contains("needs `dataset`"));
        let beside = |other: &str| {
            pool(&format!("{}[pools.b]\npath = '/srv/b'\n{}", zfs("tank/a/b"), zfs(other)))
        };
        for other in ["tank/a", "tank/a/b", "tank/a/b/c"] {
            assert!(beside(other).unwrap_err().contains("uses the same storage"), "{other}");
        }
        beside("tank/a/bc").unwrap();
    }

    #[test]
    fn two_pools_do_not_manage_the_same_storage() {
        let both = |a: &str, b: &str| pool(&format!("{a}[pools.b]\npath = '/srv/b'\n{b}"));
        let in_san = "kind = 'replicated'\nvg = 'san'\n";
        let other_vg = LUN.replace("'san'", "'other'");
        for (a, b) in
            [(RBD, RBD), (THIN, THIN), (LUN, in_san), (in_san, ISCSI), (LUN, other_vg.as_str())]
        {
            assert!(both(a, b).unwrap_err().contains("uses the same storage"), "{a}{b}");
        }
        both(THIN, "kind = 'replicated'\nvg = 'local'\n").unwrap();
        both(RBD, &RBD.replace("vms", "other")).unwrap();
        let error = both("kind = 'replicated'\n", "kind = 'replicated'\nnetwork = '10.0.0.0/8'");
        assert!(error.unwrap_err().contains("the same `network`"));
        let error = replicated("[pools.b]\nkind = 'shared-dir'\npath = '/srv'").unwrap_err();
        assert!(error.contains("inside shared pool `b`"), "{error}");
    }
}
