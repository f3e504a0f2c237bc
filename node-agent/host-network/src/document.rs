//! The document: one table for each interface.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Deserializer, Serialize};

use crate::{Refusal, refuse, validate};

/// Where a host keeps its confirmed document.
pub const DOCUMENT: &str = "/etc/holdfast/network.toml";

/// The interfaces that Holdfast configures on one host. It leaves all others alone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Document {
    pub interfaces: BTreeMap<String, Interface>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    #[default]
    Ethernet,
    Bridge,
    Bond,
    Vlan,
}

impl Kind {
    /// The name in documents. Except for a NIC, it is also the kernel's and networkd's.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Ethernet => "ethernet",
            Self::Bridge => "bridge",
            Self::Bond => "bond",
            Self::Vlan => "vlan",
        }
    }
}

/// `docs/how-to/host-network.md` describes the keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Interface {
    pub kind: Kind,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "ids_and_ranges")]
    pub vlans: Vec<String>,
    pub mode: Option<String>,
    pub parent: Option<String>,
    pub id: Option<u16>,
    pub mac: Option<String>,
    pub mtu: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    pub gateway: Option<Ipv4Addr>,
    pub gateway6: Option<Ipv6Addr>,
    pub metric: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dhcp: bool,
    pub dhcp_client_id: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accept_ra: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<IpAddr>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<String>,
}

impl Interface {
    /// The static addresses, without their prefix lengths.
    pub(crate) fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().filter_map(|text| prefixed(text)).map(|(ip, _)| ip)
    }

    pub fn gateways(&self) -> impl Iterator<Item = IpAddr> {
        self.gateway.map(IpAddr::V4).into_iter().chain(self.gateway6.map(IpAddr::V6))
    }

    pub(crate) fn has_ip(&self) -> bool {
        !self.addresses.is_empty() || self.dhcp || self.accept_ra
    }

    /// The ports, or the parent.
    pub(crate) fn lower(&self) -> impl Iterator<Item = &String> {
        self.ports.iter().chain(&self.parent)
    }

    /// Whether the kernel's device can change from `self` to `other` without being recreated.
    pub(crate) fn is_same_device(&self, other: &Self) -> bool {
        (self.kind, &self.mode, &self.parent, self.id)
            == (other.kind, &other.mode, &other.parent, other.id)
    }
}

impl Document {
    /// Parses and validates a document.
    ///
    /// # Errors
    /// The first mistake.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        match toml::from_str::<Self>(text) {
            Ok(document) => document.validate().map(|()| document),
            Err(error) => refuse(error.to_string().trim_end(), "correct the document"),
        }
    }

    /// # Errors
    /// The first mistake.
    pub fn validate(&self) -> Result<(), Refusal> {
        validate::document(self)
    }

    #[must_use]
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("TOML can hold every document")
    }

    /// The bridge or bond that has this port.
    pub(crate) fn master_of(&self, port: &str) -> Option<(&String, &Interface)> {
        self.interfaces.iter().find(|(_, it)| it.ports.iter().any(|name| name == port))
    }

    /// The VLAN interfaces on top of one.
    pub(crate) fn vlans_on(&self, parent: &str) -> Vec<(&String, &Interface)> {
        self.interfaces.iter().filter(|(_, it)| it.parent.as_deref() == Some(parent)).collect()
    }

    /// With a table for each NIC that is only named, and with each port's MTU taken from its master.
    pub(crate) fn expanded(&self) -> Self {
        let mut all = self.clone();
        for name in self.interfaces.values().flat_map(Interface::lower) {
            all.interfaces.entry(name.clone()).or_default();
        }
        // Bridges first: a bond passes a bridge's MTU on.
        for kind in [Kind::Bridge, Kind::Bond] {
            let masters: Vec<Interface> =
                all.interfaces.values().filter(|it| it.kind == kind).cloned().collect();
            for master in masters {
                for port in &master.ports {
                    let port = all.interfaces.entry(port.clone()).or_default();
                    port.mtu = port.mtu.or(master.mtu);
                }
            }
        }
        all
    }
}

/// Reads `[10, "20-29"]`. IDs become strings, so the stored document has only one form.
fn ids_and_ranges<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a VLAN ID, or a range in quotes")]
    enum Entry {
        Id(i64),
        Text(String),
    }
    let texts = Vec::<Entry>::deserialize(from)?.into_iter().map(|entry| match entry {
        Entry::Id(id) => id.to_string(),
        Entry::Text(text) => text,
    });
    Ok(texts.collect())
}

/// Without a sign or leading zeros: networkd may read `020` as octal.
fn decimal(text: &str) -> Option<u16> {
    text.parse().ok().filter(|_| !text.starts_with(['0', '+']))
}

/// Parses `192.0.2.1/24`.
pub(crate) fn prefixed(text: &str) -> Option<(IpAddr, u32)> {
    let (ip, length) = text.split_once('/')?;
    let (ip, length): (IpAddr, u32) = (ip.parse().ok()?, decimal(length)?.into());
    (1..=if ip.is_ipv4() { 32 } else { 128 }).contains(&length).then_some((ip, length))
}

/// Parses `52:54:00`.
pub(crate) fn octets(text: &str) -> Option<Vec<u8>> {
    let is_octet = |part: &str| part.len() == 2 && part.bytes().all(|it| it.is_ascii_hexdigit());
    text.split(':')
        .map(|part| u8::from_str_radix(part, 16).ok().filter(|_| is_octet(part)))
        .collect()
}

pub(crate) fn hex(octets: &[u8]) -> String {
    octets.iter().map(|octet| format!("{octet:02x}")).collect::<Vec<_>>().join(":")
}

/// Parses `20` or `20-29`.
pub(crate) fn vlan_range(text: &str) -> Option<std::ops::RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (decimal(first)?, decimal(last)?);
    (2 <= first && first <= last && last <= 4094).then_some(first..=last)
}
