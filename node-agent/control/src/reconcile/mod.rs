//! Makes this node's VM processes what the placements say: starts what it owns, stops what it
//! should not run, and says what became of both.
//!
//! The loop looks whenever a placement or a process changes, or the lease lets VMs start, and each second. What it
//! finds is decided by [`ha_manager::owner::decide`], and decided again on a placement that is confirmed with a quorum
//! before anything is done: without a quorum nothing is started and nothing is killed (the lease
//! and the VM processes' own deadlines do that).
//!
//! Never: chooses a node, works on a VM whose job a task holds.

mod act;
pub mod crashes;
pub mod departed_disks;
pub mod disk_moves;
pub mod disk_versions;
pub mod free_space;
pub(crate) mod ha_binding;
mod handle;
pub mod isolation;
mod launch;
pub mod liveness;
pub mod local_pools;
mod locks;
pub mod memory;
pub mod migrated_disks;
pub mod networks;
pub mod nfs;
pub mod pending;
mod polling;
pub mod pool_files;
pub mod readiness;
pub mod replication;
pub mod replication_link;
mod resume;
pub mod run_directories;
pub mod space;
mod startup;
pub mod store_changes;
mod turns;
pub mod vmids;
pub mod volumes;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use ha_manager::owner::{self, Step};
use proto::record::{Phase, Placement, Requested};
use proto::{Generation, Name, NodeId, Revision};
use tokio::sync::mpsc;
use turns::Turns;

pub use handle::Reconciler;
pub use launch::{LaunchError, make_launch, may_run};
pub use locks::fenced_locks;

use crate::node::Node;
pub use crate::node::departure;
use crate::store::BoardView;
use crate::supervisor::{ExitReason, RunningVm, VmExited};

/// A process that the node lease binds although no placement says so for this long is let go of. Before that, the
/// document that it was bound for may be on its way.
const BOUND_FOR_NOTHING: Duration = Duration::from_secs(10);

/// The end of a process is usually recorded sooner, with its real outcome. Status reports it after this.
const UNRECORDED_END: Duration = Duration::from_millis(500);

/// What the loop remembers between two looks.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// Why processes ended, until it is written down.
    exits: Mutex<BTreeMap<Name, (Generation, ExitReason)>>,
    /// Since when VMs were seen running, for [`owner::STEADY_AFTER_MS`].
    steady: Mutex<BTreeMap<Name, Instant>>,
    /// Since when processes were seen bound for nothing, for [`BOUND_FOR_NOTHING`].
    bound: Mutex<BTreeMap<Name, Instant>>,
    /// Since when started VMs have had no process, for [`UNRECORDED_END`].
    missing: Mutex<BTreeMap<Name, Instant>>,
    starts: Turns,
    startup: startup::Gate,
    fenced: locks::FirstRead,
}

impl Memory {
    /// Why the VM's process of that generation ended; kept until [`Self::forget_exit`].
    fn exit(&self, vm: &Name, generation: Generation) -> Option<ExitReason> {
        let exits = self.exits.lock().unwrap_or_else(PoisonError::into_inner);
        let (of, reason) = exits.get(vm)?;
        (*of == generation).then(|| reason.clone())
    }

    /// It is written down.
    fn forget_exit(&self, vm: &Name, generation: Generation) {
        let mut exits = self.exits.lock().unwrap_or_else(PoisonError::into_inner);
        if exits.get(vm).is_some_and(|(of, _)| *of <= generation) {
            exits.remove(vm);
        }
    }

    /// Those that run here no more are steady no more, wherever they run, and nothing binds them.
    fn keep_those(&self, run: impl Fn(&Name) -> bool) {
        for since in [&self.steady, &self.bound] {
            let mut since = since.lock().unwrap_or_else(PoisonError::into_inner);
            since.retain(|name, _| run(name));
        }
    }

    fn note_exit(&self, exited: VmExited) {
        tracing::info!(vm = %exited.name, generation = %exited.generation, "VM process ended: {}", exited.reason);
        let mut exits = self.exits.lock().unwrap_or_else(PoisonError::into_inner);
        exits.insert(exited.name, (exited.generation, exited.reason));
    }

    /// Whether the VM has run for long enough that its failed starts are history.
    fn is_steady(&self, vm: &Name, runs: bool) -> bool {
        lasts(&self.steady, vm, runs, Duration::from_millis(owner::STEADY_AFTER_MS))
    }
}

/// Whether something has been so at each look for longer than `limit`.
fn lasts(since: &Mutex<BTreeMap<Name, Instant>>, vm: &Name, is_so: bool, limit: Duration) -> bool {
    let mut since = since.lock().unwrap_or_else(PoisonError::into_inner);
    if !is_so {
        since.remove(vm);
        return false;
    }
    since.entry(vm.clone()).or_insert_with(Instant::now).elapsed() > limit
}

/// This node's VMs that are not at rest, as of a revision. Most of many may be, and are not looked at each second.
///
/// They are in the order in which their placements were written. The leader writes starts in priority order, so starts
/// that wait for a turn keep that order. Starts that are blocked by something else come last.
#[derive(Debug, Default)]
struct Awake {
    revision: Revision,
    names: Vec<Name>,
}

impl Awake {
    fn names(&mut self, me: NodeId, view: &BoardView) -> &[Name] {
        if self.revision != view.revision {
            let awake = |placement: &Placement| {
                placement.owner == me && !owner::is_at_rest(placement.phase)
            };
            let found = view.placements.iter().filter(|(_, placement)| awake(&placement.value));
            let mut found: Vec<_> = found.collect();
            found.sort_by_key(|(_, it)| (it.value.waits_for().is_some(), it.revision));
            self.names = found.into_iter().map(|(name, _)| name.clone()).collect();
            self.revision = view.revision;
        }
        &self.names
    }
}

