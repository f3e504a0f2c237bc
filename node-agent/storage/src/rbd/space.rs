//! The space of a Ceph pool. `ceph df` is slow, so its answer is kept for a while.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto_types::Name;
use proto_types::documents::PoolSpec;
use serde::Deserialize;

use super::Result;
use super::client::{Client, ceph_pool};
use crate::block::Context;
use crate::{PoolUsage, StorageError};

const VALID_FOR: Duration = Duration::from_secs(20);
/// After this time, a caller gets the previous answer if there is one.
const PATIENCE: Duration = Duration::from_secs(1);
/// Ceph's figures trail the writes: the OSDs report to the manager periodically, and the manager to the monitors.
const REPORTING_DELAY: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct Answer {
    spec: PoolSpec,
    at: Instant,
    space: std::result::Result<PoolUsage, String>,
}

#[derive(Debug, Default)]
struct Entry {
    is_measuring: bool,
    answer: Option<Answer>,
}

type Entries = BTreeMap<Name, Entry>;
static ENTRIES: Mutex<Entries> = Mutex::new(BTreeMap::new());
static MEASURED: Condvar = Condvar::new();

fn entries() -> MutexGuard<'static, Entries> {
    ENTRIES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn answer<'a>(entries: &'a Entries, context: &Context) -> Option<&'a Answer> {
    entries.get(&context.name)?.answer.as_ref().filter(|answer| answer.spec == context.spec)
}

/// A recent answer, if there is one. Does not wait.
pub(super) fn last_known(context: &Context) -> Option<PoolUsage> {
    let entries = entries();
    answer(&entries, context).filter(|it| it.at.elapsed() < VALID_FOR)?.space.clone().ok()
}

/// Both figures are 0 if the Ceph cluster has no manager.
pub(super) fn usage(context: &Context) -> Result<PoolUsage> {
    let mut all = entries();
    let age = answer(&all, context).map(|answer| answer.at.elapsed());
    if age.is_none_or(|age| age >= VALID_FOR) {
        let entry = all.entry(context.name.clone()).or_default();
        if !entry.is_measuring {
            let (thread, owned) = (std::thread::Builder::new(), context.clone());
            let spawned = thread.name("ceph-df".to_owned()).spawn(move || refresh(&owned));
            spawned.map_err(StorageError::io("measuring", ceph_pool(context)))?;
            entry.is_measuring = true;
        }
        let limit = if age.is_some() { PATIENCE } else { crate::STORAGE_LIMIT };
        let is_measuring =
            |all: &mut Entries| all.get(&context.name).is_some_and(|entry| entry.is_measuring);
        let waited = MEASURED.wait_timeout_while(all, limit, is_measuring);
        all = waited.unwrap_or_else(PoisonError::into_inner).0;
    }
    let space = answer(&all, context).map(|answer| answer.space.clone());
    let space = space.unwrap_or_else(|| Err("`ceph df` has not answered yet".to_owned()));
    space.map_err(|reason| context.unavailable(reason))
}

/// Replaces the kept answer with one that includes the writes so far.
pub(super) fn catch_up(context: &Context) {
    std::thread::sleep(REPORTING_DELAY);
    refresh(context);
}

fn refresh(context: &Context) {
    let measure = || -> Result<PoolUsage> {
        let client = Client::new(context)?;
        let report: Report = client.parse(&client.ceph(&["df", "--format=json"])?)?;
        Ok(report.usage(ceph_pool(context)))
    };
    let space = measure().map_err(|error| {
        error.unavailable_because().map_or_else(|| error.to_string(), str::to_owned)
    });
    let answer = Some(Answer { spec: context.spec.clone(), at: Instant::now(), space });
    entries().insert(context.name.clone(), Entry { is_measuring: false, answer });
    MEASURED.notify_all();
}

/// The output of `ceph df`.
#[derive(Debug, Deserialize)]
struct Report {
    pools: Vec<ReportedPool>,
}

#[derive(Debug, Deserialize)]
struct ReportedPool {
    name: String,
    stats: Stats,
}

/// In bytes of data, without Ceph's replicas.
#[derive(Debug, Default, Clone, Copy, Deserialize)]
struct Stats {
    stored: u64,
    max_avail: u64,
}

impl Report {
    fn usage(&self, pool: &str) -> PoolUsage {
        let found = self.pools.iter().find(|reported| reported.name == pool);
        let Stats { stored, max_avail } = found.map(|found| found.stats).unwrap_or_default();
        PoolUsage { capacity_bytes: stored.saturating_add(max_avail), free_bytes: max_avail }
    }
}
