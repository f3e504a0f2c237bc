//! Replaces a running VM's process, by a live migration over loopback. The owner, the generation and
//! the disks stay. To the old process it is an ordinary migration, so it can be of any release.
//!
//! ```text
//!            the VM's directory        the spare directory
//!  begin     old: runs                 new: listens
//!  copy      old: paused and flushed   new: has restored everything
//!  commit    ─────────── one rename exchanges the two ───────────
//!  finish    new: locks, runs          old: unlocks, exits
//! ```
//!
//! Invariant: the process in the VM's directory has the VM. After any interruption the other one is
//! killed, and the reconciler resumes this one as it does after an interrupted migration.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use proto::v1::migrate_out_event::Event;
use proto::v1::{
    MigrateOutEvent, MigrateOutRequest, MigrationDone, MigrationProgress, VmProcessEmpty,
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use vmm_core::migrate::PROTOCOL_MAX;

use super::client::{self, ANSWER_TIMEOUT, FLUSH_TIMEOUT};
use super::spare::Spare;
use super::{
    Entry, IncomingLaunch, Launch, Live, StartError, Started, Supervisor, VmError, VmState,
};

const ACTION: &str = "refreshing";
/// Until the commit, the OOM killer takes the new process first.
const OOM_FIRST: &str = "1000";

pub(super) fn is_refresh(migration_id: &str) -> bool {
    migration_id.starts_with(IncomingLaunch::REFRESH)
}

/// A refresh under way. Its caller holds the VM's job and the node's turn.
pub struct Refresh {
    supervisor: Supervisor,
    id: String,
    old: Arc<Live>,
    /// Its paths are right only after the commit.
    new: Arc<Live>,
    started: Started,
    /// The new process's own `oom_score_adj`, while it has [`OOM_FIRST`].
    oom_score: Option<String>,
    events: Option<Streaming<MigrateOutEvent>>,
    spare: Spare,
}

impl std::fmt::Debug for Refresh {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Refresh").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Supervisor {
    /// Waits until no other VM of this node is being refreshed.
    pub async fn refresh_turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.shared.refreshing.lock().await
    }

    /// Starts the new process. `launch` is from [`Self::launch_of`], with the lease's present deadline.
    pub async fn begin_refresh(&self, mut launch: Launch) -> Result<Refresh, StartError> {
        let name = launch.name.clone();
        let old = self.live(&name)?;
        let mut source = old.client.clone();
        let identity = source.migration_identity(VmProcessEmpty {});
        let identity = old.answer(ACTION, ANSWER_TIMEOUT, identity).await?;
        let id = format!("{}{}", IncomingLaunch::REFRESH, uuid::Uuid::new_v4());
        launch.generation = old.summary().generation;
        launch.saved.clear();
        launch.incoming = Some(IncomingLaunch {
            migration_id: id.clone(),
            source_fingerprint: identity.fingerprint,
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            protocol: PROTOCOL_MAX.into(),
            disks: Vec::new(),
            post_copy: false,
            heard: self.heard(&name),
        });
        let mut spare = Spare::new(self, &name);
        let (process, state, started) = spare.start(&old, launch).await?;
        let client = client::connect(old.files.control_socket());
        let new = Arc::new(Live::new(old.files.clone(), state, process, client));
        let oom_score = fs::read_to_string(oom_file(&new)).ok();
        let oom_score = oom_score.filter(|_| fs::write(oom_file(&new), OOM_FIRST).is_ok());
        Ok(Refresh {
            supervisor: self.clone(),
            id,
            old,
            new,
            started,
            oom_score,
            events: None,
            spare,
        })
    }

    /// Waits for a commit that is under way. For a process that has ended, the answer is final.
    pub(super) fn is_replaced(&self, live: &Live) -> bool {
        let _vms = self.vms();
        live.replaced.load(Ordering::Acquire)
    }
}

