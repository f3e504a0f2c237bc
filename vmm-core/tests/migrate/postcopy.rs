//! VMs that run before all of their memory has come, with real page faults.

use std::io::{self, Read, Write};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use vm_memory::Bytes;
use vmm_core::memory::GuestMemory;
use vmm_core::memory::fault::Userfault;
use vmm_core::migrate::{
    CancelToken, Commit, Connector, Fetching, IncomingVm, Migrated, MigrationVm, Outcome,
    PAGE_SIZE, PageRun, Phase, Progress, SourceError, SourceOptions, Stream, StreamError,
    TargetError, TargetOptions, VmError, migrate, receive,
};

use super::fake::{FakeIncoming, FakeVm, contents, fill, memory, page_address};
use super::hostile::frame;
use super::pipe::{PipeAcceptor, PipeConnector, Side, pipes};
use super::{Hooks, assert_runs, migrate_over, source_options, target_options};

const PAGES: u64 = 4096; // 16 MiB
const LIMIT: Duration = Duration::from_secs(30);

/// So little bandwidth that no pause is short enough.
fn options(faults: Userfault) -> (SourceOptions, TargetOptions) {
    let from = SourceOptions {
        post_copy: true,
        throttle_limit_percent: 0,
        downtime_limit: Duration::from_millis(5),
        bandwidth_limit_bytes_s: NonZeroU64::new(24 << 20),
        data_connections: Some(2),
        ..source_options()
    };
    (from, TargetOptions { faults: Some(Arc::new(faults)), ..target_options() })
}

fn open() -> Option<Userfault> {
    Userfault::open()
        .inspect_err(|error| {
            crate::skip::this_test(&format!("userfaultfd cannot be opened: {error}"))
        })
        .ok()
}

/// A VM whose state cannot be restored without its last page.
struct Touching(FakeIncoming);

impl IncomingVm for Touching {
    fn memory(&self) -> &GuestMemory {
        &self.0.memory
    }

    fn restore_state(&mut self, state: &[u8]) -> Result<(), VmError> {
        let _: u64 = self.0.memory.read_obj(page_address(&self.0.memory, PAGES - 1))?;
        self.0.restore_state(state)
    }
}

/// What became of a move.
struct Moved {
    migrated: Migrated,
    progress: Vec<Progress>,
    fetched: Result<(), TargetError>,
}

/// Moves a VM whose guest writes faster than the connections carry. `running` is done at the target while memory is
/// missing.
fn move_ahead(
    vm: &Arc<FakeVm>,
    (from, to): (&SourceOptions, &TargetOptions),
    (mut connector, mut acceptor): (impl Connector, PipeAcceptor),
    running: impl FnOnce(&GuestMemory, &Fetching) + Send,
) -> Moved {
    fill(vm.memory(), PAGES);
    // Where time is short, most of what is missing is so for that reason alone.
    let written = if from.precopy_limit.is_some() { 16 } else { PAGES };
    let guest = vm.run(written, 512, Duration::from_micros(200));
    let mut hooks = Hooks::committing();
    let (migrated, fetched) = thread::scope(|scope| {
        let target = scope.spawn(move || {
            let incoming = Touching(FakeIncoming::new(memory(PAGES)));
            let mut ready = receive(incoming, &mut acceptor, to).unwrap();
            let missing = ready.missing.take().expect("all memory came before the VM ran");
            let status = missing.status();
            let fetcher = thread::spawn(move || missing.fetch(&mut acceptor, |_| ()));
            assert_eq!(ready.wait_outcome(LIMIT), Outcome::Committed);
            ready.announce_running();
            running(&ready.vm.0.memory, &status);
            fetcher.join().unwrap()
        });
        let migrated = migrate(vm.as_ref(), &mut connector, from, &mut hooks).unwrap();
        (migrated, target.join().unwrap())
    });
    drop(guest);
    assert_eq!(vm.seen().resumed, 0, "a committed source never resumes");
    Moved { migrated, progress: hooks.progress, fetched }
}

