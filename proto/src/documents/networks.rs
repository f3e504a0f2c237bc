//! The networks that VMs are plugged into.

use std::collections::BTreeMap;

use super::parse::{Document, Faults};
use crate::Name;
use crate::record::NetworkRecord;
use crate::schema::table;

table! {
    /// Networks that VM NICs attach to.
    #[derive(Default)]
    pub struct NetworksDocument {
        /// One table per network, for example `[networks.lan]`. A network is a bridge with the same
        /// name on every node. Changes take effect when a VM starts.
        #[serde(default)]
        networks: BTreeMap<Name, NetworkSpec>, otherwise "none",
            where "at most 1000 networks" => |networks| networks.len() <= 1000;
    }

    /// A network: a bridge with the same name on every node. Changes take effect when a VM starts.
    pub struct NetworkSpec {
        /// Name of the Linux bridge on every node. The bridge is created if it does not exist.
        bridge: String, required,
            where "an interface name: 1 to 15 letters, digits, -, _ and ." => |name| is_interface(name);
        /// WARNING: the IP addresses of this interface stop working, which can cut the node off
        /// from the network. Do not use the management interface. The uplink is the host interface
        /// that is added to the bridge on every node, to connect VMs to the network outside the
        /// node.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        uplink: String, default "\"\"",
            where "an interface name: 1 to 15 letters, digits, -, _ and ." => |name| {
                name.is_empty() || is_interface(name)
            };
    }
}

impl NetworksDocument {
    /// The networks in the form that the rest of the system reads.
    #[must_use]
    pub fn records(&self) -> Vec<NetworkRecord> {
        let record = |(name, network): (&Name, &NetworkSpec)| NetworkRecord {
            name: name.clone(),
            bridge: network.bridge.clone(),
            uplink: network.uplink.clone(),
        };
        self.networks.iter().map(record).collect()
    }
}

impl Document for NetworksDocument {
    fn check_whole(&self, faults: &mut Faults) {
        for (name, network) in &self.networks {
            let other =
                self.networks.iter().take_while(|(other, _)| *other < name).find(|(_, other)| {
                    !network.uplink.is_empty()
                        && other.uplink == network.uplink
                        && other.bridge != network.bridge
                });
            let Some((other, _)) = other else { continue };
            faults.within("networks", |faults| {
                faults.within(name, |faults| {
                    faults.within("uplink", |faults| {
                        faults.add(format!(
                            "uplink `{}` already belongs to the bridge of network `{other}`: an \
                             interface can be in only one bridge",
                            network.uplink
                        ));
                    });
                });
            });
        }
    }
}

fn is_interface(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (1..=15).contains(&text.len()) && text.chars().all(plain) && text != "." && text != ".."
}
