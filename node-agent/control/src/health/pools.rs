//! Asks shared storage for a few bytes, again and again. One that hangs (a network file system that
//! waits for its server) takes the thread that asked with it, and no other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use proto::Name;
use proto::record::PoolRecord;

use crate::storage::Pools;
use crate::storage::block::activation;

/// A pool that has not answered for so long is reported as lost. A server restart takes longer: the leader
/// recognizes one because all nodes report it, and moves nothing.
const LOST_AFTER: Duration = Duration::from_secs(20);
/// After a boot, a block pool loads modules and checks its metadata, and a probe may wait for that. This much of
/// the first activation does not count towards [`LOST_AFTER`].
const ACTIVATION_LIMIT: Duration = Duration::from_secs(120);

/// One pool's questions.
#[derive(Debug)]
struct Probe {
    record: PoolRecord,
    /// When it last answered, or was first asked.
    answered: Instant,
    /// A question is under way.
    asks: bool,
    first_asked: Instant,
}

impl Probe {
    fn new(record: PoolRecord, now: Instant) -> Self {
        Self { record, answered: now, asks: false, first_asked: now }
    }

    fn poll_lost(&mut self, now: Instant, is_activating: bool) -> bool {
        if is_activating {
            self.answered = self.answered.max(now.min(self.first_asked + ACTIVATION_LIMIT));
        }
        now.saturating_duration_since(self.answered) >= LOST_AFTER
    }
}

/// The questions under way and answered.
#[derive(Debug, Default)]
pub(super) struct Probes(Arc<Mutex<BTreeMap<Name, Probe>>>);

impl Probes {
    /// Probes each shared pool of node `me` that is not being probed. Returns those that are lost.
    pub(super) fn look(&mut self, pools: &Pools, me: &Name, now: Instant) -> BTreeSet<Name> {
        let is_mine = |name: &Name| pools.block(name).is_none_or(|pool| pool.includes(me));
        let records = pools.records().filter(|it| it.kind.is_shared() && is_mine(&it.name));
        let records: Vec<PoolRecord> = records.cloned().collect();
        let mut probes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        probes.retain(|_, probe| records.contains(&probe.record));
        for record in records {
            let new = Probe::new(record.clone(), now);
            let probe = probes.entry(record.name.clone()).or_insert(new);
            if !std::mem::replace(&mut probe.asks, true) {
                self.ask(pools.clone(), record);
            }
        }
        let lost = probes.iter_mut().filter_map(|(name, probe)| {
            let is_activating = pools.block(name).is_some() && activation::is_pending(name);
            probe.poll_lost(now, is_activating).then(|| name.clone())
        });
        lost.collect()
    }

    fn ask(&self, pools: Pools, record: PoolRecord) {
        let probes = self.0.clone();
        let name = record.name.clone();
        let thread = std::thread::Builder::new().name("pool-probe".to_owned());
        let asked = thread.spawn(move || {
            let answer = pools.probe(&record.name);
            if let Err(error) = &answer {
                tracing::debug!(pool = %record.name, "{error}");
            }
            let mut probes = probes.lock().unwrap_or_else(PoisonError::into_inner);
            // It may be another pool's by now, under the same name.
            if let Some(probe) = probes.get_mut(&record.name).filter(|it| it.record == record) {
                probe.asks = false;
                if answer.is_ok() {
                    probe.answered = Instant::now();
                }
            }
        });
        if let Err(error) = asked {
            tracing::warn!(pool = %name, %error, "cannot check whether the storage pool responds");
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::record::PoolKind;

    use super::*;
    use crate::storage::Pool;

    fn answered(probes: &Probes, name: &Name) -> bool {
        !probes.0.lock().unwrap()[name].asks
    }

    #[test]
    fn a_pool_that_is_being_activated_is_lost_only_if_that_fails_or_hangs() {
        let (name, begin) = ("data".parse().unwrap(), Instant::now());
        let record = PoolRecord { name, kind: PoolKind::Replicated, path: String::new() };
        let mut slow = Probe::new(record.clone(), begin);
        assert!(!slow.poll_lost(begin + LOST_AFTER * 3, true));
        assert!(!slow.poll_lost(begin + LOST_AFTER * 7 / 2, false), "the probe needs time too");
        assert!(slow.poll_lost(begin + LOST_AFTER * 4, false));
        let mut hung = Probe::new(record, begin);
        assert!(!hung.poll_lost(begin + ACTIVATION_LIMIT, true));
        assert!(hung.poll_lost(begin + ACTIVATION_LIMIT + LOST_AFTER, true));
    }

    #[test]
    fn a_pool_is_lost_when_it_has_not_answered_for_a_while_and_back_with_its_next_answer() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().to_str().unwrap().to_owned();
        let name: Name = "shared".parse().unwrap();
        let record = PoolRecord { name: name.clone(), kind: PoolKind::SharedDir, path };
        let mut probes = Probes::default();
        let begin = Instant::now();
        let me: Name = "n1".parse().unwrap();
        let mut look = |at: Duration| {
            let lost = probes.look(&Pools::new(vec![record.clone()]), &me, begin + at);
            while !answered(&probes, &name) {
                std::thread::yield_now();
            }
            lost
        };
        // A mount point without its mount.
        assert!(look(Duration::ZERO).is_empty());
        assert!(look(LOST_AFTER - Duration::from_secs(1)).is_empty());
        assert_eq!(look(LOST_AFTER), BTreeSet::from([name.clone()]));
        Pool::initialise(&record).unwrap();
        look(LOST_AFTER);
        assert!(look(Duration::from_secs(5)).is_empty());
        let other = PoolRecord { path: "/elsewhere".to_owned(), ..record.clone() };
        assert!(
            probes.look(&Pools::new(vec![other]), &me, begin).is_empty(),
            "it is asked from now on"
        );
        assert!(probes.look(&Pools::default(), &me, begin + LOST_AFTER).is_empty());
    }
}
