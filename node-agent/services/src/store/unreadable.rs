//! What `ha status` says about each document or record that cannot be read.

use std::collections::BTreeSet;

use proto::Name;
use proto::documents::RulesDocument;
use proto::v1::HaUnreadable;

use super::events::plain;
use super::lenient::{Partial, Skipped};

const TEXT_BYTES_MAX: usize = 500;

pub(super) const POOL: &str =
    "this part is not used: VMs that need a pool in it keep running, but are not started or moved";
pub(super) const MAPPING: &str = "VMs that use the mapping cannot start";
pub(super) const NETWORK: &str = "this part is not used: VMs that need a network in it keep \
    running, but are not started or moved";
pub(super) const SETTING: &str = "this part is ignored, and the defaults apply";
pub(super) const POWER_FENCING: &str = "power fencing of the node is off: without a watchdog, its \
    VMs are recovered only after `clusterctl node fence`";
pub(super) const VM_KEYS: &str = "the unknown keys are ignored";
pub(super) const VM: &str =
    "the VM keeps running and is fenced with its node, but is not started or moved";
pub(super) const PLACEMENT: &str =
    "the VM is not started, stopped, moved or recovered; it keeps its disks";
pub(super) const SNAPSHOT: &str =
    "the snapshot cannot be restored or deleted, and the VM's snapshots cannot be listed";
pub(super) const CLAIM: &str = "no VM that uses the image can be created, changed or deleted";
pub(super) const VOLUME: &str = "the disk is not repaired; its VM is not started or moved, and \
    stalls if the other copy is lost";
pub(super) const NODE: &str = "the node takes no VMs, and is fenced according to the readable \
    fields, until its agent writes the record again";
pub(super) const FAILURES: &str = "the node's earlier failures do not count towards a quarantine";
pub(super) const UNARMED: &str = "the node is not fenced for its silence alone";
pub(super) const DISARMED: &str = "HA counts as disarmed (freeze) until `clusterctl ha arm`";

pub(super) fn entry(key: &str, error: &str, effect: &str) -> HaUnreadable {
    let (error, effect) = (plain(error, TEXT_BYTES_MAX), plain(effect, TEXT_BYTES_MAX));
    HaUnreadable { key: key.to_owned(), error, effect }
}

/// The effect of a skipped part of a node's document.
pub(super) fn of_node_document(skipped: &Skipped) -> &'static str {
    match skipped.part.section.as_str() {
        "fencing" | "" => POWER_FENCING,
        "power_on" => "the node stays off after power fencing",
        _ => SETTING,
    }
}

/// The VMs that a skipped part of the rules holds back, and that effect in words.
pub(super) fn of_rule(
    rules: &Partial<RulesDocument>,
    skipped: &Skipped,
) -> (BTreeSet<Name>, &'static str) {
    let name = skipped.part.entry.as_ref().and_then(|name| name.parse::<Name>().ok());
    if skipped.part.section == "rules" && name.is_some_and(|it| rules.value.rules.contains_key(&it))
    {
        return (BTreeSet::new(), "the rule applies without its unknown keys");
    }
    (
        skipped.part.names(),
        "the VMs that this part names keep running, but are not started or moved",
    )
}
