//! Why a VM is where it is, and why not elsewhere: asked for one VM, of a plan and what it was
//! decided on.

use proto_types::record::{Phase, Requested};
use proto_types::{Name, NodeId};
use serde::Serialize;

use super::{Plan, VmReport, because};
use crate::detector::{NodeState, Verdict};
use crate::owner::unkillable;
use crate::placement::{Denied, Placer, Wanted};
use crate::policy::Policy;
use crate::state::{ClusterState, Mobility, Observations, VmView};

/// A node as a place for a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Place {
    /// The node.
    pub node: Name,
    /// It owns the VM.
    pub here: bool,
    /// Why it cannot take the VM.
    pub denied: Option<Denied>,
    /// By node affinity, from 1; 0: no rule prefers it.
    pub weight: u32,
    /// VMs there that it should be with.
    pub together: usize,
    /// VMs there that it should not be with, but may.
    pub apart: usize,
    /// VMs that run there, or are about to.
    pub vms: u64,
    /// Memory of these, with what their processes take.
    pub memory_bytes: u64,
    /// vCPUs of these.
    pub cpus: u64,
}

/// A plan, and what it was decided on: to be asked about any number of VMs.
#[expect(missing_debug_implementations, reason = "it borrows all of the cluster's state")]
pub struct Explainer<'a> {
    pub(super) placer: Placer<'a>,
    pub(super) plan: &'a Plan,
}

impl<'a> Explainer<'a> {
    /// For this plan.
    #[must_use]
    pub fn new(
        state: &'a ClusterState,
        observations: &'a Observations,
        policy: &'a Policy,
        plan: &'a Plan,
    ) -> Self {
        Self { placer: Placer::new(state, observations, policy), plan }
    }

    /// What the plan says of one VM, or else why it is as it is; `None`: there is none of this name.
    #[must_use]
    pub fn report(&self, name: &Name) -> Option<VmReport> {
        let vm = self.placer.state.vms.get(name)?;
        if let Some(since_ms) = self.placer.observations.unkillable.get(name) {
            let owner = self.placer.state.node_name(vm.placement.owner);
            return Some(because(unkillable(&owner, *since_ms)));
        }
        let planned = self.plan.report.get(name).cloned();
        Some(planned.unwrap_or_else(|| because(why(&self.placer, vm))))
    }

    /// The same, and why it is not on each of the other nodes: for one VM, not for all of a large cluster.
    #[must_use]
    pub fn explain(&self, name: &Name) -> Option<VmReport> {
        let vm = self.placer.state.vms.get(name)?;
        let mut report = self.report(name)?;
        if report.not_elsewhere.is_empty() {
            for (node, view) in &self.placer.state.nodes {
                if *node != vm.placement.owner
                    && let Err(denied) = self.placer.check(Wanted::moving(name, vm), *node)
                {
                    report.not_elsewhere.insert(view.record.name.clone(), denied);
                }
            }
        }
        Some(report)
    }

    /// Every node as a place for the VM: its owner, then those that can take it, the best first,
    /// then the others by name. `None`: there is no VM of this name.
    #[must_use]
    pub fn places(&self, name: &Name) -> Option<Vec<Place>> {
        let placer = &self.placer;
        let vm = placer.state.vms.get(name)?;
        let runs = vm.places().at.is_some();
        let wanted = if runs { Wanted::moving(name, vm) } else { Wanted::start(name, vm) };
        let mut places: Vec<_> = placer
            .state
            .nodes
            .iter()
            .map(|(node, view)| {
                let here = vm.placement.owner == *node;
                let denied = if here && runs { None } else { placer.check(wanted, *node).err() };
                let (together, apart) = placer.company(name, *node);
                let taken = placer.load.get(*node);
                let place = Place {
                    node: view.record.name.clone(),
                    here,
                    denied,
                    weight: placer.weight(name, view),
                    together,
                    apart,
                    vms: taken.vms,
                    memory_bytes: taken.memory_bytes,
                    cpus: taken.cpus,
                };
                let order = (!here, place.denied.is_some(), placer.rank(wanted, *node, view));
                (order, place)
            })
            .collect();
        places.sort_by(|(left, a), (right, b)| left.cmp(right).then_with(|| a.node.cmp(&b.node)));
        Some(places.into_iter().map(|(_, place)| place).collect())
    }

