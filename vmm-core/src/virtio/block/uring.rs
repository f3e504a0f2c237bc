//! Reads that wait for the storage, through io_uring (io_uring(7)): one thread has many of them under way.
//!
//! ```text
//!  a queue's thread: it is not in the page cache ─► inbox ─► the reader ─► ring ─► the reader ─► used ring
//! ```
//! The reader does nothing else. The kernel finishes a read on the thread that began it, and gives it up when that ends: so it
//! cannot be one of those that wait for a flush, and come and go.
//!
//! Invariants
//! - A ring does `readv` and nothing else, whoever writes into it: no filter of system calls sees what goes through it, so
//!   it is restricted before it is enabled (io_uring_register(2), `IORING_REGISTER_RESTRICTIONS`).
//! - It reads by an open file of its own. A read may outlive a process that is killed, and must not keep the image's lock.
//! - What the kernel has filled is marked as dirty before the guest hears of it.
//! - No read is begun while guest memory may be missing: one page that is waited for would hold up all of them.
//! - All that a [`Reader`] was given is done when it is dropped.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use io_uring::register::Restriction;
use io_uring::{IoUring, opcode, types};
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

use super::health::UnderWay;
use super::request::Access;
use super::task::Task;
use super::{QUEUES, READS_MAX};
use crate::memory::GuestMemory;
use crate::threads::{self, Kind};
use crate::virtio::Buffers;

/// When reads are offered again that the kernel had no memory for, milliseconds.
const AGAIN_MS: i32 = 10;
/// Errors that say nothing of the storage. No other is asked about twice: to fail may take a disk half a minute each time.
const OF_THE_RING: [i32; 6] =
    [libc::EAGAIN, libc::EINTR, libc::ECANCELED, libc::ENOMEM, libc::EINVAL, libc::EFAULT];

/// The rings of a disk, one for each queue.
pub(super) struct Urings {
    file: File,
    rings: Vec<Mutex<IoUring>>,
}

impl std::fmt::Debug for Urings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Urings").finish_non_exhaustive()
    }
}

impl Urings {
    /// Those for an open image.
    ///
    /// # Errors
    /// The kernel is older than 5.10, or has io_uring switched off.
    pub(super) fn new(image: RawFd) -> io::Result<Self> {
        let rings = (0..QUEUES).map(|_| restricted().map(Mutex::new));
        let rings = rings.collect::<io::Result<_>>()?;
        let path = format!("/proc/self/fd/{image}");
        let file = super::open_undelegated(File::options().read(true), path.as_ref())?;
        Ok(Self { file, rings })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }
}

fn restricted() -> io::Result<IoUring> {
    let ring = IoUring::builder().setup_r_disabled().build(READS_MAX.into())?;
    let submitter = ring.submitter();
    // Where none of the things to register is named, newer kernels allow all of them. This one only asks what the kernel can do.
    const REGISTER_PROBE: u8 = 8;
    let read = Restriction::sqe_op(opcode::Readv::CODE);
    submitter.register_restrictions(&mut [read, Restriction::register_op(REGISTER_PROBE)])?;
    submitter.register_enable_rings()?;
    // Of nothing: who may make a ring but not use it learns that now.
    submitter.submit()?;
    Ok(ring)
}

/// A read, and where it begins in the image's file.
pub(super) type Read = (Task, u64);

/// A request's head, and what [`Access::do_in_time`] would have said of it.
pub(super) type Done = (u16, Result<u32, String>);

/// The thread that serves the ring of a queue.
#[derive(Debug)]
pub(super) struct Reader {
    inbox: Option<Sender<Read>>,
    bell: Arc<EventFd>,
    thread: Option<JoinHandle<()>>,
}

