//! Chooses the nodes and the pool, or refuses before anything is created.

use proto::documents::PoolKind;
use proto::v1;
use proto::v1::nodes_client::NodesClient;
use proto::v1::storage_client::StorageClient;
use proto::v1::volumes_client::VolumesClient;

use super::report::Skipped;
use super::resources::{MACHINES, SPACE_BYTES};
use super::{Args, refusal};
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) machines: Vec<&'static str>,
    /// Where the guests boot.
    pub(super) node: String,
    pub(super) targets: Vec<String>,
    pub(super) skipped: Vec<Skipped>,
    pub(super) pool: String,
    pub(super) is_shared: bool,
}

/// What the choice depends on, besides the pool.
struct Cluster<'a> {
    nodes: &'a [v1::Node],
    members: &'a [v1::Member],
    connected: &'a str,
}

pub(super) async fn make(
    session: &Session,
    args: &Args,
    members: &[v1::Member],
    connected: &str,
) -> Result<Plan, Failure> {
    let mut client = NodesClient::new(session.channel.clone());
    let nodes = session.call("list nodes", client.list(v1::ListNodesRequest {})).await?.nodes;
    let mut named = args.node.iter().chain(&args.to);
    if let Some(name) = named.find(|name| !nodes.iter().any(|node| node.name == **name)) {
        return Err(refusal(Exit::NotFound, format!("there is no node `{name}`"))
            .reason(proto::Reason::NodeNotFound)
            .remedy("see `clusterctl node list`"));
    }
    let cluster = Cluster { nodes: &nodes, members, connected };
    let mut volumes = VolumesClient::new(session.channel.clone());
    let mut first_refusal = None;
    for name in candidate_pools(session, args).await? {
        let what = format!("show pool {name}");
        let pool = session.call(&what, volumes.show_pool(v1::ShowPoolRequest { name })).await?;
        match cluster.plan(args, &pool) {
            Ok(plan) => return Ok(plan),
            Err(failure) => first_refusal = first_refusal.or(Some(failure)),
        }
    }
    Err(first_refusal.unwrap_or_else(|| {
        refusal(Exit::Refused, "the cluster has no storage pool")
            .remedy("create one with `clusterctl storage create`; migrations need a shared pool")
    }))
}

/// A local pool does not stand in for a broken shared one: the test would pass without a migration.
async fn candidate_pools(session: &Session, args: &Args) -> Result<Vec<String>, Failure> {
    if let Some(pool) = &args.pool {
        return Ok(vec![pool.clone()]);
    }
    let mut storage = StorageClient::new(session.channel.clone());
    let listed = session.call("list pools", storage.list_pools(v1::ListPoolsRequest {})).await?;
    let has_shared = listed.pools.iter().any(|pool| is_shared(&pool.kind));
    let pools = listed.pools.into_iter().filter(|pool| is_shared(&pool.kind) == has_shared);
    Ok(pools.map(|pool| pool.name).collect())
}

fn is_shared(kind: &str) -> bool {
    PoolKind::EVERY.iter().any(|known| known.word() == kind && known.is_shared())
}

