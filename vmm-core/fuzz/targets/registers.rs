//! A guest that writes anything to the registers of what is no PCI device, and a saved state that has anything in them.

#![no_main]

// Both are the machine's alone: they are tried by their source.
#[allow(dead_code)]
#[path = "../../src/flash/commands.rs"]
mod commands;
#[allow(dead_code)]
#[path = "../../src/legacy/processors.rs"]
mod processors;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use serde::de::DeserializeOwned;
use vmm_core::bus::{self, Bus, BusDevice};
use vmm_core::legacy::Notify;
use vmm_core::legacy::fw_cfg::FwCfg;
use vmm_core::legacy::i8042::I8042;
use vmm_core::legacy::log_ring::LogRing;
use vmm_core::legacy::power::Power;
use vmm_core::legacy::rtc::Rtc;
use vmm_core::legacy::serial::SerialLine;
use vmm_core::legacy::watchdog::Watchdog;
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

use commands::Commands;
use processors::Processors;

const DEVICES: u8 = 7;
/// More than any of them has.
const REGISTERS: u64 = 64;

#[derive(Debug, Arbitrary)]
enum Step {
    Write {
        device: u8,
        at: u8,
        value: u64,
        size: u8,
    },
    Read {
        device: u8,
        at: u8,
        size: u8,
    },
    /// A byte that is written to the flash.
    Flash(u8),
    // What the host does meanwhile.
    Type(Vec<u8>),
    PressButton,
    FillProcessors(u8),
    AskForProcessors(u8),
    TakeProcessorsOut,
    GiveProcessorsBack,
    /// Milliseconds in which the vCPUs ran.
    Pass(u32),
    /// One of the devices, or the flash, takes up a state.
    Restore(u8, Vec<u8>),
}

fn device<T: BusDevice + 'static>(device: T) -> Arc<Mutex<T>> {
    Arc::new(Mutex::new(device))
}

/// Hands on the state that `bytes` are, if they are one.
fn restore<T: DeserializeOwned>(bytes: &[u8], take: impl FnOnce(T)) {
    if let Ok(saved) = postcard::from_bytes(bytes) {
        take(saved);
    }
}

fuzz_target!(|steps: Vec<Step>| {
    let notify = || -> Notify { Arc::new(|_| ()) };
    let serial = SerialLine::new(EventFd::new(EFD_NONBLOCK).unwrap(), LogRing::new(4096));
    let power = device(Power::new(Arc::new(|_| ()), notify()));
    let processors = device(Processors::new(2));
    let (rtc, watchdog) = (device(Rtc::default()), device(Watchdog::default()));
    let i8042 = device(I8042::new(notify()));
    let fw_cfg = device(FwCfg::new([(5, vec![8, 0])], vec![("etc/one", vec![1, 2, 3])]));
    let devices: [Arc<Mutex<dyn BusDevice>>; DEVICES as usize] = [
        power.clone(),
        processors.clone(),
        device(serial.clone()),
        rtc.clone(),
        i8042.clone(),
        watchdog.clone(),
        fw_cfg.clone(),
    ];
    let mut ports = Bus::default();
    for (number, device) in (0..).zip(devices) {
        ports.insert(number * REGISTERS, REGISTERS, device).unwrap();
    }
    let address = |device: u8, at: u8| u64::from(device % DEVICES) * REGISTERS + u64::from(at % 64);
    let bytes = |size: u8| 1_usize << (size % 4);
    let mut flash = Commands::default();
    for step in steps {
        match step {
            Step::Write { device, at, value, size } => {
                ports.write(address(device, at), &value.to_le_bytes()[..bytes(size)]);
            }
            Step::Read { device, at, size } => {
                ports.read(address(device, at), &mut [0; 8][..bytes(size)]);
            }
            Step::Flash(byte) => {
                if let Some(change) = flash.take(byte) {
                    flash.finish(change, byte % 2 == 0);
                }
                flash.answer();
            }
            Step::Type(bytes) => {
                serial.type_input(&bytes);
            }
            Step::PressButton => {
                power.lock().unwrap().press_button();
            }
            Step::FillProcessors(count) => processors.lock().unwrap().fill(count),
            Step::AskForProcessors(keep) => {
                let mut processors = processors.lock().unwrap();
                processors.ask_for(keep);
                processors.answer(keep);
            }
            Step::TakeProcessorsOut => processors.lock().unwrap().take_out(),
            Step::GiveProcessorsBack => {
                processors.lock().unwrap().give_back();
            }
            Step::Pass(ms) => {
                watchdog.lock().unwrap().pass(Duration::from_millis(ms.into()));
            }
            Step::Restore(device, bytes) => match device % (DEVICES + 1) {
                0 => restore(&bytes, |saved| power.lock().unwrap().restore(saved)),
                1 => restore(&bytes, |saved| *processors.lock().unwrap() = saved),
                2 => restore(&bytes, |saved| drop(serial.restore(&saved))),
                3 => restore(&bytes, |saved| *rtc.lock().unwrap() = saved),
                4 => restore(&bytes, |saved| i8042.lock().unwrap().restore(saved)),
                5 => restore(&bytes, |saved| *watchdog.lock().unwrap() = saved),
                6 => restore(&bytes, |saved| fw_cfg.lock().unwrap().restore(saved)),
                _ => restore(&bytes, |saved| flash = saved),
            },
        }
    }
    // What it has come to can be taken up elsewhere.
    let elsewhere = SerialLine::new(EventFd::new(EFD_NONBLOCK).unwrap(), LogRing::new(4096));
    elsewhere.restore(&serial.save()).unwrap();
});
