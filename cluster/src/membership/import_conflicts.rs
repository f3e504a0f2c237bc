//! What a node that had a cluster of its own brings into this one, held against what is there.

use proto_internal::{Reason, v1};
use proto_types::document::parse;
use proto_types::documents::{NetworksDocument, StorageDocument, word_level};
use proto_types::{Level, Name, Subnet, keys};
use tonic::Status;

use crate::error::StoreError;
use crate::node::Node;
use crate::types::Consistency;

/// Refuses what does not go with what is there.
pub(crate) async fn check(node: &Node, brings: &v1::Brought) -> Result<(), Status> {
    let storage = text(node, keys::STORAGE_DOCUMENT).await?;
    // After a linearizable read, the applied level is current.
    check_pool_kinds(brings, node.machine().level())?;
    let storage = parse::<StorageDocument>(&storage).unwrap_or_default();
    let networks = text(node, keys::NETWORKS_DOCUMENT).await?;
    let networks = parse::<NetworksDocument>(&networks).unwrap_or_default();
    let mut clashes = clashes(brings, &storage, &networks);
    for vm in &brings.vms {
        let name: Name = vm.parse().map_err(|error: proto_types::InvalidName| {
            Status::invalid_argument(error.to_string())
        })?;
        if node.get(&keys::vm_document(&name), Consistency::Stale).await?.0.is_some() {
            clashes.push(format!("VM `{name}` already exists"));
        }
    }
    if clashes.is_empty() {
        return Ok(());
    }
    Err(Status::already_exists(format!(
        "the joining node's configuration conflicts with the cluster's: {}. Nothing was changed: \
         rename or delete one side of each conflict, then join again with the same token",
        clashes.join("; ")
    )))
}

/// Refuses pools that the cluster's feature level does not allow, while the node can still keep its
/// own cluster.
fn check_pool_kinds(brings: &v1::Brought, level: Level) -> Result<(), Status> {
    for pool in &brings.pools {
        let needed = word_level("storage.pools.kind", &pool.kind);
        if needed > level {
            return Err(Reason::FeatureLevelTooLow.status(format!(
                "the joining node's pool `{}` has kind `{}`, which needs feature level {needed}, \
                 but the cluster is at level {level}. Nothing was changed: upgrade the nodes that \
                 `clusterctl cluster upgrade status` lists, run `clusterctl cluster upgrade \
                 finish`, then join again with the same token",
                pool.name, pool.kind
            )));
        }
    }
    Ok(())
}

async fn text(node: &Node, document: &str) -> Result<String, StoreError> {
    let (kv, _) = node.get(document, Consistency::Linearizable).await?;
    Ok(kv.map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).unwrap_or_default())
}

/// Pools and networks that are not what they are here, in words. The same ones are no clash.
fn clashes(
    brings: &v1::Brought,
    storage: &StorageDocument,
    networks: &NetworksDocument,
) -> Vec<String> {
    let mut clashes = Vec::new();
    let pools = storage.records();
    for pool in &brings.pools {
        let clash = pools.iter().find(|there| {
            let same = (there.name.as_str() == pool.name, there.path == pool.path);
            same.0 != same.1 || (same.0 && there.kind.word() != pool.kind)
        });
        clashes.extend(clash.map(|there| {
            let (name, kind, path) = (&there.name, there.kind.word(), &there.path);
            format!(
                "pool `{}` ({} {}) conflicts with the cluster's pool `{name}` ({kind} {path})",
                pool.name, pool.kind, pool.path
            )
        }));
    }
    for overlay in networks.overlays() {
        for network in &brings.networks {
            let subnets = [&network.subnet, &network.subnet6].map(|it| it.parse::<Subnet>().ok());
            let overlaps = |own: &Subnet| overlay.subnets().any(|there| there.overlaps(*own));
            let conflicts = match overlay.name.as_str() == network.name {
                true => subnets != [overlay.subnet, overlay.subnet6],
                false => subnets.iter().flatten().any(overlaps),
            };
            if conflicts {
                clashes.push(format!(
                    "the subnets of network `{}` conflict with those of the cluster's network `{}`",
                    network.name, overlay.name
                ));
            }
        }
    }
    let networks = networks.records();
    for network in &brings.networks {
        let clash = networks.iter().find(|there| {
            let same = (there.bridge == network.bridge, there.uplink == network.uplink);
            match there.name.as_str() == network.name {
                true => {
                    let rest = (there.vlan.map(u32::from), there.mtu.map(u32::from));
                    same != (true, true) || rest != (network.vlan, network.mtu)
                }
                // An interface joins one bridge.
                false => same == (false, true) && !network.uplink.is_empty(),
            }
        });
        clashes.extend(clash.map(|there| {
            format!(
                "network `{}` (bridge `{}`, uplink `{}`{}) conflicts with the cluster's network \
                 `{}` (bridge `{}`, uplink `{}`{})",
                network.name,
                network.bridge,
                network.uplink,
                vlan_and_mtu(network.vlan, network.mtu),
                there.name,
                there.bridge,
                there.uplink,
                vlan_and_mtu(there.vlan.map(u32::from), there.mtu.map(u32::from))
            )
        }));
    }
    clashes
}