impl Cluster<'_> {
    fn plan(&self, args: &Args, pool: &v1::PoolStatus) -> Result<Plan, Failure> {
        let mut usable: Vec<String> = Vec::new();
        let mut skipped = Vec::new();
        for node in self.nodes {
            match self.obstacle(node, pool) {
                Some(reason) => skipped.push(Skipped { node: node.name.clone(), reason }),
                None => usable.push(node.name.clone()),
            }
        }
        let is_named = |name: &String| args.node.as_ref() == Some(name) || args.to.contains(name);
        let free = || usable.iter().filter(|name| !args.to.contains(name));
        let preferred = free().find(|name| name.as_str() == self.connected);
        let node = args.node.as_ref().or(preferred).or(free().next()).cloned();
        let Some(node) = node.filter(|_| !skipped.iter().any(|it| is_named(&it.node))) else {
            let mut lines: Vec<String> =
                skipped.iter().map(|it| format!("{}: {}", it.node, it.reason)).collect();
            if lines.is_empty() {
                lines.push("--to leaves no node to boot the guests on".to_owned());
            }
            return Err(refusal(Exit::Refused, lines.join("\n"))
                .reason(proto::Reason::NoPlacement)
                .remedy(
                    "see `clusterctl node check NODE`, or choose other nodes or another pool",
                ));
        };
        if args.to.contains(&node) {
            return Err(refusal(
                Exit::Usage,
                format!("the guests boot on {node}, so they cannot migrate to it"),
            )
            .remedy("name another node with --to"));
        }
        let is_wanted = |name: &String| args.to.is_empty() || args.to.contains(name);
        usable.retain(|name| *name != node && is_wanted(name));
        skipped.retain(|it| is_wanted(&it.node));
        let mut machines = MACHINES.to_vec();
        machines.retain(|machine| args.machine.as_deref().is_none_or(|only| only == *machine));
        let (is_shared, pool) = (is_shared(&pool.kind), pool.name.clone());
        Ok(Plan { machines, node, targets: usable, skipped, pool, is_shared })
    }

    /// Why the guests cannot run on the node.
    fn obstacle(&self, node: &v1::Node, pool: &v1::PoolStatus) -> Option<String> {
        let name = &pool.name;
        if self.members.iter().any(|member| member.node_id == node.node_id && member.witness) {
            return Some("it is a witness".to_owned());
        }
        if node.draining || node.state == "maintenance" {
            return Some("it is in maintenance".to_owned());
        }
        if node.state != "online" {
            return Some(format!("it is not online (state: {})", node.state));
        }
        if node.kvm == "none" {
            return Some("it has no usable KVM".to_owned());
        }
        // Only the connected node can be given the kernel.
        if !is_shared(&pool.kind) && node.name != self.connected {
            return Some(format!("pool {name} is not shared, and this is not the connected node"));
        }
        let Some(space) = pool.nodes.iter().find(|space| space.node == node.name) else {
            return Some(format!("it does not have pool {name}"));
        };
        if !space.unavailable.is_empty() {
            return Some(format!("it cannot use pool {name}: {}", space.unavailable));
        }
        let free = output::size(space.free_bytes.filter(|free| *free < SPACE_BYTES)?);
        Some(format!(
            "pool {name} has {free} free, and the test needs {}",
            output::size(SPACE_BYTES)
        ))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    /// Each node's name says what is wrong with it.
    fn plan(arguments: &str, kind: &str, connected: &str) -> Result<Plan, Failure> {
        let names = ["witness", "drained", "offline", "no-kvm", "full", "unmounted", "a", "b", "c"];
        let (mut nodes, mut spaces) = (Vec::new(), Vec::new());
        for (node_id, name) in (1..).zip(names) {
            let either = |of: &str, bad: &str, good: &str| {
                if name == of { bad.to_owned() } else { good.to_owned() }
            };
            nodes.push(v1::Node {
                node_id,
                name: name.to_owned(),
                state: either("offline", "unknown", "online"),
                kvm: either("no-kvm", "none", "svm"),
                draining: name == "drained",
                ..v1::Node::default()
            });
            spaces.push(v1::PoolNode {
                node: name.to_owned(),
                free_bytes: Some(SPACE_BYTES - u64::from(name == "full")),
                unavailable: either("unmounted", "not mounted", ""),
                ..v1::PoolNode::default()
            });
        }
        let members = [v1::Member { node_id: 1, witness: true, ..v1::Member::default() }];
        let (name, kind) = ("data".to_owned(), kind.to_owned());
        let pool = v1::PoolStatus { name, kind, nodes: spaces, ..v1::PoolStatus::default() };
        let line = Line::parse_from(["selftest"].into_iter().chain(arguments.split_whitespace()));
        Cluster { nodes: &nodes, members: &members, connected }.plan(&line.args, &pool)
    }

    #[test]
    fn nodes_that_cannot_run_the_guests_are_skipped_with_their_reasons() {
        let made = plan("", "nfs", "b").unwrap();
        assert_eq!((made.node.as_str(), made.targets.join(" ").as_str()), ("b", "a c"));
        let reasons = ["witness", "maintenance", "not online", "KVM", "256 MiB", "not mounted"];
        assert_eq!(made.skipped.len(), reasons.len());
        for (skipped, words) in made.skipped.iter().zip(reasons) {
            assert!(skipped.reason.contains(words), "{skipped:?}");
        }
        assert_eq!(plan("", "nfs", "witness").unwrap().node, "a");
    }

    #[test]
    fn named_nodes_are_tested_or_refused() {
        let made = plan("--to a --machine q35", "nfs", "a").unwrap();
        assert_eq!((made.node.as_str(), made.targets.join(" ").as_str()), ("b", "a"));
        assert!(made.skipped.is_empty() && made.machines == ["q35"]);
        assert_eq!(plan("a --to a", "nfs", "a").unwrap_err().exit, Exit::Usage);
        for arguments in ["no-kvm", "--to a,no-kvm"] {
            let text = plan(arguments, "nfs", "a").unwrap_err().to_string();
            assert!(text.contains("no-kvm: it has no usable KVM"), "{text}");
        }
    }

    #[test]
    fn a_local_pool_limits_the_test_to_the_connected_node() {
        let made = plan("", "local-dir", "b").unwrap();
        assert!(made.node == "b" && made.targets.is_empty() && !made.is_shared);
        let text = plan("", "local-dir", "full").unwrap_err().to_string();
        assert!(text.contains("not shared") && text.contains("the test needs 256 MiB"), "{text}");
    }
}
