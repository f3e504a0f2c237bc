//! The storage pools.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use serde::{Deserialize, Serialize};

use super::block_pool::{
    are_nodes, is_dataset, is_device, is_endpoint, is_identifier, is_storage_name, parse_network,
};
use super::nfs::{NfsShare, NfsVersion, is_export, is_server, is_share, is_subdir};
use super::parse::{Document, Faults};
use crate::record::PoolRecord;
use crate::schema::{Described, Shape, table};
use crate::{ByteSize, Name, TimeSpan};

const SPAN_MAX_MS: u64 = 3650 * 86_400_000;

table! {
    /// Storage pools. A pool holds disks, kernels and firmware.
    #[derive(Default)]
    pub struct StorageDocument {
        /// One table per pool, for example `[pools.fast]`.
        #[serde(default)]
        pools: BTreeMap<Name, PoolSpec>, otherwise "none",
            where "at most 1000 pools" => |pools| pools.len() <= 1000;
    }

    /// A storage pool.
    pub struct PoolSpec {
        /// Pool type. `local-dir`: a separate directory on each node. `shared-dir`: one directory
        /// that you mount on all nodes (NFS or a cluster file system). `nfs`: shared like
        /// `shared-dir`, but every node mounts `export` from `server` at `path` automatically.
        /// `smb` and `cephfs`: the same for an SMB share or a Ceph file system; HA VMs can only read them.
        /// `replicated`: each disk has two synchronous copies on the nodes' own disks. `rbd`: a pool
        /// of an existing Ceph cluster. `lvm`: a volume group on a LUN that all nodes reach.
        /// `lvm-thin`: an LVM thin pool on each node. `zfs`: a ZFS dataset on each node.
        /// All but `local-dir`, `lvm-thin` and `zfs` are shared. HA
        /// and automatic migration require all of a VM's files to be in shared pools. Other VMs can
        /// only be migrated manually, together with their disks.
        kind: PoolKind, required;
        /// Directory of the pool. The path is the same on every node. For `replicated`, `rbd`, `lvm`,
        /// `lvm-thin` and `zfs` it is on each node's own disk, and holds imported images and saved memory.
        /// A `replicated` pool without `vg` also keeps its disks there.
        path: String, required, where "an absolute path without `..`" => |path| is_folder(path);
        /// The most space that the pool may promise to disks, in percent of its capacity. A new or
        /// larger disk beyond it is refused. `100` allows no overcommit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        overcommit_limit: Option<u32>, otherwise "no limit, and a warning above 100",
            where "10 to 100000" => |percent| percent.is_none_or(|percent| (10..=100_000).contains(&percent));
        /// Limits the pool to users who have an operator grant on one of these tags. Operators of
        /// the whole cluster can always use it, and VMs keep the disks that they have.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        grant_tags: Vec<String>, otherwise "open to all grants",
            where "at most 256 tags of 1 to 64 letters, digits and _-+." => |tags| {
                tags.len() <= 256 && tags.iter().all(|tag| super::is_tag(tag))
            };
        /// NFS or SMB server. Required for kinds `nfs` and `smb`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        server: Option<String>, otherwise "none",
            where "a host name or an IP address, without a port" => |server| server.as_deref().is_none_or(is_server);
        /// Directory that the NFS server exports. Required for kind `nfs`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        export: Option<String>, otherwise "none",
            where "an absolute path without `..`" => |export| export.as_deref().is_none_or(is_export);
        /// NFS protocol version. Only 4.2 frees space when a guest discards blocks.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        nfs_version: Option<NfsVersion>, otherwise "4.2";
        /// Name of the SMB share. Required for kind `smb`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        share: Option<String>, otherwise "none",
            where "1 to 80 characters that Windows allows in a file name" => |share| share.as_deref().is_none_or(is_share);
        /// For `smb` and `cephfs`, an existing directory in the share or file system.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        subdir: Option<String>, otherwise "/",
            where "an absolute path without `..` or backslashes" => |subdir| subdir.as_deref().is_none_or(is_subdir);
        /// The domain or workgroup of an `smb` pool's `user`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        domain: Option<String>, otherwise "none",
            where "letters, digits and `_.-:@`, starting with a letter or digit" => |domain| domain.as_deref().is_none_or(is_identifier);
        /// The Ceph file system of a `cephfs` pool.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fs_name: Option<String>, otherwise "Ceph's default file system",
            where "at most 48 letters, digits, `_`, `.` and `-`, not starting with `.` or `-`" => |name| name.as_deref().is_none_or(is_storage_name);
        /// LVM volume group. Required for kinds `lvm` and `lvm-thin`. For `replicated`, a volume
        /// group that each node has, to keep disks in logical volumes instead of files.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        vg: Option<String>, otherwise "none",
            where "at most 48 letters, digits, `_`, `.` and `-`, not starting with `.` or `-`" => |vg| vg.as_deref().is_none_or(is_storage_name);
        /// The nodes that keep copies of a `replicated` pool.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        nodes: Option<Vec<Name>>, otherwise "all nodes except witnesses",
            where "at least two nodes, each named once" => |nodes| nodes.as_deref().is_none_or(are_nodes);
        /// Whether a `replicated` pool replicates through WireGuard. With `false`, anyone on the
        /// network can read and alter the traffic.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        encrypt: Option<bool>, otherwise "true";
        /// The network that a `replicated` pool replicates over. Each node needs an address in it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        network: Option<String>, otherwise "the nodes' cluster addresses",
            where "a network such as 10.0.1.0/24" => |network| network.as_deref().is_none_or(|text| parse_network(text).is_some());
        /// Bytes per second that each node of a `replicated` pool spends on repairs and moves, at most.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        resync_rate: Option<ByteSize>, otherwise "100MiB",
            where "1MiB to 4GiB" => |rate| rate.is_none_or(|rate| ((1 << 20)..=(4 << 30)).contains(&rate.0));
        /// How long a node or its disk may stay down before a `replicated` pool makes new copies on
        /// another node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replace_after: Option<TimeSpan>, otherwise "10min",
            where "10s to 3650d" => |span| span.is_none_or(|span| (10_000..=SPAN_MAX_MS).contains(&span.as_ms()));
        /// How often a `replicated` pool compares the copies of each disk. `0s`: never.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        verify_every: Option<TimeSpan>, otherwise "30d",
            where "0s, or 1min to 3650d" => |span| span.is_none_or(|span| matches!(span.as_ms(), 0 | 60_000..=SPAN_MAX_MS));
        /// Whether a `replicated` pool keeps new disks in a thin pool, which gives instant snapshots
        /// and linked clones. `storage create` sets it, and `storage convert` converts existing disks.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        thin: Option<bool>, otherwise "false";
        /// Ceph monitors. Required for kinds `rbd` and `cephfs`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        monitors: Option<Vec<String>>, otherwise "none",
            where "1 to 16 host names or IP addresses, each with an optional port" => |monitors| monitors.as_ref().is_none_or(|all| (1..=16).contains(&all.len()) && all.iter().all(|one| is_endpoint(one)));
        /// The pool in the Ceph cluster. Required for kind `rbd`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ceph_pool: Option<String>, otherwise "none",
            where "at most 48 letters, digits, `_`, `.` and `-`, not starting with `.` or `-`" => |pool| pool.as_deref().is_none_or(is_storage_name);
        /// For `rbd` and `cephfs`, the Ceph user without `client.`. For `lvm`, the iSCSI CHAP user.
        /// Required for kind `smb`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user: Option<String>, otherwise "admin for Ceph, none for `lvm`",
            where "letters, digits and `_.-:@`, starting with a letter or digit" => |user| user.as_deref().is_none_or(is_identifier);
        /// The cluster secret that holds the Ceph key or the password of `user`. Required for kind `smb`.
        /// For `zfs`, the passphrase that encrypts the dataset; it cannot be added later.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        secret: Option<Name>, otherwise "no authentication";
        /// The LUN of an `lvm` pool, if you connect it yourself. The path must lead to the same LUN
        /// on every node, as those in /dev/disk/by-id do.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        device: Option<String>, otherwise "none",
            where "a path under /dev" => |device| device.as_deref().is_none_or(is_device);
        /// The iSCSI portal of an `lvm` pool, instead of `device`. Every node logs in automatically.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        portal: Option<String>, otherwise "none",
            where "a host name or an IP address, with an optional port" => |portal| portal.as_deref().is_none_or(is_endpoint);
        /// The iSCSI target. Required with `portal`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        target: Option<String>, otherwise "none",
            where "an iSCSI name such as iqn.2026-01.com.example:vms" => |target| target.as_deref().is_none_or(is_identifier);
        /// The number of the LUN in `target`. Required with `portal`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lun: Option<u32>, otherwise "none",
            where "0 to 16383" => |lun| lun.is_none_or(|lun| lun < 16_384);
        /// The thin pool in `vg`, on each node. Required for kind `lvm-thin`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        thin_pool: Option<String>, otherwise "none",
            where "at most 48 letters, digits, `_`, `.` and `-`, not starting with `.` or `-`" => |pool| pool.as_deref().is_none_or(is_storage_name);
        /// The ZFS dataset that holds the disks, such as `tank/holdfast`. Each node needs its parent,
        /// and creates the dataset itself. Required for kind `zfs`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        dataset: Option<String>, otherwise "none",
            where "ZPOOL/NAME, in at most 100 letters, digits and `_.-:/`, starting with a letter" => |dataset| dataset.as_deref().is_none_or(is_dataset);
    }
}

