//! The thread that works for a running device.
//!
//! An [`Engine`] owns queues and backend; a [`Worker`] moves it into a thread, waits on its file
//! descriptors, and moves it back out when it is stopped. Between two calls of [`Engine::handle`]
//! an engine has nothing in flight, so stopping drains it.

use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::thread::JoinHandle;

use vmm_sys_util::epoll::{ControlOperation, Epoll, EpollEvent, EventSet};
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

use super::reserve::{self, Output};
use crate::gate::boottime_ns;

/// The token of the eventfd that ends a worker.
const STOP: u64 = u64::MAX;
/// The token with which an engine is woken at the time that it wanted.
pub(crate) const TIME: u64 = u64::MAX - 1;
/// Events taken with one epoll_wait.
const BATCH: usize = 16;

/// A file descriptor that wakes an engine while it can be read. Of several workers that wait for the same one, one
/// is woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Source {
    pub(crate) fd: RawFd,
    /// Handed to [`Engine::handle`]; below [`TIME`].
    pub(crate) token: u64,
}

/// The running half of a device.
pub(crate) trait Engine: Send + 'static {
    /// What wakes it, now. Asked again after each wake-up when [`Self::sources_changed`]. A descriptor stands for one
    /// file as long as the engine works.
    fn sources(&self) -> Vec<Source>;
    /// Whether [`Self::sources`] gives something else than before; asked after each wake-up.
    fn sources_changed(&mut self) -> bool {
        false
    }
    /// When to wake it with [`TIME`] although nothing comes, nanoseconds of `CLOCK_BOOTTIME`; asked before each wait.
    fn wake_ns(&self) -> Option<u64> {
        None
    }
    /// Whether its thread may end by itself; asked after each wake-up.
    fn is_done(&self) -> bool {
        false
    }
    /// Works on what `token` brought, a bounded amount; completes all that it begins.
    fn handle(&mut self, token: u64);
}

/// A running engine.
pub(crate) struct Worker<E> {
    /// Rung once, for good.
    stop: Arc<EventFd>,
    /// Its output is the engine.
    thread: Option<JoinHandle<Output>>,
    engine: PhantomData<fn() -> E>,
}

impl<E> std::fmt::Debug for Worker<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker").finish_non_exhaustive()
    }
}

impl<E: Engine> Worker<E> {
    /// Starts a thread called `name` (15 bytes of it are visible) for `engine`.
    pub(crate) fn start(name: &str, engine: E) -> io::Result<Self> {
        Self::start_until(Arc::new(EventFd::new(EFD_NONBLOCK)?), name, engine)
    }

    /// Starts another one. Whoever stops one of them stops all.
    pub(crate) fn start_another(&self, name: &str, engine: E) -> io::Result<Self> {
        Self::start_until(Arc::clone(&self.stop), name, engine)
    }

    fn start_until(stop: Arc<EventFd>, name: &str, engine: E) -> io::Result<Self> {
        let epoll = Epoll::new()?;
        let event = EpollEvent::new(EventSet::IN, STOP);
        epoll.ctl(ControlOperation::Add, stop.as_raw_fd(), event)?;
        let mut watched = Watched::default();
        watched.update(&epoll, &engine.sources())?;
        let engine = Box::new(engine);
        let work = move || -> Output { run::<E>(&epoll, watched, engine) };
        let thread = reserve::spawn(name, Box::new(work))?;
        Ok(Self { stop, thread: Some(thread), engine: PhantomData })
    }

    /// Has the thread end after what it is at, and does not wait for that.
    pub(crate) fn tell_to_stop(&self) {
        if let Err(error) = self.stop.write(1) {
            tracing::error!(%error, "cannot signal a device worker to stop");
        }
    }

    /// Whether the thread has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Ends the thread after what it is at and gives the engine back. `None` when the thread
    /// panicked, which is a bug in this crate.
    pub(crate) fn stop(mut self) -> Option<Box<E>> {
        let thread = self.thread.take()?;
        self.tell_to_stop();
        thread.join().ok()?.downcast::<E>().ok()
    }
}

