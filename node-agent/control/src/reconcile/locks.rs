//! Disk locks at a start: which ones the VM's process may pass, and whether another is in its way.
//!
//! [`ha_manager::locks`] has the rule.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use ha_manager::Timing;
use ha_manager::locks::pass_after_ms;
use proto::record::{EndProof, FencedWriter, Placement};
use proto::{Generation, Name, VmId};
use vmm_core::virtio::{FencedLock, Image, ImageError, LockHolder};

use super::launch::{LaunchError, in_time};
use super::wait::NotLaunched;
use crate::host::clock::boottime_ns;
use crate::node::Node;
use crate::storage::STORAGE_LIMIT;
use crate::store::BoardView;
use crate::supervisor::Launch;

type Fencing = (VmId, Generation);

/// When this node first read each VM's latest fenced generation, `CLOCK_BOOTTIME`.
#[derive(Debug, Default)]
pub(super) struct FirstRead(Mutex<BTreeMap<Name, (Fencing, u64)>>);

impl FirstRead {
    /// That moment for this placement; now, if it is read for the first time.
    pub(super) fn of(&self, vm: &Name, placement: &Placement) -> u64 {
        let now_ns = boottime_ns();
        let Some(latest) = placement.fenced_writers.last() else { return now_ns };
        let fencing = (placement.vm_id, latest.generation);
        let mut read = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = read.entry(vm.clone()).or_insert((fencing, now_ns));
        if entry.0 != fencing {
            *entry = (fencing, now_ns);
        }
        entry.1
    }

    /// Notes the fencings of all VMs, so that the delay already runs while the leader chooses the next owner.
    pub(super) fn follow(&self, view: &BoardView) {
        let fenced = view.placements.iter().filter(|(_, it)| !it.value.fenced_writers.is_empty());
        for (name, placement) in fenced {
            self.of(name, &placement.value);
        }
        let mut read = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        read.retain(|name, _| view.placements.contains_key(name));
    }
}

/// The locks that a process may pass, where the placement was first read at `read_ns`.
pub fn fenced_locks(placement: &Placement, timing: Timing, read_ns: u64) -> Vec<FencedLock> {
    let lock = |writer: &FencedWriter| {
        let after_ns = pass_after_ms(timing, writer.proof)? * 1_000_000;
        Some(FencedLock { generation: writer.generation, pass_at_ns: read_ns + after_ns })
    };
    placement.fenced_writers.iter().filter_map(lock).collect()
}

/// Opens each disk as the VM's process will, and looks for a lock that it would not get past. Storage that blocks
/// opens (an NFS server in its grace period, a dead client's delegation) is found here too, before a process exists.
///
/// # Errors
/// [`NotLaunched::Locked`], [`NotLaunched::NoLocks`], [`LaunchError::Hangs`].
pub(super) async fn check_disks(
    node: &Node,
    launch: &Launch,
    placement: &Placement,
) -> Result<(), NotLaunched> {
    let disks: Vec<_> = launch.images().map(|(_, file)| file.clone()).collect();
    let writer = launch.writer();
    let found = in_time(STORAGE_LIMIT, move || {
        disks.into_iter().find_map(|disk| {
            // The process reports a disk that cannot be opened.
            let image = Image::open(&disk.path, disk.readonly).ok()?.with_writer(&writer);
            Some((disk.image, image.lock_holder().transpose()?))
        })
    });
    match found.await? {
        None => Ok(()),
        Some((image, Ok(holder))) => {
            Err(NotLaunched::Locked { image, holder: describe(node, placement, holder) })
        }
        Some((image, Err(ImageError::Lock { source, .. }))) => {
            Err(NotLaunched::NoLocks { image, source })
        }
        Some((_, Err(error))) => Err(LaunchError::Internal(error.to_string()).into()),
    }
}

/// Who holds a lock, and what ends the wait.
fn describe(node: &Node, placement: &Placement, holder: LockHolder) -> String {
    let LockHolder::Generation(generation) = holder else {
        return "another program or VM, or by a node that runs an earlier release. Stop that program; the lock of a dead \
                node ends with the NFS server's lease (90 s by default; on NFS 3, when that node returns)"
            .to_owned();
    };
    let unproven =
        |it: &&FencedWriter| it.generation == generation && it.proof == EndProof::Unproven;
    match placement.fenced_writers.iter().find(unproven) {
        Some(writer) => {
            let name = node.name_of(writer.node);
            format!(
                "its process on {name}, which is fenced but not known to be off (it has no watchdog, or is a virtual \
                 machine that may be paused). Wait for the NFS server to drop the lock, or make sure that {name} is off \
                 and run `clusterctl node fence {name} --yes-it-is-off`"
            )
        }
        None => format!(
            "its own process of generation {generation}. The lock ends when that process ends and its node reaches \
             the storage, or with the NFS server's lease (90 s by default)"
        ),
    }
}
