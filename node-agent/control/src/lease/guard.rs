//! The watchdog in this agent's hands: found, taken over, petted, replaced, given back.
//!
//! Owns the open devices. Decides nothing about leases: the caller says each time what is allowed.
//!
//! Invariants: to open a watchdog is to pet it, so it is not opened when it may not be petted. While
//! an HA VM may run, a running watchdog is stopped only after a fit one has been started.

mod source;

use std::time::{Duration, Instant};

use tokio::sync::watch;

pub(super) use self::source::{Configured, Source};
use self::source::{Device, Opened};
use crate::host::watchdog::{Candidate, SOFTDOG};

/// How often to look for new devices while there is no hardware watchdog.
const SCAN_EVERY: Duration = Duration::from_secs(1);

/// What the watchdog is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    /// It is not known yet whether this node is a member: one that an earlier agent left running is
    /// taken over, none is started.
    Keep,
    /// This node belongs to no cluster: one that was left running is stopped.
    Release,
    /// This node is a member: one is started.
    Guard,
}

/// What the leases allow at present.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowed {
    /// To give the machine another timeout.
    pub(super) pet: bool,
    /// No HA VM process is alive: to stop it.
    pub(super) stop: bool,
}

/// An open, running device.
#[derive(Debug)]
struct Open<D> {
    device: D,
    candidate: Candidate,
    is_fit: bool,
    /// Stopping it has failed (`nowayout`).
    unstoppable: bool,
}

/// The watchdog, or its absence, for the agent's whole life.
#[derive(Debug)]
pub(super) struct Guard<S: Source> {
    source: S,
    duty: Duty,
    /// The device that guards the node.
    held: Option<Open<S::Device>>,
    /// Unfit or replaced devices. They are petted until they can be stopped.
    spare: Vec<Open<S::Device>>,
    /// Devices that were tried in vain. `true`: it could not be opened, which may change.
    refused: Vec<(Candidate, bool)>,
    /// The devices that an earlier agent left running have been opened.
    has_taken_over: bool,
    is_loading: bool,
    /// That there is no watchdog has been logged.
    has_warned: bool,
    next_scan: Instant,
    pet_every: Duration,
    next_pet: Instant,
    identity: watch::Sender<String>,
}

fn is_same(one: &Candidate, other: &Candidate) -> bool {
    one.path == other.path && one.identity == other.identity
}

impl<S: Source> Guard<S> {
    /// Nothing is held yet.
    pub(super) fn new(source: S, pet_every: Duration, now: Instant) -> Self {
        Self {
            source,
            duty: Duty::Keep,
            held: None,
            spare: Vec::new(),
            refused: Vec::new(),
            has_taken_over: false,
            is_loading: false,
            has_warned: false,
            next_scan: now,
            pet_every,
            next_pet: now,
            identity: watch::Sender::new(String::new()),
        }
    }

    /// What guards this node as a member; empty: nothing (yet).
    pub(super) fn identity(&self) -> watch::Receiver<String> {
        self.identity.subscribe()
    }

    /// Takes another duty; it is acted on by the next [`Self::look`].
    pub(super) fn set_duty(&mut self, duty: Duty) {
        self.duty = duty;
        self.publish();
    }

    /// Whether softdog is being loaded, so that a later [`Self::look`] may find a watchdog.
    pub(super) fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Does what is due and allowed.
    pub(super) fn look(&mut self, allowed: Allowed, now: Instant) {
        self.is_loading = false;
        if allowed.pet && now >= self.next_pet {
            self.pet(now);
        }
        if allowed.pet && self.is_scan_due(now) {
            self.scan(now);
        }
        if self.duty == Duty::Release && allowed.stop {
            self.spare.extend(self.held.take());
        }
        self.publish();
        if self.held.is_some() || allowed.stop {
            self.stop_spare();
        }
    }

    /// When the watchdog is to be petted next, if there is one.
    pub(super) fn next_pet(&self) -> Option<Instant> {
        self.open_devices().next().map(|_| self.next_pet)
    }

    fn open_devices(&self) -> impl Iterator<Item = &Open<S::Device>> {
        self.held.iter().chain(&self.spare)
    }

    fn pet(&mut self, now: Instant) {
        self.next_pet = now + self.pet_every;
        if let Some(held) = &self.held
            && let Err(error) = held.device.pet()
        {
            let path = held.candidate.path.display();
            tracing::error!("cannot pet watchdog {path}: {error}; looking for another watchdog");
            self.spare.extend(self.held.take().map(|open| Open { is_fit: false, ..open }));
            self.next_scan = now;
        }
        // One that is gone needs no more pets. After any other error it may still be running.
        let is_gone = |error: std::io::Error| error.raw_os_error() == Some(libc::ENODEV);
        self.spare.retain(|open| !open.device.pet().is_err_and(is_gone));
    }

