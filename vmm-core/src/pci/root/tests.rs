//! A driver's way to its device: configuration ports and ECAM, capabilities, the common
//! configuration, a request, an interrupt; and a whole bus saved and restored.

mod early;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, Ordering};

use proptest::prelude::*;
use vm_memory::{Bytes, GuestAddress};

use super::*;
use crate::gate::NO_DEADLINE;
use crate::interrupt::fake::FakePlatform;
use crate::machine::{MachineEvent, ResetCause};
use crate::memory::layout;
use crate::virtio::testing::wait;
use crate::virtio::{Backing, DeviceQueue, Run, no_events};

const LAST_SLOT: u8 = SLOTS - 1;
const WINDOW: u64 = 0xc000_0000;
const ECAM: u64 = 0xe000_0000;
const MESSAGE: u64 = 0xfee0_0000;
const STATUS: u64 = 0x14;

struct Board {
    root: PciRoot,
    pio: Bus,
    mmio: Bus,
    memory: GuestMemory,
    platform: FakePlatform,
    events: Arc<Mutex<Vec<MachineEvent>>>,
}

fn memory() -> GuestMemory {
    GuestMemory::from_ranges(&[(GuestAddress(0), 1 << 20)]).unwrap()
}

impl Board {
    fn new(memory: GuestMemory) -> Self {
        let platform = FakePlatform::default();
        let layout = PciLayout::default();
        assert_eq!((layout.window_start, layout.ecam_start), (WINDOW, ECAM));
        let gate = WriteGate::new(NO_DEADLINE);
        let backend = Arc::new(platform.clone());
        let root = PciRoot::new(layout, memory.clone(), backend, gate, no_events());
        let (mut pio, mut mmio) = (Bus::default(), Bus::default());
        let events = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&events);
        let notify = Arc::new(move |event| sink.lock().unwrap().push(event));
        root.attach(&mut pio, &mut mmio, notify).unwrap();
        Self { root, pio, mmio, memory, platform, events }
    }

    fn with_rng(memory: GuestMemory) -> Self {
        let board = Self::new(memory);
        assert_eq!(board.root.add_rng().unwrap(), 1);
        board
    }

    fn port_config(&self, slot: u32, at: u32) -> u32 {
        let address = 1 << 31 | slot << 11 | (at & 0xfc);
        self.pio.write(0xcf8, &address.to_le_bytes());
        let mut data = [0; 4];
        self.pio.read(0xcfc, &mut data);
        u32::from_le_bytes(data)
    }

    fn ecam(&self, slot: u64, at: u64) -> u32 {
        let mut data = [0; 4];
        self.mmio.read(ECAM + (slot << 15) + at, &mut data);
        u32::from_le_bytes(data)
    }

    fn ecam_write(&self, slot: u64, at: u64, data: &[u8]) {
        self.mmio.write(ECAM + (slot << 15) + at, data);
    }

    /// Capabilities of a function: (id, virtio structure type) to offset.
    fn capabilities(&self, slot: u64) -> BTreeMap<(u8, u8), u64> {
        let mut found = BTreeMap::new();
        let mut at = u64::from(self.ecam(slot, 0x34) & 0xff);
        while at != 0 {
            let [id, next, _, kind] = self.ecam(slot, at).to_le_bytes();
            let kind = if id == 9 { kind } else { 0 };
            assert!(found.insert((id, kind), at).is_none(), "twice: {id:#x} {kind}");
            at = u64::from(next);
        }
        found
    }

    fn bar(&self) -> u64 {
        u64::from(self.ecam(1, 0x10) & !0xf)
    }

    fn get(&self, at: u64, length: usize) -> u64 {
        let mut data = [0; 8];
        self.mmio.read(self.bar() + at, &mut data[..length]);
        u64::from_le_bytes(data)
    }

    fn set(&self, at: u64, value: u64, length: usize) {
        self.mmio.write(self.bar() + at, &value.to_le_bytes()[..length]);
    }

    /// What virtio_pci does until DRIVER_OK: MSI-X, features, queue 0 at 0x1000.
    fn drive(&self) {
        let capabilities = self.capabilities(1);
        let msix = capabilities[&(0x11, 0)];
        self.ecam_write(1, msix + 2, &0xc000_u16.to_le_bytes());
        for vector in 0..2_u64 {
            self.set(0x4000 + vector * 16, MESSAGE, 4);
            self.set(0x4004 + vector * 16, 0, 4);
            self.set(0x4008 + vector * 16, 0x40 + vector, 4);
            self.set(0x400c + vector * 16, 0, 4);
        }
        self.ecam_write(1, msix + 2, &0x8000_u16.to_le_bytes());
        self.set(STATUS, 0, 1);
        self.set(STATUS, 1, 1);
        self.set(STATUS, 3, 1);
        self.set(0x00, 1, 4);
        assert_eq!(self.get(0x04, 4) & 1, 1, "VERSION_1 is offered");
        self.set(0x08, 1, 4);
        self.set(0x0c, 1, 4);
        self.set(STATUS, 0xb, 1);
        assert_eq!(self.get(STATUS, 1), 0xb);
        self.set(0x10, 0, 2);
        assert_eq!(self.get(0x10, 2), 0);
        self.set(0x16, 0, 2);
        self.set(0x18, 16, 2);
        self.set(0x1a, 1, 2);
        assert_eq!(self.get(0x1a, 2), 1);
        self.set(0x20, 0x1000, 4);
        self.set(0x24, 0, 4);
        self.set(0x28, 0x1400, 8);
        self.set(0x30, 0x1800, 8);
        self.set(0x1c, 1, 2);
        self.set(STATUS, 0xf, 1);
    }

    /// Asks for 16 random bytes at 0x8000 as request number `index`, and waits for them.
    fn request(&self, index: u16) {
        let mut descriptor = 0x8000_u64.to_le_bytes().to_vec();
        descriptor.extend_from_slice(&16_u32.to_le_bytes());
        descriptor.extend_from_slice(&[2, 0, 0, 0]);
        self.memory.write_slice(&descriptor, GuestAddress(0x1000)).unwrap();
        let slot = 0x1404 + u64::from(index % 16) * 2;
        self.memory.write_obj(0_u16, GuestAddress(slot)).unwrap();
        self.memory.write_obj(index + 1, GuestAddress(0x1402)).unwrap();
        self.set(0x3000, 0, 2);
        self.wait_used(index + 1);
    }

    fn wait_used(&self, index: u16) {
        wait("the used index", || {
            self.memory.read_obj::<u16>(GuestAddress(0x1802)).unwrap() == index
        });
    }

    fn wait_messages(&self, expected: &[u32]) {
        wait("an interrupt", || self.platform.record.lock().unwrap().sent.len() >= expected.len());
        let sent = self.platform.take_sent();
        let expected: Vec<_> = expected.iter().map(|data| (MESSAGE, *data)).collect();
        assert_eq!(sent, expected);
    }
}

