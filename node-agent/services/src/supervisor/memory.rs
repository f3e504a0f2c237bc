//! How much memory the guests of running VMs have, and what they say of it.
//!
//! ```text
//! more    its limit is raised ─► its process is told
//! less    its guest lets go of it ─► the document is committed ─► its limit is lowered
//! ```
//! Invariant: a VM counts as taking what it may take, which its cgroup's limit sees to, whatever its guest does.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto::v1::{GuestMemory, SetMemoryRequest, VmProcessEmpty};
use proto::{Level, Name, Revision, VmOverhead, VmSpec, vm_needs_bytes};
use tonic::Code;

use super::{Entry, Live, Supervisor, VmError, VmState, cgroup};

/// More than a guest has to let go of memory, or to take it.
const LIMIT: Duration = Duration::from_secs(30);
/// So soon after a guest has let go of memory its document says so, if it ever will.
const COMMITS_WITHIN: Duration = Duration::from_secs(30);

/// What a VM's process was told of its memory.
#[derive(Debug)]
pub(super) struct ToldMemory {
    /// What the VM may take, bytes.
    bytes: AtomicU64,
    pub(super) overhead: VmOverhead,
    /// The size of its disks, for its limit. Never falls.
    disk_bytes: AtomicU64,
    /// Since when its guest may have let go of some of that already.
    less_since: Mutex<Option<Instant>>,
    /// Held while the process is told: one word at a time.
    last: tokio::sync::Mutex<Word>,
}

/// The last word, and what became of it.
#[derive(Debug, Default)]
struct Word {
    /// That of the placement which said so.
    revision: Revision,
    lacks: String,
    /// The `disk_bytes` that this agent last raised the limit for.
    disk_bytes: Option<u64>,
}

