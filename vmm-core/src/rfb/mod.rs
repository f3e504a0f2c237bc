//! The graphical console: an RFB server (RFC 6143), screenshots and typed keys.
//!
//! A [`Display`] joins the guest's screen and input devices to any number of viewers. It listens on
//! nothing and authenticates nobody: its owner passes in connected streams.
//!
//! Invariants
//! - Without a viewer there is no thread and no timer. Each viewer has two threads.
//! - A viewer finds changes by comparing frames, so the dirty log stays the migration's.
//! - No lock is held while a viewer is written to. A slow viewer gets fewer frames, and delays
//!   neither the guest nor other viewers.

mod encode;
mod frame;
mod input;
mod keys;
mod layout;
mod seat;
#[cfg(test)]
mod tests;
mod updates;
mod viewer;

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, TryLockError, Weak};
use std::time::{Duration, Instant};

pub use frame::{Frame, Screen};
pub use input::{Key, Keyboard, Mouse, POINTER_MAX, Pointer, Tablet};
pub use keys::{Chord, KeyError, chords_of_text, parse_chord};
pub use layout::Layout;

use crate::threads::{self, Kind};

/// The most viewers of one display.
pub const VIEWERS_MAX: usize = 8;
/// The most chords or characters that are typed at once.
pub const CHORDS_MAX: usize = 4096;
/// How long a chord is held unless the caller knows better.
pub const HOLD: Duration = Duration::from_millis(10);

/// The time between two chords. Firmware buffers only 15 keys.
const GAP: Duration = Duration::from_millis(10);
/// How long the guest may leave a key unread.
const READ_LIMIT: Duration = Duration::from_secs(10);
const READ_AGAIN: Duration = Duration::from_millis(2);

/// Why the display refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DisplayError {
    /// There are [`VIEWERS_MAX`] viewers.
    #[error("the display already has {VIEWERS_MAX} viewers: close one of them first")]
    TooManyViewers,
    /// [`Display::close`] was called.
    #[error("the VM no longer runs on this node: connect again")]
    Closed,
    /// The host refused a thread.
    #[error("cannot start a thread for the viewer")]
    Thread(#[source] io::Error),
    /// More than [`CHORDS_MAX`] chords.
    #[error("{0} keys are too many: send at most {CHORDS_MAX} at once")]
    TooManyKeys(usize),
    /// Another call types.
    #[error("other keys are still being typed: try again when that has finished")]
    Busy,
    /// The guest does not read the keyboard, or the caller gave up.
    #[error(
        "the guest stopped reading the keyboard after {typed} of {total} keys: it hangs, is \
         paused, or has no PS/2 keyboard driver"
    )]
    NotRead {
        /// Chords that the guest has read.
        typed: usize,
        /// Chords that were asked for.
        total: usize,
    },
}

/// A VM's screen, keyboard and pointer. Clones are handles of the same display.
#[derive(Clone)]
pub struct Display(Arc<Devices>);

struct Devices {
    screen: Arc<dyn Screen>,
    keyboard: Arc<dyn Keyboard>,
    mouse: Arc<dyn Mouse>,
    tablet: OnceLock<Arc<dyn Tablet>>,
    /// `None` once the display is closed.
    viewers: Mutex<Option<Vec<Weak<UnixStream>>>>,
    typing: Mutex<()>,
}

impl std::fmt::Debug for Display {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Display").finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Display {
    /// A display of these devices.
    #[must_use]
    pub fn new(
        screen: Arc<dyn Screen>,
        keyboard: Arc<dyn Keyboard>,
        mouse: Arc<dyn Mouse>,
    ) -> Self {
        Self(Arc::new(Devices {
            screen,
            keyboard,
            mouse,
            tablet: OnceLock::new(),
            viewers: Mutex::new(Some(Vec::new())),
            typing: Mutex::new(()),
        }))
    }

    /// Sends pointer events to `tablet` whenever the guest uses it. Only the first call counts.
    pub fn attach_tablet(&self, tablet: Arc<dyn Tablet>) {
        let _ = self.0.tablet.set(tablet);
    }

