//! Assembles a Q35 machine around the parts that every machine has.

use std::sync::Arc;

use kvm_ioctls::VmFd;

use super::{Board, Pc, PcConfig, layout, platform, ps2, smm, tpm, usb, vfio, vga};
use crate::interrupt::IrqLines;
use crate::machine::MachineError;

/// The interrupt lines of a VM whose in-kernel interrupt controllers exist.
pub(crate) fn irq_lines(vm: &Arc<VmFd>) -> IrqLines {
    let vm = Arc::clone(vm);
    IrqLines::new(move |gsi, level| {
        // KVM reaches that pin by the timer's GSI.
        let gsi = if gsi == layout::TIMER_PIN { 0 } else { gsi };
        if let Err(error) = vm.set_irq_line(gsi, level) {
            tracing::warn!(gsi, %error, "cannot set an interrupt line");
        }
    })
}

/// Adds the devices that only a Q35 machine has, and puts the PCI bus behind the fixed addresses.
pub(crate) fn assemble(mut board: Board<'_>, config: &mut PcConfig) -> Result<Pc, MachineError> {
    smm::attach(&mut board, config)?;
    vga::attach(&mut board, config)?;
    ps2::attach(&mut board, config)?;
    usb::attach(&mut board, config)?;
    vfio::attach(&mut board, config)?;
    tpm::attach(&mut board, config)?;
    // Last: it describes all others to the guest.
    platform::attach(&mut board, config)?;

    let Board { pci, ports, mmio, notify, pm_ports, loader, devices, parts, .. } = board;
    let (Some(pm_ports), Some(loader)) = (pm_ports, loader) else {
        unreachable!("the platform provides power management and the loader");
    };
    pci.attach_q35(ports, mmio, notify, pm_ports)?;
    Ok(Pc::new(config.version, devices, parts, loader))
}
