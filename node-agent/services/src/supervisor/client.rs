//! Talking to one VM process, and seeing it end.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt};
use hyper_util::rt::TokioIo;
use nix::sys::signal::Signal;
use nix::sys::wait::WaitStatus;
use proto::Generation;
use proto::v1::vm_process_client::VmProcessClient;
use proto::v1::{
    BindDeadlineRequest, ConsoleInput, ConsoleOutput, ResolveCommitRequest, RunIncomingRequest,
    SetHandoverRequest, VmProcessEmpty, VmProcessStatus, VmProcessStatusRequest,
};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Response, Status};
use vm_process::ExitRecord;

use super::{ExitReason, LastSeen, Live, RunningVm, Stop, VmError, VmState};
use crate::host::clock::boottime_ns;
use crate::host::telemetry::LastFailure;

/// How long a healthy process takes at most to answer what needs no disk.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long pausing and flushing may take.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// How soon a guest that did not listen to its power button is tried again.
const PRESS_AGAIN: Duration = Duration::from_secs(1);
/// How soon a process that cannot be watched is tried again.
const WATCH_AGAIN: Duration = Duration::from_millis(500);
/// After a polite stop, before the kill.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// A client of the process behind a control socket. Connects when it is first used.
pub(super) fn connect(socket: PathBuf) -> VmProcessClient<Channel> {
    VmProcessClient::new(channel(socket))
}

pub(super) fn channel(socket: PathBuf) -> Channel {
    let connector = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    // The authority is only a label: the connector goes to the socket whatever it says.
    let endpoint = Endpoint::from_static("http://vm-process");
    endpoint.connect_with_connector_lazy(connector)
}

impl Live {
    pub(super) fn summary(&self) -> RunningVm {
        let last = self.last();
        RunningVm {
            name: self.state.name.clone(),
            vm_id: self.state.vm_id,
            generation: last.generation,
            ha: self.is_ha(),
            state: last.state,
            migration_id: last.incoming.clone(),
            pid: self.process.pid(),
            memory_bytes: self.memory_bytes(),
            memory_due: self.memory_is_due(),
        }
    }

    pub(super) fn last(&self) -> MutexGuard<'_, LastSeen> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A connection of its own, for bytes whose pace is somebody else's: what nobody reads takes the room that HTTP/2 has
    /// for all streams of a connection, and the agent's own words would wait behind it.
    pub(super) fn own_client(&self) -> VmProcessClient<Channel> {
        connect(self.files.control_socket())
    }

    /// Asks for the status and remembers it.
    pub(super) async fn refresh(&self) -> Option<VmProcessStatus> {
        self.refresh_within(ANSWER_TIMEOUT).await
    }

    pub(super) async fn refresh_within(&self, limit: Duration) -> Option<VmProcessStatus> {
        let mut client = self.client.clone();
        let asked = client.status(VmProcessStatusRequest {});
        let answer = tokio::time::timeout(limit, asked).await.ok().and_then(Result::ok);
        let Some(status) = answer.map(Response::into_inner) else {
            self.last().state = VmState::Unknown;
            return None;
        };
        self.remember(&status);
        Some(status)
    }

    pub(super) fn remember(&self, status: &VmProcessStatus) {
        let mut last = self.last();
        last.state = VmState::from_word(&status.state);
        last.failing_disks.clone_from(&status.failing_disks);
        last.awaits_disk_move = status.awaits_disk_move;
        last.space.shortage.clone_from(&status.shortage);
        last.space.full_path.clone_from(&status.full_path);
        self.memory.note_disks(status.disk_bytes);
        last.generation = last.generation.max(Generation(status.generation));
        last.guest_agent = status.guest_agent.clone();
        last.guest_crash.clone_from(&status.guest_crash);
        last.guest_memory = status.guest_memory;
        last.network_cards.clone_from(&status.network_cards);
        last.heard = status.heartbeat_heard.parse().ok();
        let generation = last.generation;
        let has_arrived = last.incoming.is_some() && generation > self.state.generation;
        if !matches!(last.state, VmState::Incoming | VmState::IncomingComplete | VmState::Unknown) {
            last.incoming = None;
        }
        let serves = last.state == VmState::Serving;
        drop(last);
        // After a handover, the process has started the VM by itself.
        if has_arrived && let Err(error) = self.note_arrival(generation) {
            tracing::warn!(vm = %self.state.name, %error, "cannot record the VM's new generation");
        }
        if serves && self.ha.swap(false, Ordering::AcqRel) {
            // The next agent knows it before it has asked: a lease that ran out ends HA VMs at once.
            if let Err(error) = self.files.change_state(|state| state.ha = false) {
                tracing::warn!(vm = %self.state.name, %error, "it is taken for an HA VM after a restart");
            }
        }
    }

