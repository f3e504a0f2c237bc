//! Machines that are saved to files, and go on in others: with all of their memory, or at once.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use iced_x86::code_asm::*;
use vmm_core::machine::{Machine, MachineConfig, MachineError, RunState};
use vmm_core::memory::fault::Userfault;
use vmm_core::migrate::Pagemap;
use vmm_core::saved::{MEMORY_FILES, SavedFiles};

use crate::flat::{Flat, MEMORY, config, image, kvm, wait_until};
use crate::{COUNTER, counter, skip};

fn empty_files() -> SavedFiles {
    let file = || tempfile::tempfile().unwrap();
    SavedFiles { state: file(), memory: (0..MEMORY_FILES).map(|_| file()).collect() }
}

/// The same files once more.
pub(crate) fn again(files: &SavedFiles) -> SavedFiles {
    let file = |file: &File| file.try_clone().unwrap();
    SavedFiles { state: file(&files.state), memory: files.memory.iter().map(file).collect() }
}

/// Saves a paused machine.
pub(crate) fn save(machine: &Machine) -> SavedFiles {
    let files = empty_files();
    machine.save(again(&files), Pagemap::open().ok().as_ref()).unwrap();
    files
}

fn open_faults() -> Option<Arc<Userfault>> {
    let opened = Userfault::open().inspect_err(|error| {
        skip::this_test(&format!("userfaultfd cannot be opened: {error}"));
    });
    opened.ok().map(Arc::new)
}

fn content(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(file.metadata().unwrap().len()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn file_with(bytes: &[u8]) -> File {
    let file = tempfile::tempfile().unwrap();
    file.write_all_at(bytes, 0).unwrap();
    file
}

#[test]
fn a_counting_guest_goes_on_where_it_was_in_a_new_machine() {
    let Some(kvm) = kvm() else { return };
    let image = image(counter);
    let mut guest = Flat::started(&kvm, &image);
    for at_once in [false, true, false, true] {
        let begun = guest.word(COUNTER);
        wait_until("counting", || guest.word(COUNTER) > begun + 1000);
        guest.machine.pause().unwrap();
        let count = guest.word(COUNTER);
        let saved = save(&guest.machine);
        assert_eq!(guest.word(COUNTER), count, "paused means paused");

        let faults = if at_once { open_faults() } else { None };
        if at_once && faults.is_none() {
            return;
        }
        let other = Flat::incoming(&kvm, &image);
        let loading = other.machine.restore(saved, faults).unwrap();
        assert_eq!((other.machine.state(), loading.is_some()), (RunState::Paused, at_once));
        assert_eq!(other.word(COUNTER), count);
        other.machine.resume().unwrap();
        wait_until("counting on", || other.word(COUNTER) > count + 1000);
        assert_eq!(other.printed(), b"");
        if let Some(loading) = loading {
            let status = loading.status();
            other.machine.wait_loaded(loading).unwrap();
            assert_eq!(status.missing_bytes(), 0);
        }
        guest = other;
    }
}

#[test]
fn a_guest_goes_on_whose_code_segment_is_marked_as_long_outside_long_mode() {
    let Some(kvm) = kvm() else { return };
    let image = image(|a| {
        let (mut far, mut count) = (a.create_label(), a.create_label());
        // The second descriptor of a new table: flat 32-bit code as before, and the bit L.
        a.mov(dword_ptr(0x3008), 0xffff)?;
        a.mov(dword_ptr(0x300c), 0x00ef_9b00)?;
        a.mov(word_ptr(0x2ff0), 15)?;
        a.mov(dword_ptr(0x2ff2), 0x3000)?;
        a.lgdt(ptr(0x2ff0))?;
        a.push(8)?;
        a.call(far)?;
        a.jmp(count)?;
        a.set_label(&mut far)?;
        a.retf()?;
        a.set_label(&mut count)?;
        counter(a)
    });
    let guest = Flat::started(&kvm, &image);
    wait_until("counting", || guest.word(COUNTER) > 0);
    guest.machine.pause().unwrap();
    let other = Flat::incoming(&kvm, &image);
    other.machine.restore(save(&guest.machine), None).unwrap();
    other.machine.resume().unwrap();
    wait_until("counting on", || other.word(COUNTER) > guest.word(COUNTER));
}

#[test]
fn damaged_and_foreign_files_are_refused() {
    let Some(kvm) = kvm() else { return };
    let image = image(counter);
    let guest = Flat::started(&kvm, &image);
    wait_until("counting", || guest.word(COUNTER) > 1000);
    let running = guest.machine.save(empty_files(), None);
    assert!(matches!(running, Err(MachineError::WrongState { .. })), "{running:?}");
    guest.machine.pause().unwrap();
    let saved = save(&guest.machine);
    let onto_itself = guest.machine.restore(again(&saved), None);
    assert!(matches!(onto_itself, Err(MachineError::WrongState { .. })), "{onto_itself:?}");

    let refused = |what: &str, files: SavedFiles| {
        let other = Flat::incoming(&kvm, &image);
        let restored = other.machine.restore(files, None);
        assert!(matches!(restored, Err(MachineError::Saved { .. })), "{what}: {restored:?}");
    };
    let state = content(&saved.state);
    let with_state = |bytes: &[u8]| SavedFiles { state: file_with(bytes), ..again(&saved) };
    for cut in [0, 3, 12, 100, state.len() / 2, state.len() - 1] {
        refused(&format!("cut at {cut}"), with_state(&state[..cut]));
    }
    for at in (0..state.len()).step_by(state.len() / 23) {
        let mut flipped = state.clone();
        flipped[at] ^= 0x40;
        refused(&format!("byte {at}"), with_state(&flipped));
    }
    let mut lacking = again(&saved);
    lacking.memory[0] = file_with(b"");
    refused("a file without its pages", lacking);
    let mut fewer = again(&saved);
    fewer.memory.pop();
    refused("a file too few", fewer);

    let smp = MachineConfig { vcpus: 2, ..config(&image) };
    let larger = MachineConfig { memory_bytes: 2 * MEMORY, ..config(&image) };
    for config in [smp, larger] {
        let (other, _events) = Machine::create_incoming(&kvm, config).unwrap();
        let refused = other.restore(again(&saved), None);
        assert!(matches!(refused, Err(MachineError::OtherShape { .. })), "{refused:?}");
    }
}

#[test]
fn a_guest_does_not_go_on_with_other_memory_than_it_had() {
    let Some(kvm) = kvm() else { return };
    let image = image(counter);
    let guest = Flat::started(&kvm, &image);
    wait_until("counting", || guest.word(COUNTER) > 1000);
    guest.machine.pause().unwrap();
    let saved = save(&guest.machine);
    // The page with its counter lies at its own address, in the first file.
    saved.memory[0].write_all_at(&[1], COUNTER + 100).unwrap();
    let other = Flat::incoming(&kvm, &image);
    let refused = other.machine.restore(again(&saved), None);
    assert!(matches!(refused, Err(MachineError::Saved { .. })), "{refused:?}");

    let Some(faults) = open_faults() else { return };
    let other = Flat::incoming(&kvm, &image);
    // Found at once, or when the rest is read.
    let loaded = other
        .machine
        .restore(saved, Some(faults))
        .and_then(|loading| other.machine.wait_loaded(loading.expect("it may come later")));
    assert!(matches!(loaded, Err(MachineError::Saved { .. })), "{loaded:?}");
}