#[test]
fn both_ways_show_the_same_functions() {
    let board = Board::with_rng(memory());
    assert_eq!(board.port_config(0, 0), 0x0008_1b36);
    assert_eq!(board.port_config(0, 8) >> 16, 0x0600, "a host bridge");
    assert_eq!(board.port_config(1, 0), 0x1044_1af4);
    for at in (0..256).step_by(4) {
        assert_eq!(board.port_config(1, at), board.ecam(1, u64::from(at)), "{at:#x}");
    }
    assert_eq!(board.port_config(2, 0), u32::MAX, "an empty slot");
    assert_eq!(board.ecam(1, 0x1000), u32::MAX, "function 1");
    assert_eq!(board.ecam(1, 0x100), 0, "no extended capabilities");
    board.pio.write(0xcf8, &0x0000_0800_u32.to_le_bytes());
    let mut data = [0; 4];
    board.pio.read(0xcfc, &mut data);
    assert_eq!(data, [0xff; 4], "configuration is off");
    board.pio.write(0xcf8, &0x8000_0800_u32.to_le_bytes());
    board.pio.read(0xcfe, &mut data[..2]);
    assert_eq!(data[..2], [0x44, 0x10]);
    board.pio.write(0xcf9, &[6]);
    board.pio.read(0xcf8, &mut data);
    assert_eq!(data, 0x8000_0800_u32.to_le_bytes(), "a byte at 0xcf9 is no address");
    let all: Vec<_> = board.capabilities(1).into_keys().collect();
    assert_eq!(all, [(9, 1), (9, 2), (9, 3), (9, 4), (9, 5), (0x11, 0)]);
}

