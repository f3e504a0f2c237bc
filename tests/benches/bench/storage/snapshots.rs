//! Snapshots of running VMs with a small and a large disk, beside a bare dm-thin snapshot.

use serde::Serialize;
use tests::lab::Lab;

use super::{LIMIT, NODE, POOL, bare, idle_vm, sh, while_connected};
use crate::figures::middle;

const SMALL_MIB: u32 = 32 << 10;
const LARGE_MIB: u32 = 320 << 10;
/// New data before each snapshot.
const DATA_MIB: u32 = 4;

/// Medians.
#[derive(Debug, Serialize)]
pub(super) struct Figures {
    small_ms: f64,
    large_ms: f64,
    bare_ms: f64,
    large_to_small: f64,
    large_to_bare: f64,
}

pub(super) fn measure(lab: &Lab, rounds: u32) -> anyhow::Result<Figures> {
    let mut devices = Vec::new();
    for (vm, size_mib) in [("small", SMALL_MIB), ("large", LARGE_MIB)] {
        devices.push(idle_vm(lab, POOL, vm, size_mib)?);
        lab.wait_in_sync(NODE, vm, LIMIT)?;
    }
    devices.push(bare::thin_volume(lab, LARGE_MIB, (rounds + 1) * DATA_MIB)?);
    let mut times = [Vec::new(), Vec::new(), Vec::new()];
    for round in 1..=rounds {
        let ours = |vm: &str| format!("clusterctl vm snapshot create {vm} s{round}");
        let commands = [ours("small"), ours("large"), bare::thin_snapshot(round)];
        for ((device, command), times) in devices.iter().zip(commands).zip(&mut times) {
            let script = format!(
                "yes | dd of={device} bs={DATA_MIB}M seek={round} count=1 iflag=fullblock \
                 oflag=direct conv=fsync,nocreat,notrunc
                 udevadm settle
                 bash -ec 'began=${{EPOCHREALTIME/./}}; {{ {command}; }} >&2
                 echo $((${{EPOCHREALTIME/./}} - began))'"
            );
            let us: f64 = while_connected(lab, || sh(lab, NODE, &script))?.trim().parse()?;
            times.push(us / 1000.0);
        }
    }
    eprintln!("snapshots (small, large, bare), ms: {times:.0?}");
    let [small_ms, large_ms, bare_ms] = times.map(middle);
    let (large_to_small, large_to_bare) = (large_ms / small_ms, large_ms / bare_ms);
    Ok(Figures { small_ms, large_ms, bare_ms, large_to_small, large_to_bare })
}

pub(super) fn table(figures: &Figures) -> String {
    let Figures { small_ms, large_ms, bare_ms, large_to_small, large_to_bare } = figures;
    format!(
        "snapshot, ms: 32 GiB {small_ms:.0}, 320 GiB {large_ms:.0}, bare dm-thin {bare_ms:.0}\n  \
         320 GiB / 32 GiB {large_to_small:.2}, 320 GiB / bare {large_to_bare:.2}\n"
    )
}
