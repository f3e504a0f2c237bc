//! The root bus: its functions, and what the machine does with all of them.
//!
//! Invariant: devices of a kind are in the slots in the order in which they came. By that they are counted, and found
//! again in a saved state, whatever came and went meanwhile.

mod disks;
mod functions;
mod kernel;
mod plug;
mod q35;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use serde::{Deserialize, Serialize};

pub use plug::NewDevice;

pub(crate) use functions::Functions;
pub(crate) use plug::{Attachment, BootDevice};

use super::access::{ConfigPorts, ECAM_BYTES, Ecam, PORTS_BASE, PORTS_COUNT, Window};
use super::card::{Card, Kind};
use super::chipset::Chipset;
use super::{ConfigState, SLOTS};
use crate::bus::{Bus, RangeTaken};
use crate::gate::WriteGate;
use crate::interrupt::{InterruptError, Platform};
use crate::legacy::Notify;
use crate::memory::{self, GuestMemory};
use crate::pc::{DriveBus, Version};
use crate::state::{Section, StateError, find_section};
use crate::virtio::{
    Balloon, BalloonControl, Block, BlockConfig, Cdrom, Console, ConsolePort, DeviceError,
    DiskHealth, EventSink, Image, ImageError, Mem, MemControl, Net, NetConfig, Rng, TransportState,
    VirtioDevice, VirtioPci, Vsock, VsockHost,
};

/// Section: the root bus itself.
pub const SECTION_ROOT: u16 = 0x0200;
/// Section: the transport of a virtio function; the instance is its slot.
pub const SECTION_TRANSPORT: u16 = 0x0201;
/// Section: the device behind a transport; the instance is its slot.
pub const SECTION_DEVICE: u16 = 0x0202;
/// Section: a function of the chipset but the host bridge; the instance is its slot and, in the lowest
/// 3 bits, its number.
pub const SECTION_CHIP: u16 = 0x0203;
const VERSION: u16 = 1;

/// Distance of two BARs at power-on.
const BAR_STEP: u64 = crate::virtio::BAR_BYTES as u64;

/// Where the bus is in guest physical memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PciLayout {
    /// First address of the window for BARs; below 4 GiB, a multiple of 1 MiB.
    pub window_start: u64,
    /// Bytes of the window; at least 1 MiB.
    pub window_size: u64,
    /// First address of configuration space by memory; 1 MiB.
    pub ecam_start: u64,
    /// More windows, first address and bytes: no BAR is there at power-on, firmware may move them.
    pub more_windows: [(u64, u64); 2],
}

impl Default for PciLayout {
    fn default() -> Self {
        Self {
            window_start: memory::layout::PCI_MMIO_START,
            window_size: memory::layout::PCI_MMIO_SIZE,
            ecam_start: memory::layout::PCI_ECAM_START,
            more_windows: [
                (memory::layout::PCI_LOW_MMIO_START, memory::layout::PCI_LOW_MMIO_SIZE),
                (memory::layout::PCI_HIGH_MMIO_START, memory::layout::PCI_HIGH_MMIO_SIZE),
            ],
        }
    }
}

