//! `vm migrate` of a running VM, on its owner: checks first, then phase migrating, then the two VM processes do
//! the copying and this agent commits.
//!
//! A VM with disks in a local pool moves when a person says so, with its disks. It never moves so by itself:
//! that can take hours. Nor does it run without all of its memory (post-copy), unless a person says so.
//!
//! Replicated disks need a current copy on the target. The task moves or synchronizes those copies
//! before the phase changes. It holds no lock meanwhile, so the VM can be stopped or fail over.

mod commit;
mod handover;
mod local_disks;
pub mod offline;
mod replicated;
pub mod target;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Consistency, Txn};
use ha_manager::transition::{self, MovedBy};
use ha_manager::{
    ClusterState, Denied, Mobility, Observations, Rules, VmView, check_target, owner, place,
};
use proto::record::{Phase, Placement};
use proto::v1::{MigrateVmRequest, MigrationCheck, MigrationDone, MigrationProgress, OnTimeout};
use proto::{Name, NodeId, Reason, keys};

use self::local_disks::LocalDisks;
use super::Vms;
use crate::access::Caller;
use crate::documents::hot_plug::slow;
use crate::failure::Failure;
use crate::ha::{HA_USER, Snapshot, leader_observations_via};
use crate::migration::connections::{Connections, WithConnections};
use crate::migration::{
    CommitOutcome, Handover, MigrationError, Moved, Rest, SourceOptions, ask_target, pause,
    run_source_timed,
};
use crate::operation::crash_point;
use crate::peers::Peers;
use crate::storage::Transit;
use crate::store::events::{plain, stamped};
use crate::store::{Store, UpdateError, Versioned, giving_to, json};
use crate::supervisor::{Supervisor, VmState};
use crate::task::{TaskContext, TaskError, TaskResult};
use crate::volumes::copies;

/// More than any pause takes, milliseconds: a day.
const FORCED_DOWNTIME_MS: u64 = 86_400_000;
/// A guest that would have to be slowed down by more percent moves by post-copy, if that is what its timeout asks for.
const THROTTLE_BEFORE_POST_COPY: u8 = 80;
/// What is kept of why somebody asks for a migration.
const REASON_BYTES_MAX: usize = 200;

/// Moves a running VM to another node; gives the task's id. The task calls `wake_cleanup` once the
/// VM has moved, so that the local disks that it left behind are deleted.
///
/// # Errors
/// `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed, not a byte was moved.
pub async fn migrate(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    request: MigrateVmRequest,
    wake_cleanup: impl FnOnce() + Send + 'static,
) -> Result<String, Failure> {
    let target = find_target(vms, caller, vm, &request).await?;
    let disks = LocalDisks::of(&vms.store, &vms.supervisor, vm, &request.disk_format).await?;
    disks.volumes().admit(vms, target).await?;
    replicated::check(vms, vm, target).await?;
    let (vms_, vm_, caller_) = (vms.clone(), vm.clone(), caller.for_new_request());
    vms.tasks.start("vm.migrate", vm.as_str(), &caller.user, move |task| async move {
        if copies::bring_to(&vms_.replication(), &task, &vm_, target).await? {
            // The move of a disk that is not thin still holds the VM for a moment.
            drop(vms_.jobs.begin(&vm_).await);
            // The copies may have taken hours.
            let again = MigrateVmRequest { target: vms_.peers.name_of(target), ..request.clone() };
            find_target(&vms_, &caller_, &vm_, &again).await?;
        }
        run(&vms_, &task, &vm_, target, &caller_.user, &request, wake_cleanup).await
    })
}

/// The state in which the VM is eligible for `nodes`, or for all.
fn with_eligible(
    state: &ClusterState,
    vm: &Name,
    nodes: Option<&BTreeSet<NodeId>>,
) -> ClusterState {
    let mut eligible = BTreeMap::new();
    for mate in state.rules.bundle(vm).iter().filter(|mate| *mate != vm) {
        eligible
            .extend(state.rules.eligible_nodes(mate).map(|nodes| (mate.clone(), nodes.clone())));
    }
    eligible.extend(nodes.map(|nodes| (vm.clone(), nodes.clone())));
    let rules = Rules::clone(&state.rules).with_eligible_nodes(eligible);
    ClusterState { rules: Arc::new(rules), ..state.clone() }
}

