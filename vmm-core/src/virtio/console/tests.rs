//! A driver with one port, and one with several.

use std::time::Duration;

use super::control::{
    AGENT_PORT, CONSOLE_PORT, DEVICE_READY, PORT_ADD, PORT_NAME, PORT_OPEN, PORT_READY,
};
use super::port::{INPUT_BYTES, OUTPUT_BYTES};
use super::*;
use crate::virtio::testing::{Bench, DESC_WRITE};

const NOW: Duration = Duration::ZERO;
const SOON: Duration = Duration::from_secs(10);
/// The agent's port, and its queues.
const AGENT: u32 = 1;
const AGENT_RECEIVE: u16 = 4;
const AGENT_TRANSMIT: u16 = 5;
const TO_DRIVER: u16 = 2;
const TO_DEVICE: u16 = 3;

#[test]
fn bytes_go_both_ways() {
    let port = ConsolePort::new().unwrap();
    let mut bench = Bench::new(2);
    bench.write(0x8000, b"hello from the guest");
    let out = bench.push(1, &[(0x8000, 5, 0), (0x8005, 15, 0)]);
    let first = bench.push(0, &[(0x9000, 4, DESC_WRITE)]);
    let second = bench.push(0, &[(0x9100, 4, DESC_WRITE)]);
    let mut device = Console::new(Some(port.clone()), None);
    bench.start(&mut device, 0);
    assert_eq!(bench.wait_used(1, 1), [(out, 0)]);
    let mut output = [0; 64];
    let count = port.read_output(&mut output, NOW);
    assert_eq!(&output[..count], b"hello from the guest");
    assert_eq!(port.write_input(b"abcdef"), 6);
    assert_eq!(bench.wait_used(0, 2), [(first, 4), (second, 2)]);
    assert_eq!(bench.read(0x9000, 4), b"abcd");
    assert_eq!(bench.read(0x9100, 4), b"ef\0\0");
    assert_eq!(device.stop().len(), 2);
}

#[test]
fn buffers_are_bounded() {
    let port = ConsolePort::new().unwrap();
    assert_eq!(port.write_input(&[1]), 0, "nobody has it open");
    port.set_open(true);
    assert_eq!(port.write_input(&vec![1; INPUT_BYTES + 5]), INPUT_BYTES);
    assert_eq!(port.write_input(&[1]), 0);
    for round in 0..3 {
        port.put_output(&vec![round; OUTPUT_BYTES / 2]);
    }
    let mut output = vec![0; OUTPUT_BYTES * 2];
    assert_eq!(port.read_output(&mut output, NOW), OUTPUT_BYTES);
    assert_eq!((output[0], output[OUTPUT_BYTES - 1]), (1, 2));
}

/// A driver with several ports. Message `n` from the device comes at 0x1_0000 + 0x100 n.
struct Driver {
    bench: Bench,
}

impl Driver {
    fn new() -> Self {
        Self { bench: Bench::new(6) }
    }

    fn make_room(&mut self, messages: u64) {
        for number in 0..messages {
            self.bench.push(TO_DRIVER, &[(0x1_0000 + 0x100 * number, 0x100, DESC_WRITE)]);
        }
    }

    fn say(&mut self, port: u32, event: u16, value: u16) {
        self.bench.write(0x9000, &Message { port, event, value }.bytes()[..MESSAGE_BYTES]);
        self.bench.push(TO_DEVICE, &[(0x9000, 8, 0)]);
        self.bench.wait_used(TO_DEVICE, 1);
    }

    /// The next messages: port, event and what follows.
    fn hear(&mut self, count: u16) -> Vec<(u32, u16, Vec<u8>)> {
        let used = self.bench.wait_used(TO_DRIVER, count);
        let read = |(head, length): (u16, u32)| {
            let at = 0x1_0000 + 0x100 * u64::from(head);
            let bytes = self.bench.read(at, usize::try_from(length).unwrap());
            let (message, more) = bytes.split_first_chunk::<MESSAGE_BYTES>().unwrap();
            let Message { port, event, value } = Message::read(*message);
            assert_eq!(value, 1);
            (port, event, more.to_vec())
        };
        used.into_iter().map(read).collect()
    }
}

