//! The stored form of an operation, and of its lock.

use std::collections::BTreeSet;

use proto::{Name, NodeId, Reason, VmId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Resource;
use crate::failure::Failure;
use crate::task::history::StoredTask;

/// An operation that is running, or that has something left to clean.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) id: Uuid,
    /// A restored or recovered cluster has another ID.
    pub(super) cluster: String,
    pub(super) task: StoredTask,
    pub(super) vm: Name,
    pub(super) vm_id: Option<VmId>,
    /// Whether it holds the lock of `vm_id`.
    pub(super) locked: bool,
    /// Where it began, and where its local resources are.
    pub(super) node: NodeId,
    /// `node`, except while another node cleans in its place.
    pub(super) executor: NodeId,
    /// Raised by each recovery.
    pub(super) epoch: u64,
    pub(super) step: String,
    /// In the store, the commit itself only writes `keys::operation_commit`.
    pub(super) committed: bool,
    #[serde(flatten)]
    pub(super) resources: Resources,
    #[serde(default)]
    pub(super) recovery: Recovery,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Resources {
    /// Cleaned without a commit.
    pub(super) made: Vec<Resource>,
    /// Cleaned after the commit.
    pub(super) afterwards: Vec<Resource>,
    /// Cleaned in both cases.
    pub(super) temporary: Vec<Resource>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Recovery {
    /// Why the last cleanup failed.
    pub(super) problem: String,
    /// Nodes that are known to have stopped since they last executed the operation.
    pub(super) off: BTreeSet<NodeId>,
    /// Other nodes have done all that they can.
    pub(super) awaits_node: bool,
    /// It began in another cluster, so its task ID means nothing here.
    pub(super) adopted: bool,
}

impl Resources {
    pub(super) fn remove(&mut self, which: impl Fn(&Resource) -> bool) {
        for list in [&mut self.made, &mut self.afterwards, &mut self.temporary] {
            list.retain(|resource| !which(resource));
        }
    }
}

impl Record {
    /// What has to be cleaned if the work stops now, in order.
    pub(super) fn pending(&self) -> Vec<Resource> {
        let Resources { made, afterwards, temporary } = &self.resources;
        let first = temporary.iter().rev();
        match self.committed {
            true => first.chain(afterwards).cloned().collect(),
            false => first.chain(made.iter().rev()).cloned().collect(),
        }
    }

    pub(super) fn changes_in_place(&self) -> bool {
        self.pending().iter().any(Resource::is_in_place)
    }

    /// Whether to go on after a failed write: there is no space, and the operation only deletes.
    pub(super) fn may_skip_write(&self, failure: &Failure) -> bool {
        let Resources { made, afterwards, temporary } = &self.resources;
        failure.reason() == Reason::StoreFull
            && made.is_empty()
            && temporary.is_empty()
            && !afterwards.iter().any(Resource::is_in_place)
    }

    pub(super) fn holder(&self) -> Holder {
        let task = &self.task.task;
        Holder { task: task.task_id.clone(), kind: task.kind.clone(), node: task.node.clone() }
    }

    /// The error of a task that lost its executor before the commit.
    pub(super) fn interrupted(&self) -> Failure {
        let node = &self.task.task.node;
        let cause = format!(
            "the task was interrupted because the agent of node {node} stopped or was cut off, so \
             its changes are undone"
        );
        Failure::new(Reason::Aborted, cause).with_remedy("run the command again")
    }
}

/// The value of `keys::vm_lock`. It is written and deleted together with the record.
#[derive(Debug, Serialize, Deserialize)]
pub struct Holder {
    task: String,
    kind: String,
    node: String,
}

impl Holder {
    pub fn busy(&self, vm: &Name) -> Failure {
        let Self { task, kind, node } = self;
        let cause = format!("VM `{vm}` is busy with task {task} ({kind} on node {node})");
        Failure::new(Reason::VmBusy, cause).with_remedy(format!(
            "wait for it (`clusterctl task wait {task}`), cancel it, or see `clusterctl task \
             unfinished`"
        ))
    }
}
