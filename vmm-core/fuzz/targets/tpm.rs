//! The registers of the TPM and of system management mode, and their saved states.

#![no_main]

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use vmm_core::bus::BusDevice;
use vmm_core::pc::smm::Smm;
use vmm_core::pc::tpm::Crb;
use vmm_core::pc::{ConfigRegisters, Device};

#[derive(Debug, Arbitrary)]
enum Step {
    Read { offset: u16, length: u8 },
    Write { offset: u16, length: u8, value: u64 },
    Config { offset: u8, value: u32 },
    /// Saves, changes one byte, and restores.
    Restore { at: u16, flip: u8 },
    Reset,
}

fn take(device: &mut (impl Device + BusDevice), span: u16, step: &Step) {
    let width = |length: u8| 1_usize << (length % 4);
    match *step {
        Step::Read { offset, length } => {
            device.read(u64::from(offset % span), &mut [0; 8][..width(length)]);
        }
        Step::Write { offset, length, value } => {
            device.write(u64::from(offset % span), &value.to_le_bytes()[..width(length)]);
        }
        Step::Config { .. } => {}
        Step::Restore { at, flip } => {
            let mut state = device.save().unwrap();
            let at = usize::from(at) % state.bytes.len();
            state.bytes[at] ^= flip;
            assert!(device.restore(&state).is_ok() || flip != 0);
        }
        Step::Reset => device.reset(),
    }
}

fuzz_target!(|steps: Vec<Step>| {
    let (mut crb, mut smm) = (Crb::default(), Smm::default());
    for step in &steps {
        take(&mut crb, 0x1000, step);
        take(&mut smm, 2, step);
        if let Step::Config { offset, value } = *step {
            let locks = |smm: &Smm| [0x9d, 0x9e].map(|at| ConfigRegisters::read(smm, at).unwrap());
            let before = locks(&smm);
            ConfigRegisters::write(&mut smm, offset, &value.to_le_bytes());
            assert!(before[0] & 0x10 == 0 || locks(&smm) == before, "TSEG was unlocked");
        }
    }
});
