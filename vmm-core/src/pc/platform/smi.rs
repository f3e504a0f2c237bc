//! The fw_cfg files by which firmware asks that an SMI reach all vCPUs.
//!
//! Firmware reads the supported features, writes those that it wants, and selects `features-ok`. That file becomes 1 if the
//! request is valid, and the request is read-only from then until reset. The files are the whole state of the negotiation.
//!
//! Facts: EDK2's OvmfPkg/SmmControl2Dxe/SmiFeatures.c, and QEMU's hw/isa/lpc_ich9.c.

use super::fw_cfg::FwCfg;

const SUPPORTED: &str = "etc/smi/supported-features";
const REQUESTED: &str = "etc/smi/requested-features";
const ACCEPTED: &str = "etc/smi/features-ok";
/// The other features are for vCPU hot-plug, which a machine with SMM does not have.
const BROADCAST: u64 = 1;

/// The files at power-on.
pub(super) fn files() -> [(String, Vec<u8>); 3] {
    [
        (SUPPORTED.to_owned(), BROADCAST.to_le_bytes().to_vec()),
        (REQUESTED.to_owned(), vec![0; 8]),
        (ACCEPTED.to_owned(), vec![0]),
    ]
}

fn requested(fw_cfg: &FwCfg) -> Option<u64> {
    fw_cfg.content(REQUESTED)?.first_chunk::<8>().copied().map(u64::from_le_bytes)
}

fn is_accepted(fw_cfg: &FwCfg) -> bool {
    matches!(fw_cfg.content(ACCEPTED), Some([1]))
}

/// Whether the selected file is the request, and may still be written.
pub(super) fn is_writable(fw_cfg: &FwCfg) -> bool {
    fw_cfg.is_selected(REQUESTED) && !is_accepted(fw_cfg)
}

/// Call it after each selection.
pub(super) fn handle_selection(fw_cfg: &mut FwCfg) {
    if fw_cfg.is_selected(ACCEPTED)
        && requested(fw_cfg).is_some_and(|features| features & !BROADCAST == 0)
        && let Some(file) = fw_cfg.file(ACCEPTED)
    {
        *file = vec![1];
    }
}

pub(super) fn is_broadcast(fw_cfg: &FwCfg) -> bool {
    is_accepted(fw_cfg) && requested(fw_cfg) == Some(BROADCAST)
}
