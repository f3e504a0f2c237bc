//! `vm migrate` for a stopped VM or a template. It runs on the target, which pulls the data:
//!
//! ```text
//!   copy local disks ─► copy their snapshots ─► commit the owner and the snapshots' node ─► the source deletes its files
//! ```
//!
//! Without local files the source takes no part, and may be down. A start raises the generation,
//! so it makes the commit fail.

pub mod cleanup;
mod plan;
pub mod transfer;

use std::time::Instant;

use cluster::{Consistency, Txn};
use proto::record::{Phase, Placement, SnapshotRecord};
use proto::v1::{MigrateVmRequest, MigrationCheck};
use proto::{Level, Name, NodeId, Reason, keys};

use self::plan::Plan;
use super::{asked_by, choose_target, replicated, wanted};
use crate::access::Caller;
use crate::failure::Failure;
use crate::failure::vm::restore_in_progress;
use crate::ha::HA_USER;
use crate::operation::{Begin, Kind, Operation};
use crate::store::events::stamped;
use crate::store::{giving_to, json};
use crate::task::{TaskContext, TaskError, TaskResult};
use crate::vms::{Vms, snapshot_moves};
use crate::volumes::copies;

const TASK: &str = "vm.migrate";

fn is_stopped(placement: &Placement) -> bool {
    matches!(placement.phase, Phase::Stopped | Phase::Error)
}

/// The node that a stopped VM goes to, which is then named in the request. `None`: the request is
/// for a live migration.
pub async fn target(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    request: &mut MigrateVmRequest,
) -> Result<Option<NodeId>, Failure> {
    if caller.user == HA_USER {
        return Ok(None);
    }
    let placement = vms.store.placement(vm).await?.map(|it| it.value);
    let Some(placement) = placement.filter(is_stopped) else { return Ok(None) };
    if vms.store.cluster().level() < Level::TWO {
        let cause = format!("VM `{vm}` is stopped, and moving a stopped VM needs feature level 2");
        return Err(Failure::new(Reason::FeatureLevelTooLow, cause)
            .with_remedy("start it first, or run `clusterctl cluster upgrade finish`"));
    }
    if let Some(snapshot) = placement.restoring() {
        return Err(restore_in_progress(vm, snapshot));
    }
    if !request.disk_format.is_empty() {
        let cause = format!("VM `{vm}` is stopped, and only a live migration converts disks");
        return Err(Failure::new(Reason::WrongState, cause)
            .with_remedy("omit --disk-format, or start the VM first"));
    }
    let (snapshot, observations, mut view) = super::observe(vms, caller, vm).await?;
    if !request.target.is_empty() {
        // It takes no memory until it starts.
        view.placement.memory_bytes = 0;
    }
    let target =
        choose_target(vms, caller, (vm, view), request, (&snapshot, &observations)).await?;
    request.target = vms.peers.name_of(target);
    Ok(Some(target))
}

/// What [`start`] would copy to this node.
pub async fn check(
    vms: &Vms,
    vm: &Name,
    request: &MigrateVmRequest,
) -> Result<MigrationCheck, Failure> {
    vms.operations.check_free(vm).await?;
    let plan = Plan::make(vms, vm).await?;
    let copies = replicated::estimate(vms, vm, vms.node_id).await?;
    let (_, bandwidth_limit_mib_s, _) = wanted(&vms.store, request).await;
    Ok(MigrationCheck {
        source: vms.peers.name_of(plan.placement.owner),
        target: vms.peers.own_name(),
        memory_bytes: plan.placement.memory_bytes,
        used_bytes: 0,
        bandwidth_limit_mib_s,
        disk_bytes: plan.disks.iter().map(|disk| disk.found.used_bytes).sum(),
        checks: [plan.lines(), copies.lines].concat(),
        copy_bytes: copies.bytes,
        copy_limit_bytes_s: copies.limit_bytes_s.unwrap_or(0),
        offline: true,
    })
}

/// Moves the VM to this node. Returns the task's ID.
pub async fn start(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    request: MigrateVmRequest,
) -> Result<String, Failure> {
    vms.operations.check_free(vm).await?;
    let before = Plan::make(vms, vm).await?.placement;
    let replicated = vms.replication().disks_of(vm).await?;
    let user = caller.user.clone();
    let migration = Migration { vms: vms.clone(), vm: vm.clone(), user, request, before };
    if replicated.iter().all(|disk| disk.record.is_current_on(vms.node_id)) {
        return migration.start().await;
    }
    vms.tasks.start(TASK, vm.as_str(), &caller.user, move |task| migration.after_copies(task))
}

struct Migration {
    vms: Vms,
    vm: Name,
    user: String,
    request: MigrateVmRequest,
    /// The placement when the migration was requested.
    before: Placement,
}

impl Migration {
    /// Replicated copies move by their own records, and may lock the VM themselves. So the
    /// operation begins afterwards, as a second task.
    async fn after_copies(self, task: TaskContext) -> TaskResult {
        let vms = self.vms.clone();
        copies::bring_to(&vms.replication(), &task, &self.vm, vms.node_id).await?;
        let id = self.start().await?;
        task.log(format!("task {id} moves the VM"));
        tokio::select! {
            _ = vms.tasks.wait(&id) => {}
            () = task.cancel().cancelled() => drop(vms.tasks.cancel(&id)),
        }
        let ended = vms.tasks.wait(&id).await.unwrap_or_default();
        match ended.state.as_str() {
            "done" => Ok(serde_json::from_str(&ended.result).ok()),
            "cancelled" => Err(TaskError::Cancelled),
            _ => {
                let reason = Reason::from_name(&ended.reason).unwrap_or(Reason::Unknown);
                Err(Failure::new(reason, ended.error).into())
            }
        }
    }

