//! Which rules and defaults apply to a NIC or a node, and which addresses a rule names. The tables and
//! the explanations both decide by this.

use std::collections::BTreeMap;

use proto_types::documents::{
    FirewallAction, FirewallDirection, FirewallDocuments, FirewallRule, FirewallScope,
};
use proto_types::{AddressRange, FirewallPeer, Name};

use crate::Nic;

/// The addresses that `tag:` and `network:` stand for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peers {
    /// The overlay addresses of the VMs with each tag.
    pub tags: BTreeMap<String, Vec<AddressRange>>,
    /// The subnets of each overlay network.
    pub networks: BTreeMap<Name, Vec<AddressRange>>,
}

impl Peers {
    /// The addresses of a rule's source or destination. Something unknown has none.
    pub(crate) fn resolve(
        &self,
        documents: &FirewallDocuments,
        peers: &[FirewallPeer],
    ) -> Vec<AddressRange> {
        let mut ranges = Vec::new();
        for peer in peers {
            let named = match peer {
                FirewallPeer::Addresses(range) => {
                    ranges.push(*range);
                    continue;
                }
                FirewallPeer::Set(name) => documents.cluster.sets.get(name).map(|it| &it.addresses),
                FirewallPeer::Tag(tag) => self.tags.get(tag),
                FirewallPeer::Network(name) => self.networks.get(name),
            };
            ranges.extend(named.into_iter().flatten().copied());
        }
        ranges
    }
}

/// Whose connections are filtered.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Subject<'a> {
    Nic(&'a Nic),
    Node(&'a Name),
}

impl Subject<'_> {
    /// Its lists of rules, in the order in which they are matched.
    pub(crate) fn scopes(self) -> [FirewallScope; 2] {
        match self {
            Self::Nic(nic) => [FirewallScope::Vms, FirewallScope::Vm(nic.vm.clone())],
            Self::Node(name) => [FirewallScope::Nodes, FirewallScope::Node(name.clone())],
        }
    }

    /// The indexes of the scope's rules that apply. A group is used in both directions.
    pub(crate) fn rules(
        self,
        documents: &FirewallDocuments,
        scope: &FirewallScope,
        direction: FirewallDirection,
    ) -> Vec<usize> {
        let applies = |rule: &FirewallRule| {
            let is_selected = match self {
                Self::Nic(nic) => {
                    rule.selects(&nic.tags)
                        && rule.network.as_ref().is_none_or(|name| *name == nic.network)
                }
                Self::Node(_) => true,
            };
            !rule.disabled
                && is_selected
                && (rule.group.is_some() || rule.applies_to() == direction)
        };
        let rules = documents.rules(scope).iter().enumerate();
        rules.filter(|(_, rule)| applies(rule)).map(|(index, _)| index).collect()
    }

    /// The default for a direction and the scope that sets it.
    pub(crate) fn fallback(
        self,
        documents: &FirewallDocuments,
        direction: FirewallDirection,
    ) -> Option<(FirewallAction, FirewallScope)> {
        let (shared, own) = match self {
            Self::Nic(nic) => {
                let own = documents.vms.get(&nic.vm).and_then(|own| match direction {
                    FirewallDirection::In => own.default_in,
                    FirewallDirection::Out => own.default_out,
                });
                (&documents.cluster.vms, own)
            }
            Self::Node(name) => {
                let own = documents.nodes.get(name).and_then(|own| own.default_for(direction));
                (&documents.cluster.nodes, own)
            }
        };
        let [shared_scope, own_scope] = self.scopes();
        match own {
            Some(action) => Some((action, own_scope)),
            None => shared.default_for(direction).map(|action| (action, shared_scope)),
        }
    }

    pub(crate) fn is_filtered(self, documents: &FirewallDocuments) -> bool {
        [FirewallDirection::In, FirewallDirection::Out].into_iter().any(|direction| {
            let fallback = self.fallback(documents, direction);
            fallback.is_some_and(|(action, _)| action != FirewallAction::Accept)
                || self.scopes().iter().any(|it| !self.rules(documents, it, direction).is_empty())
        })
    }

    /// What the kernel does for an action. A bridge cannot answer a frame that is leaving it.
    pub(crate) fn effect(
        self,
        action: FirewallAction,
        direction: FirewallDirection,
    ) -> FirewallAction {
        match (self, action, direction) {
            (Self::Nic(_), FirewallAction::Reject, FirewallDirection::In) => FirewallAction::Drop,
            _ => action,
        }
    }
}

/// Whether a rule, or a default other than accept, applies to the NIC.
#[must_use]
pub fn is_filtered(documents: &FirewallDocuments, nic: &Nic) -> bool {
    Subject::Nic(nic).is_filtered(documents)
}
