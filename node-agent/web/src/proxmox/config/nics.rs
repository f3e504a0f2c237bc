//! NICs. The slot's key in the `proxmox` table has the client's options after the MAC address.

use proto::v1::Network;
use proto::{ByteSize, Name, NicModel, NicSpec, VlanRange, VmSpec, format_mac, parse_mac};
use serde_json::{Map, Value};

use super::warnings::{NO_FIREWALL, warn};
use super::{
    Context, NEEDS_Q35, assign_slots, joined, numbered, properties, random, store, stored,
};
use crate::proxmox::wire::{flag, items, number, scaled};

/// The slot of each NIC, in the order of the document.
pub(in crate::proxmox) fn slots(spec: &VmSpec) -> Vec<String> {
    let is_slot = |slot: &&str| matches!(numbered(slot), ("net", Some(0..32)));
    let wanted: Vec<_> = spec.nics.iter().map(|nic| nic.slot.as_deref().filter(is_slot)).collect();
    assign_slots(&wanted, &mut Vec::new(), (0..32).map(|number| format!("net{number}")))
}

fn mac_at(spec: &VmSpec, context: &Context, index: usize) -> Option<String> {
    let derived =
        || context.macs.get(index).cloned().or_else(|| Some(format_mac(context.id?.mac(index))));
    spec.nics.get(index)?.mac.clone().or_else(|| Some(derived()?.to_ascii_uppercase()))
}

pub(super) fn remove(spec: &mut VmSpec, context: &Context, slot: &str) -> Result<(), String> {
    let slots = slots(spec);
    let Some(removed) = slots.iter().position(|other| other == slot) else { return Ok(()) };
    // A slot or a MAC address that follows from the position would change, so both are written down.
    for (index, slot) in slots.into_iter().enumerate().skip(removed + 1) {
        // A running VM would lose the NIC whose `mac` is set.
        if context.runs && spec.nics[index].mac.is_none() {
            return Err(format!("{slot} would get another MAC address: stop the VM first"));
        }
        spec.nics[index].mac = mac_at(spec, context, index);
        spec.nics[index].slot = Some(slot);
    }
    spec.nics.remove(removed);
    store(spec, slot, "");
    if let (Some(init), Ok(removed)) = (&mut spec.cloud_init, u32::try_from(removed)) {
        init.addresses.retain(|address| address.nic != removed);
        for address in init.addresses.iter_mut().filter(|address| address.nic > removed) {
            address.nic -= 1;
        }
    }
    Ok(())
}

pub(super) fn set(
    spec: &mut VmSpec,
    context: &Context,
    slot: &str,
    value: &str,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let mut options = properties(value, "model");
    let model_of = |&(name, value): &(&str, &str)| {
        NicModel::from_word(if name == "model" { value } else { name })
    };
    let model = options.iter().find_map(model_of).ok_or("use the NIC model virtio or e1000")?;
    if model != NicModel::Virtio && !spec.is_pc() {
        return Err(NEEDS_Q35.to_owned());
    }
    let has_mac = |name: &str| name == model.word() || name == "macaddr";
    let given = options.iter().find(|(name, _)| has_mac(name)).map(|it| it.1);
    options.retain(|(name, _)| !has_mac(name) && *name != "model");
    let mut nic = parse(&options, &context.networks)?;
    let given = given
        .map(|text| parse_mac(text).map(|mac| (text, mac)).ok_or("the MAC address is not valid"));
    let given = given.transpose()?;
    let index = slots(spec).iter().position(|other| other == slot);
    let present = index.and_then(|index| parse_mac(&mac_at(spec, context, index)?));
    nic.mac = match (index, given) {
        (Some(index), _) if given.is_none_or(|(_, mac)| Some(mac) == present) => {
            spec.nics[index].mac.clone()
        }
        (_, Some((text, mac))) if text.eq_ignore_ascii_case(&format_mac(mac)) => {
            Some(text.to_owned())
        }
        (_, Some((_, mac))) => Some(format_mac(mac)),
        (_, None) => {
            let mut mac = random::<6>()?;
            // Unicast, and locally administered.
            mac[0] = 0x02;
            Some(format_mac(mac).to_ascii_uppercase())
        }
    };
    nic.slot = Some(slot.to_owned());
    if let Some(old) = index.map(|index| &spec.nics[index]).filter(|it| it.network == nic.network) {
        (nic.ip, nic.ip6, nic.guard) = (old.ip, old.ip6, old.guard);
    }
    nic.model = match index.map(|index| &spec.nics[index]) {
        Some(old) if spec.model_of(old) == model => old.model,
        _ => spec.is_pc().then_some(model),
    };
    match index {
        Some(index) => spec.nics[index] = nic,
        None => spec.nics.push(nic),
    }
    if options.iter().any(|(name, value)| *name == "firewall" && flag(value) == Ok(true)) {
        warn(warnings, NO_FIREWALL);
    }
    store(spec, slot, &joined("", &options));
    Ok(())
}

