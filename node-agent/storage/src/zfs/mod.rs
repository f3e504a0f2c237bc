//! Pools of kind `zfs`: sparse zvols below one dataset that each node has for itself.
//!
//! `root.rs` sets that dataset up, `zvols.rs` changes what is in it, and `report.rs` reads it. A VM gets a
//! device-mapper device with exactly its disk's size, as in an LVM pool. Works with OpenZFS 2.1 and later.

mod recent;
mod report;
mod root;
#[cfg(test)]
mod tests;
pub mod whole_disk;
mod zvols;

use std::fmt::Debug;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::stat::{major, minor};
use proto_internal::Reason;
use proto_types::Name;

pub(crate) use self::recent::recent_usage;
use self::zvols::GUARD_BYTES;
use crate::block::{BlockDriver, Context, Hint, Program, SnapshotMode, Staged, User, Volume};
use crate::lvm::busy::Busy;
use crate::lvm::draft::{Draft, Drafts};
use crate::lvm::mapper;
use crate::{PoolUsage, StorageError};

type Result<T> = std::result::Result<T, StorageError>;

/// The Debian package of `zfs` and `zpool`.
pub const PACKAGE: &str = "zfsutils-linux";
/// What to do if the programs or the kernel module are missing.
pub const INSTALL: &str = "add `contrib` to apt's sources, and run `apt install --no-install-recommends \
    linux-headers-amd64 zfs-dkms zfsutils-linux dmsetup`; with Secure Boot, also enroll the key of DKMS";
/// How long udev may take to link a zvol.
const UDEV_LIMIT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(50);

pub fn driver(context: Context) -> Arc<dyn BlockDriver> {
    let root = context.spec.dataset.clone().unwrap_or_default();
    let datasets = Datasets { pool: context.name.clone(), root, runner: Arc::new(Installed) };
    Arc::new(Zfs { context, datasets })
}

/// Runs the program `zfs`. Tests have a model of it.
trait Runner: Debug + Send + Sync {
    fn run(&self, args: &[&str], input: &[u8]) -> Result<String>;
}

#[derive(Debug)]
struct Installed;

impl Runner for Installed {
    fn run(&self, args: &[&str], input: &[u8]) -> Result<String> {
        let program = Program::new("zfs", PACKAGE).args(args).input(input);
        // A clone that appeared after a failed restore would replace a disk that is in use again.
        if args.first() == Some(&"clone") { program.wait_after_kill().run() } else { program.run() }
    }
}

/// A pool's dataset and its children. The caller excludes other operations on them.
#[derive(Debug, Clone)]
struct Datasets {
    pool: Name,
    root: String,
    runner: Arc<dyn Runner>,
}

impl Datasets {
    fn zfs(&self, args: &[&str]) -> Result<String> {
        self.runner.run(args, b"").map_err(|error| {
            if error.to_string().contains("out of space") { self.full() } else { error }
        })
    }

    fn full(&self) -> StorageError {
        let message = format!(
            "ZFS dataset `{}` is full: delete disks or snapshots, raise its quota, or enlarge its zpool",
            self.root
        );
        StorageError::refused(Reason::StorageFull, message)
    }

    /// `pool/name`.
    fn reference(&self, name: &str) -> String {
        format!("{}/{name}", self.pool)
    }

    fn path_of(&self, leaf: &str) -> String {
        format!("{}/{leaf}", self.root)
    }
}

fn misconfigured(message: String) -> StorageError {
    StorageError::refused(Reason::StorageMisconfigured, message)
}

fn zpool(args: &[&str]) -> Program {
    Program::new("zpool", PACKAGE).args(args)
}

/// The zpool that a dataset is in.
pub fn zpool_of(dataset: &str) -> &str {
    dataset.split_once('/').map_or(dataset, |(zpool, _)| zpool)
}

fn load_module() -> Result<()> {
    crate::block::load_module("zfs").map_err(|_| {
        let message = format!("the kernel module `zfs` cannot be loaded on this node: {INSTALL}");
        StorageError::refused(Reason::PackageMissing, message)
    })
}

/// The state of a zpool, such as `ONLINE` or `DEGRADED`.
pub fn health(name: &str) -> Result<String> {
    // Unlike the program, this file also answers while the zpool is suspended.
    let state = fs::read_to_string(format!("/proc/spl/kstat/zfs/{name}/state"))
        .or_else(|_| zpool(&["list", "-H", "-o", "health", name]).run());
    match state {
        Ok(state) => Ok(state.trim().to_owned()),
        Err(error) if error.to_string().contains("no such pool") => Err(misconfigured(format!(
            "zpool `{name}` does not exist on this node: run `zpool import {name}`, or create it with `zpool create`"
        ))),
        Err(error) => Err(error),
    }
}

#[derive(Debug, Clone)]
struct Zfs {
    context: Context,
    datasets: Datasets,
}

impl Zfs {
    fn hold(&self) -> Busy {
        Busy::wait(&self.context.reference(""))
    }