/// Whether and where to [`migrate`] would move it, and how much that is. The target looks for all that it
/// needs; nothing is changed.
///
/// # Errors
/// Those of [`migrate`], and what the target lacks.
pub async fn check_migration(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    request: &MigrateVmRequest,
) -> Result<MigrationCheck, Failure> {
    let target = find_target(vms, caller, vm, request).await?;
    let disks = LocalDisks::of(&vms.store, &vms.supervisor, vm, &request.disk_format).await?;
    disks.volumes().admit(vms, target).await?;
    let disks = disks.files();
    let mut peer = vms.peers.client(target)?;
    let (post_copy, _) = post_copy(request);
    let checked = ask_target(&vms.supervisor, vm, &mut peer, vms.node_id, &disks, post_copy).await;
    let mut checks = checked.map_err(|error| reached(&vms.peers, target, error))?;
    replicated::check(vms, vm, target).await?;
    let copies = replicated::estimate(vms, vm, target).await?;
    checks.extend(copies.lines);
    let process = vms.supervisor.get(vm).ok_or_else(|| Failure::vm_not_found(vm))?;
    let (_, bandwidth_limit_mib_s, _) = wanted(&vms.store, request).await;
    Ok(MigrationCheck {
        source: vms.peers.own_name(),
        target: vms.peers.name_of(target),
        memory_bytes: process.memory_bytes,
        used_bytes: resident_bytes(process.pid).unwrap_or(u64::MAX).min(process.memory_bytes),
        bandwidth_limit_mib_s,
        disk_bytes: disks.disks.iter().map(|disk| disk.used_bytes).sum(),
        checks,
        copy_bytes: copies.bytes,
        copy_limit_bytes_s: copies.limit_bytes_s.unwrap_or(0),
        offline: false,
    })
}

/// What a process has in memory: of a VM's, little more than what its guest uses.
pub(super) fn resident_bytes(pid: u32) -> Option<u64> {
    // proc_pid_statm(5): the second number, in pages.
    let statm = std::fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    pages.checked_mul(4096)
}

/// Where the VM is to go, if it can move at all.
async fn find_target(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
    request: &MigrateVmRequest,
) -> Result<NodeId, Failure> {
    let peers = &vms.peers;
    let (snapshot, observations, view) = observe(vms, caller, vm).await?;
    check_phase(peers, vm, view.placement.phase)?;
    if view.placement.owner != vms.node_id {
        let cause = format!("VM `{vm}` now runs on {}", peers.name_of(view.placement.owner));
        return Err(Failure::new(Reason::Conflict, cause).with_remedy_after("; ", "try again"));
    }
    if let Some(mapping) = snapshot.state.rules.devices().needs(vm).first() {
        let cause = format!(
            "VM `{vm}` has a device or share of mapping `{mapping}`, which cannot migrate live"
        );
        let remedy = "shut the VM down before you migrate it, or remove the device or share";
        return Err(Failure::new(Reason::NotMigratable, cause).with_remedy(remedy));
    }
    let target =
        choose_target(vms, caller, (vm, view), request, (&snapshot, &observations)).await?;
    check_process(&vms.supervisor, vm).await?;
    check_hot_plug(vms, &caller.user, vm)?;
    Ok(target)
}

/// HA is not refused: storage that never becomes ready must not keep a VM on a node that shuts down.
fn check_hot_plug(vms: &Vms, user: &str, vm: &Name) -> Result<(), Failure> {
    if user == HA_USER { Ok(()) } else { slow::check_none_pending(vms.node_id, vm) }
}

/// The cluster and the VM, as the leader sees them.
async fn observe(
    vms: &Vms,
    caller: &Caller,
    vm: &Name,
) -> Result<(Arc<Snapshot>, Observations, VmView), Failure> {
    let Vms { peers, store, leader, timing, .. } = vms;
    let earlier = store.observe(*timing).await?;
    let observations =
        leader_observations_via(peers, store, leader, *timing, caller, &earlier).await?;
    drop(earlier);
    // Only now: a new leader may have taken seconds to hear all nodes, and others have decided meanwhile.
    let snapshot = store.observe(*timing).await?;
    let Some(view) = snapshot.state.vms.get(vm).cloned() else {
        return Err(super::why_missing(store, vm).await);
    };
    Ok((snapshot, observations, view))
}

