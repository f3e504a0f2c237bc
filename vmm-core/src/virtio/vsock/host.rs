//! The host's end of a device. Whoever uses it waits by polling, as tasks do, and needs no thread for that.
//!
//! Invariants
//! - Its lock is never held while guest memory is touched, which may take long after a migration.
//! - No task is woken, and no waker dropped, while it is held: what comes of that may be a stream's end.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use vmm_sys_util::eventfd::EventFd;

use super::connection::{Connection, End, Stage};
use super::connections::{CONNECTIONS_MAX, Connections};
use super::packet::{Header, Op};
use crate::virtio::queue::doorbell;

/// Why there is no connection to a guest, or none any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VsockError {
    /// No driver of the guest's runs.
    #[error("the guest has no virtio-vsock driver running")]
    NoDriver,
    /// The guest has answered that.
    #[error("nothing in the guest listens on this vsock port")]
    Refused,
    /// No more at a time.
    #[error("the limit of {CONNECTIONS_MAX} connections to the guest is reached")]
    TooMany,
    /// By either side, or because the guest begins anew or has moved.
    #[error("the connection to the guest was lost")]
    Broken,
}

/// What a task waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    ToGuest,
    FromGuest,
}

#[derive(Debug, Default)]
struct State {
    connections: Connections,
    /// By the host's port: a task each way.
    waiting: BTreeMap<(u32, Way), Waker>,
    /// A driver runs, or did when the device was paused.
    driven: bool,
}

impl State {
    /// Those who wait for that connection, either way.
    fn take_waiting(&mut self, host_port: u32) -> [Option<Waker>; 2] {
        [Way::ToGuest, Way::FromGuest].map(|way| self.waiting.remove(&(host_port, way)))
    }
}

/// The host's end of a vsock device. Shared with the device, it survives resets of the guest.
#[derive(Debug)]
pub struct VsockHost {
    state: Mutex<State>,
    /// Rung when there is something new for the guest.
    bell: EventFd,
}

