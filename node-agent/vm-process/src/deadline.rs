//! The thread that acts when the deadline passes, and takes renewals from the agent.
//!
//! Invariant: a deadline that has passed is not renewed any more, nor lifted, whatever comes late.

mod alarm;

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, TryLockError};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use proto_internal::v1::BindDeadlineRequest;
use tonic::Status;
use vmm_core::gate::{NO_DEADLINE, WriteGate, boottime_ns};
use vmm_core::threads::{self, Kind};

pub(super) use self::alarm::Alarm;
use super::control::{Control, internal};

/// How often the clock is read if the alarm cannot be set.
const FALLBACK_MS: u16 = 50;
/// The fewest renewals that fill the socket's queue: the kernel's default for `net.unix.max_dgram_qlen`.
const QUEUE_MIN: usize = 10;
/// How long a process whose queue has overflowed waits for the next renewal.
const RENEWAL_LIMIT_MS: u16 = 30_000;

/// Takes a later deadline. False if the present one has passed: then it is too late. A process
/// whose deadline is lifted goes on without one.
pub(super) fn renew(gate: &WriteGate, deadline_ns: u64) -> bool {
    gate.raise(deadline_ns, boottime_ns())
}

/// Whether the node's lease binds this process, as its agent last said.
#[derive(Debug)]
pub(super) struct Binding {
    /// Of the last word that was taken. An older one that comes late is none.
    sequence: Mutex<u64>,
    /// HA looks after the VM.
    ha: AtomicBool,
    alarm: Arc<Alarm>,
}

impl Binding {
    pub(super) fn new(ha: bool, alarm: Arc<Alarm>) -> Self {
        Self { sequence: Mutex::default(), ha: AtomicBool::new(ha), alarm }
    }

    pub(super) fn is_ha(&self) -> bool {
        self.ha.load(Ordering::Acquire)
    }

    /// Takes a deadline, which may be an earlier one, or lifts it. Where HA begins to look after the VM, or
    /// ends to, `switch` comes first, however long it takes.
    ///
    /// # Errors
    /// Those of `switch`; `UNAVAILABLE`: an earlier word is still being taken, and whoever sent it may have given up by
    /// now; `FAILED_PRECONDITION`: the present deadline has passed, or the new one has and there was none, or a later
    /// word was taken already.
    pub(super) fn set(
        &self,
        gate: &WriteGate,
        word: &BindDeadlineRequest,
        switch: impl FnOnce(bool) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let late =
            || Status::failed_precondition("the lease deadline has passed, or a newer one was set");
        let mut last = match self.sequence.try_lock() {
            Ok(last) => last,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            // Those that wait would become more and more where a disk hangs.
            Err(TryLockError::WouldBlock) => {
                return Err(Status::unavailable(
                    "an earlier lease update is still in progress: try again",
                ));
            }
        };
        if word.sequence <= *last {
            return Err(late());
        }
        // To end what has not begun undoes what was done for it before it failed.
        if !(word.ha && self.is_ha()) {
            switch(word.ha)?;
        }
        let deadline_ns = if word.ha { word.deadline_ns } else { Some(NO_DEADLINE) };
        // Nobody rests on a deadline yet that comes so late, and the VM need not end for it: it is sent anew.
        let is_over =
            gate.deadline_ns().is_none() && deadline_ns.is_some_and(|at| at <= boottime_ns());
        if is_over || gate.check().is_err() {
            return Err(late());
        }
        *last = word.sequence;
        self.ha.store(word.ha, Ordering::Release);
        if !deadline_ns.is_none_or(|at| gate.renew(at)) {
            return Err(late());
        }
        self.alarm.follow(gate).map_err(|error| internal(&error))
    }
}

impl Control {
    /// The agent's word on the node's lease.
    pub(super) fn bind_deadline(&self, word: &BindDeadlineRequest) -> Result<(), Status> {
        self.binding.set(&self.gate, word, |ha| {
            if ha {
                // The writes that are under way come first, and may wait for that.
                self.must_have_its_memory()?;
            }
            let mut state = self.state();
            state.must_be_live(if ha { "put under HA" } else { "released from HA" })?;
            self.write_through(&mut state, ha);
            drop(state);
            if !ha {
                return Ok(());
            }
            let flushed = self.machine.pci().flush().map_err(|error| internal(&error));
            flushed.inspect_err(|_| self.write_through(&mut self.state(), false))
        })
    }
}

