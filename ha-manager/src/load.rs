//! What VMs reserve and use on each node, and where those are that rules speak of. The plan adds to
//! it as it decides.
//!
//! All VMs are looked at once, here: of a hundred thousand, nearly all run undisturbed, and the plan has
//! only to look at the others again.

use std::collections::BTreeMap;

use proto_types::record::Phase;
use proto_types::{Name, NodeId};

use crate::detector::NodeState;
use crate::policy::{Balance, Policy};
use crate::sites::{PerNode, Sites};
use crate::state::{ClusterState, NodeView, Observations, Places, VmView};

/// A share of a node, in parts of 2^32: it orders exactly enough and without floating point.
pub(crate) type Share = u64;
pub(crate) const WHOLE: Share = 1 << 32;

/// What VMs take of one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Taken {
    /// By configuration, without huge pages; this is what admission counts.
    pub(crate) memory_bytes: u64,
    /// Of each of the node's pools of huge pages.
    pub(crate) huge_bytes: [u64; 2],
    pub(crate) cpus: u64,
    pub(crate) vms: u64,
    used_cpu_milli: u64,
    used_memory_bytes: u64,
}

/// What one VM takes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Takes(Taken);

impl Takes {
    pub(crate) fn of(
        name: &Name,
        vm: &VmView,
        state: &ClusterState,
        observations: &Observations,
        balance: Balance,
    ) -> Self {
        let (mut memory_bytes, mut huge_bytes) =
            (state.rules.overhead(name).needs_bytes(vm.placement.memory_bytes), [0; 2]);
        if let Some(pool) = state.rules.huge_pool(name) {
            huge_bytes[pool] = vm.placement.memory_bytes;
            memory_bytes = memory_bytes.saturating_sub(vm.placement.memory_bytes);
        }
        let cpus = u64::from(vm.placement.cpus);
        // Nobody else asks for it.
        let used = match balance {
            Balance::Dynamic => observations.usage.get(name),
            Balance::Count | Balance::Static => None,
        };
        Self(Taken {
            memory_bytes,
            huge_bytes,
            cpus,
            vms: 1,
            used_cpu_milli: used.map_or(cpus.saturating_mul(1000), |used| used.cpu_milli),
            used_memory_bytes: used.map_or(memory_bytes, |used| used.memory_bytes),
        })
    }

    pub(crate) fn memory_bytes(self) -> u64 {
        self.0.memory_bytes
    }

    pub(crate) fn huge_bytes(self) -> [u64; 2] {
        self.0.huge_bytes
    }
}

impl Taken {
    pub(crate) fn plus(mut self, takes: Takes) -> Self {
        let Takes(more) = takes;
        self.memory_bytes = self.memory_bytes.saturating_add(more.memory_bytes);
        self.huge_bytes = [0, 1].map(|at| self.huge_bytes[at].saturating_add(more.huge_bytes[at]));
        self.cpus = self.cpus.saturating_add(more.cpus);
        self.vms += more.vms;
        self.used_cpu_milli = self.used_cpu_milli.saturating_add(more.used_cpu_milli);
        self.used_memory_bytes = self.used_memory_bytes.saturating_add(more.used_memory_bytes);
        self
    }

    pub(crate) fn minus(mut self, takes: Takes) -> Self {
        let Takes(less) = takes;
        self.memory_bytes = self.memory_bytes.saturating_sub(less.memory_bytes);
        self.huge_bytes = [0, 1].map(|at| self.huge_bytes[at].saturating_sub(less.huge_bytes[at]));
        self.cpus = self.cpus.saturating_sub(less.cpus);
        self.vms = self.vms.saturating_sub(less.vms);
        self.used_cpu_milli = self.used_cpu_milli.saturating_sub(less.used_cpu_milli);
        self.used_memory_bytes = self.used_memory_bytes.saturating_sub(less.used_memory_bytes);
        self
    }

    /// How loaded the node is with this, by what balance counts first; then the other way.
    pub(crate) fn load(&self, node: &NodeView, balance: Balance) -> (Share, Share) {
        let vms = self.vms;
        match balance {
            Balance::Count => (vms, self.configured(node)),
            Balance::Static => (self.configured(node), vms),
            Balance::Dynamic => (self.used(node), vms),
        }
    }

