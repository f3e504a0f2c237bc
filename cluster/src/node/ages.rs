//! How old the history is: by the time that leaders have seen pass, each by its monotonic clock.
//!
//! No time of day decides here. One that is wrong for a minute would make every change old, and what
//! is given up for that does not come back when the clock is right again.
//!
//! Every now and then the leader notes how much time has passed, and which revision the store has
//! ([`AgeRecord`]). Once as much as an age has passed since then, all up to that revision is older. Time
//! that no leader has seen (all nodes were off), and the last bit of each leadership, is not counted:
//! history stays for so much longer.

use std::io;
use std::time::Duration;

use proto_types::record::{AgeMark, AgeRecord};
use proto_types::{Revision, keys};
use tokio::time::Instant;

use super::Node;
use super::settings::Settings;
use crate::config::ClusterConfig;
use crate::consensus::{Forwarded, lead};
use crate::host::unix_now_ms;
use crate::machine::{Command, Judged, Read, Record, Table, decode, revision};
use crate::types::Txn;

/// Revisions that are noted within an age, about: history stays by one part of so many too long.
const MARKS: u32 = 16;
/// Time is noted no more often than this,
const OFTEN: Duration = Duration::from_secs(5);
/// and no less often than this: a leadership that is shorter may not count.
const SELDOM: Duration = Duration::from_secs(3600);

/// The time that this node has led and has not noted yet.
#[derive(Debug)]
pub(super) struct Unnoted {
    term: u64,
    since: Instant,
    /// By the state at this index of the log it is noted after so long.
    interval: Option<(u64, Duration)>,
}

impl Unnoted {
    pub(super) fn new() -> Self {
        Self { term: 0, since: Instant::now(), interval: None }
    }

    /// One look of the leader.
    pub(super) async fn tend(&mut self, node: &Node) {
        let (term, now) = (node.term(), Instant::now());
        if self.term != term {
            *self = Self { term, since: now, interval: None };
        }
        let passed = now.saturating_duration_since(self.since);
        let applied = node.machine.applied().borrow().index;
        let early = |(at, interval)| at == applied && passed < interval;
        if passed < OFTEN || self.interval.is_some_and(early) {
            return;
        }
        let looked = node.db.view(|view| {
            let age = Settings::read(view, &node.config)?.retention.file_age;
            Ok((interval(age), note(view, &node.config, passed)?))
        });
        let note = match looked {
            Ok((_, Some(note))) => note,
            Ok((interval, None)) => {
                self.interval = Some((applied, interval));
                return;
            }
            Err(error) => {
                tracing::error!(%error, "cannot read the age of the history");
                return;
            }
        };
        // Whatever comes of it: better that some time does not count than that it counts twice.
        self.since = now;
        let (limit, silence) = (node.config.request_timeout, node.silence_limit());
        let answer = lead::propose(&node.raft, note, limit, silence).await;
        if !matches!(answer, Forwarded::Reply(_)) {
            tracing::debug!(?answer, "the history's age was not noted");
        }
    }
}

/// The last revision that is known to be so old; 0: none is.
pub(super) fn old_to(read: &impl Read, age: Duration) -> io::Result<u64> {
    if age.is_zero() {
        return revision(read);
    }
    let (noted, _) = noted(read)?;
    let old = noted.marks.iter().rfind(|mark| is_old(mark, &noted, age));
    Ok(old.map_or(0, |mark| mark.revision.0))
}

/// Between two notes, where history lasts so long.
fn interval(age: Duration) -> Duration {
    if age.is_zero() { Duration::MAX } else { (age / MARKS).clamp(OFTEN, SELDOM) }
}

/// What is to be noted after so much more time, if it is enough for that.
pub(super) fn note(
    read: &impl Read,
    config: &ClusterConfig,
    passed: Duration,
) -> io::Result<Option<Command>> {
    let age = Settings::read(read, config)?.retention.file_age;
    if passed < interval(age) {
        return Ok(None);
    }
    let (noted, noted_at) = noted(read)?;
    let next = serde_json::to_vec(&after(noted, passed, revision(read)?, age))?;
    let key = keys::HISTORY_AGE;
    let txn = Txn::new().if_revision(key, noted_at).put(key, next).by("system");
    let mut judged = Judged::from(txn);
    judged.txn.at_ms = unix_now_ms();
    Ok(Some(judged.command()))
}

/// What is noted, and when it was written (0: never).
fn noted(read: &impl Read) -> io::Result<(AgeRecord, Revision)> {
    let Some(row) = read.get(Table::Data, keys::HISTORY_AGE.as_bytes())? else {
        return Ok((AgeRecord::default(), Revision(0)));
    };
    let record: Record = decode(&row)?;
    // One that cannot be read begins anew: then nothing is old yet.
    let noted = serde_json::from_slice(&record.value).unwrap_or_default();
    Ok((noted, Revision(record.mod_revision)))
}

fn after(mut noted: AgeRecord, passed: Duration, revision: u64, age: Duration) -> AgeRecord {
    let passed_ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
    noted.passed_ms = noted.passed_ms.saturating_add(passed_ms);
    if noted.marks.last().is_none_or(|last| is_old(last, &noted, age / MARKS)) {
        let passed_ms = noted.passed_ms;
        noted.marks.push(AgeMark { passed_ms, revision: Revision(revision) });
    }
    // Of those that are old enough the last one says all.
    let old = noted.marks.iter().rposition(|mark| is_old(mark, &noted, age));
    noted.marks.drain(..old.unwrap_or(0));
    noted
}

fn is_old(mark: &AgeMark, noted: &AgeRecord, age: Duration) -> bool {
    Duration::from_millis(noted.passed_ms.saturating_sub(mark.passed_ms)) >= age
}
