//! How it is known what a guest writes while it is moved: KVM's bitmap, as vmm-core uses it, beside KVM's dirty ring. The guest
//! of `migration` rewrites its working set in a bare VM of this machine's own KVM, and what it has written is collected ten
//! times a second. The bitmap, the ring, the bitmap, the ring.
//!
//! The guest leaves for its tick each millisecond. So what the processor itself still holds back of the pages that were
//! written (Intel's PML) gets into the ring without the signal that a product would have to send.

mod ring;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use kvm_bindings::KVM_EXIT_DIRTY_RING_FULL;
use kvm_ioctls::{Cap, Kvm, VcpuExit, VcpuFd};
use tests::lab::wait_until;
use vm_memory::{Bytes, GuestAddress};
use vmm_core::memory::dirty::DirtyLog;
use vmm_core::memory::{self, GuestMemory, layout};
use vmm_core::migrate::DirtyPages;

use crate::figures::middle;
use crate::member::thread_time;
use crate::migration::guest::{Work, firmware};
use crate::ways::{Ways, machine};
use ring::Ring;

const MEMORY_BYTES: u64 = 1536 << 20;
const FILLED_MIB: u32 = 1024;
const REWRITTEN_MIB: [u32; 3] = [16, 64, 256];
const RATES_MIB_S: [Option<u32>; 2] = [Some(125), None];
/// Between two collections.
const INTERVAL: Duration = Duration::from_millis(100);
const COLLECTIONS: u32 = 10;
const LIMIT: Duration = Duration::from_secs(60);

/// In the order in which [`Guest::measure`] has their values.
const FIGURES: [&str; 6] = [
    "guest's speed, of that without tracking",
    "to start tracking, ms",
    "to collect once, ms",
    "to collect once, ms of CPU",
    "collected at once, MiB",
    "exits a second for a full ring",
];

pub(crate) fn measure(rounds: u32) -> anyhow::Result<Ways> {
    let kvm = Kvm::new().context("this machine's /dev/kvm cannot be opened")?;
    let no_ring = kvm.check_extension_int(Cap::DirtyLogRing) <= 0;
    let reason = || "this kernel's KVM has no KVM_CAP_DIRTY_LOG_RING (Linux 5.11)".to_owned();
    let mut figures = Ways::new(["bitmap", "ring"], machine()?, no_ring.then(reason));
    for rewritten_mib in REWRITTEN_MIB {
        for rate_mib_s in RATES_MIB_S {
            let work = Work { filled_mib: FILLED_MIB, rewritten_mib, rate_mib_s };
            let rate = rate_mib_s.map(|rate| format!("{rate} MiB/s"));
            let case =
                format!("{rewritten_mib} MiB at {}", rate.as_deref().unwrap_or("full speed"));
            let (bitmap, ring) = (|| run(&kvm, work, false), || run(&kvm, work, true));
            figures.measure(&case, FIGURES, rounds, bitmap, ring)?;
        }
    }
    Ok(figures)
}

enum Tracking {
    Bitmap(DirtyLog),
    Ring(Ring),
}

impl Tracking {
    fn start(&self) -> anyhow::Result<()> {
        match self {
            Self::Bitmap(log) => Ok(log.start()?),
            Self::Ring(ring) => ring.start(),
        }
    }

    /// What was written since the last time.
    fn take(&self) -> anyhow::Result<DirtyPages> {
        match self {
            Self::Bitmap(log) => Ok(log.take()?),
            Self::Ring(ring) => ring.take(),
        }
    }
}