/// The node that the request names if it can take the VM, or else the best one.
async fn choose_target(
    vms: &Vms,
    caller: &Caller,
    (vm, mut view): (&Name, VmView),
    request: &MigrateVmRequest,
    (snapshot, observations): (&Snapshot, &Observations),
) -> Result<NodeId, Failure> {
    let peers = &vms.peers;
    let refuse = |target: &str, why: Denied| {
        Failure::new(Reason::NoPlacement, format!("VM `{vm}` cannot move to {target}: {why}"))
    };
    let mut with_pools = None;
    if view.mobility == Mobility::Bound {
        if request.target.is_empty() && !request.with_disks {
            let cause = format!(
                "VM `{vm}` has files in a local pool of {}, and its disks would be copied",
                peers.name_of(view.placement.owner)
            );
            return Err(Failure::new(Reason::NotMigratable, cause)
                .with_remedy("name the node to migrate it to, or pass --with-disks"));
        }
        // Its disks move with it; whatever else is missing there, the target says.
        view.mobility = Mobility::Live;
        with_pools = volumes::possible_nodes(&vms.store, &snapshot.state, vm).await?;
    }
    // For a user, copies of replicated disks are waited for, and moved to a node that is named.
    let holders = snapshot.state.rules.copies(vm).filter(|_| caller.user != HA_USER);
    if request.target.is_empty() {
        let best =
            |state: &ClusterState| place(state, observations, &snapshot.policy, vm, &view, true);
        let narrowed = with_pools.map(|nodes| with_eligible(&snapshot.state, vm, Some(&nodes)));
        let found = match best(narrowed.as_ref().unwrap_or(&snapshot.state)) {
            Err(_) if holders.is_some() => best(&with_eligible(&snapshot.state, vm, holders)),
            found => found,
        };
        found.map_err(|nowhere| match holders {
            Some(_) => Failure::new(Reason::NoPlacement, nowhere).with_remedy_after(
                ". ",
                "Only nodes with a copy of the VM's replicated disks are chosen: name another node \
                 to move a copy there",
            ),
            None => Failure::new(Reason::NoPlacement, nowhere),
        })
    } else {
        let target =
            peers.find(&request.target).ok_or_else(|| Failure::node_not_found(&request.target))?;
        let anywhere = holders.map(|_| with_eligible(&snapshot.state, vm, None));
        let state = anywhere.as_ref().unwrap_or(&snapshot.state);
        check_target(state, observations, &snapshot.policy, vm, &view, target)
            .map_err(|denied| refuse(&request.target, denied))?;
        Ok(target)
    }
}

fn check_phase(peers: &Peers, vm: &Name, phase: Phase) -> Result<(), Failure> {
    match phase {
        Phase::Started => Ok(()),
        Phase::Migrating { target } => {
            let cause = format!("VM `{vm}` is already being migrated to {}", peers.name_of(target));
            Err(Failure::new(Reason::VmBusy, cause))
        }
        phase => {
            let cause =
                format!("VM `{vm}` is {}: only a running VM can be migrated live", phase.word());
            Err(Failure::new(Reason::WrongState, cause)
                .with_remedy_after("; ", "try again when it is running or stopped"))
        }
    }
}

/// Whether the VM's process is in a state to be moved.
pub(super) async fn check_process(supervisor: &Supervisor, vm: &Name) -> Result<(), Failure> {
    let refuse = |why: &str| Failure::new(Reason::WrongState, format!("VM `{vm}` {why}"));
    match supervisor.status(vm).await?.state {
        VmState::Running => Ok(()),
        VmState::Paused => Err(refuse("is paused").with_remedy(
            supervisor.pause_reason(vm).unwrap_or_else(|| "resume it first".to_owned()),
        )),
        state => Err(refuse(&format!("is not ready to move (its process is {})", state.word()))),
    }
}

