//! Keeps this node's mounts in line with the configuration.
//!
//! Each mount point is handled on a thread of its own, so a server that hangs delays nothing else.
//! Mounts outlive the agent. A file in the run directory lists those that it made: the next agent
//! removes them when their pools are gone, and never removes a mount that somebody else made.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

use cluster::Cluster;
use nix::mount::{MntFlags, umount2};
use tokio::runtime::Handle;

use super::{Share, failures, mount_at};

/// The pause before a mount point is checked again, or a failed attempt repeated.
const AGAIN_AFTER: Duration = Duration::from_secs(2);

/// Shares by mount point.
pub type Wanted = BTreeMap<PathBuf, Share>;

/// The kernel's side, which tests replace.
pub trait System: Send + Sync + 'static {
    fn is_mounted(&self, path: &Path) -> bool;
    fn mount(&self, share: &Share, path: &Path) -> Result<(), String>;
    fn unmount(&self, path: &Path) -> io::Result<()>;
}

#[derive(Debug)]
pub struct Kernel {
    /// For the secrets of shares.
    cluster: Cluster,
    runtime: Handle,
}

impl System for Kernel {
    fn is_mounted(&self, path: &Path) -> bool {
        mount_at(path).is_some()
    }

    fn mount(&self, share: &Share, path: &Path) -> Result<(), String> {
        let Some(name) = share.secret() else { return share.mount(&[], path) };
        match self.runtime.block_on(self.cluster.secret(name)) {
            Ok(secret) => share.mount(&secret, path),
            Err(error) => Err(format!("cannot mount {share}: secret `{name}`: {error}")),
        }
    }

    /// Neither lazy nor forced: a mount that is still in use stays.
    fn unmount(&self, path: &Path) -> io::Result<()> {
        Ok(umount2(path, MntFlags::UMOUNT_NOFOLLOW)?)
    }
}

/// The mounts of one agent.
#[derive(Debug)]
pub struct Mounts<S = Kernel> {
    system: S,
    /// Where `State::ours` is kept.
    list: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Invariant: a share is listed before it is mounted, and until it is unmounted.
    ours: Wanted,
    /// Mount points that a thread is working on.
    busy: BTreeSet<PathBuf>,
    /// When each mount point was last handled, and what was wanted there.
    handled: BTreeMap<PathBuf, (Instant, Option<Share>)>,
}

impl Mounts {
    /// Takes over the mounts of the previous agent with this run directory. Call it on the runtime.
    pub fn adopt(cluster: Cluster, run_dir: &Path) -> Arc<Self> {
        Self::adopt_with(Kernel { cluster, runtime: Handle::current() }, run_dir)
    }
}

