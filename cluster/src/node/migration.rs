//! Runs the database migrations that the cluster's feature level allows.

use super::Node;
use crate::host::blocking;

/// Steps of about 1 MiB in one turn, which leaves the disk free for Raft in between.
const STEPS: usize = 16;

/// One turn, once a second. A failed step changes nothing and is repeated in the next turn.
pub(super) async fn resume(node: &Node) {
    let level = node.machine.level();
    for _ in 0..STEPS {
        if node.db.disk_low() || !node.db.needs_migration(level) {
            return;
        }
        let db = node.db.clone();
        let step = blocking(node.db.host(), move || db.migrate(level)).await;
        if let Err(error) = step.and_then(|step| step) {
            tracing::warn!(%error, "cannot migrate the database; retrying");
            return;
        }
    }
}