/// Who asked for a migration, and why.
fn asked_by(user: &str, reason: &str) -> String {
    let who = if user == HA_USER { "HA" } else { user };
    match plain(reason, REASON_BYTES_MAX).as_str() {
        "" => who.to_owned(),
        reason => format!("{who}: {reason}"),
    }
}

/// A migration as its VM's events tell it.
struct Told {
    from: String,
    to: String,
    /// See [`asked_by`].
    by: String,
}

async fn run(
    vms: &Vms,
    task: &TaskContext,
    vm: &Name,
    target: NodeId,
    user: &str,
    request: &MigrateVmRequest,
    wake_cleanup: impl FnOnce() + Send,
) -> TaskResult {
    let job = vms.jobs.begin(vm).await;
    // Once more: from now on none comes or goes.
    check_hot_plug(vms, user, vm)?;
    let disks = LocalDisks::of(&vms.store, &vms.supervisor, vm, &request.disk_format).await?;
    if disks.ignores_format() {
        task.log("warning: --disk-format has no effect, because no disk is in a local pool");
    }
    let by = asked_by(user, &request.reason);
    let told = Told { from: vms.peers.own_name(), to: vms.peers.name_of(target), by };
    let Told { from, to, by } = &told;
    let begin = Instant::now();
    let migrating = vms
        .store
        .update_placement_if(
            vm,
            |placement| {
                if placement.owner != vms.node_id || placement.phase != Phase::Started {
                    return Err(format!("VM `{vm}` is now {}", placement.phase.word()));
                }
                let moved_by = if user == HA_USER { MovedBy::Ha } else { MovedBy::User };
                transition::begin_migration(placement, target, moved_by);
                placement.note(stamped(&format!("migration {from} → {to} asked by {by}")));
                Ok(())
            },
            || giving_to(Txn::new(), target),
        )
        .await?;
    // The commit is such a write, and the target reads it before it runs the VM.
    let commit_takes = begin.elapsed();
    task.log(format!("moving {vm} from {from} to {to}, asked by {by}"));
    let placement = (&migrating, commit_takes);
    let done = copy(vms, task, vm, (target, &told), placement, (user, request), &disks).await;
    match done {
        Ok(Moved { figures, is_confirmed, rest }) => {
            crash_point("vm.migrate", "moved");
            if rest.is_none() {
                task.log(pause::describe(&figures));
                task.log(summary(vm, to, &figures));
            }
            let Placement { vm_id, generation, .. } = migrating.value;
            let transit = Transit { vm_id, generation: generation.next() };
            disks.leave(&vms.store, task, transit, is_confirmed).await;
            // Whatever the target still fetches, the placement alone says from here on what is done about the VM.
            drop(job);
            wake_cleanup();
            let done = match rest {
                Some(rest) => follow(task, vm, to, &figures, rest).await?,
                None => figures,
            };
            if is_confirmed {
                pause::remember(&vms.supervisor, &done);
            }
            if !disks.files().disks.is_empty() {
                let (_, limit, _) = wanted(&vms.store, request).await;
                let sent = super::snapshot_moves::send_after(vms, task, vm, target, limit).await;
                if let Err(failure) = sent {
                    task.log(format!("warning: the snapshots of {vm} did not move: {failure}"));
                }
            }
            Ok(Some(serde_json::json!({
                "total_ms": done.total_ms,
                "downtime_ms": done.downtime_ms,
                "bytes": done.bytes,
                "rounds": done.rounds,
                "pause_steps": pause::steps(&done),
            })))
        }
        Err(error) => {
            settle(vms, task, vm, &migrating, &error.to_string()).await;
            drop(job);
            // The commit may have happened all the same.
            wake_cleanup();
            Err(error.into())
        }
    }
}

fn summary(vm: &Name, target_name: &str, done: &MigrationDone) -> String {
    format!(
        "{vm} runs on {target_name}: transfer {} ms, downtime {} ms, {} bytes in {} rounds",
        done.total_ms, done.downtime_ms, done.bytes, done.rounds
    )
}

