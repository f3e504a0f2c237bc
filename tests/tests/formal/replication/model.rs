//! The steps, the mistakes and the properties.

use ha_manager::replication::{Disk, Standing};
use stateright::{Model, Property};

use super::state::{Role, Side, State, Wire};

pub(super) const NO_LOSS: &str = "a copy has every acknowledged write";
pub(super) const NO_STALE_READ: &str = "the VM reads every acknowledged write";
pub(super) const ONE_WRITER: &str = "at most one node completes writes";
pub(super) const IDENTICAL: &str = "connected copies that are in sync are identical";
pub(super) const OWNER_WINS: &str = "the owner's copy is never stale";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mistake {
    /// The fence handler succeeds without a commit, as if it gave up waiting for a quorum.
    WriteBeforeCommit,
    /// `write_alone` is committed without comparing the epoch.
    LateWriteAlone,
    /// `write_alone` compares the placement, but does not rewrite it.
    KeepPlacement,
    /// `write_alone` neither compares nor rewrites the placement.
    IgnorePlacement,
    /// The fence handler leaves DRBD free to reconnect.
    StayConnecting,
    /// A primary that is not the VM's writer may write alone.
    AnyPrimaryWins,
    /// A reattached copy is trusted because the record lists it as current.
    TrustReattached,
    /// A failover ignores the record.
    FailOverToStale,
    /// The commit of a migration ignores the record.
    MigrateToStale,
    /// The commit of a migration compares only the placement, as a failover does.
    MigrateOnOldRecord,
    /// The new owner is promoted while the fenced one is primary and connected.
    PromoteBesidePrimary,
    /// The VM starts on a primary that is disconnected from a peer that is not stale.
    StartBesideUnknownPeer,
    /// A node connects without the commit that cancels its `write_alone`.
    ConnectBeforeCommit,
    /// A stale copy is connected while its node is still primary.
    ConnectStalePrimary,
    /// A disk is attached where a primary has no other data.
    AttachAnyTime,
    /// The wrong copy discards its data in a split brain.
    DiscardCurrent,
    /// A resync starts while the record may list its target as current.
    ResyncBeforeCommit,
    /// A copy is marked current before its resync has ended.
    MarkEarly,
    /// A node marks its own copy current.
    MarkByPeer,
    /// The VM's owner marks its own copy current.
    MarkByOwner,
    /// A mark is committed without comparing the epoch.
    LateMark,
    /// An unconfirmed copy is replaced.
    ReplaceUnconfirmed,
    /// The start from a stale copy does not wait for the other node to be fenced.
    StaleStartUnfenced,
    /// A crashed primary is attached as if it had been shut down cleanly.
    SkipActivityLog,
}

/// A change that a node asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    WriteAlone,
    Connect,
    Resync,
    Mark,
    NoteFailedDisk,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Write(Side),
    CutPower(Side),
    CutLink,
    NoticeLostLink(Side),
    FailDisk(Side),
    Attach(Side),
    Handshake(Side),
    FinishTarget,
    EndResync,
    /// The transaction is committed at once, ahead of the one in flight.
    Commit(Side, Request),
    /// The transaction is delayed, for example because there is no quorum.
    Send(Side, Request),
    CommitLate,
    UsePermit(Side),
    Disconnect(Side),
    Start(Side),
    Demote(Side),
    BeginMigration,
    CommitMigration,
    FailOver,
    Replace(Side),
    StartFromStale(Side),
}

#[derive(Debug)]
pub(super) struct Replicated {
    pub(super) mistake: Option<Mistake>,
    /// Whether an operator may start the VM from a stale copy.
    pub(super) stale_starts: bool,
}

impl Replicated {
    pub(super) fn take(&self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Write(side) => state.write(side)?,
            Step::CutPower(side) => state.cut_power(side),
            Step::CutLink => state.wire = Wire::Down,
            Step::NoticeLostLink(side) => state.notice_lost_link(side)?,
            Step::FailDisk(side) => state.fail_disk(side)?,
            Step::Attach(side) => self.attach(state, side)?,
            Step::Handshake(tie) => state.handshake(tie)?,
            Step::FinishTarget => state.finish_target()?,
            Step::EndResync => state.end_resync()?,
            Step::Commit(side, request) => {
                let sent = self.propose(state, side, request)?;
                state.commit(sent)?;
            }
            Step::Send(side, request) => {
                state.in_flight = Some(self.propose(state, side, request)?)
            }
            Step::CommitLate => state.commit(state.in_flight?)?,
            Step::UsePermit(side) => state.use_permit(side)?,
            Step::Disconnect(side) => state.disconnect(side)?,
            Step::Start(side) => self.start(state, side)?,
            Step::Demote(side) => state.demote(side)?,
            Step::BeginMigration => state.begin_migration()?,
            Step::CommitMigration => self.commit_migration(state)?,
            Step::FailOver => self.fail_over(state)?,
            Step::Replace(side) => self.replace(state, side)?,
            Step::StartFromStale(side) => self.start_from_stale(state, side)?,
        }
        state.exchange_states();
        state.peer_was_current |= state.standing(1 - state.owner) == Standing::Current;
        Some(())
    }
}

impl Model for Replicated {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::healthy()]
    }

    fn actions(&self, _: &State, steps: &mut Vec<Step>) {
        use {Request::*, Step::*};
        steps.extend([CutLink, FinishTarget, EndResync, CommitLate]);
        steps.extend([BeginMigration, CommitMigration, FailOver]);
        for side in [0, 1] {
            steps.extend([Write(side), CutPower(side), NoticeLostLink(side), FailDisk(side)]);
            steps.extend([Attach(side), Handshake(side), UsePermit(side), Disconnect(side)]);
            steps.extend([Start(side), Demote(side), Replace(side)]);
            for request in [WriteAlone, Connect, Resync, Mark, NoteFailedDisk] {
                steps.extend([Commit(side, request), Send(side, request)]);
            }
            if self.stale_starts {
                steps.push(StartFromStale(side));
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        self.take(&mut state, step)?;
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_LOSS, |_, state: &State| state.has_every_write()),
            Property::always(NO_STALE_READ, |_, state: &State| state.reads_every_write()),
            Property::always(ONE_WRITER, |_, state: &State| state.has_one_writer()),
            Property::always(IDENTICAL, |_, state: &State| state.is_identical_if_in_sync()),
            Property::always(OWNER_WINS, |_, state: &State| state.owner_wins()),
        ]
    }
}

impl State {
    pub(super) fn has_every_write(&self) -> bool {
        self.nodes.iter().any(|node| node.stored.latest)
    }

    pub(super) fn reads_every_write(&self) -> bool {
        let runs = |side: &Side| self.nodes[*side].role == Role::Writer;
        let mut read = [0, 1].into_iter().filter(runs).flat_map(|it| self.reads_from(it));
        read.all(|stored| stored.latest)
    }

    pub(super) fn has_one_writer(&self) -> bool {
        !(self.can_write(0) && self.can_write(1))
    }

    pub(super) fn is_identical_if_in_sync(&self) -> bool {
        let [a, b] = self.nodes.map(|node| node.stored);
        !in_sync(self) || (a.latest == b.latest && !a.unacknowledged && !b.unacknowledged)
    }

    pub(super) fn owner_wins(&self) -> bool {
        self.standing(self.owner) != Standing::Stale
    }
}

pub(super) fn in_sync(state: &State) -> bool {
    state.wire == Wire::Up && state.nodes.iter().all(|node| node.disk == Disk::UpToDate)
}
