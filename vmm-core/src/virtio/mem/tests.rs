use std::sync::Mutex;

use proptest::prelude::*;
use vm_memory::{Bytes, GuestAddress};

use super::blocks::BlockState;
use super::request::{Extent, MemRequest, MemResponse};
use super::*;
use crate::memory::hotplug::HotplugRegion;
use crate::memory::{self, PAGE_SIZE};
use crate::migrate::{DirtyPages, PageRun};
use crate::virtio::testing::{Bench, DESC_WRITE};

const START: u64 = 4 << 30;
const SLOT: u64 = 128 << 20;
const PLUG: u16 = 0;
const UNPLUG: u16 = 1;
const UNPLUG_ALL: u16 = 2;
const STATE: u16 = 3;
const ACK: (u16, u16) = (0, 0);
const NACK: (u16, u16) = (1, 0);
const ERROR: (u16, u16) = (3, 0);

/// What a guest has: the slots, by their first addresses.
type Slots = Arc<Mutex<Vec<u64>>>;

/// Room for 300 MiB in three slots of 128 MiB, of which the guest is given none yet.
fn control() -> (Arc<MemControl>, Slots) {
    let ram = 8 << 20;
    let region = HotplugRegion::new(ram, ram + (300 << 20)).unwrap().unwrap();
    assert_eq!((region.start(), region.bytes(), region.slot_bytes()), (START, 3 * SLOT, SLOT));
    let memory = region.add_to(&memory::create(ram, 0).unwrap()).unwrap();
    let slots = Slots::default();
    let given = slots.clone();
    let give = move |start, is_given: bool| {
        let mut given = given.lock().unwrap();
        assert_ne!(given.contains(&start), is_given, "it has it so already");
        given.retain(|other| *other != start);
        given.extend(is_given.then_some(start));
        Ok(())
    };
    (MemControl::new(region, memory, Box::new(give)), slots)
}

fn block(number: u64) -> u64 {
    START + number * BLOCK_BYTES
}

/// Asks as a driver does; gives the type of the response and the state in it.
fn ask(bench: &mut Bench, kind: u16, address: u64, blocks: u16) -> (u16, u16) {
    let mut request = [0xee; 24];
    request[..2].copy_from_slice(&kind.to_le_bytes());
    request[8..16].copy_from_slice(&address.to_le_bytes());
    request[16..18].copy_from_slice(&blocks.to_le_bytes());
    bench.write(0x9000, &request);
    let head = bench.push(0, &[(0x9000, 24, 0), (0x9100, 10, DESC_WRITE)]);
    assert_eq!(bench.wait_used(0, 1), [(head, 10)]);
    let response = bench.read(0x9100, 10);
    assert_eq!(response[2..8], [0; 6]);
    let word = |at| u16::from_le_bytes([response[at], response[at + 1]]);
    (word(0), word(8))
}

/// What the device says of its sizes: usable, plugged and wanted, in blocks.
fn sizes(device: &Mem) -> [u64; 3] {
    let config = device.config();
    assert_eq!(config.len(), 56);
    let word = |at: usize| u64::from_le_bytes(config[at..at + 8].try_into().unwrap());
    assert_eq!([0, 8, 16, 24].map(word), [BLOCK_BYTES, 0, START, 3 * SLOT]);
    [32, 40, 48].map(|at| word(at) / BLOCK_BYTES)
}

#[test]
fn each_request_has_its_answer() {
    let mut bench = Bench::new(1);
    let (control, _) = control();
    let mut device = Mem::new(control.clone());
    control.want(40 << 20).unwrap();
    bench.start(&mut device, F_UNPLUGGED_INACCESSIBLE);
    assert_eq!(sizes(&device), [32, 0, 10]);
    for (kind, address, blocks, expected) in [
        (STATE, block(0), 32, (0, 1)),
        (PLUG, block(2), 3, ACK),
        (STATE, block(2), 3, ACK),
        (STATE, block(1), 2, (0, 2)),
        // More than it is to have; some of these it has.
        (PLUG, block(5), 8, NACK),
        (PLUG, block(4), 2, ERROR),
        (UNPLUG, block(1), 2, ERROR),
        (UNPLUG, block(3), 1, ACK),
        (UNPLUG, block(3), 1, ERROR),
        (PLUG, block(20), 8, ACK),
        (PLUG, block(3), 1, NACK),
    ] {
        let answer = ask(&mut bench, kind, address, blocks);
        assert_eq!(answer, expected, "{kind}: {blocks} blocks at {address:#x}");
    }
    assert_eq!((sizes(&device), control.plugged_bytes()), ([32, 10, 10], 40 << 20));
    assert_eq!(ask(&mut bench, UNPLUG_ALL, u64::MAX, 7), ACK);
    assert_eq!(sizes(&device), [32, 0, 10]);
}

