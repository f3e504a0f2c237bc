//! `vm rename`, on the VM's owner: only that node knows whether the VM's disks are being copied.

use proto::{Name, v1};

use super::{Vms, view};
use crate::access::Caller;
use crate::documents::belongings;
use crate::failure::Failure;

/// Renames a stopped VM.
pub async fn rename(vms: &Vms, caller: &Caller, vm: &Name, name: &Name) -> Result<v1::Vm, Failure> {
    let _copying = vms.operations.hold(vm).await?;
    belongings::rename(&vms.store, vm, name, &caller.user).await?;
    tracing::info!(%vm, %name, user = %caller.user, "renamed");
    view::show(vms, name).await
}
