//! The server as a viewer sees it.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use flate2::{Decompress, FlushDecompress};

use super::*;

const LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Key(u8, bool),
    Moved(i32, i32, u8, i8),
    Pointed(Pointer),
}

struct Guest {
    frame: Mutex<Frame>,
    events: Sender<Event>,
    caps_lock: AtomicBool,
}

impl Screen for Guest {
    fn capture(&self, frame: &mut Frame) {
        frame.clone_from(&lock(&self.frame));
    }
}

impl Keyboard for Guest {
    fn key(&self, key: Key, down: bool) -> bool {
        self.events.send(Event::Key(key.0, down)).is_ok()
    }
    fn is_drained(&self) -> bool {
        true
    }
    fn caps_lock(&self) -> bool {
        self.caps_lock.load(Ordering::Relaxed)
    }
}

impl Mouse for Guest {
    fn moved(&self, right: i32, down: i32, buttons: u8, wheel: i8) {
        let _ = self.events.send(Event::Moved(right, down, buttons, wheel));
    }
}

impl Tablet for Guest {
    fn point(&self, pointer: Pointer) -> bool {
        self.events.send(Event::Pointed(pointer)).is_ok()
    }
}

fn guest(width: u16, height: u16) -> (Display, Arc<Guest>, Receiver<Event>) {
    let (events, received) = channel();
    let mut frame = Frame::default();
    frame.clear(width, height);
    let guest = Arc::new(Guest { frame: Mutex::new(frame), events, caps_lock: false.into() });
    (Display::new(guest.clone(), guest.clone(), guest.clone()), guest, received)
}

fn expect_keys(events: &Receiver<Event>, keys: &[(u8, bool)]) {
    for (code, down) in keys {
        assert_eq!(events.recv_timeout(LIMIT), Ok(Event::Key(*code, *down)));
    }
}

struct Client(UnixStream);

impl Client {
    fn open(display: &Display) -> Self {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(LIMIT)).unwrap();
        display.serve(theirs, "vm").unwrap();
        let mut client = Self(ours);
        assert_eq!(client.take(12), b"RFB 003.008\n");
        client
    }

    fn connect(display: &Display, encodings: &[i32]) -> Self {
        let mut client = Self::open(display);
        client.send(b"RFB 003.008\n\x01\x01");
        assert_eq!(client.take(6), [1, 1, 0, 0, 0, 0]);
        assert_eq!(client.take(26)[20..], *b"\0\0\0\x02vm");
        client.send(&[2, 0, 0, u8::try_from(encodings.len()).unwrap()]);
        for encoding in encodings {
            client.send(&encoding.to_be_bytes());
        }
        client
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).unwrap();
    }

    fn take(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// Asks for an update, and returns the number of its rectangles.
    fn request(&mut self, incremental: bool) -> u8 {
        self.send(&[3, incremental.into(), 0, 0, 0, 0, 255, 255, 255, 255]);
        let header = self.take(4);
        assert_eq!(header[..3], [0, 0, 0]);
        header[3]
    }

    fn rect(&mut self) -> ([u16; 4], i32) {
        let place = [(); 4].map(|()| u16::from_be_bytes(self.take(2).try_into().unwrap()));
        (place, i32::from_be_bytes(self.take(4).try_into().unwrap()))
    }

    fn inflate(&mut self, stream: &mut Decompress) -> Vec<u8> {
        let length = u32::from_be_bytes(self.take(4).try_into().unwrap());
        let mut tiles = Vec::with_capacity(1 << 16);
        let compressed = self.take(length as usize);
        stream.decompress_vec(&compressed, &mut tiles, FlushDecompress::Sync).unwrap();
        tiles
    }

    fn key(&mut self, keysym: u16, down: bool) {
        let [high, low] = keysym.to_be_bytes();
        self.send(&[4, down.into(), 0, 0, 0, 0, high, low]);
    }

    fn is_closed(&mut self) -> bool {
        matches!(self.0.read(&mut [0]), Ok(0))
    }
}

#[test]
fn only_changed_tiles_follow_the_first_update_and_a_resize_is_announced() {
    let (display, guest, _events) = guest(70, 2);
    let mut client = Client::connect(&display, &[7, 16, 0, -223, -258]);
    let mut stream = Decompress::new(true);
    assert_eq!(client.request(false), 2);
    assert_eq!(client.rect(), ([0; 4], -258));
    assert_eq!(client.rect(), ([0, 0, 70, 2], 16));
    assert_eq!(client.inflate(&mut stream), [1, 0, 0, 0, 1, 0, 0, 0]);

    lock(&guest.frame).pixels[139] = 0x0001_0203;
    assert_eq!(client.request(true), 1);
    assert_eq!(client.rect(), ([64, 0, 6, 2], 16));
    assert_eq!(client.inflate(&mut stream), [128, 0, 0, 0, 10, 3, 2, 1, 0]);

    lock(&guest.frame).clear(3, 4);
    assert_eq!(client.request(true), 1);
    assert_eq!(client.rect(), ([0, 0, 3, 4], -223));
    assert_eq!(client.request(true), 1);
    assert_eq!(client.rect(), ([0, 0, 3, 4], 16));
    assert_eq!(client.inflate(&mut stream), [1, 0, 0, 0]);
}

