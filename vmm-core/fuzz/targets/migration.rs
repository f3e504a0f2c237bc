//! A source of a migration that sends anything: a real one's frames, changed, with checksums that are right.

#![no_main]

#[allow(dead_code)]
#[path = "../../tests/migrate/fake.rs"]
mod fake;
#[allow(dead_code)]
mod file;
#[allow(dead_code)]
mod number;
#[allow(dead_code)]
#[path = "../../tests/migrate/pipe.rs"]
mod pipe;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fake::{FakeIncoming, FakeVm, contents, fill, memory};
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use number::Patch;
use pipe::{Replay, Side, pipes};
use vmm_core::memory::fault::Userfault;
use vmm_core::migrate::{
    Acceptor, CancelToken, Commit, CommitWanted, MigrationVm, MovedDisk, Progress, Ready,
    SourceHooks, SourceOptions, Stream, StreamError, Subject, TargetOptions, migrate, receive,
};
use vmm_core::virtio::Image;

/// So many that a run of zeros can be one of the long ones, which are discarded.
const PAGES: u64 = 2048;
/// The first ones, which hold something.
const FILLED: u64 = 8;

// Kinds of frames, and of records in `PAGES_FRAME`: see migrate/wire.rs and migrate/batch.rs.
const PAGES_FRAME: u8 = 4;
const ROUND_END: u8 = 5;
const STATE: u8 = 7;
const MISSING: u8 = 13;
const FETCHED: u8 = 15;
const COMPRESSED: u8 = 16;
const ZERO: u32 = 0;
const DATA: u32 = 1;

/// What is done to one frame.
#[derive(Debug, Arbitrary)]
enum Change {
    Bytes {
        at: u16,
        less: u8,
        bytes: Vec<u8>,
    },
    Field(Patch),
    Kind(u8),
    /// What it holds by then comes compressed.
    Compressed,
    Twice,
    Gone,
    /// It comes by another connection, or at another time.
    Moved(u8, u8),
}

#[derive(Debug, Arbitrary)]
struct Input {
    /// Some of the memory comes after the state.
    post_copy: bool,
    /// By new connections, after the first ones broke.
    link_breaks: bool,
    /// Of which connection, and which of its frames.
    changes: Vec<(u8, u8, Change)>,
}

#[derive(Debug, Clone)]
struct Frame {
    kind: u8,
    payload: Vec<u8>,
}

fuzz_target!(|input: Input| {
    let mut streams = recording().clone();
    // Not everybody may.
    let faults = input.post_copy.then(|| Userfault::open().ok()).flatten();
    if faults.is_some() {
        leave_memory_out(&mut streams);
    }
    let first_link = streams.len();
    if faults.is_some() && input.link_breaks {
        break_link(&mut streams);
    }
    let is_as_recorded = faults.is_none() && input.changes.is_empty();
    for (connection, number, change) in input.changes {
        let connection = usize::from(connection) % streams.len();
        let frames = &mut streams[connection];
        if frames.is_empty() {
            continue;
        }
        let number = usize::from(number) % frames.len();
        let frame = &mut frames[number];
        match change {
            Change::Bytes { at, less, bytes } => {
                let from = usize::from(at) % (frame.payload.len() + 1);
                let to = (from + usize::from(less)).min(frame.payload.len());
                frame.payload.splice(from..to, bytes);
            }
            Change::Field(patch) => patch.apply(&mut frame.payload),
            Change::Kind(kind) => frame.kind = kind,
            Change::Compressed => {
                frame.payload = zstd::bulk::compress(&frame.payload, 1).unwrap();
                frame.kind = COMPRESSED;
            }
            Change::Twice => {
                let again = frame.clone();
                frames.insert(number, again);
            }
            Change::Gone => drop(frames.remove(number)),
            Change::Moved(connection, place) => {
                let frame = frames.remove(number);
                let connection = usize::from(connection) % streams.len();
                let frames = &mut streams[connection];
                frames.insert(usize::from(place) % (frames.len() + 1), frame);
            }
        }
    }
    let mut streams: Vec<_> = streams.iter().map(|frames| join(frames)).collect();
    let second_link = streams.split_off(first_link);
    let mut options = TargetOptions::new(subject());
    options.stall_limit = Duration::from_secs(5);
    options.disks = vec![disk()];
    options.faults = faults.map(Arc::new);
    options.link_limit = Duration::from_millis(if second_link.is_empty() { 0 } else { 5000 });
    let vm = FakeIncoming::new(memory(PAGES));
    let received = receive(vm, &mut Replay(streams.into_iter()), &options);
    if is_as_recorded {
        let sent = memory(PAGES);
        fill(&sent, FILLED);
        assert!(contents(&received.unwrap().vm.memory) == contents(&sent));
    } else if let Ok(Ready { missing: Some(missing), .. }) = received {
        let mut last = LastLink(Replay(second_link.into_iter()));
        let _ = catch_unwind(AssertUnwindSafe(|| missing.fetch(&mut last, |_| ())));
    }
});

