//! The threads that serve a queue of a disk.
//!
//! ```text
//!  doorbell ─► the next request is taken ─► it is done at once ──────────────────► used ring ─► the next one …
//!                                     ├───► a read is given to io_uring ───────────┤
//!                                     └───► the queue is left to others ─► it is done ─┘
//! ```
//! Each request is done by the thread that took it, but for reads that [`super::uring`] waits for. What the page cache answers
//! costs no switch between threads, and many are told to the driver by one interrupt. Who has to wait for the storage sees to
//! it first that another thread listens to the doorbell, and starts one if there is none. So there are as many threads as
//! requests that wait, and one more; those that nobody needs any more end.
//!
//! Invariants
//! - What was taken from the queue is done, or put back, before [`ServedQueue::stop`] returns. Requests that wait for
//!   space cannot be put back, because later ones may be done: they are returned as a [`Backlog`].
//! - A request that the disk's limits hold back is the last that was taken: nothing is taken before it has begun. So
//!   queues of one disk take turns, and none waits for ever.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::Instant;

use super::request::Access;
use super::space::{Postponed, RETRY_NS};
use super::task::Task;
use super::uring::{Done, Reader};
use super::{QUEUES, READS_MAX, THREADS_MAX};
use crate::gate::boottime_ns;
use crate::memory::GuestMemory;
use crate::virtio::DeviceQueue;
use crate::virtio::queue::{DRAIN_LIMIT, QueueBroken};
use crate::virtio::worker::{Engine, Source, TIME, Worker};

/// One that has had nothing to do for so long ends, if it is not the last.
const SPARE_NS: u64 = 10_000_000_000;
/// Threads of all disks, but for the first of each queue: a process has only so many.
const SPARE_MAX: u16 = 64;

static SPARE: AtomicU16 = AtomicU16::new(0);

/// The right to be one of them.
#[derive(Debug)]
pub(crate) struct Spare;

