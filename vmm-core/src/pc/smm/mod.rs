//! System management mode (SMM), in which Secure Boot firmware guards its variables: the port that
//! raises an SMI, and TSEG, the top of low RAM that only SMM can reach once firmware closes it.
//!
//! KVM gives SMM an address space of its own, which has all boot RAM and the firmware. TSEG is a
//! separate region of guest memory, which devices never get. There is no SMRAM at 0xa0000: OVMF
//! does not use it. The registers are those of Intel's 3 Series chipset, with QEMU's extension
//! for the size of TSEG.

mod broadcast;

use std::io;
use std::sync::Arc;

use kvm_ioctls::{Cap, VmFd};
use serde::{Deserialize, Serialize};
use vm_memory::{GuestMemoryBackend, GuestMemoryRegion};

pub(crate) use self::broadcast::SmiBroadcast;
use super::layout::{self, memory_slot};
use super::{Board, ConfigRegisters, Device, DeviceState, PcConfig, Version};
use crate::bus::BusDevice;
use crate::machine::{MachineError, VcpuCount};
use crate::memory::dirty::{DirtyLog, View};
use crate::memory::layout::HIGH_RAM_START;
use crate::vcpu::smm::request_smi;
use crate::virtio::DeviceError;

const NAME: &str = "smm";
const VERSION: u16 = 1;

const MIB: u64 = 1 << 20;
const TSEG_MIB: u8 = 16;
/// With more than 64 vCPUs. Firmware keeps a stack and a save area for each there, besides its page tables.
const LARGE_TSEG_MIB: u8 = 64;

/// The size of TSEG in MiB (16 bits).
const EXTENDED_TSEG: u8 = 0x50;
/// Reads 0: no SMRAM at the default SMBASE, which only vCPU hot-plug needs.
const SMBASE_CONTROL: u8 = 0x9c;
const SMRAM: u8 = 0x9d;
const ESMRAMC: u8 = 0x9e;
/// Where firmware notes the start of TSEG (32 bits).
const TSEGMB: u8 = 0xac;
/// In [`SMRAM`]: both registers are read-only until reset.
const D_LCK: u8 = 1 << 4;
/// In [`ESMRAMC`]: TSEG is closed.
const T_EN: u8 = 1;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Registers {
    /// The APM control and status ports.
    apm: [u8; 2],
    smram: u8,
    esmramc: u8,
    tsegmb: [u8; 4],
}

/// The APM ports and the host bridge's SMRAM registers.
#[derive(Debug, Default)]
pub struct Smm {
    registers: Registers,
    /// See [`LARGE_TSEG_MIB`].
    is_large: bool,
    /// `None` without KVM.
    tseg: Option<(Arc<DirtyLog>, View)>,
    /// `None` without KVM. Firmware can turn it on from `q35-2` on.
    broadcast: Option<(Arc<SmiBroadcast>, Arc<VmFd>)>,
}

fn tseg_mib(is_large: bool) -> u8 {
    if is_large { LARGE_TSEG_MIB } else { TSEG_MIB }
}

/// Where TSEG starts in a machine with this much boot RAM.
pub(crate) fn tseg_start(memory_bytes: u64, vcpus: VcpuCount) -> Result<u64, MachineError> {
    let tseg_bytes = u64::from(tseg_mib(vcpus.is_large())) * MIB;
    let least = 4 * tseg_bytes;
    if memory_bytes < least || !memory_bytes.is_multiple_of(MIB) {
        let least_mib = least / MIB;
        return Err(refused(&format!(
            "the VM's memory must be a multiple of 1 MiB, and at least {least_mib} MiB"
        )));
    }
    Ok(memory_bytes.min(layout::LOW_RAM_MAX) - tseg_bytes)
}

fn refused(reason: &str) -> MachineError {
    MachineError::Os { what: "use Secure Boot", source: io::Error::other(reason.to_owned()) }
}

pub(crate) fn attach(board: &mut Board<'_>, config: &mut PcConfig) -> Result<(), MachineError> {
    if !config.secure_boot {
        return Ok(());
    }
    if !board.vm.check_extension(Cap::X86Smm) {
        return Err(refused(
            "this node's KVM has no system management mode (CONFIG_KVM_SMM): use another node, or \
             set `secure_boot = false`",
        ));
    }
    let ram =
        |start, end: u64| View { guest: start, home: start, bytes: end - start, read_only: false };
    let start = tseg_start(board.memory_bytes, board.vcpus)?;
    let tseg = ram(start, board.memory_bytes.min(layout::LOW_RAM_MAX));
    let low = ram(layout::VGA_WINDOW_START + layout::VGA_WINDOW_BYTES, start);
    let mut views = vec![
        (memory_slot::TSEG, tseg),
        (memory_slot::SMM | memory_slot::BASE_RAM, ram(0, layout::VGA_WINDOW_START)),
        (memory_slot::SMM | memory_slot::LOW_RAM, low),
        (memory_slot::SMM | memory_slot::TSEG, tseg),
    ];
    // The firmware, and RAM above 4 GiB.
    let upper = board.ram.iter().filter(|region| region.start_addr().0 >= layout::LOW_RAM_MAX);
    for (slot, region) in (memory_slot::SMM..).zip(upper) {
        let first = region.start_addr().0;
        let read_only = first < HIGH_RAM_START;
        views.push((slot, View { read_only, ..ram(first, first + region.len()) }));
    }
    for (slot, view) in views {
        board.dirty.set_view(slot, Some(view))?;
    }
    let tseg = Some((Arc::clone(&board.dirty), tseg));
    let mut smm = Smm { is_large: board.vcpus.is_large(), tseg, ..Smm::default() };
    let broadcast = Arc::new(SmiBroadcast::default());
    if config.version >= Version::V2 {
        board.publish(Arc::clone(&broadcast));
    }
    smm.broadcast = Some((broadcast, Arc::clone(&board.vm)));
    let smm = board.add_device(layout::section::SMM, smm);
    board.chipset.extend_host_bridge(smm.clone());
    board.add_ports(layout::APM_PORT, 2, smm)
}

