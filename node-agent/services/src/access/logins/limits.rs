//! Limits on logins: how often they may fail, and how much CPU they may use. Each node counts alone.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proto::Reason;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::{UserId, lock};
use crate::failure::Failure;

/// Logins that wait for their turn, for local users and for realms each.
const WAITING_MAX: usize = 32;
const REALM_LOGINS_AT_ONCE: usize = 4;
const COUNTERS_MAX: usize = 20_000;
const HASHING_NICENESS: i32 = 10;

/// What failures are counted by.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Counter {
    Address(IpAddr),
    UserAt(UserId, IpAddr),
    /// From all addresses at which the user has not logged in yet.
    User(UserId),
    /// Of somebody who has the user's password or session.
    Proof(UserId),
}

impl Counter {
    /// An IPv6 host can choose any address of its /64.
    fn network(address: IpAddr) -> IpAddr {
        match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) & (u128::MAX << 64)).into(),
            address @ IpAddr::V4(_) => address,
        }
    }

    pub fn address(address: IpAddr) -> Self {
        Self::Address(Self::network(address))
    }

    /// How many failures are allowed at once, and the time after which one is forgotten.
    fn rate(&self) -> (u32, Duration) {
        let (burst, seconds) = match self {
            Self::Address(_) => (30, 2),
            Self::UserAt(..) => (5, 10),
            // Faster than one address may fail, so that one address cannot lock a user out.
            Self::User(_) => (20, 3),
            Self::Proof(_) => (5, 60),
        };
        (burst, Duration::from_secs(seconds))
    }
}

/// Counts failed attempts.
#[derive(Default)]
pub struct Failures {
    /// When each counter is back at zero.
    clear_at: Mutex<HashMap<Counter, Instant>>,
    known: Mutex<HashSet<(UserId, IpAddr)>>,
}

impl Failures {
    /// The counters of a login with a password.
    pub fn of_login(&self, user: &UserId, address: IpAddr) -> Vec<Counter> {
        let address = Counter::network(address);
        let mut counters = vec![Counter::Address(address), Counter::UserAt(user.clone(), address)];
        if !lock(&self.known).contains(&(user.clone(), address)) {
            counters.push(Counter::User(user.clone()));
        }
        counters
    }

    /// Failures elsewhere no longer keep the user from logging in at this address.
    pub fn trust(&self, user: &UserId, address: IpAddr) {
        let mut known = lock(&self.known);
        if known.len() >= COUNTERS_MAX {
            known.clear();
        }
        known.insert((user.clone(), Counter::network(address)));
    }

    pub fn check(&self, counters: &[Counter], now: Instant) -> Result<(), Failure> {
        Self::allowed(&lock(&self.clear_at), counters, now)
    }

    /// Counts an attempt as failed before it is made, so that giving it up gains nothing.
    pub fn charge(&self, counters: &[Counter], now: Instant) -> Result<(), Failure> {
        let mut clear_at = lock(&self.clear_at);
        Self::allowed(&clear_at, counters, now)?;
        if clear_at.len() >= COUNTERS_MAX {
            clear_at.retain(|_, at| *at > now);
            if clear_at.len() >= COUNTERS_MAX / 2 {
                clear_at
                    .retain(|counter, _| matches!(counter, Counter::User(_) | Counter::Proof(_)));
            }
        }
        for counter in counters {
            let at = clear_at.entry(counter.clone()).or_insert(now);
            *at = (*at).max(now) + counter.rate().1;
        }
        Ok(())
    }

    /// The attempt succeeded.
    pub fn refund(&self, counters: &[Counter]) {
        let mut clear_at = lock(&self.clear_at);
        for counter in counters {
            if let Some(at) = clear_at.get_mut(counter) {
                *at = at.checked_sub(counter.rate().1).unwrap_or(*at);
            }
        }
    }

