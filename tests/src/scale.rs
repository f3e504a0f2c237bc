//! How much a leader sends and hears, by the size of its cluster: the traffic model in
//! docs/reference/benchmarks.md. `tests/tests/scale/` compares it with what real voters send to stand-ins for
//! learners.
//!
//! Units: messages a second, bytes a second, seconds. A message is a request; the answer that each
//! gets is not counted as one more, but its bytes are.
//!
//! What a member gets from the leader:
//!
//! - heartbeats by the clock. They also confirm the leadership that nodes' leases rest on;
//! - for each batch of writes, the entries, and how far the log is committed once a quorum has them,
//!   which gets no answer.
//!
//! What it asks the leader for: its lease.

/// A cluster and what it does.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Shape {
    /// Members that vote, the leader among them.
    pub voters: f64,
    /// Members that do not.
    pub learners: f64,
    /// Between two heartbeats of the leader.
    pub heartbeat_s: f64,
    /// Shortest and longest time without one after which a follower stands for election.
    pub election_s: (f64, f64),
    /// Between two lease heartbeats of a node.
    pub lease_every_s: f64,
    /// A lease, and what a new leader waits for before it declares a node dead.
    pub lease_s: f64,
    /// How long a quorum takes to answer a heartbeat.
    pub round_s: f64,
    /// Writes a second, and how many of them go to the members in one message.
    pub writes: f64,
    /// At least 1.
    pub batch: f64,
    /// What a write's log entry takes in a message, bytes.
    pub entry_bytes: f64,
}

/// Between the leader and one member, messages a second.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Exchange {
    /// By the clock.
    pub heartbeats: f64,
    /// With log entries.
    pub entries: f64,
    /// How far the log is committed.
    pub commits: f64,
    /// Of the node's lease.
    pub leases: f64,
}

/// What a message takes with its answer, bytes: payload, gRPC, HTTP/2 and TLS, but not TCP and IP. As
/// measured; a large cluster's log indexes and ids make a heartbeat some bytes longer.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sizes {
    /// A heartbeat.
    pub heartbeat: f64,
    /// A message with entries, less these.
    pub entries: f64,
    /// One without.
    pub commit: f64,
    /// A lease heartbeat of a node without VMs; each VM adds its name and some bytes.
    pub lease: f64,
}

/// As measured by `tests/bench scale`; a commit by calculation: as entries were, less their answer.
pub const SIZES: Sizes = Sizes { heartbeat: 182.0, entries: 94.0, commit: 50.0, lease: 350.0 };

/// How long it takes until somebody else leads, seconds since the leader died.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Failover {
    /// At best, on average and at worst, until a write is taken. Without split votes, each of which adds
    /// an election timeout.
    pub write_s: (f64, f64, f64),
    /// Until a node that died with it can be declared dead, at worst: what HA waits for.
    pub verdict_s: f64,
}

impl Shape {
    fn members(&self) -> f64 {
        self.voters + self.learners
    }

    /// Between the leader and one learner, a second.
    #[must_use]
    pub fn exchange(&self) -> Exchange {
        let batches = self.writes / self.batch.max(1.0);
        Exchange {
            heartbeats: 1.0 / self.heartbeat_s,
            entries: batches,
            commits: batches,
            leases: 1.0 / self.lease_every_s,
        }
    }

    /// Messages a second that the leader sends or hears, answers not counted; its own lease is its
    /// own affair.
    #[must_use]
    pub fn messages(&self) -> f64 {
        self.exchange().all() * (self.members() - 1.0)
    }

    /// Bytes a second between the leader and one learner, both ways.
    #[must_use]
    pub fn learner_bytes(&self, sizes: &Sizes) -> f64 {
        let Exchange { heartbeats, entries, commits, leases } = self.exchange();
        heartbeats * sizes.heartbeat
            + entries * sizes.entries
            + self.writes * self.entry_bytes
            + commits * sizes.commit
            + leases * sizes.lease
    }

    /// Bytes a second that the leader sends and hears.
    #[must_use]
    pub fn bytes(&self, sizes: &Sizes) -> f64 {
        self.learner_bytes(sizes) * (self.members() - 1.0)
    }

    /// The end of a leader.
    #[must_use]
    pub fn failover(&self) -> Failover {
        // A follower counts from the last heartbeat, which came up to an interval before the end. It
        // keeps to its leader for the longest election timeout, and then waits for one by chance. The
        // first of those that are left stands.
        let (shortest, longest) = self.election_s;
        let left = (self.voters - 1.0).max(1.0);
        let first = shortest + (longest - shortest) / (left + 1.0);
        // Pre-vote, vote, and the entry that opens the term.
        let votes = 3.0 * self.round_s;
        let best = longest + shortest - self.heartbeat_s + votes;
        let mean = longest + first - self.heartbeat_s / 2.0 + votes;
        let worst = longest + longest + votes;
        Failover { write_s: (best, mean, worst), verdict_s: worst + self.lease_s }
    }
}

impl Exchange {
    /// Messages a second.
    #[must_use]
    pub fn all(&self) -> f64 {
        self.heartbeats + self.entries + self.commits + self.leases
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHAPE: Shape = Shape {
        voters: 3.0,
        learners: 997.0,
        heartbeat_s: 0.25,
        election_s: (0.5, 1.0),
        lease_every_s: 1.0,
        lease_s: 10.0,
        round_s: 0.002,
        writes: 0.0,
        batch: 1.0,
        entry_bytes: 200.0,
    };

    fn about(value: f64, expected: f64) -> bool {
        (value / expected - 1.0).abs() < 0.01
    }

    #[test]
    fn messages_grow_with_the_members_and_not_with_their_square() {
        let of = |learners: f64| Shape { learners, ..SHAPE }.messages();
        assert!(about(of(1997.0), 2.0 * of(997.0)), "{}", of(1997.0));
        assert!(of(997.0) < 6.0 * 1000.0, "{}", of(997.0));
    }

    #[test]
    fn a_batch_is_two_messages_to_each() {
        let writes = Shape { writes: 100.0, batch: 5.0, ..SHAPE };
        assert!(about(writes.exchange().all() - SHAPE.exchange().all(), 40.0));
        let bytes = writes.learner_bytes(&SIZES) - SHAPE.learner_bytes(&SIZES);
        assert!(about(bytes, 20.0 * (SIZES.entries + SIZES.commit) + 100.0 * 200.0));
    }

    #[test]
    fn a_failover_takes_the_lease_of_the_old_vote_and_an_election() {
        let (best, mean, worst) = SHAPE.failover().write_s;
        assert!(best > 1.25 && best < mean && mean < worst && worst < 2.1, "{best} {mean} {worst}");
        assert!(Shape { voters: 7.0, ..SHAPE }.failover().write_s.1 < mean);
    }
}