impl Smm {
    fn is_closed(&self) -> bool {
        self.registers.esmramc & T_EN != 0
    }

    fn map_tseg(&self) {
        let Some((slots, view)) = &self.tseg else { return };
        if let Err(error) = slots.set_view(memory_slot::TSEG, (!self.is_closed()).then_some(*view))
        {
            tracing::error!(%error, "cannot open or close the memory of system management mode");
        }
    }
}

impl ConfigRegisters for Smm {
    fn read(&self, offset: u8) -> Option<u8> {
        match offset {
            EXTENDED_TSEG => Some(tseg_mib(self.is_large)),
            0x51 | SMBASE_CONTROL => Some(0),
            SMRAM => Some(self.registers.smram | 0x02),
            ESMRAMC => Some(self.registers.esmramc | 0x38),
            TSEGMB..=0xaf => Some(self.registers.tsegmb[usize::from(offset - TSEGMB)]),
            _ => None,
        }
    }

    fn write(&mut self, offset: u8, data: &[u8]) {
        if self.registers.smram & D_LCK != 0 {
            return;
        }
        for (offset, byte) in (offset..=u8::MAX).zip(data) {
            match offset {
                SMRAM => self.registers.smram = byte & 0x78,
                ESMRAMC => self.registers.esmramc = byte & 0x87,
                TSEGMB..=0xaf => self.registers.tsegmb[usize::from(offset - TSEGMB)] = *byte,
                _ => {}
            }
        }
        self.map_tseg();
    }
}

impl BusDevice for Smm {
    fn read(&mut self, offset: u64, data: &mut [u8]) {
        let ports = self.registers.apm.iter().skip(usize::from(offset != 0));
        data.iter_mut().zip(ports).for_each(|(to, from)| *to = *from);
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        let ports = self.registers.apm.iter_mut().skip(usize::from(offset != 0));
        ports.zip(data).for_each(|(to, from)| *to = *from);
        if offset == 0 {
            // KVM merges this with the MSI below, if that also reaches this vCPU.
            request_smi();
            if let Some((broadcast, vm)) = &self.broadcast {
                broadcast.send(vm);
            }
        }
    }
}

impl Device for Smm {
    fn name(&self) -> &'static str {
        NAME
    }

    fn reset(&mut self) {
        self.registers = Registers::default();
        self.map_tseg();
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        DeviceState::encode(NAME, VERSION, &self.registers)
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        self.registers = state.decode(NAME, VERSION)?;
        self.map_tseg();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vcpu::smm::take_smi_request;

    #[test]
    fn a_locked_tseg_stays_closed_over_a_migration_and_until_reset() {
        let mut source = Smm::default();
        ConfigRegisters::write(&mut source, TSEGMB, &[0, 0, 0, 0x7f]);
        ConfigRegisters::write(&mut source, ESMRAMC, &[0x3f]);
        ConfigRegisters::write(&mut source, SMRAM, &[0x1a]);
        let mut smm = Smm::default();
        smm.restore(&source.save().unwrap()).unwrap();
        ConfigRegisters::write(&mut smm, SMBASE_CONTROL, &[0xff, 0, 0, 0]);
        let read = |offset| ConfigRegisters::read(&smm, offset).unwrap();
        assert_eq!([0x50, 0x9c, 0x9d, 0x9e, 0xaf].map(read), [16, 0, 0x1a, 0x3f, 0x7f]);
        assert!(smm.is_closed());
        smm.reset();
        assert!(!smm.is_closed());
    }

    #[test]
    fn only_the_control_port_raises_an_smi() {
        let mut smm = Smm::default();
        BusDevice::write(&mut smm, 1, &[7]);
        assert!(!take_smi_request());
        BusDevice::write(&mut smm, 0, &[5]);
        assert!(take_smi_request());
        let mut ports = [0; 2];
        BusDevice::read(&mut smm, 0, &mut ports);
        assert_eq!(ports, [5, 7]);
    }

    #[test]
    fn tseg_is_the_top_of_low_ram() {
        let start = |bytes, vcpus| tseg_start(bytes, VcpuCount::new(vcpus, vcpus)).ok();
        assert_eq!(start(256 * MIB, 1), Some(0x0f00_0000));
        assert_eq!(start(8192 * MIB, 64), Some(0x7f00_0000));
        assert_eq!(start(8192 * MIB, 65), Some(0x7c00_0000));
        assert_eq!(
            [start(256 * MIB + 4096, 1), start(16 * MIB, 1), start(128 * MIB, 65)],
            [None; 3]
        );
    }
}
