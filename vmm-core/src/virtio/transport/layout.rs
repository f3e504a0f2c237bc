//! Where the registers are, and the configuration space that tells the driver.
//!
//! The transport has one range of offsets. A layout maps BARs onto it:
//!
//! ```text
//! offset  holds                  virt, q35-1   q35-2
//! 0x0000  common configuration   BAR 0         BAR 4
//! 0x1000  ISR                    BAR 0         BAR 4
//! 0x2000  device configuration   BAR 0         BAR 4
//! 0x3000  doorbells              BAR 0         BAR 4
//! 0x4000  MSI-X table            BAR 0         BAR 1
//! 0x5000  MSI-X pending bits     BAR 0         BAR 1
//! 0x8000  legacy interface                     BAR 0 (ports)
//! ```
//!
//! FreeBSD cannot map an MSI-X table that shares a BAR with the virtio structures. The BAR numbers are QEMU's.

use crate::pci::{Bar, BarSpec, ConfigSpace, Identity};

/// Bytes of the only BAR of [`Layout::OneBar`].
pub(crate) const BAR_BYTES: u32 = 0x8000;

pub(super) const COMMON: u64 = 0x0000;
pub(super) const ISR: u64 = 0x1000;
pub(super) const DEVICE: u64 = 0x2000;
pub(super) const DOORBELLS: u64 = 0x3000;
pub(super) const TABLE: u64 = 0x4000;
pub(super) const PENDING: u64 = 0x5000;
pub(super) const LEGACY: u64 = 0x8000;
pub(super) const AREA_BYTES: u64 = 0x1000;
/// Distance of two doorbells (`notify_off_multiplier`).
pub(super) const DOORBELL_STEP: u32 = 4;

pub(super) const COMMAND: usize = 0x04;
const COMMAND_IO: u16 = 1;
const COMMAND_MEMORY: u16 = 1 << 1;
/// Those two, bus mastering, SERR and the INTx mask.
const COMMAND_WRITABLE: u16 = 0x0507;
const BAR0: usize = 0x10;

const VENDOR: u16 = 0x1af4;
/// PCI device ids of modern devices begin here (virtio 1.2 §4.1.2).
const DEVICE_ID_BASE: u16 = 0x1040;
/// The subsystem ID of QEMU's modern devices.
const SUBSYSTEM: u16 = 0x1100;
const CAPABILITY_VENDOR: u8 = 0x09;
const CAPABILITY_MSIX: u8 = 0x11;

/// A BAR, and the offset at which it begins.
#[derive(Debug, Clone, Copy)]
struct Region {
    index: u8,
    bar: Bar,
    start: u64,
}

const ALL: Region = Region::memory(0, BAR_BYTES, COMMON);
const STRUCTURES: Region = Region::memory(4, 0x4000, COMMON);
const MSIX: Region = Region::memory(1, 0x2000, TABLE);
/// Room for the legacy header and the longest device configuration, a disk's.
const PORTS: Region = Region { index: 0, bar: Bar::Io(128), start: LEGACY };

impl Region {
    const fn memory(index: u8, bytes: u32, start: u64) -> Self {
        Self { index, bar: Bar::Memory32 { bytes, prefetchable: false }, start }
    }

    fn is_io(self) -> bool {
        matches!(self.bar, Bar::Io(_))
    }

    fn register(self) -> usize {
        BAR0 + 4 * usize::from(self.index)
    }

    /// The transport's offset of `length` bytes at `at` in this BAR, if they fit.
    fn offset(self, at: u64, length: u64) -> Option<u64> {
        (at.checked_add(length)? <= self.bar.size()).then(|| self.start + at)
    }
}

/// The IDs and BARs of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// The machine types `virt` and `q35-1`.
    OneBar,
    /// From `q35-2` on, a device that is newer than virtio 1.0.
    Modern,
    /// From `q35-2` on, a device that also has the legacy interface, with its PCI device ID.
    Transitional(u16),
}

impl Layout {
    /// The layout with a BAR for MSI-X, by virtio device ID (virtio 1.2 §4.1.2.1).
    pub(super) fn split(id: u16) -> Self {
        match id {
            1 => Self::Transitional(0x1000), // network
            2 => Self::Transitional(0x1001), // block
            3 => Self::Transitional(0x1003), // console
            4 => Self::Transitional(0x1005), // entropy
            5 => Self::Transitional(0x1002), // balloon
            8 => Self::Transitional(0x1004), // SCSI
            _ => Self::Modern,
        }
    }

    pub(super) fn is_transitional(self) -> bool {
        matches!(self, Self::Transitional(_))
    }

