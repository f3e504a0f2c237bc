//! Ordinary logical volumes that are not zeroed, for a thin pool, which zeroes what it hands out.
//! `plain.rs` activates and removes them.

use super::{ACTIVATE, REPORT, Result, SKIP_ACTIVATION, lvm, misconfigured, rows, run};

/// The size, the free space and the extent size of a volume group, in bytes.
pub(crate) fn space(vg: &str) -> Result<[u64; 3]> {
    let command = lvm("vgs").args(REPORT).args(["-o", "vg_size,vg_free,vg_extent_size", vg]);
    let sizes = rows::<3>(&run(vg, &command)?).find_map(|[size, free, extent]| {
        Some([size.parse().ok()?, free.parse().ok()?, extent.parse().ok()?])
    });
    sizes.ok_or_else(|| misconfigured(format!("`vgs {vg}` shows no size: check the volume group")))
}

pub(crate) fn create(vg: &str, lv: &str, size_bytes: u64) -> Result<()> {
    let command = lvm("lvcreate")
        .args(["--yes", "--zero", "n", "--wipesignatures", "n", "--addtag", "holdfast.backing"])
        .args(ACTIVATE)
        .args(SKIP_ACTIVATION)
        .args([format!("--size={size_bytes}b"), format!("--name={lv}"), vg.to_owned()]);
    run(vg, &command).map(drop)
}

pub(crate) fn extend(vg: &str, lv: &str, size_bytes: u64) -> Result<()> {
    let command = lvm("lvextend").args([format!("--size={size_bytes}b"), format!("{vg}/{lv}")]);
    run(vg, &command).map(drop)
}
