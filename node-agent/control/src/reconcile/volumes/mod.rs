//! Activates the block pools on this node, and detaches the volumes that no VM needs here.
//!
//! Whoever attaches a volume for a VM holds that VM's job, or its lock for copies, until its process
//! has the device open. So a volume is unused if no process has it open while this loop holds the jobs
//! of its users. Detaching needs no quorum.

mod open;

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::documents::StorageDocument;
use proto::record::{Phase, Placement};
use proto::{Name, NodeId, keys};

use self::open::OpenDevices;
use super::nfs::changed;
use crate::node::Node;
use crate::storage::block::{Attachment, Context, Role, User, activation};
use crate::storage::{Pools, StorageError};
use crate::store::lenient;

const POLL_EVERY: Duration = Duration::from_secs(1);
/// Between two passes, however many jobs end.
const LEAST_PAUSE: Duration = Duration::from_millis(50);
const ACTIVATE_EVERY: Duration = Duration::from_secs(5);
const LONGEST_RETRY: Duration = Duration::from_secs(8);

/// Asks a pool's thread for a pass. The thread ends when this is dropped.
type Waker = mpsc::SyncSender<Context>;

/// Runs for the agent's life. Each pool has a thread, because its storage may hang.
pub async fn follow(node: Arc<Node>) {
    let mut threads: BTreeMap<Name, Waker> = BTreeMap::new();
    loop {
        let read = node.cluster().get(keys::STORAGE_DOCUMENT, Consistency::Stale).await;
        let Ok((file, revision)) = read else {
            tokio::time::sleep(POLL_EVERY).await;
            continue;
        };
        let text = file.map(|file| String::from_utf8_lossy(&file.value).into_owned());
        let read = lenient::by_entry::<StorageDocument>(&text.unwrap_or_default());
        let pools: Vec<Context> = Pools::of(&read.value, node.cluster()).blocks().collect();
        threads.retain(|name, _| {
            let exists = pools.iter().any(|pool| pool.name == *name);
            if !exists {
                activation::forget(name);
            }
            exists
        });
        tokio::select! {
            () = keep_waking(&node, &pools, &mut threads), if !pools.is_empty() => {}
            () = changed(&node, revision) => {}
        }
    }
}

async fn keep_waking(node: &Arc<Node>, pools: &[Context], threads: &mut BTreeMap<Name, Waker>) {
    loop {
        for pool in pools {
            let waker = threads.entry(pool.name.clone()).or_insert_with(|| spawn(node));
            if let Err(mpsc::TrySendError::Disconnected(_)) = waker.try_send(pool.clone()) {
                threads.remove(&pool.name);
            }
        }
        // A process that ends is followed by a job, and so is a migration or a hot-unplug.
        drop(tokio::time::timeout(POLL_EVERY, node.jobs.freed()).await);
        tokio::time::sleep(LEAST_PAUSE).await;
    }
}

fn spawn(node: &Arc<Node>) -> Waker {
    let (waker, wakeups) = mpsc::sync_channel::<Context>(1);
    let node = Arc::clone(node);
    let run = move || {
        let mut keeper = Keeper::default();
        wakeups.iter().for_each(|pool| keeper.pass(&node, &pool));
    };
    if let Err(error) = std::thread::Builder::new().name("pool-volumes".to_owned()).spawn(run) {
        tracing::warn!(%error, "cannot start the thread of a storage pool");
    }
    waker
}

/// When a failed operation on a volume is tried again.
#[derive(Debug, Clone, Copy)]
struct Retry {
    at: Instant,
    pause: Duration,
}

impl Retry {
    fn after(last: Option<Self>, now: Instant) -> Self {
        let pause = last.map_or(POLL_EVERY / 2, |last| (last.pause * 2).min(LONGEST_RETRY));
        Self { at: now + pause, pause }
    }
}

/// What one pool's thread remembers.
#[derive(Debug, Default)]
struct Keeper {
    last_activation: Option<Instant>,
    open: OpenDevices,
    retries: BTreeMap<String, Retry>,
}

impl Keeper {
    fn pass(&mut self, node: &Node, pool: &Context) {
        match Attachment::list(pool) {
            Ok(attached) => self.settle_all(node, pool, &attached),
            Err(error) => {
                tracing::debug!(pool = %pool.name, "cannot list attached volumes: {error}")
            }
        }
        let is_due = self.last_activation.is_none_or(|last| last.elapsed() >= ACTIVATE_EVERY);
        if is_due && pool.includes(&node.name()) {
            // It logs a failure itself, and does nothing while the pool is active.
            drop(activation::activate(pool));
            self.last_activation = Some(Instant::now());
        }
    }

