//! Keeps VMs and copies from starting to use an image while it is deleted or replaced.
//!
//! The holder writes its lock, and then looks for users. A commit that gives a VM an image compares
//! that image's lock record. A copy records its operation, and then reads the lock. So one side
//! always sees the other. Holders do not exclude each other. Below feature level 2 nothing is locked.
//!
//! A lock expires, and that does not stop its holder. So it is taken only when the storage is ready for
//! the destructive step, and a holder that then stalls gives up. See [`while_locked`].
//!
//! A record outlives its locks, so that a commit also notices a lock that has come and gone. Images
//! share a fixed number of records.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::{Consistency, StoreError, Txn};
use proto::{Level, Reason, Revision};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::Rejection;
use super::plan::{Plan, Present, extend};
use crate::failure::Failure;
use crate::host::clock::{boottime_ns, unix_ms};
use crate::storage::{Confirm, StorageError, image_uses};
use crate::store::{Store, json};

/// The lock of an agent that has crashed ends after this time.
const VALID_MS: u64 = 60_000;
const RENEW_EVERY: Duration = Duration::from_secs(15);
/// The oldest lock with which a change begins. The rest of its time is for that change, and for clocks that differ.
const FRESH_NS: u64 = VALID_MS / 2 * 1_000_000;

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    id: Uuid,
    image: String,
    until_unix_ms: u64,
}

/// A stored format: all releases must choose the same record.
fn key(image: &str) -> String {
    let hash = image.bytes().fold(0_u8, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte));
    format!("status/image-locks/{}", hash % 64)
}

/// The locks of a record that have not expired.
async fn read(
    store: &Store,
    key: &str,
    consistency: Consistency,
) -> Result<(Vec<Entry>, Revision), StoreError> {
    let (stored, _) = store.cluster().get(key, consistency).await?;
    let (revision, value) = stored.map(|kv| (kv.mod_revision, kv.value)).unwrap_or_default();
    let mut entries: Vec<Entry> = serde_json::from_slice(&value).unwrap_or_default();
    entries.retain(|entry| unix_ms() < entry.until_unix_ms);
    Ok((entries, revision))
}

/// Takes, renews or releases the lock `id`.
async fn write(store: &Store, image: &str, id: Uuid, is_held: bool) -> Result<(), Failure> {
    let key = key(image);
    cluster::retry_cas!(Failure::contended(format!("image `{image}`")), {
        let (mut entries, revision) = read(store, &key, Consistency::Linearizable).await?;
        entries.retain(|entry| entry.id != id);
        if is_held {
            let until_unix_ms = unix_ms().saturating_add(VALID_MS);
            entries.push(Entry { id, image: image.to_owned(), until_unix_ms });
        }
        let txn = Txn::new().if_revision(key.clone(), revision).put(key.clone(), json(&entries));
        if store.cluster().txn(txn).await?.committed() {
            return Ok(());
        }
    })
}

fn refuse_locked(entries: &[Entry], image: &str) -> Result<(), Failure> {
    if entries.iter().all(|entry| entry.image != image) {
        return Ok(());
    }
    Err(Failure::new(Reason::InUse, format!("image `{image}` is being deleted or replaced"))
        .with_remedy("try again in a minute"))
}

