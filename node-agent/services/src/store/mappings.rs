//! What the mappings of passthrough devices mean for placement, and for a start on one node.

use cluster::Consistency;
use ha_manager::Devices;
use proto::documents::{MappingKind, MappingsDocument, NetworksDocument, StorageDocument};
use proto::{Name, NodeId, VmSpec, keys};
use vm_process::{Passthrough, ReservedByNode, WantedDevice};

use super::{RecordError, Store};

/// The mappings that a VM names, once for each device.
pub fn mapped(spec: &VmSpec) -> Vec<(MappingKind, Name)> {
    let pci = spec.pci.iter().map(|device| (MappingKind::Pci, device));
    let all = pci.chain(spec.usb.iter().map(|device| (MappingKind::Usb, device)));
    all.filter_map(|(kind, device)| Some((kind, device.mapping.parse().ok()?))).collect()
}

/// The same without the kinds, for [`Devices::set_needs`].
pub fn needs(spec: &VmSpec) -> Vec<Name> {
    mapped(spec).into_iter().map(|(_, name)| name).collect()
}

/// Adds what the members have to what the VMs need.
pub(super) fn with_supply(
    mut devices: Devices,
    document: &MappingsDocument,
    members: &[(NodeId, String)],
) -> Devices {
    for (name, mapping) in &document.mappings {
        for (node, addresses) in &mapping.nodes {
            if let Some((id, _)) = members.iter().find(|(_, member)| member == node.as_str()) {
                devices.set_supply(name.clone(), *id, addresses.len());
            }
        }
    }
    devices
}

/// What the configuration reserves for the node, even while it is idle.
pub async fn reserved(store: &Store, node: &str) -> Result<ReservedByNode, RecordError> {
    let at = Consistency::Stale;
    let networks = store.entries::<NetworksDocument>(keys::NETWORKS_DOCUMENT, at).await?.value;
    let storage = store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, at).await?.value;
    Ok(ReservedByNode {
        uplinks: networks.networks.values().map(|it| it.uplink_on(node).to_owned()).collect(),
        volume_groups: storage.pools.values().filter_map(|pool| pool.vg.clone()).collect(),
    })
}

/// The devices among which a VM that starts on `node` chooses.
pub async fn wanted(store: &Store, node: &Name, spec: &VmSpec) -> Result<Passthrough, RecordError> {
    let needed = mapped(spec);
    if needed.is_empty() {
        return Ok(Passthrough::default());
    }
    let read = store.entries::<MappingsDocument>(keys::MAPPINGS_DOCUMENT, Consistency::Stale);
    let mappings = read.await?.value.mappings;
    let reserved = reserved(store, node.as_str()).await?;
    let wanted = needed.into_iter().map(|(kind, mapping)| {
        let found = mappings.get(&mapping).filter(|it| it.kind == kind);
        WantedDevice {
            id: found.map(|it| it.id.clone()).unwrap_or_default(),
            addresses: found.and_then(|it| it.nodes.get(node)).cloned().unwrap_or_default(),
            mapping,
        }
    });
    Ok(Passthrough { wanted: wanted.collect(), reserved, devices: Vec::new() })
}
