//! Fencing at a shared LUN. Each node registers a key, and one holds a reservation that lets only
//! registered nodes write.
//!
//! - A fenced or removed node loses its key before another node gets one of the disks or the metadata lock.
//! - A node registers only while it has no fenced record, which it removes once it has stopped its old VMs.
//! - Nobody releases the reservation. It outlives its holder, and passes to the node that preempts the holder.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use cluster::Consistency;
use proto_internal::Reason;
use proto_types::{NodeId, Revision, keys};
use serde::de::IgnoredAny;

use super::group::Lun;
use super::paths::{are_admitted, through_all, through_any};
use super::scsi::{self, REGISTRANTS_ONLY, ScsiError};
use super::{Result, misconfigured, naming};
use crate::StorageError;
use crate::block::Context;

const NODE_BITS: u64 = 0xffff_ffff;

/// Whether a node may still use shared storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Member,
    /// With the revision of its fenced record.
    Fenced(Revision),
    Removed,
}

/// Confirmed with a quorum.
pub(super) fn standing(context: &Context, node: NodeId) -> Result<Standing> {
    // This read also brings the list of members up to date.
    let fenced = context.get::<IgnoredAny>(&keys::fenced(node), Consistency::Linearizable)?;
    Ok(match fenced {
        Some((_, revision)) => Standing::Fenced(revision),
        None if node_name(context, node).is_some() => Standing::Member,
        None => Standing::Removed,
    })
}

/// `None`: not a member, as far as this node knows.
pub(super) fn node_name(context: &Context, node: NodeId) -> Option<String> {
    let members = context.cluster.members();
    members.into_iter().find(|member| member.node_id == node).map(|member| member.name)
}

/// The keys of one cluster on one LUN: the upper half is common, and the lower half is the node's id.
#[derive(Debug, Clone, Copy)]
struct Keys(u64);

impl Keys {
    fn new(cluster_id: &str, vg: &str) -> Self {
        Self((naming::hash(&format!("{cluster_id}/{vg}")) | (1 << 63)) & !NODE_BITS)
    }

    fn of(self, node: NodeId) -> u64 {
        self.0 | (node.0 & NODE_BITS)
    }

    fn node(self, key: u64) -> Option<NodeId> {
        (key & !NODE_BITS == self.0).then_some(NodeId(key & NODE_BITS))
    }
}

/// This node's access to the reservations of a LUN.
#[derive(Debug)]
pub(super) struct Reservations<'a> {
    context: &'a Context,
    device: &'a Path,
    /// The SCSI devices that lead to the LUN and are up. Invariant: not empty.
    paths: Vec<PathBuf>,
    keys: Keys,
}

impl<'a> Reservations<'a> {
    pub(super) fn new(context: &'a Context, vg: &str, lun: &'a Lun) -> Result<Self> {
        let is_multipath = lun.attribute("dm/uuid").is_some_and(|uuid| uuid.starts_with("mpath-"));
        let devices: Vec<PathBuf> = if is_multipath {
            let slaves = fs::read_dir(lun.sysfs.join("slaves")).into_iter().flatten().flatten();
            slaves.map(|slave| slave.path()).collect()
        } else if lun.sysfs.join("device/scsi_level").exists() {
            vec![lun.sysfs.clone()]
        } else {
            // Also a partition or an LV: it would pass the commands on, and reserve the whole disk.
            return Err(unsupported(&lun.path));
        };
        let is_up = |sysfs: &&PathBuf| {
            fs::read_to_string(sysfs.join("device/state")).is_ok_and(|it| it.trim() == "running")
        };
        let names = devices.iter().filter(is_up).filter_map(|sysfs| sysfs.file_name());
        let paths: Vec<PathBuf> = names.map(|name| Path::new("/dev").join(name)).collect();
        if paths.is_empty() {
            return Err(context.unavailable(format!(
                "the connection to {} is down: check the storage and its network",
                lun.path.display()
            )));
        }
        let keys = Keys::new(context.cluster.cluster_id(), vg);
        Ok(Self { context, device: &lun.path, paths, keys })
    }

    fn own_key(&self) -> u64 {
        self.keys.of(self.context.me())
    }

    fn explain<T>(&self, result: std::result::Result<T, ScsiError>) -> Result<T> {
        result.map_err(|error| match error {
            ScsiError::Unsupported => unsupported(self.device),
            _ => self.context.unavailable(format!(
                "a reservation command to {} failed ({error}): check the storage and its network",
                self.device.display()
            )),
        })
    }

    fn holder(&self) -> Result<Option<scsi::Reservation>> {
        self.explain(through_any(&self.paths, |path| scsi::reservation(path)))
    }

    fn registered(&self) -> Result<BTreeSet<u64>> {
        Ok(self.explain(through_any(&self.paths, |path| scsi::keys(path)))?.into_iter().collect())
    }

