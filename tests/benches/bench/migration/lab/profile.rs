//! Where a node's CPU time goes during a migration, from `/proc` before and after it.

use std::fmt::Write as _;

use anyhow::Context;
use serde::Serialize;
use tests::lab::Lab;

const MS_PER_TICK: u64 = 10;
const PARTS: [&str; 5] = ["VMM, kernel", "softirq", "vCPU", "agent", "idle"];

/// Milliseconds of each of [`PARTS`].
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Cpu([u64; 5]);

impl Cpu {
    /// Since the node's boot.
    pub(super) fn read(lab: &Lab, node: u32) -> anyhow::Result<Self> {
        let text = lab.sh(
            node,
            "head -n 1 /proc/stat; cut -d ' ' -f 14,15 /proc/$(pidof -s node-agent)/stat",
        )?;
        let ticks: Vec<u64> = text.split_whitespace().filter_map(|it| it.parse().ok()).collect();
        let [user, nice, system, idle, iowait, irq, softirq, _, guest, guest_nice, own, kernel] =
            ticks.try_into().ok().with_context(|| format!("unexpected CPU times: {text}"))?;
        let (vcpu, agent) = (guest + guest_nice, own + kernel);
        let rest = (user + nice + system).saturating_sub(vcpu + agent);
        Ok(Self([rest, irq + softirq, vcpu, agent, idle + iowait].map(|it| it * MS_PER_TICK)))
    }

    pub(super) fn since(self, before: Self) -> Self {
        Self(std::array::from_fn(|part| self.0[part].saturating_sub(before.0[part])))
    }
}

/// One node during one migration.
#[derive(Debug, Serialize)]
pub(super) struct Line {
    pub(super) node: String,
    pub(super) ms: Cpu,
}

pub(super) fn table(lines: &[Line]) -> String {
    let mut text = format!("{:<30}", "CPU time of one more round, ms");
    text.extend(PARTS.map(|part| format!("{part:>13}")));
    for Line { node, ms } in lines {
        let _ = write!(text, "\n{node:<30}");
        text.extend(ms.0.map(|ms| format!("{ms:>13}")));
    }
    text
}