/// Runs for the agent's life.
pub async fn run(node: Arc<Node>, mut exits: mpsc::UnboundedReceiver<VmExited>) {
    let (memory, mut awake) = (Arc::new(Memory::default()), Awake::default());
    let mut board = node.board.subscribe();
    let mut lease = node.lease.subscribe();
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut startup = std::pin::pin!(startup::run(node.clone(), &memory.startup).fuse());
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            // Fused: it never completes a second time.
            () = &mut startup => {}
            changed = board.changed() => if changed.is_err() { return },
            changed = lease.changed() => if changed.is_err() { return },
            () = node.kick.notified() => {}
            () = node.jobs.freed() => {}
            exited = exits.recv() => match exited {
                Some(exited) => memory.note_exit(exited),
                None => return,
            },
        }
        look(&node, &memory, &mut awake, &mut exits);
    }
}

/// Has the VM's process treated as its placement wants. Whether the node lease is to let go of it.
fn heed_ha(
    node: &Node,
    memory: &Memory,
    vm: &Name,
    placement: Option<&Placement>,
    process: Option<&RunningVm>,
) -> bool {
    let (Some(placement), Some(process)) = (placement, process) else { return false };
    // While HA is disarmed nothing that ends is started again by itself.
    let alone = placement.requested == Requested::Ignored || node.lease.is_lifted();
    node.supervisor.leave_alone(vm, alone);
    let for_nothing = owner::is_bound_for_nothing(node.id, placement, process.ha);
    lasts(&memory.bound, vm, for_nothing, BOUND_FOR_NOTHING)
}

/// Tells status which of this node's VMs are recorded as started and have no process.
fn publish_ended(node: &Node, memory: &Memory, view: &BoardView, own: &[Name]) {
    let placements = own.iter().filter_map(|vm| Some((vm, &view.placements.get(vm)?.value)));
    let mut missing: BTreeMap<&Name, &Placement> = placements
        .filter(|(vm, it)| it.phase == Phase::Started && !node.supervisor.is_busy(vm))
        .collect();
    let since = &memory.missing;
    since.lock().unwrap_or_else(PoisonError::into_inner).retain(|vm, _| missing.contains_key(vm));
    missing.retain(|vm, _| lasts(since, vm, true, UNRECORDED_END));
    node.health.ended_vms.set(missing.into_values());
}

/// Looks at every VM that concerns this node, and begins what is to be done.
fn look(
    node: &Arc<Node>,
    memory: &Arc<Memory>,
    awake: &mut Awake,
    exits: &mut mpsc::UnboundedReceiver<VmExited>,
) {
    let view = node.board.view();
    if view.revision.0 == 0 {
        // Nothing has been read yet.
        return;
    }
    if awake.revision != view.revision {
        memory.fenced.follow(&view);
    }
    let processes: BTreeMap<Name, _> =
        node.supervisor.running().into_iter().map(|vm| (vm.name.clone(), vm)).collect();
    // After the processes: why one ended is told as it leaves them. A VM that is missing without a
    // reason would be taken for one that a power loss ended, and started again whatever it did.
    while let Ok(exited) = exits.try_recv() {
        memory.note_exit(exited);
    }
    memory.keep_those(|name| processes.contains_key(name));
    publish_ended(node, memory, &view, awake.names(node.id, &view));
    let mut listed = BTreeSet::new();
    let names = awake.names(node.id, &view).iter().chain(processes.keys());
    // A turn that ends during this look must not go to a later VM.
    let mut is_queued = false;
    for name in names.filter(|name| listed.insert(*name)) {
        let placement = view.placements.get(name).map(|placement| &placement.value);
        let process = processes.get(name);
        let starting = process.is_none() && node.supervisor.is_busy(name);
        let seen = process.map(RunningVm::seen);
        let may_start = node.lease.may_start();
        let step = owner::decide(node.id, placement, seen.as_ref(), starting, may_start);
        let ha = placement.is_some_and(|placement| placement.ha);
        if node.absence.suspends(step, ha) || (!ha && memory.startup.holds(name, step)) {
            continue;
        }
        let steady = memory.is_steady(name, process.is_some());
        let forget = steady
            && placement.is_some_and(|placement| {
                placement.owner == node.id && owner::has_failures(placement)
            });
        let let_go = heed_ha(node, memory, name, placement, process) && step == Step::Leave;
        if step == Step::Leave && !forget && !let_go {
            continue;
        }
        let turn = if step == Step::Start && !is_queued { memory.starts.begin() } else { None };
        if step == Step::Start && turn.is_none() {
            is_queued = true;
            // The end of another one's turn leads to the next look.
            continue;
        }
        let Some(job) = node.jobs.try_begin(name) else { continue };
        let known = process.is_some();
        let (node, memory, name) = (node.clone(), memory.clone(), name.clone());
        tokio::spawn(async move {
            let act = async {
                match let_go {
                    true => ha_binding::end(&node, &name).await.map_err(act::ActError::from),
                    false => act::act(&node, &memory, &name, known, forget).await,
                }
            };
            let done = match turn {
                Some(turn) => turn.take(act, || node.kick.notify_one()).await,
                None => act.await,
            };
            if let Err(error) = &done {
                tracing::debug!(vm = %name, "reconciling: {error}");
                // The next look is the tick's: whatever is in the way is given a second.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            drop(job);
        });
    }
}