    /// The rules that speak of a VM, in words.
    #[must_use]
    pub fn rules(&self, name: &Name) -> Vec<String> {
        let rules = &self.placer.state.rules;
        let about =
            rules.list().iter().enumerate().filter(|(_, rule)| rule.resources.contains(name));
        about.map(|(index, rule)| format!("{}: {rule}", rules.label(index))).collect()
    }
}

/// What runs there by its placement has ended with the machine: VMs without HA, and those that HA leaves alone.
fn is_down_as_planned(placer: &Placer<'_>, node: NodeId) -> bool {
    let heard = matches!(placer.observations.verdicts.get(&node), Some(Verdict::Alive { .. }));
    let absence = placer.state.nodes.get(&node).and_then(|view| view.record.absence);
    !heard && absence.is_some_and(|absence| absence.clear)
}

fn why(placer: &Placer<'_>, vm: &VmView) -> String {
    let placement = &vm.placement;
    let owner = placer.state.node_name(placement.owner);
    let owner_state = placer.node_state(placement.owner);
    let is_down = is_down_as_planned(placer, placement.owner);
    let lost = is_down || !matches!(owner_state, NodeState::Online | NodeState::Maintenance);
    let files = match vm.mobility {
        Mobility::Bound => format!("; only {owner} has all of its files"),
        Mobility::Live | Mobility::Cold => String::new(),
    };
    let left_alone = if placement.requested == Requested::Ignored { "ignored by HA: " } else { "" };
    let is_disarmed = placer.state.disarmed.is_some();
    let why = match placement.phase {
        Phase::Stopped if !left_alone.is_empty() => {
            let why = placement.message.as_deref().unwrap_or("no process is running");
            format!("off: {why}{files}")
        }
        Phase::Stopped => format!("stopped on request{files}"),
        Phase::Error => format!("in error: {}", placement.message.as_deref().unwrap_or("?")),
        Phase::Starting if !lost => match (placement.waits_for(), &placement.message) {
            (Some(_), Some(waits)) => format!("on {owner}, {waits}"),
            _ => format!("{owner} is starting it"),
        },
        Phase::Started if !lost => format!("runs on {owner}"),
        Phase::Stopping if !lost => format!("{owner} is stopping it"),
        Phase::Migrating { target } if !lost => {
            format!("migrating from {owner} to {}", placer.state.node_name(target))
        }
        Phase::Relocating { target } if !lost => {
            format!("{owner} is stopping it, to start it on {}", placer.state.node_name(target))
        }
        Phase::Starting
        | Phase::Started
        | Phase::Stopping
        | Phase::Migrating { .. }
        | Phase::Relocating { .. } => {
            let then = match (placement.ha, owner_state) {
                (true, _) if !vm.managed() => {
                    "it stops when the node's lease expires, and HA restarts it only after \
                     `clusterctl ha manage`"
                }
                (true, NodeState::Unknown) if is_disarmed => {
                    "HA is disarmed and does not restart it elsewhere (run `clusterctl node \
                     fence` if that node is off)"
                }
                (true, NodeState::Unknown) => "starts elsewhere once that node is fenced",
                (true, NodeState::Fencing | NodeState::Fenced) => {
                    "starts elsewhere when fencing is complete"
                }
                (true, NodeState::Online | NodeState::Maintenance) => {
                    "starts when that node is back"
                }
                (true, NodeState::Gone) => {
                    "its owner is no longer a cluster member: move the VM manually"
                }
                (false, _) => {
                    "not highly available: waits for that node (run `clusterctl node fence` if \
                     it is permanently lost)"
                }
            };
            let is = if is_down { "down as planned" } else { owner_state.word() };
            format!("its owner {owner} is {is}; {then}")
        }
        Phase::Frozen => format!("frozen: starts when {owner} is back"),
        Phase::Recovering | Phase::Unplaceable if is_disarmed => {
            "off while HA is disarmed: run `clusterctl ha arm`, or start it manually".to_owned()
        }
        Phase::Recovering | Phase::Unplaceable => "waits for a node".to_owned(),
    };
    format!("{left_alone}{why}")
}