impl Spare {
    pub(crate) fn take() -> Option<Self> {
        let more = |count: u16| (count < SPARE_MAX).then_some(count + 1);
        SPARE.try_update(Ordering::AcqRel, Ordering::Acquire, more).ok().map(|_| Self)
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        SPARE.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The requests of a queue that wait for space.
pub(super) type Backlog = VecDeque<(Task, Option<Postponed>)>;

/// A queue and its threads.
#[derive(Debug)]
pub(super) struct ServedQueue(Option<Arc<Shared>>);

impl ServedQueue {
    /// Serves a queue, with one thread for the time being.
    ///
    /// # Errors
    /// There is none.
    pub(super) fn start(queue: DeviceQueue, access: Arc<Access>) -> io::Result<Self> {
        let shared = Arc::new(Shared::new(queue, access));
        shared.add_thread(None)?;
        Ok(Self(Some(shared)))
    }

    /// Retries the requests that [`Self::stop`] left.
    pub(super) fn resume(&self, backlog: Backlog) {
        if let Some(shared) = self.0.as_ref().filter(|_| !backlog.is_empty()) {
            let mut ring = shared.ring();
            ring.backlog.extend(backlog);
            ring.queue.ring_again();
        }
    }

    /// Has its threads end after what they are at, and does not wait for that.
    pub(super) fn tell_to_stop(&self) {
        if let Some(shared) = &self.0 {
            shared.tell_to_stop();
        }
    }

    /// Ends its threads after what they are at, and gives the queue back. `None` when one of them panicked over a
    /// request, which is a bug in this crate.
    pub(super) fn stop(mut self) -> Option<(DeviceQueue, Backlog)> {
        let shared = self.0.take()?;
        shared.end();
        let ring = Arc::into_inner(shared)?.ring.into_inner();
        let Ring { mut queue, held, taken, mut backlog, .. } =
            ring.unwrap_or_else(PoisonError::into_inner);
        if held.is_some() {
            queue.put_back(1);
        }
        if queue.needs_reset() {
            // The device is not started again, so nothing would retry them.
            backlog.clear();
        }
        (taken == 0).then_some((queue, backlog))
    }
}

impl Drop for ServedQueue {
    fn drop(&mut self) {
        if let Some(shared) = self.0.take() {
            shared.end();
        }
    }
}

/// What a queue's threads have in common.
#[derive(Debug)]
struct Shared {
    /// Which of the image's io_urings it uses.
    index: u16,
    name: String,
    /// The queue's, open as long as that is here.
    doorbell: RawFd,
    memory: GuestMemory,
    access: Arc<Access>,
    ring: Mutex<Ring>,
    pool: Mutex<Pool>,
}

#[derive(Debug, Default)]
struct Pool {
    workers: Vec<Worker<Server>>,
    /// From the first read on that is for it.
    reader: Option<Reader>,
    /// No more are started.
    ending: bool,
}

#[derive(Debug)]
struct Ring {
    queue: DeviceQueue,
    /// What was taken last, if the disk's limits hold it back.
    held: Option<Held>,
    /// Comes before all other requests, but not before `retry_ns`.
    backlog: Backlog,
    retry_ns: u64,
    /// Requests that are under way.
    taken: u16,
    /// Those of them that the reader has.
    reading: u16,
    threads: u16,
    /// Those of them that wait for the storage.
    waiting: u16,
}

#[derive(Debug)]
struct Held {
    task: Task,
    /// When it may begin, nanoseconds of `CLOCK_BOOTTIME`.
    begin_ns: u64,
    /// Who is woken for it.
    keeper: ThreadId,
}

/// What there is to do.
enum Next {
    Task(Task, Option<Postponed>),
    /// Nothing before this time; `None`: another thread is woken for that.
    Later(Option<u64>),
    Nothing,
}

impl Ring {
    fn next(&mut self, memory: &GuestMemory, access: &Access) -> Result<Next, QueueBroken> {
        if !self.backlog.is_empty() && self.retry_ns > boottime_ns() {
            return Ok(Next::Later(Some(self.retry_ns)));
        }
        if let Some((task, postponed)) = self.backlog.pop_front() {
            self.taken += 1;
            return Ok(Next::Task(task, postponed));
        }
        if let Some(Held { begin_ns, keeper, .. }) = self.held
            && begin_ns > boottime_ns()
        {
            let mine = keeper == thread::current().id();
            return Ok(Next::Later(mine.then_some(begin_ns)));
        }
        let task = match self.held.take() {
            Some(held) => held.task,
            None => {
                let Some(request) = self.queue.pop()? else { return Ok(Next::Nothing) };
                let task = Task::new(memory, request, access);
                let task = task.map_err(|reason| self.queue.fail(&reason))?;
                if let Some(begin_ns) = access.throttle.take(task.bytes(), boottime_ns) {
                    let keeper = thread::current().id();
                    self.held = Some(Held { task, begin_ns, keeper });
                    return Ok(Next::Later(Some(begin_ns)));
                }
                task
            }
        };
        self.taken += 1;
        Ok(Next::Task(task, None))
    }

    /// Whether a thread may end: another one listens.
    fn spares_one(&mut self) -> bool {
        let spares = self.threads - self.waiting > 1;
        self.threads -= u16::from(spares);
        spares
    }
}

impl Shared {
    fn new(queue: DeviceQueue, access: Arc<Access>) -> Self {
        Self {
            // The request queues of a SCSI controller do not start at 0.
            index: queue.index() % QUEUES,
            name: format!("blk-{}", queue.index()),
            doorbell: queue.doorbell().as_raw_fd(),
            memory: queue.memory().clone(),
            access,
            ring: Mutex::new(Ring {
                queue,
                held: None,
                backlog: Backlog::new(),
                retry_ns: 0,
                taken: 0,
                reading: 0,
                threads: 1,
                waiting: 0,
            }),
            pool: Mutex::default(),
        }
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pool(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tell_to_stop(&self) {
        let mut pool = self.pool();
        pool.ending = true;
        pool.workers.iter().for_each(Worker::tell_to_stop);
    }

    fn end(&self) {
        self.tell_to_stop();
        // Not under the lock: one of them may be about to start another.
        let workers = std::mem::take(&mut self.pool().workers);
        workers.into_iter().for_each(|worker| drop(worker.stop()));
        // Nobody gives it any more now.
        let reader = self.pool().reader.take();
        drop(reader);
    }

    /// Starts a thread, unless all are to end.
    fn add_thread(self: &Arc<Self>, spare: Option<Spare>) -> io::Result<()> {
        let mut pool = self.pool();
        if !pool.ending {
            pool.workers.retain(|worker| !worker.has_ended());
            let server = Server::new(self.clone(), spare);
            // Those that have ended since are still there: they must not keep files.
            let worker = match pool.workers.first() {
                Some(first) => first.start_another(&self.name, server),
                None => Worker::start(&self.name, server),
            };
            pool.workers.push(worker?);
        }
        Ok(())
    }

    /// Does what there is, for [`DRAIN_LIMIT`] at most (and one request). Gives the time at which the caller has to come
    /// back, if the disk's limits hold a request back.
    fn serve(self: &Arc<Self>) -> Result<Option<u64>, QueueBroken> {
        let begin = Instant::now();
        let mut ring = self.ring();
        ring.queue.acknowledge();
        loop {
            match ring.next(&self.memory, &self.access)? {
                Next::Nothing => {
                    ring.queue.rest()?;
                    return Ok(None);
                }
                Next::Later(begin_ns) => {
                    ring.queue.notify()?;
                    return Ok(begin_ns);
                }
                Next::Task(task, postponed) => {
                    drop(ring);
                    ring = self.complete(task, postponed)?;
                }
            }
            if begin.elapsed() >= DRAIN_LIMIT {
                ring.queue.notify()?;
                ring.queue.ring_again();
                return Ok(None);
            }
        }
    }

    /// Does a task and gives it back to the driver, unless it must wait for space.
    fn complete(
        self: &Arc<Self>,
        mut task: Task,
        postponed: Option<Postponed>,
    ) -> Result<MutexGuard<'_, Ring>, QueueBroken> {
        let at_once = self.access.do_at_once(&self.memory, &mut task);
        let waited = at_once.is_none();
        if waited {
            match self.give_to_reader(task) {
                Ok(()) => return Ok(self.ring()),
                Err(kept) => task = kept,
            }
        }
        let done = at_once.or_else(|| {
            self.leave_to_others();
            self.access.do_in_time(&self.memory, &mut task)
        });
        let mut ring = self.ring();
        ring.taken -= 1;
        ring.waiting -= u16::from(waited);
        let Some(done) = done else {
            ring.backlog.push_back((task, postponed.or_else(|| self.access.image.postpone())));
            ring.retry_ns = boottime_ns().saturating_add(RETRY_NS);
            return Ok(ring);
        };
        let written = done.map_err(|reason| ring.queue.fail(&reason))?;
        ring.queue.complete(task.head, written)?;
        if waited {
            ring.queue.notify()?;
        }
        Ok(ring)
    }

    /// Has io_uring wait for a read; gives a task back that is none for it, or one too many. And one that is alone:
    /// its own thread is done with it sooner.
    fn give_to_reader(self: &Arc<Self>, task: Task) -> Result<(), Task> {
        let Some(at) = self.access.place_for_uring(&task) else { return Err(task) };
        if self.ring().taken == 1 {
            return Err(task);
        }
        let mut pool = self.pool();
        if pool.reader.is_none() {
            let (shared, access, memory) = (self.clone(), self.access.clone(), self.memory.clone());
            match Reader::start(self.index, access, memory, move |done| shared.have_read(done)) {
                Ok(reader) => pool.reader = Some(reader),
                Err(error) => tracing::debug!(%error, "a disk reads without io_uring"),
            }
        }
        let mut ring = self.ring();
        let Some(reader) = pool.reader.as_ref().filter(|_| ring.reading < READS_MAX) else {
            return Err(task);
        };
        reader.give((task, at))?;
        ring.reading += 1;
        Ok(())
    }

    /// Gives reads back to the driver. A queue that is broken has said so.
    fn have_read(&self, done: Vec<Done>) {
        let mut ring = self.ring();
        for (head, answer) in done {
            ring.taken -= 1;
            ring.reading -= 1;
            let written = answer.map_err(|reason| ring.queue.fail(&reason));
            let _ = written.and_then(|written| ring.queue.complete(head, written));
        }
        let _ = ring.queue.notify();
    }

    /// Sees to it that another thread listens to the doorbell, as the caller is going to wait.
    fn leave_to_others(self: &Arc<Self>) {
        let mut ring = self.ring();
        // A ring that is broken has said so; what was taken from it is done all the same.
        let _ = ring.queue.rest();
        ring.waiting += 1;
        let alone = ring.waiting == ring.threads && ring.threads < THREADS_MAX;
        let Some(spare) = alone.then(Spare::take).flatten() else { return };
        ring.threads += 1;
        drop(ring);
        if let Err(error) = self.add_thread(Some(spare)) {
            tracing::debug!(%error, "a disk makes do with the threads that it has");
            self.ring().threads -= 1;
        }
    }
}

/// One of the threads.
#[derive(Debug)]
struct Server {
    shared: Arc<Shared>,
    /// It is one that comes and goes.
    spare: Option<Spare>,
    /// When what the disk's limits hold back may begin.
    next_ns: Option<u64>,
    /// When it ends, if nothing comes.
    end_ns: Option<u64>,
    done: bool,
}

impl Server {
    fn new(shared: Arc<Shared>, spare: Option<Spare>) -> Self {
        let end_ns = end_ns(spare.as_ref());
        Self { shared, spare, next_ns: None, end_ns, done: false }
    }
}

fn end_ns(spare: Option<&Spare>) -> Option<u64> {
    spare.map(|_| boottime_ns().saturating_add(SPARE_NS))
}

impl Engine for Server {
    fn sources(&self) -> Vec<Source> {
        vec![Source { fd: self.shared.doorbell, token: 0 }]
    }

    fn wake_ns(&self) -> Option<u64> {
        self.next_ns.or(self.end_ns)
    }

    fn is_done(&self) -> bool {
        self.done
    }

    fn handle(&mut self, token: u64) {
        let idle = token == TIME && self.next_ns.is_none();
        if idle && self.shared.ring().spares_one() {
            (self.spare, self.done) = (None, true);
            return;
        }
        self.next_ns = self.shared.serve().unwrap_or_else(|QueueBroken| {
            tracing::debug!(queue = %self.shared.name, "it rests until the device's reset");
            self.shared.ring().backlog.clear();
            None
        });
        self.end_ns = end_ns(self.spare.as_ref());
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::AtomicBool;

    use super::super::Image;
    use super::*;
    use crate::virtio::testing::Bench;

    fn access(bench: &Bench) -> Arc<Access> {
        let file = tempfile::tempfile().unwrap();
        file.set_len(4096).unwrap();
        Arc::new(Access {
            image: Arc::new(Image::from_file(file, Path::new("disk"), false).unwrap()),
            gate: Default::default(),
            serial: Default::default(),
            writeback: Arc::new(AtomicBool::new(true)),
            throttle: Arc::default(),
            signal: bench.signal.clone(),
            scsi: None,
            complained: AtomicBool::new(false),
        })
    }

    #[test]
    fn a_spare_thread_ends_when_it_is_idle_and_another_listens() {
        let bench = Bench::new(1);
        let shared = Arc::new(Shared::new(bench.queue(0), access(&bench)));
        let mut server = Server::new(shared.clone(), Spare::take());
        assert!(server.wake_ns().is_some_and(|at_ns| at_ns > boottime_ns()));
        shared.ring().threads = 2;
        shared.ring().waiting = 1;
        server.handle(TIME);
        assert!(!server.is_done(), "it is the only one that listens");
        shared.ring().waiting = 0;
        server.handle(0);
        assert!(!server.is_done(), "the doorbell rang");
        server.handle(TIME);
        assert!(server.is_done() && server.spare.is_none());
        assert_eq!(shared.ring().threads, 1);
        let first = Server::new(shared, None);
        assert_eq!(first.wake_ns(), None, "the first one stays");
    }
}
