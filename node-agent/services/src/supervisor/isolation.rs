//! The agent's side of a process that isolates its guest when the lease ends.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use proto::Name;
use proto::v1::{AllowIsolationRequest, EndIsolationRequest, PrepareResumeRequest};
use vm_process::{IsolationMark, Launch};

use super::client::ANSWER_TIMEOUT;
use super::{Entry, ExitReason, Live, RunningVm, Supervisor, VmError};

/// How the `pause_reason` of an isolated VM begins. The leader recognizes such VMs by it.
pub const ISOLATED: &str = "isolated:";

/// Which HA VM processes outlive the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exempt {
    /// All that may isolate their guests: the lease has only just ended.
    Isolating,
    /// Those that have finished doing so.
    Quiet,
    /// None: the node belongs to no cluster.
    Nothing,
}

impl Exempt {
    pub(super) fn covers(self, mark: Option<IsolationMark>) -> bool {
        match self {
            Self::Isolating => mark.is_some(),
            Self::Quiet => mark == Some(IsolationMark::Quiet),
            Self::Nothing => false,
        }
    }
}

impl Live {
    pub(super) fn isolation_mark(&self) -> Option<IsolationMark> {
        IsolationMark::read(&self.files, self.process.pid())
    }
}

impl Supervisor {
    /// Kills the HA VM processes that are not exempt. Returns those that had not been killed before.
    pub fn kill_ha_except(&self, exempt: Exempt) -> Vec<Name> {
        let mut killed = self.kill_starting_ha();
        for (name, entry) in self.vms().iter() {
            let Entry::Live(live) = entry else { continue };
            let is_new = live.last().killed.is_none();
            let must_end = live.is_ha() && !exempt.covers(live.isolation_mark());
            if must_end && live.kill().is_ok() && is_new {
                killed.push(name.clone());
            }
        }
        killed
    }

    /// As [`Self::renew_deadlines`], for a lease that is too old to pet the watchdog. Processes that can isolate their
    /// guests are left out, so that they do it before the node is reset.
    pub fn renew_deadlines_late(&self, deadline_ns: u64) {
        self.shared.renewed_ns.fetch_max(deadline_ns, Ordering::AcqRel);
        let isolates = |vm: &Name| self.live(vm).is_ok_and(|live| live.isolation_mark().is_some());
        let skipped: Vec<Name> =
            self.running().into_iter().map(|vm| vm.name).filter(isolates).collect();
        self.shared.spare_deadlines.renew(deadline_ns);
        self.shared.deadlines.renew_except(deadline_ns, &skipped);
    }

    /// As last seen by [`IsolationHandle::poll`].
    pub fn is_isolated(&self, name: &Name) -> bool {
        self.live(name).is_ok_and(|live| live.last().is_isolated)
    }

    /// Cause and remedy, if the VM is isolated or lacks space. Never blocks on a process.
    pub fn pause_reason(&self, name: &Name) -> Option<String> {
        if !self.is_isolated(name) {
            return self.space_reason(name);
        }
        Some(format!(
            "{ISOLATED} its node's lease ended. It resumes when the node reaches a quorum and its \
             disks, unless it has failed over; see `clusterctl cluster status`"
        ))
    }

    /// A handle on the VM's present process.
    pub fn isolation(&self, name: &Name) -> Option<IsolationHandle> {
        self.live(name).ok().map(IsolationHandle)
    }
}

/// Commands one process, and never a later process of the same VM.
pub struct IsolationHandle(Arc<Live>);

impl std::fmt::Debug for IsolationHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("IsolationHandle").field(&self.0.state.name).finish()
    }
}

impl IsolationHandle {
    /// `None`: the process has ended.
    pub fn process(&self) -> Option<RunningVm> {
        let is_alive = self.0.gone.borrow().is_none();
        is_alive.then(|| self.0.summary())
    }

    /// Changes when a disk is added or moved.
    pub fn launch_modified(&self) -> Option<SystemTime> {
        self.0.files.launch().metadata().and_then(|file| file.modified()).ok()
    }

    /// What the process runs.
    pub fn launch(&self) -> Result<Launch, VmError> {
        self.0.files.read_launch()
    }

    /// Reads the process's mark, and updates its status.
    pub async fn poll(&self) -> Option<IsolationMark> {
        let mark = self.0.isolation_mark();
        let is_isolated = mark.is_some_and(|mark| mark != IsolationMark::Allowed);
        let was_isolated = self.0.last().is_isolated;
        if is_isolated != was_isolated {
            self.0.refresh().await;
            self.0.last().is_isolated = is_isolated;
        }
        mark
    }

    /// See `AllowIsolation`.
    pub async fn allow(&self, request: AllowIsolationRequest) -> Result<(), VmError> {
        let mut client = self.0.client.clone();
        self.0.ask("allowing isolation", ANSWER_TIMEOUT, client.allow_isolation(request)).await
    }

    /// Has the process lock its disks, and returns the ticket for [`Self::resume`].
    pub async fn prepare(&self, deadline_ns: u64) -> Result<u64, VmError> {
        let mut client = self.0.client.clone();
        let asked = client.prepare_resume(PrepareResumeRequest { deadline_ns });
        Ok(self.0.answer("locking its disks", ANSWER_TIMEOUT, asked).await?.ticket)
    }

    /// Returns for how many milliseconds the guest was isolated.
    pub async fn resume(&self, request: EndIsolationRequest) -> Result<u64, VmError> {
        let mut client = self.0.client.clone();
        let asked = client.end_isolation(request);
        Ok(self.0.answer("resume", ANSWER_TIMEOUT, asked).await?.isolated_ms)
    }

    /// Kills the process and waits until it is gone.
    pub async fn kill(&self) -> Result<(), VmError> {
        self.0.kill_as(ExitReason::Lease)?;
        self.0.wait_gone().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervisor::SupervisorConfig;
    use crate::supervisor::test_strangers::Stranger;

    #[tokio::test]
    async fn only_a_quiet_process_outlives_the_lease_and_frees_the_watchdog() {
        let directory = tempfile::tempdir().unwrap();
        let (supervisor, _exits) =
            Supervisor::new(SupervisorConfig::new(directory.path())).unwrap();
        let [_old, slow, quiet] =
            ["old", "slow", "quiet"].map(|vm| Stranger::leave(directory.path(), vm, true));
        slow.mark(IsolationMark::Draining);
        quiet.mark(IsolationMark::Quiet);
        supervisor.adopt_all().unwrap();
        assert_eq!(supervisor.ha_count_for_watchdog(), 2);
        supervisor.renew_deadlines(u64::MAX - 1);
        assert_eq!(supervisor.ha_count_for_watchdog(), 3, "a resume may be on its way");
        for (exempt, vm) in
            [(Exempt::Isolating, "old"), (Exempt::Quiet, "slow"), (Exempt::Nothing, "quiet")]
        {
            assert_eq!(supervisor.kill_ha_except(exempt), [vm.parse::<Name>().unwrap()]);
        }
    }
}
