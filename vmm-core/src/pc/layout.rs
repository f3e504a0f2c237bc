//! Where things are in a Q35 machine. Guests and saved states rely on it: nothing here changes
//! once it is released.
//!
//! ```text
//! 0x0000_0000  RAM, up to 2 GiB; the guest sees the VGA window at 0xa_0000..0xb_0000
//! 0x8000_0000  32-bit PCI window, with 256 MiB of ECAM wherever firmware puts it
//! 0xfec0_0000  I/O APIC, HPET, TPM, local APICs
//! 0xff00_0000  flash and firmware, ending at 4 GiB
//! 0x1_0000_0000  the rest of RAM, hot-plugged memory, then the 64-bit PCI window
//! ```

use crate::memory::{MemoryError, layout};

/// The most RAM below 4 GiB.
pub const LOW_RAM_MAX: u64 = 0x8000_0000;
/// The legacy VGA graphics window, MMIO if there is a display. The text window behind it is RAM.
pub const VGA_WINDOW_START: u64 = 0xa_0000;
/// Size of the legacy VGA window.
pub const VGA_WINDOW_BYTES: u64 = 0x1_0000;
/// Start of the 32-bit PCI window. ECAM takes a part of it.
pub const PCI_WINDOW_START: u64 = LOW_RAM_MAX;
/// End of the 32-bit PCI window, exclusive.
pub const PCI_WINDOW_END: u64 = 0xfec0_0000;
/// Where ECAM is until firmware moves it, and for a directly booted kernel.
pub const ECAM_START: u64 = 0xb000_0000;
/// Size of ECAM: 256 buses.
pub const ECAM_BYTES: u64 = 256 << 20;
/// Size of the 64-bit PCI window while no BAR is in it.
pub const PCI_WINDOW64_BYTES: u64 = 32 << 30;
/// Where video memory is in `GuestMemory`, and so in migrations. The guest sees it at its BAR.
pub const VIDEO_RAM_HOME: u64 = 0xfd00_0000;
/// Size of video memory.
pub const VIDEO_RAM_BYTES: u64 = 16 << 20;
/// HPET registers (1 KiB).
pub const HPET_START: u64 = 0xfed0_0000;
/// TPM registers.
pub const TPM_START: u64 = 0xfed4_0000;

/// APM control port, which raises an SMI; the status port follows it.
pub const APM_PORT: u16 = 0xb2;
/// The pvpanic port.
pub const PVPANIC_PORT: u16 = 0x505;
/// Where ICH9 power management is until firmware moves it (PMBASE).
pub const PM_PORT: u16 = 0x600;
/// Ports of ICH9 power management.
pub const PM_PORTS: u16 = 128;
/// Registers of the watchdog (`legacy::watchdog`, 12 ports).
pub const WATCHDOG_PORT: u16 = 0x680;
/// Registers of vCPU hot-plug (`legacy::processors`, 24 ports).
pub const PROCESSORS_PORT: u16 = 0x690;
/// Registers of PCI hot-plug (at most 16 ports).
pub const HOTPLUG_PORT: u16 = 0x6b0;

/// The I/O APIC pin of ISA IRQ 0. All other ISA IRQs have the pin of their number.
pub const TIMER_PIN: u32 = 2;
/// The GSI of PIRQA; PIRQB to PIRQH follow. Level triggered, active high.
pub const PIRQ_GSI: u32 = 16;

/// Slot of the VGA adapter.
pub const SLOT_VGA: u8 = 1;
/// Slot of the xHCI controller.
pub const SLOT_XHCI: u8 = 2;
/// Slots of disks, CD-ROM drives, NICs and other virtio devices. They are hot-pluggable.
pub const SLOTS_PLUGGABLE: std::ops::Range<u8> = 3..29;
/// Slot of `MachineConfig::last_disk`.
pub const SLOT_LAST_DISK: u8 = 29;
/// Slot of the PCIe root ports, one function each.
pub const SLOT_ROOT_PORTS: u8 = 30;
/// Slot of the ICH9: the LPC bridge is function 0.
pub const SLOT_ICH9: u8 = 31;

/// The PIRQ (0 is PIRQA) of a pin (0 is INTA) of a slot on bus 0. SeaBIOS and OVMF assume this.
#[must_use]
pub const fn pirq(slot: u8, pin: u8) -> u8 {
    if slot < 25 { 4 + (slot + pin) % 4 } else { pin % 4 }
}

/// KVM memory slots. Those below 64 belong to the regions of guest memory, 64 to the flash.
pub mod memory_slot {
    /// RAM below the VGA window, in a machine with a display or SMM.
    pub const BASE_RAM: u32 = 65;
    /// Low RAM above the VGA window, in such a machine.
    pub const LOW_RAM: u32 = 66;
    /// Video memory at its BAR.
    pub const VIDEO_RAM: u32 = 67;
    /// TSEG while it is open.
    pub const TSEG: u32 = 68;
    /// A bank of video memory in the VGA window.
    pub const VGA_WINDOW: u32 = 100;
    /// The first slot for BARs of devices that are passed through.
    pub const PASSTHROUGH: u32 = 128;
    /// Added to a slot's number: the slot is in the address space of SMM.
    pub const SMM: u32 = 1 << 16;
}

/// Kinds of sections in a saved state.
pub mod section {
    /// The chipset, and which PCI function is where.
    pub const PCI_BUS: u16 = 0x0210;
    /// A PCI function other than a virtio device; the instance is its place.
    pub const PCI_FUNCTION: u16 = 0x0211;
    /// The name of the machine type. A state of `q35-1` has no such section.
    pub const MACHINE_TYPE: u16 = 0x02fe;
    /// The kinds of the sections of the devices that are no PCI functions.
    pub const DEVICES: u16 = 0x02ff;
    /// Power management.
    pub const POWER: u16 = 0x0300;
    /// The real-time clock.
    pub const RTC: u16 = 0x0301;
    /// The HPET.
    pub const HPET: u16 = 0x0302;
    /// fw_cfg.
    pub const FW_CFG: u16 = 0x0303;
    /// The VM generation ID.
    pub const GENERATION_ID: u16 = 0x0304;
    /// pvpanic.
    pub const PVPANIC: u16 = 0x0305;
    /// The PS/2 controller with keyboard and mouse.
    pub const PS2: u16 = 0x0310;
    /// The TPM.
    pub const TPM: u16 = 0x0320;
    /// SMRAM, TSEG and the APM ports.
    pub const SMM: u16 = 0x0321;
    /// Hyper-V state of the whole VM.
    pub const HYPERV: u16 = 0x0322;
    /// More state of a vCPU; the instance is its index.
    pub const VCPU_EXTRA: u16 = 0x0323;
}

/// RAM ranges (start, bytes) of a Q35 machine, in rising order. The first includes the VGA window.
///
/// # Errors
/// [`MemoryError::Size`] for a size that no VM can have.
pub fn ram_ranges(memory_bytes: u64) -> Result<Vec<(u64, u64)>, MemoryError> {
    layout::ram_ranges_below(memory_bytes, LOW_RAM_MAX)
}