    fn settle_all(&mut self, node: &Node, pool: &Context, attached: &[Attachment]) {
        self.retries.retain(|name, _| attached.iter().any(|volume| volume.name == *name));
        self.open.retain(|device| attached.iter().any(|volume| volume.device == device));
        for volume in attached {
            let last = self.retries.get(&volume.name).copied();
            if last.is_some_and(|retry| Instant::now() < retry.at) {
                continue;
            }
            let Err(error) = self.settle(node, pool, volume) else {
                self.retries.remove(&volume.name);
                continue;
            };
            let retry = Retry::after(last, Instant::now());
            if last.is_none_or(|last| last.pause != retry.pause) {
                let image = pool.reference(&volume.name);
                tracing::warn!(%image, "cannot release or take over the volume yet: {error}");
            }
            self.retries.insert(volume.name.clone(), retry);
        }
    }

    fn settle(
        &mut self,
        node: &Node,
        pool: &Context,
        volume: &Attachment,
    ) -> Result<(), StorageError> {
        let view = node.board.view();
        let placement = |vm: &Name| view.placements.get(vm).map(|placement| &placement.value);
        if let Some(user) = &volume.incoming
            && let Some(owner) = placement(&user.vm).and_then(|it| has_arrived(node.id, user, it))
        {
            return volume.take_over(pool, &owner);
        }
        let mut placements = volume.users.iter().filter_map(placement);
        let is_awaited = placements.any(|it| is_coming(node.id, it)) && node.lease.may_start();
        let is_copied = volume.users.iter().any(|vm| node.copies.is_held(vm));
        if is_awaited || is_copied || self.open.is_still_open(&volume.device) {
            return Ok(());
        }
        let jobs: Option<Vec<_>> = volume.users.iter().map(|vm| node.jobs.try_begin(vm)).collect();
        let Some(_jobs) = jobs else { return Ok(()) };
        let processes = node.supervisor.running();
        let mut pids: Vec<_> = processes.iter().map(|vm| (vm.pid, &vm.name)).collect();
        pids.sort_by_key(|(_, vm)| !volume.users.contains(*vm));
        if self.open.find(&volume.device, pids.iter().map(|(pid, _)| *pid)) {
            return Ok(());
        }
        volume.detach(pool)
    }
}

/// Whether the VM is about to run here. A start that waits for one disk keeps the others attached.
fn is_coming(me: NodeId, placement: &Placement) -> bool {
    let is_starting = placement.owner == me && placement.phase == Phase::Starting;
    is_starting || placement.phase == Phase::Migrating { target: me }
}

/// The user that a migration's target is once the migration has committed.
fn has_arrived(me: NodeId, incoming: &User, placement: &Placement) -> Option<User> {
    let is_ours = placement.owner == me && placement.generation == incoming.generation;
    (is_ours && placement.phase == Phase::Started)
        .then(|| User { role: Role::Owner, ..incoming.clone() })
}

#[cfg(test)]
mod tests {
    use proto::{Generation, VmId};

    use super::*;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn placement(owner: NodeId, generation: u64, phase: Phase) -> Placement {
        let generation = Generation(generation);
        Placement { generation, phase, ..Placement::new(VmId(uuid::Uuid::nil()), owner) }
    }

    #[test]
    fn a_volume_is_kept_for_a_vm_that_starts_here_or_migrates_to_here() {
        assert!(is_coming(ME, &placement(ME, 1, Phase::Starting)));
        assert!(is_coming(ME, &placement(OTHER, 1, Phase::Migrating { target: ME })));
        for (owner, phase) in [
            (OTHER, Phase::Starting),
            (OTHER, Phase::Started),
            (ME, Phase::Stopped),
            (ME, Phase::Relocating { target: OTHER }),
        ] {
            assert!(!is_coming(ME, &placement(owner, 1, phase)), "{phase:?} at {owner}");
        }
    }

    #[test]
    fn a_target_takes_a_volume_over_only_after_the_commit_of_its_own_migration() {
        let vm = "web".parse().unwrap();
        let incoming = User { vm, generation: Generation(4), role: Role::Incoming };
        let role = |placement: Placement| has_arrived(ME, &incoming, &placement).map(|it| it.role);
        assert_eq!(role(placement(ME, 4, Phase::Started)), Some(Role::Owner));
        assert_eq!(role(placement(OTHER, 3, Phase::Migrating { target: ME })), None);
        assert_eq!(role(placement(OTHER, 4, Phase::Started)), None);
        assert_eq!(role(placement(ME, 5, Phase::Started)), None);
    }
}
