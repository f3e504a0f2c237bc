//! Removes the run directories of deleted and renamed VMs. Their logs would otherwise fill `/run` until a reboot.

use std::sync::Arc;
use std::time::Duration;

use crate::node::Node;

const EVERY: Duration = Duration::from_secs(10);

/// Runs for the agent's life.
pub async fn follow(node: Arc<Node>) {
    loop {
        tokio::time::sleep(EVERY).await;
        let (names, view) = (node.supervisor.run_directories(), node.board.view());
        if view.revision.0 == 0 {
            continue;
        }
        for vm in names.iter().filter(|vm| !view.placements.contains_key(*vm)) {
            // The job keeps a new VM of that name from starting meanwhile.
            if let Some(_job) = node.jobs.try_begin(vm)
                && let Err(error) = node.supervisor.forget(vm)
            {
                tracing::debug!(%vm, "cannot remove its run directory: {error}");
            }
        }
    }
}
