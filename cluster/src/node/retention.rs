//! What the leader decides about old history and the size of the data. The decision is in the
//! command that it proposes: the state machine knows no clock and no settings.

use std::io;

use super::settings::Settings;
use super::{Node, ages};
use crate::config::ClusterConfig;
use crate::consensus::{Forwarded, lead};
use crate::machine::{Command, Lane, Read, Span, floor, journal, kept, limits, revision, unswept};

/// The system's history is compacted when it is this much longer than wanted: in bulk. That of
/// files keeps as many revisions, however large.
const SLACK: u64 = 1024;
/// Changes of people's files that are given up at once where there are too many.
const FEW: usize = 64;
/// Steps of one turn: the sweep takes its time between them, but not the whole second.
const STEPS: usize = 8;

/// One turn, once a second. `settled`: the index of the log at which there was nothing left to do.
pub(super) async fn keep(node: &Node, settled: &mut Option<u64>) {
    for _ in 0..STEPS {
        // Before the state is read: what is later than this is looked at again.
        let applied = Some(node.machine.applied().borrow().index);
        if *settled == applied {
            return;
        }
        let wanted = node.db.view(|view| next_step(view, &node.config));
        let command = match wanted {
            Ok(Some(command)) => command,
            Ok(None) => {
                *settled = applied;
                return;
            }
            Err(error) => {
                tracing::error!(%error, "the history cannot be read");
                return;
            }
        };
        tracing::debug!(%command, "history compaction");
        let (limit, silence) = (node.config.request_timeout, node.silence_limit());
        match lead::propose(&node.raft, command, limit, silence).await {
            Forwarded::Reply(_) => {}
            answer => {
                tracing::debug!(?answer, "history was not compacted");
                return;
            }
        }
    }
}

/// The next thing to do, if any.
fn next_step(read: &impl Read, config: &ClusterConfig) -> io::Result<Option<Command>> {
    let Settings { retention, limits: wanted } = Settings::read(read, config)?;
    if limits(read)? != Some(wanted) {
        return Ok(Some(Command::Limit(wanted)));
    }
    for lane in Lane::ALL {
        let (floor, last) = (floor(read, lane)?, revision(read)?);
        let (before, keep) = match lane {
            Lane::Files => {
                let mut before = ages::old_to(read, retention.file_age)?;
                if kept(read)?.bytes > retention.file_history_bytes {
                    // Watches that are a little behind, and reads of a moment ago, go on.
                    before = before.max(further(read, floor)?.min(last.saturating_sub(SLACK)));
                }
                (before.max(floor), retention.file_versions)
            }
            Lane::Status | Lane::Private => {
                let wanted = retention.system_revisions;
                let slack = SLACK.min(wanted);
                let long = last.saturating_sub(floor) > wanted.saturating_add(slack);
                (if long { last.saturating_sub(wanted) } else { floor }, 1)
            }
        };
        if before > floor || unswept(read, lane)? {
            return Ok(Some(Command::Compact { lane, before, keep }));
        }
    }
    Ok(None)
}

/// Past the next few changes of people's files.
fn further(read: &impl Read, from: u64) -> io::Result<u64> {
    let (rows, _) = journal(read, &[Lane::Files.folder()], Span::From(from), FEW)?;
    Ok(rows.last().map_or(from, |(at, _)| at.revision + 1))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::machine::{Rows, TxnCommand};
    use crate::types::Txn;

    const HOUR: Duration = Duration::from_secs(3600);
    const AGE_DAYS: u64 = 90;
    /// The times of day that clocks may show, milliseconds since 1970: of 1970, 2026 and 2100.
    const CLOCKS_MS: [u64; 3] = [0, 1_770_000_000_000, 4_100_000_000_000];

    /// A store under leaders that do what is to be done.
    struct Store {
        rows: Rows,
        config: ClusterConfig,
        index: u64,
    }

    impl Store {
        fn new() -> Self {
            let mut config = ClusterConfig::new("/nowhere".into(), String::new(), String::new());
            config.retention.file_versions = 1;
            config.retention.file_age = 24 * HOUR * u32::try_from(AGE_DAYS).unwrap();
            Self { rows: Rows::default(), config, index: 0 }
        }

        fn apply(&mut self, command: &Command) -> io::Result<()> {
            self.index += 1;
            self.rows.apply(self.index, command).map(drop)
        }

        /// Somebody changes a file, on a node with such a clock.
        fn change(&mut self, at_ms: u64) -> io::Result<u64> {
            let txn = TxnCommand { at_ms, ..TxnCommand::from(Txn::new().put("a", "x")) };
            self.apply(&Command::Txn(txn))?;
            revision(&self.rows)
        }

        /// A leader has led for so long since it noted that the last time.
        fn pass(&mut self, passed: Duration) -> io::Result<()> {
            if let Some(note) = ages::note(&self.rows, &self.config, passed)? {
                self.apply(&note)?;
            }
            while let Some(step) = next_step(&self.rows, &self.config)? {
                self.apply(&step)?;
            }
            Ok(())
        }
    }

    #[test]
    fn history_goes_by_the_time_that_passed_and_by_no_clock() -> io::Result<()> {
        let (mut store, mut written) = (Store::new(), Vec::new());
        for day in 0..3 * AGE_DAYS {
            for clock in CLOCKS_MS {
                written.push((day, store.change(clock)?));
            }
            for _ in 0..24 {
                store.pass(HOUR)?;
            }
            let floor = floor(&store.rows, Lane::Files)?;
            for (then, revision) in &written {
                let age = day - then;
                assert!(age >= AGE_DAYS || *revision >= floor, "lost after {age} days");
                assert!(age <= AGE_DAYS * 9 / 8 || *revision < floor, "kept for {age} days");
            }
        }
        Ok(())
    }

    #[test]
    fn time_that_no_leader_has_seen_makes_nothing_old() -> io::Result<()> {
        let mut store = Store::new();
        let first = store.change(0)?;
        // Leaders that each had too little time to note it.
        for _ in 0..AGE_DAYS * 48 {
            store.pass(HOUR / 2)?;
        }
        store.change(CLOCKS_MS[2])?;
        store.pass(HOUR)?;
        assert!(first >= floor(&store.rows, Lane::Files)?);
        Ok(())
    }
}