fn vlan_and_mtu(vlan: Option<u32>, mtu: Option<u32>) -> String {
    let parts = [vlan.map(|id| format!(", VLAN {id}")), mtu.map(|mtu| format!(", MTU {mtu}"))];
    parts.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_nfs_pool_is_not_imported_at_level_0() {
        let pools = vec![v1::Pool { kind: "nfs".to_owned(), ..v1::Pool::default() }];
        let brings = v1::Brought { pools, ..v1::Brought::default() };
        let refusal = check_pool_kinds(&brings, Level::FIRST_RELEASE).unwrap_err();
        assert_eq!(Reason::of(&refusal), Reason::FeatureLevelTooLow);
        assert!(check_pool_kinds(&brings, Level(1)).is_ok());
    }

    #[test]
    fn only_what_is_the_same_goes_with_what_is_there() {
        let storage = "[pools.a]\nkind = \"local-dir\"\npath = \"/srv/a\"\n";
        let networks = "[networks.lan]\nbridge = \"br0\"\nuplink = \"e0\"\n";
        let storage = parse::<StorageDocument>(storage).unwrap();
        let networks = parse::<NetworksDocument>(networks).unwrap();
        let pool = |name: &str, kind: &str, path: &str| {
            let (name, kind, path) = (name.to_owned(), kind.to_owned(), path.to_owned());
            let pools = vec![v1::Pool { name, kind, path, ..v1::Pool::default() }];
            clashes(&v1::Brought { pools, ..v1::Brought::default() }, &storage, &networks)
        };
        assert_eq!(pool("a", "local-dir", "/srv/a"), [""; 0]);
        assert_eq!(pool("b", "shared-dir", "/srv/b"), [""; 0]);
        for (name, kind, path) in [
            ("a", "local-dir", "/srv/b"),
            ("a", "shared-dir", "/srv/a"),
            ("b", "local-dir", "/srv/a"),
        ] {
            let clashes = pool(name, kind, path);
            assert!(clashes.len() == 1 && clashes[0].contains("pool `a` (local-dir /srv/a)"));
        }
        let network = |name: &str, bridge: &str, uplink: &str| {
            let (name, bridge, uplink) = (name.to_owned(), bridge.to_owned(), uplink.to_owned());
            let networks_ = vec![v1::Network { name, bridge, uplink, ..v1::Network::default() }];
            let brings = v1::Brought { networks: networks_, ..v1::Brought::default() };
            clashes(&brings, &storage, &networks).len()
        };
        for (name, bridge, uplink, count) in [
            ("lan", "br0", "e0", 0),
            ("wan", "br1", "", 0),
            ("wan", "br0", "e0", 0),
            ("lan", "br0", "", 1),
            ("lan", "br1", "e0", 1),
            ("wan", "br1", "e0", 1),
        ] {
            assert_eq!(network(name, bridge, uplink), count, "{name} {bridge} {uplink}");
        }
    }
}