#[test]
fn blocks_that_make_no_sense_are_refused() {
    let mut bench = Bench::new(1);
    let (control, _) = control();
    let mut device = Mem::new(control.clone());
    control.want(128 << 20).unwrap();
    bench.start(&mut device, 0);
    for (address, blocks) in [
        (block(0), 0),
        (block(0) + 4096, 1),
        (block(0) - BLOCK_BYTES, 1),
        (block(0) - BLOCK_BYTES, 2),
        // Behind what is usable, and behind all.
        (block(31), 2),
        (block(32), 1),
        (block(96), 1),
        (block(0), u16::MAX),
        (0, 1),
        (u64::MAX - BLOCK_BYTES + 1, u16::MAX),
    ] {
        for kind in [PLUG, UNPLUG, STATE] {
            let answer = ask(&mut bench, kind, address, blocks);
            assert_eq!(answer, ERROR, "{kind}: {blocks} blocks at {address:#x}");
        }
    }
    assert_eq!(control.plugged_bytes(), 0);
    bench.write(0x9000, &[9; 24]);
    bench.push(0, &[(0x9000, 24, 0), (0x9100, 10, DESC_WRITE)]);
    bench.wait_needs_reset();
    assert_eq!(device.stop().len(), 1);
}

#[test]
fn what_is_unplugged_is_the_hosts_again() {
    let (control, _) = control();
    control.want(12 << 20).unwrap();
    let at = |number| GuestAddress(block(number));
    let extent = Extent { address: block(0), blocks: 3 };
    assert_eq!(control.answer(MemRequest::Plug(extent)), MemResponse::Ack);
    let memory = &control.memory;
    (0..3).for_each(|number| memory.write_obj(7_u64, at(number)).unwrap());
    let _ = DirtyPages::take_vmm_writes(memory);
    let extent = Extent { address: block(1), blocks: 1 };
    assert_eq!(control.answer(MemRequest::Unplug(extent)), MemResponse::Ack);
    let words = [0, 1, 2].map(|number| memory.read_obj::<u64>(at(number)).unwrap());
    assert_eq!(words, [7, 0, 7]);
    let (first, count) = (block(1) / PAGE_SIZE, BLOCK_BYTES / PAGE_SIZE);
    let written: Vec<PageRun> = DirtyPages::take_vmm_writes(memory).runs().collect();
    assert_eq!(written, [PageRun { first, count }], "a migration would not hear of it");
    let pages: Vec<PageRun> = control.pages().runs().collect();
    let plugged = [0, 2].map(|number| PageRun { first: block(number) / PAGE_SIZE, count });
    assert_eq!(pages, plugged);
    // A queue or a buffer there is zeros to other devices.
    assert_eq!(memory.read_obj::<u64>(GuestAddress(START + 2 * SLOT)).unwrap(), 0);
}

#[test]
fn a_driver_is_told_once_how_much_is_wanted() {
    let mut bench = Bench::new(1);
    let told = |bench: &Bench| bench.signal.generation();
    let (control, slots) = control();
    let mut device = Mem::new(control.clone());
    control.want(SLOT).unwrap();
    assert!(!control.has_driver());
    bench.start(&mut device, 0);
    assert!(control.has_driver());
    assert_eq!((told(&bench), slots.lock().unwrap().clone()), (1, vec![START]));
    control.want(SLOT).unwrap();
    assert_eq!(told(&bench), 1);
    // Not more than there is room for, and in whole blocks.
    control.want(u64::MAX).unwrap();
    assert_eq!((told(&bench), sizes(&device)), (2, [96, 0, 75]));
    control.want(7 << 20).unwrap();
    assert_eq!((told(&bench), sizes(&device)), (3, [96, 0, 1]));
    control.remind();
    assert_eq!(told(&bench), 4);
    assert_eq!(slots.lock().unwrap().len(), 3, "it may still have blocks there");
    assert_eq!(ask(&mut bench, UNPLUG_ALL, 0, 0), ACK);
    assert_eq!((sizes(&device), slots.lock().unwrap().clone()), ([32, 0, 1], vec![START]));
}