/// Runs the guest in a VM of its own.
fn run(kvm: &Kvm, work: Work, with_ring: bool) -> anyhow::Result<[f64; 6]> {
    let image = firmware(work)?;
    let length = image.len() as u64;
    let memory = memory::create(MEMORY_BYTES, length)?;
    memory.write_slice(&image, GuestAddress((1 << 32) - length))?;
    let vm = Arc::new(kvm.create_vm()?);
    // Only some processors need these two; where they are refused they are not needed.
    let _ = vm.set_identity_map_address(layout::KVM_IDENTITY_MAP);
    let _ = vm.set_tss_address(layout::KVM_TSS);
    let (tracking, vcpu) = if with_ring {
        let (ring, vcpu) = Ring::new(vm, memory.clone())?;
        (Tracking::Ring(ring), vcpu)
    } else {
        let vcpu = vm.create_vcpu(0)?;
        (Tracking::Bitmap(DirtyLog::new(vm, memory.clone(), |_| Some(0))?), vcpu)
    };
    let guest = Guest {
        memory,
        work,
        tracking,
        is_over: AtomicBool::new(false),
        ticks: AtomicU64::new(0),
        full: AtomicU64::new(0),
    };
    thread::scope(|scope| {
        let runs = scope.spawn(|| guest.run(vcpu));
        let is_filled = || Ok(runs.is_finished() || guest.ticks.load(Ordering::Relaxed) > 0);
        let filled = wait_until(LIMIT, "the guest has filled its memory", is_filled);
        let figures = filled.and_then(|()| guest.measure());
        guest.is_over.store(true, Ordering::Relaxed);
        runs.join().map_err(|_| anyhow!("the vCPU's thread broke"))??;
        figures
    })
}

struct Guest {
    memory: GuestMemory,
    work: Work,
    tracking: Tracking,
    is_over: AtomicBool,
    /// On its serial port.
    ticks: AtomicU64,
    /// How often it had to leave because its ring was full.
    full: AtomicU64,
}

impl Guest {
    /// The vCPU's thread. It empties a ring that is full itself: no other one would be there sooner.
    fn run(&self, mut vcpu: VcpuFd) -> anyhow::Result<()> {
        while !self.is_over.load(Ordering::Relaxed) {
            match (vcpu.run(), &self.tracking) {
                (Ok(VcpuExit::IoOut(..)), _) => {
                    self.ticks.fetch_add(1, Ordering::Relaxed);
                }
                (Ok(VcpuExit::Unsupported(KVM_EXIT_DIRTY_RING_FULL)), Tracking::Ring(ring)) => {
                    self.full.fetch_add(1, Ordering::Relaxed);
                    ring.harvest()?;
                }
                (Ok(exit), _) => bail!("the guest has ended: {exit:?}"),
                (Err(error), _) if error.errno() == libc::EINTR => {}
                (Err(error), _) => return Err(error).context("the guest cannot run"),
            }
        }
        Ok(())
    }

    /// Pages that the guest rewrites in a second, from when it had rewritten `before`.
    fn speed(&self, since: Instant, before: u64) -> anyhow::Result<f64> {
        Ok((self.rewritten()? - before) as f64 / since.elapsed().as_secs_f64())
    }

    fn rewritten(&self) -> anyhow::Result<u64> {
        self.work.rewritten(|address| Ok(self.memory.read_obj(GuestAddress(address.into()))?))
    }

    fn measure(&self) -> anyhow::Result<[f64; 6]> {
        let (begin, before) = (Instant::now(), self.rewritten()?);
        thread::sleep(5 * INTERVAL);
        let untracked = self.speed(begin, before)?;

        let asked = Instant::now();
        self.tracking.start()?;
        let start_ms = ms(asked.elapsed());
        // Only now: while tracking starts, the guest still writes at its full speed to what is not protected yet.
        let (begin, before) = (Instant::now(), self.rewritten()?);
        let (mut elapsed, mut cpu, mut mib) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..COLLECTIONS {
            thread::sleep(INTERVAL);
            let (asked, cpu_before) = (Instant::now(), thread_time()?);
            let pages = self.tracking.take()?;
            cpu.push(ms(thread_time()? - cpu_before));
            elapsed.push(ms(asked.elapsed()));
            mib.push(pages.bytes() as f64 / f64::from(1 << 20));
        }
        let tracked = self.speed(begin, before)?;
        let full = self.full.load(Ordering::Relaxed) as f64 / begin.elapsed().as_secs_f64();
        Ok([tracked / untracked, start_ms, middle(elapsed), middle(cpu), middle(mib), full])
    }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
