//! Whether this node is going down, which decides whether the reconciler may still start VMs.
//! `maintenance` sets this state.

use ha_manager::owner::Step;
use proto::record::AbsenceKind;

/// Which guests to shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guests {
    Ha,
    WithoutHa,
}

impl Guests {
    pub fn includes(self, ha: bool) -> bool {
        ha == (self == Self::Ha)
    }
}

/// What the agent knows of its own departure. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Departure(std::sync::Arc<std::sync::Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    leaving: Option<AbsenceKind>,
    closed: bool,
    /// HA VMs that are being started.
    starting: usize,
    /// It has taken back the absence of its last life.
    arrived: bool,
    /// The guests that are being shut down with the machine.
    suspended: Suspended,
    /// The agent is ending: the departure cannot be called off.
    is_final: bool,
    /// This node's task of a `cluster shutdown`.
    cluster_task: Option<String>,
    /// That task needs the other nodes no more.
    is_ready: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Suspended {
    ha: bool,
    without_ha: bool,
}

impl Departure {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// The machine is to go down; `false`: it goes already.
    pub fn begin(&self, kind: AbsenceKind) -> bool {
        let mut state = self.state();
        let begins = state.leaving.is_none();
        if begins {
            state.leaving = Some(kind);
        }
        begins
    }

    pub fn close(&self) {
        self.state().closed = true;
    }

    pub fn reopen(&self) {
        let mut state = self.state();
        state.closed &= state.cluster_task.is_some();
    }

    /// The whole cluster goes down: no VM starts here until the agent ends. `choose` gets the present
    /// task, if there is one, and returns that or a new one. It must not use this departure.
    pub fn with_cluster<E>(
        &self,
        choose: impl FnOnce(Option<&str>) -> Result<String, E>,
    ) -> Result<String, E> {
        let mut state = self.state();
        let task = choose(state.cluster_task.as_deref())?;
        state.cluster_task = Some(task.clone());
        state.leaving = Some(AbsenceKind::Shutdown);
        state.suspended = Suspended { ha: true, without_ha: true };
        (state.closed, state.is_final) = (true, true);
        Ok(task)
    }

    /// This node's task of a `cluster shutdown`.
    pub fn cluster_task(&self) -> Option<String> {
        self.state().cluster_task.clone()
    }

    /// The other nodes of a `cluster shutdown` may power off.
    pub fn set_ready(&self) {
        self.state().is_ready = true;
    }

    pub fn is_ready(&self) -> bool {
        self.state().is_ready
    }

    /// It does not go after all, or is back.
    pub fn end(&self) {
        let mut state = self.state();
        if !state.is_final {
            (state.leaving, state.closed, state.suspended) = (None, false, Suspended::default());
        }
    }

    /// The agent is ending. A `node reboot` that fails from now on must not undo that.
    pub fn make_final(&self) {
        self.state().is_final = true;
    }

    pub fn is_final(&self) -> bool {
        self.state().is_final
    }

    /// These guests are shut down with the machine from now on.
    pub fn suspend(&self, guests: Guests) {
        match guests {
            Guests::Ha => self.state().suspended.ha = true,
            Guests::WithoutHa => self.state().suspended.without_ha = true,
        }
    }

    /// Whether the reconciler must skip this step for a VM. A guest that is shut down with the machine
    /// is not started, and its power-off is not recorded: that would keep it off after the next boot.
    pub(crate) fn suspends(&self, step: Step, ha: bool) -> bool {
        let suspended = self.state().suspended;
        matches!(step, Step::Start | Step::MarkLost)
            && if ha { suspended.ha } else { suspended.without_ha }
    }

    /// Whether the whole machine goes down. If only the agent stops, guests without HA keep running.
    pub(crate) fn takes_machine_down(&self) -> bool {
        self.state().suspended.without_ha
    }

    /// Its record says that it is here.
    pub fn arrived(&self) {
        self.state().arrived = true;
    }

    /// The machine is going down.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.state().leaving.is_some()
    }

    /// To be held while an HA VM is started; `None`: none may be.
    #[must_use]
    pub fn permit(&self) -> Option<Permit<'_>> {
        let mut state = self.state();
        let may = state.arrived && !state.closed;
        may.then(|| {
            state.starting += 1;
            Permit(self)
        })
    }

    pub fn is_starting(&self) -> bool {
        self.state().starting > 0
    }
}

/// An HA VM is being started.
#[derive(Debug)]
pub struct Permit<'a>(&'a Departure);

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.state().starting -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_starts_before_it_has_arrived_or_after_it_is_clear() {
        let departure = Departure::default();
        let lets_start = || departure.permit().is_some();
        assert!(!lets_start() && !departure.is_leaving());
        departure.arrived();
        assert!(lets_start() && !departure.is_starting());
        assert!(departure.begin(AbsenceKind::Reboot));
        assert!(!departure.begin(AbsenceKind::Shutdown), "it goes already");
        assert!(lets_start() && departure.is_leaving(), "what moves in moves out again");
        let under_way = departure.permit();
        departure.close();
        assert!(!lets_start() && departure.is_starting());
        drop(under_way);
        assert!(!departure.is_starting());
        departure.end();
        assert!(lets_start() && !departure.is_leaving());
    }

    #[test]
    fn a_failed_node_reboot_does_not_undo_a_cluster_shutdown() {
        let departure = Departure::default();
        departure.arrived();
        assert_eq!(departure.with_cluster(|_| Err("no task")), Err("no task"));
        assert!(departure.permit().is_some());
        departure.with_cluster(|_| Ok::<_, ()>("1-1".to_owned())).unwrap();
        departure.reopen();
        departure.end();
        assert!(departure.permit().is_none() && departure.suspends(Step::Start, false));
    }
}
