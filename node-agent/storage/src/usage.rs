//! Measures a pool for a request that must be answered even when the pool's server hangs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use proto_types::record::PoolRecord;

use super::{PoolUsage, Pools, StorageError};

const LIMIT: Duration = Duration::from_secs(3);
/// A block pool may be measured by a program that first connects to its storage.
const BLOCK_LIMIT: Duration = Duration::from_secs(15);

/// Held by the thread that measures a path, so that a hung server holds one thread however often it is asked.
type Turn = Arc<tokio::sync::Mutex<()>>;
static TURNS: Mutex<BTreeMap<String, Turn>> = Mutex::new(BTreeMap::new());

/// The pool's space, or why this node cannot use the pool.
pub async fn usage(record: &PoolRecord) -> Result<PoolUsage, StorageError> {
    usage_of(&Pools::new(vec![record.clone()]), record).await
}

/// The same for any kind of pool.
pub async fn usage_of(pools: &Pools, record: &PoolRecord) -> Result<PoolUsage, StorageError> {
    let (limit, what) = match record.kind.capabilities().block {
        true => (BLOCK_LIMIT, "its storage"),
        false => (LIMIT, record.path.as_str()),
    };
    let (pools, name) = (pools.clone(), record.name.clone());
    let measured = within(limit, &record.path, move || pools.open(&name)?.usage()).await;
    measured.unwrap_or_else(|| {
        let reason = format!("{what} does not answer: check its server and the network");
        Err(StorageError::unavailable(record.name.clone(), reason))
    })
}

pub(crate) async fn within<T: Send + 'static>(
    limit: Duration,
    path: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let turn = {
        let mut turns = TURNS.lock().unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(turns.entry(path.to_owned()).or_default())
    };
    let done = async {
        let turn = turn.lock_owned().await;
        let (sender, result) = tokio::sync::oneshot::channel();
        // Not one of the runtime's threads: it waits for those when the agent stops.
        let thread = std::thread::Builder::new().name("pool-usage".to_owned());
        let run = move || {
            drop(sender.send(work()));
            drop(turn);
        };
        thread.spawn(run).ok()?;
        result.await.ok()
    };
    tokio::time::timeout(limit, done).await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_pool_holds_one_thread_and_no_request() {
        let (short, long) = (Duration::from_millis(50), Duration::from_secs(20));
        let (release, hang) = std::sync::mpsc::channel::<()>();
        assert_eq!(within(short, "/hung", move || hang.recv().is_ok()).await, None);
        assert_eq!(within(short, "/hung", || 1).await, None, "no second thread is started");
        assert_eq!(within(long, "/other", || 2).await, Some(2));
        drop(release);
        assert_eq!(within(long, "/hung", || 3).await, Some(3));
    }
}