impl PoolSpec {
    /// What nodes mount, if this is a pool of kind `nfs`.
    #[must_use]
    pub fn nfs_share(&self) -> Option<NfsShare> {
        let (server, export) = (self.server.clone()?, self.export.clone()?);
        let version = self.nfs_version.unwrap_or_default();
        (self.kind == PoolKind::Nfs).then_some(NfsShare { server, export, version })
    }

    /// The keys that are present, of those that depend on the kind.
    fn present_keys(&self) -> Vec<&'static str> {
        let keys = [
            ("server", self.server.is_some()),
            ("export", self.export.is_some()),
            ("nfs_version", self.nfs_version.is_some()),
            ("share", self.share.is_some()),
            ("subdir", self.subdir.is_some()),
            ("domain", self.domain.is_some()),
            ("fs_name", self.fs_name.is_some()),
            ("vg", self.vg.is_some()),
            ("nodes", self.nodes.is_some()),
            ("encrypt", self.encrypt.is_some()),
            ("network", self.network.is_some()),
            ("resync_rate", self.resync_rate.is_some()),
            ("replace_after", self.replace_after.is_some()),
            ("verify_every", self.verify_every.is_some()),
            ("thin", self.thin.is_some()),
            ("monitors", self.monitors.is_some()),
            ("ceph_pool", self.ceph_pool.is_some()),
            ("user", self.user.is_some()),
            ("secret", self.secret.is_some()),
            ("device", self.device.is_some()),
            ("portal", self.portal.is_some()),
            ("target", self.target.is_some()),
            ("lun", self.lun.is_some()),
            ("thin_pool", self.thin_pool.is_some()),
            ("dataset", self.dataset.is_some()),
        ];
        keys.into_iter().filter_map(|(key, present)| present.then_some(key)).collect()
    }

    fn check_keys(&self, faults: &mut Faults) {
        let present = self.present_keys();
        for key in self.kind.required_keys().iter().filter(|key| !present.contains(key)) {
            let reason = format!("a pool of kind `{}` needs `{key}`", self.kind.word());
            faults.within("kind", |faults| faults.add(reason));
        }
        for key in present.iter().filter(|key| !self.kind.takes(key)) {
            let kinds = PoolKind::EVERY.iter().copied().filter(|kind| kind.takes(key));
            let kinds: Vec<&str> = kinds.map(PoolKind::word).collect();
            let reason = format!("`{key}` is only for pools of kind `{}`", kinds.join("` or `"));
            faults.within(key, |faults| faults.add(reason));
        }
        if self.kind == PoolKind::Lvm {
            faults.within("kind", |faults| self.check_lun(faults));
        }
    }

    fn check_lun(&self, faults: &mut Faults) {
        let iscsi = [self.portal.is_some(), self.target.is_some(), self.lun.is_some()];
        if iscsi != [self.device.is_none(); 3] {
            faults
                .add("a pool of kind `lvm` needs either `device`, or `portal`, `target` and `lun`");
        }
        let chap = [self.user.is_some(), self.secret.is_some()];
        if chap.contains(&true) && (chap.contains(&false) || self.portal.is_none()) {
            faults.add("CHAP needs `user`, `secret` and `portal`");
        }
    }

    /// Whether both pools would manage the same volumes, as far as their keys tell.
    fn shares_storage_with(&self, other: &Self) -> bool {
        let same_vg = self.vg.is_some() && self.vg == other.vg;
        match (self.kind, other.kind) {
            (PoolKind::Lvm, PoolKind::Lvm) => {
                let same_target = self.portal == other.portal && self.target == other.target;
                same_vg || (same_target && self.lun == other.lun && self.device == other.device)
            }
            (PoolKind::Lvm, _) | (_, PoolKind::Lvm) => same_vg,
            (PoolKind::LvmThin, PoolKind::LvmThin) => same_vg && self.thin_pool == other.thin_pool,
            (PoolKind::Zfs, PoolKind::Zfs) => {
                let [own, other] =
                    [self, other].map(|it| Path::new(it.dataset.as_deref().unwrap_or_default()));
                own.starts_with(other) || other.starts_with(own)
            }
            (PoolKind::Rbd, PoolKind::Rbd) => {
                let known =
                    |monitor: &String| other.monitors.iter().flatten().any(|it| it == monitor);
                self.ceph_pool == other.ceph_pool && self.monitors.iter().flatten().any(known)
            }
            _ => false,
        }
    }
}

