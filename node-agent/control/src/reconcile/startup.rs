//! Applies `[startup]` to this node's VMs without HA, once after each boot of the machine.
//!
//! The reconciler starts them as usual. This module changes which ones are to run, and holds each
//! back until its turn. An agent that restarts meanwhile starts the rest at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cluster::{Consistency, Txn};
use ha_manager::owner::Step;
use ha_manager::transition;
use proto::record::{Phase, Placement, Requested};
use proto::{Name, Revision, StartupSpec, keys};

use crate::host::clock::boot_id;
use crate::node::Node;
use crate::store::events::stamped;
use crate::store::{RecordError, json, lenient};

/// A file in the run directory, with the ID of the boot that `[startup]` was last applied in.
const MARK: &str = "startup-applied";
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// A VM that takes longer to start no longer holds up the next ones.
const START_LIMIT: Duration = Duration::from_secs(60);

/// The VMs that must not start yet. `None` until that is known: none may.
#[derive(Debug, Default)]
pub(super) struct Gate(Mutex<Option<BTreeSet<Name>>>);

impl Gate {
    fn held(&self) -> MutexGuard<'_, Option<BTreeSet<Name>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn hold(&self, node: &Node, vms: BTreeSet<Name>) {
        *self.held() = Some(vms);
        node.kick.notify_one();
    }

    /// Whether the reconciler must skip this step for a VM without HA.
    pub(super) fn holds(&self, vm: &Name, step: Step) -> bool {
        matches!(step, Step::Start | Step::MarkLost)
            && self.held().as_ref().is_none_or(|held| held.contains(vm))
    }
}

/// A VM as the booted node found it.
#[derive(Debug)]
struct Found {
    name: Name,
    placement: Placement,
    startup: StartupSpec,
}

impl Found {
    fn was_running(&self) -> bool {
        matches!(self.placement.phase, Phase::Started | Phase::Migrating { .. })
    }

    fn is_to_stop(&self) -> bool {
        self.startup.on_boot == Some(false) && self.was_running()
    }

    /// A VM from a backup may still run in the old cluster, so only a user starts it.
    fn is_to_start(&self) -> bool {
        self.startup.on_boot == Some(true)
            && matches!(self.placement.phase, Phase::Stopped | Phase::Error)
            && self.placement.lock.is_none()
            && self.placement.requested != Requested::Ignored
            && self.placement.message.as_deref() != Some(Placement::FROM_BACKUP)
    }

    fn will_run(&self) -> bool {
        let is_wanted = self.was_running() || self.placement.phase == Phase::Starting;
        self.is_to_start() || (is_wanted && !self.is_to_stop())
    }
}

/// VMs that start together.
#[derive(Debug, Default, PartialEq, Eq)]
struct Group {
    vms: Vec<Name>,
    /// The pause before the next group.
    delay: Duration,
}

/// By ascending `order`. The VMs without one come last.
fn groups(found: &[Found]) -> Vec<Group> {
    let mut groups: BTreeMap<u64, Group> = BTreeMap::new();
    for vm in found.iter().filter(|vm| vm.will_run()) {
        let group = groups.entry(vm.startup.order.map_or(u64::MAX, u64::from)).or_default();
        let delay = Duration::from_millis(vm.startup.delay.map_or(0, |delay| delay.as_ms()));
        group.delay = group.delay.max(delay);
        group.vms.push(vm.name.clone());
    }
    groups.into_values().collect()
}

/// Returns when the gate holds no VM any more.
pub(super) async fn run(node: Arc<Node>, gate: &Gate) {
    let mark = node.config.run_dir.join(MARK);
    let mut found = Vec::new();
    if !std::fs::read_to_string(&mark).is_ok_and(|boot| boot == boot_id()) {
        found = retrying(|| find(&node)).await;
    }
    let groups = groups(&found);
    let changing = found.iter().filter(|vm| vm.is_to_stop() || vm.is_to_start());
    let changing: Vec<&Found> = changing.collect();
    let held = found.iter().filter(|vm| vm.is_to_stop() || vm.will_run());
    gate.hold(&node, held.map(|vm| vm.name.clone()).collect());
    // Only the holder of the node's lease may say that a VM does not run.
    while (!changing.is_empty() || groups.len() > 1) && !node.lease.may_start() {
        tokio::time::sleep(RETRY_AFTER).await;
    }
    let mut written = Revision(0);
    for vm in changing {
        written = written.max(retrying(|| apply(&node, vm)).await);
    }
    if let Err(error) = std::fs::write(&mark, boot_id()) {
        tracing::warn!("cannot write {}: {error}", mark.display());
    }
    let mut waiting = groups.as_slice();
    while let [group, later @ ..] = waiting
        && !later.is_empty()
    {
        gate.hold(&node, later.iter().flat_map(|group| &group.vms).cloned().collect());
        await_started(&node, group, written).await;
        tokio::time::sleep(group.delay).await;
        waiting = later;
    }
    gate.hold(&node, BTreeSet::new());
}