impl Refresh {
    /// Copies the VM, and returns when it is paused and the new process has all of it.
    pub async fn copy(
        &mut self,
        downtime_limit_ms: u32,
        mut progress: impl FnMut(MigrationProgress) + Send,
        cancel: &CancellationToken,
    ) -> Result<MigrationDone, VmError> {
        let old = &self.old;
        let failed = |why: &str| old.refused(ACTION, Status::aborted(why));
        let listening = self.started.listen.zip(self.started.fingerprint.clone());
        let (address, target_fingerprint) =
            listening.ok_or_else(|| failed("the new process does not listen"))?;
        self.supervisor.give_sockets(&old.state.name, address)?;
        let request = MigrateOutRequest {
            migration_id: self.id.clone(),
            address: address.to_string(),
            target_fingerprint,
            downtime_limit_ms,
            protocol: PROTOCOL_MAX.into(),
            ..MigrateOutRequest::default()
        };
        let mut source = old.client.clone();
        let events = old.answer(ACTION, FLUSH_TIMEOUT, source.migrate_out(request)).await?;
        let events = self.events.insert(events);
        loop {
            let event = tokio::select! {
                event = next(events) => event,
                () = cancel.cancelled() => return Err(failed("it was cancelled")),
            };
            match event {
                Some(Event::Progress(now)) => progress(now),
                Some(Event::CommitWanted(so_far)) => return Ok(so_far),
                Some(Event::Failed(why)) => return Err(failed(&why)),
                _ => return Err(failed("the VM's process ended")),
            }
        }
    }

    /// Gives the VM to the new process. After an error the old one still has it.
    pub fn commit(&self) -> Result<(), VmError> {
        let Self { supervisor, old, new, .. } = self;
        let (name, failed) =
            (&old.state.name, |why: &str| Err(old.refused(ACTION, Status::aborted(why))));
        let mut vms = supervisor.vms();
        if old.process.has_ended() || old.last().killed.is_some() {
            return failed("the VM's process ended");
        }
        if new.process.has_ended() {
            return failed("the new process ended");
        }
        if old.is_ha() != new.is_ha() {
            return failed("HA was switched on or off meanwhile");
        }
        if new.is_ha() && !supervisor.has_start_margin(None) {
            return failed("the node has no fresh lease");
        }
        if let Some(score) = &self.oom_score {
            fs::write(oom_file(new), score).map_err(VmError::io("writing", oom_file(new)))?;
        }
        old.files.exchange(&self.spare.files)?;
        old.replaced.store(true, Ordering::Release);
        new.last().state = VmState::IncomingComplete;
        vms.insert(name.clone(), Entry::Live(Arc::clone(new)));
        drop(vms);
        if new.is_ha() {
            supervisor.shared.deadlines.add(name, new.files.deadline_socket());
        }
        supervisor.admit(Arc::clone(new));
        Ok(())
    }

    /// In place of the commit: ends the new process, and lets the old one run on.
    pub async fn abort(self) {
        let Self { id, old, new, events, spare, .. } = self;
        drop(spare);
        // Without its target, the old process fails unless it has just completed the copy.
        let unwind = async move {
            let Some(mut events) = events else { return };
            if old.resolve_commit(&id, false).await.is_err() {
                while let Some(Event::Progress(_)) = next(&mut events).await {}
                // The reconciler repeats this.
                let _ = old.resolve_commit(&id, false).await;
            }
            // The next refresh needs its memory.
            let _ = new.process.exited().await;
        };
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, unwind).await;
    }

    /// After the commit: runs the VM. Returns the old process's figures, if it gives them.
    pub async fn finish(
        mut self,
        deadline_ns: Option<u64>,
    ) -> Result<Option<MigrationDone>, VmError> {
        let (old, new) = (&self.old, &self.new);
        // Over the connection that it already has. Its exit releases the disk locks too.
        if old.resolve_commit(&self.id, true).await.is_err() {
            old.kill()?;
        }
        let deadline_ns = deadline_ns.filter(|_| new.is_ha());
        new.run_incoming(&self.id, new.state.generation, deadline_ns).await?;
        let (events, mut figures) = (self.events.take(), None);
        // The old process forwards the frames that arrived during the pause, and then exits.
        let exit = async {
            if let Some(mut events) = events {
                while let Some(event) = next(&mut events).await {
                    if let Event::Done(done) = event {
                        figures = Some(done);
                        break;
                    }
                }
            }
            old.wait_gone().await
        };
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, exit).await;
        new.refresh().await;
        Ok(figures)
    }
}

async fn next(events: &mut Streaming<MigrateOutEvent>) -> Option<Event> {
    events.message().await.ok()??.event
}

fn oom_file(live: &Live) -> String {
    format!("/proc/{}/oom_score_adj", live.process.pid())
}