/// Waits until the VM has all of its memory where it runs by now.
async fn follow(
    task: &TaskContext,
    vm: &Name,
    target_name: &str,
    so_far: &MigrationDone,
    rest: Rest,
) -> Result<MigrationDone, TaskError> {
    task.log(format!(
        "{vm} loses its memory and must restart if the source node fails now: it runs on \
         {target_name}, and is fetching {} MiB of its memory from the source. This cannot be \
         cancelled",
        so_far.missing_bytes.div_ceil(1 << 20)
    ));
    let done = rest.follow(reporter(task)).await.map_err(|why| {
        let cause = format!("{vm} moved to {target_name}, but not all of its memory: {why}");
        Failure::new(Reason::MigrationFailed, cause)
            .with_remedy_after("; ", format!("see `clusterctl vm show {vm}`"))
    })?;
    let done = MigrationDone { pause: so_far.pause, ..done };
    task.log(pause::describe(&done));
    task.log(summary(vm, target_name, &done));
    Ok(done)
}

/// Tells the task how far the migration is; its log, at each round.
pub(super) fn reporter(task: &TaskContext) -> impl FnMut(MigrationProgress) + Send + use<> {
    let task = task.clone();
    let mut round = 0;
    move |now: MigrationProgress| {
        if now.round != round {
            round = now.round;
            task.log(line(&now));
        }
        let total = now.bytes.saturating_add(now.remaining_bytes);
        task.progress(line(&now), now.bytes, total);
    }
}

/// Whether the VM may run before all of its memory has moved, and by how many percent it may be slowed down before that.
fn post_copy(request: &MigrateVmRequest) -> (bool, Option<u8>) {
    match request.on_timeout() {
        _ if request.post_copy => (true, Some(0)),
        OnTimeout::PostCopy => (true, Some(THROTTLE_BEFORE_POST_COPY)),
        OnTimeout::Unspecified | OnTimeout::Cancel | OnTimeout::Force => (false, None),
    }
}

/// The longest downtime (ms), the most bandwidth (MiB/s) and whether to compress: as the request wants, or else the cluster's
/// settings.
async fn wanted(store: &Store, request: &MigrateVmRequest) -> (u32, u32, bool) {
    let settings = store.settings(Consistency::Stale).await.unwrap_or_default().migration;
    let or = |wanted: u32, setting: u64| match wanted {
        0 => u32::try_from(setting).unwrap_or(u32::MAX),
        wanted => wanted,
    };
    let bandwidth_mib_s = settings.bandwidth.map_or(0, |bandwidth| bandwidth.0 >> 20);
    (
        or(request.downtime_limit_ms, settings.downtime.as_ms()),
        or(request.bandwidth_limit_mib_s, bandwidth_mib_s),
        request.compress || settings.compress,
    )
}