/// Starts the thread. `expired` is called at each expiry, and returns whether the guest runs again.
/// Renewals that came while the process was being set up are taken first, however long that took:
/// nothing has run yet.
pub(super) fn watch(
    gate: WriteGate,
    socket: UnixDatagram,
    alarm: Arc<Alarm>,
    mut expired: impl FnMut() -> bool + Send + 'static,
) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    catch_up(&gate, &socket, || {
        let mut polled = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
        let _ = poll(&mut polled, PollTimeout::from(RENEWAL_LIMIT_MS));
    });
    threads::spawn(Kind::Helper, "deadline", move || {
        wait_for_expiry(&gate, &socket, &alarm);
        while expired() {
            wait_for_expiry(&gate, &socket, &alarm);
        }
    })?;
    Ok(())
}

/// A setup that pins much memory takes minutes. The queue is full then, and lacks the newest renewals.
fn catch_up(gate: &WriteGate, socket: &UnixDatagram, wait_for_renewal: impl FnOnce()) {
    if take_queued(gate, socket) >= QUEUE_MIN
        && gate.deadline_ns().is_some_and(|at| at <= boottime_ns())
    {
        wait_for_renewal();
        take_queued(gate, socket);
    }
}

/// Takes the renewals that wait, also after the deadline: call it only before the guest has run. Returns their number.
fn take_queued(gate: &WriteGate, socket: &UnixDatagram) -> usize {
    let mut count = 0;
    while let Some(deadline_ns) = receive(socket) {
        gate.raise(deadline_ns, 0);
        count += 1;
    }
    count
}

