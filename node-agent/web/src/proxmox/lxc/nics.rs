//! A container's `netN`, which is a VM's `netN` and `ipconfigN` in one.
//!
//! The key `netN-lxc` of the `proxmox` table has the options that a VM lacks.

use proto::VmSpec;
use serde_json::{Map, Value};

use super::{is_slot, keep, kept, options};
use crate::proxmox::config::nic_slots;
use crate::proxmox::wire::{Error, Params, Result};

/// Returns the VM's `netN` and `ipconfigN`.
pub(super) fn translate(spec: &mut VmSpec, slot: &str, value: &str) -> Result<(String, String)> {
    let (mut nic, mut addresses, mut own) = (vec!["virtio".to_owned()], Vec::new(), Vec::new());
    for (name, value) in options(value) {
        let option = format!("{name}={value}");
        match (name, value) {
            ("hwaddr" | "ip" | "ip6" | "gw" | "gw6", "") | ("type", "veth") => {}
            ("hwaddr", _) => nic[0] = format!("virtio={value}"),
            ("name", _) | ("ip" | "ip6", "manual") | ("host-managed", "0") => own.push(option),
            ("ip" | "ip6" | "gw" | "gw6", _) => addresses.push(option),
            ("model" | "volume", _) => {
                let why = format!("a container's NIC has no model: remove `{value}`");
                return Err(Error::parameter(slot, why));
            }
            _ => nic.push(option),
        }
    }
    keep(spec, &format!("{slot}-lxc"), &own.join(","));
    Ok((nic.join(","), addresses.join(",")))
}

/// The name that the container sees.
fn interface(spec: &VmSpec, slot: &str) -> String {
    let index = nic_slots(spec).iter().position(|other| other == slot);
    format!("eth{}", index.unwrap_or_default())
}

/// After a change: forgets the options of removed NICs, and warns of names that have no effect.
pub(super) fn settle(spec: &mut VmSpec, params: &Params, warnings: &mut Vec<String>) {
    let slots: Vec<String> = spec.nics.iter().filter_map(|nic| nic.slot.clone()).collect();
    spec.proxmox.retain(|key, _| {
        key.strip_suffix("-lxc").is_none_or(|slot| slots.iter().any(|other| other == slot))
    });
    for (slot, value) in params.0.iter().filter(|(key, _)| is_slot(key, "net", 32)) {
        let actual = interface(spec, slot);
        if options(value).into_iter().any(|(option, name)| option == "name" && name != actual) {
            warnings.push(format!("{slot}: `name` has no effect, the container sees {actual}"));
        }
    }
}

/// `of_vm` has the settings as a VM shows them.
pub(super) fn show(spec: &VmSpec, of_vm: &Map<String, Value>, shown: &mut Map<String, Value>) {
    let text = |key: &str| of_vm.get(key).and_then(Value::as_str).unwrap_or_default();
    for slot in of_vm.keys().filter(|key| is_slot(key, "net", 32)) {
        let mut parts = options(text(slot));
        // The model, with the MAC address.
        if let Some(first) = parts.first_mut() {
            first.0 = "hwaddr";
        }
        parts.extend(options(text(&slot.replacen("net", "ipconfig", 1))));
        let name = interface(spec, slot);
        let own = options(kept(spec, &format!("{slot}-lxc")));
        for option in own.into_iter().chain([("name", name.as_str()), ("type", "veth")]) {
            if parts.iter().all(|other| other.0 != option.0) {
                parts.push(option);
            }
        }
        parts.sort_by_key(|&(name, _)| (name != "name", name));
        let parts: Vec<String> = parts.iter().map(|(name, it)| format!("{name}={it}")).collect();
        shown.insert(slot.clone(), parts.join(",").into());
    }
}
