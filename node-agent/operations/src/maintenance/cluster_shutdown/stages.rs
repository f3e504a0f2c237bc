//! The order in which guests shut down: the reverse of `startup.order` and `ha.after`, across all nodes.

use std::collections::{BTreeMap, BTreeSet};

use cluster::Consistency;
use ha_manager::transition::may_have_process;
use proto::Name;
use proto::record::Phase;

use crate::store::{RecordError, Store, lenient};

#[derive(Debug, Default)]
struct StartOrder {
    order: Option<u32>,
    after: Vec<Name>,
}

/// The VMs that may be running, in groups that shut down together. Needs no quorum.
pub(super) async fn read(store: &Store) -> Result<Vec<BTreeSet<Name>>, RecordError> {
    let (placements, _) = store.readable_placements(Consistency::Stale).await?;
    let mut vms = BTreeMap::new();
    for (name, placement) in placements {
        let phase = placement.value.phase;
        if !may_have_process(phase) || phase == Phase::Frozen {
            continue;
        }
        let document = store.document(&name, Consistency::Stale).await?;
        let spec = document.and_then(|document| lenient::vm_spec(&document.value).ok());
        let order =
            spec.map(|spec| StartOrder { order: spec.startup.order, after: spec.ha.after.clone() });
        vms.insert(name, order.unwrap_or_default());
    }
    Ok(stages(&vms))
}

fn stages(vms: &BTreeMap<Name, StartOrder>) -> Vec<BTreeSet<Name>> {
    // A higher rank starts later. The first part is the order, and the second the depth within it.
    let own = |vm: &StartOrder| (vm.order.map_or(u64::MAX, u64::from), 0_u64);
    let mut ranks: BTreeMap<&Name, (u64, u64)> =
        vms.iter().map(|(name, vm)| (name, own(vm))).collect();
    // Bounded, because a cycle would raise its ranks for ever.
    for _ in 0..vms.len() {
        let before = ranks.clone();
        for (name, vm) in vms {
            let needed = vm.after.iter().filter_map(|it| before.get(it));
            let rank = needed.map(|(order, depth)| (*order, depth + 1)).fold(own(vm), Ord::max);
            ranks.insert(name, rank);
        }
        if ranks == before {
            break;
        }
    }
    let mut stages: BTreeMap<(u64, u64), BTreeSet<Name>> = BTreeMap::new();
    for (name, rank) in ranks {
        stages.entry(rank).or_default().insert(name.clone());
    }
    stages.into_values().rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(vms: &[(&str, Option<u32>, &str)]) -> Vec<String> {
        let mut all = BTreeMap::new();
        for (name, order, after) in vms {
            let after = after.split_whitespace().map(|it| it.parse().unwrap()).collect();
            all.insert(name.parse().unwrap(), StartOrder { order: *order, after });
        }
        let line =
            |vms: &BTreeSet<Name>| vms.iter().map(Name::as_str).collect::<Vec<_>>().join(" ");
        stages(&all).iter().map(line).collect()
    }

    #[test]
    fn guests_shut_down_in_reverse_start_order() {
        let vms = [
            ("router", Some(1), ""),
            ("dns", Some(2), ""),
            ("db", None, "dns"),
            ("app", None, "db stopped"),
            ("web", Some(1), "app"),
            ("plain", None, ""),
        ];
        assert_eq!(words(&vms), ["web", "app", "db plain", "dns", "router"]);
    }

    #[test]
    fn a_cycle_loses_no_vm() {
        assert_eq!(words(&[("a", None, "b"), ("b", None, "a")]), ["a b"]);
    }
}
