//! The test guest: what its probe writes to disk ([`records`]), how a client talks to it ([`client`]), and
//! what its disk and network give under load ([`load`]). The probe itself is `src/bin/guest-probe`;
//! `deploy/guest/build` makes the guest.

pub mod client;
pub mod extents;
pub mod load;
pub mod records;

/// The port that the probe listens on.
pub const PORT: u16 = 7777;
/// The UDP port to which the probe broadcasts each durable record: see [`crate::lab::acknowledged`].
pub const ANNOUNCE_PORT: u16 = 7778;

/// A flat firmware of 64 KiB that halts for ever: a guest that costs its node nothing.
#[must_use]
pub fn idle_firmware() -> Vec<u8> {
    let mut firmware = vec![0xff; 64 << 10];
    // At the reset vector: sti; hlt; jmp -4.
    let at = firmware.len() - 16;
    firmware[at..at + 4].copy_from_slice(&[0xfb, 0xf4, 0xeb, 0xfc]);
    firmware
}