impl VsockHost {
    /// One without connections.
    ///
    /// # Errors
    /// When no eventfd can be made.
    pub fn new() -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { state: Mutex::default(), bell: doorbell()? }))
    }

    /// Asks the guest for a connection to one of its ports; [`VsockStream::poll_open`] says what it answers.
    ///
    /// # Errors
    /// [`VsockError::NoDriver`], [`VsockError::TooMany`].
    pub fn connect(self: &Arc<Self>, port: u32) -> Result<VsockStream, VsockError> {
        let mut state = self.lock();
        if !state.driven {
            return Err(VsockError::NoDriver);
        }
        let host_port = state.connections.open(port).ok_or(VsockError::TooMany)?;
        drop(state);
        self.ring();
        Ok(VsockStream { host: Arc::clone(self), host_port })
    }

    /// Ends all connections: the guest begins anew, or runs elsewhere.
    pub fn break_off(&self) {
        let mut state = self.lock();
        state.connections.break_off();
        state.driven = false;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_values().for_each(Waker::wake);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ring(&self) {
        // Fails only when the counter is full, which is a bell that rings.
        let _ = self.bell.write(1);
    }

    pub(super) fn bell(&self) -> &EventFd {
        &self.bell
    }

    /// A driver runs from now on.
    pub(super) fn begin(&self) {
        self.lock().driven = true;
    }

    /// Whether the guest is to be told when it goes on elsewhere.
    pub(super) fn is_known(&self) -> bool {
        self.lock().connections.is_known()
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.lock().connections.interrupted
    }

    pub(super) fn set_interrupted(&self, interrupted: bool) {
        self.lock().connections.interrupted = interrupted;
    }

    /// Whether the driver has to take something before more of it is heard.
    pub(super) fn is_full(&self) -> bool {
        self.lock().connections.is_full()
    }

    /// Takes a packet of the guest's, whose `data` is `None` where there is more than can be right.
    pub(super) fn hear(&self, header: &Header, data: Option<&[u8]>) {
        let mut state = self.lock();
        let Some(host_port) = state.connections.hear(header, data) else { return };
        let waiting = state.take_waiting(host_port);
        drop(state);
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    pub(super) fn has_packet(&self) -> bool {
        self.lock().connections.has_packet()
    }

    /// The next packet for the guest, with `most` bytes of data.
    pub(super) fn next_packet(&self, most: usize) -> Option<(Header, Vec<u8>)> {
        let mut state = self.lock();
        let (header, data) = state.connections.next_packet(most)?;
        let host_port = header.src_port.get();
        let has_room = state.connections.get_mut(host_port).is_some_and(|it| it.has_room());
        let waiting = match header.op() {
            // That may have been the end of it.
            Some(Op::Shutdown) => state.take_waiting(host_port),
            _ if has_room => [None, state.waiting.remove(&(host_port, Way::ToGuest))],
            _ => [None, None],
        };
        drop(state);
        waiting.into_iter().flatten().for_each(Waker::wake);
        Some((header, data))
    }
}

/// A connection to a port of the guest's. It is closed when this is dropped; what was not sent by then is lost. One
/// task may wait each way.
#[derive(Debug)]
pub struct VsockStream {
    host: Arc<VsockHost>,
    host_port: u32,
}

impl VsockStream {
    /// Waits until the guest has answered.
    pub fn poll_open(&self, context: &mut Context<'_>) -> Poll<Result<(), VsockError>> {
        self.poll(context, Way::FromGuest, |connection| match connection.stage() {
            Stage::Wanted | Stage::Asked => None,
            Stage::Ended(End::Refused) => Some(Err(VsockError::Refused)),
            Stage::Ended(End::Broken) => Some(Err(VsockError::Broken)),
            Stage::Open | Stage::Ended(End::Done) => Some(Ok(())),
        })
    }

    /// Waits for what the guest sends, `most` bytes of it. None at all: that was the end, and nothing is sent to the
    /// guest any more either.
    pub fn poll_read(
        &self,
        context: &mut Context<'_>,
        most: usize,
    ) -> Poll<Result<Vec<u8>, VsockError>> {
        self.poll(context, Way::FromGuest, |connection| {
            if let Some(data) = connection.read(most) {
                return Some(Ok(data));
            }
            connection.ended().map(|end| match end {
                End::Done => Ok(Vec::new()),
                End::Refused => Err(VsockError::Refused),
                End::Broken => Err(VsockError::Broken),
            })
        })
    }

    /// Sends bytes to the guest, as soon as there is room for some; gives how many were taken.
    pub fn poll_write(
        &self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, VsockError>> {
        self.poll(context, Way::ToGuest, |connection| match connection.write(bytes) {
            Some(0) if !bytes.is_empty() => None,
            Some(taken) => Some(Ok(taken)),
            None => Some(Err(VsockError::Broken)),
        })
    }

    /// Tells the guest, after all that was written, that no more comes. What it sends can still be read.
    pub fn finish(&self) {
        self.change(&mut self.host.lock(), Connection::finish);
    }

    fn poll<T>(
        &self,
        context: &mut Context<'_>,
        way: Way,
        attempt: impl FnOnce(&mut Connection) -> Option<Result<T, VsockError>>,
    ) -> Poll<Result<T, VsockError>> {
        let mut state = self.host.lock();
        match self.change(&mut state, attempt) {
            Some(Some(outcome)) => Poll::Ready(outcome),
            Some(None) => {
                // Under the same lock: nothing can have come meanwhile that would have woken it.
                let waker = context.waker().clone();
                let before = state.waiting.insert((self.host_port, way), waker);
                drop(state);
                drop(before);
                Poll::Pending
            }
            // It is there for as long as this is.
            None => Poll::Ready(Err(VsockError::Broken)),
        }
    }

    /// Does something with the connection, and rings if there is a packet for the guest then that was not there before.
    fn change<T>(&self, state: &mut State, change: impl FnOnce(&mut Connection) -> T) -> Option<T> {
        let connection = state.connections.get_mut(self.host_port)?;
        let had_packet = connection.has_packet();
        let outcome = change(connection);
        if connection.has_packet() && !had_packet {
            self.host.ring();
        }
        Some(outcome)
    }
}

impl Drop for VsockStream {
    fn drop(&mut self) {
        let mut state = self.host.lock();
        state.connections.close(self.host_port);
        let waiting = state.take_waiting(self.host_port);
        drop(state);
        drop(waiting);
        self.host.ring();
    }
}
