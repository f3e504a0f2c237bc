//! `ha ignore`, `ha manage`: HA leaves one VM alone, and looks after it again.

use cluster::Txn;
use ha_manager::requested::{leave_alone, look_after};
use proto::record::{Ignored, Placement, Requested};
use proto::{Name, Reason};

use super::update_placement;
use crate::access::Caller;
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::store::Store;
use crate::store::events::stamped;

/// Has HA leave a VM alone; again is fine.
///
/// # Errors
/// `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed.
pub async fn ignore(store: &Store, caller: &Caller, vm: &Name) -> Result<(), Failure> {
    let asked =
        Ignored { by: caller.user.clone(), since_unix_ms: unix_ms(), unknown: Default::default() };
    let event = stamped(&format!("ignored by HA, as {} asked", caller.user));
    let change = |placement: &mut Placement| {
        let known = placement.requested == Requested::Ignored;
        leave_alone(placement, asked.clone())
            .map_err(|denied| Failure::new(Reason::WrongState, format!("VM `{vm}`: {denied}")))?;
        if !known {
            placement.note(event.clone());
        }
        Ok(())
    };
    update_placement(store, vm, change, Txn::new).await?;
    Ok(())
}

/// Has HA look after a VM again, as it is now; again is fine. Gives what it is kept as.
///
/// # Errors
/// `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed.
pub async fn manage(store: &Store, caller: &Caller, vm: &Name) -> Result<Requested, Failure> {
    let event = stamped(&format!("managed by HA again, as {} asked", caller.user));
    let change = |placement: &mut Placement| {
        if !placement.ha {
            let cause = format!("VM `{vm}` is not highly available");
            return Err(Failure::new(Reason::HaNotEnabled, cause).with_remedy(format!(
                "enable HA with `clusterctl config set vms/{vm} ha.enabled=true`"
            )));
        }
        if placement.requested == Requested::Ignored {
            look_after(placement);
            placement.note(event.clone());
        }
        Ok(())
    };
    Ok(update_placement(store, vm, change, Txn::new).await?.value.requested)
}
