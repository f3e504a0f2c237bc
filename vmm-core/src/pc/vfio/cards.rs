//! Which functions of the host belong together: in one slot of the guest, and in one bus reset.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, RawFd};

use super::VfioGroup;
use super::host::HostFunction;
use super::space::{EXPRESS, find_capability};
use crate::pc::Version;

/// The capability by which a conventional PCI function offers a function-level reset (FLR).
const ADVANCED_FEATURES: u8 = 0x13;

/// The functions of each slot of the guest. Slots are in the order of their first function in
/// `functions`, and the functions of a slot in the host's order.
pub(super) fn arrange(functions: Vec<HostFunction>, version: Version) -> Vec<Vec<HostFunction>> {
    let mut cards: Vec<Vec<HostFunction>> = Vec::new();
    for function in functions {
        let is_its = |card: &Vec<HostFunction>| card.iter().any(|it| is_sibling(it, &function));
        match cards.iter().position(is_its).filter(|_| version >= Version::V2) {
            Some(index) => cards[index].push(function),
            None => cards.push(vec![function]),
        }
    }
    cards.iter_mut().for_each(|card| card.sort_by(|a, b| a.address.cmp(&b.address)));
    cards
}

/// Virtual functions share slots too, but never have the multi-function bit. They stay apart, so
/// that the guest's addresses do not depend on which of them were free.
fn is_sibling(a: &HostFunction, b: &HostFunction) -> bool {
    let is_multi_function = |it: &HostFunction| it.config_word(0x0c) & (1 << 23) != 0;
    a.address.split('.').next() == b.address.split('.').next()
        && (is_multi_function(a) || is_multi_function(b))
}

/// Its Link Capabilities register, or 0.
pub(super) fn link_capabilities(host: &HostFunction) -> u32 {
    find_capability(host, EXPRESS).map_or(0, |at| host.config_word(at + 0x0c))
}

fn has_flr(host: &HostFunction) -> bool {
    let has = |id: u8, register: usize, bits: u32| {
        find_capability(host, id).is_some_and(|at| host.config_word(at + register) & bits == bits)
    };
    has(EXPRESS, 4, 1 << 28) || has(ADVANCED_FEATURES, 0, 3 << 24)
}

/// The functions that reset their bus of the host, by address, with the IOMMU groups that this takes.
///
/// A bus is reset if a function on it has no FLR, and the machine has all that `scope` lists for
/// it. The last of them does it, when the others are quiet.
pub(super) fn plan_bus_resets(
    cards: &[Vec<HostFunction>],
    groups: &[VfioGroup],
    scope: impl Fn(&HostFunction) -> Vec<String>,
) -> BTreeMap<String, Vec<RawFd>> {
    let owned: Vec<&String> = cards.iter().flatten().map(|host| &host.address).collect();
    let mut resets = BTreeMap::new();
    for host in cards.iter().flatten().filter(|host| !has_flr(host)) {
        let affected = scope(host);
        if let Some(other) = affected.iter().find(|address| !owned.contains(address)) {
            tracing::warn!(device = %host.address, %other, "the device has no function-level reset, \
                and may fail after a reboot of the guest: give the VM the other device on its bus too");
        } else if let Some(last) = owned.iter().copied().rfind(|it| affected.contains(it)) {
            let is_affected = |group: &&VfioGroup| {
                group.devices.iter().any(|(_, address)| affected.contains(address))
            };
            let files = groups.iter().filter(is_affected).map(|group| group.file.as_raw_fd());
            resets.insert(last.clone(), files.collect());
        }
    }
    resets
}
