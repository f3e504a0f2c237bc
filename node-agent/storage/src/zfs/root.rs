//! The dataset that holds a pool's zvols: creates it, unlocks it and measures it.
//!
//! Its property `holdfast:pool` names the pool. A dataset without that is never used or changed.

use proto_internal::Reason;

use super::{Datasets, Result, misconfigured};
use crate::{PoolUsage, StorageError};

const COLUMNS: &str = "used,available,sync,encryptionroot,keystatus,holdfast:pool";
/// With `keylocation=prompt` and no terminal, `zfs` reads one line of its input.
const ENCRYPTED: [&str; 3] = ["encryption=on", "keyformat=passphrase", "keylocation=prompt"];

#[derive(Debug)]
struct Root {
    usage: PoolUsage,
    ignores_flushes: bool,
    /// The dataset whose key encrypts this one, or `-`.
    encryption_root: String,
    is_locked: bool,
    /// `-` if it is no pool's.
    pool: String,
}

impl Root {
    fn parse(listing: &str) -> Option<Self> {
        let fields: Vec<&str> = listing.trim_end_matches('\n').split('\t').collect();
        let [used, available, sync, encryption_root, key, pool] = fields[..] else { return None };
        let (used_bytes, free_bytes): (u64, u64) = (used.parse().ok()?, available.parse().ok()?);
        Some(Self {
            usage: PoolUsage { capacity_bytes: used_bytes.saturating_add(free_bytes), free_bytes },
            ignores_flushes: sync == "disabled",
            encryption_root: encryption_root.to_owned(),
            is_locked: key == "unavailable",
            pool: pool.to_owned(),
        })
    }
}

pub(super) fn unsynced(dataset: &str) -> StorageError {
    misconfigured(format!(
        "ZFS dataset `{dataset}` has `sync=disabled`, so a power cut would lose writes that a guest has flushed: \
         run `zfs set sync=standard {dataset}`"
    ))
}

/// ZFS would ignore all after a line break.
fn require_usable(passphrase: &[u8]) -> Result<()> {
    if (8..=512).contains(&passphrase.len()) && !passphrase.iter().any(u8::is_ascii_control) {
        return Ok(());
    }
    let message = "the passphrase of a ZFS pool must be one line of 8 to 512 bytes, without control characters: \
                   make one with `openssl rand -hex 32`";
    Err(StorageError::refused(Reason::InvalidArgument, message))
}

impl Datasets {
    fn read_root(&self) -> Result<Root> {
        let listing = self.zfs(&["list", "-H", "-p", "-o", COLUMNS, &self.root])?;
        Root::parse(&listing).ok_or_else(|| {
            misconfigured(format!(
                "`zfs list` gives an unknown answer for `{}` ({}): install OpenZFS 2.1 or later",
                self.root,
                listing.trim()
            ))
        })
    }

    /// What the pool's zvols use, and what they can still get from the zpool or a quota.
    pub(super) fn usage(&self) -> Result<PoolUsage> {
        Ok(self.read_root()?.usage)
    }

    /// Creates the dataset if it is missing, checks it, and loads its key. Idempotent.
    pub(super) fn set_up(&self, passphrase: Option<&[u8]>) -> Result<()> {
        passphrase.map_or(Ok(()), require_usable)?;
        let found = match self.read_root() {
            Err(error) if error.to_string().contains("dataset does not exist") => {
                self.create_root(passphrase)?;
                self.read_root()?
            }
            found => found?,
        };
        let root = &self.root;
        if found.pool != self.pool.as_str() {
            let owner = match found.pool.as_str() {
                "-" => "was not created by Holdfast".to_owned(),
                other => format!("belongs to pool `{other}`"),
            };
            let message = format!(
                "ZFS dataset `{root}` {owner}, and was not changed: name a dataset that does not exist yet"
            );
            return Err(StorageError::refused(Reason::DeviceHoldsData, message));
        }
        if found.ignores_flushes {
            return Err(unsynced(root));
        }
        match passphrase {
            Some(_) if found.encryption_root != *root => Err(misconfigured(format!(
                "ZFS dataset `{root}` was created without a passphrase, and cannot get one: leave the pool's `secret` \
                 out, or move the disks to a new pool"
            ))),
            Some(passphrase) if found.is_locked => self.load_key(&[], passphrase),
            None if found.is_locked => Err(misconfigured(format!(
                "ZFS dataset `{root}` is locked: run `zfs load-key {}`, or name its passphrase in the pool's `secret`",
                found.encryption_root
            ))),
            _ => Ok(()),
        }
    }

    /// Fails unless the passphrase would unlock the dataset after a reboot.
    pub(super) fn check_passphrase(&self, passphrase: &[u8]) -> Result<()> {
        self.load_key(&["-n"], passphrase)
    }

    fn load_key(&self, flags: &[&str], passphrase: &[u8]) -> Result<()> {
        let mut args = vec!["load-key"];
        args.extend_from_slice(flags);
        args.extend(["-L", "prompt", self.root.as_str()]);
        self.runner.run(&args, passphrase).map(drop).map_err(|error| {
            if !error.to_string().contains("Incorrect key") {
                return error;
            }
            misconfigured(format!(
                "the pool's secret is not the passphrase of ZFS dataset `{}`: give the one that it was created with",
                self.root
            ))
        })
    }

    /// The zvols inherit `volmode`. Setting it on a new zvol would replace that zvol's device a moment later.
    fn create_root(&self, passphrase: Option<&[u8]>) -> Result<()> {
        let owner = format!("holdfast:pool={}", self.pool);
        let mut properties = vec![
            owner.as_str(),
            "mountpoint=none",
            "volmode=dev",
            "snapdev=hidden",
            "sync=standard",
        ];
        if passphrase.is_some() {
            properties.extend(ENCRYPTED);
        }
        let mut args = vec!["create"];
        args.extend(properties.into_iter().flat_map(|property| ["-o", property]));
        args.push(&self.root);
        self.runner.run(&args, passphrase.unwrap_or_default()).map(drop).map_err(|error| {
            if !error.to_string().contains("parent does not exist") {
                return error;
            }
            misconfigured(format!(
                "the parent of ZFS dataset `{}` does not exist on this node: create it with `zfs create`",
                self.root
            ))
        })
    }
}
