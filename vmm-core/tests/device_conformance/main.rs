//! The devices of `q35-2` against QEMU's, and under the register sequences of drivers that cannot be run here. Needs no
//! KVM.
//!
//! A test named `*_matches_qemu` plays seeded scripts on both machines and compares what they observe (`compare.rs`). The
//! table `KNOWN` beside each script lists the intended differences. The other tests run on our devices only.

mod ahci;
mod compare;
mod e1000;
mod guest;
mod hpet;
mod ours;
mod ps2;
mod qemu;
mod rtc;
mod vga;
mod virtio;
mod virtio_pci;
mod xhci;