/// Why something could not be done with the bus or a function on it.
#[derive(Debug, thiserror::Error)]
pub enum PciError {
    /// No slot is left behind the devices of its kind.
    #[error("no PCI slot is free for another device: remove a device, or stop and start the VM")]
    Full,
    /// The bus ranges are taken.
    #[error("the PCI bus cannot be attached")]
    Attach(#[from] RangeTaken),
    /// No vectors or eventfds.
    #[error("no interrupts for a PCI device")]
    Interrupt(#[from] InterruptError),
    /// A device failed.
    #[error("a virtio device failed")]
    Device(#[from] DeviceError),
    /// An image cannot be locked.
    #[error("a disk image cannot be locked")]
    Image(#[from] ImageError),
    /// A section is missing or does not decode.
    #[error("the saved state of the PCI bus cannot be used")]
    State(#[from] StateError),
    /// The devices are not those of the state.
    #[error(
        "the saved state has the virtio device IDs ({}), but this VM has ({}): start it with the \
         same devices",
        crate::text::listed(saved),
        crate::text::listed(here)
    )]
    OtherDevices {
        /// Ids in the state.
        saved: Vec<u16>,
        /// Ids here.
        here: Vec<u16>,
    },
    /// UEFI firmware needs another one than all else.
    #[error("the saved state is from a VM with another chipset: use the same boot method")]
    OtherChipset,
    /// Saving needs a pause.
    #[error("{device} is running: pause the devices before their state is saved or replaced")]
    NotPaused {
        /// The device.
        device: String,
    },
}

/// The bus's own state, to save.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RootState {
    port_address: u32,
    bridge: ConfigState,
    slots: Vec<u8>,
}

/// The root bus with its functions. Clones are the same bus.
#[derive(Clone)]
pub struct PciRoot {
    functions: Arc<Mutex<Functions>>,
    layout: PciLayout,
    memory: GuestMemory,
    platform: Arc<dyn Platform>,
    gate: WriteGate,
    events: EventSink,
}

impl std::fmt::Debug for PciRoot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PciRoot").field("layout", &self.layout).finish_non_exhaustive()
    }
}

impl PciRoot {
    /// A bus with a host bridge. Its devices write to disks only while `gate` is open, and report
    /// to `events`.
    #[must_use]
    pub fn new(
        layout: PciLayout,
        memory: GuestMemory,
        platform: Arc<dyn Platform>,
        gate: WriteGate,
        events: EventSink,
    ) -> Self {
        let functions = Arc::new(Mutex::new(Functions::new()));
        Self { functions, layout, memory, platform, gate, events }
    }

    fn lock(&self) -> MutexGuard<'_, Functions> {
        self.functions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn try_lock(&self) -> Option<MutexGuard<'_, Functions>> {
        match self.functions.try_lock() {
            Ok(functions) => Some(functions),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Puts the configuration ports on `pio`, the windows and ECAM on `mmio`. A reset that the guest
    /// asks for by those ports is reported to `notify`.
    ///
    /// # Errors
    /// [`PciError::Attach`] when another device is there.
    pub fn attach(&self, pio: &mut Bus, mmio: &mut Bus, notify: Notify) -> Result<(), PciError> {
        let functions = || self.functions.clone();
        let ports = ConfigPorts { functions: functions(), notify };
        pio.insert(PORTS_BASE, PORTS_COUNT, Arc::new(Mutex::new(ports)))?;
        mmio.insert(self.layout.ecam_start, ECAM_BYTES, Arc::new(Mutex::new(Ecam(functions()))))?;
        let PciLayout { window_start, window_size, more_windows, .. } = self.layout;
        for (start, size) in more_windows.into_iter().chain([(window_start, window_size)]) {
            let window = Window { functions: functions(), start };
            mmio.insert(start, size, Arc::new(Mutex::new(window)))?;
        }
        Ok(())
    }

    /// Makes the chipset one that UEFI firmware knows. Devices are added after it.
    pub fn use_pc_chipset(&self) {
        self.lock().chipset = Chipset::pc();
    }

    /// Adds any virtio device in the next slot; gives the slot.
    ///
    /// # Errors
    /// [`PciError::Full`] or [`PciError::Interrupt`].
    pub fn add(&self, kind: &str, device: Box<dyn VirtioDevice>) -> Result<u8, PciError> {
        self.insert(&mut self.lock(), kind, device)
    }

    /// In the first free slot behind the others of its kind.
    fn insert(
        &self,
        functions: &mut Functions,
        kind: &str,
        device: Box<dyn VirtioDevice>,
    ) -> Result<u8, PciError> {
        let slot = functions.free_slot(Kind::of(device.backing().as_ref(), device.id()))?;
        self.insert_at(functions, slot, kind, device)
    }

    fn insert_at(
        &self,
        functions: &mut Functions,
        slot: u8,
        kind: &str,
        mut device: Box<dyn VirtioDevice>,
    ) -> Result<u8, PciError> {
        device.set_kernel_access(&functions.access);
        let (name, version) = (name(kind, slot), functions.q35.as_ref().map(|q35| q35.version));
        let function = if version >= Some(Version::V2) {
            VirtioPci::with_split_bars(name, device, self.resources())?
        } else {
            VirtioPci::new(
                name,
                device,
                if version.is_some() { 0 } else { self.home(slot)? },
                self.memory.clone(),
                self.platform.clone(),
                self.events.clone(),
            )?
        };
        functions.fill(slot, Card::Virtio(Box::new(function)));
        Ok(slot)
    }

    /// Where a slot's BAR is at power-on.
    fn home(&self, slot: u8) -> Result<u32, PciError> {
        let offset = u64::from(slot) * BAR_STEP;
        let fits = offset + BAR_STEP <= self.layout.window_size;
        let base = u32::try_from(self.layout.window_start + offset).ok().filter(|_| fits);
        base.ok_or(PciError::Full)
    }

    /// Adds a disk. Its image is not locked before [`Self::lock_disks`].
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn add_block(&self, config: BlockConfig) -> Result<u8, PciError> {
        self.add("block", Box::new(Block::new(config, self.gate.clone())))
    }

    /// Adds a disk behind all other devices, also those that are plugged in later.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn add_last_block(&self, config: BlockConfig) -> Result<u8, PciError> {
        self.add_last_on(config, DriveBus::Virtio)
    }

