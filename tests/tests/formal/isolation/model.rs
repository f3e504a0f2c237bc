//! The states, actions and properties. Times are relative to the present, which keeps the model finite.

use ha_manager::Timing;
use ha_manager::isolation::{Stage, Step, Storage};
use stateright::{Model, Property};

use super::rules::{Mistake, Rules, deadline_ms};

pub(super) const ONE_WRITER: &str = "a replaced VM never runs, writes or sends";
pub(super) const FAILS_OVER: &str = "the VM starts elsewhere";
pub(super) const SURVIVES_FAILOVER: &str = "the VM starts elsewhere beside its isolated process";
pub(super) const RESUMES: &str = "a resume is about to be accepted";
pub(super) const ENDS: &str = "the agent ends an isolated process";

const QUIET: Process = Process::Isolated(Stage::Quiet);
const PREPARED: Process = Process::Isolated(Stage::Prepared);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) enum Process {
    Runs,
    Isolated(Stage),
    Exiting,
    #[default]
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) enum Write {
    #[default]
    None,
    Pending,
    /// The process waits for it no more, but the kernel can still transmit it.
    Queued,
}

/// The agent's work on an isolated process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Round {
    /// It has the stage and a deadline, and reads the placement next.
    Asked(Stage, Option<u64>),
    /// It has read the placement.
    Decided(Step),
    /// The request is on its way, and outlives the agent.
    Sent(Step),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct State {
    pub(super) process: Process,
    deadline_ms: u64,
    /// A vCPU or vhost-net has not stopped.
    pub(super) sends: bool,
    pub(super) write: Write,
    has_lock: bool,
    /// The process has held its lock since the round began.
    has_kept_lock: bool,
    pub(super) lease_age_ms: u64,
    sent_deadline_ms: u64,
    round: Option<Round>,
    /// Until the watchdog fires; 0 once it has.
    reset_ms: u64,
    /// Until the leader may fence the node.
    dead_ms: u64,
    pub(super) is_fenced: bool,
    /// Another process has used the disk, or its other copy has been chosen.
    pub(super) is_replaced: bool,
    /// The storage refuses this node's writes.
    is_shut_out: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Tick,
    PauseNode,
    /// The answer to a heartbeat that was sent so many milliseconds ago.
    Ack(u64),
    Renew,
    Pet,
    RestartAgent,
    Ask,
    Read,
    Send,
    Deliver,
    Abandon,
    /// The request of an abandoned round arrives after all.
    LatePrepare,
    StopGuest,
    CompleteWrite,
    QueueWrite,
    BecomeQuiet,
    Exit,
    Fence,
    StartElsewhere,
    ChooseOtherCopy,
    Reconnect,
}

impl State {
    /// A running guest always has a write pending.
    fn run(&mut self, deadline_ms: u64) {
        (self.process, self.deadline_ms) = (Process::Runs, deadline_ms);
        (self.sends, self.write, self.has_lock) = (true, Write::Pending, true);
    }

    fn prepare(&mut self, deadline_ms: u64) {
        (self.process, self.deadline_ms, self.has_lock) = (PREPARED, deadline_ms, true);
    }

    fn unlock(&mut self, process: Process) {
        (self.process, self.has_lock, self.has_kept_lock) = (process, false, false);
    }

    fn record_deadline(&mut self, deadline_ms: u64) {
        self.sent_deadline_ms = self.sent_deadline_ms.max(deadline_ms);
    }
}

fn deadline_of(step: &mut Step) -> Option<&mut u64> {
    match step {
        Step::Prepare { deadline_ms } | Step::Resume { deadline_ms } => Some(deadline_ms),
        Step::Wait | Step::End => None,
    }
}

fn timeout_ms() -> u64 {
    Timing::default().watchdog_timeout_s() * 1000
}

impl Rules {
    /// The leader's lease time on the node's slower clock, rounded down to a tick.
    fn dead_after_ms(&self) -> u64 {
        Timing::default().lease_ms() * 5 / 6 / self.tick_ms * self.tick_ms
    }

