//! The `VirtualHardwareSection` of an OVF descriptor. The numbers are CIM resource types.

use proto::{NicSpec, VmSpec};
use roxmltree::Node;

use super::package::{Package, unit};
use super::virtualbox;
use crate::draft::{self, Draft};
use crate::xml::{self, attribute, child_text};
use crate::{Error, text, vmx};

const ITEMS_MAX: usize = 256;

/// `original` is the document of a VM that Holdfast exported.
pub(super) fn read(
    draft: &mut Draft<'_>,
    package: &Package<'_, '_>,
    section: Node<'_, '_>,
    original: Option<&VmSpec>,
) -> Result<(), Error> {
    let mut items = xml::elements(section);
    items.retain(|node| {
        matches!(xml::name(*node), "Item" | "StorageItem" | "EthernetPortItem")
            && package.applies(*node)
            && !matches!(attribute(*node, "bound"), "min" | "max")
    });
    if items.len() > ITEMS_MAX {
        return Err(Error::invalid(format!("the VM has more than {ITEMS_MAX} devices")));
    }
    if !items.iter().any(|item| kind(*item) == "4") {
        draft.memory("memory", "", None);
    }
    disks(draft, package, &items, original);
    for (index, item) in items.iter().filter(|item| kind(**item) == "10").enumerate() {
        nic(draft, package, *item, index, original.and_then(|spec| spec.nics.get(index)));
    }
    for (index, item) in items.iter().filter(|item| matches!(kind(**item), "15" | "16")).enumerate()
    {
        let resource = child_text(*item, "HostResource");
        let medium = (!resource.is_empty()).then(|| package.disk(resource, ""));
        let (name, source) =
            medium.map_or((String::new(), None), |disk| (disk.value, disk.source.ok()));
        draft.cdrom(
            &format!("cdrom{index}"),
            &name,
            source.filter(|source| *source != crate::Source::Blank),
        );
    }
    for item in &items {
        device(draft, *item);
    }
    for node in xml::elements(section) {
        match xml::name(node) {
            "Config" | "ExtraConfig" => {
                vmx::setting(draft, attribute(node, "key"), attribute(node, "value"))
            }
            "System" => draft.ignore(
                "VirtualSystemType",
                child_text(node, "VirtualSystemType"),
                draft::MACHINE,
            ),
            "Item" | "StorageItem" | "EthernetPortItem" | "Info" => {}
            other => draft.ignore(other, &xml::summary(node), draft::NO_EQUIVALENT),
        }
    }
    Ok(())
}

fn kind<'a>(item: Node<'a, '_>) -> &'a str {
    child_text(item, "ResourceType")
}

/// Adds the disks by controller, as first seen, and then by address.
fn disks(
    draft: &mut Draft<'_>,
    package: &Package<'_, '_>,
    items: &[Node<'_, '_>],
    original: Option<&VmSpec>,
) {
    let mut disks: Vec<_> =
        items.iter().copied().filter(|item| matches!(kind(*item), "17" | "31")).collect();
    let parents: Vec<&str> = disks.iter().map(|item| child_text(*item, "Parent")).collect();
    disks.sort_by_cached_key(|item| {
        let parent = child_text(*item, "Parent");
        let address = child_text(*item, "AddressOnParent").parse::<u32>().ok();
        (parents.iter().position(|other| *other == parent), address)
    });
    let boot = xml::children(package.system, "BootOrderSection");
    if boot.first().is_some_and(|first| attribute(*first, "type") == "net") {
        draft.ignore("BootOrderSection", "net", draft::NETWORK_BOOT);
    }
    let mut used = Vec::new();
    for (index, item) in disks.into_iter().enumerate() {
        let parent = child_text(item, "Parent");
        let controller = items.iter().find(|other| child_text(**other, "InstanceID") == parent);
        let bus = match controller.map(|controller| kind(*controller)) {
            _ if original.is_some() => "virtio",
            Some("5") => "IDE",
            Some("6") => "SCSI",
            _ => "SATA or NVMe",
        };
        let mut disk = package.disk(child_text(item, "HostResource"), bus);
        let id = child_text(item, "InstanceID");
        disk.boot = boot.iter().position(|entry| attribute(*entry, "instanceId") == id);
        if let Some(spec) = original.and_then(|spec| spec.disks.get(index)) {
            disk.spec = spec.clone();
        }
        if !draft.options.drop.contains(&disk.key) {
            configs(draft, item, &disk.key);
        }
        used.push(disk.key.clone());
        draft.disk(disk);
    }
    for id in package.disks.iter().map(|node| attribute(*node, "diskId")) {
        if !used.iter().any(|key| key == id) {
            draft.ignore(id, "", "the imported configuration does not attach it as a disk");
        }
    }
}

