//! Completes `old_vmm` for answers that an agent of an older release gave, or could not be asked for.
//!
//! An owner knows which of its processes run an old program, and tells the leader with each heartbeat.
//! Release 0.1.0 does neither, and no agent knows that it is itself out of date.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::Consistency;
use futures::future::join_all;
use proto::NodeId;
use proto::record::NodeRecord;
use proto::v1::{ListVmsResponse, Vm};

use super::Vms;
use crate::access::Caller;

/// How long an owner has to answer. Then its VMs are not marked.
const OWNER_LIMIT: Duration = Duration::from_secs(2);
/// The phases in which a VM has a process on its owner.
const RUNNING: [&str; 4] = ["started", "stopping", "migrating", "relocating"];

/// Marks a running VM whose node is of an older release than another member.
pub async fn complete(vms: &Vms, mut vm: Vm) -> Vm {
    mark(&mut vm, &outdated_nodes(vms, &records(vms).await));
    vm
}

/// As [`complete`] for all VMs. If the leader does not collect `old_vmm`, asks the upgraded owners.
pub async fn complete_list(
    vms: &Vms,
    caller: &Caller,
    mut list: ListVmsResponse,
) -> ListVmsResponse {
    if caller.is_forwarded() {
        return list;
    }
    let records = records(vms).await;
    let outdated = outdated_nodes(vms, &records);
    let leader = vms.store.cluster().leader().and_then(|leader| records.get(&leader));
    let mut reported = BTreeSet::new();
    if leader.is_some_and(|leader| leader.max_level.is_first_release()) {
        let owners: BTreeSet<&str> = list.vms.iter().map(|vm| vm.node.as_str()).collect();
        let owners = owners.into_iter().filter(|owner| !outdated.contains(*owner));
        let asked: Vec<_> = owners.map(|owner| ask_owner(vms, caller, owner)).collect();
        reported.extend(join_all(asked).await.into_iter().flatten().flatten());
    }
    for vm in &mut list.vms {
        vm.old_vmm |= reported.contains(&vm.name);
        mark(vm, &outdated);
    }
    list
}

/// The names of the VMs that run an old VMM on this owner.
async fn ask_owner(vms: &Vms, caller: &Caller, owner: &str) -> Option<Vec<String>> {
    let id = vms.peers.find(owner)?;
    let listed = if id == vms.node_id {
        super::view::list(vms).await.ok()?
    } else {
        tokio::time::timeout(OWNER_LIMIT, vms.peers.vms(id, caller)).await.ok()?.ok()?
    };
    Some(listed.into_iter().filter(|vm| vm.old_vmm).map(|vm| vm.name).collect())
}

async fn records(vms: &Vms) -> BTreeMap<NodeId, NodeRecord> {
    let records = vms.store.nodes(Consistency::Stale).await.unwrap_or_default();
    records.into_iter().map(|(id, record)| (id, record.value)).collect()
}

/// The names of the nodes whose release is older than the newest in the cluster.
fn outdated_nodes(vms: &Vms, records: &BTreeMap<NodeId, NodeRecord>) -> BTreeSet<String> {
    let versions = records.iter().map(|(id, record)| (*id, record.version.as_str()));
    let ids = outdated(versions);
    let members = vms.store.cluster().members().into_iter();
    members.filter(|member| ids.contains(&member.node_id)).map(|member| member.name).collect()
}

fn outdated<'a>(versions: impl Iterator<Item = (NodeId, &'a str)>) -> Vec<NodeId> {
    let numbers = |version: &str| -> Vec<u64> {
        version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect()
    };
    let mut releases: Vec<_> = versions.map(|(id, version)| (id, numbers(version))).collect();
    let newest = releases.iter().map(|(_, release)| release).max().cloned().unwrap_or_default();
    releases.retain(|(_, release)| !release.is_empty() && *release < newest);
    releases.into_iter().map(|(id, _)| id).collect()
}

fn mark(vm: &mut Vm, outdated: &BTreeSet<String>) {
    vm.old_vmm |= outdated.contains(&vm.node) && RUNNING.contains(&vm.phase.as_str());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_number() {
        let of = |versions: &[&str]| outdated((1..).map(NodeId).zip(versions.iter().copied()));
        assert_eq!(of(&["0.1.0", "0.2.0", "0.1.0"]), [NodeId(1), NodeId(3)]);
        assert_eq!(of(&["0.10.0", "0.9.0"]), [NodeId(2)]);
        assert!(of(&["0.2.0", "0.2.0", ""]).is_empty());
    }

    #[test]
    fn only_running_vms_of_outdated_nodes_are_marked() {
        let outdated = BTreeSet::from(["node1".to_owned()]);
        for (node, phase, old) in
            [("node1", "started", true), ("node1", "stopped", false), ("node2", "started", false)]
        {
            let mut vm = Vm { node: node.into(), phase: phase.into(), ..Vm::default() };
            mark(&mut vm, &outdated);
            assert_eq!(vm.old_vmm, old, "{phase} on {node}");
        }
    }
}
