//! Replicated disks in the lab: their state, and their copies read from the nodes without DRBD.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use proto::v1::ReplicatedDisk;

use super::Lab;
use super::acknowledged::{self, Acknowledgement};
use super::cluster::node_number;
use super::guest::Guest;
use crate::guest::records::{self, Record};
use crate::violation;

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

    /// The directory with a node's copy of a guest's disk, which holds the files `data` and `meta`.
    ///
    /// # Errors
    /// Unless the node has exactly one copy.
    pub fn copy_directory(&self, node: u32, pool: &str, guest: &Guest) -> anyhow::Result<String> {
        let files = format!("/var/lib/holdfast/pools/{pool}/.copies/*/copy.json");
        let found = self.sh(node, &format!("grep -lF '\"{}.raw\"' {files}", guest.name))?;
        ensure!(found.lines().count() == 1, "node{node} has several copies: {found}");
        Ok(found.trim().trim_end_matches("/copy.json").to_owned())
    }

    /// Copies the backing file of a node's copy to the host, past DRBD and the node's page cache.
    ///
    /// # Errors
    /// If the node has no copy.
    pub fn fetch_copy(&self, node: u32, pool: &str, guest: &Guest) -> anyhow::Result<PathBuf> {
        let (directory, name) = (self.copy_directory(node, pool, guest)?, format!("copy-{node}"));
        self.sh(node, &format!("dd if={directory}/data iflag=direct of=/shared/{name} bs=1M"))?;
        Ok(self.shared().join(name))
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

fn pair(vm: &proto::v1::Vm) -> Option<Pair> {
    let disk = vm.replicated_disks.first()?;
    let is_whole = disk.copies.iter().all(|copy| {
        copy.standing == "current"
            && copy.state == "up-to-date"
            && copy.connected
            && copy.primary == (copy.node == vm.node)
    });
    if vm.phase != "started" || disk.state != "in-sync" || !is_whole {
        return None;
    }
    let other = disk.copies.iter().find(|copy| copy.node != vm.node)?;
    Some(Pair { primary: node_number(&vm.node)?, secondary: node_number(&other.node)? })
}