/// A network by its name, or else the only one without a VLAN that has this bridge.
fn network<'a>(bridge: &str, networks: &'a [Network]) -> Result<&'a Network, String> {
    let mut on_bridge =
        networks.iter().filter(|network| network.bridge == bridge && network.vlan.is_none());
    let only = on_bridge.next().filter(|_| on_bridge.next().is_none());
    networks.iter().find(|network| network.name == bridge).or(only).ok_or_else(|| {
        format!("network `{bridge}` does not exist: `bridge` must name a network, see `clusterctl network list`")
    })
}

fn parse(options: &[(&str, &str)], networks: &[Network]) -> Result<NicSpec, String> {
    let bridge =
        options.iter().find(|(name, _)| *name == "bridge").ok_or("`bridge` is required")?;
    let network = network(bridge.1, networks)?;
    let mut nic = NicSpec::new(network.name.parse::<Name>().map_err(|error| error.to_string())?);
    for &(name, value) in options {
        match name {
            "bridge" | "firewall" => {}
            "tag" => nic.vlan = Some(number(value)?),
            "queues" => nic.queues = Some(number::<u32>(value)?).filter(|queues| *queues > 0),
            "rate" => {
                nic.bandwidth = Some(ByteSize(scaled(value, 1 << 20)?)).filter(|limit| limit.0 > 0)
            }
            "trunks" => {
                let ranges = items(value)
                    .map(|range| range.parse::<VlanRange>().map_err(|error| error.to_string()));
                nic.trunks = ranges.collect::<Result<_, _>>()?;
            }
            "link_down" => nic.link_down = flag(value)?,
            // 1 stands for the MTU of the bridge.
            "mtu" if [1, network.mtu.unwrap_or(1500)].contains(&number::<u32>(value)?) => {}
            "mtu" => {
                return Err(format!(
                    "a NIC has the MTU of its network: set `mtu` of `{}`",
                    network.name
                ));
            }
            _ => return Err(format!("Holdfast does not support `{name}={value}` on a NIC")),
        }
    }
    Ok(nic)
}

/// The client's own options if they still describe the NIC.
fn shown_options(spec: &VmSpec, context: &Context, slot: &str, nic: &NicSpec) -> String {
    let given = stored(spec, slot);
    let bare = NicSpec { mac: None, model: None, slot: None, ..nic.clone() };
    let bare = NicSpec { ip: None, ip6: None, guard: None, ..bare };
    if parse(&properties(given, ""), &context.networks) == Ok(bare) {
        return given.to_owned();
    }
    let trunks: Vec<String> = nic.trunks.iter().map(ToString::to_string).collect();
    let actual = [
        Some(format!("bridge={}", nic.network)),
        nic.link_down.then(|| "link_down=1".to_owned()),
        nic.queues.map(|queues| format!("queues={queues}")),
        nic.bandwidth.map(|limit| format!("rate={}", limit.0 as f64 / f64::from(1_u32 << 20))),
        nic.vlan.map(|vlan| format!("tag={vlan}")),
        (!trunks.is_empty()).then(|| format!("trunks={}", trunks.join(";"))),
    ];
    actual.into_iter().flatten().collect::<Vec<_>>().join(",")
}

pub(super) fn show(spec: &VmSpec, context: &Context, shown: &mut Map<String, Value>) {
    for (index, (slot, nic)) in slots(spec).into_iter().zip(&spec.nics).enumerate() {
        let mac = mac_at(spec, context, index).unwrap_or_default();
        let model = spec.model_of(nic).word();
        let value = format!("{model}={mac},{}", shown_options(spec, context, &slot, nic));
        shown.insert(slot, value.into());
    }
}