#[test]
fn what_the_first_round_had_no_time_for_is_fetched() {
    let Some(faults) = open() else { return };
    let (from, to) = options(faults);
    let from = SourceOptions { precopy_limit: Some(Duration::from_millis(1)), ..from };
    let vm = Arc::new(FakeVm::new(memory(PAGES)));
    let ends = pipes(Arc::default(), Arc::default());
    let moved = move_ahead(&vm, (&from, &to), ends, |memory, _| {
        assert!(contents(memory) == contents(vm.memory()), "memory differs");
    });
    moved.fetched.unwrap();
    let stop = moved.progress.iter().find(|now| now.phase == Phase::StopAndCopy).unwrap();
    assert!(stop.bytes < PAGES * PAGE_SIZE / 2, "the round went on: {stop:?}");
}

#[test]
fn what_is_touched_comes_at_once_and_the_rest_by_itself() {
    let Some(faults) = open() else { return };
    let (from, to) = options(faults);
    let vm = Arc::new(FakeVm::new(memory(PAGES)));
    let ends = pipes(Arc::default(), Arc::default());
    let moved = move_ahead(&vm, (&from, &to), ends, |memory, status| {
        assert!(status.missing_bytes() > 0, "the background was quicker than it may be");
        // From the end, where the background comes last.
        for index in (0..PAGES).rev().step_by(97) {
            let word = |memory: &GuestMemory| -> u64 {
                memory.read_obj(page_address(memory, index)).unwrap()
            };
            assert_eq!(word(memory), word(vm.memory()), "page {index}");
        }
        // What the guest changes here is not undone by what still comes.
        let changed = page_address(memory, PAGES / 2);
        memory.write_obj(77_u64, changed).unwrap();
        // Whoever waited may read a page a moment before that is noted.
        let begin = Instant::now();
        while !status.longest_wait().is_zero() {
            assert!(begin.elapsed() < LIMIT, "somebody still waits: {status:?}");
            thread::yield_now();
        }
        while status.missing_bytes() > 0 {
            assert!(begin.elapsed() < LIMIT, "{status:?}");
            thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(memory.read_obj::<u64>(changed).unwrap(), 77);
        memory.write_obj(vm.memory().read_obj::<u64>(changed).unwrap(), changed).unwrap();
        assert!(contents(memory) == contents(vm.memory()), "memory differs");
    });
    moved.fetched.unwrap();
    assert!(moved.migrated.downtime.is_some() && moved.migrated.unfetched_bytes == 0);
    let seen: Vec<_> =
        moved.progress.iter().filter(|progress| progress.phase == Phase::PostCopy).collect();
    assert!(seen.iter().any(|progress| progress.remaining_bytes > 0), "{seen:?}");
    assert!(seen.iter().any(|progress| progress.faults > 0), "{seen:?}");
}

#[test]
fn what_the_guest_gives_back_does_not_come_any_more() {
    /// At the end, where the background comes last.
    const GIVEN: u64 = 512;
    let Some(faults) = open() else { return };
    let (from, to) = options(faults);
    let vm = Arc::new(FakeVm::new(memory(PAGES)));
    let ends = pipes(Arc::default(), Arc::default());
    let moved = move_ahead(&vm, (&from, &to), ends, |memory, status| {
        let word = |memory: &GuestMemory, index| -> u64 {
            memory.read_obj(page_address(memory, index)).unwrap()
        };
        let first = page_address(memory, PAGES - GIVEN).0 / PAGE_SIZE;
        status.release(PageRun { first, count: GIVEN }).unwrap();
        assert!(status.missing_bytes() > 0, "the background was quicker than it may be");
        assert!((PAGES - GIVEN..PAGES).all(|index| word(memory, index) == 0), "they were fetched");
        let begin = Instant::now();
        while status.missing_bytes() > 0 {
            assert!(begin.elapsed() < LIMIT, "{status:?}");
            thread::sleep(Duration::from_millis(5));
        }
        assert!((PAGES - GIVEN..PAGES).all(|index| word(memory, index) == 0), "some came later");
        for index in 0..PAGES - GIVEN {
            assert_eq!(word(memory, index), word(vm.memory(), index), "page {index}");
        }
    });
    moved.fetched.unwrap();
}

#[test]
fn connections_that_break_are_made_anew() {
    let Some(faults) = open() else { return };
    let (from, to) = options(faults);
    let vm = Arc::new(FakeVm::new(memory(PAGES)));
    let source: Arc<Side> = Arc::default();
    let ends = pipes(Arc::clone(&source), Arc::default());
    let moved = move_ahead(&vm, (&from, &to), ends, |memory, status| {
        for page in [PAGES - 2, PAGES - 3, PAGES - 4] {
            source.cut();
            assert!(status.missing_bytes() > 0, "nothing was missing when they broke");
            // Whoever needs a page waits until it comes.
            let _: u64 = memory.read_obj(page_address(memory, page)).unwrap();
        }
        assert!(contents(memory) == contents(vm.memory()), "memory differs");
    });
    moved.fetched.unwrap();
    assert_eq!(moved.migrated.unfetched_bytes, 0);
}

/// Connects so many times, and no more.
struct Leaving(PipeConnector, u32);

impl Connector for Leaving {
    fn connect(&mut self, cancel: &CancelToken) -> Result<Box<dyn Stream>, StreamError> {
        self.1 = self.1.checked_sub(1).ok_or(StreamError::Closed { doing: "leaving" })?;
        self.0.connect(cancel)
    }
}

#[test]
fn a_source_that_does_not_come_back_is_said_to_have_lost_the_memory() {
    let Some(faults) = open() else { return };
    let (from, to) = options(faults);
    let from = SourceOptions { link_limit: Duration::ZERO, ..from };
    let to = TargetOptions { link_limit: Duration::from_millis(300), ..to };
    let vm = Arc::new(FakeVm::new(memory(PAGES)));
    let source: Arc<Side> = Arc::default();
    let (connector, acceptor) = pipes(Arc::clone(&source), Arc::default());
    // The control connection, two for data, and one for requests.
    let ends = (Leaving(connector, 4), acceptor);
    let moved = move_ahead(&vm, (&from, &to), ends, |_, _| source.cut());
    let lost = moved.fetched.unwrap_err();
    assert!(matches!(lost, TargetError::MemoryLost { bytes } if bytes > 0), "{lost}");
    assert!(moved.migrated.unfetched_bytes > 0, "{:?}", moved.migrated);
}

/// When the real target is gone, one answers that always lacks everything. Then it hangs up, or asks for nothing for ever.
struct Insatiable<'a> {
    real: Leaving,
    asks: bool,
    connections: &'a AtomicU32,
}

