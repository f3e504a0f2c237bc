//! What the caller has read of a host: its links, its routes and its network managers' files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Deserialize;

use crate::{DOCUMENT, Document, Refusal};

/// What belongs in [`Host::files`]: these files, and the files directly in these directories.
pub const SOURCES: [&str; 16] = [
    DOCUMENT,
    "/etc/network/interfaces",
    "/etc/network/interfaces.d",
    "/var/lib/dhcp",
    "/var/lib/dhcpcd/duid",
    "/etc/NetworkManager/system-connections",
    "/run/NetworkManager/system-connections",
    "/run/NetworkManager/devices",
    "/lib/netplan",
    "/etc/netplan",
    "/run/netplan",
    "/etc/systemd/network",
    "/run/systemd/network",
    "/run/systemd/netif/links",
    "/run/systemd/netif/leases",
    "/run/systemd/resolve/resolv.conf",
];

/// What `/etc/resolv.conf` is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Resolver {
    /// A regular file, or absent.
    #[default]
    File,
    /// A link to a file of systemd-resolved.
    Resolved,
    /// Another link, such as resolvconf's.
    Other,
}

/// A host at one moment. Its `Debug` omits the files, which can hold Wi-Fi keys.
#[derive(Clone, Default)]
pub struct Host {
    pub links: Vec<Link>,
    pub(crate) routes: Vec<Route>,
    /// By absolute path; see [`SOURCES`].
    pub files: BTreeMap<String, String>,
    /// The names of Wi-Fi interfaces.
    pub wireless: BTreeSet<String>,
    pub resolver: Resolver,
}

impl std::fmt::Debug for Host {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("Host").field("links", &self.links).finish_non_exhaustive()
    }
}

/// An interface, with the field names of ip(8).
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Link {
    pub ifindex: u32,
    pub ifname: String,
    pub operstate: String,
    pub mtu: u32,
    /// The MAC address.
    pub address: String,
    pub master: Option<String>,
    /// The parent.
    pub(crate) link: Option<String>,
    pub(crate) link_type: String,
    pub(crate) flags: Vec<String>,
    linkinfo: LinkInfo,
    addr_info: Vec<Address>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct LinkInfo {
    info_kind: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Address {
    pub(crate) local: Option<IpAddr>,
    prefixlen: u8,
    scope: String,
    /// It has a lifetime: it is from DHCP or a router advertisement.
    pub(crate) dynamic: bool,
}

impl Address {
    pub(crate) fn text(&self) -> String {
        self.local.map(|ip| format!("{ip}/{}", self.prefixlen)).unwrap_or_default()
    }

    pub(crate) fn is_ipv4(&self) -> bool {
        self.local.is_some_and(|ip| ip.is_ipv4())
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Route {
    pub(crate) dst: String,
    pub(crate) dev: String,
    pub(crate) gateway: Option<IpAddr>,
    pub(crate) protocol: String,
    pub(crate) metric: Option<u32>,
    /// Absent for the main table.
    pub(crate) table: Option<String>,
}

impl Route {
    pub(crate) fn is_default(&self) -> bool {
        self.dst == "default" && self.table.is_none() && self.gateway.is_some()
    }
}

impl Link {
    /// The kernel's name for a virtual device, or else `ethernet`, `infiniband` and so on.
    #[must_use]
    pub fn kind(&self) -> &str {
        match (self.linkinfo.info_kind.as_deref(), self.link_type.as_str()) {
            (None | Some("veth"), "ether") => "ethernet",
            (Some(kind), _) | (None, kind) => kind,
        }
    }

    /// The addresses, except link-local ones, with their prefix lengths.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.global().map(Address::text).collect()
    }

    pub(crate) fn global(&self) -> impl Iterator<Item = &Address> {
        self.addr_info.iter().filter(|it| it.scope == "global" && it.local.is_some())
    }

    pub(crate) fn has(&self, ip: IpAddr) -> bool {
        self.global().any(|it| it.local == Some(ip))
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.global().any(|it| it.dynamic && it.is_ipv4())
    }
}

impl Host {
    /// From the output of `ip -json -details address` and `ip -json route show table all`.
    ///
    /// # Errors
    /// It is not that output.
    pub fn parse(links: &str, routes: &str) -> Result<Self, serde_json::Error> {
        let (links, routes) = (serde_json::from_str(links)?, serde_json::from_str(routes)?);
        Ok(Self { links, routes, ..Self::default() })
    }

    /// The confirmed document. It is empty on a host that Holdfast has not configured.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn document(&self) -> Result<Document, Refusal> {
        Document::parse(self.file(DOCUMENT)).map_err(|refusal| Refusal {
            cause: format!("{DOCUMENT} is invalid: {}", refusal.cause),
            remedy: "undo the edits of that file".to_owned(),
        })
    }

    /// Whether an interface has this address.
    #[must_use]
    pub fn has_address(&self, ip: IpAddr) -> bool {
        self.links.iter().any(|link| link.has(ip))
    }

    pub(crate) fn link(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.ifname == name)
    }

    /// Empty if there is none.
    pub(crate) fn file(&self, path: &str) -> &str {
        self.files.get(path).map_or("", String::as_str)
    }

    /// The routes through an interface that somebody has configured. Protocol 104 is the agent's.
    pub(crate) fn routes_of(&self, name: &str) -> Vec<&Route> {
        let is_automatic =
            |route: &Route| ["kernel", "ra", "104"].contains(&route.protocol.as_str());
        self.routes.iter().filter(|route| route.dev == name && !is_automatic(route)).collect()
    }
}
