//! Which writes a guest was told are durable, observed from outside the guest and its node.
//!
//! With `probe.announce=1`, the guest broadcasts each record's number once the disk has acknowledged
//! it. The lab's switch logs these datagrams before it applies any cut. The log therefore has the
//! acknowledgements of a partitioned node too, and those up to the moment of a power cut.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;

use super::Lab;
use super::guest::Guest;
use crate::guest::records::Record;

/// The log's name in the switch's directory. A line is `MICROSECONDS NODE HOST BOOT_ID NUMBER`.
pub(super) const LOG: &str = "acknowledged.log";

/// One acknowledged record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledgement {
    /// When the switch saw it, as [`now`].
    pub at: Duration,
    /// The node that the guest ran on.
    pub node: u32,
    /// The guest's boot.
    pub boot_id: [u8; 16],
    /// The record's number.
    pub number: u64,
}

/// The host's time since 1970, which the switch shares with other processes.
#[must_use]
pub fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Lab {
    /// All acknowledgements of the guests with this guest's address, oldest first.
    ///
    /// # Errors
    /// If the switch's log cannot be read.
    pub fn acknowledgements(&self, guest: &Guest) -> anyhow::Result<Vec<Acknowledgement>> {
        let host = guest.host.context("a guest without a network announces nothing")?;
        let log = std::fs::read_to_string(self.folder().join("switch").join(LOG))?;
        let host = host.to_string();
        let whole = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let own = whole.filter(|line| line.split(' ').nth(2) == Some(host.as_str()));
        own.map(|line| parse(line).with_context(|| format!("{LOG} has the line {line:?}")))
            .collect()
    }
}

fn parse(line: &str) -> Option<Acknowledgement> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [at, node, _, boot_id, number] = words[..] else { return None };
    Some(Acknowledgement {
        at: Duration::from_micros(at.parse().ok()?),
        node: node.parse().ok()?,
        boot_id: u128::from_str_radix(boot_id, 16).ok()?.to_be_bytes(),
        number: number.parse().ok()?,
    })
}

/// A broken promise to a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Breach {
    /// The disk lacks the record, or has another boot's in its place.
    #[error("record {number} was acknowledged on node{node} and is lost")]
    Lost {
        /// The record.
        number: u64,
        /// Where it was acknowledged.
        node: u32,
    },
    /// An earlier boot wrote on after a later one had begun, or one boot ran on two nodes.
    #[error("two writers: record {number} was acknowledged on node{node} after record {after}")]
    TwoWriters {
        /// The late record.
        number: u64,
        /// Where it was acknowledged.
        node: u32,
        /// The record that was acknowledged before it.
        after: u64,
    },
}

/// Checks acknowledgements against a disk that was read after the last of them.
///
/// # Errors
/// The first breach.
pub fn check(acknowledged: &[Acknowledgement], disk: &[Record]) -> Result<(), Breach> {
    let mut after = 0;
    for &Acknowledgement { node, boot_id, number, .. } in acknowledged {
        let found = disk.binary_search_by_key(&number, |record| record.number);
        if !found.is_ok_and(|index| disk[index].boot_id == boot_id) {
            return Err(Breach::Lost { number, node });
        }
        if number <= after {
            return Err(Breach::TwoWriters { number, node, after });
        }
        after = number;
    }
    Ok(())
}

/// The longest time between two acknowledgements, of which the second came after `since`.
#[must_use]
pub fn longest_stall(acknowledged: &[Acknowledgement], since: Duration) -> Duration {
    let pairs = acknowledged.iter().zip(acknowledged.iter().skip(1));
    let recent = pairs.filter(|(_, second)| second.at > since);
    recent.map(|(first, second)| second.at.saturating_sub(first.at)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(at_s: u64, boot: u8, number: u64) -> Acknowledgement {
        let at = Duration::from_secs(at_s);
        Acknowledgement { at, node: boot.into(), boot_id: [boot; 16], number }
    }

    fn disk(boots: &[u8]) -> Vec<Record> {
        let record = |(number, boot): (u64, &u8)| Record {
            number,
            boots_before: 0,
            boot_id: [*boot; 16],
            wall_ns: 0,
            uptime_ns: 0,
        };
        (1..).zip(boots).map(record).collect()
    }

    #[test]
    fn lost_writes_and_second_writers_are_found() {
        let seen = [ack(1, 1, 1), ack(2, 1, 2), ack(9, 2, 4)];
        assert_eq!(check(&seen, &disk(&[1, 1, 1, 2])), Ok(()));
        assert_eq!(check(&seen, &disk(&[1, 1, 1])), Err(Breach::Lost { number: 4, node: 2 }));
        assert_eq!(check(&seen, &disk(&[1, 2, 2, 2])), Err(Breach::Lost { number: 2, node: 1 }));
        let late = [ack(1, 1, 1), ack(2, 2, 3), ack(3, 1, 2)];
        let breach = Breach::TwoWriters { number: 2, node: 1, after: 3 };
        assert_eq!(check(&late, &disk(&[1, 1, 2])), Err(breach));
    }

    #[test]
    fn a_stall_that_spans_the_fault_counts_in_full() {
        let seen = [ack(1, 1, 1), ack(10, 1, 2), ack(14, 1, 3), ack(15, 1, 4)];
        assert_eq!(longest_stall(&seen, Duration::from_secs(12)), Duration::from_secs(4));
    }

    #[test]
    fn a_line_of_the_log_is_read() {
        let line = format!("3000000 1 101 {} 7\n", "01".repeat(16));
        assert_eq!(parse(&line), Some(ack(3, 1, 7)));
    }
}
