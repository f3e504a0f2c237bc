//! What `vm start` comes to: where the VM starts, and whether that leaves the room that the policy keeps
//! for the loss of nodes. The same room is asked for when HA begins to look after VMs that run, and when those that it
//! looks after are to have more memory.
//!
//! Never: holds back what HA starts by itself. That is what the room is kept for.

use std::collections::BTreeMap;

use proto_types::record::{Phase, Requested};
use proto_types::{Name, NodeId};

use crate::owner::forget_failures;
use crate::placement::{Denied, NoPlace, Placer, Wanted};
use crate::policy::{Admission, Policy};
use crate::reserve::{in_words, shortfall};
use crate::state::{ClusterState, Mobility, Observations, VmView};

/// A start that may be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admitted {
    /// Where.
    pub to: NodeId,
    /// The loss that the cluster could not bear from then on, where the policy only warns of it.
    pub warning: Option<String>,
}

/// Why a VM is not started; reads on after its name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartDenied {
    /// Each node with its reason.
    #[error(transparent)]
    NoPlace(#[from] NoPlace),
    /// Its files are on one node alone, and that cannot take it.
    #[error("cannot start on {node}, where its files are: {denied}")]
    AtItsFiles {
        /// The node's name.
        node: String,
        /// Why not.
        denied: Denied,
    },
    /// [`Policy::reserve`] would not hold any more; what would be lacking.
    #[error("is not started: afterwards, {0}")]
    Reserve(String),
}

/// Why VMs that run get no more memory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GrowthDenied {
    /// Their node has not so much.
    #[error("{more_mib} MiB more are needed, and {node} has {free_mib} MiB left for VMs")]
    Full {
        /// The node's name.
        node: String,
        /// What they need beside what they have.
        more_mib: u64,
        /// Not reserved by any VM.
        free_mib: u64,
    },
    /// [`Policy::reserve`] would not hold any more; what would be lacking.
    #[error("afterwards, {0}")]
    Reserve(String),
}

/// Decides whether a VM that runs nowhere is started because a person asks for it, and where.
///
/// # Errors
/// [`StartDenied`]: nothing is to be changed.
pub fn admit(
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
    name: &Name,
    vm: &VmView,
) -> Result<Admitted, StartDenied> {
    let to = place_for(state, observations, policy, name, vm)?;
    let short = match vm.placement.ha {
        true => shortage_after(state, observations, policy, &[(name, to)]),
        false => None,
    };
    match short {
        Some(short) if policy.admission == Admission::Refuse => Err(StartDenied::Reserve(short)),
        warning => Ok(Admitted { to, warning }),
    }
}

/// Decides whether HA begins to look after VMs that run, each on its node. Gives the loss that the cluster
/// could not bear from then on, where the policy only warns of it.
///
/// # Errors
/// That loss, where the policy refuses it.
pub fn admit_running(
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
    vms: &[(&Name, NodeId)],
) -> Result<Option<String>, String> {
    match shortage_after(state, observations, policy, vms) {
        Some(short) if policy.admission == Admission::Refuse => Err(short),
        warning => Ok(warning),
    }
}

/// Decides whether VMs that run may have so many bytes of memory from now on, each on its node. Gives the loss that the
/// cluster could not bear then, where the policy only warns of it.
///
/// # Errors
/// [`GrowthDenied`]: nothing is to be changed.
pub fn admit_memory(
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
    vms: &[(&Name, u64)],
) -> Result<Option<String>, GrowthDenied> {
    let (mut after, mut more, mut counts) = (state.clone(), BTreeMap::new(), false);
    for (name, bytes) in vms {
        let Some(vm) = after.vms.get_mut(*name) else { continue };
        let more_bytes: &mut u64 = more.entry(vm.placement.owner).or_default();
        let needs = |bytes: u64| state.rules.overhead(name).needs_bytes(bytes);
        *more_bytes += needs(*bytes).saturating_sub(needs(vm.placement.memory_bytes));
        vm.placement.memory_bytes = *bytes;
        counts |= vm.placement.ha;
    }
    let placer = Placer::new(state, observations, policy);
    for (node, more_bytes) in more {
        let free_bytes = state.nodes.get(&node).map_or(0, |view| placer.free_bytes(view, node));
        if more_bytes > free_bytes {
            return Err(GrowthDenied::Full {
                node: state.node_name(node),
                more_mib: more_bytes.div_ceil(1 << 20),
                free_mib: free_bytes >> 20,
            });
        }
    }
    let short = if counts { shortage(&after, observations, policy) } else { None };
    match short {
        Some(short) if policy.admission == Admission::Refuse => Err(GrowthDenied::Reserve(short)),
        warning => Ok(warning),
    }
}

fn place_for(
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
    name: &Name,
    vm: &VmView,
) -> Result<NodeId, StartDenied> {
    let mut vm = vm.clone();
    // Who asks begins anew: that it failed somewhere, or its disks did, is no reason against that node.
    forget_failures(&mut vm.placement);
    vm.placement.disks_failed = None;
    let owner = vm.placement.owner;
    let placer = Placer::new(state, observations, policy);
    let wanted = Wanted::start(name, &vm);
    match placer.check(wanted, owner) {
        Err(denied) if vm.mobility == Mobility::Bound => {
            return Err(StartDenied::AtItsFiles { node: state.node_name(owner), denied });
        }
        // No load and no rule of HA moves it: it starts where people put it.
        Ok(()) if !vm.placement.ha => return Ok(owner),
        Ok(()) | Err(_) => {}
    }
    let stay = (!policy.rebalance_on_start).then_some(owner);
    Ok(placer.choose(Wanted { stay, ..wanted })?.node)
}

/// What the reserve would lack if these VMs ran there and were highly available, in words.
fn shortage_after(
    state: &ClusterState,
    observations: &Observations,
    policy: &Policy,
    vms: &[(&Name, NodeId)],
) -> Option<String> {
    let mut after = active(state, observations, |name| vms.iter().any(|(vm, _)| *vm == name));
    for (name, to) in vms {
        let placement = &mut after.vms.get_mut(*name)?.placement;
        placement.ha = true;
        placement.owner = *to;
        placement.phase = Phase::Starting;
        placement.requested = Requested::Started;
    }
    shortage(&after, observations, policy)
}

/// A copy of the state for the reserve, which copies it again for each loss that it simulates. It
/// leaves out events, and the VMs that cannot affect a start, unless they are `kept`.
fn active(
    state: &ClusterState,
    observations: &Observations,
    kept: impl Fn(&Name) -> bool,
) -> ClusterState {
    let mut vms = BTreeMap::new();
    for (name, vm) in &state.vms {
        let stays_stopped =
            vm.placement.phase == Phase::Stopped && vm.placement.requested != Requested::Started;
        let matters = state.rules.mention(name) || observations.disk_faults.contains_key(name);
        if !stays_stopped || matters || kept(name) {
            let mut vm = vm.clone();
            vm.placement.events = Vec::new();
            vms.insert(name.clone(), vm);
        }
    }
    let (nodes, rules) = (state.nodes.clone(), state.rules.clone());
    ClusterState { nodes, vms, rules, disarmed: state.disarmed }
}

/// What the reserve lacks, in words.
fn shortage(state: &ClusterState, observations: &Observations, policy: &Policy) -> Option<String> {
    // While HA is disarmed it starts nothing elsewhere, however much room there is.
    if state.disarmed.is_some() {
        return None;
    }
    let (lost, left) = shortfall(state, observations, policy, policy.reserve)?;
    Some(in_words(state, &lost, &left))
}