impl Reader {
    /// Starts that of queue number `queue`. `tell` hears on that thread of the reads that are done, of several at a time.
    ///
    /// # Errors
    /// The image has no ring for it, or there is no thread.
    pub(super) fn start(
        queue: u16,
        access: Arc<Access>,
        memory: GuestMemory,
        tell: impl Fn(Vec<Done>) + Send + 'static,
    ) -> io::Result<Self> {
        let has_ring = |urings: &&Arc<Urings>| usize::from(queue) < urings.rings.len();
        let urings = access.image.urings().filter(has_ring);
        let urings = urings.ok_or(io::ErrorKind::Unsupported)?.clone();
        let (inbox, reads) = channel();
        let bell = Arc::new(EventFd::new(EFD_NONBLOCK)?);
        let heard = Arc::clone(&bell);
        let thread = threads::spawn(Kind::Device, &format!("blk-{queue}-uring"), move || {
            let ring = urings.rings[usize::from(queue)].lock();
            let mut ring = ring.unwrap_or_else(PoisonError::into_inner);
            let (file, slots) = (urings.file.as_raw_fd(), Vec::new());
            let mut flight = Flight { ring: &mut ring, file, access: &access, memory, slots };
            flight.serve(&reads, &heard, tell);
        })?;
        Ok(Self { inbox: Some(inbox), bell, thread: Some(thread) })
    }

    /// Has a read done. No more than [`READS_MAX`] may be given that were not told of.
    ///
    /// # Errors
    /// Gives it back if the thread has panicked, which is a bug in this crate.
    pub(super) fn give(&self, read: Read) -> Result<(), Task> {
        let Some(inbox) = &self.inbox else { return Err(read.0) };
        inbox.send(read).map_err(|unsent| unsent.0.0)?;
        self.ring_bell();
        Ok(())
    }

    fn ring_bell(&self) {
        // Fails only when the counter is full, which is a bell that rings.
        let _ = self.bell.write(1);
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.inbox = None;
        self.ring_bell();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The reads that a ring has.
struct Flight<'a> {
    ring: &'a mut IoUring,
    file: RawFd,
    access: &'a Access,
    memory: GuestMemory,
    /// The kernel knows each by its place here.
    slots: Vec<Option<Slot<'a>>>,
}

struct Slot<'a> {
    task: Task,
    /// What is still to be filled, and from where in the file.
    rest: Buffers,
    at: u64,
    /// Those of `rest`, while the kernel has them.
    iovecs: Vec<libc::iovec>,
    _under_way: UnderWay<'a>,
}

impl<'a> Flight<'a> {
    /// Until the inbox is closed, and nothing is under way.
    fn serve(&mut self, reads: &Receiver<Read>, bell: &EventFd, tell: impl Fn(Vec<Done>)) {
        loop {
            // First: what comes after the look into the inbox rings anew.
            let _ = bell.read();
            let mut done = Vec::new();
            let is_closed = loop {
                match reads.try_recv() {
                    Ok((task, at)) => {
                        let (rest, iovecs) = (task.read_buffers(), Vec::new());
                        let _under_way = self.access.image.health().begin();
                        done.extend(self.begin(Slot { task, rest, at, iovecs, _under_way }));
                    }
                    Err(error) => break error == TryRecvError::Disconnected,
                }
            };
            if !self.ring.submission().is_empty()
                && let Err(error) = self.ring.submit()
            {
                tracing::debug!(%error, "io_uring takes no reads now");
            }
            let is_refused = !self.ring.submission().is_empty();
            self.reap(&mut done);
            if !done.is_empty() {
                tell(done);
            }
            if is_closed && self.slots.iter().all(Option::is_none) {
                return;
            }
            let limit_ms = match self.ring.submission().is_empty() {
                true => -1,
                false if is_refused => AGAIN_MS,
                // The rest of a read.
                false => continue,
            };
            let readable = |fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
            let mut sources = [bell.as_raw_fd(), self.ring.as_raw_fd()].map(readable);
            // SAFETY: two entries, which outlive the call. Whatever it says, all is looked at again.
            unsafe { libc::poll(sources.as_mut_ptr(), 2, limit_ms) };
        }
    }