/// Whether a pool's content is the same on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PoolKind {
    /// A folder of each node's own.
    LocalDir,
    /// One folder that all nodes mount (NFS, 9p, a cluster file system).
    SharedDir,
    /// An NFS export that the agents mount.
    Nfs,
    /// An SMB share that the agents mount.
    Smb,
    /// A directory of a Ceph file system that the agents mount.
    Cephfs,
    /// Two synchronous copies of each disk on the nodes' own disks, kept by DRBD.
    Replicated,
    /// A pool of an existing Ceph cluster.
    Rbd,
    /// A volume group on a LUN that all nodes reach.
    Lvm,
    /// An LVM thin pool on each node.
    LvmThin,
    /// Zvols in a ZFS dataset on each node.
    Zfs,
}

/// What a kind of pool can do. Ask this instead of comparing kinds: a new kind then has to state
/// its answers in [`PoolKind::capabilities`] before the code compiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolCapabilities {
    /// All nodes see the same volumes. Otherwise each node has its own.
    pub shared: bool,
    /// The agents mount the pool at its path. Otherwise the operator provides the directory.
    pub managed_mount: bool,
    /// Writable disks are block devices, and always raw. The path is a directory on each node's own
    /// disk, which the agents create.
    pub block: bool,
}

impl PoolKind {
    /// The kinds of feature level 1: all but `smb`, `cephfs` and `zfs`. Its length is part of its
    /// type, so it cannot grow; use [`Self::EVERY`].
    pub const ALL: [Self; 7] = [
        Self::LocalDir,
        Self::SharedDir,
        Self::Nfs,
        Self::Replicated,
        Self::Rbd,
        Self::Lvm,
        Self::LvmThin,
    ];

