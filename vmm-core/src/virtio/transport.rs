//! The virtio transport over PCI (virtio 1.2 §4.1): configuration space, and the registers behind the BARs.
//!
//! DRIVER_OK starts the device. So does a doorbell after FEATURES_OK, or any doorbell of the legacy interface, as in
//! QEMU and against virtio 1.2 §3.1.1: several drivers wait for a reply before they set DRIVER_OK.

mod doorbells;
mod layout;
mod legacy;
mod life;
mod saved;

use std::sync::Arc;

use vmm_sys_util::eventfd::EventFd;

pub use self::saved::TransportState;

pub(crate) use self::layout::BAR_BYTES;

use self::doorbells::Place;
use self::layout::{
    AREA_BYTES, COMMAND, COMMON, DEVICE, DOORBELL_STEP, DOORBELLS, ISR, LEGACY, Layout, PENDING,
    TABLE,
};
use super::common::{
    COMMON_BYTES, CommonConfig, DEVICE_STATUS, DRIVER_FEATURE, QUEUE_ENABLE, QUEUE_VECTOR,
    STATUS_FEATURES_OK,
};
use super::queue::doorbell;
use super::signal::{STATUS_DRIVER_OK, STATUS_NEEDS_RESET};
use super::{EventSink, Signal, VirtioDevice, feature};
use crate::interrupt::{InterruptError, IrqLine, Platform};
use crate::memory::GuestMemory;
use crate::pc::Resources;
use crate::pci::{Bar, ConfigSpace, Msix};

const COMMAND_INTX_DISABLE: u16 = 1 << 10;
const INTERRUPT_PIN: usize = 0x3d;
/// Offset, in the PCI access capability, of its data window.
const ACCESS_DATA: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    SetUp,
    Running,
    Paused,
}

/// The registers that an access came through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Interface {
    Modern,
    Legacy,
}

/// A virtio device as a PCI function.
#[derive(Debug)]
pub struct VirtioPci {
    layout: Layout,
    config: ConfigSpace,
    msix_capability: usize,
    access_capability: usize,
    common: CommonConfig,
    max_sizes: Vec<u16>,
    signal: Arc<Signal>,
    device: Box<dyn VirtioDevice>,
    memory: GuestMemory,
    platform: Arc<dyn Platform>,
    doorbells: Vec<EventFd>,
    /// Where the doorbells are registered; `None` while they are not.
    doorbells_at: Option<Place>,
    phase: Phase,
    /// How many queues the running device was given.
    queues_given: usize,
    /// A doorbell that could not be registered was reported.
    complained: bool,
}

impl VirtioPci {
    /// A function with `device` behind it and its BAR at `bar_base`, a multiple of 32 KiB.
    ///
    /// # Errors
    /// [`InterruptError`] when there are no vectors or eventfds left.
    pub fn new(
        name: String,
        device: Box<dyn VirtioDevice>,
        bar_base: u32,
        memory: GuestMemory,
        platform: Arc<dyn Platform>,
        events: EventSink,
    ) -> Result<Self, InterruptError> {
        Self::with_layout(Layout::OneBar, name, device, bar_base, memory, platform, events)
    }

    /// A function with a BAR for MSI-X, and transitional if its kind can be. It has no addresses at power-on.
    pub(crate) fn with_split_bars(
        name: String,
        device: Box<dyn VirtioDevice>,
        resources: Resources,
    ) -> Result<Self, InterruptError> {
        let Resources { memory, platform, events, .. } = resources;
        Self::with_layout(Layout::split(device.id()), name, device, 0, memory, platform, events)
    }

    fn with_layout(
        layout: Layout,
        name: String,
        device: Box<dyn VirtioDevice>,
        bar_base: u32,
        memory: GuestMemory,
        platform: Arc<dyn Platform>,
        events: EventSink,
    ) -> Result<Self, InterruptError> {
        let max_sizes = device.queue_sizes();
        let vectors = u16::try_from(max_sizes.len()).unwrap_or(u16::MAX - 1) + 1;
        let msix = Msix::new(platform.as_ref(), vectors)?;
        let signal = Signal::new(name, msix, max_sizes.len(), events);
        let mut config = layout.config_space(device.id(), device.class(), bar_base);
        let (msix_capability, access_capability) = layout.add_capabilities(&mut config, vectors);
        let doorbells = max_sizes
            .iter()
            .map(|_| doorbell())
            .collect::<Result<_, _>>()
            .map_err(InterruptError::EventFd)?;
        Ok(Self {
            layout,
            config,
            msix_capability,
            access_capability,
            common: CommonConfig::new(&max_sizes),
            max_sizes,
            signal,
            device,
            memory,
            platform,
            doorbells,
            doorbells_at: None,
            phase: Phase::SetUp,
            queues_given: 0,
            complained: false,
        })
    }