#[test]
fn a_driver_gets_bytes_and_an_interrupt() {
    let board = Board::with_rng(memory());
    board.drive();
    let doorbells = |board: &Board| -> Vec<u64> {
        board.platform.record.lock().unwrap().doorbells.keys().copied().collect()
    };
    assert_eq!(doorbells(&board), [board.bar() + 0x3000]);
    board.request(0);
    board.wait_messages(&[0x41]);
    assert_eq!((board.get(0x1000, 1), board.get(0x1000, 1)), (1, 0), "reading the ISR clears it");

    // The BAR moves, the doorbell with it; without decoding nothing answers.
    board.ecam_write(1, 0x10, &0xd000_0000_u32.to_le_bytes());
    assert_eq!(doorbells(&board), [0xd000_3000]);
    board.request(1);
    board.wait_messages(&[0x41]);
    board.ecam_write(1, 0x04, &[0, 0]);
    assert_eq!(doorbells(&board), Vec::<u64>::new());
    assert_eq!(board.get(STATUS, 1), 0xff);
    board.ecam_write(1, 0x04, &[6, 0]);

    board.set(STATUS, 0, 1);
    assert_eq!((board.get(STATUS, 1), board.get(0x1c, 2), board.get(0x18, 2)), (0, 0, 64));
    assert_eq!(doorbells(&board), Vec::<u64>::new());
    // The table outlives the device's reset; the driver comes again.
    board.memory.write_slice(&[0; 0x1000], GuestAddress(0x1000)).unwrap();
    board.drive();
    board.request(0);
    board.wait_messages(&[0x41]);
    board.root.reset();
    assert_eq!((board.bar(), board.get(STATUS, 1)), (WINDOW + 0x8000, 0));
}

#[test]
fn set_up_has_its_rules() {
    let board = Board::with_rng(memory());
    board.set(STATUS, 3, 1);
    board.set(STATUS, 0xb, 1);
    assert_eq!(board.get(STATUS, 1), 3, "no FEATURES_OK without VERSION_1");
    board.set(0x08, 1, 4);
    board.set(0x0c, 3, 4);
    board.set(STATUS, 0xb, 1);
    assert_eq!(board.get(STATUS, 1), 3, "nor with a feature that is not offered");
    board.set(0x0c, 1, 4);
    board.set(STATUS, 0x7, 1);
    assert_eq!(board.get(STATUS, 1), 3, "no DRIVER_OK before FEATURES_OK");
    board.set(STATUS, 0xb, 1);
    board.set(0x0c, 3, 4);
    assert_eq!(board.get(0x0c, 4), 1, "features are fixed by FEATURES_OK");
    for (size, expected) in [(128, 64), (3, 64), (0, 64), (32, 32)] {
        board.set(0x18, size, 2);
        assert_eq!(board.get(0x18, 2), expected);
    }
    board.set(0x1a, 2, 2);
    assert_eq!(board.get(0x1a, 2), 0xffff, "there are two vectors");
    board.set(0x16, 7, 2);
    assert_eq!(board.get(0x18, 2), 0, "there is no queue 7");
    board.set(0x16, 0, 2);
    // A queue outside memory breaks the device, not the process.
    board.set(0x20, 0xffff_ffff_ffff_fff0, 8);
    board.set(0x1c, 1, 2);
    board.set(0x20, 0x1000, 8);
    assert_eq!(board.get(0x20, 8), 0xffff_ffff_ffff_fff0, "an enabled queue is fixed");
    board.set(STATUS, 0xf, 1);
    assert_eq!(board.get(STATUS, 1), 0x4f);
    board.root.pause().unwrap();
    board.root.resume().unwrap();
    assert_eq!(board.get(STATUS, 1), 0x4f);
}