    /// Every kind. Later releases may add more.
    pub const EVERY: &'static [Self] = &[
        Self::LocalDir,
        Self::SharedDir,
        Self::Nfs,
        Self::Smb,
        Self::Cephfs,
        Self::Replicated,
        Self::Rbd,
        Self::Lvm,
        Self::LvmThin,
        Self::Zfs,
    ];

    /// What pools of this kind can do.
    #[must_use]
    pub fn capabilities(self) -> PoolCapabilities {
        let (shared, managed_mount, block) = match self {
            Self::LocalDir => (false, false, false),
            Self::SharedDir => (true, false, false),
            Self::Nfs | Self::Smb | Self::Cephfs => (true, true, false),
            Self::Replicated | Self::Rbd | Self::Lvm => (true, false, true),
            Self::LvmThin | Self::Zfs => (false, false, true),
        };
        PoolCapabilities { shared, managed_mount, block }
    }

    fn required_keys(self) -> &'static [&'static str] {
        match self {
            Self::LocalDir | Self::SharedDir | Self::Replicated => &[],
            Self::Nfs => &["server", "export"],
            Self::Smb => &["server", "share", "user", "secret"],
            Self::Cephfs => &["monitors"],
            Self::Rbd => &["monitors", "ceph_pool"],
            Self::Lvm => &["vg"],
            Self::LvmThin => &["vg", "thin_pool"],
            Self::Zfs => &["dataset"],
        }
    }

    /// Whether a pool of this kind may have this key besides `kind` and `path`.
    fn takes(self, key: &str) -> bool {
        let optional: &[&str] = match self {
            Self::LocalDir | Self::SharedDir | Self::LvmThin => &[],
            Self::Zfs => &["secret"],
            Self::Nfs => &["nfs_version"],
            Self::Smb => &["subdir", "domain"],
            Self::Cephfs => &["subdir", "fs_name", "user", "secret"],
            Self::Replicated => &[
                "vg",
                "nodes",
                "encrypt",
                "network",
                "resync_rate",
                "replace_after",
                "verify_every",
                "thin",
            ],
            Self::Rbd => &["user", "secret"],
            Self::Lvm => &["device", "portal", "target", "lun", "user", "secret"],
        };
        optional.contains(&key) || self.required_keys().contains(&key)
    }

    /// Whether all nodes see the same files.
    #[must_use]
    pub fn is_shared(self) -> bool {
        self.capabilities().shared
    }

    /// Whether an HA VM may write to it. On SMB and CephFS, a failover could neither lock the failed
    /// node out nor get past its locks.
    #[must_use]
    pub fn takes_ha_writes(self) -> bool {
        self.is_shared() && !matches!(self, Self::Smb | Self::Cephfs)
    }

    /// Whether its disks can be qcow2. An SMB server lets nobody else read a running VM's disk, so
    /// a migration's target could not read the header.
    #[must_use]
    pub fn holds_qcow2(self) -> bool {
        !self.capabilities().block && self != Self::Smb
    }

    /// The word in the document.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::LocalDir => "local-dir",
            Self::SharedDir => "shared-dir",
            Self::Nfs => "nfs",
            Self::Smb => "smb",
            Self::Cephfs => "cephfs",
            Self::Replicated => "replicated",
            Self::Rbd => "rbd",
            Self::Lvm => "lvm",
            Self::LvmThin => "lvm-thin",
            Self::Zfs => "zfs",
        }
    }
}

