//! What is sent to one viewer, and when.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::encode::{self, PixelFormat, Zrle};
use super::frame::{Frame, Rect, Screen};
use super::lock;

const RAW: i32 = 0;
const ZRLE: i32 = 16;
const DESKTOP_SIZE: i32 = -223;
const EXTENDED_KEYS: i32 = -258;

/// The time between two looks at a screen that changes, and at one that does not.
const LOOK_SOON: Duration = Duration::from_millis(30);
const LOOK_LATE: Duration = Duration::from_millis(300);
/// A pause lasts at least this many times as long as the look before it.
const REST_FACTOR: u32 = 3;

/// What the viewer has said so far.
#[derive(Debug, Clone, Default)]
pub(super) struct Wishes {
    pub(super) format: PixelFormat,
    /// In the order of preference.
    pub(super) encodings: Vec<i32>,
    /// It waits for an update.
    pub(super) requested: bool,
    /// It wants unchanged pixels too.
    pub(super) whole: bool,
    /// It has used the keyboard or the pointer, so the screen is about to change.
    pub(super) active: bool,
    pub(super) closed: bool,
    /// The size of the screen as it knows it.
    pub(super) size: (u16, u16),
}

/// What the two threads of a viewer share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) wishes: Mutex<Wishes>,
    changed: Condvar,
}

impl Shared {
    pub(super) fn change(&self, change: impl FnOnce(&mut Wishes)) {
        change(&mut lock(&self.wishes));
        self.changed.notify_one();
    }

    /// Waits for a request, and takes it. Input ends the `pause` before it early. `None`: the
    /// viewer has left.
    fn take_request(&self, pause: Duration) -> Option<Wishes> {
        let calm = |wishes: &mut Wishes| !(wishes.closed || wishes.active || wishes.whole);
        let waited = self.changed.wait_timeout_while(lock(&self.wishes), pause, calm);
        let (wishes, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let wishes = self.changed.wait_while(wishes, |it| !(it.closed || it.requested));
        let mut wishes = wishes.unwrap_or_else(PoisonError::into_inner);
        let taken = wishes.clone();
        (wishes.requested, wishes.whole, wishes.active) = (false, false, false);
        (!taken.closed).then_some(taken)
    }
}

/// Answers requests until the viewer leaves.
pub(super) fn send(
    screen: &dyn Screen,
    shared: &Shared,
    mut stream: &UnixStream,
) -> io::Result<()> {
    let mut sender = Sender::default();
    let mut frame = Frame::default();
    let mut pause = Duration::ZERO;
    while let Some(wishes) = shared.take_request(pause) {
        let begin = Instant::now();
        screen.capture(&mut frame);
        if frame.size() != wishes.size && wishes.encodings.contains(&DESKTOP_SIZE) {
            // The viewer discards its pixels, and asks again.
            shared.change(|wishes| (wishes.size, wishes.whole) = (frame.size(), true));
            let mut message = vec![0, 0, 0, 1];
            let rect = Rect { x: 0, y: 0, width: frame.width, height: frame.height };
            put_header(rect, DESKTOP_SIZE, &mut message);
            stream.write_all(&message)?;
            continue;
        }
        if frame.size() != wishes.size {
            frame = frame.fitted(wishes.size);
        }
        let changes = frame.changes(sender.shown.as_ref().filter(|_| !wishes.whole));
        let rest = LOOK_SOON.max(begin.elapsed() * REST_FACTOR);
        if changes.is_empty() {
            shared.change(|wishes| wishes.requested = true);
        } else {
            sender.update(&frame, &changes, &wishes, stream)?;
            std::mem::swap(sender.shown.get_or_insert_default(), &mut frame);
        }
        pause = match changes.is_empty() && !wishes.active {
            true => (pause + LOOK_SOON).min(LOOK_LATE - LOOK_SOON),
            false => Duration::ZERO,
        };
        std::thread::sleep(rest.min(LOOK_LATE));
    }
    Ok(())
}

/// What the viewer has been sent.
#[derive(Default)]
struct Sender {
    shown: Option<Frame>,
    zrle: Option<Zrle>,
    offered_keys: bool,
    has_colour_map: bool,
}

impl Sender {
    fn update(
        &mut self,
        frame: &Frame,
        changes: &[Rect],
        wishes: &Wishes,
        mut stream: &UnixStream,
    ) -> io::Result<()> {
        let Wishes { format, encodings, .. } = wishes;
        let mut out = Vec::new();
        if format.is_mapped && !self.has_colour_map {
            out = encode::colour_map();
        }
        self.has_colour_map = format.is_mapped;
        let offers_keys = !self.offered_keys && encodings.contains(&EXTENDED_KEYS);
        let count = u16::try_from(changes.len() + usize::from(offers_keys));
        out.extend([0, 0]);
        out.extend(count.map_err(io::Error::other)?.to_be_bytes());
        if offers_keys {
            self.offered_keys = true;
            put_header(Rect { x: 0, y: 0, width: 0, height: 0 }, EXTENDED_KEYS, &mut out);
        }
        let encoding = encodings.iter().copied().find(|it| [RAW, ZRLE].contains(it)).unwrap_or(RAW);
        for rect in changes {
            put_header(*rect, encoding, &mut out);
            if encoding == ZRLE {
                self.zrle.get_or_insert_with(Zrle::new).encode(frame, *rect, format, &mut out)?;
            } else {
                encode::raw(frame, *rect, format, &mut out);
            }
            stream.write_all(&out)?;
            out.clear();
        }
        Ok(())
    }
}

fn put_header(rect: Rect, encoding: i32, out: &mut Vec<u8>) {
    out.extend([rect.x, rect.y, rect.width, rect.height].into_iter().flat_map(u16::to_be_bytes));
    out.extend(encoding.to_be_bytes());
}