fn nic(
    draft: &mut Draft<'_>,
    package: &Package<'_, '_>,
    item: Node<'_, '_>,
    index: usize,
    original: Option<&NicSpec>,
) {
    let key = format!("net{index}");
    let model = if original.is_some() { "virtio" } else { child_text(item, "ResourceSubType") };
    let mac = Some(child_text(item, "Address")).filter(|mac| !mac.is_empty());
    let mac = mac.unwrap_or_else(|| virtualbox::mac(package.system, index));
    let network = Some(child_text(item, "Connection")).filter(|name| !name.is_empty());
    if !draft.nic(&key, network.unwrap_or("none"), model, mac) {
        return;
    }
    if child_text(item, "AutomaticAllocation") == "false" {
        draft.block(&format!("{key}.AutomaticAllocation"), "false", draft::LINK_DOWN);
    }
    if let Some(original) = original {
        draft.nic_set(&format!("{key}.settings"), "", "VLANs, queues and limit", |nic| {
            *nic =
                NicSpec { network: nic.network.clone(), mac: nic.mac.take(), ..original.clone() };
        });
    }
    configs(draft, item, &key);
}

/// Reports VMware's settings of a disk or NIC.
fn configs(draft: &mut Draft<'_>, item: Node<'_, '_>, device: &str) {
    for config in xml::children(item, "Config") {
        let (name, value) = (attribute(config, "key"), attribute(config, "value"));
        let key = format!("{device}.{name}");
        match name {
            "backing.diskMode" if value.contains("nonpersistent") => {
                draft.block(&key, value, draft::TRANSIENT_DISK)
            }
            "backing.sharing" if value == "sharingMultiWriter" => {
                draft.block(&key, value, draft::SHARED_DISK)
            }
            _ => draft.ignore(&key, value, draft::NO_EQUIVALENT),
        }
    }
}

fn device(draft: &mut Draft<'_>, item: Node<'_, '_>) {
    let (quantity, units) =
        (child_text(item, "VirtualQuantity"), child_text(item, "AllocationUnits"));
    let subtype = child_text(item, "ResourceSubType");
    let key = format!("item{}", child_text(item, "InstanceID"));
    let label = Some(child_text(item, "ElementName")).filter(|name| !name.is_empty());
    let value = format!("{} {subtype}", label.unwrap_or(child_text(item, "Caption")));
    let (value, subtype) = (value.trim(), subtype.to_ascii_lowercase());
    match kind(item) {
        "10" | "15" | "16" | "17" | "31" => {}
        "3" => {
            draft.cpus("cpus", quantity, quantity.parse().ok());
            if let Some(cores) = xml::child(item, "CoresPerSocket") {
                draft.ignore("CoresPerSocket", xml::content(cores), draft::TOPOLOGY);
            }
        }
        "4" => {
            let bytes = unit(units, 1 << 20).and_then(|unit| text::scaled(quantity, unit));
            draft.memory("memory", format!("{quantity} {units}").trim(), bytes);
        }
        _ if subtype.contains("tpm") => draft.block("tpm", value, draft::TPM),
        _ if subtype.contains("pcipassthrough") => draft.block(&key, value, draft::PASSTHROUGH),
        _ if subtype.contains("nvdimm") => {
            draft.block(&key, value, "persistent memory is not imported")
        }
        "5" | "6" | "20" => draft.ignore(&key, value, draft::CONTROLLER),
        "21" => draft.mapped(&key, value, draft::SERIAL),
        "24" => draft.ignore(&key, value, draft::DISPLAY),
        _ => draft.ignore(&key, value, draft::NO_DEVICE),
    }
}
