//! The data of IDENTIFY DEVICE and IDENTIFY PACKET DEVICE (ATA8-ACS §7.16, §7.17).

/// The geometry for drivers that address by cylinder, head and sector.
pub(super) const HEADS: u16 = 16;
pub(super) const SECTORS_PER_TRACK: u16 = 63;

/// Words that disks and CD-ROM drives share.
const COMMON: [(usize, u16); 10] = [
    (49, 0x0f00), // DMA, LBA, IORDY
    (50, 0x4000),
    (63, 0x0007), // multiword DMA 0 to 2
    (64, 0x0003), // PIO 3 and 4, with their cycle times
    (65, 120),
    (66, 120),
    (67, 120),
    (68, 120),
    (80, 0x01f0), // ATA-4 to ATA8-ACS
    (88, 0x203f), // Ultra DMA 0 to 5, with 5 selected
];

const DISK: [(usize, u16); 19] = [
    (0, 0x0040), // fixed
    (3, HEADS),
    (6, SECTORS_PER_TRACK),
    (47, 0x8010), // READ MULTIPLE takes 16 sectors
    (53, 0x0007), // words 54 to 58, 64 to 70 and 88 are valid
    (55, HEADS),
    (56, SECTORS_PER_TRACK),
    (59, 0x0110),
    (75, 31),     // 32 NCQ tags
    (76, 0x010e), // NCQ, up to 6 Gbit/s
    (82, 0x4028), // NOP, write cache, power management
    (83, 0x7400), // both flush commands, 48-bit addresses
    (84, 0x4060), // FUA, general purpose logs
    (86, 0x3400),
    (87, 0x4060),
    (105, 1),      // one sector of TRIM ranges
    (106, 0x4000), // sectors of 512 bytes
    (169, 1),      // TRIM
    (217, 1),      // the medium does not rotate
];

const CDROM: [(usize, u16); 8] = [
    (0, 0x85c0),  // ATAPI CD-ROM, removable, packets of 12 bytes
    (53, 0x0006), // words 64 to 70 and 88 are valid
    (76, 0x000e), // up to 6 Gbit/s
    (82, 0x4210), // NOP, DEVICE RESET, PACKET
    (83, 0x4000),
    (84, 0x4000),
    (85, 0x4210),
    (87, 0x4000),
];

struct Page([u8; 512]);

impl Page {
    fn new(words: &[(usize, u16)], model: &[u8], serial: &[u8]) -> Self {
        let mut page = Self([0; 512]);
        for (word, value) in COMMON.iter().chain(words) {
            page.put(*word, &value.to_le_bytes());
        }
        page.text(10..20, serial);
        page.text(23..27, b"1");
        page.text(27..47, model);
        page
    }

    fn put(&mut self, word: usize, bytes: &[u8]) {
        self.0[2 * word..2 * word + bytes.len()].copy_from_slice(bytes);
    }

    /// Text is padded with spaces, and the bytes of each word are swapped.
    fn text(&mut self, words: std::ops::Range<usize>, text: &[u8]) {
        for at in 0..2 * words.len() {
            let byte = text.get(at).copied().filter(|byte| *byte != 0);
            self.0[(2 * words.start + at) ^ 1] = byte.unwrap_or(b' ');
        }
    }

    fn finish(mut self) -> [u8; 512] {
        self.0[510] = 0xa5;
        with_checksum(self.0)
    }
}

/// Sets the last byte so that all add up to 0.
pub(super) fn with_checksum(mut page: [u8; 512]) -> [u8; 512] {
    page[511] = page[..511].iter().fold(0, |sum: u8, byte| sum.wrapping_sub(*byte));
    page
}

pub(super) fn disk(sectors: u64, serial: &[u8], write_cache: bool) -> [u8; 512] {
    let mut page = Page::new(&DISK, b"HOLDFAST DISK", serial);
    let cylinder = u64::from(HEADS * SECTORS_PER_TRACK);
    let cylinders = (sectors / cylinder).clamp(1, 16383);
    page.put(1, &cylinders.to_le_bytes()[..2]);
    page.put(54, &cylinders.to_le_bytes()[..2]);
    page.put(57, &(cylinders * cylinder).to_le_bytes()[..4]);
    page.put(60, &sectors.min(0x0fff_ffff).to_le_bytes()[..4]);
    page.put(85, &(0x4008_u16 | (u16::from(write_cache) << 5)).to_le_bytes());
    page.put(100, &sectors.to_le_bytes());
    page.finish()
}

pub(super) fn cdrom() -> [u8; 512] {
    Page::new(&CDROM, b"HOLDFAST CD-ROM", b"").finish()
}