#[test]
fn a_driver_finds_both_ports_and_the_agent_opens_its_own() {
    let (console, agent) = (ConsolePort::new().unwrap(), ConsolePort::new().unwrap());
    let mut driver = Driver::new();
    let mut device = Console::new(Some(console.clone()), Some(agent.clone()));
    assert_eq!(device.config()[4..8], [2, 0, 0, 0]);
    driver.make_room(8);
    driver.bench.start(&mut device, F_MULTIPORT);
    driver.say(u32::MAX, DEVICE_READY, 1);
    assert_eq!(driver.hear(2), [(0, PORT_ADD, vec![]), (1, PORT_ADD, vec![])]);
    driver.say(0, PORT_READY, 1);
    assert_eq!(driver.hear(2), [(0, CONSOLE_PORT, vec![]), (0, PORT_OPEN, vec![])]);
    driver.say(AGENT, PORT_READY, 1);
    let name = AGENT_PORT.as_bytes().to_vec();
    assert_eq!(driver.hear(2), [(1, PORT_NAME, name), (1, PORT_OPEN, vec![])]);

    assert_eq!((agent.write_input(b"early"), agent.wait_open(NOW)), (0, false));
    driver.say(AGENT, PORT_OPEN, 1);
    assert!(agent.wait_open(SOON) && !console.wait_open(NOW));
    assert_eq!(agent.write_input(b"ping"), 4);
    // Nobody reads it, and whoever comes next did not ask for it.
    driver.say(AGENT, PORT_OPEN, 0);
    driver.say(AGENT, PORT_OPEN, 1);
    assert_eq!(agent.write_input(b"sync"), 4);
    let head = driver.bench.push(AGENT_RECEIVE, &[(0xa000, 64, DESC_WRITE)]);
    assert_eq!(driver.bench.wait_used(AGENT_RECEIVE, 1), [(head, 4)]);
    assert_eq!(driver.bench.read(0xa000, 5), b"sync\0");
    driver.bench.write(0xb000, b"here");
    driver.bench.push(AGENT_TRANSMIT, &[(0xb000, 4, 0)]);
    let mut output = [0; 8];
    assert_eq!(agent.read_output(&mut output, SOON), 4);
    assert_eq!(&output[..4], b"here");
    assert_eq!(device.stop().len(), 6);
    device.reset();
    assert!(!agent.wait_open(NOW));
}

#[test]
fn a_driver_without_several_ports_may_write_to_a_console_that_is_not_there() {
    let mut bench = Bench::new(2);
    let mut device = Console::new(None, Some(ConsolePort::new().unwrap()));
    let out = bench.push(1, &[(0x8000, 64, 0)]);
    bench.start(&mut device, 0);
    assert_eq!(bench.wait_used(1, 1), [(out, 0)]);
    assert_eq!(device.stop().len(), 2);
}

/// Else the worker is woken again at once, for ever.
#[test]
fn every_doorbell_is_answered_whichever_ports_are_there() {
    let port = || Some(ConsolePort::new().unwrap());
    for (console, agent) in [(None, port()), (port(), None), (port(), port())] {
        let bench = Bench::new(6);
        let mut device = Console::new(console, agent);
        bench.start(&mut device, F_MULTIPORT);
        (0..6).for_each(|queue| bench.wait_idle(queue));
        device.stop();
    }
}

#[test]
fn a_guest_that_moves_keeps_its_ports_and_hears_what_it_was_to_be_told() {
    let mut driver = Driver::new();
    let agent = || ConsolePort::new().unwrap();
    let mut source = Console::new(None, Some(agent()));
    driver.bench.start(&mut source, F_MULTIPORT);
    // It has made no room for the answer yet.
    driver.say(u32::MAX, DEVICE_READY, 1);
    driver.say(AGENT, PORT_OPEN, 1);
    let queues = source.stop();
    driver.bench.take_back(&queues);

    let there = agent();
    let mut target = Console::new(None, Some(there.clone()));
    target.restore(target.state_version(), &source.save()).unwrap();
    assert!(there.wait_open(NOW));
    assert_eq!(target.save(), source.save());
    driver.bench.start(&mut target, F_MULTIPORT);
    driver.make_room(1);
    assert_eq!(driver.hear(1), [(1, PORT_ADD, vec![])]);
    assert_eq!(there.write_input(b"sync"), 4);
    driver.bench.push(AGENT_RECEIVE, &[(0xa000, 64, DESC_WRITE)]);
    driver.bench.wait_used(AGENT_RECEIVE, 1);
    target.stop();
}

#[test]
fn rubbish_from_a_driver_or_in_a_state_does_no_harm() {
    let mut driver = Driver::new();
    let mut device = Console::new(None, Some(ConsolePort::new().unwrap()));
    driver.bench.start(&mut device, F_MULTIPORT);
    for _ in 0..WAITING_MAX {
        driver.say(AGENT, PORT_READY, 1);
    }
    for (port, event) in [(0, PORT_READY), (0, PORT_OPEN), (7, PORT_OPEN), (AGENT, 99)] {
        driver.say(port, event, u16::MAX);
    }
    driver.bench.push(TO_DEVICE, &[(0x9000, 7, 0)]);
    driver.bench.wait_used(TO_DEVICE, 1);
    device.stop();
    assert_eq!(device.waiting.0.len(), WAITING_MAX, "it is told no more than it makes room for");

    let message = Message { port: 0, event: 0, value: 0 };
    let waiting = Waiting(vec![message; WAITING_MAX + 1].into());
    let state = ConsoleState { open: [true; PORTS], waiting };
    let refused = device.restore(1, &postcard::to_vec(&state).unwrap()).unwrap_err();
    assert!(refused.to_string().contains("control messages"), "{refused}");
    assert!(device.restore(1, &[0xff; 9]).is_err());

    // A buffer that holds no message breaks the device, not the process.
    let mut driver = Driver::new();
    driver.bench.push(TO_DRIVER, &[(0x1_0000, 4, DESC_WRITE)]);
    driver.bench.start(&mut device, F_MULTIPORT);
    driver.bench.wait_needs_reset();
    device.stop();
}