/// The lock of one image. If it is dropped, it is released in the background.
#[derive(Debug)]
pub struct ImageLock {
    /// [`boottime_ns`] before the lock was written.
    taken_ns: u64,
    keeper: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl ImageLock {
    /// The caller checks afterwards that the image is unused.
    pub async fn take(store: &Store, image: &str) -> Result<Self, Failure> {
        let taken_ns = boottime_ns();
        if store.cluster().level() < Level::TWO {
            return Ok(Self { taken_ns, keeper: None });
        }
        let id = Uuid::new_v4();
        match write(store, image, id, true).await {
            // A deletion may be the only way to free space, and a full store accepts no new VM.
            Err(failure) if failure.reason() == Reason::StoreFull => {
                return Ok(Self { taken_ns, keeper: None });
            }
            written => written?,
        }
        let (store, image) = (store.clone(), image.to_owned());
        let (stop, mut stopped) = oneshot::channel::<()>();
        let keeper = tokio::spawn(async move {
            let mut is_held = true;
            while is_held {
                is_held = tokio::time::timeout(RENEW_EVERY, &mut stopped).await.is_err();
                if let Err(failure) = write(&store, &image, id, is_held).await {
                    tracing::warn!(%image, "cannot renew or release the image's lock: {failure}");
                }
            }
        });
        Ok(Self { taken_ns, keeper: Some((stop, keeper)) })
    }

    /// Renewals do not count: the lock may have expired between two of them.
    fn check_fresh(&self, image: &str) -> Result<(), Failure> {
        let age_ns = boottime_ns().saturating_sub(self.taken_ns);
        if age_ns < FRESH_NS {
            return Ok(());
        }
        let cause = format!(
            "image `{image}` was not changed, because its lock may have expired while this node \
             stalled for {} s",
            age_ns / 1_000_000_000
        );
        Err(Failure::new(Reason::Conflict, cause).with_remedy("try again"))
    }

    pub async fn release(self) {
        let Some((stop, keeper)) = self.keeper else { return };
        drop(stop);
        // A lock that stays expires.
        let _ = keeper.await;
    }
}

/// Runs `change`, which deletes or replaces an image. Its confirmation calls `lock_unused`, which locks
/// the image and fails if it is in use. Blocks.
pub fn while_locked<T>(
    image: &str,
    lock_unused: impl Fn(&str) -> Result<ImageLock, Failure>,
    change: impl FnOnce(Confirm<'_>) -> Result<T, StorageError>,
) -> Result<T, Failure> {
    let (mut held, mut refusal) = (None::<ImageLock>, None::<Failure>);
    let changed = change(&mut || {
        let confirmed = lock_unused(image).and_then(|lock| held.insert(lock).check_fresh(image));
        confirmed.map_err(|failure| {
            let failure = refusal.insert(failure);
            StorageError::refused(failure.reason(), failure.to_string())
        })
    });
    if let Some(lock) = held {
        Handle::current().block_on(lock.release());
    }
    changed.map_err(|error| refusal.unwrap_or_else(|| error.into()))
}

/// For a copy of the image, once its operation is recorded.
pub(crate) async fn check_unlocked(store: &Store, image: &str) -> Result<(), Failure> {
    if store.cluster().level() < Level::TWO {
        return Ok(());
    }
    refuse_locked(&read(store, &key(image), Consistency::Linearizable).await?.0, image)
}

/// As [`guard`], for a transaction that gives a VM this image without a plan.
pub(crate) async fn guard_txn(store: &Store, image: &str, txn: Txn) -> Result<Txn, Failure> {
    let key = key(image);
    let (entries, revision) = read(store, &key, Consistency::Stale).await?;
    refuse_locked(&entries, image)?;
    Ok(txn.if_revision(key, revision))
}

/// Refuses a plan that gives a VM a locked image, and makes its transaction fail after a later lock.
/// Must come before the check that the images exist.
pub(super) async fn guard(
    store: &Store,
    present: &Present,
    plan: &mut Plan,
) -> Result<Option<Rejection>, StoreError> {
    let mut added = BTreeMap::<String, Vec<(String, String)>>::new();
    for (path, spec, _) in &plan.look_at {
        let before = present.spec(&spec.name);
        for used in image_uses(spec.get()) {
            let mut had = before.iter().flat_map(|before| image_uses(before.get()));
            if !had.any(|old| old.image == used.image) {
                let image = used.image.into_owned();
                added.entry(key(&image)).or_default().push((path.clone(), image));
            }
        }
    }
    for (key, images) in added {
        let (entries, revision) = read(store, &key, Consistency::Stale).await?;
        for (path, image) in &images {
            if let Err(failure) = refuse_locked(&entries, image) {
                return Ok(Some(Rejection::of(path, failure)));
            }
        }
        extend(plan, |txn| txn.if_revision(key, revision));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use cluster::Retention;
    use proto::{NodeId, VmSpec};

    use super::*;
    use crate::test_store::TestStore;

    /// The transaction that creates a VM with this CD-ROM. `None`: it is refused.
    async fn creation(store: &Store, image: &str) -> Option<Txn> {
        let text =
            format!("name = 'web'\nmemory = '64MiB'\nmachine = 'q35'\ncdroms = ['{image}']\n");
        let look_at = vec![("vms/web.toml".to_owned(), VmSpec::parse(&text).unwrap(), NodeId(1))];
        let mut plan = Plan { look_at, ..Plan::default() };
        let refusal = guard(store, &Present::default(), &mut plan).await.unwrap();
        refusal.is_none().then(|| plan.txn.put("notes/created", "1"))
    }

    #[tokio::test]
    async fn a_lock_stops_new_users_and_those_that_looked_before_it() {
        let test = TestStore::start(Retention::default()).await;
        let store = &test.store;
        let early = creation(store, "p/a.iso").await.unwrap();
        let disk_move = || guard_txn(store, "p/a.iso", Txn::new().put("notes/moved", "1"));
        let early_move = disk_move().await.unwrap();
        let lock = ImageLock::take(store, "p/a.iso").await.unwrap();
        assert_eq!(disk_move().await.err().unwrap().reason(), Reason::InUse);
        assert!(creation(store, "p/a.iso").await.is_none());
        assert_eq!(check_unlocked(store, "p/a.iso").await.unwrap_err().reason(), Reason::InUse);
        test.commit(creation(store, "p/b.iso").await.unwrap()).await;

        lock.release().await;
        assert!(!store.cluster().txn(early).await.unwrap().committed());
        assert!(!store.cluster().txn(early_move).await.unwrap().committed());
        test.commit(disk_move().await.unwrap()).await;
        test.commit(creation(store, "p/a.iso").await.unwrap()).await;

        // As a crashed agent leaves it.
        let image = "p/a.iso".to_owned();
        let expired = [Entry { id: Uuid::new_v4(), image, until_unix_ms: unix_ms() - 1 }];
        test.commit(Txn::new().put(key("p/a.iso"), json(&expired))).await;
        check_unlocked(store, "p/a.iso").await.unwrap();
        test.stop().await;
    }

    #[tokio::test]
    async fn a_change_is_confirmed_only_under_a_fresh_lock() {
        let test = TestStore::start(Retention::default()).await;
        for (stall_ns, expected) in [(0, Ok(())), (FRESH_NS, Err(Reason::Conflict))] {
            let store = test.store.clone();
            let run = move || {
                let runtime = Handle::current();
                let is_locked = || runtime.block_on(check_unlocked(&store, "p/a.iso")).is_err();
                let lock = |image: &str| {
                    let taken = runtime.block_on(ImageLock::take(&store, image));
                    taken.map(|it| ImageLock {
                        taken_ns: it.taken_ns.saturating_sub(stall_ns),
                        ..it
                    })
                };
                let changed = while_locked("p/a.iso", lock, |confirm| {
                    confirm()?;
                    assert!(stall_ns == 0 && is_locked());
                    Ok(())
                });
                assert!(!is_locked());
                changed.map_err(|failure| failure.reason())
            };
            assert_eq!(tokio::task::spawn_blocking(run).await.unwrap(), expected);
        }
        test.stop().await;
    }
}
