//! Which VMs suffer from the storage of their disks here, by what their processes count: requests that fail, or
//! have no answer. `ha-manager` decides whether the VM is better off elsewhere.
//!
//! Errors that come again within a while are one failure, which lasts from the first to the last. What a pool
//! gives that is lost here is not held against a VM's disks: all that use it leave for that, and nobody is to leave
//! once it is back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use proto::Name;
use proto::record::PoolRecord;
use proto::v1::{DiskFault, FailingDisk};

use crate::storage::Pool;
use crate::supervisor::VmDisks;

/// Errors with less time between them are one failure; it is over after so long without one.
const AGAIN_WITHIN: Duration = Duration::from_secs(60);
/// A request that has had no answer for so long is a failure: more than a busy server takes, or a path that
/// fails over.
const STALL: Duration = Duration::from_secs(30);

/// From the first error to the last.
#[derive(Debug, Clone, Copy)]
struct Failure {
    first: Instant,
    last: Instant,
}

impl Failure {
    /// What it is now, `again` if there are new errors.
    fn next(before: Option<Self>, again: bool, now: Instant) -> Option<Self> {
        let recent = |it: &Self| now.saturating_duration_since(it.last) < AGAIN_WITHIN;
        match (before.filter(recent), again) {
            (Some(failure), true) => Some(Self { last: now, ..failure }),
            (None, true) => Some(Self { first: now, last: now }),
            (failure, false) => failure,
        }
    }

    fn lasts(self) -> Duration {
        self.last.saturating_duration_since(self.first)
    }
}

/// A disk as it was last looked at.
#[derive(Debug, Clone, Copy)]
struct Seen {
    /// The VM's process: another one counts anew.
    pid: u32,
    failed: u64,
    full: u64,
    errors: Option<Failure>,
    no_room: Option<Failure>,
}

/// Remembers what was counted last.
#[derive(Debug, Default)]
pub(super) struct Watch {
    disks: BTreeMap<(Name, String), Seen>,
    /// When each pool was last seen lost.
    last_lost: BTreeMap<Name, Instant>,
}

impl Watch {
    /// Gives the VMs whose disks fail, each with its worst disk. `lost`: pools that do not answer here.
    pub(super) fn look(
        &mut self,
        vms: &[VmDisks],
        pools: &[PoolRecord],
        lost: &BTreeSet<Name>,
        now: Instant,
    ) -> BTreeMap<Name, DiskFault> {
        let before = std::mem::take(&mut self.disks);
        self.last_lost.retain(|name, _| pools.iter().any(|pool| pool.name == *name));
        self.last_lost.extend(lost.iter().map(|pool| (pool.clone(), now)));
        let mut faults: BTreeMap<Name, DiskFault> = BTreeMap::new();
        for vm in vms {
            for disk in &vm.failing {
                let Some((pool, image)) = image_of(&disk.path, pools) else { continue };
                let key = (vm.name.clone(), disk.path.clone());
                let known = before.get(&key).filter(|seen| seen.pid == vm.pid);
                let mut seen = seen(vm.pid, disk, known, now);
                let stalls = stall(disk, self.last_lost.get(&pool.name).copied(), now);
                if lost.contains(&pool.name) {
                    (seen.errors, seen.no_room) = (None, None);
                } else if let Some(fault) = fault(&seen, disk, stalls, &pool.name, image) {
                    let worst = faults.entry(vm.name.clone()).or_insert_with(|| fault.clone());
                    if rank(&fault) > rank(worst) {
                        *worst = fault;
                    }
                }
                self.disks.insert(key, seen);
            }
        }
        faults
    }
}

/// Moving may help against errors, not against want of room.
fn rank(fault: &DiskFault) -> (bool, u64) {
    (!fault.full, fault.lasts_ms)
}

fn seen(pid: u32, disk: &FailingDisk, before: Option<&Seen>, now: Instant) -> Seen {
    let (failed, full) = before.map_or((0, 0), |seen| (seen.failed, seen.full));
    let errors = before.and_then(|seen| seen.errors);
    let no_room = before.and_then(|seen| seen.no_room);
    Seen {
        pid,
        failed: disk.failed,
        full: disk.full,
        errors: Failure::next(errors, disk.failed > failed, now),
        no_room: Failure::next(no_room, disk.full > full, now),
    }
}

/// How long the oldest request has waited while its pool answered. After an NFS server's grace period a request
/// is retried up to 15 s later than the pool's probe, and the outage is not the disk's fault.
fn stall(disk: &FailingDisk, last_lost: Option<Instant>, now: Instant) -> Duration {
    let oldest = Duration::from_millis(disk.oldest_ms);
    last_lost.map_or(oldest, |lost| oldest.min(now.saturating_duration_since(lost)))
}

fn fault(
    seen: &Seen,
    disk: &FailingDisk,
    stalls: Duration,
    pool: &Name,
    image: String,
) -> Option<DiskFault> {
    let (full, lasts, error) = if stalls >= STALL {
        let error = format!("a request has had no answer for {} s", stalls.as_secs());
        (false, stalls, error)
    } else if let Some(errors) = seen.errors {
        (false, errors.lasts(), disk.error.clone())
    } else {
        (true, seen.no_room?.lasts(), "no space is left".to_owned())
    };
    let lasts_ms = u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX);
    Some(DiskFault { pool: pool.to_string(), image, full, error, lasts_ms })
}