    pub(super) async fn pause(&self) -> Result<(), VmError> {
        let mut client = self.client.clone();
        let paused = self.ask("pause", FLUSH_TIMEOUT, client.pause(VmProcessEmpty {})).await;
        self.refresh().await;
        paused
    }

    pub(super) async fn resume(&self) -> Result<(), VmError> {
        let mut client = self.client.clone();
        let resumed = self.ask("resume", ANSWER_TIMEOUT, client.resume(VmProcessEmpty {})).await;
        self.refresh().await;
        resumed
    }

    pub(super) async fn reset(&self) -> Result<(), VmError> {
        let mut client = self.client.clone();
        self.ask("reset", FLUSH_TIMEOUT, client.reset(VmProcessEmpty {})).await
    }

    pub(super) async fn resolve_commit(
        &self,
        migration_id: &str,
        committed: bool,
    ) -> Result<(), VmError> {
        let request = ResolveCommitRequest { migration_id: migration_id.to_owned(), committed };
        let mut client = self.client.clone();
        let resolved =
            self.ask("resolve commit", FLUSH_TIMEOUT, client.resolve_commit(request)).await;
        if !committed {
            self.refresh().await;
        }
        resolved
    }

    /// Says what the node lease is to the process: see `BindDeadline`. The caller holds `telling`.
    pub(super) async fn tell_binding(
        &self,
        ha: bool,
        deadline_ns: Option<u64>,
        limit: Duration,
    ) -> Result<(), VmError> {
        // Later than all that was sent before, by an earlier agent too.
        let word = BindDeadlineRequest { sequence: boottime_ns(), deadline_ns, ha };
        let action = if ha { "binding it to the node lease" } else { "lifting its deadline" };
        let mut client = self.client.clone();
        self.ask(action, limit, client.bind_deadline(word)).await
    }

    pub(super) async fn run_incoming(
        &self,
        migration_id: &str,
        generation: Generation,
        deadline_ns: Option<u64>,
    ) -> Result<(), VmError> {
        let migration_id = migration_id.to_owned();
        let request = RunIncomingRequest { migration_id, generation: generation.0, deadline_ns };
        let mut client = self.client.clone();
        self.ask("run incoming", FLUSH_TIMEOUT, client.run_incoming(request)).await?;
        {
            let mut last = self.last();
            last.generation = last.generation.max(generation);
            last.state = VmState::Running;
            last.incoming = None;
        }
        self.note_arrival(generation)
    }

    fn note_arrival(&self, generation: Generation) -> Result<(), VmError> {
        self.files.change_state(|state| (state.generation, state.migration_id) = (generation, None))
    }

    pub(super) async fn set_handover(&self, migration_id: &str, open: bool) -> Result<(), VmError> {
        let request = SetHandoverRequest { migration_id: migration_id.to_owned(), open };
        let mut client = self.client.clone();
        self.ask("set handover", ANSWER_TIMEOUT, client.set_handover(request)).await
    }

    pub(super) async fn console(
        &self,
        input: impl Stream<Item = Vec<u8>> + Send + 'static,
    ) -> Result<tonic::Streaming<ConsoleOutput>, VmError> {
        let messages = input.map(|data| ConsoleInput { vm: String::new(), data });
        let answer = self.own_client().console(messages).await;
        answer.map(Response::into_inner).map_err(|status| self.refused("console", status))
    }

    /// SIGKILL, remembered so that the exit is told as a kill. Never blocks.
    pub(super) fn kill(&self) -> Result<(), VmError> {
        self.kill_as(ExitReason::Killed)
    }

