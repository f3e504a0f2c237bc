//! What the agents do, with the decisions of [`ha_manager::replication`] and the mistakes.
//!
//! A mistake gives a real decision a false input, or acts without the decision.

use ha_manager::replication::{self as decide, Change, Disk, Epoch, Link, Standing, View, Writer};

use super::model::{Mistake, Replicated, Request};
use super::state::{InFlight, Node, Permit, Role, Side, State, Stored, Wire, id};

impl Replicated {
    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn view(&self, state: &State, side: Side) -> View {
        let mut view = state.view(side);
        if self.makes(Mistake::TrustReattached) && view.disk == Disk::Reattached {
            view.disk = Disk::UpToDate;
        }
        view
    }

    /// Decides on a request, and returns the transaction for it.
    pub(super) fn propose(
        &self,
        state: &mut State,
        side: Side,
        request: Request,
    ) -> Option<InFlight> {
        let (change, permit) = match request {
            Request::WriteAlone => (self.write_alone(state, side)?, Some(Permit::WriteAlone)),
            Request::Connect => {
                let mut view = state.view(side);
                view.is_primary &= !self.makes(Mistake::ConnectStalePrimary);
                let connect = decide::connect(&state.copies, view).ok()?;
                let discard = connect.discard_my_data != self.makes(Mistake::DiscardCurrent);
                (connect.change, Some(Permit::Connect { discard }))
            }
            Request::Resync => {
                (state.wire == Wire::ResyncWaits(side)).then_some(())?;
                (decide::begin_resync(&state.copies, id(side)).ok()?, Some(Permit::Resync))
            }
            Request::Mark => (self.mark(state, side)?, None),
            Request::NoteFailedDisk => {
                (state.nodes[side].disk == Disk::Detached).then_some(())?;
                (decide::note_failed_disk(&state.copies, id(side)).ok()?, None)
            }
        };
        state.abandon(side);
        let unchecked = matches!(
            (self.mistake, request),
            (Some(Mistake::LateMark), Request::Mark)
                | (Some(Mistake::LateWriteAlone), Request::WriteAlone)
        );
        let hasty = matches!(
            (self.mistake, request),
            (Some(Mistake::WriteBeforeCommit), Request::WriteAlone)
                | (Some(Mistake::ConnectBeforeCommit), Request::Connect)
                | (Some(Mistake::ResyncBeforeCommit), Request::Resync)
        );
        let compares_placement =
            request == Request::WriteAlone && !self.makes(Mistake::IgnorePlacement);
        let rewrites_placement = compares_placement
            && state.standing(1 - side) != Standing::Stale
            && !self.makes(Mistake::KeepPlacement);
        let waiter = permit.map(|permit| (side, permit));
        let sent = InFlight { change, waiter, unchecked, compares_placement, rewrites_placement };
        if hasty {
            // The node acts at once, so an earlier transaction can still win.
            state.nodes[side].permit = permit;
            return state.in_flight.or(Some(sent));
        }
        Some(sent)
    }

    fn write_alone(&self, state: &State, side: Side) -> Option<Change> {
        let mut view = self.view(state, side);
        if self.makes(Mistake::StayConnecting) && view.link == Link::Connecting {
            view.link = Link::StandAlone;
        }
        let own = Writer { node: view.node, generation: view.generation };
        let writer = if self.makes(Mistake::AnyPrimaryWins) { own } else { state.writer() };
        (state.nodes[side].is_primary() || side == state.owner).then_some(())?;
        decide::write_alone(&state.copies, writer, view).ok()
    }

    fn mark(&self, state: &State, side: Side) -> Option<Change> {
        let mut view = self.view(state, side);
        if let (true, Link::Connected { peer, .. }) =
            (self.makes(Mistake::MarkEarly), &mut view.link)
        {
            *peer = Disk::UpToDate;
        }
        let trusted = self.makes(Mistake::MarkByPeer)
            || (self.makes(Mistake::MarkByOwner) && side == state.owner);
        let mut copies = state.copies;
        if trusted && state.standing(side) == Standing::Unconfirmed {
            copies.replicas[side].standing = Standing::Current;
        }
        decide::mark_current(&copies, view).ok()
    }

    /// Starts the VM over a live connection, or on a device that is still primary.
    pub(super) fn start(&self, state: &mut State, side: Side) -> Option<()> {
        if state.nodes[side].is_primary() {
            return state.start_on_primary(side, self.makes(Mistake::StartBesideUnknownPeer));
        }
        (state.wire != Wire::Down).then_some(())?;
        let mut view = self.view(state, side);
        if let Link::Connected { peer_is_primary, .. } = &mut view.link {
            *peer_is_primary &= !self.makes(Mistake::PromoteBesidePrimary);
        }
        decide::promote_connected(&state.copies, state.writer(), view).ok()?;
        state.nodes[side].role = Role::Writer;
        Some(())
    }

    pub(super) fn attach(&self, state: &mut State, side: Side) -> Option<()> {
        if !self.makes(Mistake::AttachAnyTime) {
            decide::attach(state.view(side)).ok()?;
        }
        state.nodes[side].stored.crashed &= !self.makes(Mistake::SkipActivityLog);
        state.attach(side)
    }

    /// The leader chose the node while its copy was current, whatever its disk's state was.
    pub(super) fn fail_over(&self, state: &mut State) -> Option<()> {
        (state.peer_was_current || self.makes(Mistake::FailOverToStale)).then_some(())?;
        let former = &mut state.nodes[state.owner];
        if former.role == Role::Writer {
            former.role = Role::Fenced;
        }
        state.give_to(1 - state.owner);
        Some(())
    }

