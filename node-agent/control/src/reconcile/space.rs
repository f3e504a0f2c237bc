//! Keeps guests paused while a pool that they write is nearly full, and tells their processes which disks are thin.
//!
//! Pausing and resuming need no quorum and no commit. Only the events do, and they are written when that is possible.

mod round;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto::parse_image;
use proto::record::{Phase, PoolKind};
use proto::v1::SetStorageRequest;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinError, JoinSet};
use vm_process::DiskFile;

use self::round::Round;
use crate::host::telemetry::LastFailure;
use crate::node::Node;
use crate::storage::Pools;
use crate::storage::replicated::record::VolumeRecord;
use crate::store::UpdateError;
use crate::store::events::stamped;
use crate::supervisor::{RunningVm, WrittenDisks};

const EVERY: Duration = Duration::from_millis(500);
/// An unchanged request that names a disk is repeated: the disk may have been opened again under the same path.
const REPEAT: Duration = Duration::from_secs(5);
/// Events of one VM that can wait for the store.
const EVENTS: usize = 8;

/// Runs for the agent's life. Each VM has a task, so that a hung process delays no other.
pub async fn follow(node: Arc<Node>) {
    let rounds = watch::Sender::new(Arc::new(Round::default()));
    let (mut tasks, mut known) = (JoinSet::new(), BTreeSet::new());
    loop {
        tokio::time::sleep(EVERY).await;
        while tasks.try_join_next().is_some() {}
        let before = std::mem::take(&mut known);
        for vm in node.supervisor.running() {
            known.insert(vm.pid);
            if !before.contains(&vm.pid) {
                let (events, pending) = mpsc::channel(EVENTS);
                tasks.spawn(record(node.clone(), vm.clone(), pending));
                tasks.spawn(follow_vm(node.clone(), vm, rounds.subscribe(), events));
            }
        }
        if !known.is_empty()
            && let Ok(pools) = node.store.open_pools(Consistency::Stale).await
        {
            rounds.send_replace(Arc::new(Round::new(pools)));
        }
    }
}

/// Ends with the VM's process.
async fn follow_vm(
    node: Arc<Node>,
    RunningVm { name: vm, pid, .. }: RunningVm,
    mut rounds: watch::Receiver<Arc<Round>>,
    events: mpsc::Sender<String>,
) {
    let supervisor = &node.supervisor;
    let is_alive = || supervisor.get(&vm).is_some_and(|now| now.pid == pid);
    let (mut disks, mut failure) = (WrittenDisks::default(), LastFailure::default());
    let mut told: Option<(SetStorageRequest, Instant)> = None;
    let mut was_paused = false;
    while rounds.changed().await.is_ok() && is_alive() {
        supervisor.update_written_disks(&vm, &mut disks);
        let round = Arc::clone(&rounds.borrow());
        let Ok(request) = describe(&node, &round, &disks.files).await else { continue };
        let declares = !(request.thin_paths.is_empty() && request.sparse_paths.is_empty());
        let is_known = told
            .as_ref()
            .is_some_and(|(it, at)| *it == request && (!declares || at.elapsed() < REPEAT));
        if was_paused || !request.shortage.is_empty() || !is_known {
            let result = supervisor.set_storage(&vm, &request, node.cluster().level()).await;
            told = result.is_ok().then(|| (request, Instant::now()));
            if let Err(error) = result
                && is_alive()
                && failure.note(&error)
            {
                tracing::warn!("{error}");
            }
        }
        let reason = supervisor.space_reason(&vm);
        if was_paused != reason.is_some() && is_alive() {
            was_paused = reason.is_some();
            let event = match reason {
                Some(reason) => format!("paused: {reason}"),
                None => "no longer waiting for storage space".to_owned(),
            };
            tracing::warn!(%vm, "{event}");
            // The log has those for which there is no room.
            let _ = events.try_send(stamped(&event));
        }
    }
}

async fn describe(
    node: &Node,
    round: &Round,
    disks: &[DiskFile],
) -> Result<SetStorageRequest, JoinError> {
    let mut request = SetStorageRequest::default();
    for disk in disks {
        if request.shortage.is_empty() {
            request.shortage = round.shortage(&disk.image).await?.unwrap_or_default();
        }
        // The launch file may still list an unplugged disk, whose device name was reused.
        if disks.iter().filter(|it| it.path == disk.path).count() > 1 {
            continue;
        }
        match backing(node, &round.pools, &disk.image).await {
            Some(Backing::Thin) => request.thin_paths.push(disk.path.display().to_string()),
            Some(Backing::Sparse) => request.sparse_paths.push(disk.path.display().to_string()),
            None => {}
        }
    }
    Ok(request)
}

enum Backing {
    Thin,
    Sparse,
}

async fn backing(node: &Node, pools: &Pools, image: &str) -> Option<Backing> {
    let (pool, volume) = parse_image(image).ok()?;
    let context = pools.block(&pool)?;
    if context.spec.kind != PoolKind::Replicated {
        let is_thin = matches!(context.spec.kind, PoolKind::LvmThin | PoolKind::Zfs);
        return is_thin.then_some(Backing::Thin);
    }
    let key = VolumeRecord::key(&pool, volume);
    let record = node.store.record::<VolumeRecord>(&key, Consistency::Stale).await.ok()??;
    match record.value.thin {
        true => Some(Backing::Thin),
        false => context.spec.vg.is_none().then_some(Backing::Sparse),
    }
}

/// Adds events to the VM's history.
pub(super) async fn record(node: Arc<Node>, vm: RunningVm, mut events: mpsc::Receiver<String>) {
    let text = |event: &String| event.split_once(' ').map(|(_time, text)| text.to_owned());
    while let Some(event) = events.recv().await {
        loop {
            let noted = node.store.update_placement(&vm.name, |placement| {
                let runs_here = placement.owner == node.id
                    && placement.vm_id == vm.vm_id
                    && matches!(placement.phase, Phase::Starting | Phase::Started);
                // The previous agent may have written it.
                if !runs_here || placement.events.last().and_then(text) == text(&event) {
                    return Err("the event is not needed".to_owned());
                }
                placement.note(event.clone());
                Ok(())
            });
            if matches!(noted.await, Ok(_) | Err(UpdateError::Refused(..))) || events.is_closed() {
                break;
            }
            tokio::time::sleep(REPEAT).await;
        }
    }
}