#[test]
fn an_old_viewer_gets_raw_pixels_in_the_size_that_it_knows() {
    let (display, guest, _events) = guest(2, 1);
    let mut client = Client::open(&display);
    client.send(b"RFB 003.003\n\x01");
    assert_eq!(client.take(30)[..8], [0, 0, 0, 1, 0, 2, 0, 1]);
    *lock(&guest.frame) = Frame { width: 1, height: 2, pixels: vec![5, 6] };
    assert_eq!(client.request(false), 1);
    assert_eq!(client.rect(), ([0, 0, 2, 1], 0));
    assert_eq!(client.take(8), [5, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn a_viewer_that_does_not_read_delays_nobody() {
    let (display, _guest, events) = guest(1024, 768);
    let mut slow = Client::connect(&display, &[0]);
    assert_eq!(slow.request(false), 12);
    let mut other = Client::connect(&display, &[16]);
    assert_eq!(other.request(false), 12);
    for row in 0..12 {
        assert_eq!(other.rect(), ([0, 64 * row, 1024, 64], 16));
        let length = u32::from_be_bytes(other.take(4).try_into().unwrap());
        other.take(length as usize);
    }
    slow.key(0xff0d, true);
    expect_keys(&events, &[(0x1c, true)]);
}

#[test]
fn viewers_are_limited_and_closing_disconnects_them() {
    let (display, _guest, _events) = guest(1, 1);
    let mut clients: Vec<_> = (0..VIEWERS_MAX).map(|_| Client::open(&display)).collect();
    let serve = || display.serve(UnixStream::pair().unwrap().0, "vm");
    assert!(matches!(serve(), Err(DisplayError::TooManyViewers)));
    display.close();
    assert!(clients.iter_mut().all(Client::is_closed));
    assert!(matches!(serve(), Err(DisplayError::Closed)));
}

#[test]
fn keys_arrive_by_position_or_keysym_and_are_released_when_the_viewer_is_dropped() {
    let (display, _guest, events) = guest(1, 1);
    let mut client = Client::connect(&display, &[]);
    client.key(b':'.into(), true);
    client.key(b':'.into(), false);
    expect_keys(&events, &[(0x2a, true), (0x27, true), (0x2a, false), (0x27, false)]);
    // The key that is Z on a German keyboard, and Y on a US one.
    client.send(&[255, 0, 0, 1, 0, 0, 0, b'z', 0, 0, 0, 0x15]);
    client.send(&[99]);
    assert!(client.is_closed());
    expect_keys(&events, &[(0x15, true), (0x15, false)]);
}

#[test]
fn the_pointer_moves_the_tablet_or_else_the_mouse() {
    let (display, guest, events) = guest(100, 50);
    let mut client = Client::connect(&display, &[]);
    client.send(&[5, 0, 0, 10, 0, 10, 5, 0x0c, 0, 15, 0, 7]);
    assert_eq!(events.recv_timeout(LIMIT), Ok(Event::Moved(0, 0, 0, 0)));
    assert_eq!(events.recv_timeout(LIMIT), Ok(Event::Moved(5, -3, 2, 1)));
    display.attach_tablet(guest);
    client.send(&[5, 1, 0, 50, 255, 255]);
    let pointer = Pointer { x: 16547, y: POINTER_MAX, buttons: 1, wheel: 0 };
    assert_eq!(events.recv_timeout(LIMIT), Ok(Event::Pointed(pointer)));
    drop(client);
    assert_eq!(events.recv_timeout(LIMIT), Ok(Event::Pointed(Pointer { buttons: 0, ..pointer })));
}

#[test]
fn the_clipboard_is_typed_only_on_request() {
    let (display, _guest, events) = guest(1, 1);
    let mut client = Client::connect(&display, &[]);
    client.send(b"\x06\0\0\0\0\0\0\x01q");
    for keysym in [0xffe3, 0xffe9, 0xffe1, b'V'.into()] {
        client.key(keysym, true);
    }
    expect_keys(&events, &[(0x1d, true), (0x38, true), (0x2a, true)]);
    expect_keys(&events, &[(0x1d, false), (0x2a, false), (0x38, false)]);
    expect_keys(&events, &[(0x10, true), (0x10, false)]);
}

#[test]
fn caps_lock_is_off_while_another_layout_is_typed() {
    let (display, guest, events) = guest(1, 1);
    guest.caps_lock.store(true, Ordering::Relaxed);
    let chords = Layout::from_name("de").unwrap().chords_of_text("z").unwrap();
    display.send_keys(&chords, Duration::ZERO, &|| false).unwrap();
    for code in [0x3a, 0x15, 0x3a] {
        expect_keys(&events, &[(code, true), (code, false)]);
    }
}

#[test]
fn sent_keys_are_released_in_reverse_and_limited() {
    let (display, _guest, events) = guest(1, 1);
    let chord = parse_chord("alt-f4").unwrap();
    let send = |count, cancelled: bool| {
        display.send_keys(&vec![chord.clone(); count], Duration::ZERO, &|| cancelled)
    };
    send(1, false).unwrap();
    expect_keys(&events, &[(0x38, true), (0x3e, true), (0x3e, false), (0x38, false)]);
    assert!(matches!(send(CHORDS_MAX + 1, false), Err(DisplayError::TooManyKeys(_))));
    assert!(matches!(send(2, true), Err(DisplayError::NotRead { typed: 0, total: 2 })));
    assert!(events.try_iter().all(|event| matches!(event, Event::Key(_, false))));
}
