//! PCI: one root bus with a host bridge and virtio functions.
//!
//! Owns configuration space (by ports 0xCF8/0xCFC and by memory, ECAM), BAR decoding inside one
//! memory window, and MSI-X with its table and pending bits. What a function does behind its BAR
//! belongs to [`crate::virtio`].
//!
//! ```text
//! ports 0xcf8..0xcff ─┐                     ┌─ 00:00.0 host bridge
//! ECAM ───────────────┼─► PciRoot (one lock) ┤─ 00:01.0 virtio function ─► MSI-X ─► irqfd
//! memory window ──────┘                     └─ …                        ◄─ ioeventfd (doorbells)
//! ```
//!
//! The bus of a Q35 machine also has INTx, root ports, and other functions ([`PciFunction`]) with any
//! kind of BAR. Its ECAM and BARs answer wherever the guest puts them.
//!
//! Invariants
//! - One lock guards all functions; worker threads never take it, so a vCPU that holds it may wait
//!   for them.
//! - Every access of a guest, of whatever size, offset or value, ends in a defined answer: all ones
//!   or nothing.

mod access;
mod card;
mod chipset;
mod config;
mod function;
mod header;
mod irq;
mod msix;
mod port;
mod root;

pub use config::{ConfigState, Identity};
pub use function::PciFunction;
pub use header::{Bar, PciConfig, ROM_BAR};
pub use irq::{IrqMode, PciIrq};
pub use msix::{Msix, MsixState, NO_VECTOR};
pub use root::{
    NewDevice, PciError, PciLayout, PciRoot, SECTION_CHIP, SECTION_DEVICE, SECTION_ROOT,
    SECTION_TRANSPORT,
};

pub(crate) use config::{BarSpec, ConfigSpace};
pub(crate) use port::Link;
pub(crate) use root::{Attachment, BootDevice};

/// Slots on the bus; slot 0 is the host bridge, slot 1 the rest of the chipset where there is one, and the last is
/// for a disk that stays behind all others.
pub const SLOTS: u8 = 32;
