//! A VM that goes on before all of its memory is read.
//!
//! ```text
//!  faults    waits at the userfaultfd, and reads what is wanted, with its neighbours
//!  load      reads all the rest, with several threads
//! ```
//! Invariant: whoever touches a page that is not there waits until it has come, and for ever if it cannot be read: who owns
//! the VM hears of that, and ends it. But while the VM's state is being restored nobody waits for that: the VM is not
//! restored.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use super::SavedMemory;
use super::memory::Buffer;
use crate::memory::GuestMemory;
use crate::memory::fault::Userfault;
use crate::migrate::{Arriving, Fetching, PageRun};
use crate::threads::{self, Kind};

/// Pages that are read when one of them is wanted: what is beside it often follows.
const NEIGHBOURS: u64 = 16;
/// How long the thread that answers faults may take to see that there will be none any more.
const TICK: Duration = Duration::from_millis(20);

/// What all threads share.
struct Shared {
    saved: SavedMemory,
    arriving: Arc<Arriving>,
}

/// The part of a VM's memory that is still in files, while the VM may run already. Dropped before
/// [`Machine::wait_loaded`](crate::machine::Machine::wait_loaded) has seen all of it come, it never does: whoever touches a
/// missing page waits for ever.
pub struct Loading {
    owner: Owner,
    threads: [JoinHandle<io::Result<()>>; 2],
}

impl std::fmt::Debug for Loading {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loading").field("missing", &self.status()).finish_non_exhaustive()
    }
}

/// Ends all threads when it is dropped.
struct Owner(Arc<Shared>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.give_up();
    }
}

impl Loading {
    /// Throws away what `memory` holds, and begins to bring what was saved.
    pub(crate) fn begin(
        memory: &GuestMemory,
        saved: SavedMemory,
        faults: Arc<Userfault>,
    ) -> io::Result<Self> {
        let arriving = Arc::new(Arriving::afresh(memory, faults, &saved.pages())?);
        let shared = Arc::new(Shared { saved, arriving });
        let owner = Owner(Arc::clone(&shared));
        let begin = |name: &str, work: fn(&Shared) -> io::Result<()>| {
            let shared = Arc::clone(&shared);
            threads::spawn(Kind::Helper, name, move || {
                work(&shared).inspect_err(|_| shared.give_up())
            })
        };
        let threads = [begin("faults", Shared::serve_faults)?, begin("load", Shared::load_all)?];
        Ok(Self { owner, threads })
    }

    /// The VM's state is restored: from now on who needs a missing page waits for it.
    ///
    /// # Errors
    /// Why memory could not be read before: the state may have been restored without some that it needs.
    pub(crate) fn keep(self) -> io::Result<Self> {
        if self.owner.0.arriving.keep() {
            return Ok(self);
        }
        self.wait().and(Err(io::Error::other("loading the VM's memory was abandoned")))
    }

    /// A handle on what is missing.
    #[must_use]
    pub fn status(&self) -> Fetching {
        Fetching::of(&self.owner.0.arriving)
    }

    /// Returns when nothing is missing.
    pub(crate) fn wait(self) -> io::Result<()> {
        let Self { owner, threads } = self;
        let results = threads.map(|thread| match thread.join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        });
        drop(owner);
        results.into_iter().collect()
    }
}

impl Shared {
    fn give_up(&self) {
        if let Err(error) = self.arriving.fail() {
            tracing::warn!(%error, "cannot wake the threads that wait for memory after a failed \
                restore");
        }
        self.arriving.give_up();
    }

    /// Answers whoever touches a page that is not there, until none is missing.
    fn serve_faults(&self) -> io::Result<()> {
        let mut buffer = Buffer::new();
        self.arriving.serve_faults(TICK, |frame| {
            let first = frame / NEIGHBOURS * NEIGHBOURS;
            self.load(PageRun { first, count: NEIGHBOURS }, buffer.bytes())
        })
    }

    fn load_all(&self) -> io::Result<()> {
        self.saved.share_out(|run, buffer| match self.arriving.is_over() {
            true => Ok(()),
            false => self.load(run, buffer),
        })
    }

    /// Brings what is missing of a run.
    fn load(&self, run: PageRun, buffer: &mut [u8]) -> io::Result<()> {
        for part in self.arriving.among(run) {
            self.saved.read(part, buffer, |run, bytes| self.arriving.put(run, Some(bytes)))?;
        }
        Ok(())
    }
}
