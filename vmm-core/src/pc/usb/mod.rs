//! An xHCI controller with a tablet and with USB devices of the host.
//!
//! Commands and the tablet's transfers end on the thread that rings the doorbell or moves the pointer,
//! so a controller with only a tablet has no thread and no timer. Each device of the host has a thread.

mod command;
mod controller;
mod endpoint;
mod host;
mod port;
mod ring;
mod tablet;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use self::controller::{Controller, REMOTES_MAX, port_of};
use self::host::HostDevice;
use self::transfer::Remote;
use super::layout::SLOT_XHCI;
use super::{Board, Device, DeviceState, PcConfig, Resources};
use crate::interrupt::InterruptError;
use crate::machine::MachineError;
use crate::pci::{Bar, Identity, PciConfig, PciError, PciFunction, PciIrq};
use crate::rfb::{self, Display, Pointer};
use crate::threads::{self, Kind};
use crate::virtio::DeviceError;

pub use host::IOCTLS;

const NAME: &str = "xhci";
const VERSION: u16 = 1;
/// The serial bus release number, then the frame length adjustment.
const SBRN: usize = 0x60;

pub(crate) fn attach(board: &mut Board<'_>, config: &mut PcConfig) -> Result<(), MachineError> {
    let files = std::mem::take(&mut config.usb_devices);
    if !config.tablet && files.is_empty() {
        return Ok(());
    }
    let (remotes, hosts) = open(files)
        .map_err(|source| MachineError::Os { what: "take a USB device from the host", source })?;
    let mut xhci = Xhci::new(&board.resources, config.tablet, remotes).map_err(PciError::from)?;
    xhci.hosts = hosts;
    if let Some(display) = board.part::<Display>().filter(|_| config.tablet) {
        display.attach_tablet(xhci.tablet());
    }
    Ok(board.pci.add_function(SLOT_XHCI, 0, Box::new(xhci))?)
}

/// By port.
type Remotes = BTreeMap<u8, Box<dyn Remote>>;

fn open(files: Vec<File>) -> io::Result<(Remotes, Vec<(u8, HostDevice)>)> {
    if files.len() > REMOTES_MAX.into() {
        return Err(io::Error::other(format!("a VM can have at most {REMOTES_MAX}")));
    }
    let (mut remotes, mut hosts) = (Remotes::new(), Vec::new());
    for (index, file) in (0..).zip(files) {
        let (remote, device) = host::open(file)?;
        let port = port_of(index, remote.speed());
        remotes.insert(port, Box::new(remote));
        hosts.push((port, device));
    }
    Ok((remotes, hosts))
}

#[derive(Debug)]
struct Shared {
    controller: Mutex<Controller>,
    irq: PciIrq,
}

impl Shared {
    /// Works on the controller, then interrupts the guest if it asks for that.
    fn with<T>(&self, work: impl FnOnce(&mut Controller) -> T) -> T {
        let mut controller = self.controller.lock().unwrap_or_else(PoisonError::into_inner);
        let result = work(&mut controller);
        if controller.interrupts() && controller.may_dma() && self.irq.send(0) {
            controller.message_sent();
        }
        self.irq.set_level(controller.interrupts());
        result
    }
}

/// Does not keep the controller, and with it guest memory, alive.
struct TabletInput(Weak<Shared>);

impl rfb::Tablet for TabletInput {
    fn point(&self, pointer: Pointer) -> bool {
        self.0.upgrade().is_some_and(|shared| shared.with(|controller| controller.point(pointer)))
    }
}

/// The controller as a PCI function.
#[derive(Debug)]
pub struct Xhci {
    config: PciConfig,
    shared: Arc<Shared>,
    /// With their ports, until their threads start.
    hosts: Vec<(u8, HostDevice)>,
    has_remotes: bool,
    is_running: bool,
}

impl Xhci {
    /// A controller with a tablet.
    ///
    /// # Errors
    /// [`InterruptError`] if the platform has no more vectors.
    pub fn with_tablet(resources: &Resources) -> Result<Self, InterruptError> {
        Self::new(resources, true, Remotes::new())
    }