impl<S: System> Mounts<S> {
    fn adopt_with(system: S, run_dir: &Path) -> Arc<Self> {
        let list = run_dir.join("nfs-mounts.json");
        let ours = fs::read(&list).ok().and_then(|text| serde_json::from_slice(&text).ok());
        let state = Mutex::new(State { ours: ours.unwrap_or_default(), ..State::default() });
        Arc::new(Self { system, list, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The shares that this agent has mounted, or is mounting.
    pub fn present(&self) -> Wanted {
        self.state().ours.clone()
    }

    /// Starts the mounts and unmounts that are due, and returns at once.
    pub fn reconcile(self: &Arc<Self>, wanted: &Wanted, now: Instant) {
        let mut state = self.state();
        let paths: BTreeSet<PathBuf> = wanted.keys().chain(state.ours.keys()).cloned().collect();
        state.handled.retain(|path, _| paths.contains(path));
        for path in paths {
            let share = wanted.get(&path).cloned();
            let is_recent = state.handled.get(&path).is_some_and(|(at, then)| {
                *then == share && now.saturating_duration_since(*at) < AGAIN_AFTER
            });
            if is_recent || state.busy.contains(&path) {
                continue;
            }
            let (mounts, point) = (Arc::clone(self), path.clone());
            let thread = std::thread::Builder::new().name("pool-mount".to_owned());
            match thread.spawn(move || mounts.handle(point, share)) {
                Ok(_) => drop(state.busy.insert(path)),
                Err(error) => report(&path, Err(format!("cannot start a thread: {error}"))),
            }
        }
    }

    fn handle(&self, path: PathBuf, wanted: Option<Share>) {
        report(&path, self.converge(&path, wanted.as_ref()));
        let mut state = self.state();
        state.busy.remove(&path);
        state.handled.insert(path, (Instant::now(), wanted));
    }

    fn converge(&self, path: &Path, wanted: Option<&Share>) -> Result<(), String> {
        let ours = self.state().ours.get(path).cloned();
        if let Some(old) = ours.filter(|ours| !wanted.is_some_and(|it| it.is_served_by(ours))) {
            if self.system.is_mounted(path) {
                let unmounted = self.system.unmount(path);
                unmounted.map_err(|error| format!("cannot unmount {old}: {error}"))?;
                tracing::info!(path = %path.display(), "unmounted {old}");
            }
            self.set_ours(path, None);
        }
        if let Some(share) = wanted.filter(|_| !self.system.is_mounted(path)) {
            self.set_ours(path, Some(share));
            self.system.mount(share, path)?;
            tracing::info!(path = %path.display(), "mounted {share}");
        }
        Ok(())
    }

    fn set_ours(&self, path: &Path, share: Option<&Share>) {
        let mut state = self.state();
        let before = match share {
            Some(share) => state.ours.insert(path.to_owned(), share.clone()),
            None => state.ours.remove(path),
        };
        if before.as_ref() == share {
            return;
        }
        let draft = self.list.with_extension("new");
        let saved = serde_json::to_vec(&state.ours)
            .map_err(io::Error::other)
            .and_then(|text| fs::write(&draft, text))
            .and_then(|()| fs::rename(&draft, &self.list));
        // The mount is more important than its removal by a later agent.
        if let Err(error) = saved {
            tracing::warn!("cannot write {}: {error}", self.list.display());
        }
    }
}

/// Remembers the outcome, and logs a failure only when its reason is new.
fn report(path: &Path, outcome: Result<(), String>) {
    match outcome {
        Ok(()) => drop(failures().remove(path)),
        Err(reason) => {
            let before = failures().insert(path.to_owned(), reason.clone());
            if before.as_ref() != Some(&reason) {
                tracing::warn!(path = %path.display(), "{reason}; the agent keeps trying");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use proto_types::documents::{NfsShare, NfsVersion};

    use super::*;

    #[derive(Debug, Default)]
    struct Fake {
        mounted: Mutex<Wanted>,
        refuses: AtomicBool,
        /// While a test holds it, mounts of the server `slow` hang.
        slow: Mutex<()>,
    }

    impl System for Arc<Fake> {
        fn is_mounted(&self, path: &Path) -> bool {
            self.mounted.lock().unwrap().contains_key(path)
        }

        fn mount(&self, share: &Share, path: &Path) -> Result<(), String> {
            drop(share.to_string().starts_with("slow:").then(|| self.slow.lock()));
            if self.refuses.load(Ordering::SeqCst) {
                return Err("away".to_owned());
            }
            assert!(self.mounted.lock().unwrap().insert(path.into(), share.clone()).is_none());
            Ok(())
        }

        fn unmount(&self, path: &Path) -> io::Result<()> {
            if self.refuses.load(Ordering::SeqCst) {
                return Err(io::ErrorKind::ResourceBusy.into());
            }
            self.mounted.lock().unwrap().remove(path);
            Ok(())
        }
    }

    fn shares(pairs: &[(&str, &str)]) -> Wanted {
        let share = |server: &str| {
            let (server, export) = (server.to_owned(), "/srv".to_owned());
            Share::Nfs(NfsShare { server, export, version: NfsVersion::V4_2 })
        };
        pairs.iter().map(|(path, server)| (path.into(), share(server))).collect()
    }

    /// Runs one round, and waits until only `hanging` threads are left.
    fn round(mounts: &Arc<Mounts<Arc<Fake>>>, wanted: &Wanted, hanging: usize) -> Wanted {
        let begin = Instant::now();
        mounts.reconcile(wanted, begin + AGAIN_AFTER);
        while mounts.state().busy.len() > hanging {
            assert!(begin.elapsed() < Duration::from_secs(20), "the round does not end");
            std::thread::yield_now();
        }
        mounts.system.mounted.lock().unwrap().clone()
    }

    #[test]
    fn nfs_mounts_are_retried_and_a_hung_server_delays_no_other() {
        let (run_dir, fake) = (tempfile::tempdir().unwrap(), Arc::new(Fake::default()));
        let mounts = Mounts::adopt_with(fake.clone(), run_dir.path());
        let wanted = shares(&[("/retry/a", "slow"), ("/retry/b", "nas")]);
        let hang = fake.slow.lock().unwrap();
        fake.refuses.store(true, Ordering::SeqCst);
        assert_eq!(round(&mounts, &wanted, 1), Wanted::new());
        assert_eq!(failures()[Path::new("/retry/b")], "away");
        fake.refuses.store(false, Ordering::SeqCst);
        assert_eq!(round(&mounts, &wanted, 1), shares(&[("/retry/b", "nas")]));
        assert!(!failures().contains_key(Path::new("/retry/b")));
        drop(hang);
        assert_eq!(round(&mounts, &wanted, 0), wanted);
        fake.mounted.lock().unwrap().clear();
        assert_eq!(round(&mounts, &wanted, 0), wanted, "after somebody unmounted them");
    }

    #[test]
    fn the_next_agent_adopts_nfs_mounts_and_removes_only_its_own() {
        let (run_dir, fake) = (tempfile::tempdir().unwrap(), Arc::new(Fake::default()));
        *fake.mounted.lock().unwrap() = shares(&[("/fstab", "nas")]);
        let all = shares(&[("/fstab", "nas"), ("/kept", "nas"), ("/gone", "nas"), ("/moved", "a")]);
        assert_eq!(round(&Mounts::adopt_with(fake.clone(), run_dir.path()), &all, 0), all);

        let next = Mounts::adopt_with(fake.clone(), run_dir.path());
        let wanted = shares(&[("/kept", "nas"), ("/moved", "b")]);
        fake.refuses.store(true, Ordering::SeqCst);
        assert_eq!(round(&next, &wanted, 0), all, "they are in use");
        fake.refuses.store(false, Ordering::SeqCst);
        let left = shares(&[("/fstab", "nas"), ("/kept", "nas"), ("/moved", "b")]);
        assert_eq!(round(&next, &wanted, 0), left);
    }
}