#[test]
fn the_access_capability_reaches_the_bar() {
    let board = Board::with_rng(memory());
    let at = board.capabilities(1)[&(9, 5)];
    let point = |offset: u32, length: u32| {
        board.ecam_write(1, at + 8, &offset.to_le_bytes());
        board.ecam_write(1, at + 12, &length.to_le_bytes());
    };
    point(0x18, 2);
    let mut data = [0; 2];
    board.mmio.read(ECAM + (1 << 15) + at + 16, &mut data);
    assert_eq!(u16::from_le_bytes(data), 64);
    point(0x14, 1);
    board.ecam_write(1, at + 16, &[1]);
    assert_eq!(board.get(STATUS, 1), 1);
    for (offset, length) in [(0x8000, 1), (u32::MAX, 4), (0x14, 3), (0x14, 0)] {
        point(offset, length);
        board.ecam_write(1, at + 16, &[3]);
    }
    assert_eq!(board.get(STATUS, 1), 1);
}

#[test]
fn a_saved_bus_goes_on_elsewhere() {
    let memory = memory();
    let board = Board::with_rng(memory.clone());
    board.drive();
    board.request(0);
    board.wait_messages(&[0x41]);
    assert!(matches!(board.root.save(), Err(PciError::NotPaused { .. })));
    board.root.pause().unwrap();
    // A request that comes while nothing runs is not lost.
    memory.write_obj(2_u16, GuestAddress(0x1402)).unwrap();
    let sections = board.root.save().unwrap();
    assert_eq!(memory.read_obj::<u16>(GuestAddress(0x1802)).unwrap(), 1);

    let other = Board::with_rng(memory.clone());
    other.root.restore(&sections).unwrap();
    assert_eq!(other.root.save().unwrap(), sections);
    assert_eq!(other.platform.take_sent(), []);
    other.root.resume().unwrap();
    other.wait_used(2);
    wait("interrupts", || other.platform.record.lock().unwrap().sent.len() == 2);
    other.platform.take_sent();
    other.request(2);
    other.wait_messages(&[0x41]);

    // The source goes on after a migration that failed.
    board.root.resume().unwrap();
    board.root.pause().unwrap();
    assert_eq!(board.root.save().unwrap()[0], sections[0]);

    let empty = Board::new(memory.clone());
    assert!(matches!(empty.root.restore(&sections), Err(PciError::OtherDevices { .. })));
    let console = Board::new(memory);
    console.root.add_console(Some(ConsolePort::new().unwrap()), None).unwrap();
    assert!(matches!(console.root.restore(&sections[..1]), Err(PciError::State(_))));
    assert!(matches!(console.root.restore(&sections), Err(PciError::OtherDevices { .. })));
}

#[test]
fn doorbells_that_were_registered_ahead_follow_the_restored_bar() {
    let doorbells = |board: &Board| -> Vec<u64> {
        board.platform.record.lock().unwrap().doorbells.keys().copied().collect()
    };
    for is_moved in [false, true] {
        let memory = memory();
        let board = Board::with_rng(memory.clone());
        board.drive();
        let home = doorbells(&board);
        if is_moved {
            board.ecam_write(1, 0x10, &0xd000_0000_u32.to_le_bytes());
        }
        board.root.pause().unwrap();

        let other = Board::with_rng(memory);
        other.root.prepare();
        assert_eq!(doorbells(&other), home);
        other.root.restore(&board.root.save().unwrap()).unwrap();
        assert_eq!(doorbells(&other), if is_moved { Vec::new() } else { home });
        other.root.prepare_resume();
        assert_eq!(doorbells(&other), [board.bar() + 0x3000]);
        other.root.resume().unwrap();
        other.request(0);
        other.wait_used(1);
    }
}