async fn retrying<T, F>(mut attempt: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, RecordError>>,
{
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => tracing::debug!("cannot apply the VMs' startup settings: {error}"),
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// This node's VMs without HA that have no process.
async fn find(node: &Node) -> Result<Vec<Found>, RecordError> {
    let (placements, _) = node.store.readable_placements(Consistency::Linearizable).await?;
    let nodes = node.store.nodes(Consistency::Stale).await?;
    let is_drained = nodes.get(&node.id).is_some_and(|record| record.value.maintenance);
    let mut found = Vec::new();
    for (name, placement) in placements {
        let placement = placement.value;
        let is_mine = placement.owner == node.id && placement.handed_to().is_none();
        if !is_mine || placement.ha || node.supervisor.is_busy(&name) {
            continue;
        }
        let document = node.store.document(&name, Consistency::Stale).await?;
        let spec = document.and_then(|document| lenient::vm_spec(&document.value).ok());
        let startup = spec.filter(|spec| !spec.template).map(|spec| spec.startup.clone());
        let vm = Found { name, placement, startup: startup.unwrap_or_default() };
        if !(is_drained && vm.is_to_start()) {
            found.push(vm);
        }
    }
    Ok(found)
}

/// Starts or stops a VM as `on_boot` says, unless somebody has done something with it since.
/// Returns the revision of the write, or 0.
async fn apply(node: &Node, vm: &Found) -> Result<Revision, RecordError> {
    loop {
        let present = match node.store.placement(&vm.name).await {
            Err(RecordError::Malformed { .. }) => None,
            read => read?,
        };
        let Some(mut present) = present else { return Ok(Revision(0)) };
        let (placement, was) = (&mut present.value, &vm.placement);
        if (placement.vm_id, placement.owner, placement.phase) != (was.vm_id, was.owner, was.phase)
            || placement.ha
            || placement.lock != was.lock
            || placement.handed_to().is_some()
        {
            return Ok(Revision(0));
        }
        let event = if vm.is_to_stop() {
            transition::begin_stop(placement);
            transition::finish_stop(placement);
            "left stopped after its node booted: startup.on_boot is false"
        } else {
            transition::start(placement, node.id);
            "starting after its node booted: startup.on_boot is true"
        };
        placement.note(stamped(event));
        let key = keys::placement(&vm.name);
        let txn = Txn::new().if_revision(key.clone(), present.revision).put(key, json(&*placement));
        let outcome = node.cluster().txn(txn).await?;
        if outcome.committed() {
            return Ok(outcome.revision());
        }
    }
}

/// Waits until each VM of the group runs, has failed, or was stopped or moved.
async fn await_started(node: &Node, group: &Group, since: Revision) {
    let is_current = || node.board.view().revision >= since;
    let is_pending = |vm: &Name| {
        node.board.get(vm).is_some_and(|placement| {
            let placement = placement.value;
            placement.owner == node.id
                && match placement.phase {
                    Phase::Starting => true,
                    Phase::Started | Phase::Migrating { .. } => node.supervisor.get(vm).is_none(),
                    _ => false,
                }
        })
    };
    let started = async {
        // The board may not show the starts yet that this module has just committed.
        while !is_current() || group.vms.iter().any(is_pending) {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    };
    if tokio::time::timeout(START_LIMIT, started).await.is_err() {
        tracing::warn!("a VM has not started in time; starting the VMs after it anyway");
    }
}

#[cfg(test)]
mod tests {
    use proto::{NodeId, VmId};

    use super::*;

    fn found(name: &str, phase: Phase, startup: &str) -> Found {
        let placement = Placement { phase, ..Placement::new(VmId(uuid::Uuid::nil()), NodeId(1)) };
        Found { name: name.parse().unwrap(), placement, startup: toml::from_str(startup).unwrap() }
    }

    #[test]
    fn vms_start_by_order_and_those_without_one_come_last() {
        let mut restored = found("restored", Phase::Stopped, "on_boot = true");
        restored.placement.message = Some(Placement::FROM_BACKUP.to_owned());
        let all = [
            found("plain", Phase::Started, ""),
            found("web", Phase::Started, "order = 10"),
            found("db", Phase::Stopped, "on_boot = true\norder = 2\ndelay = '30s'"),
            found("dns", Phase::Started, "order = 2\ndelay = '5s'"),
            found("off", Phase::Stopped, "order = 1\ndelay = '1min'"),
            found("manual", Phase::Started, "on_boot = false\norder = 1"),
            restored,
        ];
        let group = |names: &[&str], delay_s| Group {
            vms: names.iter().map(|name| name.parse().unwrap()).collect(),
            delay: Duration::from_secs(delay_s),
        };
        let expected = [group(&["db", "dns"], 30), group(&["web"], 0), group(&["plain"], 0)];
        assert_eq!(groups(&all), expected);
    }
}