    /// Puts a read into the ring. One that cannot be there is done without.
    fn begin(&mut self, mut slot: Slot<'a>) -> Option<Done> {
        let Ok(iovecs) = slot.rest.iovecs(&self.memory) else { return Some(self.end(slot, None)) };
        slot.iovecs = iovecs;
        let count = u32::try_from(slot.iovecs.len()).unwrap_or(0);
        let place = self.slots.iter().position(Option::is_none).unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        let entry = opcode::Readv::new(types::Fd(self.file), slot.iovecs.as_ptr(), count);
        let entry = entry.offset(slot.at).build().user_data(place as u64);
        // SAFETY: the iovecs are kept in the slot until the kernel has answered, and guest memory, which they point into, is
        // mapped as long as `self.memory` lives. `serve` does not return before that, and guest memory has no Rust references.
        if unsafe { self.ring.submission().push(&entry) }.is_err() {
            return Some(self.end(slot, None));
        }
        self.slots[place] = Some(slot);
        None
    }

    /// Ends the reads that the kernel has answered, or asks for their rest.
    fn reap(&mut self, done: &mut Vec<Done>) {
        let answers: Vec<_> = self.ring.completion().collect();
        for answer in answers {
            let place = usize::try_from(answer.user_data()).ok();
            let slot = place.and_then(|place| self.slots.get_mut(place)?.take());
            let Some(mut slot) = slot else { continue };
            slot.rest.mark_dirty(&self.memory);
            let read = match usize::try_from(answer.result()) {
                Ok(bytes) if bytes >= slot.rest.len() => Some(Ok(())),
                Ok(0) => Some(Err(io::ErrorKind::UnexpectedEof.into())),
                Ok(bytes) => {
                    drop(slot.rest.take(bytes));
                    slot.at += bytes as u64;
                    done.extend(self.begin(slot));
                    continue;
                }
                Err(_) => {
                    let errno = answer.result().saturating_neg();
                    (!OF_THE_RING.contains(&errno))
                        .then(|| Err(io::Error::from_raw_os_error(errno)))
                }
            };
            done.push(self.end(slot, read));
        }
    }

    /// `read`: what the storage has said; `None`: nothing, and it is asked without the ring.
    fn end(&self, Slot { mut task, .. }: Slot<'a>, read: Option<io::Result<()>>) -> Done {
        let answer = match read {
            Some(read) => self.access.answer_read(&self.memory, &task, read),
            None => {
                let done = self.access.do_in_time(&self.memory, &mut task);
                done.unwrap_or_else(|| Err("a read was left unfinished".to_owned()))
            }
        };
        (task.head, answer)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Whether this kernel has io_uring for the caller; says so if not.
    pub(in crate::virtio::block) fn is_there() -> bool {
        let made = IoUring::new(1);
        made.inspect_err(|error| crate::skip::this_test(&format!("no io_uring: {error}"))).is_ok()
    }

    #[test]
    fn who_takes_a_ring_over_can_only_read() {
        if !is_there() {
            return;
        }
        let file = tempfile::tempfile().unwrap();
        file.set_len(1).unwrap();
        let (fd, mut byte) = (types::Fd(file.as_raw_fd()), [7_u8]);
        let iovec = libc::iovec { iov_base: byte.as_mut_ptr().cast(), iov_len: 1 };
        let read = || opcode::Readv::new(fd, &raw const iovec, 1).build();
        let anywhere = types::Fd(libc::AT_FDCWD);
        let mut ring = restricted().unwrap();
        for (what, entry, answer) in [
            ("writes", opcode::Writev::new(fd, &raw const iovec, 1).build(), -libc::EACCES),
            ("opens", opcode::OpenAt::new(anywhere, c"/".as_ptr()).build(), -libc::EACCES),
            ("links", read().flags(io_uring::squeue::Flags::IO_LINK), -libc::EACCES),
            ("reads", read(), 1),
        ] {
            // SAFETY: what the entries point to outlives the loop, and each is waited for.
            unsafe { ring.submission().push(&entry) }.unwrap();
            ring.submit_and_wait(1).unwrap();
            assert_eq!(ring.completion().next().unwrap().result(), answer, "{what}");
        }
        assert_eq!(byte, [0], "nothing was written");
        let changed = ring.submitter().register_files(&[file.as_raw_fd()]);
        assert_eq!(changed.unwrap_err().raw_os_error(), Some(libc::EACCES));
    }
}
