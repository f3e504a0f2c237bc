//! Lifts the deadlines of the HA VMs' processes while HA is disarmed, and binds them again.
//!
//! Unlike a renewal, which may be lost, this is asked for until each process has taken it: before
//! that, nobody may rely on it. Words carry the time, so that an earlier one that comes late is none.
//!
//! Invariant: once [`Supervisor::bind_deadlines`] has named no process, none whose placement says `ha` is
//! without a deadline until the next [`Supervisor::lift_deadlines`]: each starts with the one of the lease
//! that it was decided under, or is given one first ([`Supervisor::begin_ha`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt as _;
use proto::Name;
use vmm_core::gate::NO_DEADLINE;

use super::client::ANSWER_TIMEOUT;
use super::{Entry, Live, Supervisor};

/// Processes that are asked at once.
const AT_ONCE: usize = 32;

impl Supervisor {
    /// Has the HA VMs that run here go on without a deadline; gives those whose processes have not taken
    /// it yet. `sequence`: another one than of any word before; the same to ask again.
    pub async fn lift_deadlines(&self, sequence: u64) -> Vec<Name> {
        self.tell_all(sequence, None).await
    }

    /// Gives them this one (`CLOCK_BOOTTIME`, nanoseconds; renewals go on beside it); gives those whose
    /// processes have not taken it yet.
    pub async fn bind_deadlines(&self, sequence: u64, deadline_ns: u64) -> Vec<Name> {
        self.tell_all(sequence, Some(deadline_ns)).await
    }

    async fn tell_all(&self, sequence: u64, deadline_ns: Option<u64>) -> Vec<Name> {
        let mut untold = Vec::new();
        let mut to_tell: Vec<Arc<Live>> = Vec::new();
        for (name, entry) in self.vms().iter() {
            match entry {
                // It has a deadline.
                Entry::Starting { ha: true, .. } if deadline_ns.is_none() => {
                    untold.push(name.clone());
                }
                Entry::Live(live) if live.is_ha() && live.told_binding() != sequence => {
                    to_tell.push(Arc::clone(live));
                }
                Entry::Starting { .. } | Entry::Live(_) => {}
            }
        }
        let told = futures::stream::iter(to_tell)
            .map(|live| async move {
                // Some wait for others that do not answer, and renewals do not reach what has none.
                let renewed_ns = self.shared.renewed_ns.load(Ordering::Acquire);
                let deadline_ns = deadline_ns.map_or(NO_DEADLINE, |at| at.max(renewed_ns));
                let taken = live.bind_deadline(sequence, deadline_ns).await;
                (!taken).then(|| live.state.name.clone())
            })
            .buffer_unordered(AT_ONCE);
        untold.extend(told.filter_map(std::future::ready).collect::<Vec<_>>().await);
        untold
    }
}

impl Live {
    fn told_binding(&self) -> u64 {
        self.binding.load(Ordering::Acquire)
    }

    async fn bind_deadline(&self, sequence: u64, deadline_ns: u64) -> bool {
        // HA begins to look after it, or ends to: asked again when that is done.
        let Ok(_telling) = self.telling.try_lock() else { return false };
        if !self.is_ha() {
            return true;
        }
        match self.tell_binding(true, Some(deadline_ns), ANSWER_TIMEOUT).await {
            Ok(()) => {
                self.binding.store(sequence, Ordering::Release);
                true
            }
            Err(error) => {
                tracing::debug!("{error}");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervisor::SupervisorConfig;
    use crate::supervisor::test_strangers::Stranger;

    #[tokio::test]
    async fn a_process_that_does_not_answer_is_named_until_it_is_gone() {
        let folder = tempfile::tempdir().unwrap();
        let (supervisor, mut exits) =
            Supervisor::new(SupervisorConfig::new(folder.path())).unwrap();
        let _other = Stranger::leave(folder.path(), "other", false);
        let _web = Stranger::leave(folder.path(), "web", true);
        supervisor.adopt_all().unwrap();
        let web: Name = "web".parse().unwrap();
        assert_eq!(
            supervisor.lift_deadlines(1).await,
            std::slice::from_ref(&web),
            "no lease binds the other"
        );
        assert_eq!(supervisor.bind_deadlines(2, 77).await, [web]);
        supervisor.kill_all_ha();
        exits.recv().await.unwrap();
        assert!(supervisor.bind_deadlines(2, 77).await.is_empty());
    }
}