#[test]
fn a_guest_goes_on_with_its_blocks_elsewhere() {
    let mut bench = Bench::new(1);
    let (source, _) = control();
    let mut device = Mem::new(source.clone());
    source.want(2 * SLOT).unwrap();
    bench.start(&mut device, 0);
    assert_eq!(ask(&mut bench, PLUG, block(30), 4), ACK);
    let queues = device.stop();
    bench.take_back(&queues);
    let state = device.save();
    let told = bench.signal.generation();

    for (wanted, again) in [(2 * SLOT, 0), (SLOT, 1)] {
        let (target, slots) = control();
        let mut device = Mem::new(target.clone());
        target.want(wanted).unwrap();
        device.restore(1, &state).unwrap();
        assert_eq!(*slots.lock().unwrap(), [START, START + SLOT]);
        assert_eq!(sizes(&device), [64, 4, wanted / BLOCK_BYTES]);
        let before = bench.signal.generation();
        bench.start(&mut device, 0);
        assert_eq!(bench.signal.generation(), before + again);
        assert_eq!(ask(&mut bench, STATE, block(29), 5), (0, 2));
        assert_eq!(ask(&mut bench, STATE, block(30), 4), ACK);
        // A driver that begins anew finds what is plugged; a machine that does, nothing.
        assert_eq!(device.stop().len(), 1);
        device.reset();
        assert_eq!((target.has_driver(), target.plugged_bytes()), (false, 16 << 20));
        target.reset();
        assert_eq!(
            (target.plugged_bytes(), slots.lock().unwrap().len() as u64),
            (0, wanted / SLOT)
        );
        bench = Bench::new(1);
    }
    assert_eq!(told, 1);
}

#[test]
fn a_state_that_cannot_be_is_refused() {
    let saved = || {
        let (control, _) = control();
        control.want(SLOT).unwrap();
        let extent = Extent { address: block(31), blocks: 1 };
        assert_eq!(control.answer(MemRequest::Plug(extent)), MemResponse::Ack);
        control.save()
    };
    let refused = |change: fn(&mut SavedMem)| {
        let mut saved = saved();
        change(&mut saved);
        control().0.restore(saved).unwrap_err()
    };
    control().0.restore(saved()).unwrap();
    assert!(refused(|saved| saved.bytes += SLOT).contains("here 0x100000000"));
    let changes: [fn(&mut SavedMem); 5] = [
        |saved| saved.usable = 0,
        |saved| saved.usable = 4 * SLOT,
        |saved| saved.usable += BLOCK_BYTES,
        |saved| saved.blocks.push(0),
        |saved| saved.blocks[1] = 1 << 63,
    ];
    for change in changes {
        assert!(refused(change).contains("plugged blocks is invalid"));
    }
    assert!(Mem::new(control().0).restore(1, &[0xff; 3]).is_err());
}

fn any_request() -> impl Strategy<Value = (u8, Extent)> {
    let blocks = prop_oneof![0..5_u16, Just(u16::MAX)];
    (0..6_u8, 0..100_u64, blocks).prop_map(|(kind, first, blocks)| {
        // One of them is odd.
        let address = block(first) + if kind == 5 { PAGE_SIZE } else { 0 };
        (kind, Extent { address, blocks })
    })
}

proptest! {
    #[test]
    fn a_guest_never_plugs_more_than_it_is_to_have(
        steps in proptest::collection::vec((any_request(), 0..80_u64), 1..60),
    ) {
        let (control, slots) = control();
        let mut plugged = std::collections::BTreeSet::new();
        for ((kind, extent), wanted) in steps {
            let first = (extent.address - START) / BLOCK_BYTES;
            let blocks = first..first + u64::from(extent.blocks);
            let before = control.plugged_bytes();
            match kind {
                0 => control.want(wanted * BLOCK_BYTES).unwrap(),
                1 | 5 => {
                    if control.answer(MemRequest::Plug(extent)) == MemResponse::Ack {
                        prop_assert!(kind == 1 && blocks.clone().all(|block| plugged.insert(block)));
                        prop_assert!(control.plugged_bytes() <= control.wanted_bytes());
                    } else {
                        prop_assert_eq!(control.plugged_bytes(), before);
                    }
                }
                2 => {
                    if control.answer(MemRequest::Unplug(extent)) == MemResponse::Ack {
                        prop_assert!(blocks.clone().all(|block| plugged.remove(&block)));
                    }
                }
                3 => {
                    prop_assert_eq!(control.answer(MemRequest::UnplugAll), MemResponse::Ack);
                    plugged.clear();
                }
                _ => {
                    if let MemResponse::State(state) = control.answer(MemRequest::State(extent)) {
                        let count = blocks.clone().filter(|block| plugged.contains(block)).count();
                        let expected = match count {
                            0 => BlockState::Unplugged,
                            all if all == usize::from(extent.blocks) => BlockState::Plugged,
                            _ => BlockState::Mixed,
                        };
                        prop_assert_eq!(state, expected);
                    }
                }
            }
            prop_assert_eq!(control.plugged_bytes(), plugged.len() as u64 * BLOCK_BYTES);
            let given = slots.lock().unwrap().clone();
            let has_slot = |block: &u64| given.contains(&(START + block * BLOCK_BYTES / SLOT * SLOT));
            prop_assert!(plugged.iter().all(has_slot));
        }
    }
}