#[test]
fn a_newer_version_of_any_section_is_refused() {
    let board = Board::with_rng(memory());
    board.root.pause().unwrap();
    let sections = board.root.save().unwrap();
    Board::with_rng(memory()).root.restore(&sections).unwrap();
    for index in 0..sections.len() {
        let mut newer = sections.clone();
        newer[index].version += 1;
        newer[index].bytes.push(7);
        let error = Board::with_rng(memory()).root.restore(&newer).unwrap_err();
        let first: &dyn std::error::Error = &error;
        let mut causes = std::iter::successors(Some(first), |&cause| cause.source());
        assert!(causes.any(|cause| cause.to_string().contains("has version 2")), "{error:?}");
    }
}

/// Does all requests that there are when it is started, which fails the second time.
#[derive(Debug, Default)]
struct Hasty {
    queues: Vec<DeviceQueue>,
    starts: u16,
    done: Arc<AtomicU16>,
}

impl VirtioDevice for Hasty {
    fn id(&self) -> u16 {
        4
    }
    fn class(&self) -> [u8; 3] {
        [0xff, 0, 0]
    }
    fn features(&self) -> u64 {
        0
    }
    fn queue_sizes(&self) -> Vec<u16> {
        vec![64]
    }
    fn config(&self) -> Vec<u8> {
        Vec::new()
    }
    fn start(&mut self, run: Run) -> Result<(), DeviceError> {
        self.queues = run.queues.into_iter().flatten().collect();
        for queue in &mut self.queues {
            queue.drain(|_, _| {
                self.done.fetch_add(1, Ordering::Relaxed);
                Ok(0)
            });
        }
        self.starts += 1;
        let source = std::io::ErrorKind::OutOfMemory.into();
        let failed = DeviceError::Worker { device: "hasty".to_owned(), source };
        if self.starts == 2 { Err(failed) } else { Ok(()) }
    }
    fn stop(&mut self) -> Vec<DeviceQueue> {
        std::mem::take(&mut self.queues)
    }
    fn reset(&mut self) {}
    fn save(&self) -> Vec<u8> {
        Vec::new()
    }
    fn restore(&mut self, _: u16, _: &[u8]) -> Result<(), DeviceError> {
        Ok(())
    }
}

#[test]
fn what_was_done_before_a_start_failed_is_not_done_again() {
    let (board, device) = (Board::new(memory()), Hasty::default());
    let done = Arc::clone(&device.done);
    board.root.add("hasty", Box::new(device)).unwrap();
    board.drive();
    board.root.pause().unwrap();
    board.memory.write_obj(1_u16, GuestAddress(0x1402)).unwrap();
    assert!(board.root.resume().is_err());
    assert_eq!(done.load(Ordering::Relaxed), 1);
    board.root.resume().unwrap();
    assert_eq!(done.load(Ordering::Relaxed), 1);
}

/// As EDK2's platform code looks for it, by fixed places, and its bus driver, by enumeration.
#[test]
fn uefi_firmware_finds_a_pc() {
    let board = Board::new(memory());
    board.root.use_pc_chipset();
    assert_eq!(board.root.add_rng().unwrap(), 2, "slot 1 is the chipset's");
    let power = |at: u64| board.ecam(1, 3 << 12 | at);
    assert_eq!(board.port_config(0, 0), 0x1237_8086);
    assert_eq!((power(0x40), power(0x80)), (u32::from(layout::PIIX4_PM_PORT) | 1, 1));
    let (class, header) = (board.ecam(1, 0x08) >> 8, board.ecam(1, 0x0c) >> 16);
    assert_eq!((class, header, board.ecam(1, 0x04)), (0x06_0100, 0x80, 7));
    // What it writes stays, here and elsewhere, until a reset.
    board.ecam_write(1, 0x3c, &[11]);
    board.ecam_write(1, 0x40, &[0xff; 4]);
    board.root.pause().unwrap();
    let sections = board.root.save().unwrap();
    let other = Board::new(memory());
    other.root.use_pc_chipset();
    other.root.add_rng().unwrap();
    other.root.restore(&sections).unwrap();
    assert_eq!((other.ecam(1, 0x3c), other.ecam(1, 0x40)), (11, 0));
    other.root.reset();
    assert_eq!(other.ecam(1, 0x3c), 0);
    let plain = Board::with_rng(memory());
    assert!(matches!(plain.root.restore(&sections), Err(PciError::OtherChipset)));
}

