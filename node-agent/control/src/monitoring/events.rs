//! Notices that tell a client what to read again.
//!
//! ```text
//! this node's copy of the store ─────────────────┐
//! this node's tasks and view of the members ─────┼─► batches ─► client
//! the same of each other node ─► one relay ──────┘
//! ```
//! The relay runs only while a client listens, and all clients of a node share it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use cluster::{WatchError, WatchEvent};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use ha_manager::Verdict;
use proto::v1::monitoring_client::MonitoringClient;
use proto::v1::{EventsRequest, Notice};
use proto::{NodeId, Reason, Revision, keys};
use tokio::sync::{Notify, broadcast};
use tokio_stream::wrappers::BroadcastStream;
use tonic::Status;

use super::Monitor;
use crate::access::Caller;
use crate::failure::Failure;
use crate::node::Node;

/// How long notices are collected before they are sent.
const BATCH_TIME: Duration = Duration::from_millis(100);
const BATCH_MAX: usize = 1024;
/// With more names of one kind in a batch, one notice without a name replaces them.
const NAMES_MAX: usize = 100;
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Passes the notices of the other nodes to this node's clients.
#[derive(Debug)]
pub(super) struct Relay {
    notices: broadcast::Sender<Notice>,
    wanted: Notify,
}

impl Default for Relay {
    fn default() -> Self {
        Self { notices: broadcast::Sender::new(256), wanted: Notify::new() }
    }
}

fn notice(kind: &str, name: &str) -> Notice {
    Notice { kind: kind.to_owned(), name: name.to_owned(), subject: String::new() }
}

/// What depends on which nodes answer.
fn members_changed() -> Vec<Notice> {
    ["cluster", "node", "ha"].map(|kind| notice(kind, "")).into()
}

/// What a change of a key makes outdated.
fn notices_of(key: &str) -> Vec<Notice> {
    let named = |folder: &str| key.strip_prefix(folder).and_then(|it| it.strip_suffix(".toml"));
    let under = |prefixes: &[&str]| prefixes.iter().any(|prefix| key.starts_with(prefix));
    let vm = key.strip_prefix(keys::PLACEMENTS).or(named(keys::VMS));
    let vm = vm.or(key.strip_prefix(keys::SNAPSHOTS).and_then(|rest| rest.split('/').next()));
    let mut notices = if let Some(vm) = vm {
        vec![notice("vm", vm)]
    } else if let Some(node) = named(keys::NODE_DOCUMENTS) {
        vec![notice("node", node)]
    } else if under(&[keys::NODES, keys::FENCED, keys::REMOVALS]) {
        members_changed()
    } else if key == keys::STORAGE_DOCUMENT || under(&[keys::VOLUMES, keys::POOL_FILES]) {
        vec![notice("pool", "")]
    } else if key == keys::NETWORKS_DOCUMENT {
        vec![notice("network", "")]
    } else if key == keys::RULES_DOCUMENT || under(&["status/ha/"]) {
        vec![notice("ha", "")]
    } else if under(&[keys::CLUSTER_DOCUMENT, keys::LEVEL, keys::CERTIFICATES, keys::VERIFICATION])
    {
        vec![notice("cluster", "")]
    } else {
        Vec::new()
    };
    if key.starts_with(keys::PLACEMENTS) {
        notices.push(notice("ha", ""));
    }
    if !key.starts_with(keys::STATUS) {
        notices.push(notice("document", key));
    }
    notices
}

/// The leader, and the leader's verdict on each member if this node leads.
pub type View = (Option<NodeId>, Vec<(NodeId, Discriminant<Verdict>)>);

pub fn view(node: &Node) -> View {
    let members = node.cluster().members().into_iter().map(|member| member.node_id);
    let verdicts = node.leader.verdicts(members).verdicts;
    (node.cluster().leader(), verdicts.iter().map(|(id, it)| (*id, discriminant(it))).collect())
}

/// What only this node knows of: its tasks, and its view of the members.
pub fn own(node: &Arc<Node>) -> BoxStream<'static, Notice> {
    let tasks = BroadcastStream::new(node.tasks.changes()).map(|change| match change {
        Ok(task) => Notice { subject: task.subject.clone(), ..notice("task", &task.task_id) },
        Err(_) => notice("task", ""),
    });
    // Weak, so that an open stream does not keep the node's database open.
    let views = stream::unfold((Arc::downgrade(node), view(node)), |(node, before)| async move {
        tokio::time::sleep(POLL_EVERY).await;
        let now = view(&*node.upgrade()?);
        let notices = if now == before { Vec::new() } else { members_changed() };
        Some((stream::iter(notices), (node, now)))
    });
    stream::select(tasks, views.flatten()).boxed()
}

/// The notices of the whole cluster in batches. The stream ends after an error.
pub fn subscribe(
    node: &Arc<Node>,
    monitor: &Monitor,
) -> Result<BoxStream<'static, Result<Vec<Notice>, Failure>>, Failure> {
    let watch = node.cluster().watch_for_client("", Revision(0)).map_err(not_watching)?;
    let stored = watch.flat_map(|batch| {
        let notices: Vec<Result<Notice, Failure>> = match batch {
            Ok(batch) => batch.events.iter().map(key_of).flat_map(notices_of).map(Ok).collect(),
            Err(error) => vec![Err(not_watching(error))],
        };
        stream::iter(notices)
    });
    let relay = &monitor.relay;
    let relayed = BroadcastStream::new(relay.notices.subscribe());
    let relayed = relayed.map(|relayed| relayed.unwrap_or_else(|_| notice("all", "")));
    relay.wanted.notify_one();
    let notices =
        stream::select(stored.boxed(), stream::select(own(node), relayed.boxed()).map(Ok));
    let batches = tokio_stream::StreamExt::chunks_timeout(notices.boxed(), BATCH_MAX, BATCH_TIME);
    let batches = batches.map(Result::<Vec<Notice>, Failure>::from_iter);
    Ok(stream::iter([Ok(vec![notice("all", "")])]).chain(batches).boxed())
}