    /// Whether the LUN is reserved for this pool, and admits this node on every accessible path.
    pub(super) fn is_joined(&self) -> Result<bool> {
        let is_ours =
            |it: scsi::Reservation| it.kind == REGISTRANTS_ONLY && self.keys.node(it.key).is_some();
        if !self.holder()?.is_some_and(is_ours) {
            return Ok(false);
        }
        self.explain(are_admitted(
            &self.paths,
            |path| scsi::may_write(path),
            |path| scsi::is_registered(path, self.own_key()),
        ))
    }

    /// Registers this node, and reserves the LUN unless another node has.
    pub(super) fn join(&self) -> Result<()> {
        self.refuse_strangers(&self.registered()?)?;
        self.require_clean()?;
        self.register(self.own_key())?;
        // A node that was fenced meanwhile may have been preempted before it registered.
        if let Err(error) = self.require_clean() {
            // If this node is the holder, it has not been preempted yet, and would leave the LUN unreserved.
            if self.holder()?.is_none_or(|holder| holder.key != self.own_key()) {
                self.register(0)?;
            }
            return Err(error);
        }
        if self.holder()?.is_none() {
            match through_any(&self.paths, |path| scsi::reserve(path, self.own_key())) {
                Err(ScsiError::Conflict) => {}
                result => self.explain(result)?,
            }
        }
        self.require_joined()
    }

    fn register(&self, key: u64) -> Result<()> {
        self.explain(through_all(&self.paths, |path| scsi::register(path, key)))
    }

    fn require_clean(&self) -> Result<()> {
        match standing(self.context, self.context.me())? {
            Standing::Member => Ok(()),
            Standing::Fenced(_) | Standing::Removed => Err(self.context.unavailable(
                "this node is fenced, and may not write to the LUN until it has stopped its old VMs",
            )),
        }
    }

    pub(super) fn require_joined(&self) -> Result<()> {
        if self.is_joined()? {
            return Ok(());
        }
        Err(self.context.unavailable(format!(
            "{} has no reservation that admits this node; the agent is registering it again",
            self.device.display()
        )))
    }

    fn refuse_strangers(&self, registered: &BTreeSet<u64>) -> Result<()> {
        match registered.iter().find(|key| self.keys.node(**key).is_none()) {
            None => Ok(()),
            Some(key) => Err(misconfigured(format!(
                "{} has the reservation key {key:#x} of another cluster or pool: use another LUN, or, if nothing \
                 uses this one any more, clear its reservations with `sg_persist` (package sg3-utils)",
                self.device.display()
            ))),
        }
    }

    /// Takes write access from every fenced or removed node. When this returns, none of them can write.
    pub(super) fn fence(&self) -> Result<()> {
        let registered = self.registered()?;
        self.refuse_strangers(&registered)?;
        let nodes = registered.iter().filter_map(|key| self.keys.node(*key));
        let others: Vec<NodeId> = nodes.filter(|node| *node != self.context.me()).collect();
        // One read, whatever the number of nodes.
        let fenced = self.context.list::<IgnoredAny>(keys::FENCED, Consistency::Linearizable)?;
        let is_fenced = |node: NodeId| fenced.iter().any(|(id, _, _)| id.parse() == Ok(node.0));
        if is_fenced(self.context.me()) {
            self.require_clean()?;
        }
        for node in others {
            if is_fenced(node) || node_name(self.context, node).is_none() {
                self.preempt(node)?;
            }
        }
        self.require_joined()
    }

    fn preempt(&self, node: NodeId) -> Result<()> {
        let victim = self.keys.of(node);
        match through_any(&self.paths, |path| scsi::preempt(path, self.own_key(), victim)) {
            // Another node was faster.
            Err(ScsiError::Conflict) if !self.registered()?.contains(&victim) => Ok(()),
            result => {
                self.explain(result)?;
                let pool = &self.context.name;
                tracing::warn!(%pool, %node, "took write access to the LUN from a fenced node");
                Ok(())
            }
        }
    }
}

fn unsupported(device: &Path) -> StorageError {
    let message = format!(
        "{} does not support SCSI-3 persistent reservations, so a failed node could not be kept from writing: use a \
         whole iSCSI, Fibre Channel or SAS LUN with reservations enabled, or `--kind lvm-thin` for a local disk",
        device.display()
    );
    StorageError::refused(Reason::NoReservations, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_names_its_node_only_within_its_cluster_and_volume_group() {
        let keys = Keys::new("cluster", "san");
        let key = keys.of(NodeId(7));
        assert_eq!(keys.node(key), Some(NodeId(7)));
        assert_eq!(Keys::new("other", "san").node(key), None);
        assert_eq!(Keys::new("cluster", "other").node(key), None);
        assert_eq!(keys.node(0), None);
    }
}