impl Connector for Insatiable<'_> {
    fn connect(&mut self, cancel: &CancelToken) -> Result<Box<dyn Stream>, StreamError> {
        const MISSING: u8 = 13;
        const REQUEST: u8 = 14;
        self.real.connect(cancel).or_else(|_| {
            self.connections.fetch_add(1, Ordering::Relaxed);
            let lacks = frame(MISSING, &vec![0xff; usize::try_from(PAGES / 8).unwrap()]);
            let asks = if self.asks { frame(REQUEST, &[]) } else { Vec::new() };
            Ok(Box::new(Saying(lacks.into_iter().chain(asks.into_iter().cycle()))))
        })
    }
}

/// A peer that does not listen.
struct Saying<T>(T);

impl<T: Iterator<Item = u8>> Read for Saying<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // As long as a network takes: else the source would have a core of its own for answering.
        thread::sleep(Duration::from_millis(1));
        Ok(buffer.iter_mut().zip(&mut self.0).map(|(to, byte)| *to = byte).count())
    }
}

impl<T> Write for Saying<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_target_that_never_has_enough_is_given_up() {
    for asks in [false, true] {
        let Some(faults) = open() else { return };
        let (from, to) = options(faults);
        let from = SourceOptions { link_limit: Duration::from_millis(500), ..from };
        let to = TargetOptions { link_limit: Duration::ZERO, ..to };
        let vm = Arc::new(FakeVm::new(memory(PAGES)));
        let (source, connections) = (Arc::<Side>::default(), AtomicU32::new(0));
        let (connector, acceptor) = pipes(Arc::clone(&source), Arc::default());
        let connector = Insatiable { real: Leaving(connector, 4), asks, connections: &connections };
        let begin = Instant::now();
        let moved = move_ahead(&vm, (&from, &to), (connector, acceptor), |_, _| source.cut());
        assert!(!asks || begin.elapsed() > from.stall_limit, "it was not listened to");
        assert!(moved.migrated.unfetched_bytes > 0, "{:?}", moved.migrated);
        // Links of three: the first that it answers, one more within the limit, and the one that ends it.
        assert!((6..=9).contains(&connections.into_inner()), "it rests between them");
    }
}