    /// The table of a device for the disk in a zvol. Waits for udev.
    fn table(&self, leaf: &str, size_bytes: u64) -> Result<String> {
        let link = Path::new("/dev/zvol").join(self.datasets.path_of(leaf));
        let until = Instant::now() + UDEV_LIMIT;
        loop {
            if let Ok(found) = fs::metadata(&link)
                && found.file_type().is_block_device()
            {
                let number = format!("{}:{}", major(found.rdev()), minor(found.rdev()));
                return Ok(mapper::linear(0, size_bytes, &number, GUARD_BYTES));
            }
            if Instant::now() >= until {
                return Err(self.context.unavailable(format!(
                    "{} does not appear: check that udev runs, and that `volmode` is not `none`",
                    link.display()
                )));
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn map(&self, name: &str) -> Result<PathBuf> {
        let zvol = self.datasets.existing(name)?;
        if zvol.ignores_flushes {
            return Err(root::unsynced(&self.datasets.path_of(&zvol.leaf)));
        }
        mapper::attach(&self.context.name, name, &self.table(&zvol.leaf, zvol.size_bytes)?)
    }
}

impl Drafts for Zfs {
    fn publish(&self, leaf: &str, volume: &str) -> Result<()> {
        let _busy = self.hold();
        self.datasets.publish(leaf, volume)
    }

    fn remove_lv(&self, leaf: &str) -> Result<()> {
        self.datasets.destroy(leaf)
    }
}

impl BlockDriver for Zfs {
    fn initialise(&self) -> Result<()> {
        self.activate()?;
        let passphrase = self.context.secret()?;
        passphrase.map_or(Ok(()), |passphrase| self.datasets.check_passphrase(&passphrase))
    }

    fn activate(&self) -> Result<()> {
        load_module()?;
        self.probe()?;
        let passphrase = self.context.secret()?;
        let _busy = self.hold();
        self.datasets.set_up(passphrase.as_ref().map(|it| it.as_slice()))?;
        self.datasets.clean_up();
        Ok(())
    }

    /// A full zpool passes, so that disks can be deleted.
    fn probe(&self) -> Result<()> {
        let name = zpool_of(&self.datasets.root);
        match health(name)?.as_str() {
            "ONLINE" | "DEGRADED" | "TRANSITIONING" => Ok(()),
            state => Err(self
                .context
                .unavailable(format!("zpool `{name}` is {state}: see `zpool status {name}`"))),
        }
    }

    fn usage(&self) -> Result<PoolUsage> {
        self.datasets.usage()
    }

    fn volumes(&self) -> Result<Vec<Volume>> {
        let _busy = self.hold();
        Ok(self.datasets.zvols()?.volumes())
    }

    fn volume(&self, name: &str) -> Result<Option<Volume>> {
        let _busy = self.hold();
        let size_bytes = self.datasets.zvols()?.volume(name).map(|zvol| zvol.size_bytes);
        Ok(size_bytes.map(|size_bytes| Volume { name: name.to_owned(), size_bytes }))
    }

    fn volume_id(&self, name: &str) -> Result<Option<String>> {
        let _busy = self.hold();
        Ok(self.datasets.zvols()?.volume(name).map(|zvol| zvol.id.clone()))
    }

    fn stage(&self, name: &str, size_bytes: u64, hint: &Hint) -> Result<Box<dyn Staged>> {
        let _busy = self.hold();
        let (leaf, reserved) = self.datasets.create(name, size_bytes, hint.creator)?;
        let draft = Draft::new(self.clone(), &leaf, reserved, name);
        draft.open(mapper::map(&leaf, &self.table(&leaf, size_bytes)?)?)
    }

    fn attach(&self, name: &str, _: &User) -> Result<PathBuf> {
        let _busy = self.hold();
        self.map(name)
    }

    fn attached(&self) -> Result<Vec<(String, PathBuf)>> {
        mapper::attached(&self.context.name)
    }

    fn detach(&self, name: &str) -> Result<()> {
        let _busy = self.hold();
        mapper::detach(&self.context.name, name)
    }

    fn grow(&self, name: &str, size_bytes: u64) -> Result<()> {
        let _busy = self.hold();
        self.datasets.grow(name, size_bytes)?;
        self.map(name).map(drop)
    }

    fn delete(&self, name: &str) -> Result<()> {
        let _busy = self.hold();
        mapper::detach(&self.context.name, name)?;
        self.datasets.delete(name)
    }

    fn delete_command(&self, name: &str) -> Result<Option<String>> {
        let _busy = self.hold();
        self.datasets.delete_command(name)
    }

    fn allocated_bytes(&self, name: &str) -> Result<Option<u64>> {
        let _busy = self.hold();
        self.datasets.data_bytes(name)
    }

    fn snapshot_mode(&self) -> SnapshotMode {
        SnapshotMode::Native
    }

    fn snapshot(&self, name: &str, tag: &str) -> Result<()> {
        let _busy = self.hold();
        self.datasets.snapshot(name, tag)
    }

    fn check_snapshot(&self, name: &str, tag: &str) -> Result<()> {
        let _busy = self.hold();
        self.datasets.existing_snapshot(name, tag).map(drop)
    }

    fn rollback(&self, name: &str, tag: &str) -> Result<()> {
        let _busy = self.hold();
        mapper::detach(&self.context.name, name)?;
        self.datasets.restore(name, tag)
    }

    fn clone_snapshot(&self, name: &str, tag: &str, new: &str, hint: &Hint) -> Result<()> {
        let _busy = self.hold();
        self.datasets.clone_snapshot(name, tag, new, hint.creator)
    }

    fn delete_snapshot(&self, name: &str, tag: &str) -> Result<()> {
        let _busy = self.hold();
        self.datasets.delete_snapshot(name, tag)
    }
}