impl ToldMemory {
    /// By this agent or the one before, which may have ended while a guest let go of some. Without a `spec`, it
    /// counts as a plain VM.
    pub(super) fn new(bytes: u64, spec: Option<&VmSpec>) -> Self {
        Self {
            bytes: AtomicU64::new(bytes),
            overhead: spec.map(VmOverhead::of).unwrap_or_default(),
            disk_bytes: AtomicU64::new(spec.map_or(0, VmSpec::declared_disk_bytes)),
            less_since: Mutex::new(Some(Instant::now())),
            last: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn note_disks(&self, disk_bytes: u64) {
        self.disk_bytes.fetch_max(disk_bytes, Ordering::AcqRel);
    }

    fn less_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.less_since.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Supervisor {
    /// Has a running VM come to so many bytes of memory, as its placement of this revision says: an older one counts no
    /// more. Gives why its guest does not have all of it yet, or does not use it; empty: it does.
    ///
    /// # Errors
    /// [`VmError`].
    pub async fn set_memory(
        &self,
        name: &Name,
        bytes: u64,
        revision: Revision,
    ) -> Result<String, VmError> {
        let live = self.live(name)?;
        let mut last = live.memory.last.lock().await;
        let had_bytes = live.memory_bytes();
        let is_settled = bytes == had_bytes && live.memory.less_since().is_none();
        if revision < last.revision || (revision == last.revision && is_settled) {
            return Ok(last.lacks.clone());
        }
        if bytes > had_bytes {
            live.limit_memory(bytes, cgroup::raise_limit);
        }
        let lacks = live.tell_memory(bytes).await?;
        live.files.change_state(|state| state.memory_bytes = bytes)?;
        live.memory.bytes.store(bytes, Ordering::Release);
        if bytes <= had_bytes {
            // Also as much as before: the last agent may have ended right before this.
            live.limit_memory(bytes, cgroup::limit);
        }
        *live.memory.less_since() = None;
        (last.revision, last.lacks) = (revision, lacks.clone());
        Ok(lacks)
    }

    /// Has a running VM's guest let go of memory, so that it has so many bytes. The VM still counts as taking what it had
    /// until [`Self::set_memory`] says otherwise.
    ///
    /// # Errors
    /// [`VmError`]: the guest does not, and has all of it as before.
    pub async fn take_memory(&self, name: &Name, bytes: u64) -> Result<(), VmError> {
        let live = self.live(name)?;
        let _alone = live.memory.last.lock().await;
        *live.memory.less_since() = Some(Instant::now());
        let taken = live.tell_memory(bytes).await;
        *live.memory.less_since() = Some(Instant::now());
        taken.map(drop)
    }

    /// What admission counts for a VM. Below feature level 2 the leader may count a flat overhead, and a node must
    /// take what the leader places on it.
    pub(super) fn needs_bytes(&self, overhead: VmOverhead, memory_bytes: u64) -> u64 {
        if Level(self.shared.level.load(Ordering::Acquire)) < Level::TWO {
            return vm_needs_bytes(memory_bytes);
        }
        overhead.needs_bytes(memory_bytes)
    }

    /// Sets the cluster's `memory.overcommit`, in percent, for the VMs that start or arrive from now on.
    pub fn set_overcommit(&self, percent: u32) {
        self.shared.overcommit.store(percent, Ordering::Release);
    }

    /// Asks the running VMs that were not asked yet to let KSM merge their memory. Does not wait.
    pub fn allow_merging(&self) {
        let entries: Vec<Entry> = self.vms().values().cloned().collect();
        for entry in entries {
            let Entry::Live(live) = entry else { continue };
            let runs = matches!(live.last().state, VmState::Running | VmState::Paused);
            if runs && !live.merges.swap(true, Ordering::AcqRel) {
                tokio::spawn(live.allow_merging());
            }
        }
    }

    /// What the guest said last of its memory. `None`: the VM does not run here, or its guest does not say.
    #[must_use]
    pub fn guest_memory(&self, name: &Name) -> Option<GuestMemory> {
        self.live(name).ok()?.last().guest_memory
    }
}

impl Live {
    /// What the VM may take, bytes of its guest's memory.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory.bytes.load(Ordering::Acquire)
    }

    /// Its guest has let go of some of that, and no document says so by now: it is to have it again.
    pub(super) fn memory_is_due(&self) -> bool {
        let since = *self.memory.less_since();
        since.is_some_and(|since| since.elapsed() >= COMMITS_WITHIN)
    }

    async fn allow_merging(self: Arc<Self>) {
        let mut client = self.client.clone();
        match client.allow_merging(VmProcessEmpty {}).await {
            Ok(_) => {}
            // Its memory is still arriving: ask again later.
            Err(status) if status.code() == Code::Unavailable => {
                self.merges.store(false, Ordering::Release);
            }
            Err(status) => {
                let (vm, code) = (&self.state.name, status.code());
                tracing::warn!(%vm, %code, "KSM is off for this VM until it restarts or migrates");
            }
        }
    }

    async fn tell_memory(&self, bytes: u64) -> Result<String, VmError> {
        let mut client = self.client.clone();
        let request = client.set_memory(SetMemoryRequest { bytes });
        Ok(self.answer("changing its memory", LIMIT, request).await?.lacks)
    }

    /// Raises the memory limit if the disks have grown, or if an earlier agent set a lower one. While the memory is
    /// being changed, the next call does it.
    pub(super) fn raise_memory_limit(&self) {
        let disk_bytes = self.memory.disk_bytes.load(Ordering::Acquire);
        if let Ok(mut last) = self.memory.last.try_lock()
            && last.disk_bytes.replace(disk_bytes) != Some(disk_bytes)
        {
            self.limit_memory(self.memory_bytes(), cgroup::raise_limit);
        }
    }

    /// Passes the limit for this much guest memory to `set`.
    fn limit_memory(&self, bytes: u64, set: fn(&Path, u64)) {
        if let Some(folder) = &self.state.cgroup {
            let disk_bytes = self.memory.disk_bytes.load(Ordering::Acquire);
            set(folder, self.memory.overhead.limit_bytes(bytes, disk_bytes));
        }
    }
}
