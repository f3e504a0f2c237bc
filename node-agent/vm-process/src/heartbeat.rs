//! Whether the guest lives, by what it answers to: its agent, or a port. One that has answered and does not any more
//! hangs, as one that does not pet its watchdog: HA decides what becomes of the VM.
//!
//! Looks are counted, not the clock: this process, or the whole node, may not have run for an hour. What a guest does
//! not answer while it cannot, or need not (it stands still, moves, waits for its memory or disks, or for the limit of its network
//! card, shuts down), is not held against it.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto_internal::v1::{GuestAgent, Heartbeat, VmProcessStatus};
use proto_types::LifeSign;
use tonic::Status;

use super::control::{Control, Copying, Phase, State, internal};
use super::exit::ExitRecord;
use super::handover;

use vmm_core::sockets::Sockets;
use vmm_core::threads::{self, Kind};

/// How often it is looked, and how long a look waits.
pub(super) const LOOK: Duration = Duration::from_secs(5);
/// For so long after its power button was pressed a guest is thought to shut down.
const SHUTDOWN: Duration = Duration::from_secs(600);

/// How long a sign of life has been missing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Silence {
    /// The guest has given it, since it began.
    heard: bool,
    missing: Duration,
    /// As much of it is not held against the guest.
    excused: Duration,
}

impl Silence {
    fn hear(&mut self) {
        *self = Self { heard: true, ..Self::default() };
    }

    /// A look found nothing, so long after the one before. Whatever kept this process from looking sooner kept the
    /// guest from answering, too.
    fn miss(&mut self, since: Duration) {
        if self.heard {
            self.missing += since.min(LOOK);
        }
    }

    fn excuse(&mut self) {
        self.excused = self.missing;
    }

    /// For how long it has been missing; `None`: the guest never gave it.
    fn missing(&self) -> Option<Duration> {
        self.heard.then_some(self.missing)
    }

    fn is_longer_than(&self, limit: Duration) -> bool {
        self.heard && self.missing - self.excused >= limit
    }
}

/// What the looks have come to, and what is wanted of the guest.
#[derive(Debug, Default)]
pub(super) struct Heart {
    /// Which sign it is to give, and for how long that may be missing.
    wanted: Option<(LifeSign, Duration)>,
    /// How long a crashed guest may be idle. `None`: HA does not restart it.
    crash_limit: Option<Duration>,
    agent: Silence,
    port: Silence,
    /// A thread looks at the port.
    watches_port: bool,
    /// By which it does: from the agent, for as long as a port is wanted.
    probe: Option<Sockets>,
}

impl Heart {
    fn silence(&mut self, sign: LifeSign) -> &mut Silence {
        match sign {
            LifeSign::GuestAgent => &mut self.agent,
            LifeSign::Port(_) => &mut self.port,
        }
    }

    /// The sign that it is to give, if it has.
    fn heard(&mut self) -> Option<LifeSign> {
        let (sign, _) = self.wanted?;
        self.silence(sign).heard.then_some(sign)
    }

    /// Takes what the looks for a sign have come to; gives for how long it has been missing, if that is too long.
    /// `binds`: a lease binds the VM's process.
    fn judge(&mut self, sign: LifeSign, silence: &mut Silence, binds: bool) -> Option<Duration> {
        let limit = self.wanted.filter(|(wanted, _)| *wanted == sign).map(|(_, limit)| limit);
        // No lease binds it while HA is disarmed, and nothing is started again by itself then. And what nobody waits
        // for is not missed: its agent may have been stopped long before it became the VM's heartbeat.
        if limit.is_none() || !binds {
            silence.excuse();
        }
        *self.silence(sign) = *silence;
        limit.filter(|limit| silence.is_longer_than(*limit)).map(|_| silence.missing)
    }

    fn port(&self) -> Option<SocketAddr> {
        match self.wanted {
            Some((LifeSign::Port(address), _)) => Some(address),
            _ => None,
        }
    }
}

