//! A witness may be a very small machine, and runs no VMs: what only its start, its joining or an hour's work took of
//! memory goes back to the system. (Other agents keep theirs: it is locked, so that their leases do not wait for a disk.)

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use vm_process::text;

use crate::node::Node;

/// After this a start is over, and joining too, as a rule.
const SETTLED: Duration = Duration::from_secs(20);
const EVERY: Duration = Duration::from_secs(3600);
/// What the database writes out behind its caller's back is written by then.
const WRITTEN: Duration = Duration::from_secs(2);

static ALLOCATOR: OnceLock<fn()> = OnceLock::new();

/// How the program's allocator gives back what nobody uses. To be said once, before an agent is started.
pub fn allocator_gives_back(by: fn()) {
    // The first word counts: there is one allocator.
    let _ = ALLOCATOR.set(by);
}

/// Runs for the agent's life.
pub(crate) async fn stay_small(node: Arc<Node>) {
    let mut pause = SETTLED;
    loop {
        tokio::time::sleep(pause).await;
        node.store.drop_index().await;
        if let Err(error) = node.cluster().shrink().await {
            tracing::debug!("cannot shrink the memory of the database: {error}");
        }
        tokio::time::sleep(WRITTEN).await;
        if let Some(give_back) = ALLOCATOR.get() {
            give_back();
        }
        text::give_back();
        pause = EVERY;
    }
}