#[test]
fn a_held_nic_runs_only_when_it_is_released_and_the_bus_runs() {
    let board = Board::new(memory());
    let (end, _wire) = std::os::unix::net::UnixDatagram::pair().unwrap();
    end.set_nonblocking(true).unwrap();
    let (root, tap) = (&board.root, crate::virtio::Tap::stand_in(vec![end.into()]));
    root.add_net(NetConfig { tap, vhost: Vec::new(), mac: [2; 6], mtu: None }).unwrap();
    let runs = || root.lock().virtio().any(|nic| !nic.is_quiet());
    root.resume().unwrap();
    root.hold_nics();
    board.drive();
    assert!(!runs());
    root.release_nics().unwrap();
    assert!(runs());
    root.hold_nics();
    root.resume().unwrap();
    assert!(!runs());
    root.release_nics().unwrap();
    assert!(runs());
    root.pause().unwrap();
    root.hold_nics();
    root.release_nics().unwrap();
    assert!(!runs());
}

#[test]
fn the_bus_has_an_end() {
    let board = Board::new(memory());
    for slot in 1..LAST_SLOT {
        assert_eq!(board.root.add_rng().unwrap(), slot);
    }
    assert!(matches!(board.root.add_rng(), Err(PciError::Full)));
    board.root.stop();
    assert_eq!(board.ecam(1, 0), u32::MAX);
}

/// A disk of this file.
fn disk(file: &tempfile::NamedTempFile) -> BlockConfig {
    file.as_file().set_len(1 << 16).unwrap();
    let image = Image::open(file.path(), false).unwrap();
    BlockConfig { image, serial: String::new() }
}

#[test]
fn devices_come_and_go_and_are_found_again_elsewhere() {
    let [first, second, last] = [(); 3].map(|()| tempfile::NamedTempFile::new().unwrap());
    let board = Board::with_rng(memory());
    assert_eq!(board.root.add_last_block(disk(&last)).unwrap(), LAST_SLOT);
    let plug = |file| board.root.plug(NewDevice::Disk(disk(file)));
    assert_eq!((plug(&first).unwrap(), plug(&second).unwrap()), (2, 3));
    assert_eq!((board.ecam(2, 0x10), board.ecam(2, 0x04) & 0xffff), (0, 0), "it has an address");
    assert!(matches!(plug(&first), Err(PciError::Image(ImageError::InUse { .. }))));
    board.root.take_out(2).unwrap();
    disk(&first).image.lock().unwrap();
    assert_eq!(board.ecam(2, 0), u32::MAX);
    let backing = |file: &tempfile::NamedTempFile| Backing::Disk(file.path().to_owned());
    let left = [(3, backing(&second)), (LAST_SLOT, backing(&last))];
    assert_eq!(board.root.backings(), left);
    let limited =
        [&first, &second].map(|file| board.root.limit(&backing(file), Default::default()));
    assert_eq!(limited, [false, true]);

    // A machine that is started with what is left has it in other slots, until it takes the state.
    let sections = board.root.save().unwrap();
    let other = Board::with_rng(memory());
    assert_eq!(other.root.add_block(disk(&second)).unwrap(), 2);
    other.root.add_last_block(disk(&last)).unwrap();
    other.root.restore(&sections).unwrap();
    assert_eq!((other.root.backings(), other.root.save().unwrap()), (left.to_vec(), sections));
    other.root.reset();
    assert_eq!(u64::from(other.ecam(3, 0x10)), WINDOW + 3 * 0x8000);
}

