//! Replicated disks in the lab: their state, and their copies read from the nodes without DRBD.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use proto::v1::ReplicatedDisk;

use super::acknowledged::{self, Acknowledgement};
use super::cluster::{LIMIT, SETTLE, node_number};
use super::exec::Output;
use super::guest::Guest;
use super::{Lab, wait_until};
use crate::guest::extents::{Action, Extents};
use crate::guest::records::{self, Record};
use crate::violation;

/// The parent of the pools' default directories in a node.
pub const POOLS: &str = "/var/lib/holdfast/pools";

/// One copy of a disk in a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskCopy {
    /// Holds DRBD's metadata in the file `meta`.
    pub directory: String,
    /// The thin device or the file below DRBD.
    pub data: String,
    /// The size of the thin device; `None`: the data is a file.
    pub thin_bytes: Option<u64>,
}

/// The nodes of a disk's two copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pair {
    /// Runs the VM.
    pub primary: u32,
    /// Has the other copy.
    pub secondary: u32,
}

impl Pair {
    /// The remaining one of three nodes.
    #[must_use]
    pub fn third(self) -> u32 {
        1 + 2 + 3 - self.primary - self.secondary
    }
}

impl Lab {
    /// Imports the test guest's kernel and initramfs into a pool, through a node.
    ///
    /// # Errors
    /// If a step fails.
    pub fn import_guest(&self, node: u32, pool: &str) -> anyhow::Result<()> {
        let guest = super::assets::guest_image()?;
        std::fs::create_dir_all(self.shared().join("import"))?;
        for (file, name) in [(guest.kernel, "vmlinuz"), (guest.initrd, "guest.cpio")] {
            std::fs::copy(file, self.shared().join("import").join(name))?;
            let path = self.shared_in_nodes().join("import").join(name).display().to_string();
            self.ctl(node, &["image", "import", &path, "--pool", pool])?;
        }
        Ok(())
    }

    /// The first replicated disk of a VM.
    ///
    /// # Errors
    /// If it has none, or the node cannot say.
    pub fn replicated_disk(&self, asked: u32, vm: &str) -> anyhow::Result<ReplicatedDisk> {
        let disks = self.vm(asked, vm)?.replicated_disks;
        disks.into_iter().next().with_context(|| format!("{vm} has no replicated disk"))
    }

    /// Waits until a VM runs and its first replicated disk has two current, connected copies.
    ///
    /// # Errors
    /// If that does not happen in time.
    pub fn wait_in_sync(&self, asked: u32, vm: &str, limit: Duration) -> anyhow::Result<Pair> {
        let what = format!("{vm} runs and its copies are in sync");
        let (shown, _) = self.wait_vm(asked, vm, limit, &what, |shown| pair(shown).is_some())?;
        pair(&shown).context(what)
    }

    /// A node's copy of the disk `pool/name`, in a pool on files at the default path. Waits until the
    /// node has deleted earlier incarnations.
    ///
    /// # Errors
    /// Unless the node has exactly one copy.
    pub fn find_copy(&self, node: u32, image: &str) -> anyhow::Result<DiskCopy> {
        let (pool, name) = image.split_once('/').context("a disk is named `pool/name`")?;
        // Shell built-ins, because an emulated node is slow to start a program.
        let find = format!(
            "for label in $(grep -lF '\"{name}\"' {POOLS}/{pool}/.copies/*/copy.json); do \
             copy=${{label%/*}}; data=$copy/data; sectors=0; for dm in /sys/block/dm-*; do \
             read -r name <$dm/dm/name && [ $name = holdfast-${{copy##*/}}-thin ] || continue; \
             data=/dev/${{dm##*/}}; read -r sectors <$dm/size; done; \
             [ -e $data ] || data=; echo $copy $sectors $data; done"
        );
        let (mut listed, mut found) = (String::new(), None);
        let waited = wait_until(SETTLE, &format!("node{node} has one copy of {image}"), || {
            listed = self.sh(node, &find)?;
            if let [directory, sectors, data] = listed.split_whitespace().collect::<Vec<_>>()[..] {
                let thin_bytes = Some(sectors.parse::<u64>()? * 512).filter(|bytes| *bytes > 0);
                found =
                    Some(DiskCopy { directory: directory.into(), data: data.into(), thin_bytes });
            }
            Ok(found.is_some())
        });
        waited.with_context(|| format!("its copies are {listed:?}"))?;
        found.context("no copy was found")
    }

    /// The directory with a node's copy of a guest's disk.
    ///
    /// # Errors
    /// As [`Self::find_copy`].
    pub fn copy_directory(&self, node: u32, pool: &str, guest: &Guest) -> anyhow::Result<String> {
        Ok(self.find_copy(node, &format!("{pool}/{}.raw", guest.name))?.directory)
    }