    fn tick(&self, state: &mut State) {
        let in_round = state.round.as_mut().and_then(|round| match round {
            Round::Asked(_, deadline_ms) => deadline_ms.as_mut(),
            Round::Decided(step) | Round::Sent(step) => deadline_of(step),
        });
        let timers = [
            &mut state.deadline_ms,
            &mut state.sent_deadline_ms,
            &mut state.reset_ms,
            &mut state.dead_ms,
        ];
        for left_ms in timers.into_iter().chain(in_round) {
            *left_ms = left_ms.saturating_sub(self.tick_ms);
        }
        state.lease_age_ms =
            Timing::default().self_stop_ms().min(state.lease_age_ms + self.tick_ms);
        match state.process {
            _ if state.reset_ms == 0 => *state = State::default(),
            _ if state.deadline_ms > 0 => {}
            Process::Runs if self.isolates() => {
                state.process = Process::Isolated(Stage::Draining);
                state.has_lock = !self.errs(Mistake::UnlocksBeforeDraining);
            }
            Process::Runs => state.process = Process::Exiting,
            PREPARED => state.unlock(QUIET),
            _ => {}
        }
    }

    fn renew(&self, state: &mut State, deadline_ms: u64) {
        state.record_deadline(deadline_ms);
        match state.process {
            Process::Runs | PREPARED => state.deadline_ms = state.deadline_ms.max(deadline_ms),
            QUIET if self.errs(Mistake::RenewalResumes) => state.run(deadline_ms),
            _ => {}
        }
    }

    /// Takes the round one step further.
    fn advance(&self, state: &mut State) -> Option<Round> {
        match (state.round, state.process) {
            (None, Process::Isolated(stage)) => {
                state.has_kept_lock = stage == Stage::Prepared;
                Some(Round::Asked(stage, deadline_ms(state)))
            }
            (None | Some(Round::Decided(Step::Wait)), _) => None,
            (Some(Round::Asked(stage, deadline_ms)), _) => {
                Some(Round::Decided(self.decide(state, stage, deadline_ms)))
            }
            (Some(Round::Decided(mut step)), _) => {
                if let Some(deadline_ms) = deadline_of(&mut step) {
                    state.record_deadline(*deadline_ms);
                }
                Some(Round::Sent(step))
            }
            (Some(Round::Sent(step)), _) => {
                self.deliver(state, step);
                None
            }
        }
    }

    fn deliver(&self, state: &mut State, step: Step) {
        let has_kept_lock = state.has_kept_lock || self.errs(Mistake::IgnoresUnlocking);
        match (step, state.process) {
            (Step::Prepare { deadline_ms: left_ms @ 1.. }, QUIET) => {
                state.prepare(left_ms);
                if self.errs(Mistake::ReadsOnlyBeforeLocking) {
                    state.run(left_ms);
                }
            }
            (Step::Resume { deadline_ms: left_ms }, PREPARED)
                if has_kept_lock && self.is_in_time(left_ms) =>
            {
                state.run(left_ms);
            }
            (Step::End, _) => (state.process, state.deadline_ms) = (Process::Exiting, 0),
            _ => {}
        }
    }

    fn can_disturb(&self, state: &State) -> bool {
        state.sends
            || self.has_dma && state.process != Process::Gone
            || state.write != Write::None && !state.is_shut_out
    }
}

