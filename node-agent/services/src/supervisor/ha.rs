//! HA begins to look after a VM that runs, or ends to.
//!
//! Who rests on this is the leader: it starts the VMs whose placements say `ha` elsewhere once the lease of their
//! node is over. So the placement says it last, and unsays it first:
//!
//! ```text
//!  on   state file, renewals, watchdog ─► disks written through ─► deadline ─► the placement says `ha`
//!  off  the placement says `ha` no more ─► no deadline ─► state file, renewals, watchdog
//! ```
//!
//! Invariant: while a VM's placement says `ha`, its process has the deadline of its node's lease (but while HA is
//! disarmed: see `binding`), what it writes is on the storage when it is complete, and each agent of the node
//! knows. Wherever that is cut off, the process is bound for nothing, which costs little and is found: see
//! `crate::vms::bind`.

use std::sync::atomic::Ordering;

use proto::Name;
use tonic::Status;

use super::client::{ANSWER_TIMEOUT, FLUSH_TIMEOUT};
use super::{Live, Supervisor, VmError};

impl Supervisor {
    /// Has the node lease bind a running VM's process, and returns once it does. `lease` gives the deadline
    /// of the moment (`CLOCK_BOOTTIME`, nanoseconds).
    ///
    /// # Errors
    /// [`VmError`]: the process may be bound all the same; [`Self::end_ha`] lets go of it.
    pub async fn begin_ha(
        &self,
        name: &Name,
        lease: impl Fn() -> Option<u64>,
    ) -> Result<(), VmError> {
        let live = self.live(name)?;
        let _telling = live.telling.lock().await;
        live.must_have_its_memory().await?;
        // What is counted among the HA VMs ends where there is none.
        self.fresh(&live, &lease)?;
        live.files.change_state(|state| state.ha = true)?;
        self.shared.deadlines.add(name, live.files.deadline_socket());
        live.ha.store(true, Ordering::Release);
        // The storage may take longer than a lease lasts: the deadline is given after that.
        live.tell_binding(true, None, FLUSH_TIMEOUT).await?;
        let deadline_ns = self.fresh(&live, &lease)?;
        live.tell_binding(true, Some(deadline_ns), ANSWER_TIMEOUT).await?;
        // Should HA be disarmed, it has not heard of that.
        live.binding.store(0, Ordering::Release);
        Ok(())
    }

    /// The lease's deadline, if enough is left of it. As for one that is started: until it is counted, the watchdog is
    /// petted as if it were not here.
    fn fresh(&self, live: &Live, lease: impl Fn() -> Option<u64>) -> Result<u64, VmError> {
        let deadline_ns = lease().filter(|at| self.has_start_margin(Some(*at)));
        deadline_ns.ok_or_else(|| {
            let why = "this node holds no fresh lease from the cluster's leader: try again";
            live.refused("binding it to the node lease", Status::unavailable(why))
        })
    }

    /// Lets go of a process: no lease ends it any more. Only once no placement can say `ha` by what was
    /// asked for before.
    ///
    /// # Errors
    /// [`VmError`]: it may still be bound.
    pub async fn end_ha(&self, name: &Name) -> Result<(), VmError> {
        let live = self.live(name)?;
        let _telling = live.telling.lock().await;
        live.tell_binding(false, None, ANSWER_TIMEOUT).await?;
        live.ha.store(false, Ordering::Release);
        self.shared.deadlines.remove(name);
        live.files.change_state(|state| state.ha = false)
    }

    /// Whether HA leaves the VM alone at present: then it is not ended for hanging.
    pub fn leave_alone(&self, name: &Name, alone: bool) {
        if let Ok(live) = self.live(name) {
            live.left_alone.store(alone, Ordering::Relaxed);
        }
    }
}

impl Live {
    /// An HA VM that waits for memory of the node that it came from is ended soon, to be started again. One that is about
    /// to become highly available would be ended, and no more.
    async fn must_have_its_memory(&self) -> Result<(), VmError> {
        let refused = |why: &str| {
            let action = "binding it to the node lease";
            Err(self.refused(action, Status::unavailable(why)))
        };
        match self.refresh().await.map(|status| status.missing_bytes) {
            Some(0) => Ok(()),
            Some(_) => refused(
                "some of its memory is still on the node that it came from: try again when all of it is here",
            ),
            None => refused("its process does not answer: try again"),
        }
    }

    pub(super) fn is_ha(&self) -> bool {
        self.ha.load(Ordering::Acquire)
    }

    pub(super) fn is_left_alone(&self) -> bool {
        self.left_alone.load(Ordering::Relaxed)
    }
}