    fn is_scan_due(&self, now: Instant) -> bool {
        let wants_better = self.duty == Duty::Guard && !self.holds_hardware();
        self.source.is_enabled() && (!self.has_taken_over || wants_better && now >= self.next_scan)
    }

    fn holds_hardware(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.device.identity() != SOFTDOG)
    }

    /// Opens the devices that were left running, and those that may be better than the one held.
    fn scan(&mut self, now: Instant) {
        let takes_over = !std::mem::replace(&mut self.has_taken_over, true);
        let candidates = self.source.candidates();
        self.refused.retain(|(refused, _)| candidates.iter().any(|found| is_same(found, refused)));
        if self.open_devices().next().is_none() {
            self.next_pet = now + self.pet_every;
        }
        if self.held.is_none() {
            let fit = self.spare.iter().position(|open| open.is_fit);
            self.held = fit.map(|index| self.spare.remove(index));
        }
        for candidate in candidates {
            if takes_over && candidate.may_be_armed || self.is_worth_trying(&candidate) {
                self.open(candidate);
            }
        }
        if self.duty != Duty::Guard {
            return;
        }
        self.is_loading = self.held.is_none() && self.source.load_softdog();
        if self.is_loading {
            return;
        }
        self.next_scan = now + SCAN_EVERY;
        if self.held.is_none() && !self.has_warned {
            tracing::warn!(
                "no watchdog guards this node: until one appears, HA VMs run here only with power \
                 fencing or `allow_ha_without_watchdog`"
            );
        }
        self.has_warned = self.held.is_none();
    }

    fn is_worth_trying(&self, candidate: &Candidate) -> bool {
        let has_none = self.held.is_none();
        // A busy device is not polled needlessly: systemd closes its own for a moment when it re-executes.
        let is_refused = |(refused, may_change): &(Candidate, bool)| {
            is_same(refused, candidate) && !(*may_change && has_none)
        };
        self.duty == Duty::Guard
            && (has_none || !self.holds_hardware() && !candidate.is_softdog())
            && !self.open_devices().any(|open| open.candidate.path == candidate.path)
            && !self.refused.iter().any(is_refused)
    }

    fn open(&mut self, candidate: Candidate) {
        let open = |device, is_fit| Open {
            device,
            candidate: candidate.clone(),
            is_fit,
            unstoppable: false,
        };
        let (why, may_change) = match self.source.open(&candidate) {
            Opened::Fit(device) => {
                let is_better =
                    self.held.is_none() || !self.holds_hardware() && device.identity() != SOFTDOG;
                let opened = open(device, true);
                self.spare.extend(if is_better { self.held.replace(opened) } else { Some(opened) });
                return;
            }
            Opened::Unfit(running, why) => {
                self.spare.extend(running.map(|device| open(device, false)));
                (why, false)
            }
            Opened::Unavailable(why) => (why, true),
        };
        let entry = (candidate, may_change);
        let is_known =
            |known: &(Candidate, bool)| is_same(&known.0, &entry.0) && known.1 == entry.1;
        if !self.refused.iter().any(is_known) {
            tracing::warn!("{why}");
            self.refused.push(entry);
        }
    }

    fn stop_spare(&mut self) {
        for mut open in std::mem::take(&mut self.spare) {
            let path = open.candidate.path.display();
            if open.unstoppable {
                self.spare.push(open);
            } else if open.device.stop() {
                tracing::info!("stopped watchdog {path}, which is not in use");
                open.device.disarm();
            } else {
                tracing::info!("watchdog {path} is not in use but cannot be stopped; petting it");
                open.unstoppable = true;
                self.spare.push(open);
            }
        }
    }

    fn publish(&self) {
        let held = self.held.as_ref().filter(|_| self.duty == Duty::Guard);
        let identity = held.map(|held| held.device.identity()).unwrap_or_default();
        if *self.identity.borrow() != identity {
            self.identity.send_replace(identity);
        }
    }

    /// The agent ends: stopped where that is allowed, else left running.
    pub(super) fn end(self, allowed: Allowed) {
        if allowed.stop {
            self.held.into_iter().chain(self.spare).for_each(|open| open.device.disarm());
        }
    }
}

#[cfg(test)]
mod selection_tests;