async fn copy(
    vms: &Vms,
    task: &TaskContext,
    vm: &Name,
    (target, told): (NodeId, &Told),
    (migrating, commit_takes): (&Versioned<Placement>, Duration),
    (user, request): (&str, &MigrateVmRequest),
    disks: &LocalDisks,
) -> Result<Moved, MigrationError> {
    let peer = vms
        .peers
        .client(target)
        .map_err(|failure| MigrationError::Target { name: vm.clone(), status: failure.into() })?;
    let (downtime_limit_ms, bandwidth_limit_mib_s, compress) = wanted(&vms.store, request).await;
    let (post_copy, throttle_limit_percent) = post_copy(request);
    let options = SourceOptions {
        migration_id: uuid::Uuid::new_v4().to_string(),
        source_node: vms.node_id,
        downtime_limit_ms,
        bandwidth_limit_mib_s,
        compress,
        precopy_limit_ms: request.limit_ms,
        forced_downtime_limit_ms: match request.on_timeout() {
            OnTimeout::Unspecified | OnTimeout::PostCopy => None,
            OnTimeout::Cancel => Some(0),
            OnTimeout::Force => Some(FORCED_DOWNTIME_MS),
        },
        post_copy,
        throttle_limit_percent,
        local: disks.files(),
    };
    let mut committed = migrating.value.clone();
    let event = owner::committed(&mut committed, target, &told.from, &told.to, &told.by);
    let replicas = handover::plan(vms, vm, &migrating.value, post_copy).await;
    let record = handover::Record {
        vms,
        task,
        vm,
        told,
        migrating: &migrating.value,
        committed: committed.clone(),
        opening: tokio::sync::Notify::new(),
    };
    let connections = &Connections::new(&vms.supervisor, vm, peer);
    let handover = WithConnections { handover: &record, connections };
    let handover = replicas.is_some().then_some(&handover as &dyn Handover);
    let commit = {
        let (vms, revision) = (vms.clone(), migrating.revision);
        let (vm, task, id) = (vm.clone(), task.clone(), options.migration_id.clone());
        move || async move {
            task.log("the target has the VM's state; committing".to_owned());
            if let Err(failure) = disks.volumes().complete(&vms, &vm, target, &id).await {
                return CommitOutcome::Refused(failure.to_string());
            }
            committed.note(stamped(&event));
            let (replication, txn) = (vms.replication(), giving_to(Txn::new(), target));
            let mut txn = match copies::while_current_on(&replication, txn, &vm, target).await {
                Ok(txn) => txn,
                Err(failure) => return CommitOutcome::Refused(failure.to_string()),
            };
            // Only now: what it does not say of the machine may have been changed meanwhile.
            match disks.document(&vms.store, &vm).await {
                Ok(None) => {}
                Ok(Some(Versioned { value, revision })) => {
                    let key = keys::vm_document(&vm);
                    txn = txn
                        .if_revision(key.clone(), revision)
                        .put(key, value.into_bytes())
                        .by(user);
                }
                Err(failure) => return CommitOutcome::Refused(failure.to_string()),
            }
            for (key, value) in disks.departures(&vms.store, target).await {
                txn = txn.put(key, value);
            }
            let key = keys::placement(&vm);
            let txn = txn
                .if_revision(key.clone(), revision)
                .put(key, json(&committed))
                .named(format!("migrate-{id}"), 1);
            commit::commit(&vms.store, &vms.lease, vms.node_id, &vm, txn, &committed).await
        }
    };
    let (id, mut report) = (options.migration_id.clone(), reporter(task));
    let progress = move |now: MigrationProgress| {
        if now.phase == vm_process::RANGES_WANTED {
            tokio::spawn(disks.volumes().send_ranges(vms.clone(), vm.clone(), id.clone()));
        } else {
            report(now);
        }
    };
    let options = (options, commit_takes, handover);
    let cancel = task.cancel().clone();
    let commit = move || connections.beside(commit());
    let moved =
        run_source_timed(&vms.supervisor, vm, connections, options, commit, progress, cancel);
    let moved = record.watching(replicas.as_deref().unwrap_or_default(), Box::pin(moved));
    let moved = moved.await.map_err(|error| reached(&vms.peers, target, error))?;
    if let Some(line) = connections.moved().await {
        task.log(line);
    }
    Ok(moved)
}

/// The error, with the words for a target that cannot be reached.
fn reached(peers: &Peers, target: NodeId, error: MigrationError) -> MigrationError {
    match error {
        MigrationError::Target { name, status } => {
            MigrationError::Target { name, status: peers.unreachable(target, &status) }
        }
        error => error,
    }
}

/// The phase of those that run before all of their memory is there, as the VM's process names it.
const POST_COPY: &str = "post-copy";

fn line(now: &MigrationProgress) -> String {
    if now.phase == POST_COPY {
        return format!(
            "{POST_COPY}: {} MiB moved, {} MiB left, {} MiB/s; the guest had to wait for {} pages",
            now.bytes >> 20,
            now.remaining_bytes.div_ceil(1 << 20),
            now.bandwidth_bytes_s >> 20,
            now.faults
        );
    }
    let known = |number: Option<u64>, unit: &str| {
        number.map_or_else(|| "unknown".to_owned(), |number| format!("{number} {unit}"))
    };
    let slowed = match now.throttle_percent {
        0 => String::new(),
        percent => format!("; the guest is slowed down by {percent} %"),
    };
    format!(
        "{}, round {}: {} MiB moved, {} MiB left, {} MiB/s; dirtied: {}, expected downtime: {}{slowed}",
        now.phase,
        now.round,
        now.bytes >> 20,
        now.remaining_bytes >> 20,
        now.bandwidth_bytes_s >> 20,
        known(now.dirty_bytes_s.map(|bytes| bytes >> 20), "MiB/s"),
        known(now.expected_downtime_ms, "ms")
    )
}

