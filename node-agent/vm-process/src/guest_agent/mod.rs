//! The guest's agent, by the port that the VM has for it: whether it answers, the guest's addresses, file systems that
//! the guest holds still for a snapshot, and vCPUs and memory that it begins to use.
//!
//! Invariant: a guest that was asked to hold its file systems still has them back when the copying ends, whatever ends
//! it; and if its agent does not say so, as soon as that answers again, here, on its way, or on another node.

mod command;
mod talk;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto_internal::v1::InterfaceAddress;
use proto_types::GuestOs;
use tonic::Status;
use vmm_core::virtio::ConsolePort;

use self::talk::{Talk, Unanswered};
use super::control::{Control, Copying, internal, moved_on};
use super::heartbeat::LOOK;

/// How long the guest may take to write out its file systems.
const FREEZE_LIMIT: Duration = Duration::from_secs(10);
/// The same for Windows, where VSS first prepares each writer, such as a database, and gives it 60 s to freeze.
const VSS_FREEZE_LIMIT: Duration = Duration::from_secs(120);
/// How long the guest may take to find new CPUs and to use them; and how soon it is asked again whether it does.
const CPUS_LIMIT: Duration = Duration::from_secs(10);
const CPUS_AGAIN: Duration = Duration::from_millis(50);
/// How often its addresses are asked for, once it has some.
const ADDRESSES_EVERY: Duration = Duration::from_secs(30);
/// Of a guest to which none has come, it uses all.
const NO_MEMORY: (u64, Option<bool>) = (0, Some(true));

#[derive(Debug, Default)]
struct Addresses {
    found: Vec<InterfaceAddress>,
    at: Option<Instant>,
}

/// The guest's agent. Whoever talks to it waits for the talk before.
#[derive(Debug)]
pub(super) struct GuestAgent {
    port: Arc<ConsolePort>,
    talk: Mutex<Talk<Arc<ConsolePort>>>,
    freeze_limit: Duration,
    /// The guest was asked to hold its file systems still.
    frozen: AtomicBool,
    /// It may hold them still although nobody wants that any more.
    owes_thaw: AtomicBool,
    addresses: Mutex<Addresses>,
    /// How much had come to its memory, bytes, when nothing was left to ask about that, and whether it uses it.
    used_memory: Mutex<(u64, Option<bool>)>,
}

impl GuestAgent {
    /// `comes`: the guest has run elsewhere, and nothing is known of its file systems.
    pub(super) fn new(port: Arc<ConsolePort>, comes: bool, os: Option<GuestOs>) -> Self {
        Self {
            talk: Mutex::new(Talk::new(Arc::clone(&port))),
            port,
            freeze_limit: if os == Some(GuestOs::Windows) {
                VSS_FREEZE_LIMIT
            } else {
                FREEZE_LIMIT
            },
            frozen: AtomicBool::new(false),
            owes_thaw: AtomicBool::new(comes),
            addresses: Mutex::default(),
            used_memory: Mutex::new(NO_MEMORY),
        }
    }

