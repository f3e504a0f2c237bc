//! Has the guests of this node's VMs have as much memory as the placements say, which change with the documents. Whatever
//! was cut off in between, an agent's end among it, is made up for: also where a guest has let go of memory, and the
//! document that was to say so was not committed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use proto::record::{Phase, Placement};
use proto::{Name, NodeId, Revision};

use crate::node::Node;
use crate::store::Versioned;
use crate::supervisor::RunningVm;

/// How soon a process that did not take it is told again.
const EVERY: Duration = Duration::from_secs(5);
/// Processes that are told at once.
const AT_ONCE: usize = 16;

/// For the agent's life.
pub async fn follow(node: Arc<Node>) {
    let mut board = node.board.subscribe();
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            changed = board.changed() => if changed.is_err() { return },
        }
        let placements = board.borrow_and_update().placements.clone();
        let changes = changes(node.id, &node.supervisor.running(), &placements);
        let told = changes.into_iter().map(|change| tell(&node, change));
        let told: Vec<_> = told.collect();
        futures::stream::iter(told).buffer_unordered(AT_ONCE).collect::<()>().await;
    }
}

/// What a VM's guest is to have, and since when.
#[derive(Debug)]
struct Change {
    vm: Name,
    bytes: u64,
    revision: Revision,
}

async fn tell(node: &Node, Change { vm, bytes, revision }: Change) {
    // Who holds it may be moving the VM: more than the target was told of would be more than it may take there. It is told
    // again soon.
    let Some(_job) = node.jobs.try_begin(&vm) else { return };
    match node.supervisor.set_memory(&vm, bytes, revision).await {
        Ok(lacks) => {
            tracing::info!(%vm, mib = bytes >> 20, lacks, "changed the guest's memory target")
        }
        Err(error) => tracing::warn!(%vm, "{error}"),
    }
}

/// Guests that are to have more or less than they were told last, or that may have less than they are to have.
fn changes(
    me: NodeId,
    running: &[RunningVm],
    placements: &BTreeMap<Name, Versioned<Placement>>,
) -> Vec<Change> {
    let change = |vm: &RunningVm| {
        let Versioned { value: placement, revision } = placements.get(&vm.name)?;
        // What moves is told where it comes to.
        let runs_here = placement.owner == me
            && placement.vm_id == vm.vm_id
            && placement.generation == vm.generation
            && placement.phase == Phase::Started;
        let differs = placement.memory_bytes != vm.memory_bytes || vm.memory_due;
        let (bytes, revision) = (placement.memory_bytes, *revision);
        (runs_here && differs).then(|| Change { vm: vm.name.clone(), bytes, revision })
    };
    running.iter().filter_map(change).collect()
}

#[cfg(test)]
mod tests {
    use proto::{Generation, Revision, VmId};

    use super::*;
    use crate::supervisor::VmState;

    #[test]
    fn only_what_runs_here_and_differs_is_told() {
        let vm_id = VmId(uuid::Uuid::from_u128(7));
        let mut running = RunningVm {
            name: "web".parse().unwrap(),
            vm_id,
            generation: Generation(3),
            ha: false,
            state: VmState::Running,
            migration_id: None,
            pid: 1,
            memory_bytes: 64 << 20,
            memory_due: false,
        };
        let told = |running: &RunningVm, change: fn(&mut Placement)| {
            let mut placement = Placement {
                generation: Generation(3),
                phase: Phase::Started,
                memory_bytes: 96 << 20,
                ..Placement::new(vm_id, NodeId(1))
            };
            change(&mut placement);
            let placement = Versioned { value: placement, revision: Revision(1) };
            let placements = BTreeMap::from([(running.name.clone(), placement)]);
            let changes = changes(NodeId(1), std::slice::from_ref(running), &placements);
            changes.into_iter().map(|change| change.bytes >> 20).collect::<Vec<_>>()
        };
        assert_eq!(told(&running, |_| ()), [96]);
        assert!(told(&running, |placement| placement.owner = NodeId(2)).is_empty());
        assert!(told(&running, |placement| placement.generation = Generation(4)).is_empty());
        assert!(told(&running, ha_manager::transition::begin_stop).is_empty());
        assert!(told(&running, |placement| placement.memory_bytes = 64 << 20).is_empty());
        running.memory_due = true;
        assert_eq!(told(&running, |placement| placement.memory_bytes = 64 << 20), [64]);
    }
}
