//! Slowing a guest down: its vCPUs run for a while, then rest for longer.
//!
//! The intuition: a guest that writes memory faster than a connection carries it never gets further with its
//! migration. One that rests for nine tenths of the time writes a tenth.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use super::VcpuControl;
use crate::threads::{self, Kind};

/// A run and a rest together take at least this long: each costs a vCPU its way out of the guest. No longer: to the
/// guest a rest is the same as the pause at the end.
const PERIOD: Duration = Duration::from_millis(10);
/// A run takes at least this long: on a busy host a vCPU comes back late, and must get to run all the same.
const RUN: Duration = Duration::from_millis(5);
/// With which a rest takes half a second.
const MOST_PERCENT: u8 = 99;

/// Slows the vCPUs down for as long as it lives.
#[derive(Debug)]
pub struct Throttle {
    percents: Sender<u8>,
}

impl Throttle {
    /// Has all vCPUs rest for so many percent of the time, at most 99.
    ///
    /// # Errors
    /// If the thread that does it cannot be made.
    pub fn new(control: VcpuControl, percent: u8) -> io::Result<Self> {
        let (percents, changes) = channel();
        threads::spawn(Kind::Helper, "throttle", move || run(&control, percent, &changes))?;
        Ok(Self { percents })
    }

    /// Changes how long they rest, percent.
    pub fn set(&self, percent: u8) {
        // It listens for as long as this lives.
        let _ = self.percents.send(percent);
    }
}

fn run(control: &VcpuControl, mut percent: u8, changes: &Receiver<u8>) {
    loop {
        percent = percent.min(MOST_PERCENT);
        let (run, rest) = times(percent);
        control.rest(rest, percent);
        match changes.recv_timeout(rest + run) {
            Ok(changed) => percent = changed,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return control.rest(Duration::ZERO, 0),
        }
    }
}

/// How long vCPUs run, and how long they rest.
fn times(percent: u8) -> (Duration, Duration) {
    let (rests, runs) = (u32::from(percent), 100 - u32::from(percent));
    let run = (PERIOD * runs / 100).max(RUN);
    (run, run * rests / runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vcpus_always_get_to_run() {
        let ms = |percent| {
            let (run, rest) = times(percent);
            (run.as_millis(), rest.as_millis())
        };
        assert_eq!(
            [ms(0), ms(20), ms(75), ms(90), ms(99)],
            [(10, 0), (8, 2), (5, 15), (5, 45), (5, 495)]
        );
    }
}
