//! What becomes of disks that moved with their VM, or were to, between the local pools of two nodes.
//!
//! The target marks the image when it makes it, the source when the migration is committed. This loop asks
//! the placement whose the VM is: its owner's image loses the mark, another node's is deleted. It deletes only
//! while the VM runs there, and has not gone beyond the generation of the mark: else nobody can tell what has
//! happened to the other image. One that was not filled to its end stays a disk that no VM boots from.
//!
//! Invariant: nothing else in the agent deletes a VM's disk unasked, but [`departed_disks`], and a migration that
//! comes again where an earlier one has left its image.

use std::sync::Arc;
use std::time::Duration;

use cluster::Consistency;
use proto::NodeId;
use proto::record::{Phase, Placement};

use super::departed_disks;
use crate::node::Node;
use crate::storage::Transit;

/// How often marked images are looked at while there are any.
const INTERVAL: Duration = Duration::from_secs(5);

/// Runs for the agent's life.
pub async fn follow(node: Arc<Node>) {
    loop {
        let is_done = look(&node).await.unwrap_or_else(|error| {
            tracing::debug!("cannot check migrated disks: {error}");
            false
        });
        let departed = departed_disks::poll(&node).await.inspect_err(|failure| {
            tracing::debug!("cannot check departed disks: {failure}");
        });
        let is_done = is_done && departed.unwrap_or(false);
        tokio::select! {
            () = node.transit.notified() => {}
            () = tokio::time::sleep(INTERVAL), if !is_done => {}
        }
    }
}

/// What is to be done with a marked image.
#[derive(Debug, PartialEq, Eq)]
enum Fate {
    /// It is the VM's disk, or may be all that is left of it.
    Keep,
    Delete,
    /// Its migration is under way, or the VM does not run.
    Wait,
}

impl std::fmt::Display for Fate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Keep => "keep",
            Self::Delete => "delete",
            Self::Wait => "wait",
        })
    }
}

/// `placement`: of the VM that the mark names, if there is one.
fn fate(me: NodeId, transit: Transit, placement: Option<&Placement>) -> Fate {
    match placement.filter(|placement| placement.vm_id == transit.vm_id) {
        None => Fate::Keep,
        Some(placement) if placement.owner == me => Fate::Keep,
        Some(placement) if placement.generation > transit.generation => Fate::Keep,
        // Had the VM come with it, this node would have been its owner at that generation.
        Some(placement) if placement.phase == Phase::Started => Fate::Delete,
        Some(_) => Fate::Wait,
    }
}

/// Looks at each marked image; true if none is left.
async fn look(node: &Node) -> anyhow::Result<bool> {
    let pools = node.store.open_pools(Consistency::Stale).await?;
    let marked = tokio::task::spawn_blocking({
        let pools = pools.clone();
        move || pools.in_transit()
    });
    let mut is_done = true;
    for (image, transit) in marked.await? {
        let view = node.board.view();
        let of_vm = |placement: &Placement| placement.vm_id == transit.vm_id;
        let mut known = view.placements.iter();
        let vm = known.find(|(_, placement)| of_vm(&placement.value)).map(|(name, _)| name.clone());
        // Nobody makes an image for the VM, or starts it, while its job is held.
        let job = match &vm {
            Some(vm) => node.jobs.try_begin(vm),
            None => None,
        };
        let fate = match &vm {
            Some(vm) if job.is_some() => {
                let placement = node.store.placement(vm).await?;
                fate(node.id, transit, placement.as_ref().map(|placement| &placement.value))
            }
            None if view.revision.0 > 0 => {
                // The board lacks a VM whose placement is unreadable.
                let (_, unreadable) = node.store.readable_placements(Consistency::Stale).await?;
                if unreadable.is_empty() { Fate::Keep } else { Fate::Wait }
            }
            _ => Fate::Wait,
        };
        let (pools, image_) = (pools.clone(), image.clone());
        let done = match fate {
            Fate::Wait => {
                is_done = false;
                continue;
            }
            Fate::Keep => tokio::task::spawn_blocking(move || pools.mark(&image_, None)),
            Fate::Delete => {
                tokio::task::spawn_blocking(move || pools.delete_marked(&image_, transit))
            }
        };
        let done = done.await?;
        drop(job);
        let vm = vm.as_ref().map(tracing::field::display);
        match done {
            Ok(()) => tracing::info!(%image, vm, %fate, "cleaned up after a disk migration"),
            Err(error) => {
                is_done = false;
                tracing::warn!(%image, vm, %fate, %error, "cannot clean up after a disk migration");
            }
        }
    }
    Ok(is_done)
}

#[cfg(test)]
mod tests {
    use proto::{Generation, VmId};

    use super::*;

    #[test]
    fn a_disk_is_deleted_only_where_another_node_has_it_for_certain() {
        let (me, other, third) = (NodeId(1), NodeId(2), NodeId(3));
        let transit = Transit { vm_id: VmId(uuid::Uuid::from_u128(7)), generation: Generation(4) };
        let placement = |owner, generation, phase| Placement {
            generation: Generation(generation),
            phase,
            ..Placement::new(transit.vm_id, owner)
        };
        let fate = |placement: &Placement| fate(me, transit, Some(placement));
        for generation in [3, 4] {
            assert_eq!(fate(&placement(other, generation, Phase::Started)), Fate::Delete);
        }
        // Its node may be lost, with the other image.
        for phase in
            [Phase::Migrating { target: me }, Phase::Migrating { target: third }, Phase::Stopped]
        {
            assert_eq!(fate(&placement(other, 4, phase)), Fate::Wait);
        }
        // The VM came with it.
        assert_eq!(fate(&placement(me, 5, Phase::Started)), Fate::Keep);
        // It came and was taken from here since, perhaps without its disk.
        assert_eq!(fate(&placement(other, 6, Phase::Started)), Fate::Keep);
        let mut namesake = placement(other, 4, Phase::Started);
        namesake.vm_id = VmId(uuid::Uuid::from_u128(8));
        assert_eq!(fate(&namesake), Fate::Keep);
        assert_eq!(super::fate(me, transit, None), Fate::Keep);
    }
}
