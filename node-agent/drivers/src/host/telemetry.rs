//! Logs to standard error, and the messages to the service manager.
//!
//! Never fails an agent: a node without systemd (an initramfs, a container) runs the same.

use std::fmt::{Debug, Display};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

use crate::config::Log;

/// Installs tracing's subscriber once; `RUST_LOG` overrides the configured filter.
pub fn install(log: &Log) {
    let filter = std::env::var(EnvFilter::DEFAULT_ENV)
        .ok()
        .and_then(|text| parse_filter(&text))
        .or_else(|| parse_filter(&log.filter))
        .unwrap_or_else(|| EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    let installed = if log.json {
        builder.json().finish().with(QuietRaft).try_init()
    } else {
        builder.with_ansi(false).finish().with(QuietRaft).try_init()
    };
    // A second call (tests) keeps the first subscriber.
    drop(installed);
}

/// `node_agent::MODULE` selects the module in whichever of the agent's crates it is.
fn parse_filter(text: &str) -> Option<EnvFilter> {
    let mut directives = Vec::new();
    for rest in text.split(',').filter_map(|directive| directive.strip_prefix("node_agent")) {
        if rest.starts_with("::") {
            let layers = ["drivers", "services", "control", "operations"];
            directives.extend(layers.map(|layer| format!("node_agent_{layer}{rest}")));
            directives.extend(rest.strip_prefix("::storage").map(|rest| format!("storage{rest}")));
            if rest.starts_with("::realms") {
                directives.push(format!("node_agent_services::access{rest}"));
            }
        } else if rest.is_empty() || rest.starts_with('=') {
            // First, because the last directive for a target wins.
            directives.insert(0, format!("storage{rest}"));
        }
    }
    directives.push(text.to_owned());
    EnvFilter::try_new(directives.join(",")).ok()
}

/// Drops openraft's warning for each failed request to a member: the cluster logs the outage once.
struct QuietRaft;

impl<S: Subscriber> Layer<S> for QuietRaft {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let mut is_repeated = false;
        if *metadata.level() == Level::WARN && metadata.target().starts_with("openraft") {
            event.record(&mut |field: &Field, value: &dyn Debug| {
                is_repeated |= field.name() == "message"
                    && cluster::is_repeated_peer_warning(&format!("{value:?}"));
            });
        }
        !is_repeated
    }
}

/// Why something failed last that is tried until it works. It may fail several times a second for one reason: that is
/// logged once.
#[derive(Debug, Default)]
pub struct LastFailure(Option<String>);

impl LastFailure {
    /// It failed. `true`: for another reason than the last time, which is to be logged.
    pub fn note(&mut self, reason: &impl Display) -> bool {
        let reason = Some(reason.to_string());
        let is_new = self.0 != reason;
        self.0 = reason;
        is_new
    }

    /// It works. `true`: again.
    pub fn end(&mut self) -> bool {
        self.0.take().is_some()
    }
}

/// Tells systemd that the agent is up, and pets systemd's own watchdog if the unit asks for it.
pub fn notify_ready() {
    notify(&[sd_notify::NotifyState::Ready]);
    let Some(period) = sd_notify::watchdog_enabled() else { return };
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(period / 3);
        loop {
            ticks.tick().await;
            notify(&[sd_notify::NotifyState::Watchdog]);
        }
    });
}

/// Tells systemd that the agent is going; its VMs stay.
pub fn notify_stopping() {
    notify(&[sd_notify::NotifyState::Stopping]);
}

/// Tells systemd that what the agent does before it ends takes longer.
pub fn notify_longer(by: std::time::Duration) {
    let us = u32::try_from(by.as_micros()).unwrap_or(u32::MAX);
    notify(&[sd_notify::NotifyState::ExtendTimeoutUsec(us)]);
}

/// Tells systemd, and whoever asks for the unit's status, what the agent is doing.
pub fn notify_status(text: &str) {
    notify(&[sd_notify::NotifyState::Status(text)]);
}

fn notify(states: &[sd_notify::NotifyState<'_>]) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!("cannot notify the service manager: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_warnings_of_openraft_are_dropped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines =
            tracing_subscriber::fmt().with_writer(std::sync::Arc::new(file.reopen().unwrap()));
        tracing::subscriber::with_default(lines.finish().with(QuietRaft), || {
            tracing::warn!(target: "openraft::core", "timeout while requesting vote: dropped");
            tracing::warn!(target: "openraft::core", "conflict 3 < last matching 7: kept");
            tracing::error!(target: "openraft::core", "timeout while requesting vote: kept");
            tracing::warn!("timeout while requesting an image: kept");
        });
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!((log.matches("kept").count(), log.contains("dropped")), (3, false), "{log}");
    }

    #[test]
    fn a_filter_finds_a_module_in_any_layer() {
        let filter = parse_filter("node_agent::storage=info,node_agent::ha=debug,node_agent=warn");
        tracing::subscriber::with_default(tracing_subscriber::registry().with(filter), || {
            assert!(tracing::enabled!(target: "node_agent_control::ha::fence", Level::DEBUG));
            assert!(!tracing::enabled!(target: "node_agent_control::lease", Level::INFO));
            assert!(tracing::enabled!(target: "node_agent_control::lease", Level::WARN));
            assert!(tracing::enabled!(target: "storage::nfs", Level::INFO));
        });
    }

    #[test]
    fn a_reason_is_new_once_until_it_works_again() {
        let mut failure = LastFailure::default();
        assert!(!failure.end(), "it never failed");
        let told = ["no quorum", "no quorum", "disk full"].map(|reason| failure.note(&reason));
        assert_eq!(told, [true, false, true]);
        assert!(failure.end());
        assert!(failure.note(&"disk full"));
    }
}