/// A VM whose node loses the source right before its state is restored.
struct CutOff(Touching, Arc<Side>);

impl IncomingVm for CutOff {
    fn memory(&self) -> &GuestMemory {
        self.0.memory()
    }

    fn restore_state(&mut self, state: &[u8]) -> Result<(), VmError> {
        self.1.cut();
        self.0.restore_state(state)
    }
}

#[test]
fn a_source_that_is_lost_while_the_state_is_restored_keeps_its_vm() {
    let Some(faults) = open() else { return };
    let (from, to) = options(faults);
    let vm = Arc::new(FakeVm::new(memory(PAGES)));
    fill(vm.memory(), PAGES);
    let guest = vm.run(PAGES, 512, Duration::from_micros(200));
    let source: Arc<Side> = Arc::default();
    let (mut connector, mut acceptor) = pipes(Arc::clone(&source), Arc::default());
    let (done, received) = channel();
    thread::spawn(move || {
        let incoming = CutOff(Touching(FakeIncoming::new(memory(PAGES))), source);
        done.send(receive(incoming, &mut acceptor, &to).map(drop))
    });
    let mut hooks = Hooks::committing();
    let error = migrate(vm.as_ref(), &mut connector, &from, &mut hooks).unwrap_err();
    assert!(hooks.wanted.is_none(), "committed, and then: {error}");
    assert_runs(&vm, "cut off");
    let lost = received.recv_timeout(LIMIT).expect("it still waits for memory").unwrap_err();
    assert!(matches!(lost, TargetError::Stream(_)), "{lost}");
    drop(guest);
}

#[test]
fn before_the_commit_every_failure_leaves_the_vm_where_it_is() {
    let Some(faults) = open() else { return };
    let (from, to) = options(faults);
    let vm = Arc::new(FakeVm::new(memory(PAGES)));
    fill(vm.memory(), PAGES);
    let guest = vm.run(PAGES, 512, Duration::from_micros(200));
    let mut hooks = Hooks::committing();
    hooks.outcome = Commit::Refused("the VM has another owner".to_owned());
    let sides = || (Arc::default(), Arc::default());
    let incoming = FakeIncoming::new(memory(PAGES));
    let (migrated, ready) = migrate_over(sides(), &vm, incoming, (&from, &to), &mut hooks);
    assert!(matches!(migrated, Err(SourceError::CommitRefused { .. })), "{migrated:?}");
    assert!(hooks.wanted.unwrap().missing_bytes > 0);
    assert!(ready.unwrap().missing.is_some());
    assert_runs(&vm, "refused");

    // A target that was not told to expect it.
    let to = TargetOptions { faults: None, ..to };
    let incoming = FakeIncoming::new(memory(PAGES));
    let mut hooks = Hooks::committing();
    let (migrated, _) = migrate_over(sides(), &vm, incoming, (&from, &to), &mut hooks);
    let refused = migrated.unwrap_err().to_string();
    assert!(refused.contains("not prepared for it"), "{refused}");
    assert!(hooks.progress.is_empty(), "something was sent");
    assert_runs(&vm, "not expected");
    drop(guest);
}
