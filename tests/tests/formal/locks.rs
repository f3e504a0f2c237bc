//! A model of passing a fenced generation's disk lock, for the faults that the lease alone does not survive.
//!
//! It begins where the main model takes the lease for granted: a node was cut off right after a heartbeat, and its VM's
//! process hangs in a write that the storage client retransmits until the machine is reset or off. The storage never
//! drops the lock. At any moment the agent may pet the watchdog while it is allowed to, or die, which pets it once more;
//! a virtual node may be paused with its watchdog; a fence agent may switch the node off. The node's clock and the
//! others' differ by up to a fifth. [`ha_manager::locks`] and [`Timing`] decide.

use ha_manager::{NodeView, Timing, locks};
use proto::record::{EndProof, NodeRecord};
use stateright::{Checker, Model, Property};

/// One step of time on the slowest clock, and on one that is a fifth faster, in milliseconds.
const TICKS_MS: [u64; 2] = [100, 120];
const ONE_WRITER: &str = "the new generation writes only when the old one cannot";
const RECOVERS: &str = "the new generation runs";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// The lock is passed with the fencing.
    NoDelay,
    /// The delay leaves no room for clock drift.
    NoDrift,
    /// A virtual node's watchdog is trusted.
    TrustsVirtualNode,
    /// A node without a watchdog is taken to be reset.
    TrustsSilence,
}

#[derive(Debug)]
struct Passing {
    timing: Timing,
    mistake: Option<Mistake>,
    /// Whether something can switch the node off.
    power_fencing: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    watchdog: bool,
    in_vm: bool,
    /// What a tick is on the old node's clock, and on those of the leader and the new owner.
    ticks_ms: (u64, u64),
    /// The old node; `None` once it is reset or off.
    old: Option<Old>,
    confirmed_off: bool,
    new: New,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Old {
    /// Since its last acknowledged heartbeat, on its clock.
    age_ms: u64,
    /// When its watchdog fires.
    fires_ms: u64,
    agent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum New {
    /// The leader counts the node's silence.
    Silent {
        for_ms: u64,
    },
    /// The new owner counts from reading the fencing; `left_ms` is `None` if it may never pass the lock.
    Fenced {
        left_ms: Option<u64>,
    },
    Writes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Tick,
    TickWhilePaused,
    Pet,
    AgentDies,
    SwitchOff,
    Fence,
    Pass,
}

impl Passing {
    fn delay_ms(&self, state: &State) -> Option<u64> {
        let mut record: NodeRecord = serde_json::from_str(
            r#"{"node_id": 1, "name": "old", "api_address": "", "cpus": 1, "memory_bytes": 0}"#,
        )
        .unwrap();
        record.in_vm = state.in_vm && self.mistake != Some(Mistake::TrustsVirtualNode);
        if state.watchdog || self.mistake == Some(Mistake::TrustsSilence) {
            record.watchdog = "model".to_owned();
            record.watchdog_reset_ms = self.timeout_ms();
        }
        let power_fencing = self.power_fencing;
        let view =
            NodeView { record, fenced: None, power_fencing, failures: Vec::new(), unarmed: false };
        let proof = locks::proof(&view, state.confirmed_off);
        match (proof, self.mistake) {
            (EndProof::Watchdog, Some(Mistake::NoDelay)) => Some(0),
            (EndProof::Watchdog, Some(Mistake::NoDrift)) => Some(self.timing.lease_ms() / 5),
            _ => locks::pass_after_ms(self.timing, proof),
        }
    }

    fn timeout_ms(&self) -> u64 {
        self.timing.watchdog_timeout_s() * 1000
    }

    fn tick(&self, state: &mut State, paused: bool) {
        let (old_ms, new_ms) = state.ticks_ms;
        if let Some(old) = state.old.as_mut().filter(|_| !paused && state.watchdog) {
            old.age_ms += old_ms;
        }
        state.old = state.old.filter(|old| old.age_ms < old.fires_ms);
        match &mut state.new {
            New::Silent { for_ms } => *for_ms = self.timing.lease_ms().min(*for_ms + new_ms),
            New::Fenced { left_ms } => *left_ms = left_ms.map(|ms| ms.saturating_sub(new_ms)),
            New::Writes => {}
        }
    }
}

impl Model for Passing {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let old = Some(Old { age_ms: 0, fires_ms: self.timeout_ms(), agent: true });
        let mut states = Vec::new();
        for (watchdog, in_vm) in [(true, false), (true, true), (false, false)] {
            for ticks_ms in TICKS_MS.into_iter().flat_map(|old| TICKS_MS.map(|new| (old, new))) {
                let new = New::Silent { for_ms: 0 };
                states.push(State { watchdog, in_vm, ticks_ms, old, confirmed_off: false, new });
            }
        }
        states
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let agent = state.old.filter(|old| old.agent);
        let is_dead = state.new == New::Silent { for_ms: self.timing.lease_ms() };
        let possible = [
            (Step::Tick, true),
            (Step::TickWhilePaused, state.in_vm),
            (Step::Pet, agent.is_some_and(|old| old.age_ms <= self.timing.pet_limit_ms())),
            (Step::AgentDies, agent.is_some()),
            (Step::SwitchOff, self.power_fencing && !state.confirmed_off),
            (Step::Fence, is_dead || state.confirmed_off && state.new != New::Writes),
            (Step::Pass, state.new == New::Fenced { left_ms: Some(0) }),
        ];
        steps.extend(possible.into_iter().filter(|(_, is)| *is).map(|(step, _)| step));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut state = state.clone();
        match step {
            Step::Tick => self.tick(&mut state, false),
            Step::TickWhilePaused => self.tick(&mut state, true),
            Step::Pet | Step::AgentDies => {
                let old = state.old.as_mut()?;
                old.fires_ms = old.age_ms + self.timeout_ms();
                old.agent = step == Step::Pet;
            }
            Step::SwitchOff => (state.old, state.confirmed_off) = (None, true),
            Step::Fence => state.new = New::Fenced { left_ms: self.delay_ms(&state) },
            Step::Pass => state.new = New::Writes,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_WRITER, |_, state: &State| {
                state.new != New::Writes || state.old.is_none()
            }),
            Property::sometimes(RECOVERS, |_, state: &State| state.new == New::Writes),
        ]
    }
}

#[test]
fn a_lock_is_passed_only_when_its_holder_cannot_write() {
    for (lease_ms, power_fencing) in [(10_000, false), (10_000, true), (3_000, false)] {
        let timing = Timing::new(lease_ms).unwrap();
        let checker = Passing { timing, mistake: None, power_fencing }.checker().spawn_bfs().join();
        println!("{} states", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn each_part_of_the_rule_for_passing_a_lock_is_needed() {
    use Mistake::{NoDelay, NoDrift, TrustsSilence, TrustsVirtualNode};
    for mistake in [NoDelay, NoDrift, TrustsVirtualNode, TrustsSilence] {
        let model =
            Passing { timing: Timing::default(), mistake: Some(mistake), power_fencing: false };
        let checker = model.checker().spawn_dfs().join();
        assert!(checker.discovery(ONE_WRITER).is_some(), "{mistake:?} is not noticed");
    }
}
