//! The storage pools.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use serde::{Deserialize, Serialize};

use super::nfs::{NfsShare, NfsVersion, is_export, is_server};
use super::parse::{Document, Faults};
use crate::Name;
use crate::record::PoolRecord;
use crate::schema::{Described, Shape, table};

table! {
    /// Storage pools. A pool is a directory that holds disk images, kernels and firmware.
    #[derive(Default)]
    pub struct StorageDocument {
        /// One table per pool, for example `[pools.fast]`.
        #[serde(default)]
        pools: BTreeMap<Name, PoolSpec>, otherwise "none",
            where "at most 1000 pools" => |pools| pools.len() <= 1000;
    }

    /// A storage pool: a directory.
    pub struct PoolSpec {
        /// Pool type. `local-dir`: a separate directory on each node. `shared-dir`: one directory
        /// that you mount on all nodes (NFS or a cluster file system). `nfs`: shared like
        /// `shared-dir`, but every node mounts `export` from `server` at `path` automatically. HA
        /// and automatic migration require all of a VM's files to be in shared pools. Other VMs can
        /// only be migrated manually, together with their disks.
        kind: PoolKind, required;
        /// Directory of the pool. The path is the same on every node.
        path: String, required, where "an absolute path without `..`" => |path| is_folder(path);
        /// NFS server. Required for kind `nfs`.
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
    }
}

impl PoolSpec {
    /// What nodes mount, if this is a pool of kind `nfs`.
    #[must_use]
    pub fn nfs_share(&self) -> Option<NfsShare> {
        let (server, export) = (self.server.clone()?, self.export.clone()?);
        let version = self.nfs_version.unwrap_or_default();
        self.takes_nfs_keys().then_some(NfsShare { server, export, version })
    }

    fn takes_nfs_keys(&self) -> bool {
        match self.kind {
            PoolKind::Nfs => true,
            PoolKind::LocalDir | PoolKind::SharedDir => false,
        }
    }

    fn check_nfs_keys(&self, faults: &mut Faults) {
        let keys = [
            ("server", self.server.is_some(), true),
            ("export", self.export.is_some(), true),
            ("nfs_version", self.nfs_version.is_some(), false),
        ];
        let is_nfs = self.takes_nfs_keys();
        for (key, present, required) in keys {
            if is_nfs && required && !present {
                faults.within("kind", |faults| faults.add(format!("an NFS pool needs `{key}`")));
            } else if !is_nfs && present {
                let reason = format!("`{key}` is only for pools of kind `nfs`");
                faults.within(key, |faults| faults.add(reason));
            }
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
}

impl PoolKind {
    /// What pools of this kind can do.
    #[must_use]
    pub fn capabilities(self) -> PoolCapabilities {
        match self {
            Self::LocalDir => PoolCapabilities { shared: false, managed_mount: false },
            Self::SharedDir => PoolCapabilities { shared: true, managed_mount: false },
            Self::Nfs => PoolCapabilities { shared: true, managed_mount: true },
        }
    }

    /// Whether all nodes see the same files.
    #[must_use]
    pub fn is_shared(self) -> bool {
        self.capabilities().shared
    }

    /// The word in the document.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::LocalDir => "local-dir",
            Self::SharedDir => "shared-dir",
            Self::Nfs => "nfs",
        }
    }
}

impl Described for PoolKind {
    const SHAPE: Shape = Shape::Words(&["local-dir", "shared-dir", "nfs"]);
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

    /// A mount would hide a pool below it, and without the mount that pool would fill the mount point.
    fn check_nfs(&self, name: &Name, pool: &PoolSpec, faults: &mut Faults) {
        pool.check_nfs_keys(faults);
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
                "the directories of NFS pool `{name}` and pool `{other}` are nested: choose separate ones"
            );
            faults.within("path", |faults| faults.add(reason));
        }
    }
}

impl Document for StorageDocument {
    fn check_whole(&self, faults: &mut Faults) {
        for (name, pool) in &self.pools {
            faults.within("pools", |faults| {
                faults.within(name, |faults| self.check_nfs(name, pool, faults));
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