    fn allowed(
        clear_at: &HashMap<Counter, Instant>,
        counters: &[Counter],
        now: Instant,
    ) -> Result<(), Failure> {
        let wait = |counter: &Counter| {
            let (burst, each) = counter.rate();
            let owed = clear_at.get(counter)?.saturating_duration_since(now);
            Some(owed.saturating_sub(each * (burst - 1)))
        };
        match counters.iter().filter_map(wait).max().filter(|wait| !wait.is_zero()) {
            None => Ok(()),
            Some(wait) => Err(Failure::new(Reason::ResourceExhausted, "too many failed attempts")
                .with_remedy(format!("try again in {} s", wait.as_millis().div_ceil(1000)))),
        }
    }
}

/// A short queue before work that only a few may do at once.
pub struct Queue {
    waiting: Semaphore,
    working: Arc<Semaphore>,
}

impl Queue {
    pub(super) fn for_hashing() -> Self {
        Self { waiting: Semaphore::new(WAITING_MAX), working: Arc::new(Semaphore::new(1)) }
    }

    pub(super) fn for_realms() -> Self {
        Self { working: Arc::new(Semaphore::new(REALM_LOGINS_AT_ONCE)), ..Self::for_hashing() }
    }

    /// Waits for a turn. Fails at once if the queue is full.
    pub async fn turn(&self) -> Result<Turn, Failure> {
        let _place = self.waiting.try_acquire().map_err(|_| {
            Failure::new(Reason::ResourceExhausted, "this node is busy with other logins")
                .with_remedy("try again, or use another node")
        })?;
        let permit = self.working.clone().acquire_owned().await.map_err(Failure::internal)?;
        Ok(Turn(Arc::new(permit)))
    }
}

/// A turn of a [`Queue`], until it is dropped.
pub struct Turn(Arc<OwnedSemaphorePermit>);

impl Turn {
    /// Runs `work` on a thread with a low priority, so that it never delays the renewal of a lease.
    /// The thread keeps the turn even if the caller gives up.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (permit, (sender, result)) = (self.0.clone(), oneshot::channel());
        std::thread::Builder::new().name("passwords".to_owned()).spawn(move || {
            // SAFETY: the call takes no pointers. On Linux it affects only the calling thread.
            unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, HASHING_NICENESS) };
            let _ = sender.send(work());
            drop(permit);
        })?;
        result.await.map_err(Failure::internal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail(failures: &Failures, user: &str, address: &str, now: Instant) -> bool {
        let counters = failures.of_login(&UserId::parse(user).unwrap(), address.parse().unwrap());
        failures.charge(&counters, now).is_ok()
    }

    #[test]
    fn an_address_is_slowed_down_and_locks_nobody_out() {
        let (failures, start) = (Failures::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let tries = (0..600).filter(|second| fail(&failures, "ann", "192.0.2.1", at(*second)));
        assert_eq!(tries.count(), 5 + 59);
        assert!(fail(&failures, "ann", "192.0.2.2", at(599)));
        let names =
            (0..99).filter(|n| fail(&failures, &format!("u{n}"), &format!("2001:db8::{n}"), start));
        assert_eq!(names.count(), 30);
    }

    #[test]
    fn many_addresses_do_not_lock_a_user_out_of_a_known_one() {
        let (failures, now) = (Failures::default(), Instant::now());
        failures.trust(&UserId::parse("ann").unwrap(), "192.0.2.200".parse().unwrap());
        let tries = (0..99).filter(|n| fail(&failures, "ann", &format!("192.0.2.{n}"), now));
        assert_eq!(tries.count(), 20);
        assert!(fail(&failures, "ann", "192.0.2.200", now));
    }

    #[test]
    fn successes_do_not_count() {
        let (failures, now) = (Failures::default(), Instant::now());
        let counters = [Counter::Proof(UserId::parse("ann").unwrap())];
        for _ in 0..99 {
            failures.charge(&counters, now).unwrap();
            failures.refund(&counters);
        }
    }
}