impl Model for Rules {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let (reset_ms, dead_ms) = (timeout_ms(), self.dead_after_ms());
        let mut state = State { reset_ms, dead_ms, ..State::default() };
        state.run(Timing::default().self_stop_ms());
        state.record_deadline(state.deadline_ms);
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // A node that has been reset can do no more harm.
        if state.reset_ms == 0 {
            return;
        }
        let State { process, write, round, .. } = *state;
        let (has_expired, is_pending) = (process != Process::Runs, write == Write::Pending);
        let (fences, queues) =
            (self.storage == Storage::Fences, self.storage == Storage::MayWriteLate);
        let drains = process == Process::Isolated(Stage::Draining);
        let possible = [
            (Action::Tick, true),
            (Action::PauseNode, self.is_virtual),
            (Action::Ack(0), true),
            (Action::Ack(Timing::default().pet_limit_ms()), true),
            (Action::Renew, true),
            (Action::Pet, self.may_pet(state)),
            (Action::RestartAgent, true),
            (Action::Ask, round.is_none()),
            (Action::Read, matches!(round, Some(Round::Asked(..)))),
            (Action::Send, matches!(round, Some(Round::Decided(_)))),
            (Action::Deliver, matches!(round, Some(Round::Sent(_)))),
            (Action::Abandon, round.is_some()),
            (Action::LatePrepare, process == QUIET && state.sent_deadline_ms > 0),
            (Action::StopGuest, has_expired && state.sends),
            (Action::CompleteWrite, has_expired && write != Write::None && !state.is_shut_out),
            (Action::QueueWrite, has_expired && is_pending && queues),
            (Action::BecomeQuiet, drains && self.is_quiet(state)),
            (Action::Exit, process == Process::Exiting && !state.sends && (!is_pending || fences)),
            (Action::Fence, state.dead_ms == 0),
            (Action::StartElsewhere, state.is_fenced && !(self.is_virtual && state.has_lock)),
            (Action::ChooseOtherCopy, fences && process == QUIET),
            (Action::Reconnect, state.is_shut_out && self.may_reconnect(state)),
        ];
        actions.extend(possible.into_iter().filter(|(_, is)| *is).map(|(action, _)| action));
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = *before;
        match action {
            Action::Tick => self.tick(&mut state),
            Action::PauseNode => state.dead_ms = 0,
            Action::Ack(age_ms) => {
                state.lease_age_ms = state.lease_age_ms.min(age_ms);
                if !state.is_fenced {
                    state.dead_ms = state.dead_ms.max(self.dead_after_ms() - age_ms);
                }
            }
            Action::Renew => self.renew(&mut state, deadline_ms(before)?),
            Action::Pet => state.reset_ms = timeout_ms(),
            Action::RestartAgent => {
                state.lease_age_ms = Timing::default().self_stop_ms();
                state.round = state.round.filter(|round| matches!(round, Round::Sent(_)));
            }
            Action::Ask | Action::Read | Action::Send | Action::Deliver => {
                state.round = self.advance(&mut state);
            }
            Action::Abandon => state.round = None,
            Action::LatePrepare => state.prepare(before.sent_deadline_ms),
            Action::StopGuest => state.sends = false,
            Action::CompleteWrite => state.write = Write::None,
            Action::QueueWrite => state.write = Write::Queued,
            Action::BecomeQuiet => state.unlock(QUIET),
            Action::Exit => {
                state.unlock(Process::Gone);
                if state.write == Write::Pending {
                    state.write = Write::None;
                }
            }
            Action::Fence => state.is_fenced = true,
            Action::StartElsewhere | Action::ChooseOtherCopy => {
                (state.is_replaced, state.is_shut_out) = (true, self.storage == Storage::Fences);
            }
            Action::Reconnect => state.is_shut_out = false,
        }
        state.has_kept_lock &= state.round.is_some();
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_WRITER, |rules: &Self, state: &State| {
                !(state.is_replaced && rules.can_disturb(state))
            }),
            Property::sometimes(FAILS_OVER, |_, state: &State| state.is_replaced),
            Property::sometimes(SURVIVES_FAILOVER, |_, state: &State| {
                state.is_fenced && state.is_replaced && state.process == QUIET
            }),
            Property::sometimes(RESUMES, |rules: &Self, state: &State| {
                let next = || rules.next_state(state, Action::Deliver);
                state.process == PREPARED && next().is_some_and(|it| it.process == Process::Runs)
            }),
            Property::sometimes(ENDS, |_, state: &State| {
                state.round == Some(Round::Sent(Step::End))
            }),
        ]
    }
}