    /// The device's name in logs and events.
    #[must_use]
    pub fn name(&self) -> &str {
        self.signal.name()
    }

    /// Virtio device id.
    pub(crate) fn id(&self) -> u16 {
        self.device.id()
    }

    /// Gives it another name and place, before a driver has begun with it.
    pub(crate) fn settle(&mut self, name: String, bar_base: u32) {
        if let Some(signal) = Arc::get_mut(&mut self.signal) {
            signal.set_name(name);
        }
        if self.layout == Layout::OneBar {
            self.config.set_home(bar_base);
        }
    }

    /// Gives it the pin INTA on this line, before a driver has begun with it. Like any function of
    /// a Q35 machine, it then decodes nothing at power-on.
    pub(crate) fn connect_intx(&mut self, line: IrqLine) {
        self.config.set(INTERRUPT_PIN, &[1]);
        self.config.set(COMMAND, &[0, 0]);
        self.signal.add_intx().connect(line);
    }

    fn apply_intx_disable(&self) {
        if let Some(intx) = self.signal.intx() {
            intx.disable_intx(self.config.read_u16(COMMAND) & COMMAND_INTX_DISABLE != 0);
        }
    }

    pub(crate) fn device(&self) -> &dyn VirtioDevice {
        self.device.as_ref()
    }

    /// The device.
    pub fn device_mut(&mut self) -> &mut dyn VirtioDevice {
        self.device.as_mut()
    }

    fn offered(&self) -> u64 {
        self.device.features() | feature::TRANSPORT
    }

    /// Where the BAR with the virtio structures answers: base and size.
    #[must_use]
    pub fn bar(&self) -> Option<(u64, u64)> {
        self.layout.bar_of(&self.config, COMMON)
    }

    /// The BARs with their indexes.
    pub(crate) fn bars(&self) -> Vec<(usize, Bar)> {
        self.layout.bars()
    }

    /// The offset, for [`Self::read_bar`] and [`Self::write_bar`], of `length` ports or bytes at `address`.
    pub(crate) fn decode(&self, io: bool, address: u64, length: usize) -> Option<u64> {
        self.layout.decode(&self.config, io, address, length as u64)
    }

    /// The guest reads configuration space.
    pub fn read_config(&mut self, offset: usize, data: &mut [u8]) {
        let window = self.access_capability + ACCESS_DATA;
        if offset == window
            && let Some((at, length)) = self.access_window()
            && length == data.len()
        {
            self.read_bar(at, data);
            return;
        }
        self.config.read(offset, data);
        if let Some(intx) = self.signal.intx() {
            intx.show_status(offset, data);
        }
    }

    /// The guest writes configuration space.
    pub fn write_config(&mut self, offset: usize, data: &[u8]) {
        let window = self.access_capability + ACCESS_DATA;
        if offset == window {
            if let Some((at, length)) = self.access_window()
                && length == data.len()
            {
                self.write_bar(at, data);
            }
            return;
        }
        self.config.write(offset, data);
        let control = self.config.read_u16(self.msix_capability + 2);
        self.signal.set_msix_control(control);
        self.apply_intx_disable();
        self.place_doorbells();
    }

    /// What the PCI access capability (virtio 1.2 §4.1.4.9) points at: an offset, and 1, 2 or 4 bytes.
    fn access_window(&self) -> Option<(u64, usize)> {
        let mut bar = [0];
        self.config.read(self.access_capability + 4, &mut bar);
        let at = u64::from(self.config.read_u32(self.access_capability + 8));
        let length = self.config.read_u32(self.access_capability + 12);
        let offset = self.layout.offset_in(bar[0], at, length.into())?;
        matches!(length, 1 | 2 | 4).then_some((offset, usize::try_from(length).ok()?))
    }

