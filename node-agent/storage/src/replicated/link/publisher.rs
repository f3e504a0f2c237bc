//! Keeps this node's record true: its public key, and its address and space for each pool.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use cluster::{Cluster, Consistency, Txn};
use proto_types::Revision;
use proto_types::documents::PoolSpec;

use super::{LinkRecord, Member, Result, interface, is_included, key, takes_part};
use crate::PoolUsage;
use crate::block::Context;

const MEASURE_EVERY: Duration = Duration::from_secs(30);
/// After a failure, and after a disk's record has changed.
const MEASURE_SOON: Duration = Duration::from_secs(3);
/// Free space is rewritten when it has changed by this fraction of the smaller value...
const CHANGE_FRACTION: u64 = 20;
/// ...and by at least this much.
const CHANGE_MIN_BYTES: u64 = 32 << 20;

/// A value, or why there is none.
type Found<T> = std::result::Result<T, String>;

#[derive(Debug)]
struct Measured {
    spec: PoolSpec,
    at: Instant,
    is_outdated: bool,
    address: Found<IpAddr>,
    space: Found<PoolUsage>,
}

impl Measured {
    fn of(pool: &Context) -> Self {
        let (address, driver) = (own_address(pool), pool.driver());
        let space = if is_included(pool) {
            driver.probe().and_then(|()| driver.usage()).map_err(|error| error.to_string())
        } else {
            Err("the node is not among the pool's `nodes`".to_owned())
        };
        let is_outdated = address.is_err() || space.is_err();
        Self { spec: pool.spec.clone(), at: Instant::now(), is_outdated, address, space }
    }

    fn is_valid_for(&self, pool: &Context) -> bool {
        let lifetime = if self.is_outdated { MEASURE_SOON } else { MEASURE_EVERY };
        self.spec == pool.spec && self.at.elapsed() < lifetime
    }
}

/// The last measurements, by pool.
#[derive(Debug, Default)]
pub struct Publisher(BTreeMap<String, Measured>);

impl Publisher {
    /// Writes the record if it differs. Blocks. `public_key` is an error while the tunnel is not usable.
    pub fn pass(
        &mut self,
        pools: &[Context],
        public_key: &Found<String>,
        disks_changed: bool,
    ) -> Result<()> {
        let Some(context) = pools.first() else { return Ok(()) };
        let key = key(context.me());
        let stored = context.get::<LinkRecord>(&key, Consistency::Stale)?;
        let (old, revision) = stored.unwrap_or((LinkRecord::default(), Revision(0)));
        let mut new = LinkRecord { pools: BTreeMap::new(), ..old.clone() };
        new.public_key = public_key.clone().ok().or(new.public_key);
        let mut earlier = std::mem::take(&mut self.0);
        for pool in pools.iter().filter(|pool| takes_part(pool, Some(&old))) {
            let measured = earlier.remove(pool.name.as_str()).filter(|it| it.is_valid_for(pool));
            let mut measured = measured.unwrap_or_else(|| Measured::of(pool));
            measured.is_outdated |= disks_changed;
            let tunnel_problem = public_key.as_ref().err().filter(|_| pool.spec.encrypts());
            let problem = tunnel_problem.or(measured.address.as_ref().err());
            let space = problem.map_or(measured.space.as_ref(), Err);
            let mut member = old.member(pool).cloned().unwrap_or_default();
            // The old address stays while a NIC is down, so the peers' configuration does not change.
            member.address = measured.address.clone().ok().or(member.address);
            new.pools.insert(pool.name.to_string(), with_space(member, space));
            self.0.insert(pool.name.to_string(), measured);
        }
        if new != old {
            let json = serde_json::to_vec(&new).unwrap_or_default();
            context.commit(Txn::new().if_revision(&key, revision).put(&key, json))?;
        }
        Ok(())
    }
}

/// Publishes what the other nodes need to encrypt overlay networks, if the record lacks it.
pub async fn publish_for_overlays(
    cluster: &Cluster,
    public_key: String,
    address: IpAddr,
) -> std::result::Result<(), cluster::StoreError> {
    let key = key(cluster.node_id());
    let (stored, _) = cluster.get(&key, Consistency::Stale).await?;
    let revision = stored.as_ref().map_or(Revision(0), |kv| kv.mod_revision);
    let old = stored.and_then(|kv| serde_json::from_slice::<LinkRecord>(&kv.value).ok());
    let old = old.unwrap_or_default();
    let new =
        LinkRecord { public_key: Some(public_key), cluster_address: Some(address), ..old.clone() };
    if new != old {
        let json = serde_json::to_vec(&new).unwrap_or_default();
        cluster.txn(Txn::new().if_revision(&key, revision).put(&key, json)).await?;
    }
    Ok(())
}

/// Leaves `member` as it is after a small change of its free space.
fn with_space(member: Member, space: std::result::Result<&PoolUsage, &String>) -> Member {
    let space = match space {
        Ok(space) => space,
        Err(problem) => {
            let problem = problem.clone();
            return Member { free_bytes: None, capacity_bytes: None, problem, ..member };
        }
    };
    let is_close = |old: u64, new: u64| {
        old.abs_diff(new) < (old.min(new) / CHANGE_FRACTION).max(CHANGE_MIN_BYTES)
    };
    if member.free_bytes.is_some_and(|old| is_close(old, space.free_bytes))
        && member.capacity_bytes.is_some_and(|old| is_close(old, space.capacity_bytes))
    {
        return member;
    }
    let (free_bytes, capacity_bytes) = (Some(space.free_bytes), Some(space.capacity_bytes));
    Member { free_bytes, capacity_bytes, problem: String::new(), ..member }
}

/// This node's address in the pool's `network`, else its cluster address.
fn own_address(pool: &Context) -> Found<IpAddr> {
    if let Some(network) = &pool.spec.network {
        let local = interface::local_addresses().into_iter().map(|(address, _)| address);
        return local.filter(|address| pool.spec.in_network(*address)).min().ok_or_else(|| {
            format!("the node has no address in the pool's network {network}: give it one")
        });
    }
    let me = pool.cluster.members().into_iter().find(|member| member.node_id == pool.me());
    let advertised = me.map(|member| member.api_address).unwrap_or_default();
    let resolved = advertised.to_socket_addrs().into_iter().flatten().map(|address| address.ip());
    // Debian's /etc/hosts resolves a machine's own name to 127.0.1.1.
    let is_literal = advertised.parse::<std::net::SocketAddr>().is_ok();
    resolved.filter(|address| is_literal || !address.is_loopback()).min().ok_or_else(|| {
        format!(
            "the node's cluster address {advertised} does not resolve to an address that other \
             nodes can reach: fix the name in /etc/hosts or DNS, or set the pool's `network`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_change_of_free_space_or_a_problem_changes_the_record() {
        let after = |member: &Member, free_mib: u64| {
            let space = PoolUsage { capacity_bytes: 1 << 40, free_bytes: free_mib << 20 };
            with_space(member.clone(), Ok(&space))
        };
        let first = after(&Member::default(), 10_000);
        assert_eq!(first.free_bytes, Some(10_000 << 20));
        assert_eq!(after(&first, 9_700), first);
        assert_eq!(after(&first, 9_000).free_bytes, Some(9_000 << 20));
        let failed = with_space(first.clone(), Err(&"no disk".to_owned()));
        assert_eq!((failed.free_bytes, failed.problem.as_str()), (None, "no disk"));
        assert_eq!(after(&failed, 10_000), first);
    }
}
