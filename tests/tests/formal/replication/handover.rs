//! The model of two copies, with migrations that hand the VM over before the owner changes.
//!
//! `crate::handover` checks the message, the agents and the placement. This part checks what DRBD can do
//! meanwhile. A message arrives at once or never: a target that runs the VM can do all that a waiting one can.

use ha_manager::replication::{self as decide, Standing};
use ha_manager::transition::{self, MovedBy};
use proto::record::Placement;
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::model::{
    self, IDENTICAL, NO_LOSS, NO_STALE_READ, ONE_WRITER, OWNER_WINS, Replicated, Request,
    Step as Pair,
};
use super::scenarios::go_alone;
use super::state::{self, Role, id};

const PAIR: Replicated = Replicated { mistake: None, stale_starts: false };
/// Enough for each mistake to show.
const FEW_FAULTS: Option<u8> = Some(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// A handover is opened whatever the disk's record says.
    OpensOnAnyRecord,
    /// The source records the target's copy as stale while the handover is open.
    SourceWritesAlone,
    /// The target records the source's copy as stale before it is the owner.
    TargetWritesAlone,
    /// The source closes the handover, but its process may still send the message.
    KeepsPermission,
    /// A resync begins while the handover is open.
    Resyncs,
    /// The commit before a resync does not compare the placement.
    ResyncsLate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Message {
    Forbidden,
    Allowed,
    Sent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct State {
    pair: state::State,
    is_open: bool,
    message: Message,
    /// `None`: any number.
    faults_left: Option<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Pair(Pair),
    Open,
    Send {
        arrives: bool,
    },
    /// The VM stays the source's.
    Revoke,
    /// The VM becomes the target's: after the message, or because the source is lost.
    Close,
}

#[derive(Debug)]
struct Handover {
    mistake: Option<Mistake>,
    faults: Option<u8>,
    /// A placement with an open handover.
    open: Placement,
}

impl Handover {
    fn new(mistake: Option<Mistake>, faults: Option<u8>) -> Self {
        let vm_id = serde_json::from_str("\"00000000-0000-4000-8000-000000000007\"").unwrap();
        let mut open = Placement::new(vm_id, id(0));
        transition::begin_migration(&mut open, id(1), MovedBy::User);
        ha_manager::handover::open(&mut open, "");
        Self { mistake, faults, open }
    }

    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn allows_while_open(&self, step: Pair) -> bool {
        match step {
            Pair::Commit(_, request) | Pair::Send(_, request) => match request {
                Request::WriteAlone => {
                    decide::sole_writer(&self.open).is_some()
                        || self.makes(Mistake::SourceWritesAlone)
                }
                Request::Resync => decide::may_resync(&self.open) || self.makes(Mistake::Resyncs),
                Request::Connect | Request::Mark | Request::NoteFailedDisk => true,
            },
            Pair::Start(_) | Pair::BeginMigration | Pair::CommitMigration | Pair::FailOver => false,
            _ => true,
        }
    }

    fn take_in_pair(&self, state: &mut State, step: Pair) -> Option<()> {
        let is_fault = matches!(step, Pair::CutPower(_) | Pair::CutLink | Pair::FailDisk(_));
        if let Some(left) = &mut state.faults_left {
            *left = left.checked_sub(u8::from(is_fault))?;
        }
        let by_target = Pair::Commit(1 - state.pair.owner, Request::WriteAlone);
        if state.is_open && step == by_target && self.makes(Mistake::TargetWritesAlone) {
            let hasty = Replicated { mistake: Some(model::Mistake::AnyPrimaryWins), ..PAIR };
            return hasty.take(&mut state.pair, step);
        }
        (!state.is_open || self.allows_while_open(step)).then_some(())?;
        state.pair = PAIR.next_state(&state.pair, step)?;
        if matches!(step, Pair::Send(_, Request::Resync)) {
            state.pair.in_flight.as_mut()?.compares_placement = !self.makes(Mistake::ResyncsLate);
        }
        Some(())
    }

    fn take(&self, state: &mut State, step: Step) -> Option<()> {
        let (source, target) = (state.pair.owner, 1 - state.pair.owner);
        let runs = state.pair.nodes[source].role == Role::Writer;
        let waits = state.pair.nodes[target].role == Role::Standby;
        match step {
            Step::Pair(step) => return self.take_in_pair(state, step),
            Step::Open => {
                let is_allowed = decide::open_handover(&state.pair.copies, id(target)).is_ok()
                    || self.makes(Mistake::OpensOnAnyRecord);
                (!state.is_open && runs && waits && is_allowed).then_some(())?;
                (state.is_open, state.message) = (true, Message::Allowed);
                state.pair.rewrite_placement();
            }
            Step::Send { arrives } => {
                (state.message == Message::Allowed && runs).then_some(())?;
                (state.message, state.pair.nodes[source].role) = (Message::Sent, Role::Standby);
                if arrives && waits {
                    state.pair.nodes[target].role = Role::Writer;
                }
            }
            Step::Revoke => {
                (state.is_open && state.message == Message::Allowed).then_some(())?;
                if !self.makes(Mistake::KeepsPermission) {
                    state.message = Message::Forbidden;
                }
                state.is_open = false;
                state.pair.rewrite_placement();
            }
            Step::Close => {
                state.is_open.then_some(())?;
                if runs {
                    state.pair.nodes[source].role = Role::Fenced;
                }
                (state.is_open, state.message) = (false, Message::Forbidden);
                state.pair.give_to(target);
            }
        }
        let pair = &mut state.pair;
        pair.peer_was_current |= pair.standing(1 - pair.owner) == Standing::Current;
        Some(())
    }
}

impl Model for Handover {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let (pair, faults_left) = (state::State::healthy(), self.faults);
        vec![State { pair, is_open: false, message: Message::Forbidden, faults_left }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let mut of_pair = Vec::new();
        PAIR.actions(&state.pair, &mut of_pair);
        steps.extend(of_pair.into_iter().map(Step::Pair));
        steps.extend([Step::Open, Step::Revoke, Step::Close]);
        steps.extend([true, false].map(|arrives| Step::Send { arrives }));
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        self.take(&mut state, step).map(|()| state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_LOSS, |_, state: &State| state.pair.has_every_write()),
            Property::always(NO_STALE_READ, |_, state: &State| state.pair.reads_every_write()),
            Property::always(ONE_WRITER, |_, state: &State| state.pair.has_one_writer()),
            Property::always(IDENTICAL, |_, state: &State| state.pair.is_identical_if_in_sync()),
            Property::always(OWNER_WINS, |_, state: &State| state.pair.owner_wins()),
        ]
    }
}

fn loses_no_write(faults: Option<u8>, at_least: usize) {
    let checker = Handover::new(None, faults).checker();
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let states = checker.unique_state_count();
    println!("{states} states, {} steps deep", checker.max_depth());
    let violations = checker.discoveries().into_iter();
    let violations: Vec<_> = violations.map(|(name, path)| (name, path.into_actions())).collect();
    assert!(violations.is_empty(), "{violations:?}");
    assert!(checker.is_done() && states >= at_least, "hardly anything was explored");
}

#[test]
fn a_handover_loses_no_write_with_two_faults() {
    loses_no_write(FEW_FAULTS, 5_000);
}

#[test]
fn a_handover_loses_no_write_with_any_number_of_faults() {
    loses_no_write(None, 50_000);
}

#[test]
fn mistakes_in_the_handover_of_a_replicated_disk_are_caught() {
    for (mistake, property) in [
        (Mistake::OpensOnAnyRecord, NO_STALE_READ),
        (Mistake::SourceWritesAlone, NO_STALE_READ),
        (Mistake::TargetWritesAlone, OWNER_WINS),
        (Mistake::KeepsPermission, NO_STALE_READ),
        (Mistake::Resyncs, NO_STALE_READ),
        (Mistake::ResyncsLate, NO_STALE_READ),
    ] {
        let checker = Handover::new(Some(mistake), FEW_FAULTS).checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf([property].into()));
        let path = checker.spawn_bfs().join().discovery(property);
        let path = path.map(stateright::Path::into_actions);
        println!("{mistake:?}: {path:?}");
        assert!(path.is_some(), "{mistake:?} does not violate: {property}");
    }
}

#[test]
fn after_a_lost_link_a_node_writes_alone_only_once_the_handover_is_closed_in_its_favor() {
    let model = Handover::new(None, None);
    let writers = |steps: &[Step]| {
        let cut = [Step::Pair(Pair::BeginMigration), Step::Open, Step::Pair(Pair::CutLink)];
        let next = |state: State, step: &Step| model.next_state(&state, *step);
        let state = cut.iter().chain(steps).try_fold(model.init_states()[0], next).unwrap();
        [0, 1].map(|side| {
            let alone = go_alone(side).map(Step::Pair).iter().try_fold(state, next);
            alone.is_some_and(|state| state.pair.can_write(side))
        })
    };
    let send = Step::Send { arrives: true };
    assert_eq!(writers(&[]), [false, false]);
    assert_eq!(writers(&[Step::Revoke]), [true, false]);
    assert_eq!(writers(&[send]), [false, false]);
    assert_eq!(writers(&[send, Step::Close]), [false, true]);
}
