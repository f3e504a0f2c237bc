//! Threads of a VM's process that take a processor for nothing. No guest notices them, so no other check does.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::{Lab, wait_until};

/// For a thread that has work to be seen without any.
const LIMIT: Duration = Duration::from_secs(30);

impl Lab {
    /// Each thread of the node's VM processes is seen asleep at some time, those of vCPUs aside.
    ///
    /// # Errors
    /// Names those that are not; or no VM runs there, or the node does not answer.
    pub fn check_no_thread_spins(&self, number: u32) -> anyhow::Result<()> {
        let pids = self.vm_pids(number)?;
        ensure!(!pids.is_empty(), "no VM runs on node{number}");
        for pid in pids {
            // A thread may end meanwhile: that is no failure of `cat` here, but no line at all is.
            let look = format!("cat /proc/{pid}/task/*/stat 2>/dev/null | grep .");
            let running = || anyhow::Ok(running(&self.sh(number, &look)?));
            let mut awake = running()?;
            let rested = wait_until(LIMIT, "each thread has slept", || {
                awake = &awake & &running()?;
                Ok(awake.is_empty())
            });
            rested.with_context(|| format!("in process {pid} on node{number} spin: {awake:?}"))?;
        }
        Ok(())
    }
}

/// Id and name of the threads that run or could, but for vCPUs, by their lines of proc_pid_stat(5).
fn running(stats: &str) -> BTreeSet<String> {
    let threads = stats.lines().filter_map(|line| line.rsplit_once(") "));
    let running = threads.filter(|(who, rest)| rest.starts_with('R') && !who.contains("(vcpu"));
    running.map(|(who, _)| who.replacen('(', "", 1)).collect()
}
