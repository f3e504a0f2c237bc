//! What a device may know about, and ask of, the vCPU whose access it is serving. Devices run on
//! that vCPU's thread.

use std::cell::Cell;

thread_local! {
    static IN_SMM: Cell<bool> = const { Cell::new(false) };
    static SMI_REQUESTED: Cell<bool> = const { Cell::new(false) };
}

/// Whether the current memory write comes from system management mode.
pub(crate) fn in_smm() -> bool {
    IN_SMM.get()
}

pub(crate) fn set_in_smm(in_smm: bool) {
    IN_SMM.set(in_smm);
}

/// Sends the vCPU an SMI when its current port write is complete.
pub(crate) fn request_smi() {
    SMI_REQUESTED.set(true);
}

pub(crate) fn take_smi_request() -> bool {
    SMI_REQUESTED.take()
}
