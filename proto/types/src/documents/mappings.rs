//! Cluster-wide names for the PCI and USB devices that VMs are given.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::parse::{Document, Faults};
use crate::Name;
use crate::schema::{Described, Shape, table};

table! {
    /// Names for the PCI and USB devices of nodes. A VM asks for a mapping, and gets one of its free
    /// devices on the node where it starts.
    #[derive(Default)]
    pub struct MappingsDocument {
        /// One table per mapping, for example `[mappings.hba]`. Changes take effect when a VM starts.
        #[serde(default)]
        mappings: BTreeMap<Name, MappingSpec>, otherwise "none",
            where "at most 1000 mappings" => |mappings| mappings.len() <= 1000;
    }

    /// Interchangeable devices of one model.
    pub struct MappingSpec {
        /// The bus that the devices are on.
        kind: MappingKind, required;
        /// Vendor and product ID, as `clusterctl mapping devices` shows them, for example
        /// "8086:10d3". A device with another ID is never given to a VM, because addresses can change
        /// when hardware is added.
        id: String, required,
            where "VENDOR:PRODUCT, each 4 lower-case hexadecimal digits" => |id| has_form(id, "xxxx:xxxx");
        /// The devices of each node: PCI addresses such as `{ node1 = ["0000:01:00.0"] }`, or USB
        /// ports such as `{ node1 = ["1-2.4"] }`. Each device serves one VM at a time.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        nodes: BTreeMap<Name, Vec<String>>, otherwise "none",
            where "at most 256 devices on each node" => |nodes| {
                nodes.values().all(|devices| devices.len() <= 256)
            };
        /// Free-form notes.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        notes: String, default "\"\"", where "at most 4096 bytes" => |notes| notes.len() <= 4096;
    }
}

/// The bus of a mapping's devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MappingKind {
    /// PCI functions, passed through by VFIO.
    Pci,
    /// USB devices, passed through by usbfs.
    Usb,
}

impl MappingKind {
    /// The word in documents.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Pci => "pci",
            Self::Usb => "usb",
        }
    }

    /// The kind of device that has this name in sysfs; `None`: it is no such name.
    #[must_use]
    pub fn of_address(address: &str) -> Option<Self> {
        // Domains behind Intel VMD have five digits.
        if has_form(address, "xxxx:xx:xx.x") || has_form(address, "xxxxx:xx:xx.x") {
            return Some(Self::Pci);
        }
        let is_number = |text: &str| {
            text.parse::<u8>().is_ok_and(|number| number > 0 && number.to_string() == text)
        };
        let (bus, ports) = address.split_once('-')?;
        (is_number(bus) && ports.split('.').count() <= 7 && ports.split('.').all(is_number))
            .then_some(Self::Usb)
    }
}

impl Described for MappingKind {
    const SHAPE: Shape = Shape::Words(&["pci", "usb"]);
}

/// In `form`, `x` stands for a lower-case hexadecimal digit.
fn has_form(text: &str, form: &str) -> bool {
    text.len() == form.len()
        && text.bytes().zip(form.bytes()).all(|(byte, wanted)| match wanted {
            b'x' => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
            _ => byte == wanted,
        })
}

impl Document for MappingsDocument {
    fn check_whole(&self, faults: &mut Faults) {
        let mut seen = BTreeMap::new();
        for (name, mapping) in &self.mappings {
            for (node, addresses) in &mapping.nodes {
                for address in addresses {
                    let shown = address.escape_debug();
                    let fault = if MappingKind::of_address(address) != Some(mapping.kind) {
                        let example = match mapping.kind {
                            MappingKind::Pci => "a PCI address such as 0000:01:00.0",
                            MappingKind::Usb => "a USB port such as 1-2.4",
                        };
                        format!(
                            "`{shown}` is not {example}: see `clusterctl mapping devices {node}`"
                        )
                    } else if let Some(other) = seen.insert((node, address), name) {
                        format!("device {shown} of {node} cannot be in both `{other}` and `{name}`")
                    } else {
                        continue;
                    };
                    faults.within("mappings", |faults| {
                        faults.within(name, |faults| faults.add(fault.as_str()));
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::parse;

    #[test]
    fn an_address_is_a_sysfs_name_and_never_a_path() {
        assert_eq!(MappingKind::of_address("0000:af:1f.7"), Some(MappingKind::Pci));
        assert_eq!(MappingKind::of_address("3-10.4"), Some(MappingKind::Usb));
        for bad in
            ["", "01:00.0", "0000:AF:00.0", "1-", "1-02", "1-+2", "1-2:1.0", "usb1", "1-../x"]
        {
            assert_eq!(MappingKind::of_address(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_device_is_in_one_mapping_of_its_kind() {
        let with = |nodes: &str| {
            parse::<MappingsDocument>(&format!(
                "[mappings.a]\nkind = 'usb'\nid = '0781:5581'\nnodes.n1 = ['1-2']\n\
                 [mappings.b]\nkind = 'usb'\nid = '0781:5581'\n{nodes}\n"
            ))
            .map_err(|error| error.to_string())
        };
        with("nodes = { n1 = ['1-3'], n2 = ['1-2'] }").unwrap();
        assert!(with("nodes.n1 = ['1-2']").unwrap_err().contains("cannot be in both `a` and"));
        assert!(with("nodes.n2 = ['0000:01:00.0']").unwrap_err().contains("not a USB port"));
    }
}