    fn new(resources: &Resources, tablet: bool, remotes: Remotes) -> Result<Self, InterruptError> {
        let mut config = PciConfig::new(Identity {
            vendor: 0x1b36,
            device: 0x000d,
            revision: 1,
            class: [0x0c, 0x03, 0x30],
            subsystem_vendor: 0x1af4,
            subsystem: 0x1100,
        });
        config.add_bar(0, Bar::Memory32 { bytes: 0x4000, prefetchable: false });
        config.add_intx();
        config.set(SBRN, &[0x30, 0x20]);
        config.add_msi(&*resources.platform, 1)?;
        let has_remotes = !remotes.is_empty();
        let controller = Mutex::new(Controller::new(resources.memory.clone(), tablet, remotes));
        let shared = Arc::new(Shared { controller, irq: config.irq().clone() });
        Ok(Self { config, shared, hosts: Vec::new(), has_remotes, is_running: false })
    }

    /// The tablet's input.
    #[must_use]
    pub fn tablet(&self) -> Arc<dyn rfb::Tablet> {
        Arc::new(TabletInput(Arc::downgrade(&self.shared)))
    }
}

impl Device for Xhci {
    fn name(&self) -> &'static str {
        NAME
    }

    fn start_threads(&mut self) -> Result<(), DeviceError> {
        for (port, device) in std::mem::take(&mut self.hosts) {
            // It ends when the controller is dropped.
            let shared = Arc::downgrade(&self.shared);
            let serve = move || {
                let is_unplugged = device.run(&|id, outcome| {
                    if let Some(shared) = shared.upgrade() {
                        shared.with(|controller| controller.complete(id, outcome));
                    }
                });
                if let Some(shared) = shared.upgrade().filter(|_| is_unplugged) {
                    tracing::warn!(
                        port,
                        "a USB device is gone: stop and start the VM to get it back"
                    );
                    shared.with(|controller| controller.unplug(port));
                }
            };
            threads::spawn(Kind::Device, "usb", serve)
                .map_err(|source| DeviceError::Worker { device: NAME.to_owned(), source })?;
        }
        Ok(())
    }

    fn pause(&mut self) {
        self.is_running = false;
        self.config_changed();
    }

    fn resume(&mut self) -> Result<(), DeviceError> {
        // An MSI that was sent just before the state was saved may be lost.
        self.shared.with(Controller::repeat_interrupt);
        self.is_running = true;
        self.config_changed();
        Ok(())
    }

    fn reset(&mut self) {
        self.shared.with(Controller::reset);
    }

    fn unsaveable(&self) -> Option<String> {
        let why = "it has a USB device of its node: shut it down, or remove the device";
        self.has_remotes.then(|| why.to_owned())
    }

    fn save(&self) -> Result<DeviceState, DeviceError> {
        self.shared.with(|controller| DeviceState::encode(NAME, VERSION, &controller.state))
    }

    fn restore(&mut self, state: &DeviceState) -> Result<(), DeviceError> {
        let state = state.decode(NAME, VERSION)?;
        match self.shared.with(|controller| controller.restore(state)) {
            true => Ok(()),
            false => Err(DeviceState::invalid(NAME, "its devices, slots or events do not fit")),
        }
    }
}

impl PciFunction for Xhci {
    fn config(&self) -> &PciConfig {
        &self.config
    }

    fn config_mut(&mut self) -> &mut PciConfig {
        &mut self.config
    }

    fn config_changed(&mut self) {
        let may_dma = self.is_running && self.config.irq().bus_master();
        self.shared.with(|controller| controller.allow_dma(may_dma));
    }

    fn read_bar(&mut self, _: usize, offset: u64, data: &mut [u8]) {
        self.shared.with(|controller| controller.read(offset, data));
    }

    fn write_bar(&mut self, _: usize, offset: u64, data: &[u8]) {
        self.shared.with(|controller| controller.write(offset, data));
    }
}