/// After a failure before the commit: the phase goes back to started, with what happened. If that
/// cannot be written now, the reconciler does it.
async fn settle(
    vms: &Vms,
    task: &TaskContext,
    vm: &Name,
    migrating: &Versioned<Placement>,
    why: &str,
) {
    let store = &vms.store;
    let may_be_given = vms.supervisor.forbid_handover(vm).await.is_err();
    // The placement may have been rewritten meanwhile, as when a replicated disk loses a copy.
    let identity = |it: &Placement| (it.vm_id, it.owner, it.generation, it.phase);
    let abort = |placement: &mut Placement| {
        if identity(placement) != identity(&migrating.value) {
            return Err(placement.phase.word().to_owned());
        }
        if may_be_given && placement.handed_to().is_some() {
            return Err("being handed over, and may start on the target".to_owned());
        }
        transition::abort_migration(placement);
        placement.note(stamped(&format!("migration failed: {why}")));
        Ok(())
    };
    match store.update_placement(vm, abort).await {
        Ok(_) => {}
        Err(UpdateError::Refused(now)) => {
            task.log(format!("the placement changed during the migration: {vm} is {now}"));
        }
        Err(UpdateError::Unknown(_)) => {
            task.log(format!("the placement changed during the migration: {vm} is gone"));
        }
        Err(error) => task.log(format!("cannot record the end of the migration yet: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use proto::VmId;

    use super::*;

    #[test]
    fn events_say_who_moved_the_vm_and_why() {
        assert_eq!(asked_by("ann", ""), "ann");
        assert_eq!(asked_by(HA_USER, "node1 is drained"), "HA: node1 is drained");
        let long = asked_by("ann", &"why\x1b\n".repeat(1_000));
        assert!(long.len() <= "ann: ".len() + REASON_BYTES_MAX, "{long}");
        assert!(long.starts_with("ann: why why") && !long.contains('\x1b'), "{long}");
        let target = NodeId(2);
        let mut moved = Placement {
            generation: proto::Generation(4),
            phase: Phase::Migrating { target },
            ..Placement::new(VmId(uuid::Uuid::from_u128(7)), NodeId(1))
        };
        let by = asked_by(HA_USER, "node1 is drained");
        let event = owner::committed(&mut moved, target, "node1", "node2", &by);
        assert_eq!(event, "migrated from node1 to node2 by HA: node1 is drained; generation 5");
    }

    #[test]
    fn what_is_not_measured_yet_is_not_called_nothing() {
        let mut now = MigrationProgress { phase: "precopy".into(), round: 1, ..Default::default() };
        let first = line(&now);
        assert!(first.ends_with("dirtied: unknown, expected downtime: unknown"), "{first}");
        now.dirty_bytes_s = Some(5 << 20);
        now.expected_downtime_ms = Some(0);
        let later = line(&now);
        assert!(later.ends_with("dirtied: 5 MiB/s, expected downtime: 0 ms"), "{later}");
        now.throttle_percent = 40;
        assert!(line(&now).ends_with("; the guest is slowed down by 40 %"));
    }

    #[test]
    fn a_vm_runs_without_all_of_its_memory_only_if_somebody_says_so() {
        let asks = |post_copy, on_timeout: OnTimeout| {
            let on_timeout = on_timeout.into();
            super::post_copy(&MigrateVmRequest { post_copy, on_timeout, ..Default::default() })
        };
        for on_timeout in [OnTimeout::Unspecified, OnTimeout::Cancel, OnTimeout::Force] {
            assert_eq!(asks(false, on_timeout), (false, None));
        }
        assert_eq!(asks(true, OnTimeout::Unspecified), (true, Some(0)), "it is not slowed down");
        assert_eq!(asks(false, OnTimeout::PostCopy), (true, Some(80)), "as the last resort");
    }
}
