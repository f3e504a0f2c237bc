//! A whole machine's state, or the files of a saved one, in which anything was changed: vCPUs, interrupt controllers,
//! what is no PCI device, and where memory lies. Needs KVM. The machine never runs.

#![no_main]

mod change;

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, OnceLock};

use change::{Change, Splice};
use kvm_ioctls::Kvm;
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::boot::BootSource;
use vmm_core::machine::{Machine, MachineConfig};
use vmm_core::saved::SavedFiles;
use vmm_core::state::{read_sections, write_sections};

#[derive(Debug, Arbitrary)]
enum Input {
    /// As a migration brings it.
    State(Vec<Change>),
    /// Of the first file, whose checksum stays right; and where that of memory is cut off.
    Files(Vec<Splice>, Option<u16>),
}

/// What a machine that has run is saved as.
struct Whole {
    state: Vec<u8>,
    /// Without its checksum.
    first_file: Vec<u8>,
    memory: Vec<u8>,
}

/// One that has refused a state is given the next: to make another takes longer than all else.
static WAITING: Mutex<Option<Machine>> = Mutex::new(None);

fuzz_target!(|input: Input| {
    let mut waiting = WAITING.lock().unwrap();
    let machine = waiting
        .take()
        .unwrap_or_else(|| Machine::create_incoming(&Kvm::new().unwrap(), config()).unwrap().0);
    let is_restored = match input {
        Input::State(changes) => {
            let mut sections = read_sections(&whole().state).unwrap();
            changes.into_iter().for_each(|change| change.apply(&mut sections));
            write_sections(&sections).is_ok_and(|state| machine.restore_state(&state).is_ok())
        }
        Input::Files(splices, end) => {
            let Whole { first_file, memory, .. } = whole();
            let mut first = first_file.clone();
            splices.into_iter().for_each(|splice| splice.apply(&mut first));
            first.extend(crc32fast::hash(&first).to_le_bytes());
            let end = end.map_or(memory.len(), |end| memory.len().min(end.into()));
            let files = SavedFiles { state: file(&first), memory: vec![file(&memory[..end])] };
            machine.restore(files, None).is_ok()
        }
    };
    if is_restored {
        // What was taken can be passed on.
        let _ = machine.save_state();
    } else {
        *waiting = Some(machine);
    }
});

fn file(bytes: &[u8]) -> File {
    let file = tempfile::tempfile_in("/dev/shm").unwrap();
    file.set_len(bytes.len() as u64).unwrap();
    // Most of a file with memory is holes, and to fill them would take longer than all else.
    let pages = (0..).step_by(4096).zip(bytes.chunks(4096));
    for (at, page) in pages.filter(|(_, page)| **page != [0; 4096]) {
        file.write_all_at(page, at).unwrap();
    }
    file
}

/// Two vCPUs, and a firmware of `hlt`.
fn config() -> MachineConfig {
    MachineConfig::new(2, 16 << 20, BootSource::Firmware(file(&[0xf4; 64 << 10])))
}

fn whole() -> &'static Whole {
    static WHOLE: OnceLock<Whole> = OnceLock::new();
    WHOLE.get_or_init(|| {
        let (machine, _events) = Machine::create(&Kvm::new().unwrap(), config()).unwrap();
        machine.memory().write_slice(&[7; 8192], GuestAddress(4096)).unwrap();
        machine.resume().unwrap();
        machine.pause().unwrap();
        let files = [file(&[]), file(&[])];
        let [state, memory] = files.each_ref().map(|file| file.try_clone().unwrap());
        machine.save(SavedFiles { state, memory: vec![memory] }, None).unwrap();
        let [mut first_file, memory] = files.map(|mut file| {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes).unwrap();
            bytes
        });
        first_file.truncate(first_file.len() - 4);
        Whole { state: machine.save_state().unwrap(), first_file, memory }
    })
}
