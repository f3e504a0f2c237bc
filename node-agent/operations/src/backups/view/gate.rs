//! Holds restic before its last file until the backup is known to be complete.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::tree::Node;

/// Answers restic: whether it may pass.
type Answer = Box<dyn FnOnce(bool) + Send>;

#[derive(Default)]
pub(in crate::backups) struct Gate {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// The bytes that are left to read of each open file, by inode.
    unread: BTreeMap<u64, u64>,
    /// restic closed a file early. Unless it waits at the gate, it ends by itself and says why.
    gave_up: bool,
    read_bytes: u64,
    /// The part of `read_bytes` that is from disks.
    disk_bytes: u64,
    waiting: Vec<Answer>,
    verdict: Option<bool>,
    error: Option<String>,
}

impl Gate {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn opened(&self, inode: u64, size_bytes: u64) {
        self.state().unread.insert(inode, size_bytes);
    }

    pub(super) fn read(&self, inode: u64, bytes: u64) {
        let mut state = self.state();
        state.read_bytes += bytes;
        if matches!(Node::of(inode), Node::Segment(..)) {
            state.disk_bytes += bytes;
        }
        state.unread.entry(inode).and_modify(|left| *left = left.saturating_sub(bytes));
    }

    pub(super) fn released(&self, inode: u64) {
        let mut state = self.state();
        state.gave_up |= state.unread.remove(&inode).is_some_and(|left| left > 0);
        self.changed.notify_one();
    }

    pub(super) fn fail(&self, error: String) {
        self.state().error.get_or_insert(error);
        self.changed.notify_one();
    }

    pub(super) fn ask(&self, answer: Answer) {
        let mut state = self.state();
        match state.verdict {
            Some(verdict) => answer(verdict),
            None => state.waiting.push(answer),
        }
        self.changed.notify_one();
    }

    /// Resolves when restic waits here and has read all that it opened, or when a read has failed.
    pub(in crate::backups) async fn reached(&self) -> Result<(), String> {
        loop {
            if let Some(outcome) = self.outcome() {
                return outcome;
            }
            self.changed.notified().await;
        }
    }

    fn outcome(&self) -> Option<Result<(), String>> {
        let state = self.state();
        match &state.error {
            Some(error) => Some(Err(error.clone())),
            None if state.waiting.is_empty() => None,
            None if state.gave_up => Some(Err("restic did not read a file to its end".to_owned())),
            None => state.unread.is_empty().then_some(Ok(())),
        }
    }

    pub(in crate::backups) fn open(&self) {
        self.decide(true);
    }

    /// restic cannot end while it waits here, not even when it is killed.
    pub(in crate::backups) fn close(&self) {
        self.decide(false);
    }

    fn decide(&self, verdict: bool) {
        let mut state = self.state();
        let verdict = *state.verdict.get_or_insert(verdict);
        for answer in state.waiting.drain(..) {
            answer(verdict);
        }
    }

    /// Whether restic stopped reading for a reason of its own.
    pub(in crate::backups) fn restic_gave_up(&self) -> bool {
        let state = self.state();
        state.gave_up && state.error.is_none()
    }

    pub(in crate::backups) fn is_open(&self) -> bool {
        self.state().verdict == Some(true)
    }

    pub(in crate::backups) fn read_bytes(&self) -> u64 {
        self.state().read_bytes
    }

    pub(in crate::backups) fn disk_bytes(&self) -> u64 {
        self.state().disk_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gate_is_reached_only_when_every_opened_file_was_read() {
        let (gate, (answer, answers)) = (Gate::default(), std::sync::mpsc::channel());
        gate.opened(7, 10);
        gate.ask(Box::new(move |verdict| answer.send(verdict).unwrap()));
        gate.read(7, 9);
        assert_eq!(gate.outcome(), None);
        gate.read(7, 1);
        gate.released(7);
        assert_eq!(gate.outcome(), Some(Ok(())));
        gate.opened(8, 10);
        gate.released(8);
        assert!(gate.outcome().unwrap().is_err());
        gate.fail("lost".to_owned());
        assert_eq!(gate.outcome(), Some(Err("lost".to_owned())));
        assert!(answers.try_recv().is_err());
        gate.close();
        gate.open();
        assert_eq!((answers.try_recv(), gate.is_open()), (Ok(false), false));
    }
}
