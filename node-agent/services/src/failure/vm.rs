//! Refusals that VM operations and document writes share.

use ha_manager::Policy;
use proto::record::Phase;
use proto::{Name, Reason, keys};

use super::Failure;

/// Why something is not done to a VM that is not off, and what to do.
pub fn stop_first(vm: &Name, phase: Phase) -> String {
    not_stopped(vm, phase).to_string()
}

pub fn protected(vm: &Name) -> Failure {
    Failure::new(Reason::VmProtected, format!("VM `{vm}` is protected against deletion"))
        .with_remedy(format!("run `clusterctl vm set {vm} protected=false` first"))
}

pub fn not_stopped(vm: &Name, phase: Phase) -> Failure {
    Failure::new(Reason::WrongState, format!("VM `{vm}` is {}", phase.word()))
        .with_remedy(format!("stop it first (`clusterctl vm shutdown {vm}`)"))
}

/// Why nothing else is done with a VM whose disks are being replaced.
pub fn being_restored(vm: &Name, snapshot: &str) -> String {
    restore_in_progress(vm, snapshot).to_string()
}

pub fn restore_in_progress(vm: &Name, snapshot: &str) -> Failure {
    let cause =
        format!("the disks of VM `{vm}` are being replaced by those of snapshot `{snapshot}`");
    Failure::new(Reason::VmBusy, cause).with_remedy(format!(
        "wait for that task; if it has failed, run it again: `clusterctl vm snapshot restore \
         {vm} {snapshot}`"
    ))
}

/// What to do where the cluster's reserve refuses something.
pub fn more_room(policy: &Policy) -> String {
    format!(
        "Add memory or nodes, stop other VMs, or lower `ha.reserve` in {} (now {})",
        keys::CLUSTER_DOCUMENT,
        policy.reserve
    )
}
