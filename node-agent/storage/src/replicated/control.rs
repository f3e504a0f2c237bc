//! Finds the copies that need attention, and gives each a thread: when a peer dies, no disk may wait
//! for another's commit. Starts no program while nothing changes.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cluster::Consistency;
use proto_types::{Name, Revision};

use super::device::Device;
use super::helper::ResyncRequest;
use super::record::VolumeRecord;
use super::resource::{Resource, Session};
use super::turn::Turn;
use super::{lock, sweep};
use crate::block::Context;
use crate::thin::ThinPool;

const RETRY_FROZEN: Duration = Duration::from_millis(100);
const RETRY_UNSETTLED: Duration = Duration::from_secs(1);
const CHECK_SETTLED: Duration = Duration::from_secs(10);
const SWEEP_EVERY: Duration = Duration::from_secs(30);
const MAINTAIN_EVERY: Duration = Duration::from_millis(500);
/// A disk that fails within this time of its thin pool may have lost writes with it.
const DAMAGE_MEMORY: Duration = Duration::from_secs(120);

/// Each pool's thin pool and present `resync_rate`. A long job has an older definition.
static POOLS: Mutex<BTreeMap<Name, (ThinPool, u64)>> = Mutex::new(BTreeMap::new());
static DAMAGED_AT: Mutex<BTreeMap<Name, Instant>> = Mutex::new(BTreeMap::new());
static SHUT_DOWN: AtomicBool = AtomicBool::new(false);

pub(super) fn is_shut_down() -> bool {
    SHUT_DOWN.load(Ordering::Acquire)
}

/// The pool's present `resync_rate`.
pub(super) fn rate(context: &Context) -> u64 {
    lock(&POOLS)
        .get(&context.name)
        .map_or(context.spec.resync_bytes_per_second(), |(_, rate)| *rate)
}

pub(super) fn was_damaged(context: &Context) -> bool {
    lock(&DAMAGED_AT).get(&context.name).is_some_and(|at| at.elapsed() < DAMAGE_MEMORY)
}

/// Whether the thin pool has lost its last transaction, and is not repaired yet.
pub(super) fn is_damaged(context: &Context) -> bool {
    let is_damaged = ThinPool::of(context).status().is_ok_and(|status| status.is_damaged);
    if is_damaged {
        lock(&DAMAGED_AT).insert(context.name.clone(), Instant::now());
    }
    is_damaged
}

/// Creates the thin pool, also after a conversion has begun, and lets it grow.
fn maintain(context: &Context) -> Duration {
    let pool = ThinPool::of(context);
    let maintained = if pool.exists() {
        is_damaged(context);
        pool.maintain()
    } else if context.spec.is_thin() && context.is_served_here().unwrap_or(false) {
        pool.activate()
    } else {
        return CHECK_SETTLED;
    };
    maintained.map_or_else(
        |error| {
            tracing::debug!(pool = %context.name, "cannot maintain the thin pool: {error}");
            RETRY_UNSETTLED
        },
        |()| MAINTAIN_EVERY,
    )
}

/// Gives back the space of a pool that has left the configuration.
fn dissolve(context: Context) {
    Job::new().start((), move || {
        sweep::run(&context);
        if let Err(error) = ThinPool::of(&context).destroy_if_empty() {
            tracing::warn!(pool = %context.name, "cannot remove the thin pool: {error}");
        }
        Duration::ZERO
    });
}

/// Takes down the resources that no process uses, before the machine goes down. Their peers notice
/// at once, and the pools' file systems can be unmounted. Blocks.
pub fn shut_down() {
    let sessions = Session::all();
    let pools: Vec<ThinPool> = lock(&POOLS).values().map(|(pool, _)| pool.clone()).collect();
    if sessions.is_empty() && !pools.iter().any(ThinPool::exists) {
        return;
    }
    SHUT_DOWN.store(true, Ordering::Release);
    for (minor, session) in sessions {
        let resource = Resource::of(minor);
        let _turn = lock(&resource.turn);
        if let Err(error) = resource.control().and_then(|mut control| control.down()) {
            tracing::warn!("`{}/{}` stays up: {error}", session.pool, session.name);
        }
    }
    for error in pools.iter().filter(|it| it.exists()).filter_map(|it| it.shut_down().err()) {
        tracing::warn!("a thin pool stays up: {error}");
    }
}

/// Recurring work that also runs when its input changes, on one thread at a time.
#[derive(Debug)]
struct Job<T> {
    /// Returns when to run again.
    thread: Option<JoinHandle<Instant>>,
    last: Option<(T, Instant)>,
}

impl<T: PartialEq> Job<T> {
    fn new() -> Self {
        Self { thread: None, last: None }
    }

