//! A USB device of the host, through usbfs (Linux, Documentation/driver-api/usb/usb.rst).
//!
//! One thread makes all ioctls of a device, because some wait for it. It never touches guest memory.

use std::collections::BTreeMap;
use std::ffi::c_void;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

use super::transfer::{Code, Kind, Outcome, Remote, Setup, Speed, Transfer};

// linux/usbdevice_fs.h on x86-64.
const SET_INTERFACE: libc::c_ulong = 0x8008_5504;
const SET_CONFIGURATION: libc::c_ulong = 0x8004_5505;
const SUBMIT_URB: libc::c_ulong = 0x8038_550a;
const DISCARD_URB: libc::c_ulong = 0x550b;
const REAP_URB: libc::c_ulong = 0x4008_550d;
const RELEASE_INTERFACE: libc::c_ulong = 0x8004_5510;
const RESET: libc::c_ulong = 0x5514;
const CLEAR_HALT: libc::c_ulong = 0x8004_5515;
const DISCONNECT_CLAIM: libc::c_ulong = 0x8108_551b;
const GET_SPEED: libc::c_ulong = 0x551f;

/// The ioctls of usbfs that a machine makes after it was created.
pub const IOCTLS: [u64; 9] = [
    SET_INTERFACE,
    SET_CONFIGURATION,
    SUBMIT_URB,
    DISCARD_URB,
    REAP_URB,
    RELEASE_INTERFACE,
    RESET,
    CLEAR_HALT,
    DISCONNECT_CLAIM,
];

/// usbfs claims no interface with a higher number.
const INTERFACES: u32 = 64;
/// Bytes of the transfers that may wait for the thread. A guest can replace transfers faster than it takes them.
const BACKLOG_MAX: usize = 64 << 20;

/// What a waiting transfer counts against [`BACKLOG_MAX`].
fn weight(transfer: &Transfer) -> usize {
    transfer.data.len() + 1024
}

/// `struct usbdevfs_urb`.
#[repr(C)]
#[derive(Debug, Default)]
struct Urb {
    kind: u8,
    endpoint: u8,
    status: i32,
    flags: u32,
    buffer: usize,
    buffer_length: i32,
    actual_length: i32,
    start_frame: i32,
    packets: i32,
    error_count: i32,
    signal: u32,
    context: u64,
}

/// `struct usbdevfs_disconnect_claim`.
#[repr(C)]
struct Claim {
    interface: u32,
    flags: u32,
    driver: [u8; 256],
}

const _: () = assert!(size_of::<Urb>() == 0x38 && size_of::<Claim>() == 0x108);

#[derive(Debug)]
enum Request {
    Submit(u64, Transfer),
    Cancel(u64),
    Reset,
    End,
}

/// The controller's end.
#[derive(Debug)]
pub(super) struct HostPort {
    speed: Speed,
    requests: Sender<Request>,
    backlog: Arc<AtomicUsize>,
    wake: EventFd,
}

impl HostPort {
    fn send(&self, request: Request) {
        // The thread has ended only if the device is unplugged.
        let _ = self.requests.send(request);
        let _ = self.wake.write(1);
    }
}

impl Remote for HostPort {
    fn speed(&self) -> Speed {
        self.speed
    }

    fn is_congested(&self) -> bool {
        self.backlog.load(Ordering::Relaxed) >= BACKLOG_MAX
    }

    fn submit(&self, id: u64, transfer: Transfer) {
        self.backlog.fetch_add(weight(&transfer), Ordering::Relaxed);
        self.send(Request::Submit(id, transfer));
    }

    fn cancel(&self, id: u64) {
        self.send(Request::Cancel(id));
    }

    fn reset(&self) {
        self.send(Request::Reset);
    }
}

impl Drop for HostPort {
    fn drop(&mut self) {
        self.send(Request::End);
    }
}

/// A transfer that the kernel has. The kernel writes to both allocations when it is reaped.
#[derive(Debug)]
struct Submitted {
    urb: Box<Urb>,
    buffer: Vec<u8>,
    /// Where the data begins.
    skip: usize,
    is_in: bool,
}