    /// Adds a CD-ROM drive with this disc in it.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn add_cdrom(&self, disc: Image) -> Result<u8, PciError> {
        self.add("cdrom", Box::new(Cdrom::new(disc)))
    }

    /// Adds a network interface.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn add_net(&self, config: NetConfig) -> Result<u8, PciError> {
        self.add("net", Box::new(Net::new(config)))
    }

    /// Adds an entropy source.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn add_rng(&self) -> Result<u8, PciError> {
        self.add("rng", Box::new(Rng::default()))
    }

    /// Adds a balloon.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn add_balloon(&self, control: Arc<BalloonControl>) -> Result<u8, PciError> {
        self.add("balloon", Box::new(Balloon::new(control)))
    }

    /// Adds a memory device.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn add_mem(&self, control: Arc<MemControl>) -> Result<u8, PciError> {
        self.add("mem", Box::new(Mem::new(control)))
    }

    /// Adds a socket device, whose host's end this is.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn add_vsock(&self, host: Arc<VsockHost>) -> Result<u8, PciError> {
        self.add("vsock", Box::new(Vsock::new(host)))
    }

    /// Adds a console device with the ports that are given: a console, and that of the guest's agent.
    ///
    /// # Errors
    /// See [`Self::add`].
    pub fn add_console(
        &self,
        console: Option<Arc<ConsolePort>>,
        guest_agent: Option<Arc<ConsolePort>>,
    ) -> Result<u8, PciError> {
        self.add("console", Box::new(Console::new(console, guest_agent)))
    }

    /// Locks the image of every disk: exclusively, or shared when it is read-only. All or none.
    ///
    /// # Errors
    /// [`PciError::Image`] names the image that another holds.
    pub fn lock_disks(&self) -> Result<(), PciError> {
        let mut functions = self.lock();
        let result = functions.backends().try_for_each(|device| device.lock());
        if result.is_err() {
            functions.backends().try_for_each(|device| device.unlock())?;
        }
        result.map_err(PciError::from)
    }

    /// Gives the locks up.
    ///
    /// # Errors
    /// [`PciError::Image`].
    pub fn unlock_disks(&self) -> Result<(), PciError> {
        let mut functions = self.lock();
        functions.backends().try_for_each(|device| device.unlock())?;
        Ok(())
    }

    /// The images of the disks, in order.
    #[must_use]
    pub fn images(&self) -> Vec<Arc<Image>> {
        self.lock().backends().filter_map(|device| device.image()).collect()
    }

    /// How the host's storage serves the disks and CD-ROMs. `None`: the bus is busy, for as long as a device
    /// takes to stop, which waits for a request that storage may never answer.
    #[must_use]
    pub fn disk_health(&self) -> Option<Vec<Arc<DiskHealth>>> {
        let mut functions = self.try_lock()?;
        Some(functions.backends().filter_map(|device| device.health()).collect())
    }

    /// Makes all disk writes that were completed so far durable. The devices run on meanwhile.
    ///
    /// # Errors
    /// [`PciError::Image`] names the first image that failed; all were tried.
    pub fn flush(&self) -> Result<(), PciError> {
        let results: Vec<_> = self.images().iter().map(|image| flush(image)).collect();
        results.into_iter().collect::<Result<(), _>>()?;
        Ok(())
    }

    /// Stops and drains every worker: afterwards no I/O is in flight, no device writes to guest
    /// memory, and what the guest wrote to disks is durable. Call it with the vCPUs stopped.
    ///
    /// # Errors
    /// [`PciError::Image`] when a disk cannot be flushed; all devices are paused anyway.
    pub fn pause(&self) -> Result<(), PciError> {
        let mut functions = self.lock();
        functions.is_running = false;
        functions.cards().for_each(Card::pause);
        drop(functions);
        self.flush()
    }

    /// Starts the workers again, looks at every active queue and interrupts its driver.
    ///
    /// # Errors
    /// [`PciError::Device`] when a worker does not start; those before it run.
    pub fn resume(&self) -> Result<(), PciError> {
        let mut functions = self.lock();
        let holds_nics = functions.holds_nics;
        for card in functions.cards() {
            if !(holds_nics && card.kind() == Kind::Nic) {
                card.resume()?;
            }
        }
        functions.is_running = true;
        Ok(())
    }

    /// Stops the NICs, including vhost-net, until [`Self::release_nics`].
    pub(crate) fn hold_nics(&self) {
        let mut functions = self.lock();
        functions.holds_nics = true;
        functions.pause_held_nics();
    }

    /// Starts the NICs again, unless the bus is paused.
    pub(crate) fn release_nics(&self) -> Result<(), PciError> {
        let mut functions = self.lock();
        functions.holds_nics = false;
        if functions.is_running {
            functions.nic_cards().try_for_each(Card::resume)?;
            // A switch that has rebooted no longer knows the guest's addresses.
            functions.backends().for_each(|device| device.announce());
        }
        Ok(())
    }

    /// Asks the guest's network stacks to announce themselves: after a migration.
    pub fn announce(&self) {
        self.lock().backends().for_each(|device| device.announce());
    }

    /// Resets all functions to their power-on state: a reset of the machine.
    pub fn reset(&self) {
        let mut functions = self.lock();
        functions.port_address = 0;
        functions.chipset.reset();
        functions.is_running = false;
        functions.cards().for_each(Card::reset);
        if let Some(q35) = &functions.q35 {
            q35.chipset.reset();
        }
    }

    /// Ends all workers and takes all functions off the bus.
    pub fn stop(&self) {
        let mut functions = self.lock();
        let slots = std::mem::take(&mut functions.slots);
        let fixed = functions.q35.as_mut().map(|q35| std::mem::take(&mut q35.fixed));
        drop(functions);
        for mut card in slots.into_values().chain(fixed.unwrap_or_default().into_values()) {
            card.pause();
        }
    }

    /// The state of the bus and its functions, which are paused.
    ///
    /// # Errors
    /// [`PciError::NotPaused`], or [`PciError::State`] when it cannot be encoded.
    pub fn save(&self) -> Result<Vec<Section>, PciError> {
        let mut functions = self.lock();
        check_quiet(&mut functions)?;
        if functions.q35.is_some() {
            return functions.save_q35();
        }
        let root = RootState {
            port_address: functions.port_address,
            bridge: functions.chipset.bridge.save(),
            slots: functions.slots.keys().copied().collect(),
        };
        let mut sections = vec![Section::encode(SECTION_ROOT, 0, VERSION, &root)?];
        for (place, chip) in &functions.chipset.others {
            let instance = chip_instance(*place);
            sections.push(Section::encode(SECTION_CHIP, instance, VERSION, &chip.save())?);
        }
        for (slot, card) in &functions.slots {
            let Card::Virtio(function) = card else { continue };
            let instance = u16::from(*slot);
            let transport = function.save();
            sections.push(Section::encode(SECTION_TRANSPORT, instance, VERSION, &transport)?);
            let (version, bytes) = function.save_device();
            sections.push(Section { kind: SECTION_DEVICE, instance, version, bytes });
        }
        Ok(sections)
    }

    /// Takes a saved state; the same devices were added, those of each kind in the same order. They are in the
    /// state's slots afterwards, and paused; [`Self::resume`] lets them run.
    ///
    /// # Errors
    /// [`PciError`] says what does not fit. The bus is then in no defined state: drop it.
    pub fn restore(&self, sections: &[Section]) -> Result<(), PciError> {
        let mut functions = self.lock();
        check_quiet(&mut functions)?;
        if functions.q35.is_some() {
            return functions.restore_q35(sections);
        }
        let root: RootState = find_section(sections, SECTION_ROOT, 0)?.decode_exact(VERSION)?;
        let chips = sections.iter().filter(|section| section.kind == SECTION_CHIP).count();
        if chips != functions.chipset.others.len() {
            return Err(PciError::OtherChipset);
        }
        let transports = root.slots.iter().map(|slot| {
            let section = find_section(sections, SECTION_TRANSPORT, u16::from(*slot))?;
            Ok((*slot, section.decode_exact::<TransportState>(VERSION)?))
        });
        let transports = transports.collect::<Result<Vec<_>, StateError>>()?;
        self.arrange(&mut functions, &transports)?;
        functions.port_address = root.port_address;
        // The chipset has no registers that matter; one of another build is left as it is here.
        functions.chipset.bridge.restore(&root.bridge);
        for (place, chip) in &mut functions.chipset.others {
            let saved = find_section(sections, SECTION_CHIP, chip_instance(*place))?;
            chip.restore(&saved.decode_exact(VERSION)?);
        }
        for (slot, transport) in &transports {
            if let Some(Card::Virtio(function)) = functions.slots.get(slot) {
                function.stage_routes(transport);
            }
        }
        for (slot, transport) in &transports {
            let device = find_section(sections, SECTION_DEVICE, u16::from(*slot))?;
            if let Some(Card::Virtio(function)) = functions.slots.get_mut(slot) {
                function.restore(transport, device.version, &device.bytes)?;
            }
        }
        Ok(())
    }

    /// Puts the devices into the slots of a saved state: each into that of the same among its kind.
    fn arrange(
        &self,
        functions: &mut Functions,
        saved: &[(u8, TransportState)],
    ) -> Result<(), PciError> {
        let other = PciError::OtherDevices {
            saved: saved.iter().map(|(_, transport)| transport.device_id()).collect(),
            here: functions.virtio().map(|function| function.id()).collect(),
        };
        let mut waiting = std::mem::take(&mut functions.slots);
        for (slot, transport) in saved {
            let is_free = (functions.chipset.last_slot() + 1..SLOTS).contains(slot)
                && !functions.slots.contains_key(slot);
            let is_same =
                |it: &Card| matches!(it, Card::Virtio(it) if it.id() == transport.device_id());
            let next = waiting.iter().find(|(_, card)| is_same(card));
            let next = next.map(|(slot, _)| *slot).filter(|_| is_free);
            let Some(Card::Virtio(mut function)) = next.and_then(|slot| waiting.remove(&slot))
            else {
                return Err(other);
            };
            let kind = function.name().split(' ').next().unwrap_or_default();
            let (name, home) = (name(kind, *slot), self.home(*slot)?);
            function.settle(name, home);
            functions.slots.insert(*slot, Card::Virtio(function));
        }
        if waiting.is_empty() { Ok(()) } else { Err(other) }
    }
}

/// A device's name in logs and events.
fn name(kind: &str, slot: u8) -> String {
    format!("{kind} 00:{slot:02x}.0")
}

fn chip_instance((slot, function): (u8, u8)) -> u16 {
    u16::from(slot << 3 | function)
}

fn flush(image: &Image) -> Result<(), ImageError> {
    image.flush().map_err(|source| ImageError::Flush { path: image.path().to_owned(), source })
}

fn check_quiet(functions: &mut Functions) -> Result<(), PciError> {
    match functions.cards().find(|function| !function.is_quiet()) {
        None => Ok(()),
        Some(function) => Err(PciError::NotPaused { device: function.name().to_owned() }),
    }
}

#[cfg(test)]
mod tests;
