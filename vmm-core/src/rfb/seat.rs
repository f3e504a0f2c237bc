//! One viewer's keyboard, pointer and clipboard.
//!
//! Viewers send their clipboard whenever it changes, so it is never typed by itself:
//! Ctrl+Alt+Shift+V types it. What a viewer holds down is released when it leaves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::JoinHandle;

use super::keys::{self, ALT, CTRL, SHIFT};
use super::{CHORDS_MAX, Display, HOLD, Key, Layout, POINTER_MAX, Pointer};
use crate::threads::{self, Kind};

const PASTE: Key = Key(0x2f);
const WHEEL_UP: u8 = 0x08;
const WHEEL_DOWN: u8 = 0x10;

type Point = (u16, u16);

pub(super) struct Seat {
    display: Display,
    held: BTreeSet<Key>,
    /// The last pointer event: buttons, position, and the size of the screen.
    pointer: Option<(u8, Point, Point)>,
    clipboard: String,
    /// The clipboard is typed in this layout.
    layout: Layout,
    /// A paste goes on while this exists.
    presence: Arc<()>,
    /// The thread of the last paste. A viewer has one at a time.
    typist: Option<JoinHandle<()>>,
}

impl Seat {
    pub(super) fn new(display: Display, layout: Layout) -> Self {
        let (held, clipboard) = (BTreeSet::new(), String::new());
        Self {
            display,
            held,
            pointer: None,
            clipboard,
            layout,
            presence: Arc::new(()),
            typist: None,
        }
    }

    /// A key by its position `code`, or by `keysym` on a US keyboard if that is 0.
    pub(super) fn key(&mut self, keysym: u32, code: u32, down: bool) {
        let keyboard = Arc::clone(&self.display.0.keyboard);
        let found = match u8::try_from(code) {
            Ok(code @ 1..) => Some((Key(code), false)),
            _ => keys::of_keysym(keysym, keyboard.caps_lock()),
        };
        let Some((key, shifted)) = found else { return };
        if !down {
            if self.held.remove(&key) {
                keyboard.key(key, false);
            }
            return;
        }
        if key == PASTE && [CTRL, ALT, SHIFT].iter().all(|sides| self.holds(*sides)) {
            self.paste();
            return;
        }
        // Scripted viewers send `A` and `:` without Shift.
        let adds_shift = shifted && !self.holds(SHIFT);
        if adds_shift {
            keyboard.key(SHIFT[0], true);
        }
        if keyboard.key(key, true) {
            self.held.insert(key);
        }
        if adds_shift {
            keyboard.key(SHIFT[0], false);
        }
    }

    fn holds(&self, sides: [Key; 2]) -> bool {
        sides.iter().any(|key| self.held.contains(key))
    }

    fn release_keys(&mut self) {
        for key in std::mem::take(&mut self.held) {
            self.display.0.keyboard.key(key, false);
        }
    }

    /// `mask` has RFB's buttons: left, middle, right, wheel up, wheel down.
    pub(super) fn point(&mut self, mask: u8, at: Point, size: Point) {
        let (before, from, _) = self.pointer.replace((mask, at, size)).unwrap_or((0, at, size));
        let pressed = |bit: u8| i8::from(mask & !before & bit != 0);
        let wheel = pressed(WHEEL_UP) - pressed(WHEEL_DOWN);
        let buttons = (mask & 1) | ((mask & 4) >> 1) | ((mask & 2) << 1);
        let pointer = Pointer { x: scale(at.0, size.0), y: scale(at.1, size.1), buttons, wheel };
        let devices = &self.display.0;
        if !devices.tablet.get().is_some_and(|tablet| tablet.point(pointer)) {
            let right = i32::from(at.0) - i32::from(from.0);
            devices.mouse.moved(right, i32::from(at.1) - i32::from(from.1), buttons, wheel);
        }
    }

    /// `text` is Latin-1. One that is too long to be typed empties the clipboard.
    pub(super) fn set_clipboard(&mut self, text: &[u8]) {
        let text = if text.len() <= CHORDS_MAX { text } else { &[] };
        self.clipboard = text.iter().copied().map(char::from).collect();
    }

    fn paste(&mut self) {
        self.release_keys();
        if self.typist.as_ref().is_some_and(|typist| !typist.is_finished()) {
            return;
        }
        // The text may be a password, and is not logged.
        let Ok(chords) = self.layout.chords_of_text(&self.clipboard) else {
            tracing::info!("the viewer's clipboard has characters that the guest's layout lacks");
            return;
        };
        let (display, presence) = (self.display.clone(), Arc::downgrade(&self.presence));
        let spawned = threads::spawn(Kind::Helper, "rfb-paste", move || {
            if let Err(error) = display.send_keys(&chords, HOLD, &|| presence.strong_count() == 0) {
                tracing::debug!(%error, "cannot type the viewer's clipboard");
            }
        });
        match spawned {
            Ok(typist) => self.typist = Some(typist),
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread to type the viewer's clipboard");
            }
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.release_keys();
        if let Some((1.., at, size)) = self.pointer {
            self.point(0, at, size);
        }
    }
}

/// The tablet's coordinate of the middle of a pixel.
fn scale(position: u16, size: u16) -> u16 {
    let range = u64::from(POINTER_MAX) + 1;
    let scaled = (2 * u64::from(position) + 1) * range / (2 * u64::from(size.max(1)));
    u16::try_from(scaled).map_or(POINTER_MAX, |scaled| scaled.min(POINTER_MAX))
}
