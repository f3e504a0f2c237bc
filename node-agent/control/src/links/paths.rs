//! Decides which links to one peer work, and which link carries the traffic of each. No I/O.
//!
//! Time is counted in rounds of probes. A link misses a round only if another link answered in it. So
//! an agent that stalls or restarts, on either side, changes no route. A probe needs both directions,
//! so both nodes notice a one-way loss.

use std::net::IpAddr;

/// A link is down once it has missed this many of the last 16 rounds.
const MISSES_DOWN: u32 = 4;
/// It is up again after this many rounds without a miss, so a flapping link stays down.
const ROUNDS_UP: u32 = 50;
/// A reply to an older probe does not count.
const ROUNDS_LATE: u64 = 10;
/// A peer that answers on no link for this long is shown as silent.
const ROUNDS_SILENT: u32 = 20;
/// After this long a node without a lease ends its detours. The peer may have stopped probing because
/// of a change to the links, which a detour through a dead link would keep from this node for ever.
const ROUNDS_GIVE_UP: u32 = 300;

/// One link to one peer.
#[derive(Debug)]
pub(super) struct Path {
    /// The index among this node's links.
    pub(super) link: usize,
    pub(super) remote: IpAddr,
    /// The index of the path that carries this path's traffic instead.
    pub(super) via: Option<usize>,
    pub(super) is_down: bool,
    /// The peer says that it has `remote`. A mistyped address may be another host's, and must not be
    /// rerouted.
    is_confirmed: bool,
    /// One bit for each round, the latest lowest.
    misses: u64,
    has_answered: bool,
    /// The latest round whose probe was answered.
    latest: Option<u64>,
}

impl Path {
    fn new(link: usize, remote: IpAddr) -> Self {
        Self {
            link,
            remote,
            via: None,
            is_down: false,
            is_confirmed: false,
            misses: 0,
            has_answered: false,
            latest: None,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        !self.is_down && self.latest.is_some()
    }

    fn recent_misses(&self) -> u32 {
        (self.misses & 0xffff).count_ones()
    }

    /// Lower is better. All links that are up are equal.
    fn cost(&self) -> u32 {
        if self.is_down { 1 + self.recent_misses() } else { 0 }
    }

    fn count_round(&mut self) {
        self.misses = (self.misses << 1) | u64::from(!self.has_answered);
        self.has_answered = false;
        self.is_down = if self.is_down {
            self.misses.trailing_zeros() < ROUNDS_UP
        } else {
            self.recent_misses() >= MISSES_DOWN
        };
    }
}

/// All links to one peer.
#[derive(Debug)]
pub(super) struct Paths {
    pub(super) all: Vec<Path>,
    quiet_rounds: u32,
}

impl Paths {
    /// `gateway_of` gives the present detour to an address. It stays until probes show otherwise.
    pub(super) fn new(
        shared: &[(usize, IpAddr)],
        gateway_of: impl Fn(IpAddr) -> Option<IpAddr>,
    ) -> Self {
        let all = shared.iter().map(|&(link, remote)| {
            let path = Path::new(link, remote);
            let Some(gateway) = gateway_of(remote) else { return path };
            let via = shared.iter().position(|(_, address)| *address == gateway);
            Path { via, is_down: true, is_confirmed: true, misses: u64::MAX, ..path }
        });
        Self { all: all.collect(), quiet_rounds: 0 }
    }

    pub(super) fn is_silent(&self) -> bool {
        self.quiet_rounds >= ROUNDS_SILENT
    }

    /// Counts a reply on `link` to the probe of round `sent`. `addresses` are the peer's.
    pub(super) fn handle_reply(&mut self, link: usize, sent: u64, now: u64, addresses: &[IpAddr]) {
        let Some(path) = self.all.iter_mut().find(|path| path.link == link) else { return };
        if now.checked_sub(sent).is_none_or(|age| age > ROUNDS_LATE) || Some(sent) <= path.latest {
            return;
        }
        (path.latest, path.has_answered) = (Some(sent), true);
        for path in &mut self.all {
            path.is_confirmed = addresses.contains(&path.remote);
        }
    }

