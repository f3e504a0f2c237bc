//! All firewall documents together, and the names of their lists of rules.

use std::collections::BTreeMap;
use std::fmt;

use super::{FirewallDocument, FirewallPolicy, FirewallRule, VmFirewallDocument};
use crate::Name;
use crate::documents::DocumentPath;
use crate::documents::parse::{Document, parse};

/// A list of rules. Displays as `vms`, `nodes`, `group/NAME`, `vm/NAME` or `node/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum FirewallScope {
    /// The cluster's rules for VMs.
    Vms,
    /// The cluster's rules for nodes.
    Nodes,
    /// A group.
    Group(Name),
    /// The rules of one VM.
    Vm(Name),
    /// The rules of one node.
    Node(Name),
}

impl FirewallScope {
    /// The scope that displays as `text`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once('/') {
            None if text == "vms" => Some(Self::Vms),
            None if text == "nodes" => Some(Self::Nodes),
            Some(("group", name)) => name.parse().ok().map(Self::Group),
            Some(("vm", name)) => name.parse().ok().map(Self::Vm),
            Some(("node", name)) => name.parse().ok().map(Self::Node),
            _ => None,
        }
    }

    /// The document that has the list.
    #[must_use]
    pub fn document(&self) -> DocumentPath {
        match self {
            Self::Vms | Self::Nodes | Self::Group(_) => DocumentPath::Firewall,
            Self::Vm(name) => DocumentPath::VmFirewall(name.clone()),
            Self::Node(name) => DocumentPath::NodeFirewall(name.clone()),
        }
    }

    /// The keys that lead to the table with the list, in that document.
    #[must_use]
    pub fn table(&self) -> Vec<&str> {
        match self {
            Self::Vms => vec!["vms"],
            Self::Nodes => vec!["nodes"],
            Self::Group(name) => vec!["groups", name.as_str()],
            Self::Vm(_) | Self::Node(_) => Vec::new(),
        }
    }
}

impl fmt::Display for FirewallScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vms => f.write_str("vms"),
            Self::Nodes => f.write_str("nodes"),
            Self::Group(name) => write!(f, "group/{name}"),
            Self::Vm(name) => write!(f, "vm/{name}"),
            Self::Node(name) => write!(f, "node/{name}"),
        }
    }
}

/// The parsed files under `firewall/`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FirewallDocuments {
    /// `firewall/cluster.toml`
    pub cluster: FirewallDocument,
    /// `firewall/nodes/NAME.toml`
    pub nodes: BTreeMap<Name, FirewallPolicy>,
    /// `firewall/vms/NAME.toml`
    pub vms: BTreeMap<Name, VmFirewallDocument>,
    /// Why a file is ignored, by path. The first release took any content at these paths.
    pub unreadable: BTreeMap<String, String>,
}

impl FirewallDocuments {
    /// Takes a file's content, or with `None` its removal. Other paths are ignored.
    pub fn set(&mut self, path: &str, content: Option<&[u8]>) {
        self.unreadable.remove(path);
        match DocumentPath::of(path) {
            Some(DocumentPath::Firewall) => {
                self.cluster = self.parsed(path, content).unwrap_or_default();
            }
            Some(DocumentPath::NodeFirewall(name)) => {
                let document: Option<FirewallPolicy> = self.parsed(path, content);
                self.nodes.remove(&name);
                self.nodes.extend(document.map(|document| (name, document)));
            }
            Some(DocumentPath::VmFirewall(name)) => {
                let document: Option<VmFirewallDocument> = self.parsed(path, content);
                self.vms.remove(&name);
                self.vms.extend(document.map(|document| (name, document)));
            }
            _ => {}
        }
    }

    fn parsed<T: Document>(&mut self, path: &str, content: Option<&[u8]>) -> Option<T> {
        match parse(&String::from_utf8_lossy(content?)) {
            Ok(document) => Some(document),
            Err(error) => {
                self.unreadable.insert(path.to_owned(), error.to_string());
                None
            }
        }
    }

    /// The rules of a scope; none if it does not exist.
    #[must_use]
    pub fn rules(&self, scope: &FirewallScope) -> &[FirewallRule] {
        let rules = match scope {
            FirewallScope::Vms => Some(&self.cluster.vms.rules),
            FirewallScope::Nodes => Some(&self.cluster.nodes.rules),
            FirewallScope::Group(name) => self.cluster.groups.get(name).map(|it| &it.rules),
            FirewallScope::Vm(name) => self.vms.get(name).map(|it| &it.rules),
            FirewallScope::Node(name) => self.nodes.get(name).map(|it| &it.rules),
        };
        rules.map(Vec::as_slice).unwrap_or_default()
    }

    /// Every scope that these documents have.
    #[must_use]
    pub fn scopes(&self) -> Vec<FirewallScope> {
        let mut scopes = vec![FirewallScope::Vms, FirewallScope::Nodes];
        scopes.extend(self.cluster.groups.keys().cloned().map(FirewallScope::Group));
        scopes.extend(self.nodes.keys().cloned().map(FirewallScope::Node));
        scopes.extend(self.vms.keys().cloned().map(FirewallScope::Vm));
        scopes
    }
}