    fn configured(&self, node: &NodeView) -> Share {
        share(self.cpus, node.record.cpus.into())
            .max(share(self.memory_bytes >> 20, node.record.memory_bytes >> 20))
    }

    fn used(&self, node: &NodeView) -> Share {
        share(self.used_cpu_milli, u64::from(node.record.cpus).saturating_mul(1000))
            .max(share(self.used_memory_bytes >> 20, node.record.memory_bytes >> 20))
    }
}

impl ClusterState {
    /// The nodes whose VMs count more memory than the node has for VMs, with the difference in bytes.
    #[must_use]
    pub fn memory_shortages(&self) -> BTreeMap<NodeId, u64> {
        let (observations, mut taken) = (Observations::default(), BTreeMap::<NodeId, u64>::new());
        for (name, vm) in &self.vms {
            let Some(node) = vm.places().at else { continue };
            let takes = Takes::of(name, vm, self, &observations, Balance::Count);
            let bytes = taken.entry(node).or_default();
            *bytes = bytes.saturating_add(takes.memory_bytes());
        }
        taken.retain(|node, bytes| {
            let has = self.nodes.get(node).map_or(u64::MAX, |view| view.record.memory_bytes);
            *bytes = bytes.saturating_sub(has);
            *bytes > 0
        });
        taken
    }
}

fn share(part: u64, whole: u64) -> Share {
    // What is more than 2^32 of anything counts as that: it must only not overflow.
    (part.min(WHOLE - 1) * WHOLE) / whole.max(1)
}

/// A VM that a plan has to look at.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unsettled<'a> {
    pub(crate) name: &'a Name,
    pub(crate) vm: &'a VmView,
    /// Some rule names it.
    pub(crate) ruled: bool,
}

/// What is taken everywhere, and what is under way.
#[derive(Debug, Clone, Default)]
pub(crate) struct Load {
    taken: PerNode<Taken>,
    /// Of the VMs that some rule names.
    places: BTreeMap<Name, Places>,
    starting: BTreeMap<NodeId, usize>,
    starting_all: usize,
    moving: BTreeMap<NodeId, usize>,
    moving_all: usize,
    /// Of what is taken: by VMs that only wait for their start, bytes.
    kept: BTreeMap<NodeId, u64>,
}