    fn regions(self) -> impl Iterator<Item = Region> {
        let regions: &'static [Region] = match self {
            Self::OneBar => &[ALL],
            Self::Modern => &[STRUCTURES, MSIX],
            Self::Transitional(_) => &[STRUCTURES, MSIX, PORTS],
        };
        regions.iter().copied()
    }

    /// The BARs with their indexes.
    pub(super) fn bars(self) -> Vec<(usize, Bar)> {
        self.regions().map(|region| (usize::from(region.index), region.bar)).collect()
    }

    /// The header of a device. Only [`Self::OneBar`] decodes at power-on, at `bar_base`.
    pub(super) fn config_space(self, id: u16, class: [u8; 3], bar_base: u32) -> ConfigSpace {
        let (device, revision, subsystem) = match self {
            Self::OneBar => (DEVICE_ID_BASE + id, 1, DEVICE_ID_BASE + id),
            Self::Modern => (DEVICE_ID_BASE + id, 1, SUBSYSTEM),
            Self::Transitional(device) => (device, 0, id),
        };
        let (vendor, subsystem_vendor) = (VENDOR, VENDOR);
        let identity = Identity { vendor, device, revision, class, subsystem_vendor, subsystem };
        if self == Self::OneBar {
            return ConfigSpace::new(identity, Some(BarSpec { base: bar_base, size: BAR_BYTES }));
        }
        let mut config = ConfigSpace::new(identity, None);
        config.allow(COMMAND, &COMMAND_WRITABLE.to_le_bytes());
        for region in self.regions() {
            config.set(region.register(), &[u8::from(region.is_io())]);
            config.allow(region.register(), &(!(region.bar.size() - 1)).to_le_bytes()[..4]);
        }
        config
    }

    /// Where a BAR answers. `None` while it is unassigned or its decoding is off.
    fn base(self, config: &ConfigSpace, region: Region) -> Option<u64> {
        if self == Self::OneBar {
            return config.bar().map(|(base, _)| base);
        }
        let enable = if region.is_io() { COMMAND_IO } else { COMMAND_MEMORY };
        let base = u64::from(config.read_u32(region.register())) & !(region.bar.size() - 1);
        (config.read_u16(COMMAND) & enable != 0 && base != 0).then_some(base)
    }

    /// The offset of `length` ports or bytes at `address`.
    pub(super) fn decode(
        self,
        config: &ConfigSpace,
        io: bool,
        address: u64,
        length: u64,
    ) -> Option<u64> {
        let mut regions = self.regions().filter(|region| region.is_io() == io);
        regions.find_map(|it| it.offset(address.checked_sub(self.base(config, it)?)?, length))
    }

    /// The offset of `length` bytes at `at` in BAR `index`, wherever that is.
    pub(super) fn offset_in(self, index: u8, at: u64, length: u64) -> Option<u64> {
        self.regions().find(|region| region.index == index)?.offset(at, length)
    }

    fn region_of(self, offset: u64) -> Option<Region> {
        self.regions().find(|it| (it.start..it.start + it.bar.size()).contains(&offset))
    }

    /// Base and size of the BAR that holds `offset`, while it answers.
    pub(super) fn bar_of(self, config: &ConfigSpace, offset: u64) -> Option<(u64, u64)> {
        let region = self.region_of(offset)?;
        Some((self.base(config, region)?, region.bar.size()))
    }

    /// The address or port of `offset`, while it answers.
    pub(super) fn address_of(self, config: &ConfigSpace, offset: u64) -> Option<u64> {
        let region = self.region_of(offset)?;
        Some(self.base(config, region)? + offset - region.start)
    }

    /// The index of the BAR that holds `offset`, and the offset in that BAR.
    fn place(self, offset: u64) -> (u8, u64) {
        self.region_of(offset).map_or((0, 0), |region| (region.index, offset - region.start))
    }

    /// Adds the MSI-X and virtio capabilities; gives the offsets of MSI-X and of PCI access.
    pub(super) fn add_capabilities(self, config: &mut ConfigSpace, vectors: u16) -> (usize, usize) {
        let mut msix = (vectors - 1).to_le_bytes().to_vec();
        for (bar, offset) in [self.place(TABLE), self.place(PENDING)] {
            msix.extend(le32(offset | u64::from(bar)));
        }
        let mut writable = [0; 10];
        writable[1] = 0xc0;
        let msix_capability = config.add_capability(CAPABILITY_MSIX, &msix, &writable);

        // cfg_type, offset and length of each structure (virtio 1.2 §4.1.4).
        for (kind, offset) in [(1, COMMON), (3, ISR), (4, DEVICE)] {
            let body = structure(kind, self.place(offset), &[]);
            config.add_capability(CAPABILITY_VENDOR, &body, &vec![0; body.len()]);
        }
        let doorbells = structure(2, self.place(DOORBELLS), &DOORBELL_STEP.to_le_bytes());
        config.add_capability(CAPABILITY_VENDOR, &doorbells, &vec![0; doorbells.len()]);

        let mut access = structure(5, (0, 0), &[0; 4]);
        access[10..14].fill(0); // no length until the driver sets one
        let mut writable = vec![0; access.len()];
        writable[2] = 0xff; // bar
        writable[6..].fill(0xff); // offset, length, data
        let access_capability = config.add_capability(CAPABILITY_VENDOR, &access, &writable);
        (msix_capability, access_capability)
    }
}

/// A `struct virtio_pci_cap` behind its first two bytes, with what follows it.
fn structure(kind: u8, (bar, offset): (u8, u64), more: &[u8]) -> Vec<u8> {
    let length = u8::try_from(16 + more.len()).unwrap_or(u8::MAX);
    let mut body = vec![length, kind, bar, 0, 0, 0];
    body.extend_from_slice(&le32(offset));
    body.extend_from_slice(&le32(AREA_BYTES));
    body.extend_from_slice(more);
    body
}

/// The bytes of a register of 32 bits; zeros if the value does not fit.
pub(super) fn le32(value: u64) -> [u8; 4] {
    u32::try_from(value).unwrap_or(0).to_le_bytes()
}
