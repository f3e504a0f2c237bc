//! Memory that a running VM is given, or loses.

use proto::{ByteSize, Name, Reason};

use crate::failure::Failure;
use crate::store::Store;
use crate::supervisor::{Launch, Supervisor};

/// Has the guest of a VM let go of memory, so that it has no more than `wanted`.
///
/// # Errors
/// `FAILED_PRECONDITION`: it cannot, or does not. It has as much as before, or has that again soon.
pub(super) async fn take(
    supervisor: &Supervisor,
    has: &Launch,
    wanted: ByteSize,
) -> Result<(), Failure> {
    let vm = &has.name;
    if wanted < has.memory_start {
        let cause = format!(
            "VM `{vm}` was started with {} of memory, and cannot have less while it runs",
            has.memory_start
        );
        return Err(Failure::new(Reason::RestartRequired, cause).with_remedy(format!(
            "stop it first (`clusterctl vm shutdown {vm}`), then change it"
        )));
    }
    supervisor.take_memory(vm, wanted.0).await.map_err(Failure::from)
}

/// Gives a VM the memory that its placement says.
///
/// # Errors
/// `FAILED_PRECONDITION`: why its guest does not have, or use, all of it yet.
pub(super) async fn give(store: &Store, supervisor: &Supervisor, vm: &Name) -> Result<(), Failure> {
    let placement = store.placement(vm).await?.ok_or_else(|| Failure::vm_not_found(vm))?;
    let bytes = placement.value.memory_bytes;
    let told = supervisor.set_memory(vm, bytes, placement.revision).await;
    match told? {
        lacks if lacks.is_empty() => Ok(()),
        lacks => Err(Failure::new(Reason::VmProcessFailed, lacks)),
    }
}