    async fn start(self) -> Result<String, Failure> {
        let begin = Begin::new(Kind::OfflineMigration, &self.vm, &self.user).of(self.before.vm_id);
        let operations = self.vms.operations.clone();
        operations.start(begin, move |op| self.run(op)).await
    }

    async fn run(self, op: Operation) -> TaskResult {
        let (vms, vm, began) = (&self.vms, &self.vm, Instant::now());
        let plan = Plan::make(vms, vm).await?;
        self.check_unchanged(&plan.placement)?;
        let (from, to) = (vms.peers.name_of(self.before.owner), vms.peers.own_name());
        op.task().log(format!("moving the stopped VM {vm} from {from} to {to}"));
        let bytes = self.copy(&op, &plan).await?;
        let by = asked_by(&self.user, &self.request.reason);
        self.commit(&op, &plan, &format!("moved from {from} to {to} by {by}")).await?;
        op.task().log(format!("{vm} is on {to}"));
        let total_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        Ok(Some(serde_json::json!({
            "total_ms": total_ms, "downtime_ms": 0, "bytes": bytes, "rounds": 0, "offline": true,
        })))
    }

    /// Returns the bytes of disks that were received.
    async fn copy(&self, op: &Operation, plan: &Plan) -> Result<u64, Failure> {
        let (vms, arriving) = (&self.vms, plan.arriving(self.vms.node_id));
        if arriving.is_empty() {
            return Ok(0);
        }
        op.making("copy", arriving).await?;
        let (_, limit, _) = wanted(&vms.store, &self.request).await;
        let mut bytes = 0;
        for disk in plan.existing_disks() {
            let step = format!("copying {}", disk.request.image);
            let report = |done: u64, total: u64| self.report(op, &step, done, total);
            let from = (self.before.owner, &self.vm);
            bytes += transfer::receive(vms, op, from, disk, limit, &report).await?;
            op.point("disk");
        }
        for (name, record) in &plan.snapshots {
            let step = format!("copying snapshot {name}");
            let report = |done: u64, total: u64| self.report(op, &step, done, total);
            snapshot_moves::copy_files(vms, (&self.vm, name), record, limit, &report).await?;
            op.point("snapshot");
        }
        op.afterwards("switch", plan.departing()).await?;
        Ok(bytes)
    }

    /// Fails once the copy is no longer wanted.
    fn report(&self, op: &Operation, step: &str, done: u64, total: u64) -> Result<(), Failure> {
        op.task().progress(step, done, total);
        if op.task().cancel().is_cancelled() {
            return Err(Failure::new(Reason::Cancelled, "the migration was cancelled"));
        }
        match self.vms.board.get(&self.vm) {
            Some(now) if now.value.generation > self.before.generation => {
                self.check_unchanged(&now.value)
            }
            _ => Ok(()),
        }
    }

    fn check_unchanged(&self, now: &Placement) -> Result<(), Failure> {
        let key = |it: &Placement| (it.vm_id, it.owner, it.generation);
        if key(now) == key(&self.before) && is_stopped(now) && now.restoring().is_none() {
            return Ok(());
        }
        Err(started_meanwhile(&self.vm))
    }

    async fn commit(&self, op: &Operation, plan: &Plan, event: &str) -> Result<(), Failure> {
        let (vms, vm, here) = (&self.vms, &self.vm, self.vms.node_id);
        let refused = || {
            let node = vms.peers.own_name();
            let cause = format!("{node} no longer takes VMs, or VM `{vm}` keeps being changed");
            Failure::new(Reason::Conflict, cause).with_remedy("try again")
        };
        cluster::retry_cas!(refused(), {
            let stored = vms.store.placement(vm).await?.ok_or_else(|| Failure::vm_not_found(vm))?;
            let mut placement = stored.value;
            self.check_unchanged(&placement)?;
            let document = plan.confirm(vms, vm).await?;
            (placement.owner, placement.home) = (here, None);
            placement.generation = placement.generation.next();
            placement.note(stamped(event));
            let mut txn = giving_to(Txn::new(), here)
                .by(&self.user)
                .if_revision(keys::vm_document(vm), document)
                .if_revision(keys::placement(vm), stored.revision)
                .put(keys::placement(vm), json(&placement));
            for (name, copied) in &plan.snapshots {
                let key = keys::snapshot(vm, name);
                let now = vms.store.record::<SnapshotRecord>(&key, Consistency::Stale).await?;
                let now =
                    now.filter(|it| it.value.tag == copied.tag && it.value.node == copied.node);
                let now = now.ok_or_else(|| snapshot_moves::changed(vm, name))?;
                let moved = SnapshotRecord { node: here, ..now.value };
                txn = txn.if_revision(key.clone(), now.revision).put(key, json(&moved));
            }
            let txn = copies::while_current_on(&vms.replication(), txn, vm, here).await?;
            if op.commit(txn).await? {
                return Ok(());
            }
        })
    }
}

fn started_meanwhile(vm: &Name) -> Failure {
    Failure::new(Reason::Conflict, format!("VM `{vm}` was started or moved during its migration"))
        .with_remedy("try again")
}
