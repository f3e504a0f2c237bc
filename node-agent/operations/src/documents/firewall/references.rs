//! The groups, address sets and networks that firewall rules name must exist.

use cluster::FileChange;
use proto::document::{Fault, locate};
use proto::documents::{FirewallDocument, FirewallDocuments, FirewallRule, NetworksDocument};
use proto::{FirewallPeer, Name, Reason, keys};

use crate::documents::Rejection;

/// The most refusals for one commit.
const REFUSALS_MAX: usize = 16;

/// What rules can name.
pub(super) struct Known<'a> {
    pub(super) cluster: &'a FirewallDocument,
    pub(super) networks: &'a NetworksDocument,
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Group,
    Set,
    Network,
    Overlay,
}

impl Kind {
    /// Its noun, and the document and command that list such objects.
    fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Group => ("group", keys::FIREWALL_DOCUMENT, "firewall show"),
            Self::Set => ("address set", keys::FIREWALL_DOCUMENT, "firewall show"),
            Self::Network => ("network", keys::NETWORKS_DOCUMENT, "network list"),
            Self::Overlay => ("overlay network", keys::NETWORKS_DOCUMENT, "network list"),
        }
    }
}

impl Known<'_> {
    fn has(&self, kind: Kind, name: &Name) -> bool {
        match kind {
            Kind::Group => self.cluster.groups.contains_key(name),
            Kind::Set => self.cluster.sets.contains_key(name),
            Kind::Network => self.networks.networks.contains_key(name),
            Kind::Overlay => self.networks.overlay(name).is_some(),
        }
    }
}

fn named(rule: &FirewallRule) -> Vec<(Kind, &Name)> {
    let mut names = Vec::new();
    names.extend(rule.group.iter().map(|name| (Kind::Group, name)));
    names.extend(rule.network.iter().map(|name| (Kind::Network, name)));
    for peer in rule.peers() {
        match peer {
            FirewallPeer::Set(name) => names.push((Kind::Set, name)),
            FirewallPeer::Network(name) => names.push((Kind::Overlay, name)),
            FirewallPeer::Addresses(_) | FirewallPeer::Tag(_) => {}
        }
    }
    names
}

/// Refuses the removal of an object that a rule names, and a written rule that names an unknown one.
pub(super) fn check(
    after: &FirewallDocuments,
    old: &Known<'_>,
    new: &Known<'_>,
    written: &[&FileChange],
) -> Vec<Rejection> {
    let mut refusals = Vec::new();
    for scope in after.scopes() {
        for (index, rule) in after.rules(&scope).iter().enumerate() {
            for (kind, name) in named(rule) {
                if new.has(kind, name) || refusals.len() == REFUSALS_MAX {
                    continue;
                }
                let ((noun, document, command), position) = (kind.words(), index + 1);
                let path = scope.document().to_string();
                if old.has(kind, name) {
                    let reason = format!(
                        "{noun} `{name}` is used by firewall rule {position} of `{scope}`: remove \
                         that rule first"
                    );
                    refusals.push(Rejection::new(document, Reason::InUse, reason));
                } else if let Some(change) = written.iter().find(|change| change.path == path) {
                    let reason = if matches!(kind, Kind::Overlay) && new.has(Kind::Network, name) {
                        format!(
                            "firewall rule {position} of `{scope}` names the bridged network \
                             `{name}`, whose addresses are not known: give its subnet or an \
                             address set instead"
                        )
                    } else {
                        format!(
                            "firewall rule {position} of `{scope}` names the unknown {noun} \
                             `{name}`: create it first, or see `clusterctl {command}`"
                        )
                    };
                    let mut place: Vec<String> =
                        scope.table().into_iter().map(str::to_owned).collect();
                    place.extend(["rules".to_owned(), index.to_string()]);
                    let text =
                        String::from_utf8_lossy(change.content.as_deref().unwrap_or_default());
                    let fault = Fault::new(locate(&text, &place), &reason);
                    let refusal = Rejection::new(&path, Reason::FirewallReference, "");
                    refusals.push(Rejection { fault, ..refusal });
                }
            }
        }
    }
    refusals
}

/// A rollback restores groups and sets, but no network.
pub(super) fn check_confirmed(
    confirmed: &FirewallDocuments,
    old: &NetworksDocument,
    new: &NetworksDocument,
) -> Option<Rejection> {
    let used = super::trial::node_part(confirmed);
    let mut rules = used.scopes().into_iter().flat_map(|scope| used.rules(&scope).to_vec());
    let name = rules.find_map(|rule| {
        rule.peers().find_map(|peer| match peer {
            FirewallPeer::Network(name) if old.overlay(name).is_some() => {
                new.overlay(name).is_none().then(|| name.clone())
            }
            _ => None,
        })
    })?;
    let reason = format!(
        "network `{name}` is used by the node firewall rules that a rollback would restore: run \
         `clusterctl firewall confirm` first"
    );
    Some(Rejection::new(keys::NETWORKS_DOCUMENT, Reason::InUse, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusals(before: &[(&str, &str)], path: &str, text: &str) -> Vec<(Reason, String)> {
        let mut old = FirewallDocuments::default();
        for (path, text) in before {
            old.set(path, Some(text.as_bytes()));
        }
        let mut new = old.clone();
        new.set(path, Some(text.as_bytes()));
        assert!(new.unreadable.is_empty(), "{:?}", new.unreadable);
        let networks = NetworksDocument::default();
        let [was, is] = [&old, &new].map(|it| Known { cluster: &it.cluster, networks: &networks });
        let found = check(&new, &was, &is, &[&FileChange::write(path, text)]);
        found.iter().map(|it| (it.reason, it.fault.to_string())).collect()
    }

    #[test]
    fn unknown_names_and_removals_of_used_ones_are_refused() {
        let cluster =
            (keys::FIREWALL_DOCUMENT, "sets.office.addresses = []\ngroups.web.rules = []");
        let web = "firewall/vms/web.toml";
        let rules =
            "[[rules]]\ngroup = 'web'\n[[rules]]\naction = 'drop'\nsource = ['set:office']\n";
        assert!(refusals(&[cluster], web, rules).is_empty());
        for (from, to, cause) in [
            ("set:office", "set:ofice", "unknown address set `ofice`"),
            ("set:office", "network:lab", "unknown overlay network `lab`"),
            ("source = ['set:office']", "network = 'lan'", "unknown network `lan`"),
        ] {
            let found = refusals(&[cluster], web, &rules.replace(from, to));
            assert_eq!((found.len(), found[0].0), (1, Reason::FirewallReference));
            assert!(found[0].1.starts_with("line 3,") && found[0].1.contains(cause), "{found:?}");
        }
        let found = refusals(&[cluster, (web, rules)], cluster.0, "sets.office.addresses = []");
        assert_eq!((found.len(), found[0].0), (1, Reason::InUse));
        assert!(found[0].1.contains("`web` is used by firewall rule 1 of `vm/web`"), "{found:?}");
    }
}
