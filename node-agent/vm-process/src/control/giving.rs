//! The source gives the VM away with one message, while its agent says that a handover record allows that.
//!
//! Invariant: giving and forbidding take the state's lock, so a process that has accepted a ban never sends the message.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use tonic::Status;

use super::{Control, Phase};

/// Whether the source may give the VM away.
#[derive(Debug)]
pub(crate) enum Permit {
    No,
    /// The migration with this ID waits for the record.
    Asked {
        id: String,
        grant: SyncSender<()>,
    },
    Granted,
}

impl Control {
    /// The receiver gets a message when the handover is allowed, and is disconnected when it is forbidden.
    pub(crate) fn ask_for_handover(&self, id: &str) -> Receiver<()> {
        let (grant, granted) = sync_channel(1);
        self.state().permit = Permit::Asked { id: id.to_owned(), grant };
        granted
    }

    /// See `SetHandover`.
    pub(crate) fn set_handover(&self, id: &str, open: bool) -> Result<(), Status> {
        let mut state = self.state();
        match (&state.phase, &state.permit) {
            (Phase::Migrated { .. }, _) => {
                return Err(Status::failed_precondition("the VM has been given to the target"));
            }
            (Phase::MovingOut { .. }, Permit::Asked { id: asked, grant })
                if open && asked == id =>
            {
                let _ = grant.try_send(());
            }
            _ if open => {
                return Err(Status::failed_precondition("the VM is not waiting for this handover"));
            }
            // If it is too late for that, `give_away` refuses.
            (Phase::MovingOut { cancel }, _) => {
                let _ = cancel.cancel();
            }
            _ => {}
        }
        state.permit = if open { Permit::Granted } else { Permit::No };
        Ok(())
    }

    /// Gives up the paused VM and its disks for good. `false`: that is no longer allowed, and nothing has changed.
    pub(crate) fn give_away(&self, id: &str) -> bool {
        let mut state = self.state();
        if !matches!((&state.phase, &state.permit), (Phase::MovingOut { .. }, Permit::Granted)) {
            return false;
        }
        state.phase = Phase::Migrated { id: id.to_owned(), serves: false };
        self.release();
        true
    }
}