    /// Copies the data of a node's copy to the host, past DRBD and the node's page cache. Of a thin
    /// disk above 256 MiB, it copies only the first 16 MiB, which hold the records.
    ///
    /// # Errors
    /// If the node has no copy.
    pub fn fetch_copy(&self, node: u32, pool: &str, guest: &Guest) -> anyhow::Result<PathBuf> {
        let copy = self.find_copy(node, &format!("{pool}/{}.raw", guest.name))?;
        let (from, to) = (format!("if={}", copy.data), format!("of=/shared/copy-{node}"));
        let mut dd = vec!["dd", &from, &to, "iflag=direct", "bs=1M"];
        dd.extend((copy.thin_bytes > Some(256 << 20)).then_some("count=16"));
        self.exec(node, &dd)?;
        Ok(self.shared().join(format!("copy-{node}")))
    }

    /// Works on extents of a device or a file in a node, and returns the answer.
    ///
    /// # Errors
    /// If an access or a check fails.
    pub fn extents(
        &self,
        node: u32,
        path: &str,
        action: Action,
        extents: Extents,
    ) -> anyhow::Result<String> {
        let argv = ["lab-node", "extents", path, &extents.request(action)];
        let output = self.run(node, &argv, b"", LIMIT).and_then(Output::ok);
        output.with_context(|| format!("node{node}: {}", argv.join(" ")))
    }

    /// Runs [`Self::extents`] on the copies of a disk, below DRBD and on all `nodes` at once.
    ///
    /// # Errors
    /// If that fails on a node.
    pub fn extents_of_copies(
        &self,
        nodes: &[u32],
        image: &str,
        action: Action,
        extents: Extents,
    ) -> anyhow::Result<Vec<String>> {
        let work = |node| self.extents(node, &self.find_copy(node, image)?.data, action, extents);
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                nodes.iter().map(|&node| scope.spawn(move || work(node))).collect();
            threads.into_iter().map(|it| it.join().ok().context("a thread panicked")?).collect()
        })
    }

    /// Checks that the copies on `nodes` are identical, and hold the acknowledged records in order.
    /// The guest must not be writing. A failed check is reported as a [`violation`].
    ///
    /// # Errors
    /// If a check fails, or a copy cannot be read.
    pub fn check_copies(
        &self,
        nodes: &[u32],
        pool: &str,
        guest: &Guest,
        acknowledged: &[Acknowledgement],
    ) -> anyhow::Result<Vec<Record>> {
        ensure!(!acknowledged.is_empty(), "{} has announced no record", guest.name);
        let broken = |what: String| {
            let what = format!("{pool}/{}.raw: {what}", guest.name);
            violation::report(&what);
            anyhow::anyhow!(what)
        };
        let mut first: Option<(Vec<u8>, Vec<Record>)> = None;
        let fetched: Vec<_> = std::thread::scope(|scope| {
            let fetch = |&node: &u32| scope.spawn(move || self.fetch_copy(node, pool, guest));
            let threads: Vec<_> = nodes.iter().map(fetch).collect();
            threads.into_iter().map(|thread| thread.join().ok()).collect()
        });
        for (node, copy) in nodes.iter().zip(fetched) {
            let copy = copy.context("fetching a copy panicked")??;
            let bytes = std::fs::read(&copy)?;
            let found = records::check(&records::read(&copy)?)
                .map_err(|disorder| broken(format!("the copy on node{node}: {disorder}")))?;
            acknowledged::check(acknowledged, &found)
                .map_err(|breach| broken(format!("the copy on node{node}: {breach}")))?;
            match &first {
                Some((other, _)) if *other != bytes => {
                    let same = other.iter().zip(&bytes).take_while(|(a, b)| a == b).count();
                    return Err(broken(format!("nodes {nodes:?} differ at byte {same}")));
                }
                Some(_) => {}
                None => first = Some((bytes, found)),
            }
        }
        Ok(first.context("no node was named")?.1)
    }
}

/// The nodes of a disk's current copies.
#[must_use]
pub fn current_nodes(disk: &ReplicatedDisk) -> Vec<u32> {
    let current = disk.copies.iter().filter(|copy| copy.standing == "current");
    current.filter_map(|copy| node_number(&copy.node)).collect()
}

/// Whether both copies are current and connected, and neither is about to move.
#[must_use]
pub fn is_settled(disk: &ReplicatedDisk) -> bool {
    let mut copies = disk.copies.iter();
    disk.state == "in-sync"
        && disk.moving_to.is_empty()
        && copies.all(|it| it.standing == "current" && it.state == "up-to-date" && it.connected)
}

fn pair(vm: &proto::v1::Vm) -> Option<Pair> {
    let disk = vm.replicated_disks.first()?;
    let has_one_primary = disk.copies.iter().all(|copy| copy.primary == (copy.node == vm.node));
    if vm.phase != "started" || !is_settled(disk) || !has_one_primary {
        return None;
    }
    let other = disk.copies.iter().find(|copy| copy.node != vm.node)?;
    Some(Pair { primary: node_number(&vm.node)?, secondary: node_number(&other.node)? })
}