    /// The guest reads behind the BAR.
    pub fn read_bar(&mut self, offset: u64, data: &mut [u8]) {
        let (area, at) = (offset - offset % AREA_BYTES, offset % AREA_BYTES);
        match area {
            COMMON => {
                let bytes = self.common.bytes(self.offered(), &self.signal);
                debug_assert_eq!(bytes.len(), COMMON_BYTES);
                copy_from(&bytes, at, data);
            }
            ISR if at == 0 => {
                data.fill(0);
                if let Some(first) = data.first_mut() {
                    *first = self.signal.take_isr();
                }
            }
            DEVICE => copy_from(&self.device.config(), at, data),
            DOORBELLS => data.fill(0),
            TABLE => self.signal.with_msix(|msix| msix.read_table(at, data)),
            PENDING => self.signal.with_msix(|msix| msix.read_pending(at, data)),
            LEGACY if self.layout.is_transitional() => self.read_legacy(at, data),
            _ => data.fill(0xff),
        }
    }

    /// The guest writes behind the BAR.
    pub fn write_bar(&mut self, offset: u64, data: &[u8]) {
        let (area, at) = (offset - offset % AREA_BYTES, offset % AREA_BYTES);
        match (area, at) {
            (COMMON, DEVICE_STATUS) if data.len() == 1 => {
                self.write_status(data[0], Interface::Modern);
            }
            // A device that was started through the legacy interface has no FEATURES_OK to prevent it.
            (COMMON, DRIVER_FEATURE) if self.phase != Phase::SetUp => (),
            (COMMON, QUEUE_ENABLE) if self.runs_early() => {
                self.reconfigure(|it| it.common.write(at, data, &it.max_sizes, &it.signal));
            }
            (COMMON, _) => {
                self.common.write(at, data, &self.max_sizes, &self.signal);
                if at == QUEUE_VECTOR {
                    self.vectors_changed();
                }
            }
            (DEVICE, _) if self.runs_early() => {
                self.reconfigure(|it| it.device.write_config(at, data));
            }
            (DEVICE, _) => self.device.write_config(at, data),
            (DOORBELLS, _) => {
                let queue = u16::try_from(at / u64::from(DOORBELL_STEP)).unwrap_or(u16::MAX);
                self.notify(queue, Interface::Modern);
            }
            (TABLE, _) => self.signal.with_msix(|msix| msix.write_table(at, data)),
            (LEGACY, _) if self.layout.is_transitional() => self.write_legacy(at, data),
            _ => (),
        }
    }

    fn vectors_changed(&mut self) {
        if self.phase == Phase::Running {
            self.device.vectors_changed();
        }
    }

    /// Whether the device runs while its driver may still change its queues and configuration.
    fn runs_early(&self) -> bool {
        self.phase == Phase::Running && self.signal.status() & STATUS_DRIVER_OK == 0
    }

    fn write_status(&mut self, value: u8, interface: Interface) {
        if value == 0 {
            self.reset_device();
            return;
        }
        let before = self.signal.status();
        let mut added = value & !before;
        if added & STATUS_FEATURES_OK != 0 && !self.common.features_agree(self.offered()) {
            added &= !STATUS_FEATURES_OK;
        }
        if interface == Interface::Modern && (before | added) & STATUS_FEATURES_OK == 0 {
            added &= !STATUS_DRIVER_OK;
        }
        self.signal.add_status(added & !STATUS_NEEDS_RESET);
        match (added & STATUS_DRIVER_OK != 0, self.phase) {
            (true, Phase::SetUp) => self.activate(),
            // It ran early, perhaps without some of its queues.
            (true, Phase::Running) => self.reconfigure(|_| ()),
            // Doorbells that were registered ahead of a restore would hide an early one.
            _ => self.place_doorbells(),
        }
    }

    /// Asks the guest's network stack to announce itself, if this is a network device.
    pub fn announce(&mut self) {
        let signal = self.signal.clone();
        self.device.announce(&signal);
    }

    /// Tells a driver that the device's configuration has changed. One that is not ready yet reads it when it starts.
    pub(crate) fn config_changed(&self) {
        if self.signal.status() & STATUS_DRIVER_OK != 0 {
            self.signal.config_changed();
        }
    }
}

impl Drop for VirtioPci {
    fn drop(&mut self) {
        if self.phase == Phase::Running {
            self.stop();
        }
        self.move_doorbells(None);
    }
}

/// Copies what there is at `at`; beyond the end are zeros.
fn copy_from(bytes: &[u8], at: u64, data: &mut [u8]) {
    let start = usize::try_from(at).unwrap_or(usize::MAX);
    for (index, byte) in data.iter_mut().enumerate() {
        *byte = start.checked_add(index).and_then(|at| bytes.get(at)).copied().unwrap_or(0);
    }
}
