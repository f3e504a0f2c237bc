//! The progress bar of a transfer. It is drawn only on a terminal.

use std::collections::BTreeSet;
use std::io::Write as _;

use indicatif::{ProgressBar, ProgressStyle};
use proto::v1::TransferProgress;

/// Cleared when it is dropped.
#[derive(Debug)]
pub(crate) struct Bar(ProgressBar);

impl Bar {
    pub(crate) fn new() -> Self {
        Self(ProgressBar::new(0))
    }

    pub(crate) fn show(&self, progress: &TransferProgress) {
        let template = match progress.total_bytes {
            Some(_) => "{bar:30} {binary_bytes} of {binary_total_bytes}, {eta} {wide_msg}",
            None if progress.done_bytes > 0 => "{binary_bytes} {wide_msg}",
            None => "{wide_msg}",
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.0.set_style(style);
        }
        let message = describe(progress);
        if self.0.message() != message {
            self.0.reset();
            self.0.set_message(message);
        }
        self.0.set_length(progress.total_bytes.unwrap_or(0));
        self.0.set_position(progress.done_bytes);
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// Prints each step of a transfer once on standard error, where no [`Bar`] is drawn.
#[derive(Debug, Default)]
pub(crate) struct Steps(BTreeSet<String>);

impl Steps {
    pub(crate) fn show(&mut self, bar: &Bar, progress: &TransferProgress) {
        if bar.0.is_hidden() && self.0.insert(progress.step.clone()) {
            let line = format!("{}\n", describe(progress).trim_end());
            // A closed pipe must not end the transfer.
            let _ = std::io::stderr().write_all(line.as_bytes());
        }
    }
}

fn describe(progress: &TransferProgress) -> String {
    format!("{} {}", progress.step, progress.file).replace(char::is_control, "?")
}