    /// The first reason counts.
    pub(super) fn kill_as(&self, reason: ExitReason) -> Result<(), VmError> {
        {
            let mut last = self.last();
            last.killed.get_or_insert(reason);
            last.killed_at.get_or_insert_with(Instant::now);
        }
        self.signal(Signal::SIGKILL)
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<(), VmError> {
        self.process.signal(signal).map_err(|errno| VmError::Signal {
            name: self.state.name.clone(),
            pid: self.process.pid(),
            errno: nix_released::errno::Errno::from_raw(errno as i32),
        })
    }

    pub(super) async fn stop(&self, how: Stop) -> Result<(), VmError> {
        match how {
            Stop::Kill => {
                self.kill()?;
                self.wait_gone().await;
                Ok(())
            }
            Stop::Graceful => self.stop_gracefully().await,
            Stop::PowerButton { timeout, force } => self.press_power_button(timeout, force).await,
        }
    }

    async fn stop_gracefully(&self) -> Result<(), VmError> {
        let mut client = self.client.clone();
        let asked = self.ask("stop", STOP_GRACE, client.stop(VmProcessEmpty {})).await;
        if let Err(error) = asked {
            // The answer may be lost because the process ended; if not, the kill below ends it.
            tracing::debug!(vm = %self.state.name, %error, "the process did not confirm its stop");
        }
        if tokio::time::timeout(STOP_GRACE, self.wait_gone()).await.is_err() {
            tracing::warn!(vm = %self.state.name, "the VM process did not exit on request: killing it");
            self.kill()?;
            self.wait_gone().await;
        }
        Ok(())
    }

    /// Presses it again until the guest listens: one that boots does not, yet.
    async fn press_power_button(&self, timeout: Duration, force: bool) -> Result<(), VmError> {
        let begin = Instant::now();
        while begin.elapsed() < timeout {
            let mut client = self.client.clone();
            let request = client.power_button(VmProcessEmpty {});
            let pressed = self.ask("power button", ANSWER_TIMEOUT, request).await;
            let left = timeout.saturating_sub(begin.elapsed());
            let wait = if pressed.is_ok() { left } else { left.min(PRESS_AGAIN) };
            if tokio::time::timeout(wait, self.wait_gone()).await.is_ok() {
                return Ok(());
            }
        }
        if force {
            return self.stop_gracefully().await;
        }
        let name = self.state.name.clone();
        Err(VmError::ShutdownTimeout { name, seconds: timeout.as_secs() })
    }

    /// Waits until the process is gone and its exit was told.
    pub(super) async fn wait_gone(&self) -> ExitReason {
        let mut gone = self.gone.subscribe();
        let reason = gone.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or(ExitReason::Killed)
    }

    /// Waits for the process itself and says why it ended.
    pub(super) async fn watch(self: &Arc<Self>) -> ExitReason {
        let mut failure = LastFailure::default();
        loop {
            match self.process.exited().await {
                Ok(status) => return self.exit_reason(status),
                // That it cannot be watched (no descriptor is left, say) is no sign that it ended:
                // a VM that is told to be gone is started elsewhere.
                Err(error) if failure.note(&error) => {
                    tracing::error!(vm = %self.state.name, %error, "cannot watch the process");
                }
                Err(_) => {}
            }
            tokio::time::sleep(WATCH_AGAIN).await;
        }
    }

    fn exit_reason(&self, status: Option<WaitStatus>) -> ExitReason {
        if let Some(record) = ExitRecord::read(&self.files.exit_record()) {
            return record.into();
        }
        if let Some(killed) = self.last().killed.clone() {
            return killed;
        }
        ExitReason::Failed(match status {
            Some(WaitStatus::Signaled(_, Signal::SIGSYS, _)) => {
                "ended by its seccomp filter: it made a system call that it must not make".into()
            }
            Some(WaitStatus::Signaled(_, signal, _)) => format!("ended by {signal}"),
            Some(WaitStatus::Exited(_, code)) => format!("ended with code {code}, see its log"),
            _ => "ended without leaving a reason".into(),
        })
    }

    pub(super) async fn ask<T>(
        &self,
        action: &'static str,
        limit: Duration,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<(), VmError> {
        self.answer(action, limit, request).await.map(drop)
    }

    pub(super) async fn answer<T>(
        &self,
        action: &'static str,
        limit: Duration,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, VmError> {
        let answer = tokio::time::timeout(limit, request).await;
        let late = || Status::deadline_exceeded(format!("no answer within {} s", limit.as_secs()));
        let answer = answer.unwrap_or_else(|_| Err(late()));
        answer.map(Response::into_inner).map_err(|status| self.refused(action, status))
    }

    pub(super) fn refused(&self, action: &'static str, status: Status) -> VmError {
        VmError::Process { name: self.state.name.clone(), action, status }
    }
}

impl From<ExitRecord> for ExitReason {
    fn from(record: ExitRecord) -> Self {
        match record {
            ExitRecord::GuestShutdown => Self::GuestShutdown,
            ExitRecord::Stop => Self::Stopped,
            ExitRecord::Lease => Self::Lease,
            ExitRecord::Migrated => Self::Migrated,
            ExitRecord::IncomingAborted(reason) => Self::IncomingAborted(reason),
            ExitRecord::GuestHung(how) => Self::GuestHung(how),
            ExitRecord::Error(reason) => Self::Failed(reason),
        }
    }
}