impl Load {
    /// What the placements say: a VM that runs or is to run counts at its owner, one that moves at
    /// both ends, one that runs nowhere not at all. And the VMs that a plan has to look at.
    pub(crate) fn of<'a>(
        state: &'a ClusterState,
        observations: &Observations,
        balance: Balance,
        sites: &Sites,
    ) -> (Self, Vec<Unsettled<'a>>) {
        let mut load =
            Self { taken: PerNode::new(state, |_, _| Taken::default()), ..Self::default() };
        let mut unsettled = Vec::new();
        let mut mentioned = state.rules.mentioned();
        for (name, vm) in &state.vms {
            let ruled = mentioned.has(name);
            if ruled || !is_settled(name, vm, observations, sites) {
                unsettled.push(Unsettled { name, vm, ruled });
            }
            let mut places = vm.places();
            if let Some(to) = observations.about_to_move(name, vm) {
                places.to = Some(to);
                load.begin_move(vm.placement.owner, to);
            }
            let takes = Takes::of(name, vm, state, observations, balance);
            for node in [places.at, places.to].into_iter().flatten() {
                load.take(node, takes);
            }
            if ruled {
                load.mention(name, vm, places, sites);
            }
            load.count_what_is_under_way(name, vm, observations, sites);
        }
        (load, unsettled)
    }

    fn mention(&mut self, name: &Name, vm: &VmView, mut places: Places, sites: &Sites) {
        // Nobody brings it back from a dead node: what must be with it is not to wait for that.
        let owner_state = sites.state(vm.placement.owner);
        if !vm.managed() && matches!(owner_state, NodeState::Fencing | NodeState::Fenced) {
            places.at = None;
        }
        self.places.insert(name.clone(), places);
    }

    fn count_what_is_under_way(
        &mut self,
        name: &Name,
        vm: &VmView,
        observations: &Observations,
        sites: &Sites,
    ) {
        let owner = vm.placement.owner;
        // What a dead node has begun is under way no more, and may stay so for ever; so may what waits
        // for the end of a process that cannot be killed.
        let works = || {
            !observations.unkillable.contains_key(name)
                && matches!(sites.state(owner), NodeState::Online | NodeState::Maintenance)
        };
        match vm.placement.phase {
            Phase::Starting if works() && vm.placement.waits_for().is_none() => {
                self.begin_start(owner)
            }
            Phase::Migrating { target } | Phase::Relocating { target } if works() => {
                self.begin_move(owner, target);
            }
            _ => {}
        }
    }

    pub(crate) fn take(&mut self, node: NodeId, takes: Takes) {
        // What a node that is no member has taken matters to nobody.
        if let Some(taken) = self.taken.get_mut(node) {
            *taken = taken.plus(takes);
        }
    }

    /// As [`Self::take`], by a VM that waits for its start.
    pub(crate) fn keep(&mut self, node: NodeId, takes: Takes) {
        self.take(node, takes);
        let kept = self.kept.entry(node).or_default();
        *kept = kept.saturating_add(takes.memory_bytes());
    }

    /// What those take that only wait, bytes.
    pub(crate) fn kept_bytes(&self, node: NodeId) -> u64 {
        self.kept.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn get(&self, node: NodeId) -> Taken {
        self.taken.get(node).copied().unwrap_or_default()
    }

    /// Where a VM is that some rule names.
    pub(crate) fn places(&self, vm: &Name) -> Places {
        self.places.get(vm).copied().unwrap_or_default()
    }

    /// Notes where the plan starts or moves a VM that some rule names.
    pub(crate) fn place(&mut self, vm: &Name, change: impl FnOnce(&mut Places)) {
        if let Some(places) = self.places.get_mut(vm) {
            change(places);
        }
    }

    pub(crate) fn begin_start(&mut self, node: NodeId) {
        *self.starting.entry(node).or_default() += 1;
        self.starting_all += 1;
    }

    pub(crate) fn begin_move(&mut self, from: NodeId, to: NodeId) {
        *self.moving.entry(from).or_default() += 1;
        *self.moving.entry(to).or_default() += 1;
        self.moving_all += 1;
    }

    pub(crate) fn starting(&self) -> usize {
        self.starting_all
    }

    pub(crate) fn moving(&self) -> usize {
        self.moving_all
    }

    pub(crate) fn may_start(&self, policy: &Policy, node: NodeId) -> bool {
        let here = self.starting.get(&node).copied().unwrap_or_default();
        self.starting_all < policy.parallel_starts && here < policy.node_starts
    }

    pub(crate) fn may_move(&self, policy: &Policy, from: NodeId, to: NodeId) -> bool {
        let at = |node| self.moving.get(&node).copied().unwrap_or_default();
        self.moving_all < policy.parallel_migrations
            && at(from) < policy.node_migrations
            && at(to) < policy.node_migrations
    }
}

/// It runs on a node that is well, or rests as asked, and no plan would do anything about it.
fn is_settled(name: &Name, vm: &VmView, observations: &Observations, sites: &Sites) -> bool {
    let placement = &vm.placement;
    let rests = match placement.phase {
        Phase::Started => placement.home.is_none() && placement.disks_failed.is_none(),
        Phase::Stopped | Phase::Error => !vm.is_to_start(),
        Phase::Starting
        | Phase::Stopping
        | Phase::Migrating { .. }
        | Phase::Relocating { .. }
        | Phase::Recovering
        | Phase::Unplaceable
        | Phase::Frozen => false,
    };
    rests
        && sites.is_calm(placement.owner)
        && !observations.unkillable.contains_key(name)
        && !observations.moves_asked.contains_key(name)
        && !observations.disk_faults.contains_key(name)
}
