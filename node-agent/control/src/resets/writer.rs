//! The thread that samples the lease's measurements and saves them. Only it waits for the disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use ha_manager::Timing;
use tokio::sync::{oneshot, watch};

use super::evidence::{Evidence, Exit};
use super::file;
use crate::host::clock::{boot_id, unix_ms};
use crate::host::telemetry::LastFailure;
use crate::host::watchdog::reports_reset;
use crate::node::lease::boottime_ms;
use crate::node::vitals::{Vitals, late_after_ms, warning};

/// While nothing is wrong.
const SAVE_EVERY: Duration = Duration::from_secs(30);

pub(super) enum Message {
    /// The boot with this ID has its event.
    Reported(String),
    /// The sender is dropped after the last save.
    Exit(Exit, oneshot::Sender<()>),
}

pub(super) struct Writer {
    pub(super) data_dir: PathBuf,
    pub(super) timing: Timing,
    pub(super) vitals: Arc<Vitals>,
    pub(super) watchdog: watch::Receiver<String>,
    pub(super) messages: Receiver<Message>,
}

impl Writer {
    pub(super) fn run(self, unreported: oneshot::Sender<Vec<Evidence>>) {
        let mut failure = LastFailure::default();
        let mut warn = |error: std::io::Error| {
            if failure.note(&error) {
                let path = self.data_dir.join(file::NAME);
                tracing::warn!(
                    "cannot write {}: {error}; check that disk, or the next reset may go unexplained",
                    path.display()
                );
            }
        };
        let (file, mut boots) = loop {
            match file::open(&self.data_dir) {
                Ok(opened) => break opened,
                Err(error) => warn(error),
            }
            if !matches!(self.messages.recv_timeout(SAVE_EVERY), Err(RecvTimeoutError::Timeout)) {
                return;
            }
        };
        boots.begin(boot_id(), reports_reset());
        boots.current = self.sample(&boots.current);
        // Before the events: after a crash, the next agent must find the same list.
        boots.save(&file).unwrap_or_else(&mut warn);
        drop(unreported.send(boots.unreported.clone()));

        let sample_every = Duration::from_millis(self.timing.heartbeat_interval_ms() / 2);
        let mut saved = Instant::now();
        while boots.current.exit.is_none() {
            let message = self.messages.recv_timeout(sample_every);
            let mut now = self.sample(&boots.current);
            let is_due =
                saved.elapsed() >= SAVE_EVERY || is_urgent(&boots.current, &now, self.timing);
            match &message {
                Ok(Message::Reported(id)) => boots.unreported.retain(|it| it.boot_id != *id),
                Ok(Message::Exit(exit, _saved)) => now.exit = Some(*exit),
                Err(RecvTimeoutError::Timeout) if is_due => {}
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let reading = now.reading;
            let before = std::mem::replace(&mut boots.current, now).reading;
            boots.save(&file).unwrap_or_else(&mut warn);
            saved = Instant::now();
            if reading.margin_is_low && !before.margin_is_low {
                let margin_ms = reading.margin_ms.unwrap_or(0);
                tracing::warn!("{}", warning("this node", margin_ms, reading.stall_ms));
            }
        }
    }

    fn sample(&self, last: &Evidence) -> Evidence {
        let watchdog = self.watchdog.borrow().clone();
        let reading = self.vitals.read(boottime_ms(), self.timing);
        last.updated(unix_ms(), watchdog, reading)
    }
}

/// Whether a reset may be near, or the saved evidence would now mislead.
fn is_urgent(saved: &Evidence, now: &Evidence, timing: Timing) -> bool {
    // A node that outlives its lease is not about to be reset, however long it is cut off.
    let late = late_after_ms(timing)..timing.lease_ms();
    let in_danger = |it: &Evidence| {
        let is_late = it.reading.lease_age_ms.is_some_and(|ms| late.contains(&ms));
        is_late || it.reading.is_stalled
    };
    let state = |it: &Evidence| {
        let it = it.reading;
        (it.lease_age_ms.is_some(), it.margin_is_low, it.withholds_keepalives)
    };
    in_danger(now)
        || in_danger(saved)
        || state(now) != state(saved)
        || now.watchdog != saved.watchdog
        || now.reading.stall_ms
            >= saved.reading.stall_ms.saturating_add(timing.heartbeat_interval_ms())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::vitals::Reading;

    #[test]
    fn trouble_and_its_end_are_saved_at_once() {
        let aged = |ms| Reading { lease_age_ms: Some(ms), ..Reading::default() };
        let saves = |saved, now| {
            let of = |reading| Evidence { reading, ..Evidence::default() };
            is_urgent(&of(saved), &of(now), Timing::default())
        };
        assert!(!saves(aged(200), Reading { stall_ms: 30, ..aged(1_100) }));
        assert!(!saves(aged(60_000), aged(60_500)));
        assert!(saves(aged(200), aged(3_200)) && saves(aged(3_200), aged(200)));
        assert!(saves(aged(200), Reading { stall_ms: 1_500, ..aged(200) }));
        assert!(saves(Reading { withholds_keepalives: true, ..aged(60_000) }, aged(60_500)));
    }
}
