//! `ha ignore`, `ha manage`: HA leaves one VM alone, and looks after it again.

use ha_manager::requested::{leave_alone, look_after};
use proto::Name;
use proto::record::{Ignored, Placement, Requested};
use tonic::Status;

use crate::access::Caller;
use crate::host::clock::unix_ms;
use crate::node::Node;
use crate::store::events::stamped;

/// Has HA leave a VM alone; again is fine.
///
/// # Errors
/// `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed.
pub async fn ignore(node: &Node, caller: &Caller, vm: &Name) -> Result<(), Status> {
    let asked = Ignored { by: caller.user.clone(), since_unix_ms: unix_ms() };
    let event = stamped(&format!("HA leaves it alone, as {} asked", caller.user));
    let change = |placement: &mut Placement| {
        let known = placement.requested == Requested::Ignored;
        leave_alone(placement, asked.clone()).map_err(|denied| format!("VM `{vm}`: {denied}"))?;
        if !known {
            placement.note(event.clone());
        }
        Ok(())
    };
    node.store.update_placement(vm, change).await?;
    Ok(())
}

/// Has HA look after a VM again, as it is now; again is fine. Gives what it is kept as.
///
/// # Errors
/// `NOT_FOUND`, `FAILED_PRECONDITION`: nothing was changed.
pub async fn manage(node: &Node, caller: &Caller, vm: &Name) -> Result<Requested, Status> {
    let event = stamped(&format!("HA looks after it again, as {} asked", caller.user));
    let change = |placement: &mut Placement| {
        if !placement.ha {
            return Err(format!(
                "VM `{vm}` is not highly available: `clusterctl config set vms/{vm} ha.enabled=true`"
            ));
        }
        if placement.requested == Requested::Ignored {
            look_after(placement);
            placement.note(event.clone());
        }
        Ok(())
    };
    Ok(node.store.update_placement(vm, change).await?.value.requested)
}
