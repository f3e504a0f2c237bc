//! What nodes say of heat and of failing disks, as the plan sees it, and as people do.

use std::collections::BTreeMap;

use ha_manager::{ClusterState, DiskFault, Heat, Verdict};
use proto::v1::{self, HotSensor, NodeReport};
use proto::{ByteSize, Name, NodeId};

/// The longest text of another node that is taken over, characters.
const TEXT_MAX: usize = 160;

fn short(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

/// Takes a node's word on its temperature; what it said before keeps its time.
pub(crate) fn note_heat(
    hot: &mut BTreeMap<NodeId, Heat>,
    node: NodeId,
    said: Option<&HotSensor>,
    now_ms: u64,
) {
    let before = hot.remove(&node);
    let Some(HotSensor { sensor, celsius, limit_celsius, cools }) = said else { return };
    let since_ms = before.filter(|heat| heat.cools == *cools).map_or(now_ms, |heat| heat.since_ms);
    let heat = Heat {
        since_ms,
        sensor: short(sensor),
        celsius: *celsius,
        limit_celsius: *limit_celsius,
        cools: *cools,
    };
    hot.insert(node, heat);
}

/// For other nodes and for people.
pub(crate) fn hot_sensor(heat: &Heat) -> HotSensor {
    HotSensor {
        sensor: heat.sensor.clone(),
        celsius: heat.celsius,
        limit_celsius: heat.limit_celsius,
        cools: heat.cools,
    }
}

/// VMs whose disks fail, by the word of nodes that are up and own them: what a VM has left says nothing of it.
pub(crate) fn disk_faults(
    reports: &BTreeMap<NodeId, NodeReport>,
    state: &ClusterState,
    verdicts: &BTreeMap<NodeId, Verdict>,
) -> BTreeMap<Name, DiskFault> {
    let mut faults = BTreeMap::new();
    for (node, report) in reports {
        if !matches!(verdicts.get(node), Some(Verdict::Alive { .. })) {
            continue;
        }
        for (vm, said) in &report.disk_faults {
            let (Ok(vm), Some(fault)) = (vm.parse::<Name>(), disk_fault(said)) else { continue };
            if state.vms.get(&vm).is_some_and(|view| view.placement.owner == *node) {
                faults.insert(vm, fault);
            }
        }
    }
    faults
}

fn disk_fault(said: &v1::DiskFault) -> Option<DiskFault> {
    Some(DiskFault {
        pool: said.pool.parse().ok()?,
        image: short(&said.image),
        full: said.full,
        error: short(&said.error),
        lasts_ms: said.lasts_ms,
    })
}

/// What is wrong with a node by its own word, in words.
pub fn in_words(report: &NodeReport) -> Vec<String> {
    let pools = report.pools_lost.iter().map(|pool| format!("storage pool {pool} does not answer"));
    let uplinks = report.uplinks_down.iter();
    let uplinks = uplinks.map(|network| format!("the uplink of network {network} is down"));
    let mut hot = BTreeMap::new();
    note_heat(&mut hot, NodeId(0), report.hot.as_ref(), 0);
    let heat = hot.values().map(|heat| {
        let is = if heat.cools { "overheated and is cooling down" } else { "overheats" };
        format!("it {is}: {heat}")
    });
    let links = report.links.iter();
    let links =
        links.filter_map(|it| Some(format!("link {} {}", it.name, super::links::fault(it)?)));
    pools.chain(uplinks).chain(heat).chain(links).collect()
}

/// What is wrong with a node's memory, as causes and remedies. `reserved` is its document's `reserved_memory`, and
/// `shortage_bytes` is from [`ClusterState::memory_shortages`].
pub fn of_memory(
    node: &str,
    missing_reserve_bytes: u64,
    reserved: Option<ByteSize>,
    shortage_bytes: Option<u64>,
) -> Vec<(String, String)> {
    let mib = |bytes: u64| ByteSize(bytes.div_ceil(1 << 20).saturating_mul(1 << 20));
    let lacking = missing_reserve_bytes.saturating_sub(reserved.unwrap_or_default().0);
    let reserve = (lacking > 0).then(|| {
        let cause = format!(
            "it reserves {} less memory for the host than a new node would, so its VMs can exhaust the host",
            mib(lacking)
        );
        let wanted = mib(missing_reserve_bytes);
        (cause, format!("run `clusterctl config set nodes/{node} reserved_memory={wanted}`"))
    });
    let shortage = shortage_bytes.map(|bytes| {
        let cause = format!(
            "its VMs and their overhead exceed its memory by {}, so one that stops may not start here again",
            mib(bytes)
        );
        (cause, "move a VM, lower a VM's `memory`, or raise `memory.overcommit`".to_owned())
    });
    reserve.into_iter().chain(shortage).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    #[test]
    fn heat_is_counted_from_when_it_was_first_said() {
        let mut hot = BTreeMap::new();
        let mut since = |cools: bool, at_ms: u64| {
            let sensor = HotSensor { sensor: "x".repeat(1_000), cools, ..HotSensor::default() };
            note_heat(&mut hot, NODE, Some(&sensor), at_ms);
            assert_eq!(hot[&NODE].sensor.len(), TEXT_MAX);
            hot[&NODE].since_ms
        };
        assert_eq!([since(false, 5), since(false, 9), since(true, 12)], [5, 5, 12]);
        assert_eq!(since(false, 20), 20, "it is hot again");
        note_heat(&mut hot, NODE, None, 30);
        assert!(hot.is_empty());
    }

    #[test]
    fn only_the_owners_word_counts_and_only_while_it_is_up() {
        let placement = serde_json::json!({
            "vm_id": "00000000-0000-4000-8000-000000000001", "owner": 2, "generation": 3,
            "phase": { "state": "started" }, "requested": "started", "ha": true, "cpus": 1,
            "memory_bytes": 1 << 20,
        });
        let view = ha_manager::VmView {
            placement: serde_json::from_value(placement).unwrap(),
            mod_revision: proto::Revision(1),
            mobility: ha_manager::Mobility::Live,
            wishes: std::sync::Arc::default(),
        };
        let vms = [("web".parse().unwrap(), view)].into();
        let state = ClusterState { vms, ..ClusterState::default() };
        let fault = v1::DiskFault { pool: "shared".to_owned(), ..v1::DiskFault::default() };
        let bad = v1::DiskFault { pool: "../x".to_owned(), ..fault.clone() };
        let said = |node: u64, fault: &v1::DiskFault, verdict: Verdict| {
            let disk_faults = [("web".to_owned(), fault.clone())].into();
            let report = NodeReport { disk_faults, ..NodeReport::default() };
            let (reports, verdicts) = ([(NodeId(node), report)], [(NodeId(node), verdict)]);
            disk_faults_of(&reports.into(), &state, &verdicts.into())
        };
        let alive = Verdict::Alive { age_ms: 0 };
        assert_eq!(said(2, &fault, alive), ["web"]);
        assert!(said(2, &fault, Verdict::Dead { age_ms: 20_000 }).is_empty());
        assert!(said(3, &fault, alive).is_empty());
        assert!(said(2, &bad, alive).is_empty());
    }

    fn disk_faults_of(
        reports: &BTreeMap<NodeId, NodeReport>,
        state: &ClusterState,
        verdicts: &BTreeMap<NodeId, Verdict>,
    ) -> Vec<String> {
        disk_faults(reports, state, verdicts).keys().map(ToString::to_string).collect()
    }
}
