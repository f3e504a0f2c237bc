//! The guest's memory: what it says of it, and what comes and goes while it runs.

use std::time::{Duration, Instant};

use proto_internal::v1::GuestMemory;
use tonic::Status;
use vmm_core::memory::hotplug::BLOCK_BYTES;
use vmm_core::virtio::{GuestStats, MemControl};

use super::control::{Control, chain, internal};
use super::devices::{LET_GO_LIMIT, LOOK_AGAIN};

/// How often a guest that could not let go of all is asked to try again: by itself Linux does so after 50 s.
const REMIND_EVERY: Duration = Duration::from_secs(5);
/// How long it is waited for a guest that is given memory. It takes that also when nobody waits.
const TAKE_LIMIT: Duration = Duration::from_secs(5);
const TAKES_AGAIN: Duration = Duration::from_millis(100);
/// A guest that is asked what it uses says so within this time.
const SAYS_WITHIN: Duration = Duration::from_millis(200);

impl Control {
    /// What it said last; it is asked to say it anew.
    pub(super) fn guest_memory(&self) -> Option<GuestMemory> {
        let balloon = self.machine.balloon()?;
        balloon.ask();
        let GuestStats { total_bytes, available_bytes } = balloon.stats()?;
        Some(GuestMemory { total_bytes, available_bytes })
    }

    /// Has the guest come to so many bytes of memory. If it has more it is waited until it has let go of the rest; one that
    /// does not keeps all of it. Gives why it does not have, or use, all of it yet; empty: it does.
    pub(super) fn set_memory(&self, bytes: u64) -> Result<String, Status> {
        let set = || {
            let set = self.machine.set_memory(bytes);
            set.map_err(|error| Status::failed_precondition(chain(&error)))
        };
        let Some(more) = self.machine.more_memory() else { return set().map(|()| String::new()) };
        let (before, had) = (more.wanted_bytes(), more.plugged_bytes());
        let more_bytes = bytes.saturating_sub(more.region().ram_bytes());
        if more_bytes.abs_diff(before) >= BLOCK_BYTES {
            // Where it waits for memory, a vCPU holds up KVM, which is to give it more, or to take some.
            self.must_have_its_memory()?;
        }
        let mut said = self.guest_memory();
        let lost = had.saturating_sub(more_bytes);
        if lost > 0 {
            // It was asked to say it anew.
            std::thread::sleep(SAYS_WITHIN);
            said = self.guest_memory();
            can_lose(lost, said)?;
        }
        set()?;
        let wanted = more.wanted_bytes();
        if had > wanted {
            let let_go = self.wait_for_memory(more, had - wanted);
            if let_go.is_err() {
                more.want(before).map_err(|error| internal(&error))?;
            }
            let_go?;
        }
        let saw_bytes = said.map(|memory| memory.total_bytes);
        Ok(if had < wanted { self.lacks(more, had, saw_bytes) } else { String::new() })
    }

    /// Until it has let go of so many bytes.
    fn wait_for_memory(&self, more: &MemControl, bytes: u64) -> Result<(), Status> {
        let begin = Instant::now();
        let mut reminded = begin;
        loop {
            let left = more.plugged_bytes().saturating_sub(more.wanted_bytes());
            if left == 0 {
                return Ok(());
            }
            self.must_have_space()?;
            if self.state().paused {
                return Err(Status::failed_precondition("the VM is paused: resume it first"));
            }
            if begin.elapsed() >= LET_GO_LIMIT {
                return Err(Status::failed_precondition(format!(
                    "the guest released only {} MiB of {} MiB within {} s, so it keeps all of its \
                     memory: its kernel cannot move some pages; try again under less load, or stop \
                     the VM first",
                    bytes.saturating_sub(left) >> 20,
                    bytes >> 20,
                    LET_GO_LIMIT.as_secs()
                )));
            }
            if reminded.elapsed() >= REMIND_EVERY {
                more.remind();
                reminded = Instant::now();
            }
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// Why a guest that had less of what comes and goes does not have, or use, all that it is to have. It is given a while.
    /// `saw_bytes`: what it said before that it has in all.
    fn lacks(&self, more: &MemControl, had: u64, saw_bytes: Option<u64>) -> String {
        let begin = Instant::now();
        loop {
            let (wanted, has) = (more.wanted_bytes(), more.plugged_bytes());
            let said = self.use_memory();
            // What it does not use is not in what it says that it has.
            let sees = self.guest_memory().map(|memory| memory.total_bytes).zip(saw_bytes);
            let sees_it = sees
                .is_none_or(|(sees, saw)| sees > saw.saturating_add(has.saturating_sub(had) / 2));
            let uses = said.unwrap_or(sees_it);
            if has >= wanted && uses {
                return String::new();
            }
            if begin.elapsed() < TAKE_LIMIT && !self.state().paused && !self.space.is_waiting() {
                std::thread::sleep(TAKES_AGAIN);
                continue;
            }
            return if !more.has_driver() {
                "the guest has no memory hot-plug driver, or has not loaded it yet (virtio_mem, \
                 Linux 5.8 or later); it gets all of the memory when the VM is restarted"
                    .to_owned()
            } else if has > had && !uses {
                "the guest leaves the new memory offline: install qemu-guest-agent in it, or boot \
                 its kernel with memhp_default_state=online_movable"
                    .to_owned()
            } else {
                format!("the guest has taken {} MiB of {} MiB so far", has >> 20, wanted >> 20)
            };
        }
    }

    /// Has the guest's agent see to it that the guest uses what has come to its memory. Whether it does; `None`: nobody says.
    pub(super) fn use_memory(&self) -> Option<bool> {
        let more = self.machine.more_memory()?;
        let region = more.region();
        let addresses = region.start()..region.start() + region.bytes();
        self.guest_agent.use_memory(&addresses, more.plugged_bytes())
    }
}

/// Whether a guest can do without so much of its memory, as far as it says what its programs do not use. One that tried to
/// let go of more would end some of them at last.
fn can_lose(bytes: u64, says: Option<GuestMemory>) -> Result<(), Status> {
    let Some(free) = says.map(|says| says.available_bytes).filter(|free| *free < bytes) else {
        return Ok(());
    };
    Err(Status::failed_precondition(format!(
        "the guest must release {} MiB but has only {} MiB free: stop some of its programs first, \
         or stop the VM",
        bytes >> 20,
        free >> 20
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_programs_use_is_left_to_them() {
        let says = Some(GuestMemory { total_bytes: 1000 << 20, available_bytes: 300 << 20 });
        assert!(can_lose(300 << 20, says).is_ok());
        let refused = can_lose(512 << 20, says).unwrap_err();
        assert!(refused.message().contains("512 MiB but has only 300 MiB"), "{refused}");
        assert!(can_lose(u64::MAX, None).is_ok(), "it does not say");
    }
}
