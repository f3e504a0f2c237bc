//! What the graphical console needs from the guest's input devices.
//!
//! All calls come from the console's threads and must not block on the guest.

/// The largest coordinate of a [`Pointer`].
pub const POINTER_MAX: u16 = 0x7fff;

/// A key by its position: its make code in scan code set 1, with bit 7 set in place of the prefix
/// 0xe0. RFB's extended key event numbers keys the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub u8);

/// The state of an absolute pointer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pointer {
    /// From 0 at the left edge to [`POINTER_MAX`] at the right edge.
    pub x: u16,
    /// From 0 at the top to [`POINTER_MAX`] at the bottom.
    pub y: u16,
    /// The buttons that are down. Bit 0 is left, bit 1 right, bit 2 middle.
    pub buttons: u8,
    /// Steps of the wheel since the last event; positive is away from the user.
    pub wheel: i8,
}

/// A keyboard.
pub trait Keyboard: Send + Sync {
    /// Presses or releases a key. Returns false, and does nothing, if the guest cannot take the
    /// event now: it is paused, or has not read earlier events.
    fn key(&self, key: Key, down: bool) -> bool;
    /// Whether the guest has read all events.
    fn is_drained(&self) -> bool;
    /// Whether the guest has turned the Caps Lock light on.
    fn caps_lock(&self) -> bool;
}

/// A relative pointer.
pub trait Mouse: Send + Sync {
    /// Moves right and down by pixels. `buttons` and `wheel` are as in [`Pointer`].
    fn moved(&self, right: i32, down: i32, buttons: u8, wheel: i8);
}

/// An absolute pointer.
pub trait Tablet: Send + Sync {
    /// Reports the pointer's state. Returns false if no driver of the guest uses the tablet; the
    /// event then goes to the mouse. A paused tablet drops the event.
    fn point(&self, pointer: Pointer) -> bool;
}