fn wait_for_expiry(gate: &WriteGate, socket: &UnixDatagram, alarm: &Alarm) {
    while gate.deadline_ns().is_none_or(|at| boottime_ns() < at) {
        let limit = alarm.follow(gate).err().map(|_| FALLBACK_MS);
        let mut polled =
            [socket.as_fd(), alarm.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        let polled = if limit.is_none() { &mut polled[..] } else { &mut polled[..1] };
        // An error (a signal, say) only means to look again.
        let _ = poll(polled, PollTimeout::from(limit));
        while let Some(deadline_ns) = receive(socket) {
            renew(gate, deadline_ns);
        }
    }
}

/// The next renewal that waits. One of another length is none: it counts as no time at all.
fn receive(socket: &UnixDatagram) -> Option<u64> {
    let mut datagram = [0; 9];
    let length = socket.recv(&mut datagram).ok()?;
    let number = datagram.get(..length).and_then(|bytes| bytes.try_into().ok());
    Some(number.map_or(0, u64::from_le_bytes))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    const MS: u64 = 1_000_000;

    fn alarm() -> Arc<Alarm> {
        Arc::new(Alarm::new().unwrap())
    }

    #[test]
    fn a_first_or_earlier_deadline_wakes_the_thread_without_a_renewal() {
        for before_ns in [NO_DEADLINE, boottime_ns() + 3_600_000 * MS] {
            let (gate, binding) = (WriteGate::new(before_ns), Binding::new(true, alarm()));
            let (socket, _agent) = UnixDatagram::pair().unwrap();
            let (expired, expiry) = mpsc::channel();
            watch(gate.clone(), socket, Arc::clone(&binding.alarm), move || {
                expired.send(boottime_ns()).unwrap();
                false
            })
            .unwrap();
            assert!(expiry.recv_timeout(Duration::from_millis(100)).is_err());
            let deadline_ns = boottime_ns() + 2_000 * MS;
            let word =
                BindDeadlineRequest { sequence: 1, deadline_ns: Some(deadline_ns), ha: true };
            binding.set(&gate, &word, |_| Ok(())).unwrap();
            assert!(expiry.recv_timeout(Duration::from_secs(30)).unwrap() >= deadline_ns);
        }
    }

    #[test]
    fn the_deadline_of_a_resumed_guest_expires_too() {
        let gate = WriteGate::new(1);
        let (socket, _agent) = UnixDatagram::pair().unwrap();
        let (expired, expiries) = mpsc::channel();
        let (resumed, mut is_first) = (gate.clone(), true);
        watch(gate, socket, alarm(), move || {
            expired.send(boottime_ns()).unwrap();
            std::mem::take(&mut is_first) && resumed.renew(boottime_ns() + 50 * MS)
        })
        .unwrap();
        let next = || expiries.recv_timeout(Duration::from_secs(30)).unwrap();
        let first_ns = next();
        assert!(next() >= first_ns + 50 * MS);
    }

    #[test]
    fn a_lifted_deadline_binds_again_only_by_a_later_word() {
        let (gate, binding) =
            (WriteGate::new(boottime_ns() + 60_000 * MS), Binding::new(true, alarm()));
        let set = |sequence, deadline_ns| {
            let word = BindDeadlineRequest { sequence, deadline_ns: Some(deadline_ns), ha: true };
            binding.set(&gate, &word, |_| unreachable!("HA looks after it all along")).is_ok()
        };
        assert!(set(7, NO_DEADLINE));
        assert_eq!(gate.deadline_ns(), None);
        assert!(renew(&gate, boottime_ns() + 90_000 * MS), "renewals go on, and bind nothing");
        assert_eq!(gate.deadline_ns(), None);
        assert!(!set(8, 1), "the VM would end for a word that was long on its way");
        let bound = boottime_ns() + 30_000 * MS;
        assert!(set(8, bound) && !set(8, bound + 1));
        assert!(!set(7, NO_DEADLINE), "it was sent before");
        assert_eq!(gate.deadline_ns(), Some(bound));
        assert!(renew(&gate, bound + MS) && gate.deadline_ns() == Some(bound + MS));
        // The deadline may be an earlier one, or be over.
        assert!(set(9, 1));
        assert!(!set(10, NO_DEADLINE), "too late");
        assert!(gate.check().is_err());
    }

    #[test]
    fn ha_looks_after_a_vm_once_its_disks_are_written_through() {
        let (gate, binding) = (WriteGate::default(), Binding::new(false, alarm()));
        let bound = boottime_ns() + 60_000 * MS;
        let set = |sequence, ha, deadline_ns, ready: Result<(), Status>| {
            let word = BindDeadlineRequest { sequence, deadline_ns, ha };
            binding.set(&gate, &word, |_| ready).is_ok()
        };
        assert!(!set(1, true, Some(bound), Err(Status::unavailable("a snapshot"))));
        assert!(!binding.is_ha() && gate.deadline_ns().is_none());
        let (mut undone, word) = (false, BindDeadlineRequest { sequence: 1, ..Default::default() });
        let ends = |ha: bool| {
            undone = !ha;
            Ok(())
        };
        binding.set(&gate, &word, ends).unwrap();
        assert!(undone, "its disks would be written through for nothing");
        assert!(set(2, true, None, Ok(())) && binding.is_ha() && gate.deadline_ns().is_none());
        assert!(set(3, true, Some(bound), Ok(())) && gate.deadline_ns() == Some(bound));
        // Whoever begins once more, not knowing of that, takes no deadline away.
        assert!(set(4, true, None, Ok(())) && gate.deadline_ns() == Some(bound));
        assert!(set(5, false, None, Ok(())) && !binding.is_ha() && gate.deadline_ns().is_none());
    }

    #[test]
    fn nobody_waits_for_a_word_that_a_disk_holds_up() {
        let (gate, binding) = (WriteGate::default(), Binding::new(false, alarm()));
        let word = |sequence| BindDeadlineRequest { sequence, deadline_ns: None, ha: true };
        let taken = binding.set(&gate, &word(1), |_| {
            let again = binding.set(&gate, &word(2), |_| unreachable!("the first is under way"));
            assert_eq!(again.unwrap_err().code(), tonic::Code::Unavailable);
            Ok(())
        });
        assert!(taken.is_ok() && binding.is_ha());
    }

    #[test]
    fn a_setup_that_outlasts_the_queue_takes_the_next_renewal() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("deadline.sock");
        let socket = UnixDatagram::bind(&path).unwrap();
        let agent = UnixDatagram::unbound().unwrap();
        agent.connect(&path).unwrap();
        agent.set_nonblocking(true).unwrap();
        while agent.send(&2_u64.to_le_bytes()).is_ok() {}
        let (gate, fresh) = (WriteGate::new(1), boottime_ns() + 600_000 * MS);
        socket.set_nonblocking(true).unwrap();
        catch_up(&gate, &socket, || {
            agent.send(&fresh.to_le_bytes()).unwrap();
        });
        assert_eq!(gate.deadline_ns(), Some(fresh));
    }

    #[test]
    fn renewals_hold_it_off_and_late_ones_do_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("deadline.sock");
        let socket = UnixDatagram::bind(&path).unwrap();
        let agent = UnixDatagram::unbound().unwrap();
        agent.connect(&path).unwrap();
        let begin = boottime_ns();
        let gate = WriteGate::new(begin + 100 * MS);
        let (expired, expiry) = mpsc::channel();
        watch(gate.clone(), socket, alarm(), move || {
            expired.send(boottime_ns()).unwrap();
            false
        })
        .unwrap();
        agent.send(&(begin + 400 * MS).to_le_bytes()).unwrap();
        agent.send(&(begin + 50 * MS).to_le_bytes()).unwrap(); // an older one comes late
        agent.send(b"garbage that is no number").unwrap();
        let at = expiry.recv_timeout(Duration::from_secs(10)).unwrap();
        assert!(at >= begin + 400 * MS, "ended {} ms early", (begin + 400 * MS - at) / MS);
        assert!(!renew(&gate, boottime_ns() + 1_000_000 * MS));
        assert!(gate.check().is_err());
    }
}
