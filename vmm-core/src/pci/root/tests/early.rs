//! Drivers that use a virtio queue before DRIVER_OK.

use super::*;

const CONTROL_RECEIVE: u64 = 2;
const CONTROL_TRANSMIT: u64 = 3;
const SENT: u64 = 0x9000;
const RECEIVED: u64 = 0xa000;
const DEVICE_READY: [u8; 8] = [0xff, 0xff, 0xff, 0xff, 0, 0, 1, 0];
const PORT_ADD: [u8; 8] = [1, 0, 0, 0, 1, 0, 1, 0];
const PORT_OPEN: [u8; 8] = [1, 0, 0, 0, 6, 0, 1, 0];

fn rings(queue: u64) -> u64 {
    0x1000 * (queue + 1)
}

impl Board {
    fn with_console(memory: GuestMemory) -> (Self, Arc<ConsolePort>) {
        let (board, agent) = (Self::new(memory), ConsolePort::new().unwrap());
        assert_eq!(board.root.add_console(None, Some(agent.clone())).unwrap(), 1);
        (board, agent)
    }

    /// Accepts MULTIPORT and VERSION_1, and describes the six queues.
    fn negotiate(&self) {
        self.set(STATUS, 3, 1);
        for (word, features) in [(0, 2), (1, 1)] {
            self.set(0x08, word, 4);
            self.set(0x0c, features, 4);
        }
        self.set(STATUS, 0xb, 1);
        for queue in 0..6 {
            self.set(0x16, queue, 2);
            self.set(0x18, 16, 2);
            for (register, offset) in [(0x20, 0), (0x28, 0x400), (0x30, 0x800)] {
                self.set(register, rings(queue) + offset, 8);
            }
        }
    }

    fn enable(&self, queue: u64) {
        self.set(0x16, queue, 2);
        self.set(0x1c, 1, 2);
    }

    /// Makes descriptor 0 available as the queue's request number `count`, and rings.
    fn offer(&self, queue: u64, count: u16, address: u64, flags: u64) {
        let descriptor = [address, 8 | flags << 32].map(u64::to_le_bytes).concat();
        self.memory.write_slice(&descriptor, GuestAddress(rings(queue))).unwrap();
        self.memory.write_obj(count, GuestAddress(rings(queue) + 0x402)).unwrap();
        self.set(0x3000 + 4 * queue, queue, 2);
    }

    fn poll(&self, queue: u64, count: u16) {
        let used = GuestAddress(rings(queue) + 0x802);
        wait("a used buffer", || self.memory.read_obj::<u16>(used).unwrap() == count);
    }

    fn send_and_poll(&self, count: u16, message: [u8; 8]) {
        self.memory.write_obj(message, GuestAddress(SENT)).unwrap();
        self.offer(CONTROL_TRANSMIT, count, SENT, 0);
        self.poll(CONTROL_TRANSMIT, count);
    }

    fn receive(&self) -> [u8; 8] {
        self.poll(CONTROL_RECEIVE, 1);
        self.memory.read_obj(GuestAddress(RECEIVED)).unwrap()
    }
}

/// It posts buffers before it enables the queues, and polls for its first message before it sets DRIVER_OK.
#[test]
fn freebsd_attaches_its_console_also_across_a_migration() {
    let (board, _) = Board::with_console(memory());
    board.negotiate();
    board.offer(CONTROL_RECEIVE, 1, RECEIVED, 2);
    (0..6).for_each(|queue| board.enable(queue));
    board.send_and_poll(1, DEVICE_READY);
    assert_eq!((board.receive(), board.get(STATUS, 1)), (PORT_ADD, 0xb));

    board.root.pause().unwrap();
    let (target, agent) = Board::with_console(board.memory.clone());
    target.root.restore(&board.root.save().unwrap()).unwrap();
    target.root.resume().unwrap();
    target.set(STATUS, 0xf, 1);
    assert_eq!(target.get(STATUS, 1), 0xf);
    target.send_and_poll(2, PORT_OPEN);
    assert!(agent.wait_open(std::time::Duration::ZERO));
}

#[test]
fn a_queue_that_is_enabled_after_an_early_start_is_served() {
    let (board, _) = Board::with_console(memory());
    board.negotiate();
    board.enable(CONTROL_RECEIVE);
    board.offer(CONTROL_RECEIVE, 1, RECEIVED, 2);
    board.enable(CONTROL_TRANSMIT);
    board.send_and_poll(1, DEVICE_READY);
    assert_eq!(board.receive(), PORT_ADD);
    board.set(STATUS, 0xf, 1);
    assert_eq!(board.get(STATUS, 1), 0xf, "it needs no reset");
    board.send_and_poll(2, PORT_OPEN);
}

#[test]
fn no_ioeventfd_hides_the_first_doorbell_after_a_migration() {
    for has_begun in [false, true] {
        let (source, _) = Board::with_console(memory());
        if has_begun {
            source.negotiate();
        }
        let (target, _) = Board::with_console(source.memory.clone());
        let doorbells = || target.platform.record.lock().unwrap().doorbells.len();
        target.root.prepare();
        assert_eq!(doorbells(), 6);
        target.root.restore(&source.root.save().unwrap()).unwrap();
        target.root.prepare_resume();
        target.root.resume().unwrap();
        if !has_begun {
            target.negotiate();
        }
        assert_eq!(doorbells(), 0);
    }
}

#[test]
fn no_doorbell_starts_a_device_before_its_features_are_agreed() {
    let (board, _) = Board::with_console(memory());
    board.set(STATUS, 3, 1);
    board.enable(0);
    board.set(0x3000, 0, 2);
    // Saving is refused while a device runs.
    board.root.save().unwrap();
}
