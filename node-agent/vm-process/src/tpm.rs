//! Starts a VM's swtpm and opens its TPM state, before the jail closes.

use std::sync::Arc;

use vmm_core::gate::WriteGate;
use vmm_core::pc::tpm::{Swtpm, Tpm};
use vmm_core::virtio::Image;

use super::launch::ProcessLaunch;
use super::{BoxError, jail};

/// The VM's TPM, if it has one. The process must still have one thread.
pub(super) fn open(
    process: &ProcessLaunch,
    gate: &WriteGate,
) -> Result<Option<Arc<Tpm>>, BoxError> {
    let Some(state) = &process.launch.pc.tpm else { return Ok(None) };
    let image = Image::open(&state.path, false)?.with_writer(&process.launch.writer());
    let swtpm = Swtpm::start(|command| jail::helper::confine(command, process.uid));
    let swtpm = swtpm.map_err(|error| {
        format!(
            "cannot start swtpm for the VM's TPM: {error}; install the package swtpm on this node"
        )
    })?;
    Ok(Some(Tpm::new(swtpm, image, gate.clone())))
}