#[cfg(test)]
pub(super) mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use super::*;

    /// A watchdog that writes down what is done to it.
    #[derive(Debug, Clone, Default)]
    pub(in crate::lease) struct Fake {
        pub(in crate::lease) done: Arc<Mutex<Vec<&'static str>>>,
        pub(in crate::lease) armed: bool,
        pub(in crate::lease) nowayout: bool,
    }

    impl Fake {
        fn note(&self, what: &'static str) {
            self.done.lock().unwrap().push(what);
        }
        pub(in crate::lease) fn done(&self) -> Vec<&'static str> {
            self.done.lock().unwrap().clone()
        }
    }

    impl Device for Fake {
        fn pet(&self) -> io::Result<()> {
            self.note("pet");
            Ok(())
        }
        fn stop(&self) -> bool {
            self.note("stop");
            !self.nowayout
        }
        fn disarm(self) {
            self.note("disarm");
        }
        fn identity(&self) -> String {
            "fake".to_owned()
        }
    }

    impl Source for Fake {
        type Device = Self;
        fn is_enabled(&self) -> bool {
            true
        }
        fn candidates(&self) -> Vec<Candidate> {
            let identity = Device::identity(self);
            vec![Candidate { path: "/dev/fake".into(), identity, may_be_armed: self.armed }]
        }
        fn open(&self, _: &Candidate) -> Opened<Self> {
            self.note("open");
            Opened::Fit(self.clone())
        }
        fn load_softdog(&mut self) -> bool {
            false
        }
    }

    const ALL: Allowed = Allowed { pet: true, stop: true };
    const PET: Allowed = Allowed { pet: true, stop: false };
    const NOTHING: Allowed = Allowed { pet: false, stop: false };
    const SECOND: Duration = Duration::from_secs(1);

    fn guard(fake: &Fake) -> (Guard<Fake>, Instant) {
        let now = Instant::now();
        (Guard::new(fake.clone(), SECOND, now), now)
    }

    #[test]
    fn what_an_earlier_agent_left_running_is_petted_from_the_first_moment() {
        let fake = Fake { armed: true, ..Fake::default() };
        let (mut guard, now) = guard(&fake);
        assert_eq!(guard.next_pet(), None);
        guard.look(PET, now);
        guard.look(PET, now + SECOND / 2);
        assert_eq!(guard.next_pet(), Some(now + SECOND));
        guard.look(PET, now + SECOND);
        assert_eq!(fake.done(), ["open", "pet"]);
        assert_eq!(*guard.identity().borrow(), "", "it guards no member yet");
        guard.look(NOTHING, now + 3 * SECOND);
        assert_eq!(fake.done().len(), 2, "not a moment longer than it may be");
        guard.set_duty(Duty::Guard);
        guard.look(PET, now + 4 * SECOND);
        assert_eq!(fake.done(), ["open", "pet", "pet"], "it is open already");
        assert_eq!(*guard.identity().borrow(), "fake");
    }

    #[test]
    fn none_is_opened_while_it_may_not_be_petted() {
        let fake = Fake { armed: true, ..Fake::default() };
        let (mut guard, now) = guard(&fake);
        guard.look(NOTHING, now);
        guard.set_duty(Duty::Guard);
        guard.look(NOTHING, now);
        assert!(fake.done().is_empty());
        guard.look(PET, now);
        assert_eq!(fake.done(), ["open"]);
    }

    #[test]
    fn a_node_without_a_cluster_stops_what_was_left_running_once_nothing_needs_it() {
        let fake = Fake { armed: true, ..Fake::default() };
        let (mut guard, now) = guard(&fake);
        guard.look(PET, now);
        guard.set_duty(Duty::Release);
        guard.look(PET, now);
        assert_eq!(fake.done(), ["open"], "an HA VM of the earlier agent may run");
        guard.look(ALL, now);
        assert_eq!(fake.done(), ["open", "stop", "disarm"]);
        guard.look(ALL, now + 9 * SECOND);
        assert_eq!(fake.done().len(), 3, "nor is it started again");
        guard.set_duty(Duty::Guard);
        guard.look(ALL, now + 9 * SECOND);
        assert_eq!(fake.done().last(), Some(&"open"), "it becomes a member");
    }

    #[test]
    fn one_that_cannot_be_stopped_is_petted_on() {
        let fake = Fake { armed: true, nowayout: true, ..Fake::default() };
        let (mut guard, now) = guard(&fake);
        guard.set_duty(Duty::Release);
        (0..3).for_each(|second| guard.look(ALL, now + second * SECOND));
        assert_eq!(fake.done(), ["open", "stop", "pet", "pet"]);
        guard.set_duty(Duty::Guard);
        guard.look(ALL, now + 3 * SECOND);
        assert_eq!(*guard.identity().borrow(), "fake", "it guards the node once that is a member");
    }

    #[test]
    fn a_node_without_a_cluster_arms_nothing_that_was_not() {
        let fake = Fake::default();
        let (mut guard, now) = guard(&fake);
        guard.look(ALL, now);
        guard.set_duty(Duty::Release);
        guard.look(ALL, now);
        guard.end(ALL);
        assert!(fake.done().is_empty());
    }

    #[test]
    fn an_end_leaves_it_running_for_the_ha_vms_that_go_on() {
        for (allowed, last) in [(ALL, "disarm"), (PET, "open"), (NOTHING, "open")] {
            let fake = Fake::default();
            let (mut guard, now) = guard(&fake);
            guard.set_duty(Duty::Guard);
            guard.look(ALL, now);
            guard.end(allowed);
            assert_eq!(fake.done().last(), Some(&last));
        }
    }
}
