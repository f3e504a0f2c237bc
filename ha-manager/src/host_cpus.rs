//! Where the VMs with `cpu = "host"` can migrate live. The agent compares the CPUs.

use std::collections::{BTreeMap, BTreeSet};

use proto_types::{Name, NodeId};

/// The VMs that see their node's own CPU, and which nodes can provide each other's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostCpus {
    /// The VMs with `cpu = "host"`.
    pub vms: BTreeSet<Name>,
    /// A number for each node's CPU model. No such VM migrates from or to a node without one.
    pub models: BTreeMap<NodeId, usize>,
    /// The pairs of a source's and a target's model in which the target has all that the source has.
    pub compatible: BTreeSet<(usize, usize)>,
}

impl HostCpus {
    /// Whether the VM sees the CPU of `source`, and `target` cannot provide it.
    #[must_use]
    pub fn forbids(&self, vm: &Name, source: NodeId, target: NodeId) -> bool {
        let model = |node: NodeId| self.models.get(&node).copied();
        self.vms.contains(vm)
            && model(source).zip(model(target)).is_none_or(|pair| !self.compatible.contains(&pair))
    }
}
