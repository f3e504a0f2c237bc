//! Ordinary logical volumes in a volume group of this node, as the backing store of replicated disks.
//!
//! None is activated at boot. Callers do not use one name from two threads at once.

use std::path::PathBuf;

use super::{
    ACTIVATE, REPORT, Result, SKIP_ACTIVATION, lvm, mapper, misconfigured, rows, run, zero,
};
use crate::PoolUsage;

const TAG: &str = "holdfast.backing";
/// Ends the name of an LV until it is zeroed.
const UNFINISHED: &str = ".new";
const ZEROED_AT_ONCE: usize = 128 << 20;

pub fn space(vg: &str) -> Result<PoolUsage> {
    let report = run(vg, &lvm("vgs").args(REPORT).args(["-o", "vg_size,vg_free", vg]))?;
    let usage = rows::<2>(&report).find_map(|[size, free]| {
        Some(PoolUsage { capacity_bytes: size.parse().ok()?, free_bytes: free.parse().ok()? })
    });
    usage.ok_or_else(|| misconfigured(format!("`vgs {vg}` shows no size: check the volume group")))
}

/// The names and sizes of the LVs that [`create`] made.
fn list(vg: &str) -> Result<Vec<(String, u64)>> {
    let report = run(vg, &lvm("lvs").args(REPORT).args(["-o", "lv_name,lv_size,lv_tags", vg]))?;
    let own = rows::<3>(&report).filter(|[_, _, tags]| tags.split(',').any(|tag| tag == TAG));
    Ok(own.filter_map(|[name, size, _]| Some((name.to_owned(), size.parse().ok()?))).collect())
}

/// The device of an active LV. Starts no program.
pub fn active(vg: &str, lv: &str) -> Option<PathBuf> {
    mapper::active_lv(vg, lv).map(|device| device.path)
}

fn activated(vg: &str, lv: &str) -> Result<PathBuf> {
    active(vg, lv).ok_or_else(|| {
        misconfigured(format!("{vg}/{lv} is not active: check `volume_list` in /etc/lvm/lvm.conf"))
    })
}

/// Activates an LV. `None`: it does not exist.
pub fn device(vg: &str, lv: &str) -> Result<Option<PathBuf>> {
    if active(vg, lv).is_none() {
        if list(vg)?.iter().all(|(name, _)| name != lv) {
            return Ok(None);
        }
        run(vg, &lvm("lvchange").args(ACTIVATE).args([format!("{vg}/{lv}")]))?;
    }
    activated(vg, lv).map(Some)
}

/// Creates an active LV unless it exists. LVM rounds its size up to extents. With `zeroed`, which gets
/// the bytes of each step, it reads as zeros.
pub fn create(
    vg: &str,
    lv: &str,
    size_bytes: u64,
    zeroed: Option<&mut dyn FnMut(u64)>,
) -> Result<PathBuf> {
    if let Some(existing) = device(vg, lv)? {
        return Ok(existing);
    }
    remove(vg, lv)?;
    let (unfinished, size_bytes) = (format!("{lv}{UNFINISHED}"), size_bytes.next_multiple_of(4096));
    let command = lvm("lvcreate")
        .args(["--yes", "--zero", "n", "--wipesignatures", "n", "--addtag", TAG])
        .args(ACTIVATE)
        .args(SKIP_ACTIVATION)
        .args([format!("--size={size_bytes}b"), format!("--name={unfinished}"), vg.to_owned()]);
    run(vg, &command)?;
    let device = activated(vg, &unfinished)?;
    let sectors = device.file_name().and_then(|name| {
        let path = format!("/sys/block/{}/size", name.to_str()?);
        std::fs::read_to_string(path).ok()?.trim().parse::<u64>().ok()
    });
    if let Some(zeroed) = zeroed {
        let end = sectors.map_or(size_bytes, |sectors| sectors * 512);
        for start in (0..end).step_by(ZEROED_AT_ONCE) {
            let length = (end - start).min(ZEROED_AT_ONCE as u64);
            zero(&device, start, start + length)?;
            zeroed(length);
        }
    }
    run(vg, &lvm("lvrename").args([vg, unfinished.as_str(), lv]))?;
    Ok(device)
}

/// Makes an active LV at least `to_bytes` long, and zeroes it from `from_bytes` to there.
pub fn grow(vg: &str, lv: &str, from_bytes: u64, to_bytes: u64) -> Result<()> {
    if list(vg)?.iter().any(|(name, size_bytes)| name == lv && *size_bytes < to_bytes) {
        run(vg, &lvm("lvextend").args([format!("--size={to_bytes}b"), format!("{vg}/{lv}")]))?;
    }
    zero(&activated(vg, lv)?, from_bytes, to_bytes)
}

/// Idempotent.
pub fn remove(vg: &str, lv: &str) -> Result<()> {
    for (name, _) in list(vg)? {
        if name == lv || name.strip_suffix(UNFINISHED) == Some(lv) {
            run(vg, &lvm("lvremove").args(["--yes"]).args([format!("{vg}/{name}")]))?;
        }
    }
    Ok(())
}