/// The pool that a file is in, and what it is called there, as `pool/name`.
fn image_of<'a>(path: &str, pools: &'a [PoolRecord]) -> Option<(&'a PoolRecord, String)> {
    let below = pools.iter().filter_map(|pool| Some((pool, Pool::image_at(pool, path)?)));
    // One pool's folder may be in another's.
    let (pool, name) = below.min_by_key(|(_, name)| name.len())?;
    Some((pool, format!("{}/{name}", pool.name)))
}

#[cfg(test)]
mod tests {
    use proto::record::PoolKind;

    use super::*;

    fn pool(name: &str, path: &str) -> PoolRecord {
        PoolRecord { name: name.parse().unwrap(), kind: PoolKind::SharedDir, path: path.to_owned() }
    }

    /// A VM's only disk.
    fn web(pid: u32, failed: u64, full: u64, oldest_ms: u64) -> VmDisks {
        let path = "/mnt/vms/web.raw".to_owned();
        let failing = vec![FailingDisk { path, failed, full, error: "EIO".to_owned(), oldest_ms }];
        VmDisks { name: "web".parse().unwrap(), pid, failing }
    }

    struct Looks {
        watch: Watch,
        begin: Instant,
        lost: BTreeSet<Name>,
    }

    impl Looks {
        fn new() -> Self {
            Self { watch: Watch::default(), begin: Instant::now(), lost: BTreeSet::new() }
        }

        /// After so many seconds; gives whether it is full, for how many seconds it lasts, and the error.
        fn at(&mut self, seconds: u64, vm: VmDisks) -> Option<(bool, u64, String)> {
            let pools = [pool("all", "/mnt"), pool("shared", "/mnt/vms")];
            let now = self.begin + Duration::from_secs(seconds);
            let mut faults = self.watch.look(&[vm], &pools, &self.lost, now);
            let fault = faults.remove(&"web".parse::<Name>().unwrap())?;
            assert_eq!((&*fault.pool, &*fault.image), ("shared", "shared/web.raw"));
            Some((fault.full, fault.lasts_ms / 1_000, fault.error))
        }
    }

    #[test]
    fn errors_that_come_again_are_one_failure_until_there_was_none_for_a_while() {
        let mut looks = Looks::new();
        let errors = |lasts| Some((false, lasts, "EIO".to_owned()));
        assert_eq!(looks.at(0, web(7, 3, 0, 0)), errors(0));
        assert_eq!(looks.at(20, web(7, 3, 0, 0)), errors(0), "no new one");
        assert_eq!(looks.at(50, web(7, 4, 0, 0)), errors(50));
        assert_eq!(looks.at(109, web(7, 4, 0, 0)), errors(50));
        assert_eq!(looks.at(110, web(7, 4, 0, 0)), None);
        assert_eq!(looks.at(111, web(7, 5, 0, 0)), errors(0), "another failure");
        assert_eq!(looks.at(115, web(8, 5, 0, 0)), errors(0), "of another process");
    }

    #[test]
    fn a_request_without_an_answer_is_a_failure_and_want_of_room_another() {
        let mut looks = Looks::new();
        assert_eq!(looks.at(0, web(7, 0, 0, 29_999)), None, "storage may be busy");
        let (full, lasts, error) = looks.at(5, web(7, 0, 0, 34_999)).unwrap();
        assert_eq!((full, lasts), (false, 34));
        assert!(error.contains("no answer for 34 s"), "{error}");
        assert_eq!(looks.at(10, web(7, 0, 0, 0)), None, "it came after all");
        let (full, _, _) = looks.at(15, web(7, 0, 1, 0)).unwrap();
        assert!(full);
        let (full, _, _) = looks.at(20, web(7, 1, 2, 0)).unwrap();
        assert!(!full, "errors are worse");
    }

    #[test]
    fn a_request_that_outlasts_an_nfs_server_restart_counts_from_the_pools_return() {
        let mut looks = Looks::new();
        looks.lost.insert("shared".parse().unwrap());
        assert_eq!(looks.at(120, web(7, 0, 0, 120_000)), None);
        looks.lost.clear();
        assert_eq!(looks.at(145, web(7, 0, 0, 145_000)), None);
        assert_eq!(looks.at(150, web(7, 0, 0, 150_000)).unwrap().1, 30);
    }

    #[test]
    fn what_a_lost_pool_gives_is_forgotten() {
        let mut looks = Looks::new();
        looks.at(0, web(7, 1, 0, 0)).unwrap();
        looks.lost.insert("shared".parse().unwrap());
        assert_eq!(looks.at(25, web(7, 90, 0, 40_000)), None);
        looks.lost.clear();
        assert_eq!(looks.at(30, web(7, 90, 0, 0)), None, "it is back");
        let again = looks.at(35, web(7, 91, 0, 0)).unwrap();
        assert_eq!(again.1, 0, "counted anew");
    }
}