    fn is_running(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    fn is_due(&mut self, input: &T) -> bool {
        if self.is_running() {
            return false;
        }
        if let (Some(thread), Some((_, due))) = (self.thread.take(), &mut self.last) {
            *due = thread.join().unwrap_or_else(|_| Instant::now() + RETRY_UNSETTLED);
        }
        self.last.as_ref().is_none_or(|(last, due)| last != input || Instant::now() >= *due)
    }

    /// `work` returns the time until it should run again.
    fn start(&mut self, input: T, work: impl FnOnce() -> Duration + Send + 'static) {
        let thread = std::thread::Builder::new().name("replication".to_owned()).spawn(move || {
            let pause = work();
            Instant::now() + pause
        });
        self.thread =
            thread.inspect_err(|error| tracing::error!(%error, "cannot start a thread")).ok();
        self.last = Some((input, Instant::now()));
    }
}

/// The record's revision, the device, whether a resync waits, and when the thin pool was last damaged.
type Input = (Revision, Option<Device>, bool, Option<Instant>);

#[derive(Debug)]
struct Pool {
    context: Context,
    /// The volumes with a copy here: name, minor, revision.
    volumes: Vec<(String, u32, Revision)>,
    jobs: BTreeMap<u32, Job<Input>>,
    /// All the pool's records.
    revisions: Vec<Revision>,
    sweep: Job<Vec<Revision>>,
    /// Its input is whether new disks are thin.
    thin_pool: Job<bool>,
}

/// The state of this node's control loop. Its methods block briefly.
#[derive(Debug, Default)]
pub struct Dispatcher {
    pools: BTreeMap<Name, Pool>,
}

impl Dispatcher {
    pub fn is_empty(&self) -> bool {
        self.pools.is_empty()
    }

    /// Reads the records again. A pool that has left the configuration, or is unreadable there, is
    /// looked after as long as it has resources here.
    pub fn update(&mut self, contexts: Vec<Context>) {
        self.pools.retain(|name, pool| {
            let stays = contexts.iter().any(|context| context.name == *name)
                || pool.sweep.is_running()
                || pool.thin_pool.is_running()
                || Session::all().iter().any(|(_, session)| session.pool == *name);
            if !stays {
                dissolve(pool.context.clone());
            }
            stays
        });
        for context in contexts {
            let pool = self.pools.entry(context.name.clone()).or_insert_with(|| Pool {
                context: context.clone(),
                volumes: Vec::new(),
                jobs: BTreeMap::new(),
                revisions: Vec::new(),
                sweep: Job::new(),
                thin_pool: Job::new(),
            });
            pool.context = context;
        }
        self.pools.values_mut().for_each(Pool::read_records);
        let present = self.pools.iter().map(|(name, Pool { context, .. })| {
            (name.clone(), (ThinPool::of(context), context.spec.resync_bytes_per_second()))
        });
        *lock(&POOLS) = present.collect();
    }

    /// Starts the work that is due.
    pub fn poll(&mut self) {
        if self.is_empty() || is_shut_down() {
            return;
        }
        let (devices, waiting) =
            (Device::all().unwrap_or_default(), ResyncRequest::waiting_minors());
        for Pool { context, volumes, jobs, revisions, sweep, thin_pool } in self.pools.values_mut()
        {
            if thin_pool.is_due(&context.spec.is_thin()) {
                let context = context.clone();
                thin_pool.start(context.spec.is_thin(), move || maintain(&context));
            }
            let damaged_at = lock(&DAMAGED_AT).get(&context.name).copied();
            for (name, minor, revision) in volumes.iter() {
                let steady =
                    |it: &Device| Device { out_of_sync_bytes: 0, progress_percent: None, ..*it };
                let input = (
                    *revision,
                    devices.get(minor).map(steady),
                    waiting.contains(minor),
                    damaged_at,
                );
                let job = jobs.entry(*minor).or_insert_with(Job::new);
                if job.is_due(&input) {
                    let (context, name, minor) = (context.clone(), name.clone(), *minor);
                    job.start(input, move || look_after(&context, &name, minor));
                }
            }
            if sweep.is_due(revisions) {
                let context = context.clone();
                sweep.start(revisions.clone(), move || {
                    sweep::run(&context);
                    SWEEP_EVERY
                });
            }
        }
    }
}

impl Pool {
    fn read_records(&mut self) {
        let prefix = VolumeRecord::prefix(&self.context.name);
        let Ok(records) = self.context.list::<VolumeRecord>(&prefix, Consistency::Stale) else {
            return;
        };
        self.revisions = records.iter().map(|(_, _, revision)| *revision).collect();
        let me = self.context.me();
        let own = records.into_iter().filter(|(_, record, _)| record.copy_on(me).is_some());
        self.volumes = own.map(|(name, record, revision)| (name, record.minor, revision)).collect();
        let volumes = &self.volumes;
        self.jobs.retain(|minor, _| volumes.iter().any(|(_, own, _)| own == minor));
    }
}

fn look_after(context: &Context, name: &str, minor: u32) -> Duration {
    // `advance` reports its errors as the copy's problem.
    if Turn::take(context, name, minor).advance().unwrap_or(false) {
        CHECK_SETTLED
    } else if Device::read(minor).is_ok_and(|device| device.is_frozen()) {
        RETRY_FROZEN
    } else {
        RETRY_UNSETTLED
    }
}