    /// `can_carry`: whether the path's remote address can be a gateway.
    pub(super) fn end_round(&mut self, has_lease: bool, can_carry: impl Fn(&Path) -> bool) {
        if !self.all.iter().any(|path| path.has_answered) {
            self.quiet_rounds = self.quiet_rounds.saturating_add(1);
            if self.quiet_rounds >= ROUNDS_GIVE_UP && !has_lease {
                self.all = self.all.iter().map(|path| Path::new(path.link, path.remote)).collect();
            }
            return;
        }
        self.quiet_rounds = 0;
        self.all.iter_mut().for_each(Path::count_round);
        for index in 0..self.all.len() {
            let path = &self.all[index];
            let others = self.all.iter().enumerate();
            let better = others.filter(|(_, it)| it.cost() < path.cost() && can_carry(it));
            let best = better.min_by_key(|(other, it)| (it.cost(), path.via != Some(*other)));
            let via = best.map(|(other, _)| other).filter(|_| path.is_confirmed);
            self.all[index].via = via;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECT: [Option<usize>; 2] = [None, None];
    const OVER_SPARE: [Option<usize>; 2] = [Some(1), None];
    const OVER_MAIN: [Option<usize>; 2] = [None, Some(0)];

    struct Peer {
        paths: Paths,
        addresses: Vec<IpAddr>,
        round: u64,
        has_lease: bool,
    }

    impl Peer {
        fn new(has_detour: bool) -> Self {
            let [main, spare] = [0_u8, 1].map(|link| IpAddr::from([10, link, 0, 2]));
            let gateway_of = |to| (has_detour && to == main).then_some(spare);
            let paths = Paths::new(&[(0, main), (1, spare)], gateway_of);
            Self { paths, addresses: vec![main, spare], round: 100, has_lease: false }
        }

        fn answers(&mut self, links: &[usize], rounds: u32) -> Vec<Option<usize>> {
            for _ in 0..rounds {
                for link in links {
                    self.paths.handle_reply(*link, self.round, self.round, &self.addresses);
                }
                self.paths.end_round(self.has_lease, |_| true);
                self.round += 1;
            }
            self.paths.all.iter().map(|path| path.via).collect()
        }
    }

    #[test]
    fn a_flapping_link_is_avoided_until_it_is_steady() {
        let mut peer = Peer::new(false);
        assert_eq!(peer.answers(&[1], MISSES_DOWN - 1), DIRECT);
        for _ in 0..3 {
            assert_eq!(peer.answers(&[1], 1), OVER_SPARE);
            assert_eq!(peer.answers(&[0, 1], ROUNDS_UP - 1), OVER_SPARE);
        }
        assert_eq!(peer.answers(&[0, 1], 1), DIRECT);
    }

    #[test]
    fn a_recovering_link_is_used_when_the_other_fails() {
        let mut peer = Peer::new(true);
        assert_eq!(peer.answers(&[0, 1], 16), OVER_SPARE);
        assert_eq!(peer.answers(&[0], MISSES_DOWN), OVER_MAIN);
    }

    #[test]
    fn silence_keeps_a_detour_unless_the_node_is_cut_off_for_long() {
        let mut peer = Peer::new(true);
        assert_eq!(peer.answers(&[], ROUNDS_GIVE_UP - 1), OVER_SPARE);
        peer.has_lease = true;
        assert_eq!(peer.answers(&[], 10), OVER_SPARE);
        peer.has_lease = false;
        assert_eq!(peer.answers(&[], 1), DIRECT);
        assert_eq!(peer.answers(&[1], MISSES_DOWN), OVER_SPARE);
    }

    #[test]
    fn an_address_that_the_peer_lacks_is_not_rerouted() {
        let mut peer = Peer::new(false);
        peer.addresses.pop();
        assert_eq!(peer.answers(&[0], MISSES_DOWN), DIRECT);
        assert!(peer.paths.all[1].is_down);
    }

    #[test]
    fn repeated_and_late_replies_do_not_count() {
        let mut peer = Peer::new(false);
        peer.paths.handle_reply(0, peer.round - ROUNDS_LATE - 1, peer.round, &[]);
        peer.paths.handle_reply(0, peer.round + 1, peer.round, &[]);
        assert!(!peer.paths.all[0].has_answered);
        peer.answers(&[0], 1);
        peer.paths.handle_reply(0, peer.round - 1, peer.round, &[]);
        assert!(!peer.paths.all[0].has_answered);
    }
}
