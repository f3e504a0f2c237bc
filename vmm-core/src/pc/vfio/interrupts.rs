//! A host function's interrupts go from VFIO to KVM through eventfds, without a thread.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use kvm_ioctls::VmFd;
use vfio_bindings::bindings::vfio::{
    VFIO_IRQ_SET_ACTION_TRIGGER, VFIO_IRQ_SET_ACTION_UNMASK, VFIO_PCI_INTX_IRQ_INDEX,
    VFIO_PCI_MSI_IRQ_INDEX, VFIO_PCI_MSIX_IRQ_INDEX,
};
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

use super::host::HostFunction;
use super::space::Space;
use crate::pci::IrqMode;

#[derive(Debug)]
pub(super) struct Interrupts {
    vm: Arc<VmFd>,
    /// What the host's function is set to.
    mode: Option<IrqMode>,
    /// The irqfd of INTx, and its GSI.
    pin: Option<(EventFd, u32)>,
    resample: Option<EventFd>,
    complained: bool,
}

impl Interrupts {
    pub(super) fn new(vm: Arc<VmFd>) -> Self {
        Self { vm, mode: None, pin: None, resample: None, complained: false }
    }

    /// Sets the host's function to the mode that the guest has chosen.
    pub(super) fn follow(&mut self, host: &HostFunction, space: &Space) {
        let irq = space.config.irq();
        let (mode, gsi) = (irq.mode(), irq.gsi());
        if self.mode == Some(mode) {
            return;
        }
        // The function is not on the bus yet.
        let Some(gsi) = gsi else { return };
        self.disable(host);
        self.mode = Some(mode);
        let messages = |index: u32, count: u16| -> io::Result<()> {
            let events: Vec<EventFd> = (0..count).map_while(|vector| irq.event(vector)).collect();
            let files: Vec<RawFd> = events.iter().map(AsRawFd::as_raw_fd).collect();
            let available = host.set_irqs(index, VFIO_IRQ_SET_ACTION_TRIGGER, &files)?;
            let Some(fewer) = files.get(..available).filter(|it| !it.is_empty()) else {
                return Ok(());
            };
            host.set_irqs(index, VFIO_IRQ_SET_ACTION_TRIGGER, fewer)?;
            Err(io::Error::other(format!("the host has only {available} of {count} vectors")))
        };
        let connected = match mode {
            IrqMode::Intx if space.has_intx => self.connect_pin(host, gsi),
            IrqMode::Intx => Ok(()),
            IrqMode::Msi(count) => messages(VFIO_PCI_MSI_IRQ_INDEX, count),
            IrqMode::Msix => messages(VFIO_PCI_MSIX_IRQ_INDEX, space.msix_vectors),
        };
        if let Err(error) = connected
            && !std::mem::replace(&mut self.complained, true)
        {
            tracing::error!(device = %host.address, ?mode, %error, "cannot connect its interrupts");
        }
    }

    /// VFIO masks the pin when it fires, and KVM has it unmasked at the guest's end of interrupt.
    fn connect_pin(&mut self, host: &HostFunction, gsi: u32) -> io::Result<()> {
        let (trigger, resample) = (EventFd::new(EFD_NONBLOCK)?, EventFd::new(EFD_NONBLOCK)?);
        self.vm.register_irqfd_with_resample(&trigger, &resample, gsi)?;
        let files = [trigger.as_raw_fd(), resample.as_raw_fd()];
        self.pin = Some((trigger, gsi));
        host.set_irqs(VFIO_PCI_INTX_IRQ_INDEX, VFIO_IRQ_SET_ACTION_TRIGGER, &files[..1])?;
        host.set_irqs(VFIO_PCI_INTX_IRQ_INDEX, VFIO_IRQ_SET_ACTION_UNMASK, &files[1..])?;
        // VFIO lets go of an eventfd when its last descriptor is closed.
        self.resample = Some(resample);
        Ok(())
    }

    pub(super) fn disable(&mut self, host: &HostFunction) {
        match self.mode.take() {
            Some(IrqMode::Intx) => host.disable_irqs(VFIO_PCI_INTX_IRQ_INDEX),
            Some(IrqMode::Msi(_)) => host.disable_irqs(VFIO_PCI_MSI_IRQ_INDEX),
            Some(IrqMode::Msix) => host.disable_irqs(VFIO_PCI_MSIX_IRQ_INDEX),
            None => {}
        }
        self.resample = None;
        if let Some((trigger, gsi)) = self.pin.take() {
            // This also lowers the line. If it fails, closing the eventfd does the same.
            let _ = self.vm.unregister_irqfd(&trigger, gsi);
        }
    }
}
