//! Networks and pools that `grant_tags` limits to some grants.

use std::collections::BTreeSet;

use cluster::Consistency;
use proto::documents::{NetworksDocument, StorageDocument};
use proto::{Name, Reason, VmSpec, keys};

use crate::access::{Caller, Scope};
use crate::failure::Failure;
use crate::storage::image_uses;
use crate::store::Store;

/// The names of the networks and pools that a user may not use.
#[derive(Debug, Default)]
pub struct Closed {
    pub networks: BTreeSet<String>,
    pub pools: BTreeSet<String>,
}

impl Closed {
    /// Nothing is closed without a scope.
    pub async fn read(store: &Store, scope: Option<&Scope>) -> Result<Self, Failure> {
        let Some(scope) = scope else { return Ok(Self::default()) };
        let at = Consistency::Stale;
        let networks = store.entries::<NetworksDocument>(keys::NETWORKS_DOCUMENT, at).await?.value;
        let storage = store.entries::<StorageDocument>(keys::STORAGE_DOCUMENT, at).await?.value;
        let own = scope.own_tags();
        let closed = |name: &Name, tags: &[String]| {
            let is_open = tags.is_empty() || tags.iter().any(|tag| own.contains(&tag.as_str()));
            (!is_open).then(|| name.to_string())
        };
        let (networks, pools) = (networks.networks.iter(), storage.pools.iter());
        Ok(Self {
            networks: networks.filter_map(|(name, it)| closed(name, &it.grant_tags)).collect(),
            pools: pools.filter_map(|(name, it)| closed(name, &it.grant_tags)).collect(),
        })
    }

    /// Those that lists leave out: closed to the caller, and not used by a VM that the caller sees.
    pub async fn hidden(store: &Store, caller: &Caller) -> Result<Self, Failure> {
        let Some(scope) = caller.limited() else { return Ok(Self::default()) };
        let mut hidden = Self::read(store, Some(scope)).await?;
        let reduced = store.with_specs(Consistency::Stale, |specs| {
            for (vm, spec) in specs {
                if scope.role_on(vm.as_str(), &spec.tags).is_none() {
                    continue;
                }
                for nic in &spec.nics {
                    hidden.networks.remove(nic.network.as_str());
                }
                for used in image_uses(spec) {
                    hidden.pools.remove(pool_of(&used.image));
                }
            }
        });
        reduced.await?;
        Ok(hidden)
    }

    /// Refuses an image, given as `pool/name`, in a closed pool.
    pub(crate) fn check_image(&self, image: &str) -> Result<(), Failure> {
        let pool = pool_of(image);
        if self.pools.contains(pool) { Err(refusal("pool", pool)) } else { Ok(()) }
    }

    /// Refuses a further NIC on a closed network, and a further writable image in a closed pool.
    pub(crate) fn check_vm(&self, before: Option<&VmSpec>, after: &VmSpec) -> Result<(), Failure> {
        for network in &self.networks {
            let count = |spec: &VmSpec| {
                spec.nics.iter().filter(|nic| nic.network.as_str() == network.as_str()).count()
            };
            if count(after) > before.map_or(0, count) {
                return Err(refusal("network", network));
            }
        }
        for used in image_uses(after).filter(|used| used.written) {
            let mut had = before.into_iter().flat_map(image_uses);
            if !had.any(|old| old.written && old.image == used.image) {
                self.check_image(&used.image)?;
            }
        }
        Ok(())
    }
}

fn pool_of(image: &str) -> &str {
    image.split_once('/').map_or(image, |(pool, _)| pool)
}

fn refusal(kind: &str, name: &str) -> Failure {
    Failure::new(Reason::PermissionDenied, format!("{kind} `{name}` is limited to other grants"))
        .with_remedy(format!(
            "choose another {kind}, or ask an administrator to add your tag to its `grant_tags`"
        ))
}