    /// What the screen shows now.
    ///
    /// This reads guest memory, as viewers do. A migration's target must allow neither before the
    /// VM runs there: a page that was read is no longer missing, and would never be fetched.
    #[must_use]
    pub fn screenshot(&self) -> Frame {
        let mut frame = Frame::default();
        self.0.screen.capture(&mut frame);
        frame
    }

    /// Serves RFB on a blocking stream until either side closes it. Returns at once. `name` is the
    /// title of the viewer's window.
    ///
    /// # Errors
    /// [`DisplayError::TooManyViewers`], [`DisplayError::Closed`], [`DisplayError::Thread`].
    pub fn serve(&self, stream: UnixStream, name: &str) -> Result<(), DisplayError> {
        self.serve_with_layout(stream, name, Layout::US)
    }

    /// [`Self::serve`] for a guest with this layout, in which the viewer's clipboard is typed.
    ///
    /// # Errors
    /// Those of [`Self::serve`].
    pub fn serve_with_layout(
        &self,
        stream: UnixStream,
        name: &str,
        layout: Layout,
    ) -> Result<(), DisplayError> {
        let stream = Arc::new(stream);
        let mut viewers = lock(&self.0.viewers);
        let viewers = viewers.as_mut().ok_or(DisplayError::Closed)?;
        viewers.retain(|viewer| viewer.strong_count() > 0);
        if viewers.len() >= VIEWERS_MAX {
            return Err(DisplayError::TooManyViewers);
        }
        viewers.push(Arc::downgrade(&stream));
        let (display, name) = (self.clone(), name.to_owned());
        let serve = move || viewer::serve(&display, &stream, &name, layout);
        threads::spawn(Kind::Helper, "rfb-input", serve).map(drop).map_err(DisplayError::Thread)
    }

    /// Disconnects all viewers and refuses new ones.
    pub fn close(&self) {
        let viewers = lock(&self.0.viewers).take().unwrap_or_default();
        for stream in viewers.iter().filter_map(Weak::upgrade) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Types the chords, each held for `hold`, and no faster than the guest reads them. Blocks until
    /// it has read the last one, or `cancelled` is true. No key stays down.
    ///
    /// # Errors
    /// [`DisplayError::TooManyKeys`], [`DisplayError::Busy`], [`DisplayError::NotRead`].
    pub fn send_keys(
        &self,
        chords: &[Chord],
        hold: Duration,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<(), DisplayError> {
        if chords.len() > CHORDS_MAX {
            return Err(DisplayError::TooManyKeys(chords.len()));
        }
        let _typing = match self.0.typing.try_lock() {
            Ok(guard) => guard,
            Err(TryLockError::Poisoned(guard)) => guard.into_inner(),
            Err(TryLockError::WouldBlock) => return Err(DisplayError::Busy),
        };
        let keyboard = &self.0.keyboard;
        let press = |keys: &[Key], typed: usize| {
            let pressed = keys.iter().all(|key| wait(cancelled, || keyboard.key(*key, true)));
            if pressed {
                std::thread::sleep(hold);
            }
            for key in keys.iter().rev() {
                keyboard.key(*key, false);
            }
            if !pressed || !wait(cancelled, || keyboard.is_drained()) {
                return Err(DisplayError::NotRead { typed, total: chords.len() });
            }
            std::thread::sleep(GAP);
            Ok(())
        };
        let unlocks = keyboard.caps_lock() && chords.iter().any(Chord::needs_caps_lock_off);
        if unlocks {
            press(&[keys::CAPS_LOCK], 0)?;
        }
        for (typed, chord) in chords.iter().enumerate() {
            press(&chord.keys(keyboard.caps_lock()), typed)?;
        }
        if unlocks {
            press(&[keys::CAPS_LOCK], chords.len())?;
        }
        Ok(())
    }
}

/// Whether `done` became true in time.
fn wait(cancelled: &dyn Fn() -> bool, done: impl Fn() -> bool) -> bool {
    let begin = Instant::now();
    while !cancelled() && begin.elapsed() < READ_LIMIT {
        if done() {
            return true;
        }
        std::thread::sleep(READ_AGAIN);
    }
    false
}