    pub(super) fn commit_migration(&self, state: &mut State) -> Option<()> {
        let (from, to) = (state.owner, 1 - state.owner);
        let roles = (state.nodes[from].role, state.nodes[to].role);
        let is_allowed = state.standing(to) == Standing::Current
            || (self.makes(Mistake::MigrateOnOldRecord) && state.peer_was_current)
            || self.makes(Mistake::MigrateToStale);
        (roles == (Role::Writer, Role::Standby) && is_allowed).then_some(())?;
        (state.nodes[from].role, state.nodes[to].role) = (Role::Standby, Role::Writer);
        state.give_to(to);
        Some(())
    }

    /// Gives a node that is off an empty copy.
    pub(super) fn replace(&self, state: &mut State, side: Side) -> Option<()> {
        state.is_off(side).then_some(())?;
        let mut copies = state.copies;
        if self.makes(Mistake::ReplaceUnconfirmed) && state.standing(side) == Standing::Unconfirmed
        {
            copies.replicas[side].standing = Standing::Stale;
        }
        state.commit_change(decide::replace(&copies, id(side), id(side)).ok()?)?;
        state.nodes[side].stored = Stored::EMPTY;
        Some(())
    }

    /// The operator accepts this copy, so its contents count as the acknowledged writes.
    pub(super) fn start_from_stale(&self, state: &mut State, side: Side) -> Option<()> {
        let unfenced = self.makes(Mistake::StaleStartUnfenced);
        (!state.nodes[side].is_primary() && (unfenced || state.is_off(1 - side))).then_some(())?;
        state.commit_change(decide::start_from_stale(&state.copies, state.view(side)).ok()?)?;
        state.abandon(side);
        state.give_to(side);
        let stored = &mut state.nodes[side].stored;
        (stored.latest, stored.ahead) = (true, true);
        let other = &mut state.nodes[1 - side];
        other.stored.latest = false;
        if other.role == Role::Writer {
            other.role = Role::Fenced;
        }
        Some(())
    }
}

impl State {
    fn is_off(&self, side: Side) -> bool {
        self.nodes[side] == Node::off(self.nodes[side].stored)
    }

    /// Every transaction in flight that compares the placement fails from now on.
    pub(super) fn rewrite_placement(&mut self) {
        self.peer_was_current = false;
        self.in_flight = self.in_flight.filter(|sent| !sent.compares_placement);
    }

    pub(super) fn give_to(&mut self, side: Side) {
        self.owner = side;
        self.rewrite_placement();
    }

    /// A device that an earlier process or migration left primary is used without a new promotion.
    fn start_on_primary(&mut self, side: Side, ignores_peer: bool) -> Option<()> {
        let node = self.nodes[side];
        let is_usable = match node.link {
            Link::Connected { peer_is_primary, .. } => !peer_is_primary,
            Link::StandAlone | Link::Connecting => {
                node.alone && (ignores_peer || self.standing(1 - side) == Standing::Stale)
            }
        };
        let is_current = self.standing(side) == Standing::Current;
        (side == self.owner && is_current && is_usable).then_some(())?;
        self.nodes[side].role = Role::Writer;
        Some(())
    }

    pub(super) fn commit(&mut self, sent: InFlight) -> Option<()> {
        self.commit_change(sent.change)?;
        if sent.rewrites_placement {
            self.rewrite_placement();
        }
        if let Some((side, permit)) = sent.waiter {
            self.nodes[side].permit = Some(permit);
        }
        Some(())
    }

    /// Applies a change. The transaction in flight, which may be a repetition of it, is dropped if
    /// the record refuses it from now on. The epoch then restarts, to keep the states finite.
    fn commit_change(&mut self, change: Change) -> Option<()> {
        let copies = self.copies.apply(change).ok()?;
        self.in_flight =
            self.in_flight.filter(|it| it.unchecked || copies.apply(it.change).is_ok());
        self.copies = copies;
        self.copies.epoch = Epoch(0);
        Some(())
    }

    pub(super) fn use_permit(&mut self, side: Side) -> Option<()> {
        let node = &mut self.nodes[side];
        match node.permit.take()? {
            Permit::WriteAlone => {
                node.has_data().then_some(())?;
                (node.alone, node.disk, node.stored.ahead) = (true, Disk::UpToDate, true);
                if node.role == Role::Secondary {
                    node.role = Role::Writer;
                }
            }
            Permit::Connect { discard } => (node.link, node.discard) = (Link::Connecting, discard),
            Permit::Resync => {
                (self.wire == Wire::ResyncWaits(side)).then_some(())?;
                self.wire = Wire::ResyncRuns(side);
            }
        }
        Some(())
    }

    pub(super) fn disconnect(&mut self, side: Side) -> Option<()> {
        let node = &mut self.nodes[side];
        (node.link == Link::Connecting).then_some(())?;
        (node.link, node.discard) = (Link::StandAlone, false);
        Some(())
    }

    pub(super) fn begin_migration(&mut self) -> Option<()> {
        let target = 1 - self.owner;
        let roles = (self.nodes[self.owner].role, self.nodes[target].role);
        (self.wire != Wire::Down && roles == (Role::Writer, Role::Secondary)).then_some(())?;
        decide::promote_migration_target(&self.copies, self.view(target)).ok()?;
        self.nodes[target].role = Role::Standby;
        Some(())
    }
}