impl Control {
    fn heart(&self) -> MutexGuard<'_, Heart> {
        self.heart.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says what is known of the guest.
    pub(super) fn describe_guest(&self, status: &mut VmProcessStatus) {
        let mut heart = self.heart();
        let missing = heart.agent.missing();
        let heard = heart.heard();
        drop(heart);
        let interface_addresses = self.guest_agent.addresses();
        status.guest_agent = Some(GuestAgent {
            answers: missing.is_some_and(|missing| missing.is_zero()),
            silent_ms: missing.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX)),
            addresses: interface_addresses.iter().map(|it| it.address.clone()).collect(),
            interface_addresses,
        });
        status.heartbeat_heard = heard.map(|sign| sign.to_string()).unwrap_or_default();
    }

    /// The guest begins anew: what the one before has answered says nothing of it.
    pub(super) fn forget_guest(&self) {
        self.boots.fetch_add(1, Ordering::AcqRel);
        let mut heart = self.heart();
        (heart.agent, heart.port) = (Silence::default(), Silence::default());
        drop(heart);
        self.guest_agent.forget();
    }

    /// Has the process look for another sign of life, or for none.
    pub(super) fn set_heartbeat(self: &Arc<Self>, heartbeat: &Heartbeat) -> Result<(), Status> {
        let sockets = handover::receive(&self.arrivals.probe);
        let wanted = match heartbeat.sign.as_str() {
            "" => None,
            sign => {
                let sign = sign.parse::<LifeSign>();
                let sign = sign.map_err(|error| Status::invalid_argument(error.to_string()))?;
                Some((sign, Duration::from_millis(heartbeat.limit_ms)))
            }
        };
        let sign = |wanted: Option<(LifeSign, Duration)>| wanted.map(|(sign, _)| sign);
        let mut heart = self.heart();
        match sign(wanted) {
            Some(LifeSign::Port(_)) if !sockets.is_empty() => {
                heart.probe = Some(Sockets::new(sockets))
            }
            Some(LifeSign::Port(_)) if sign(heart.wanted) == sign(wanted) => {}
            Some(LifeSign::Port(_)) => {
                return Err(Status::failed_precondition(
                    "the VM process did not receive the heartbeat socket",
                ));
            }
            Some(LifeSign::GuestAgent) | None => heart.probe = None,
        }
        if sign(heart.wanted) != sign(wanted) {
            heart.port = Silence::default();
        }
        heart.wanted = wanted;
        heart.crash_limit =
            (heartbeat.limit_ms > 0).then(|| Duration::from_millis(heartbeat.limit_ms));
        // Few VMs have one; and HA may begin to look after a VM long after its start.
        if heart.port().is_some() && !heart.watches_port {
            let watching = Arc::clone(self);
            threads::spawn(Kind::Outgoing, "heartbeat", move || watching.watch_port())
                .map_err(|error| internal(&error))?;
            heart.watches_port = true;
        }
        Ok(())
    }

    /// Looks whether the guest's agent answers, and whether the guest has crashed, for the process's life.
    pub(super) fn watch_agent(&self) {
        let sign = || {
            let limit = self.heart().crash_limit;
            // There is no deadline while HA is disarmed.
            self.poll_crash(
                limit.filter(|_| self.gate.deadline_ns().is_some() && self.should_answer()),
            );
            if self.is_excused() {
                self.guest_agent.catch_up();
            }
            Some(LifeSign::GuestAgent)
        };
        let look = |_: LifeSign| {
            let lives = self.guest_agent.look();
            if lives {
                // What has come to a guest since it began, or before it came here.
                self.use_memory();
            }
            Some(lives)
        };
        self.watch(sign, look);
    }

    /// Looks whether the port answers that the guest's heartbeat is, if it is one; for the process's life.
    fn watch_port(&self) {
        let look = |sign: LifeSign| match sign {
            LifeSign::Port(address) => self.look_at(&address),
            LifeSign::GuestAgent => None,
        };
        self.watch(|| self.heart().port().map(LifeSign::Port), look);
    }

    /// Whether it accepts a connection. `None`: it may have had no chance to. Who asks waits behind all that the limit of
    /// a network card holds back, which a guest that hangs does not reach.
    fn look_at(&self, port: &SocketAddr) -> Option<bool> {
        let limits_reached = || self.machine.pci().limits_reached();
        let before = limits_reached();
        let probe = self.heart().probe.clone()?;
        let accepts = probe.connect(*port, LOOK).is_ok();
        (accepts || limits_reached() == before).then_some(accepts)
    }

    /// `look` gives nothing where it says nothing of the guest.
    fn watch(&self, sign: impl Fn() -> Option<LifeSign>, look: impl Fn(LifeSign) -> Option<bool>) {
        let mut watched = None;
        let mut silence = Silence::default();
        let mut looked = Instant::now();
        loop {
            let begin = Instant::now();
            if let Some(sign) = sign() {
                let now = (sign, self.boots.load(Ordering::Acquire));
                if watched.replace(now) != Some(now) {
                    // A guest that comes from another node may have begun to hang on its way.
                    silence = Silence { heard: self.is_known_by(now), ..Silence::default() };
                }
                let found = if self.should_answer() { look(sign) } else { None };
                match found {
                    Some(true) => silence.hear(),
                    Some(false) if self.should_answer() && !self.is_dumping() => {
                        silence.miss(looked.elapsed())
                    }
                    _ => silence.excuse(),
                }
                looked = Instant::now();
                // Else this was of the guest before.
                if self.boots.load(Ordering::Acquire) == now.1 {
                    self.judge(sign, &mut silence);
                }
            } else {
                watched = None;
            }
            std::thread::sleep(LOOK.saturating_sub(begin.elapsed()));
        }
    }

    /// Whether the guest has given this sign before it came here.
    fn is_known_by(&self, (sign, boots): (LifeSign, u64)) -> bool {
        boots == 0 && self.heard_before == Some(sign)
    }

    fn should_answer(&self) -> bool {
        let state = self.state();
        self.should_answer_in(&state)
    }

    /// The guest runs, and need not answer: it moves, say, or lacks memory.
    fn is_excused(&self) -> bool {
        let state = self.state();
        matches!(state.phase, Phase::Live | Phase::MovingOut { .. })
            && matches!(state.copying, Copying::No | Copying::Recorded)
            && !state.paused
            && !self.space.is_waiting()
            && !state.isolated
            && !self.should_answer_in(&state)
    }

    fn should_answer_in(&self, state: &State) -> bool {
        let shuts_down = state.button_at.is_some_and(|at| at.elapsed() < SHUTDOWN);
        matches!(state.phase, Phase::Live)
            && matches!(state.copying, Copying::No | Copying::Recorded)
            && !state.paused
            && !self.space.is_waiting()
            && !shuts_down
            && !state.isolated
            && !self.machine.is_halted()
            && self.missing_bytes() == 0
            && !self.disks.any_stalled()
    }

    fn judge(&self, sign: LifeSign, silence: &mut Silence) {
        let missing = self.heart().judge(sign, silence, self.gate.deadline_ns().is_some());
        if let Some(missing) = missing {
            let seconds = missing.as_secs();
            self.end_hung(match sign {
                LifeSign::GuestAgent => {
                    format!("its guest agent has not answered for {seconds} s")
                }
                LifeSign::Port(address) => {
                    format!("it has not answered at {address} for {seconds} s")
                }
            });
        }
    }

    /// Ends the process, unless something has begun meanwhile that excuses the guest.
    pub(super) fn end_hung(&self, why: String) {
        let mut state = self.state();
        if self.binding.is_ha() && self.should_answer_in(&state) && state.begin_ending().is_ok() {
            drop(state);
            self.end(&ExitRecord::GuestHung(why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);
    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_guest_that_never_answered_is_not_missed() {
        let mut silence = Silence::default();
        (0..1000).for_each(|_| silence.miss(LOOK));
        assert!(!silence.is_longer_than(Duration::ZERO) && silence.missing().is_none());
    }

    #[test]
    fn looks_count_and_not_the_clock() {
        let mut silence = Silence::default();
        silence.hear();
        silence.miss(HOUR);
        assert!(!silence.is_longer_than(LIMIT), "the node has slept");
        silence.miss(LOOK);
        assert!(silence.is_longer_than(LIMIT));
        silence.hear();
        assert_eq!(silence.missing(), Some(Duration::ZERO));
        // Ports that refuse do so at once.
        (0..9).for_each(|_| silence.miss(Duration::from_secs(1)));
        assert!(!silence.is_longer_than(LIMIT));
    }

    #[test]
    fn what_nobody_waited_for_is_not_missed() {
        let mut heart = Heart::default();
        let mut look = |silence: &mut Silence, wanted: bool, binds: bool| {
            heart.wanted = wanted.then_some((LifeSign::GuestAgent, LIMIT));
            silence.miss(LOOK);
            heart.judge(LifeSign::GuestAgent, silence, binds).is_some()
        };
        let mut silence = Silence::default();
        assert!((0..9).all(|_| !look(&mut silence, true, true)), "it has never answered");
        silence.hear();
        for (wanted, binds) in [(false, true), (true, false)] {
            assert!((0..9).all(|_| !look(&mut silence, wanted, binds)));
            let missed = [(); 2].map(|()| look(&mut silence, true, true));
            assert_eq!(missed, [false, true]);
        }
    }

    #[test]
    fn what_a_guest_missed_while_it_was_excused_counts_no_more() {
        let mut silence = Silence::default();
        silence.hear();
        silence.miss(LOOK);
        silence.excuse();
        silence.miss(LOOK);
        assert!(!silence.is_longer_than(LIMIT));
        assert_eq!(silence.missing(), Some(LIMIT), "that is how long it was silent");
        silence.miss(LOOK);
        assert!(silence.is_longer_than(LIMIT));
    }
}