/// The thread's end.
#[derive(Debug)]
pub(super) struct HostDevice {
    file: File,
    requests: Receiver<Request>,
    backlog: Arc<AtomicUsize>,
    wake: EventFd,
    submitted: BTreeMap<u64, Submitted>,
    /// The guest has done more than read descriptors since the last reset.
    is_used: bool,
}

/// Takes the device from the host's drivers.
pub(super) fn open(file: File) -> io::Result<(HostPort, HostDevice)> {
    let (sender, requests) = channel();
    let wake = EventFd::new(EFD_NONBLOCK)?;
    let backlog = Arc::new(AtomicUsize::new(0));
    let device = HostDevice {
        file,
        requests,
        backlog: backlog.clone(),
        wake: wake.try_clone()?,
        submitted: BTreeMap::new(),
        is_used: true,
    };
    // `enum usb_device_speed`
    let speed = match device.ioctl(GET_SPEED, &mut ())? {
        1 => Speed::Low,
        2 => Speed::Full,
        3 | 4 => Speed::High,
        _ => Speed::Super,
    };
    device.claim()?;
    Ok((HostPort { speed, requests: sender, backlog, wake }, device))
}

fn code_of(errno: i32) -> Code {
    match errno {
        0 => Code::Success,
        // The last two: usbfs has refused the request, as the device would.
        libc::EPIPE | libc::EINVAL | libc::ENOENT => Code::Stall,
        libc::EOVERFLOW => Code::Babble,
        _ => Code::TransactionError,
    }
}

fn outcome_of<T>(result: io::Result<T>) -> Outcome {
    Outcome::empty(code_of(result.err().map_or(0, |it| it.raw_os_error().unwrap_or(libc::EIO))))
}

impl HostDevice {
    /// `T` is the type that `request` takes.
    fn ioctl<T>(&self, request: libc::c_ulong, argument: &mut T) -> io::Result<i32> {
        let argument = std::ptr::from_mut(argument).cast::<c_void>();
        // SAFETY: each caller passes its request's argument. The kernel keeps only pointers to a URB
        // and its buffer, which stay in `submitted` until they are reaped.
        match unsafe { libc::ioctl(self.file.as_raw_fd(), request, argument) } {
            -1 => Err(io::Error::last_os_error()),
            answer => Ok(answer),
        }
    }

