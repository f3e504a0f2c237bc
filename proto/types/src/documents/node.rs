//! What people say about a node.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use super::parse::Document;
use crate::schema::table;
use crate::{ByteSize, Name, TimeSpan};

table! {
    /// Node settings. The file name is the node name. For the status that the node reports and its
    /// maintenance state, run `clusterctl node show`.
    pub struct NodeDocument {
        /// Key/value labels that identify the node, for example `zone = "east"`. Shown by
        /// `node show`.
        #[serde(default)]
        labels: BTreeMap<Name, String>, otherwise "none",
            where "at most 64 labels, with values of at most 256 bytes" => |labels| {
                labels.len() <= 64 && labels.values().all(|value| value.len() <= 256)
            };
        /// Free-form notes. Shown by `node show`.
        #[serde(default)]
        notes: String, default "\"\"", where "at most 4096 bytes" => |notes| notes.len() <= 4096;
        /// Memory reserved for the host, for example "2GiB", in addition to the agent's own
        /// reserve (`reserve_memory_mib` in node-agent.toml). The rest is available for VM
        /// placement. A change does not affect running VMs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reserved_memory: Option<ByteSize>,
            otherwise "none",
            where "at most 16TiB" => |size| size.is_none_or(|size| size.0 <= 1 << 44);
        /// Temperature in degrees Celsius at which the node counts as overheated, on any sensor.
        /// Regardless of this setting, a node is overheated when a sensor is within 5 degrees of
        /// its own critical limit. VMs are moved off an overheated node, and it receives only VMs
        /// that no other node can run.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        temperature_limit: Option<u32>, otherwise "none",
            where "30 to 120" => |limit| limit.is_none_or(|limit| (30..=120).contains(&limit));
        /// Power fencing: devices that can power off the node remotely and confirm that it is off.
        /// Each entry is a fencing level. Levels are tried in order until one succeeds. Test them
        /// with `clusterctl node fence NODE --test`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        fencing: Vec<FencingLevel>, default "[]", where "at most 8 levels" => |levels| levels.len() <= 8;
        /// Power the node on again after power fencing has powered it off and it is fenced.
        #[serde(default = "yes")]
        power_on: bool, default "true";
        /// Redundant cluster links: the node's IP addresses on further networks, by link name, for
        /// example `spare = "10.1.0.1"`. Use the same names on all nodes. When a link fails, its
        /// traffic moves to another one. The cluster address is the link `main`.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        links: BTreeMap<Name, IpAddr>, otherwise "none",
            where "at most 7 links, none named `main`, with distinct unicast addresses that are \
                   neither loopback nor link-local" => are_valid_links;
    }

    /// A fencing level: fence agents that must all succeed to power off the node, for example one
    /// per power supply.
    pub struct FencingLevel {
        /// Fence agents of this level, for example one per power supply. All of them must confirm
        /// that the power is off.
        agents: Vec<FencingAgent>, required,
            where "1 to 8 agents" => |agents| (1..=8).contains(&agents.len());
        /// How long to wait for this level before trying the next one.
        #[serde(default = "default_level_timeout")]
        timeout: TimeSpan, default "\"40s\"",
            where "1s to 10min" => |timeout| (1_000..=600_000).contains(&timeout.as_ms());
    }

    /// A fence agent: a program from the fence-agents package.
    pub struct FencingAgent {
        /// Name of a program from the fence-agents package, without a path, for example
        /// `fence_ipmilan`.
        program: String, required, where "1 to 64 bytes" => |program| (1..=64).contains(&program.len());
        /// Options for the fence agent, for example `ip = "10.0.0.13"`. See the agent's manual
        /// page.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        options: BTreeMap<String, String>, otherwise "none",
            where "at most 64 options" => |options| options.len() <= 64;
        /// Options whose values are read from cluster secrets. Each value is the name of a secret,
        /// for example `password = "bmc-node3"`. Create the secret with
        /// `clusterctl node secret set bmc-node3`.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        secrets: BTreeMap<String, Name>, otherwise "none",
            where "at most 16 secrets" => |secrets| secrets.len() <= 16;
    }
}

impl Default for NodeDocument {
    fn default() -> Self {
        Self {
            labels: BTreeMap::new(),
            notes: String::new(),
            reserved_memory: None,
            temperature_limit: None,
            fencing: Vec::new(),
            power_on: true,
            links: BTreeMap::new(),
        }
    }
}

impl NodeDocument {
    /// The name of the link that has the node's cluster address.
    pub const MAIN_LINK: &'static str = "main";
}

fn are_valid_links(links: &BTreeMap<Name, IpAddr>) -> bool {
    let is_usable = |address: &IpAddr| {
        let is_special = match address {
            IpAddr::V4(it) => it.is_link_local() || it.is_broadcast(),
            IpAddr::V6(it) => it.is_unicast_link_local() || it.to_ipv4_mapped().is_some(),
        };
        !(is_special || address.is_loopback() || address.is_unspecified() || address.is_multicast())
    };
    links.len() <= 7
        && links.keys().all(|name| name.as_str() != NodeDocument::MAIN_LINK)
        && links.values().all(is_usable)
        && links.values().collect::<BTreeSet<_>>().len() == links.len()
}

fn yes() -> bool {
    true
}

fn default_level_timeout() -> TimeSpan {
    TimeSpan::from_ms(40_000)
}

impl Document for NodeDocument {}
