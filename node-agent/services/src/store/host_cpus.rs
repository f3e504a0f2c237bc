//! Compares the nodes' CPUs, for the VMs with `cpu = "host"`.
//!
//! Such a guest sees no more than its present node has, so a target that has all of that can run it.

use std::collections::BTreeSet;

use ha_manager::HostCpus;
use proto::record::NodeRecord;
use proto::{Level, Name};
use vmm_core::cpuid::Cpu;

use crate::host::hardware::cpu_of;

pub(super) fn compare<'a>(
    vms: &BTreeSet<Name>,
    nodes: impl Iterator<Item = &'a NodeRecord>,
) -> HostCpus {
    let mut found = HostCpus { vms: vms.clone(), ..HostCpus::default() };
    if vms.is_empty() {
        return found;
    }
    let mut models: Vec<Cpu> = Vec::new();
    // Earlier agents refuse to migrate these VMs.
    for node in nodes.filter(|node| node.max_level >= Level::TWO && !node.cpuid.is_empty()) {
        let mut cpu = cpu_of(node);
        cpu.cpuid = cpu.cpuid.for_boot();
        let is_same = |model: &Cpu| model.can_run(&cpu).is_ok() && cpu.can_run(model).is_ok();
        let known = models.iter().position(is_same);
        found.models.insert(node.node_id, known.unwrap_or(models.len()));
        if known.is_none() {
            models.push(cpu);
        }
    }
    for (source, guest) in models.iter().enumerate() {
        let targets = models.iter().enumerate().filter(|(_, host)| host.can_run(guest).is_ok());
        found.compatible.extend(targets.map(|(target, _)| (source, target)));
    }
    found
}

#[cfg(test)]
mod tests {
    use proto::NodeId;

    use super::*;

    #[test]
    fn a_target_needs_the_features_and_immunities_of_the_source() {
        let node = |id: u32, features: u32, immunities: u64, level: u32| -> NodeRecord {
            // EBX has the APIC ID of the CPU on which the agent asked.
            let record = serde_json::json!({
                "node_id": id, "name": "n", "api_address": "", "cpus": 1, "memory_bytes": 1,
                "cpuid": [{ "leaf": 1, "eax": 0, "ebx": id << 24, "ecx": 0, "edx": features }],
                "arch_capabilities": immunities, "max_level": level,
            });
            serde_json::from_value(record).unwrap()
        };
        let nodes = [
            node(1, 0b011, 1, 2),
            node(2, 0b011, 1, 2),
            node(3, 0b111, 1, 2),
            node(4, 0b001, 1, 2),
            node(5, 0b011, 0, 2),
            node(6, 0b011, 1, 1),
        ];
        let web: Name = "web".parse().unwrap();
        let cpus = compare(&[web.clone()].into(), nodes.iter());
        let allowed = [2, 3, 4, 5, 6].map(|to| !cpus.forbids(&web, NodeId(1), NodeId(to)));
        assert_eq!(allowed, [true, true, false, false, false]);
        assert!(!cpus.forbids(&"baseline".parse().unwrap(), NodeId(1), NodeId(4)));
    }
}