    /// Claims all interfaces of the active configuration, but takes none from another usbfs user.
    fn claim(&self) -> io::Result<()> {
        const EXCEPT_DRIVER: u32 = 2;
        for interface in 0..INTERFACES {
            let mut claim = Claim { interface, flags: EXCEPT_DRIVER, driver: [0; 256] };
            claim.driver[..5].copy_from_slice(b"usbfs");
            match self.ioctl(DISCONNECT_CLAIM, &mut claim) {
                // EINVAL: there is no such interface.
                Err(error) if error.raw_os_error() != Some(libc::EINVAL) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// A reset or a new configuration needs all interfaces to be free.
    fn unclaimed(&self, request: libc::c_ulong, mut value: u32) -> io::Result<()> {
        for mut interface in 0..INTERFACES {
            let _ = self.ioctl(RELEASE_INTERFACE, &mut interface);
        }
        let done = self.ioctl(request, &mut value);
        self.claim().and(done.map(drop))
    }

    /// Serves the device. Returns whether it was unplugged; if not, the controller is gone.
    pub(super) fn run(mut self, complete: &dyn Fn(u64, Outcome)) -> bool {
        loop {
            let mut files =
                [(self.wake.as_raw_fd(), libc::POLLIN), (self.file.as_raw_fd(), libc::POLLOUT)]
                    .map(|(fd, events)| libc::pollfd { fd, events, revents: 0 });
            // SAFETY: `files` has two entries. After an interruption the loop only looks for work.
            unsafe { libc::poll(files.as_mut_ptr(), 2, -1) };
            let _ = self.wake.read();
            while let Ok(request) = self.requests.try_recv() {
                match request {
                    Request::Submit(id, transfer) => {
                        self.backlog.fetch_sub(weight(&transfer), Ordering::Relaxed);
                        if let Some(outcome) = self.submit(id, transfer) {
                            complete(id, outcome);
                        }
                    }
                    Request::Cancel(id) => self.cancel(id),
                    Request::Reset if std::mem::take(&mut self.is_used) => {
                        if let Err(error) = self.unclaimed(RESET, 0) {
                            tracing::warn!(%error, "cannot reset a USB device");
                        }
                    }
                    Request::Reset => {}
                    Request::End => return false,
                }
            }
            if self.reap(complete).raw_os_error() == Some(libc::ENODEV) {
                for id in self.submitted.keys() {
                    complete(*id, Outcome::empty(Code::TransactionError));
                }
                return true;
            }
        }
    }

    /// The requests that change what the host's kernel knows of the device.
    fn intercept(&self, setup: Setup) -> Option<Outcome> {
        let (value, mut index) = (u32::from(setup.value()), u32::from(setup.index()));
        Some(match setup.request() {
            // SET_ADDRESS is the host controller's.
            (0x00, 5) => Outcome::empty(Code::Stall),
            // The device stays configured: the host's drivers would probe it when it is configured again.
            (0x00, 9) if value == 0 => Outcome::empty(Code::Success),
            (0x00, 9) => outcome_of(self.unclaimed(SET_CONFIGURATION, value)),
            (0x01, 11) => outcome_of(self.ioctl(SET_INTERFACE, &mut [index, value])),
            (0x02, 1) if value == 0 && index & 0xf != 0 => {
                outcome_of(self.ioctl(CLEAR_HALT, &mut index))
            }
            _ => return None,
        })
    }

    /// Returns the outcome if the transfer has ended already.
    fn submit(&mut self, id: u64, transfer: Transfer) -> Option<Outcome> {
        let (is_in, mut buffer) = (transfer.is_in(), Vec::new());
        let (kind, endpoint) = match transfer.kind {
            Kind::Interrupt => (1, transfer.endpoint),
            Kind::Bulk => (3, transfer.endpoint),
            Kind::Control(setup) => {
                self.is_used |= setup.request() != (0x80, 6);
                if let Some(outcome) = self.intercept(setup) {
                    return Some(outcome);
                }
                buffer.extend(setup.0);
                (2, transfer.endpoint & 0xf)
            }
        };
        let skip = buffer.len();
        buffer.extend_from_slice(&transfer.data);
        buffer.resize(skip + transfer.length, 0);
        let mut urb = Box::new(Urb {
            kind,
            endpoint,
            buffer: buffer.as_mut_ptr().expose_provenance(),
            buffer_length: i32::try_from(buffer.len()).unwrap_or_default(),
            context: id,
            ..Urb::default()
        });
        let submitted = self.ioctl(SUBMIT_URB, &mut *urb);
        if submitted.is_err() {
            return Some(outcome_of(submitted));
        }
        self.submitted.insert(id, Submitted { urb, buffer, skip, is_in });
        None
    }

    fn cancel(&mut self, id: u64) {
        if let Some(mut submitted) = self.submitted.remove(&id) {
            // It fails if the transfer has just ended. Either way the URB is still to be reaped.
            let _ = self.ioctl(DISCARD_URB, &mut *submitted.urb);
            self.submitted.insert(id, submitted);
        }
    }

    /// Reports the transfers that have ended. Returns why there are no more.
    fn reap(&mut self, complete: &dyn Fn(u64, Outcome)) -> io::Error {
        loop {
            let mut address = 0_usize;
            if let Err(error) = self.ioctl(REAP_URB, &mut address) {
                return error;
            }
            let is_it = |it: &&Submitted| std::ptr::from_ref(&*it.urb).addr() == address;
            let id = self.submitted.values().find(is_it).map(|it| it.urb.context);
            let Some(done) = id.and_then(|id| self.submitted.remove(&id)) else { continue };
            let length = usize::try_from(done.urb.actual_length).unwrap_or_default();
            let received = done.buffer.get(done.skip..done.skip + length).filter(|_| done.is_in);
            let code = match done.urb.status.saturating_neg() {
                // Killed, by a reset for example.
                libc::ENOENT => Code::TransactionError,
                errno => code_of(errno),
            };
            let data = received.unwrap_or_default().to_vec();
            complete(done.urb.context, Outcome { code, length, data });
        }
    }
}
