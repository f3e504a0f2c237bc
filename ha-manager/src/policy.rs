//! What an operator can choose for the whole cluster.

use proto_types::documents::HaSettings;
pub use proto_types::documents::{Admission, BalanceBy as Balance, ShutdownPolicy as Shutdown};

use crate::lease::Timing;

/// What an operator can choose. The defaults are the product's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Live migrations under way at once in the whole cluster, those of people included.
    pub parallel_migrations: usize,
    /// Of these, those that one node takes part in, as source or target.
    pub node_migrations: usize,
    /// Starts under way at once in the whole cluster.
    pub parallel_starts: usize,
    /// Of these, those on one node.
    pub node_starts: usize,
    /// Wait after a failed start; doubled by each further one, at most 64 times it. The owner
    /// forgets the failures when the VM has run for a while.
    pub start_backoff_ms: u64,
    /// Wait after a failed migration; doubled by each further one, at most 64 times it.
    pub migration_backoff_ms: u64,
    /// What happens to the HA VMs of a node that is shut down or rebooted as planned.
    pub shutdown: Shutdown,
    /// A frozen VM whose node has been silent for so long is started elsewhere.
    pub frozen_limit_ms: u64,
    /// How load is counted.
    pub balance: Balance,
    /// A VM that is started by a person goes to the least loaded node instead of where it was.
    pub rebalance_on_start: bool,
    /// Running VMs are moved when the load is uneven.
    pub auto_rebalance: bool,
    /// Uneven: the highest and the lowest load differ by so much of a node, in percent; counted by
    /// VMs ([`Balance::Count`]), by two VMs or more.
    pub rebalance_threshold_percent: u64,
    /// For so long, without a break, before something is moved.
    pub rebalance_hold_ms: u64,
    /// A move that evens the load out by less, in percent of a node, is not worth it.
    pub rebalance_gain_percent: u64,
    /// Nodes that may be lost at once without an HA VM being left without a place.
    pub reserve: usize,
    /// What becomes of a start that would not leave that reserve.
    pub admission: Admission,
    /// A node that can be switched off from outside is, when it has been silent for so long.
    pub power_fence_after_ms: u64,
    /// What a node says that it has lost must be so for so long before its VMs leave for it: the others
    /// may be about to say the same.
    pub outage_hold_ms: u64,
    /// A VM's disks must fail for so long before it leaves its node for them: by then it is known whether the
    /// pool is lost there.
    pub disk_hold_ms: u64,
    /// A node that was fenced so many times for its silence is in quarantine.
    pub quarantine_after: usize,
    /// For so long after the last time; then it is forgotten. So is that a VM's disks failed on a node.
    pub quarantine_ms: u64,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            parallel_migrations: 8,
            node_migrations: 2,
            parallel_starts: 64,
            node_starts: 8,
            start_backoff_ms: 2_000,
            migration_backoff_ms: 5_000,
            shutdown: Shutdown::default(),
            frozen_limit_ms: 600_000,
            balance: Balance::default(),
            rebalance_on_start: false,
            auto_rebalance: false,
            rebalance_threshold_percent: 20,
            rebalance_hold_ms: 60_000,
            rebalance_gain_percent: 10,
            reserve: 1,
            admission: Admission::default(),
            power_fence_after_ms: power_fence_after_ms(Timing::default()),
            outage_hold_ms: 12_000,
            disk_hold_ms: 30_000,
            quarantine_after: 3,
            quarantine_ms: 3_600_000,
        }
    }
}

/// Half a heartbeat after the moment it is called unknown: a leader that was just elected must have
/// heard all that are well by then.
fn power_fence_after_ms(timing: Timing) -> u64 {
    timing.unknown_after_ms() + timing.heartbeat_interval_ms() / 2
}

impl Policy {
    /// The defaults, where the lease time is another.
    #[must_use]
    pub fn with_timing(timing: Timing) -> Self {
        Self { power_fence_after_ms: power_fence_after_ms(timing), ..Self::default() }
    }

    /// What the cluster's document says of HA, where the lease is that of `timing`.
    #[must_use]
    pub fn of(settings: &HaSettings, timing: Timing) -> Self {
        // Each of its keys by name: one that is new is not forgotten here.
        let HaSettings {
            balance,
            rebalance_on_start,
            auto_rebalance,
            rebalance_threshold,
            rebalance_hold,
            rebalance_gain,
            shutdown,
            frozen_limit,
            shutdown_limit: _, // the machine's own matter
            reserve,
            admission,
            migrations,
            node_migrations,
            starts,
            node_starts,
        } = *settings;
        let count = |count: u32| usize::try_from(count).unwrap_or(usize::MAX);
        Self {
            parallel_migrations: count(migrations),
            node_migrations: count(node_migrations),
            parallel_starts: count(starts),
            node_starts: count(node_starts),
            shutdown,
            // A node that goes down may hang on its way, with VMs that only its lease ends.
            frozen_limit_ms: frozen_limit.as_ms().max(timing.lease_ms()),
            balance,
            rebalance_on_start,
            auto_rebalance,
            rebalance_threshold_percent: rebalance_threshold,
            rebalance_hold_ms: rebalance_hold.as_ms(),
            rebalance_gain_percent: rebalance_gain,
            reserve: count(reserve),
            admission,
            ..Self::with_timing(timing)
        }
    }

    /// Whether a node that was fenced so many times of late is in quarantine.
    #[must_use]
    pub fn quarantines(&self, failures: usize) -> bool {
        failures >= self.quarantine_after
    }

    /// How long to wait after so many failed starts, 1 or more.
    #[must_use]
    pub fn start_backoff_ms(&self, failures: u32) -> u64 {
        doubled(self.start_backoff_ms, failures)
    }

    pub(crate) fn migration_backoff_ms(&self, failures: u32) -> u64 {
        doubled(self.migration_backoff_ms, failures)
    }
}

/// `first_ms`, doubled by each failure after the first, at most 64 times it.
fn doubled(first_ms: u64, failures: u32) -> u64 {
    first_ms.saturating_mul(1 << failures.saturating_sub(1).min(6))
}
