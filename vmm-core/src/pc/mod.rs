//! The Q35 machine: a PC with the devices that stock firmware, installers and operating
//! systems have drivers for.
//!
//! [`PcConfig`] says what it has, [`layout`] where that is, and [`Device`] how each device lives.
//! `build.rs` assembles it. It runs as a [`Machine`](crate::machine::Machine).
//!
//! Invariant: what a guest sees of a released machine type never changes.

mod board;
mod build;
mod chipset;
mod config;
mod crash;
mod device;
mod dwords;
pub mod fake;
pub mod layout;
mod life;
mod map;
pub(crate) mod tuning;

pub mod acpi;
pub mod ahci;
pub mod e1000;
pub mod platform;
pub mod ps2;
pub mod smm;
pub mod tpm;
pub mod usb;
pub mod vfio;
pub mod vga;

pub use chipset::{Chipset, ConfigRegisters};
pub use config::{DriveBus, NicModel, PcConfig, Version};
pub use crash::{Crash, CrashKind, CrashLog};
pub use device::{Backend, Device, DeviceState, Resources};
pub use map::DeviceRam;
pub use tuning::Tuning;

pub(crate) use board::{Board, Loader};
pub(crate) use build::{assemble, irq_lines};
pub(crate) use chipset::Bridge;
pub(crate) use life::Pc;