/// A target that finds no connection rests before it looks again, a hundred times as long as an input takes: so it is
/// left then, by unwinding. That is no panic; a real one ends the fuzzer before anything unwinds.
struct LastLink(Replay);

impl Acceptor for LastLink {
    fn accept(
        &mut self,
        limit: Duration,
        cancel: &CancelToken,
    ) -> Result<Box<dyn Stream>, StreamError> {
        self.0.accept(limit, cancel).or_else(|_| resume_unwind(Box::new(())))
    }
}

/// Makes a post-copy of it. Before the state come the numbers of eight pages: four of each half of the memory, which begin
/// at page 0 and 2^20. They follow as data and as zeros, and by one connection more the target asks for them.
fn leave_memory_out(streams: &mut Vec<Vec<Frame>>) {
    let frame = |kind: u8, payload: &[u8]| Frame { kind, payload: payload.to_vec() };
    let record = |first: u64, kind: u32| {
        [&first.to_le_bytes()[..], &4_u32.to_le_bytes(), &kind.to_le_bytes()].concat()
    };
    let hello = &mut streams[0][0].payload;
    let post_copy = hello.len() - 2;
    hello[post_copy] = 1;
    let state = streams[0].iter().position(|frame| frame.kind == STATE).unwrap();
    let mut bitmap = [0; PAGES as usize / 8];
    (bitmap[0], bitmap[PAGES as usize / 16]) = (0x0f, 0xf0);
    streams[0].insert(state, frame(MISSING, &bitmap));

    let pages = [record(0, DATA), vec![7; 4 * 4096], record((1 << 20) + 4, ZERO)].concat();
    let end = streams[1].iter().rfind(|frame| frame.kind == ROUND_END).unwrap().clone();
    streams[1].extend([frame(PAGES_FRAME, &pages), end]);

    let mut attach = streams[1][0].clone();
    attach.payload[0] = 1;
    streams.push(vec![attach, frame(PAGES_FRAME, &[]), frame(FETCHED, &[])]);
}

/// The pages of a post-copy come by two more connections, which say that they are of the second link.
fn break_link(streams: &mut Vec<Vec<Frame>>) {
    for first in [1, 2] {
        let frames = &mut streams[first];
        let mut attach = frames[0].clone();
        attach.payload.extend(1_u32.to_le_bytes());
        let rest = frames.split_off(frames.len() - 2);
        streams.push([vec![attach], rest].concat());
    }
}

fn subject() -> Subject {
    Subject {
        migration_id: "fuzz".into(),
        vm_id: proto::VmId(uuid::Uuid::from_u128(7)),
        vm_name: "web".into(),
        generation: proto::Generation(3),
    }
}

fn disk() -> MovedDisk {
    let file = file::holding(&[]);
    file.set_len(64 << 10).unwrap();
    let image = Image::from_file(file, Path::new("disk"), false).unwrap();
    MovedDisk { index: 0, image: Arc::new(image) }
}

struct Committing;

impl SourceHooks for Committing {
    fn progress(&mut self, _: &Progress) {}
    fn commit(&mut self, _: &CommitWanted) -> Commit {
        Commit::Committed
    }
}

/// What a source sends, connection by connection.
fn recording() -> &'static Vec<Vec<Frame>> {
    static RECORDING: OnceLock<Vec<Vec<Frame>>> = OnceLock::new();
    RECORDING.get_or_init(|| {
        let vm = FakeVm::new(memory(PAGES));
        fill(vm.memory(), FILLED);
        let source: Arc<Side> = Arc::default();
        let (mut connector, mut acceptor) = pipes(Arc::clone(&source), Arc::default());
        let mut from = SourceOptions::new(subject());
        from.running_limit = Duration::ZERO;
        from.disks = vec![disk()];
        from.disks[0].image.write_at(8192, &[7; 512]).unwrap();
        let mut to = TargetOptions::new(subject());
        to.disks = vec![disk()];
        std::thread::scope(|scope| {
            let target = FakeIncoming::new(memory(PAGES));
            scope.spawn(move || receive(target, &mut acceptor, &to).unwrap());
            migrate(&vm, &mut connector, &from, &mut Committing).unwrap();
        });
        source.recorded().iter().map(|bytes| split(bytes)).collect()
    })
}

/// Frames: kind, three zeros, length, checksum, payload.
fn split(mut bytes: &[u8]) -> Vec<Frame> {
    let mut frames = Vec::new();
    while let Some((header, rest)) = bytes.split_first_chunk::<12>() {
        let length = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
        let (payload, rest) = rest.split_at(usize::try_from(length).unwrap());
        frames.push(Frame { kind: header[0], payload: payload.to_vec() });
        bytes = rest;
    }
    frames
}

fn join(frames: &[Frame]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for Frame { kind, payload } in frames {
        let length = u32::try_from(payload.len()).unwrap().to_le_bytes();
        let crc = crc32fast::hash(&[&[*kind], &length[..], payload].concat()).to_le_bytes();
        bytes.extend([&[*kind, 0, 0, 0], &length[..], &crc[..], payload].concat());
    }
    bytes
}
