//! When a VM starts and restarts: at its node's boot, and under HA.

use super::one;
use crate::schema::table;
use crate::{LifeSign, Name, TimeSpan};

/// Two looks at the guest: one may fail for its node's sake.
const HEARTBEAT_MIN: TimeSpan = TimeSpan::from_ms(10_000);
const HEARTBEAT_MAX: TimeSpan = TimeSpan::from_ms(3_600_000);

table! {
    /// Whether and in what order the VM starts when its node boots.
    #[derive(Default)]
    pub struct StartupSpec {
        /// `true`: start the VM when its node boots, even if it was stopped. `false`: leave it
        /// stopped, even if it was running.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        on_boot: Option<bool>, otherwise "the VM starts if it was running";
        /// VMs with a lower number start first.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        order: Option<u32>, otherwise "after all VMs that have an order";
        /// Time to wait after this VM has started, before VMs later in the order start.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        delay: Option<TimeSpan>, otherwise "no delay",
            where "at most 1h" => |delay| delay.is_none_or(|it| it.as_ms() <= 3_600_000);
    }

    /// High availability (HA) settings of a VM.
    pub struct HaSpec {
        /// Restart the VM on another node if its node fails. All of the VM's files must be in
        /// shared pools.
        #[serde(default)]
        enabled: bool, default "false";
        /// VMs with a higher priority are placed and started first when memory or time is short.
        #[serde(default, skip_serializing_if = "is_zero")]
        priority: i32, default "0",
            where "-1000 to 1000" => |priority| (-1000..=1000).contains(priority);
        /// VMs that must be running before this VM starts. A listed VM that cannot run does not
        /// block this VM.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        after: Vec<Name>, default "[]", where "at most 64 VMs, without duplicates" => |after| {
            let once = |(index, name): (usize, &Name)| !after[..index].contains(name);
            after.len() <= 64 && after.iter().enumerate().all(once)
        };
        /// Readiness probe: the guest agent responds (`guest-agent`), or the VM accepts a TCP
        /// connection from its node, for example at `10.0.0.5:5432` or `[fd00::5]:5432`. VMs that
        /// list this VM in `after` wait up to 5 minutes for the probe to succeed. Without a probe,
        /// they wait only until this VM is running.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ready: Option<LifeSign>, otherwise "none";
        /// Liveness probe, in the same format as `ready`. If the guest has responded once and then
        /// does not respond for `heartbeat_limit`, it is considered hung and the VM is restarted as
        /// after a crash.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        heartbeat: Option<LifeSign>, otherwise "none";
        /// How long `heartbeat` can fail before the VM is restarted. Set it longer than a shutdown
        /// from inside the guest takes, because the guest agent stops early in the shutdown.
        /// A guest that has reported a crash is restarted after this long without disk I/O.
        #[serde(default = "minute")]
        heartbeat_limit: TimeSpan, default "\"60s\"", where "10s to 1h" => |limit| {
            (HEARTBEAT_MIN..=HEARTBEAT_MAX).contains(limit)
        };
        /// Number of times a failed start is retried on the same node, with increasing delays.
        #[serde(default = "one")]
        max_restarts: u32, default "1", where "0 to 10" => |count| *count <= 10;
        /// Number of other nodes to try after `max_restarts` is exhausted. If these also fail, the
        /// VM enters the `error` phase.
        #[serde(default = "one")]
        max_relocations: u32, default "1", where "0 to 10" => |count| *count <= 10;
        /// Move the VM back to the node that its rule prefers as soon as that node can run it.
        #[serde(default = "yes")]
        failback: bool, default "true";
    }
}

impl Default for HaSpec {
    fn default() -> Self {
        Self {
            enabled: false,
            priority: 0,
            after: Vec::new(),
            ready: None,
            heartbeat: None,
            heartbeat_limit: minute(),
            max_restarts: 1,
            max_relocations: 1,
            failback: true,
        }
    }
}

fn yes() -> bool {
    true
}

fn minute() -> TimeSpan {
    TimeSpan::from_ms(60_000)
}

fn is_zero(number: &i32) -> bool {
    *number == 0
}
