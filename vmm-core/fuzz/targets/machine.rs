//! A whole machine's state, or the files of a saved one, in which anything was changed: vCPUs, interrupt controllers,
//! what is no PCI device, and where memory lies. Needs KVM. The machine never runs.

#![no_main]

mod change;
mod file;

use std::sync::{Mutex, OnceLock};

use change::{Change, Splice};
use file::holding;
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
            let files =
                SavedFiles { state: holding(&first), memory: vec![holding(&memory[..end])] };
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

/// Two vCPUs, and a firmware of `hlt`.
fn config() -> MachineConfig {
    MachineConfig::new(2, 16 << 20, BootSource::Firmware(holding(&[0xf4; 64 << 10])))
}

fn whole() -> &'static Whole {
    static WHOLE: OnceLock<Whole> = OnceLock::new();
    WHOLE.get_or_init(|| {
        let (machine, _events) = Machine::create(&Kvm::new().unwrap(), config()).unwrap();
        machine.memory().write_slice(&[7; 8192], GuestAddress(4096)).unwrap();
        machine.resume().unwrap();
        machine.pause().unwrap();
        let files = [holding(&[]), holding(&[])];
        let [state, memory] = files.each_ref().map(|file| file.try_clone().unwrap());
        machine.save(SavedFiles { state, memory: vec![memory] }, None).unwrap();
        let [mut first_file, memory] = files.each_ref().map(file::content);
        first_file.truncate(first_file.len() - 4);
        Whole { state: machine.save_state().unwrap(), first_file, memory }
    })
}