    fn talk(&self) -> MutexGuard<'_, Talk<Arc<ConsolePort>>> {
        self.talk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the guest said last.
    pub(super) fn addresses(&self) -> Vec<InterfaceAddress> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner).found.clone()
    }

    /// Whether it gives a sign of life within [`LOOK`]. Asks for the addresses as well, now and then.
    pub(super) fn look(&self) -> bool {
        if !self.port.wait_open(LOOK) {
            return false;
        }
        let mut talk = self.talk();
        let lives = self.lives(&mut talk);
        if lives && self.wants_addresses() {
            match talk.addresses(LOOK) {
                Ok(found) => self.set_addresses(found),
                Err(error) => tracing::debug!(%error, "the guest agent says no addresses"),
            }
        }
        lives
    }

    fn lives(&self, talk: &mut Talk<Arc<ConsolePort>>) -> bool {
        let lives = talk.lives(LOOK);
        if talk.is_in_step() {
            self.owes_thaw.store(false, Ordering::Release);
        }
        lives
    }

    /// Gives the guest file systems back that it may still hold still. For when it is not looked at: it may move for hours.
    pub(super) fn catch_up(&self) {
        if self.owes_thaw.load(Ordering::Acquire) && self.port.wait_open(Duration::ZERO) {
            self.lives(&mut self.talk());
        }
    }

    fn wants_addresses(&self) -> bool {
        let known = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        known.found.is_empty() || known.at.is_none_or(|at| at.elapsed() >= ADDRESSES_EVERY)
    }

    fn set_addresses(&self, found: Vec<InterfaceAddress>) {
        let mut known = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        *known = Addresses { found, at: Some(Instant::now()) };
    }

    /// It is another guest now, or the same from its beginning.
    pub(super) fn forget(&self) {
        self.set_addresses(Vec::new());
        *self.used_memory() = NO_MEMORY;
    }

    /// Tells a guest the time that goes on after it has not run for a while.
    pub(super) fn set_time(&self) {
        if self.port.wait_open(Duration::ZERO)
            && let Err(error) = self.talk().set_time(LOOK)
        {
            tracing::warn!(
                "cannot set the guest's clock, which may still show the snapshot's time: {error}"
            );
        }
    }

    /// Has the guest use the CPUs with these numbers, which it is finding just now. Linux does not by itself: without an
    /// agent it takes a rule of udev's.
    pub(super) fn use_cpus(&self, numbers: Range<u64>) {
        let begin = Instant::now();
        while !numbers.is_empty() && self.port.wait_open(Duration::ZERO) {
            let done = self.talk().use_cpus(&numbers, LOOK);
            match done {
                Ok(true) => return,
                Ok(false) if begin.elapsed() < CPUS_LIMIT => std::thread::sleep(CPUS_AGAIN),
                Ok(false) => {
                    return tracing::warn!("the guest did not bring all of its vCPUs online");
                }
                Err(error) => {
                    return tracing::warn!(
                        "cannot check whether the guest's new vCPUs are online: {error}"
                    );
                }
            }
        }
    }

    /// Has the guest use what has come to its memory at these addresses, so many bytes: Linux may leave that to others.
    /// Whether it does; `None`: nobody says. Asks for no more than once it does, since somebody there may want it otherwise.
    pub(super) fn use_memory(&self, addresses: &Range<u64>, bytes: u64) -> Option<bool> {
        let (known_bytes, known) = *self.used_memory();
        if known_bytes == bytes {
            return known;
        }
        if !self.port.wait_open(Duration::ZERO) {
            return None;
        }
        let used = self.talk().use_memory(addresses, LOOK);
        // One that cannot tell is not asked again, either.
        if matches!(used, Ok(true) | Err(Unanswered::Refused(_))) {
            *self.used_memory() = (bytes, used.as_ref().ok().copied());
        }
        used.ok()
    }

    fn used_memory(&self) -> MutexGuard<'_, (u64, Option<bool>)> {
        self.used_memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn freeze(&self) -> bool {
        if !self.port.wait_open(Duration::ZERO) {
            return false;
        }
        self.frozen.store(true, Ordering::Release);
        match self.talk().freeze(self.freeze_limit) {
            Ok(frozen) => frozen,
            Err(error) => {
                tracing::warn!("cannot freeze the guest's file systems: {error}");
                false
            }
        }
    }

    /// Gives the guest its file systems back, if it was to hold them still.
    pub(super) fn thaw(&self) {
        if self.frozen.swap(false, Ordering::AcqRel)
            && let Err(error) = self.talk().thaw(LOOK)
        {
            tracing::warn!("the guest's file systems may still be frozen: {error}");
            self.owes_thaw.store(true, Ordering::Release);
        }
    }
}

impl Control {
    /// Asks the guest agent to power the guest off.
    pub(super) fn shut_down_guest(&self) -> Result<(), Status> {
        self.state().must_be_live("shut down")?;
        if !self.guest_agent.port.wait_open(Duration::ZERO) {
            return Err(Status::unavailable("the guest runs no guest agent"));
        }
        let asked = self.guest_agent.talk().shut_down(LOOK);
        asked.map_err(|error| Status::failed_precondition(format!("the guest agent: {error}")))
    }

    /// Has the guest write out its file systems and hold them still, if its agent can; whether it does. Nothing else is
    /// begun with the VM until [`Self::thaw`], or the copying's end.
    pub(super) fn freeze(&self) -> Result<bool, Status> {
        // What has piled up reaches the storage before the guest waits for that.
        self.machine.flush_images().map_err(|error| internal(&error))?;
        {
            let mut state = self.state();
            match state.copying {
                Copying::No => return Err(moved_on()),
                Copying::Held => return Ok(false),
                Copying::Recorded | Copying::Frozen => {}
            }
            state.must_be_here("copied")?;
            if state.paused || self.space.is_waiting() {
                return Ok(false);
            }
            // First: whatever comes of it, the copying's end undoes it.
            state.copying = Copying::Frozen;
        }
        let frozen = self.guest_agent.freeze();
        if !frozen {
            self.thaw();
        }
        Ok(frozen)
    }

    /// The guest goes on while its disks are copied.
    pub(super) fn thaw(&self) {
        self.guest_agent.thaw();
        let mut state = self.state();
        if state.copying == Copying::Frozen {
            state.copying = Copying::Recorded;
        }
    }
}