impl<E> Drop for Worker<E> {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            // One that has ended by itself stops no other.
            if !thread.is_finished() {
                let _ = self.stop.write(1);
            }
            let _ = thread.join();
        }
    }
}

/// File descriptors that an epoll instance watches.
#[derive(Default)]
struct Watched(Vec<Source>);

impl Watched {
    /// Asks the system only for what is different: some sources come and go with every few frames.
    fn update(&mut self, epoll: &Epoll, sources: &[Source]) -> io::Result<()> {
        for old in self.0.iter().filter(|old| !sources.contains(old)) {
            epoll.ctl(ControlOperation::Delete, old.fd, EpollEvent::default())?;
        }
        for new in sources.iter().filter(|new| !self.0.contains(new)) {
            let event = EpollEvent::new(EventSet::IN | EventSet::EXCLUSIVE, new.token);
            epoll.ctl(ControlOperation::Add, new.fd, event)?;
        }
        self.0 = sources.to_vec();
        Ok(())
    }
}

fn run<E: Engine>(epoll: &Epoll, mut watched: Watched, mut engine: Box<E>) -> Box<E> {
    let mut events = [EpollEvent::default(); BATCH];
    loop {
        let limit_ms = engine.wake_ns().map_or(-1, |at_ns| ms_until(at_ns, boottime_ns()));
        let count = match epoll.wait(limit_ms, &mut events) {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => {
                tracing::error!(%error, "a device worker cannot wait for events and is exiting");
                return engine;
            }
        };
        // To stop comes first: what else there is waits in the rings.
        if events[..count].iter().any(|event| event.data() == STOP) {
            return engine;
        }
        for event in &events[..count] {
            engine.handle(event.data());
        }
        if engine.wake_ns().is_some_and(|at_ns| at_ns <= boottime_ns()) {
            engine.handle(TIME);
        }
        if engine.is_done() {
            return engine;
        }
        if engine.sources_changed()
            && let Err(error) = watched.update(epoll, &engine.sources())
        {
            tracing::error!(%error, "a device worker cannot wait for events and is exiting");
            return engine;
        }
    }
}

/// Whole milliseconds, rounded up: who wakes too early would have to wait again.
fn ms_until(at_ns: u64, now_ns: u64) -> i32 {
    i32::try_from(at_ns.saturating_sub(now_ns).div_ceil(1_000_000)).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::virtio::testing::wait;

    /// Has nothing to do, and ends at once if it may.
    struct Idle {
        ends: bool,
    }

    impl Engine for Idle {
        fn sources(&self) -> Vec<Source> {
            Vec::new()
        }
        fn wake_ns(&self) -> Option<u64> {
            self.ends.then_some(0)
        }
        fn is_done(&self) -> bool {
            self.ends
        }
        fn handle(&mut self, _: u64) {}
    }

    #[test]
    fn those_that_belong_together_are_stopped_together_and_end_alone() {
        let first = Worker::start("idle", Idle { ends: false }).unwrap();
        let brief = first.start_another("idle", Idle { ends: true }).unwrap();
        wait("one to end", || brief.has_ended());
        drop(brief);
        assert!(first.stop.read().is_err(), "nobody was told to stop");
        let other = first.start_another("idle", Idle { ends: false }).unwrap();
        first.tell_to_stop();
        wait("all to end", || first.has_ended() && other.has_ended());
    }

    #[test]
    fn nobody_is_woken_too_early() {
        let ms = [(0, 0), (5, 7), (1, 0), (1_000_000, 0), (1_000_001, 0), (u64::MAX, 0)];
        assert_eq!(ms.map(|(at_ns, now_ns)| ms_until(at_ns, now_ns)), [0, 0, 1, 1, 2, i32::MAX]);
    }
}
