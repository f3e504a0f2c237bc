//! Which member has which address on which link.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use proto::documents::NodeDocument;
use proto::{Name, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) name: String,
    /// The UDP port for probes. It has the number of the API's TCP port.
    pub(super) port: u16,
    /// Link names and addresses, in order of preference.
    pub(super) links: Vec<(String, IpAddr)>,
}

impl Member {
    /// `None`: the cluster address is a host name.
    pub(super) fn main(&self) -> Option<IpAddr> {
        self.address_on(NodeDocument::MAIN_LINK)
    }

    fn address_on(&self, link: &str) -> Option<IpAddr> {
        self.links.iter().find(|(name, _)| name == link).map(|(_, address)| *address)
    }

    /// Whether the address has the family of the cluster address.
    pub(super) fn matches_family(&self, address: IpAddr) -> bool {
        self.main().is_some_and(|main| main.is_ipv4() == address.is_ipv4())
    }

    /// The links that both have: the index in `self.links`, and the peer's address.
    pub(super) fn shared_with(&self, peer: &Self) -> Vec<(usize, IpAddr)> {
        let fits = |address| self.matches_family(address) && peer.matches_family(address);
        let shared = self.links.iter().enumerate().filter_map(|(index, (name, own))| {
            Some((index, peer.address_on(name).filter(|it| fits(*own) && fits(*it))?))
        });
        shared.collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Topology {
    pub(super) own: Member,
    /// The members that share at least two links with this node.
    pub(super) peers: Vec<Member>,
}

/// Remembers the name of each member's document. A rename moves the document only after the member's
/// name has changed, and may need the links to do so.
#[derive(Debug, Default)]
pub(super) struct Resolver(BTreeMap<NodeId, Name>);

impl Resolver {
    /// `None`: this node has no extra links. `members` must not be older than `documents`.
    pub(super) fn resolve(
        &mut self,
        own: NodeId,
        members: &[cluster::Member],
        documents: &BTreeMap<Name, NodeDocument>,
    ) -> Option<Topology> {
        self.0.retain(|_, name| documents.contains_key(&*name));
        let mut peers = Vec::new();
        for member in members {
            let id = member.node_id;
            let name = member.name.parse::<Name>().ok().filter(|it| documents.contains_key(it));
            self.0.extend(name.map(|name| (id, name)));
            let document = self.0.get(&id).and_then(|name| documents.get(name));
            let Some(document) = document.filter(|it| !it.links.is_empty()) else { continue };
            let api = member.api_address.parse::<SocketAddr>().ok();
            let main = api.map(|api| (NodeDocument::MAIN_LINK.to_owned(), api.ip()));
            let extra = document.links.iter().map(|(name, address)| (name.to_string(), *address));
            peers.push(Member {
                id,
                name: member.name.clone(),
                port: api.map_or(0, |api| api.port()),
                links: main.into_iter().chain(extra).collect(),
            });
        }
        let position = peers.iter().position(|it| it.id == own)?;
        let own = peers.remove(position);
        peers.retain(|peer| own.shared_with(peer).len() > 1);
        Some(Topology { own, peers })
    }
}
