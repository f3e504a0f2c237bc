//! Machines with several watchdogs, and watchdogs that appear or fail while the agent runs.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use super::*;

const PET: Allowed = Allowed { pet: true, stop: false };
const IDLE: Allowed = Allowed { pet: true, stop: true };
const NOTHING: Allowed = Allowed { pet: false, stop: false };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trait {
    Armed,
    Unfit,
    Busy,
    Nowayout,
    Gone,
}

#[derive(Debug, Default)]
struct State {
    devices: Vec<(&'static str, Vec<Trait>)>,
    has_softdog_module: bool,
    done: Vec<String>,
}

#[derive(Debug, Clone, Default)]
struct Machine(Rc<RefCell<State>>);

#[derive(Debug)]
struct Handle(Machine, String);

impl Machine {
    fn set(&self, name: &'static str, traits: &[Trait]) {
        let devices = &mut self.0.borrow_mut().devices;
        devices.retain(|(other, _)| *other != name);
        devices.push((name, traits.to_vec()));
    }

    fn is(&self, name: &str, wanted: Trait) -> bool {
        let devices = &self.0.borrow().devices;
        devices.iter().any(|(other, traits)| *other == name && traits.contains(&wanted))
    }

    fn note(&self, what: &str, name: &str) {
        self.0.borrow_mut().done.push(format!("{what} {}", name.replace(SOFTDOG, "softdog")));
    }
}

impl Device for Handle {
    fn pet(&self) -> io::Result<()> {
        if self.0.is(&self.1, Trait::Gone) {
            return Err(io::Error::from_raw_os_error(libc::ENODEV));
        }
        self.0.note("pet", &self.1);
        Ok(())
    }
    fn stop(&self) -> bool {
        !self.0.is(&self.1, Trait::Nowayout)
    }
    fn disarm(self) {
        self.0.note("disarm", &self.1);
    }
    fn identity(&self) -> String {
        self.1.clone()
    }
}

impl Source for Machine {
    type Device = Handle;

    fn is_enabled(&self) -> bool {
        true
    }

    fn candidates(&self) -> Vec<Candidate> {
        let candidate = |(name, traits): &(&str, Vec<Trait>)| Candidate {
            path: (*name).into(),
            identity: (*name).to_owned(),
            may_be_armed: traits.contains(&Trait::Armed),
        };
        let mut found: Vec<_> = self.0.borrow().devices.iter().map(candidate).collect();
        found.retain(|candidate| !self.is(&candidate.identity, Trait::Gone));
        found.sort_by_key(Candidate::is_softdog);
        found
    }

    fn open(&self, candidate: &Candidate) -> Opened<Handle> {
        let name = &candidate.identity;
        if self.is(name, Trait::Busy) {
            return Opened::Unavailable("busy".to_owned());
        }
        self.note("open", name);
        let handle = Handle(self.clone(), name.clone());
        match self.is(name, Trait::Unfit) {
            true => Opened::Unfit(Some(handle), "unfit".to_owned()),
            false => Opened::Fit(handle),
        }
    }

    fn load_softdog(&mut self) -> bool {
        let loads = std::mem::take(&mut self.0.borrow_mut().has_softdog_module);
        if loads {
            self.note("load", SOFTDOG);
            self.set(SOFTDOG, &[]);
        }
        loads
    }
}

struct Member {
    machine: Machine,
    guard: Guard<Machine>,
    now: Instant,
}

impl Member {
    fn new(has_softdog_module: bool, devices: &[(&'static str, &[Trait])]) -> Self {
        let (machine, now) = (Machine::default(), Instant::now());
        machine.0.borrow_mut().has_softdog_module = has_softdog_module;
        devices.iter().for_each(|(name, traits)| machine.set(name, traits));
        let mut guard = Guard::new(machine.clone(), SCAN_EVERY, now);
        guard.set_duty(Duty::Guard);
        Self { machine, guard, now }
    }

    /// What the guard does a second later, and the identity that it publishes then.
    fn step(&mut self, allowed: Allowed) -> String {
        self.now += SCAN_EVERY;
        self.guard.look(allowed, self.now);
        let done = std::mem::take(&mut self.machine.0.borrow_mut().done).join(", ");
        format!("{done} => {}", self.guard.identity().borrow().replace(SOFTDOG, "softdog"))
    }
}

#[test]
fn late_hardware_is_started_before_softdog_is_stopped() {
    let mut member = Member::new(true, &[]);
    assert_eq!(member.step(PET), "load softdog => ");
    assert!(member.guard.is_loading());
    assert_eq!(member.step(PET), "open softdog => softdog");
    member.machine.set("esb", &[]);
    assert_eq!(member.step(NOTHING), " => softdog", "opening it would postpone the reset");
    assert_eq!(member.step(PET), "pet softdog, open esb, disarm softdog => esb");
    assert_eq!(member.step(PET), "pet esb => esb");
}

#[test]
fn a_node_without_a_watchdog_takes_one_that_appears_or_becomes_free() {
    let mut member = Member::new(false, &[]);
    assert_eq!(member.step(PET), " => ");
    member.machine.set("esb", &[Trait::Busy]);
    assert_eq!(member.step(PET), " => ");
    member.machine.set("esb", &[]);
    assert_eq!(member.step(PET), "open esb => esb");
}

#[test]
fn every_hardware_device_is_tried_before_softdog() {
    let devices: [(_, &[Trait]); 4] =
        [(SOFTDOG, &[]), ("tco", &[Trait::Unfit]), ("esb", &[Trait::Busy]), ("ipmi", &[])];
    let mut member = Member::new(true, &devices);
    assert_eq!(member.step(IDLE), "open tco, open ipmi, disarm tco => ipmi");
}

#[test]
fn an_unfit_device_left_running_is_petted_until_it_is_replaced() {
    let mut member = Member::new(true, &[("tco", &[Trait::Armed, Trait::Unfit])]);
    assert_eq!(member.step(PET), "open tco, load softdog => ");
    assert_eq!(member.step(PET), "pet tco, open softdog, disarm tco => softdog");
    assert_eq!(member.step(PET), "pet softdog => softdog", "it is not opened again");
}

#[test]
fn two_devices_left_running_are_both_taken_over() {
    let softdog: &[Trait] = &[Trait::Armed, Trait::Nowayout];
    let mut member = Member::new(false, &[(SOFTDOG, softdog), ("esb", &[Trait::Armed])]);
    assert_eq!(member.step(PET), "open esb, open softdog => esb");
    assert_eq!(member.step(PET), "pet esb, pet softdog => esb");
    assert_eq!(member.step(NOTHING), " => esb");
}

#[test]
fn a_device_that_fails_is_no_longer_named() {
    let mut member = Member::new(true, &[("esb", &[])]);
    assert_eq!(member.step(PET), "open esb => esb");
    member.machine.set("esb", &[Trait::Gone]);
    assert_eq!(member.step(PET), "load softdog => ");
    assert_eq!(member.step(PET), "open softdog => softdog");
}
