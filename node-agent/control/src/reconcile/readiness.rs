//! Whether VMs that others are started after serve yet: their guest agent answers, or a port, as their documents say
//! (`ha.ready`). The VM's owner asks, and writes it into the placement once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Consistency;
use futures::StreamExt as _;
use ha_manager::owner::READY_LIMIT_MS;
use proto::record::{Phase, Placement};
use proto::{Generation, LifeSign, Name};
use tokio::net::TcpStream;

use crate::node::Node;
use crate::store::events::stamped;
use crate::store::{RecordError, Versioned};

const ASK_EVERY: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_millis(READY_LIMIT_MS);
/// VMs that are asked at once.
const AT_ONCE: usize = 16;

/// What a VM answers to once it serves; `None`: that it runs is enough.
///
/// # Errors
/// The configuration cannot be read.
pub async fn sign(node: &Node, vm: &Name) -> Result<Option<LifeSign>, RecordError> {
    let document = node.store.document(vm, Consistency::Stale).await?;
    let spec = document.and_then(|document| crate::store::lenient::vm_spec(&document.value).ok());
    Ok(spec.and_then(|spec| spec.ha.ready))
}

/// Asks those that are waited for, for the agent's life.
pub async fn follow(node: Arc<Node>) {
    let mut since: BTreeMap<(Name, Generation), Instant> = BTreeMap::new();
    let mut board = node.board.subscribe();
    let mut ticks = tokio::time::interval(ASK_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let waited: Vec<(Name, Versioned<Placement>)> = board
            .borrow_and_update()
            .placements
            .iter()
            .filter(|(_, placement)| {
                let placement = &placement.value;
                placement.unready && placement.owner == node.id && placement.phase == Phase::Started
            })
            .map(|(name, placement)| (name.clone(), placement.clone()))
            .collect();
        let key = |(name, placement): &(Name, Versioned<Placement>)| {
            (name.clone(), placement.value.generation)
        };
        let keys: Vec<_> = waited.iter().map(key).collect();
        since.retain(|known, _| keys.contains(known));
        if waited.is_empty() {
            if board.changed().await.is_err() {
                return;
            }
            continue;
        }
        let asked = waited.into_iter().map(|(name, placement)| {
            let first = since.entry((name.clone(), placement.value.generation));
            let waits = first.or_insert_with(Instant::now).elapsed();
            ask(&node, name, placement, waits)
        });
        let asked: Vec<_> = asked.collect();
        futures::stream::iter(asked).buffer_unordered(AT_ONCE).collect::<()>().await;
    }
}

async fn ask(node: &Node, name: Name, placement: Versioned<Placement>, waits: Duration) {
    let event = match sign(node, &name).await {
        Err(_) => return,
        Ok(None) => "runs: that is enough, by its document".to_owned(),
        Ok(Some(sign)) => {
            let by = match sign {
                LifeSign::Port(address) => format!("at {address}"),
                LifeSign::GuestAgent => "by its guest agent".to_owned(),
            };
            match answers(node, &name, sign).await {
                true => format!("answers {by}"),
                false if waits >= LIMIT => format!(
                    "has not answered {by} for {} s: the VMs that wait for it are started anyway",
                    waits.as_secs()
                ),
                false => return,
            }
        }
    };
    let mut answered = placement.value;
    answered.unready = false;
    answered.note(stamped(&event));
    // Where it has changed meanwhile, it is asked again.
    if let Err(error) = node.store.put_placement_at(&name, placement.revision, &answered).await {
        tracing::debug!(vm = %name, "cannot record that the VM is ready: {error}");
    }
}

async fn answers(node: &Node, vm: &Name, sign: LifeSign) -> bool {
    match sign {
        LifeSign::Port(address) => {
            let answer = tokio::time::timeout(ASK_EVERY, TcpStream::connect(address)).await;
            answer.is_ok_and(|connected| connected.is_ok())
        }
        // What its process said last may be some seconds old.
        LifeSign::GuestAgent => {
            node.supervisor.status(vm).await.is_ok()
                && node.supervisor.guest_agent(vm).is_some_and(|agent| agent.answers)
        }
    }
}