impl Described for PoolKind {
    const SHAPE: Shape = Shape::Words(&[
        "local-dir",
        "shared-dir",
        "nfs",
        "smb",
        "cephfs",
        "replicated",
        "rbd",
        "lvm",
        "lvm-thin",
        "zfs",
    ]);
}

impl StorageDocument {
    /// The pools in the form that the rest of the system reads.
    #[must_use]
    pub fn records(&self) -> Vec<PoolRecord> {
        let record = |(name, pool): (&Name, &PoolSpec)| PoolRecord {
            name: name.clone(),
            kind: pool.kind,
            path: pool.path.clone(),
        };
        self.pools.iter().map(record).collect()
    }

    fn check_block(&self, name: &Name, pool: &PoolSpec, faults: &mut Faults) {
        if !pool.kind.capabilities().block {
            return;
        }
        for (other_name, other) in &self.pools {
            if other_name < name && pool.shares_storage_with(other) {
                faults.add(format!(
                    "pool `{other_name}` uses the same storage: give each pool its own"
                ));
            }
            let tunneled = |pool: &PoolSpec| pool.kind == PoolKind::Replicated && pool.encrypts();
            if other_name < name
                && tunneled(pool)
                && tunneled(other)
                && pool.network != other.network
            {
                faults.add(format!(
                    "encrypted pools share one WireGuard tunnel: use the same `network` as pool `{other_name}`"
                ));
            }
            if other.kind == PoolKind::SharedDir && Path::new(&pool.path).starts_with(&other.path) {
                let reason = format!(
                    "`path` is inside shared pool `{other_name}`: choose a directory on each node's own disk"
                );
                faults.within("path", |faults| faults.add(reason));
            }
        }
    }

    /// A mount would hide a pool below it, and without the mount that pool would fill the mount point.
    fn check_nfs(&self, name: &Name, pool: &PoolSpec, faults: &mut Faults) {
        if !pool.kind.capabilities().managed_mount {
            return;
        }
        let path = Path::new(&pool.path);
        let nested = self.pools.iter().find(|(_, other)| {
            let other = Path::new(&other.path);
            other.starts_with(path) != path.starts_with(other)
        });
        if let Some((other, _)) = nested {
            let reason = format!(
                "the directories of mounted pool `{name}` and pool `{other}` are nested: choose separate ones"
            );
            faults.within("path", |faults| faults.add(reason));
        }
    }
}

impl Document for StorageDocument {
    fn check_whole(&self, faults: &mut Faults) {
        for (name, pool) in &self.pools {
            faults.within("pools", |faults| {
                faults.within(name, |faults| {
                    pool.check_keys(faults);
                    self.check_nfs(name, pool, faults);
                    self.check_block(name, pool, faults);
                });
            });
            let before = self.pools.iter().take_while(|(other, _)| *other < name);
            let same =
                |path: &str| Path::new(path).components().eq(Path::new(&pool.path).components());
            let Some((other, _)) = before.into_iter().find(|(_, other)| same(&other.path)) else {
                continue;
            };
            faults.within("pools", |faults| {
                faults.within(name, |faults| {
                    faults.within("path", |faults| {
                        faults.add(format!(
                            "pool `{other}` has the same directory: give each pool its own"
                        ));
                    });
                });
            });
        }
    }
}

fn is_folder(path: &str) -> bool {
    let plain = |part: Component<'_>| matches!(part, Component::RootDir | Component::Normal(_));
    let path = Path::new(path);
    path.is_absolute()
        && path.components().count() > 1
        && path.components().all(plain)
        && path.as_os_str().len() <= 4096
        && !path.to_string_lossy().chars().any(char::is_control)
}
