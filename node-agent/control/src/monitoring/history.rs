//! The usage history. Each node keeps its own and that of the VMs that ran on it, so the history of
//! a VM that has migrated is put together from several nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proto::v1::monitoring_client::MonitoringClient;
use proto::v1::{ResourceUsage, UsageHistoryRequest, UsageHistoryResponse, UsagePoint};
use proto::{Name, Reason, Revision, VmId};

use super::ring::{Range, Ring};
use super::{Monitor, ask_others};
use crate::access::Caller;
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::node::Node;

const SAMPLE_EVERY: Duration = Duration::from_secs(5);
/// Samples between two searches for histories that nobody can ask for any more.
const PRUNE_EVERY: u64 = 12;
/// How long another node has to send its part.
const ANSWER_LIMIT: Duration = Duration::from_millis(750);

/// A VM by its ID, so that a rename keeps its history and a new VM of the same name has none.
/// `None` is this node.
type Subject = Option<VmId>;

#[derive(Debug, Default)]
struct Series {
    hour: Ring,
    day: Ring,
}

#[derive(Debug, Default)]
pub(super) struct History(Mutex<BTreeMap<Subject, Series>>);

impl History {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Subject, Series>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, subject: Subject, now_unix_s: u64, usage: &ResourceUsage) {
        let mut all = self.lock();
        let series = all.entry(subject).or_default();
        series.hour.add(Range::HOUR, now_unix_s, usage);
        series.day.add(Range::DAY, now_unix_s, usage);
    }

    fn points(&self, subject: Subject, range: Range) -> Vec<UsagePoint> {
        let all = self.lock();
        let ring = all.get(&subject).map(|it| if range == Range::DAY { &it.day } else { &it.hour });
        ring.map(|ring| ring.points(range, unix_ms() / 1000)).unwrap_or_default()
    }
}

/// Records the samples of this node and its VMs. Never returns.
pub async fn record(node: Arc<Node>, monitor: Arc<Monitor>) {
    let mut searched = Revision(0);
    for round in 1..u64::MAX {
        tokio::time::sleep(SAMPLE_EVERY).await;
        let now_unix_s = unix_ms() / 1000;
        sample(&node, &monitor.history, now_unix_s);
        if round.is_multiple_of(PRUNE_EVERY) {
            prune(&node, &monitor.history, now_unix_s, &mut searched);
        }
    }
}

fn sample(node: &Node, history: &History, now_unix_s: u64) {
    if let Some(usage) = node.health.usage() {
        history.add(None, now_unix_s, &usage);
    }
    for vm in node.supervisor.running() {
        if let Some(usage) = node.supervisor.usage(&vm.name)
            && let Some(placement) = node.board.get(&vm.name)
            && placement.value.owner == node.id
        {
            history.add(Some(placement.value.vm_id), now_unix_s, &usage);
        }
    }
}

/// Forgets the VMs that were deleted, or have not run here for a day. The placements are searched only
/// if they have changed since the revision `searched`.
fn prune(node: &Node, history: &History, now_unix_s: u64, searched: &mut Revision) {
    let mut all = history.lock();
    all.retain(|_, series| !series.day.points(Range::DAY, now_unix_s).is_empty());
    let board = node.board.view();
    if all.keys().all(Option::is_none) || board.revision == *searched {
        return;
    }
    *searched = board.revision;
    let existing: BTreeSet<VmId> =
        board.placements.values().map(|placement| placement.value.vm_id).collect();
    all.retain(|subject, _| subject.is_none_or(|vm| existing.contains(&vm)));
}

fn range(word: &str) -> Result<Range, Failure> {
    match word {
        "" | "hour" => Ok(Range::HOUR),
        "day" => Ok(Range::DAY),
        _ => Err(Failure::new(Reason::InvalidArgument, "there is no such range")
            .with_remedy("use `hour` or `day`")),
    }
}

/// The history of a VM on all nodes that answer.
pub async fn of_vm(
    node: &Node,
    monitor: &Monitor,
    caller: &Caller,
    vm: &Name,
    word: &str,
) -> Result<UsageHistoryResponse, Failure> {
    let range = range(word)?;
    let placement = match node.board.get(vm) {
        Some(placement) => placement,
        None => node.store.placement(vm).await?.ok_or_else(|| Failure::vm_not_found(vm))?,
    };
    let mut points = monitor.history.points(Some(placement.value.vm_id), range);
    if !caller.is_forwarded() {
        let message =
            UsageHistoryRequest { vm: vm.to_string(), node: String::new(), range: word.to_owned() };
        let parts = ask_others(node, ANSWER_LIMIT, |channel| {
            let request = caller.request(message.clone());
            async move { MonitoringClient::new(channel).usage_history(request?).await }
        });
        for (_, part) in parts.await {
            points.extend(part.points);
        }
        // Both nodes have a point for the step of a migration.
        points.sort_by_key(|point| point.at_unix_s);
        points.dedup_by_key(|point| point.at_unix_s);
    }
    Ok(UsageHistoryResponse { step_s: range.step_s, points })
}

/// The history of a node. It is empty if the node does not answer.
pub async fn of_node(
    node: &Node,
    monitor: &Monitor,
    caller: &Caller,
    wanted: &str,
    word: &str,
) -> Result<UsageHistoryResponse, Failure> {
    let range = range(word)?;
    let id = node.find(wanted).ok_or_else(|| Failure::node_not_found(wanted))?;
    let points = if id == node.id {
        monitor.history.points(None, range)
    } else {
        let message =
            UsageHistoryRequest { vm: String::new(), node: wanted.into(), range: word.into() };
        let mut client = MonitoringClient::new(node.peers().channel(id)?);
        let answer = client.usage_history(caller.request(message)?);
        match tokio::time::timeout(ANSWER_LIMIT, answer).await {
            Ok(Ok(answer)) => answer.into_inner().points,
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    };
    Ok(UsageHistoryResponse { step_s: range.step_s, points })
}