#[test]
fn a_disk_whose_last_writes_cannot_be_flushed_stays() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (mut disk, (pipe, _writer)) = (disk(&file), std::io::pipe().unwrap());
    // fdatasync of a pipe fails.
    disk.image.replace_file_for_test(std::os::fd::OwnedFd::from(pipe).into());
    let board = Board::new(memory());
    let slot = board.root.add_block(disk).unwrap();
    assert!(matches!(board.root.remove(slot), Err(PciError::Image(ImageError::Flush { .. }))));
    assert_eq!(board.root.backings(), [(slot, Backing::Disk(file.path().to_owned()))]);
}

/// SeaBIOS resets the machine so, and Linux where ACPI has no other way.
#[test]
fn the_reset_control_register_resets_the_machine() {
    let board = Board::new(memory());
    board.pio.write(0xcf9, &[2]);
    assert!(board.events.lock().unwrap().is_empty());
    board.pio.write(0xcf9, &[6]);
    let expected = MachineEvent::Reset(ResetCause::ResetControl);
    assert_eq!(*board.events.lock().unwrap(), [expected]);
}

/// Firmware moves BARs into the second window; the device answers there, and no longer where it was.
#[test]
fn a_bar_moves_to_the_high_window() {
    let board = Board::with_rng(memory());
    let high = 0xfebf_8000_u32;
    let status = |base: u32| {
        let mut status = [0xff];
        board.mmio.read(u64::from(base) + STATUS, &mut status);
        status[0]
    };
    let low = board.ecam(1, 0x10);
    assert_eq!((status(low), status(high)), (0, 0xff));
    board.ecam_write(1, 0x10, &high.to_le_bytes());
    assert_eq!((status(low), status(high)), (0xff, 0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Any sequence of accesses to ports, ECAM and the window ends without a panic, and nothing is
    /// written to memory that no queue was set up in.
    #[test]
    fn random_accesses_do_no_harm(
        accesses in proptest::collection::vec(
            (0..4_u8, any::<bool>(),
             prop_oneof![0..0x100_u64, 0..0x8000_u64, any::<u64>()],
             prop_oneof![Just(1_usize), Just(2), Just(4), Just(8)],
             prop_oneof![0..16_u64, any::<u64>()]), 0..200),
        drive in any::<bool>(),
    ) {
        let board = Board::with_rng(memory());
        if drive {
            board.drive();
        }
        board.memory.write_slice(&[0xa5; 0x1000], GuestAddress(0x4_0000)).unwrap();
        for (way, write, offset, length, value) in accesses {
            let mut data = value.to_le_bytes()[..length].to_vec();
            let (bus, address) = match way {
                0 => (&board.pio, 0xcf8 + offset % 8),
                1 => (&board.mmio, ECAM + (1 << 15) + offset % 0x1000),
                2 => (&board.mmio, ECAM + offset % ECAM_BYTES),
                _ => (&board.mmio, board.bar().wrapping_add(offset)),
            };
            if write {
                bus.write(address, &data);
            } else {
                bus.read(address, &mut data);
            }
        }
        board.root.pause().unwrap();
        let sections = board.root.save().unwrap();
        let other = Board::with_rng(memory());
        other.root.restore(&sections).unwrap();
        prop_assert_eq!(other.root.save().unwrap(), sections);
        let mut page = vec![0; 0x1000];
        board.memory.read_slice(&mut page, GuestAddress(0x4_0000)).unwrap();
        prop_assert!(page.iter().all(|byte| *byte == 0xa5));
    }

    /// Sections that were tampered with are refused or taken, never a panic.
    #[test]
    fn hostile_state_does_no_harm(
        section in 0..3_usize,
        edits in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
    ) {
        let memory = memory();
        let board = Board::with_rng(memory.clone());
        board.drive();
        board.root.pause().unwrap();
        let mut sections = board.root.save().unwrap();
        let bytes = &mut sections[section].bytes;
        for (at, value) in edits {
            if !bytes.is_empty() {
                let at = at.index(bytes.len());
                bytes[at] = value;
            }
        }
        let other = Board::with_rng(memory);
        if other.root.restore(&sections).is_ok() {
            other.root.resume().unwrap();
            other.root.pause().unwrap();
        }
    }
}