fn key_of(event: &WatchEvent) -> &str {
    match event {
        WatchEvent::Put(kv) => &kv.key,
        WatchEvent::Deleted { key } => key,
    }
}

fn not_watching(error: WatchError) -> Failure {
    let reason = match error {
        WatchError::TooMany { .. } => Reason::ResourceExhausted,
        _ => Reason::Unavailable,
    };
    Failure::new(reason, format!("cannot follow the changes: {error}"))
}

/// Whether a notice is for a user who sees only some VMs.
pub fn concerns(notice: &Notice, sees: impl Fn(&str) -> bool) -> bool {
    match notice.kind.as_str() {
        "all" => true,
        "vm" => sees(&notice.name),
        "task" => notice.name.is_empty() || sees(&notice.subject),
        "document" => {
            let file = notice.name.strip_prefix(keys::VMS);
            file.and_then(|file| file.strip_suffix(".toml")).is_some_and(sees)
        }
        _ => false,
    }
}

/// Drops the notices of a batch that others imply.
pub fn coalesce(batch: Vec<Notice>) -> Vec<Notice> {
    let mut kinds: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    for Notice { kind, name, subject } in batch {
        kinds.entry(kind).or_default().insert(name, subject);
    }
    let mut notices = Vec::new();
    for (kind, names) in kinds {
        if names.len() > NAMES_MAX {
            notices.push(notice(&kind, ""));
            continue;
        }
        for (name, subject) in names {
            notices.push(Notice { kind: kind.clone(), name, subject });
        }
    }
    notices
}

/// Relays the other nodes' notices whenever a client listens. Never returns.
pub async fn relay(node: Arc<Node>, monitor: Arc<Monitor>) {
    let relay = &monitor.relay;
    let others = || -> BTreeSet<NodeId> {
        let members = node.cluster().members().into_iter();
        members.map(|member| member.node_id).filter(|id| *id != node.id).collect()
    };
    loop {
        if relay.notices.receiver_count() == 0 {
            relay.wanted.notified().await;
            continue;
        }
        let members = others();
        let mut listeners = tokio::task::JoinSet::new();
        for id in &members {
            listeners.spawn(listen(node.clone(), *id, relay.notices.clone()));
        }
        while relay.notices.receiver_count() > 0 && others() == members {
            tokio::time::sleep(POLL_EVERY).await;
        }
        listeners.shutdown().await;
    }
}

async fn listen(node: Arc<Node>, to: NodeId, relayed: broadcast::Sender<Notice>) {
    loop {
        if let Err(status) = listen_once(&node, to, &relayed).await {
            tracing::debug!(node = %to, "cannot follow a node's notices: {status}");
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

async fn listen_once(
    node: &Node,
    to: NodeId,
    relayed: &broadcast::Sender<Notice>,
) -> Result<(), Status> {
    let request = Caller::local("system").request(EventsRequest {})?;
    let mut client = MonitoringClient::new(node.peers().channel(to)?);
    let mut notices = client.events(request).await?.into_inner();
    // Sending fails only if the last client has just left.
    let send = |notice: Notice| drop(relayed.send(notice));
    let missed = || members_changed().into_iter().chain([notice("task", "")]).for_each(&send);
    missed();
    while let Ok(Some(notice)) = notices.message().await {
        send(notice);
    }
    missed();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(notices: &[Notice]) -> String {
        let words: Vec<_> = notices.iter().map(|it| format!("{}:{}", it.kind, it.name)).collect();
        words.join(" ")
    }

    #[test]
    fn a_key_names_what_it_makes_outdated() {
        for (key, expected) in [
            ("vms/web.toml", "vm:web document:vms/web.toml"),
            ("status/vms/web", "vm:web ha:"),
            ("status/snapshots/web/before", "vm:web"),
            ("status/fenced/2", "cluster: node: ha:"),
            ("storage.toml", "pool: document:storage.toml"),
            ("notes/a.txt", "document:notes/a.txt"),
            ("status/history-age", ""),
        ] {
            assert_eq!(words(&notices_of(key)), expected, "{key}");
        }
    }

    #[test]
    fn repeats_are_dropped_and_many_names_become_none() {
        let mut batch: Vec<_> = (0..=NAMES_MAX).map(|n| notice("vm", &n.to_string())).collect();
        batch.extend([notice("node", "a"), notice("node", "b"), notice("node", "a")]);
        assert_eq!(words(&coalesce(batch)), "node:a node:b vm:");
    }

    #[test]
    fn a_limited_user_hears_only_of_the_own_vms() {
        let keys = ["vms/web.toml", "vms/db.toml", "status/vms/db", "access/users/web.toml"];
        let mut notices: Vec<_> = keys.into_iter().flat_map(notices_of).collect();
        notices.push(Notice { subject: "web".into(), ..notice("task", "1-1") });
        notices.push(Notice { subject: "db".into(), ..notice("task", "1-2") });
        notices.retain(|notice| concerns(notice, |vm| vm == "web"));
        assert_eq!(words(&notices), "vm:web document:vms/web.toml task:1-1");
    }
}
