//! The reports of `succession.rs` under restarts and a change of the voters: every majority of them includes a time
//! at or after the last renewal.
//!
//! A leads term 1 and renews its lease. C can lead terms 2 and 3, and replaces the voter A by the learner D. The reports
//! go to term 3. Only the order of events counts, so there is no clock.
//!
//! This restates the rules of `cluster/src/node/support.rs`. Not covered: a change that A itself begins, and one
//! that needs no joint consensus because all its majorities overlap.

use stateright::{Checker, Model, Property};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const LAST_TERM: u8 = 3;

const SAFE: &str = "no majority reports a time before the last renewal";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// A voter that has forgotten its note reports that it gave no support.
    ReportWithoutNote,
    /// A voter reports a term that a crash can undo.
    UnflushedTerm,
    /// The leader that changes the voters does not note that.
    UnnotedProposal,
    /// Voters count although they were changed in the last term.
    LateChange,
}

/// Relative to the last renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Time {
    Before,
    Since,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Member {
    term: u8,
    /// Its last support below the last term. A restart loses it.
    note: Option<Time>,
    report: Option<Time>,
}

/// As C's log has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Voters {
    Old,
    Joint { accepted: [bool; 4] },
    New { term: u8 },
}

impl Voters {
    fn have_majority(self, agrees: impl Fn(usize) -> bool) -> bool {
        let of = |set: [usize; 3]| set.into_iter().filter(|member| agrees(*member)).count() >= 2;
        match self {
            Self::Old => of([A, B, C]),
            Self::Joint { .. } => of([A, B, C]) && of([B, C, D]),
            Self::New { .. } => of([B, C, D]),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct State {
    members: [Member; 4],
    voters: Voters,
    /// In its present term.
    c_leads: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    RenewWith(usize),
    /// A message of A arrives, however late.
    Hear(usize),
    Vote(usize),
    Restart(usize),
    Report(usize),
    Elect,
    Propose,
    Accept(usize),
    Finish,
}

#[derive(Debug)]
struct Reports(Option<Mistake>);

impl Reports {
    /// Whether C shortens its wait by a majority's reports of this time.
    fn credits(&self, state: &State, time: Time) -> bool {
        let are_settled = match state.voters {
            Voters::Old => true,
            Voters::Joint { .. } => false,
            Voters::New { term } => term < LAST_TERM || self.0 == Some(Mistake::LateChange),
        };
        are_settled
            && state.c_leads
            && state.members[C].term == LAST_TERM
            && state.voters.have_majority(|member| state.members[member].report == Some(time))
    }
}

impl Model for Reports {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let member = Member { term: 1, note: Some(Time::Since), report: None };
        vec![State { members: [member; 4], voters: Voters::Old, c_leads: false }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend([Action::RenewWith(B), Action::RenewWith(C), Action::Elect]);
        for it in [A, B, C, D] {
            actions.extend([Action::Vote(it), Action::Restart(it)]);
            if state.members[it].report.is_none() {
                actions.extend([Action::Hear(it), Action::Report(it)]);
            }
        }
        if state.c_leads {
            actions.extend([Action::Propose, Action::Finish]);
            actions.extend([A, B, D].map(Action::Accept));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let State { mut members, mut voters, mut c_leads } = *state;
        let term = members[C].term;
        match action {
            Action::RenewWith(it) => {
                (members[A].term == 1 && members[it].term == 1).then_some(())?;
                for member in &mut members {
                    member.note = member.note.and(Some(Time::Before));
                    member.report = member.report.and(Some(Time::Before));
                }
                members[A].note = Some(Time::Since);
                members[it].note = Some(Time::Since);
            }
            Action::Hear(it) => members[it].note = Some(Time::Since),
            Action::Vote(it) => {
                (members[it].term < LAST_TERM).then_some(())?;
                members[it].term += 1;
                c_leads &= it != C;
            }
            Action::Restart(it) => {
                members[it].note = None;
                c_leads &= it != C;
                if self.0 == Some(Mistake::UnflushedTerm) {
                    members[it].term = 1;
                }
            }
            Action::Report(it) => {
                (members[it].term == LAST_TERM).then_some(())?;
                let guess = (self.0 == Some(Mistake::ReportWithoutNote)).then_some(Time::Before);
                members[it].report = members[it].note.take().or(guess);
            }
            Action::Elect => {
                c_leads |= term > 1 && voters.have_majority(|it| members[it].term >= term);
            }
            Action::Propose => {
                (voters == Voters::Old).then_some(())?;
                voters = Voters::Joint { accepted: [A, B, C, D].map(|it| it == C) };
                if term < LAST_TERM && self.0 != Some(Mistake::UnnotedProposal) {
                    members[C].note = Some(Time::Since);
                }
            }
            Action::Accept(it) => {
                let Voters::Joint { accepted } = &mut voters else { return None };
                (members[it].term == term).then_some(())?;
                accepted[it] = true;
                if term < LAST_TERM {
                    members[it].note = Some(Time::Since);
                }
            }
            Action::Finish => {
                let Voters::Joint { accepted } = voters else { return None };
                voters.have_majority(|it| accepted[it]).then_some(())?;
                voters = Voters::New { term };
            }
        }
        Some(State { members, voters, c_leads })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(SAFE, |model, state| !model.credits(state, Time::Before)),
            Property::<Self>::sometimes("the new voters shorten the wait", |model, state| {
                state.voters != Voters::Old && model.credits(state, Time::Since)
            }),
        ]
    }
}

#[test]
fn no_restart_or_change_of_the_voters_hides_a_renewal() {
    Reports(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_mistake_hides_a_renewal() {
    use Mistake::{LateChange, ReportWithoutNote, UnflushedTerm, UnnotedProposal};
    for mistake in [ReportWithoutNote, UnflushedTerm, UnnotedProposal, LateChange] {
        let checker = Reports(Some(mistake)).checker().spawn_bfs().join();
        assert!(checker.discovery(SAFE).is_some(), "{mistake:?} is not noticed");
    }
}
