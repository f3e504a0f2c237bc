//! Who has the kernel make the memory of a migration's target: the threads that receive it, huge page by huge page as it
//! comes, as they do, or one more that runs ahead of them (prefault). 1 GiB moves over TLS and loopback between VMs that are
//! memory and nothing else, so it takes no KVM. All of that memory is used, and prefault knows so. But both ends share this
//! machine's processors: where they keep all busy, only memory that is made beforehand shows what an idle one could give.

#[allow(dead_code, reason = "vmm-core's tests need more of it")]
#[path = "../../../vmm-core/tests/migrate/fake.rs"]
mod fake;

use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::{anyhow, ensure};
use nix::time::{ClockId, clock_gettime};
use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryRegion};
use vmm_core::memory::{self, GuestMemory, PAGE_SIZE};
use vmm_core::migrate::tls::{Identity, TlsAcceptor, TlsConnector};
use vmm_core::migrate::{
    Commit, CommitWanted, MigrationVm, Pagemap, Progress, SourceHooks, SourceOptions, Subject,
    TargetOptions, migrate, receive,
};

use crate::ways::{Ways, machine};
use fake::{FakeIncoming, FakeVm, fill};

const BYTES: u64 = 1 << 30;
/// A huge page.
const STEP_BYTES: usize = 2 << 20;
const LIMIT: Duration = Duration::from_secs(10);

/// In the order in which [`run`] has their values.
const FIGURES: [&str; 2] = ["in all, seconds", "both ends, seconds of CPU"];

/// When the target's memory is made.
#[derive(Clone, Copy, PartialEq)]
enum Made {
    AsItComes,
    /// By a thread of its own, during the first round.
    Ahead,
    /// Before the clock runs: the most that a target with processors to spare could gain.
    Beforehand,
}

pub(crate) fn measure(rounds: u32) -> anyhow::Result<Ways> {
    let vm = FakeVm::new(memory::create(BYTES, 0)?);
    fill(vm.memory(), BYTES / PAGE_SIZE);
    let sent = checksum(vm.memory())?;
    let huge = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let how = format!(
        "{}; {} processors for both ends; huge pages: {}",
        machine()?,
        thread::available_parallelism()?,
        huge.as_deref().map_or("none", str::trim_end)
    );
    let mut figures = Ways::new(["as it comes", "prefault"], how, None);
    let cases = [
        ("ahead, 1 connection", Some(1), Made::Ahead),
        ("ahead, the default's", None, Made::Ahead),
        ("before, 1 connection", Some(1), Made::Beforehand),
        ("before, the default's", None, Made::Beforehand),
    ];
    for (case, connections, made) in cases {
        let run = |made| run(&vm, sent, connections, made);
        figures.measure(case, FIGURES, rounds, || run(Made::AsItComes), || run(made))?;
    }
    Ok(figures)
}

/// One migration of `vm`, whose memory has the checksum `sent`; it runs on afterwards, for the next one.
fn run(vm: &FakeVm, sent: u32, connections: Option<u16>, made: Made) -> anyhow::Result<[f64; 2]> {
    let subject = Subject {
        migration_id: "bench".to_owned(),
        vm_id: proto::VmId(Default::default()),
        vm_name: "bench".to_owned(),
        generation: proto::Generation(1),
    };
    let pagemap = Some(Arc::new(Pagemap::open()?));
    let to = TargetOptions { pagemap: pagemap.clone(), ..TargetOptions::new(subject.clone()) };
    let from =
        SourceOptions { data_connections: connections, pagemap, ..SourceOptions::new(subject) };
    let (source, target) = (Identity::generate()?, Identity::generate()?);
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let mut connector = TlsConnector::new(address, &source, target.fingerprint(), LIMIT)?;
    let mut acceptor = TlsAcceptor::new(listener, &target, source.fingerprint())?;
    let there = memory::create(BYTES, 0)?;
    if made == Made::Beforehand {
        prefault(&there)?;
    }

    let (begin, cpu_before) = (Instant::now(), cpu_time()?);
    thread::scope(|scope| {
        let ahead = (made == Made::Ahead).then(|| scope.spawn(|| prefault(&there)));
        let receiver = scope.spawn(|| {
            let incoming = FakeIncoming::new(there.clone());
            receive(incoming, &mut acceptor, &to).map(|mut ready| ready.announce_running())
        });
        migrate(vm, &mut connector, &from, &mut Committing)?;
        receiver.join().map_err(|_| anyhow!("the receiving thread broke"))??;
        if let Some(ahead) = ahead {
            ahead.join().map_err(|_| anyhow!("the prefaulting thread broke"))??;
        }
        anyhow::Ok(())
    })?;
    let figures = [begin.elapsed(), cpu_time()? - cpu_before].map(|time| time.as_secs_f64());

    ensure!(checksum(&there)? == sent, "what was received is not what was sent");
    vm.resume().map_err(|error| anyhow!(error))?;
    Ok(figures)
}

/// Has the kernel make all of it, in the order in which it is sent.
fn prefault(memory: &GuestMemory) -> anyhow::Result<()> {
    for region in memory.iter() {
        let length = usize::try_from(region.len())?;
        for offset in (0..length).step_by(STEP_BYTES) {
            let (start, bytes) =
                (region.as_ptr().wrapping_add(offset), STEP_BYTES.min(length - offset));
            // SAFETY: the range lies in this region's own mapping, which lives for as long as `memory`; the advice changes
            // nothing that is in it.
            let result = unsafe { libc::madvise(start.cast(), bytes, libc::MADV_POPULATE_WRITE) };
            ensure!(result == 0, "prefault takes Linux 5.14: {}", io::Error::last_os_error());
        }
    }
    Ok(())
}

fn checksum(memory: &GuestMemory) -> anyhow::Result<u32> {
    let (mut sum, mut piece) = (crc32fast::Hasher::new(), vec![0; STEP_BYTES]);
    for address in (0..BYTES).step_by(STEP_BYTES) {
        memory.read_slice(&mut piece, GuestAddress(address))?;
        sum.update(&piece);
    }
    Ok(sum.finalize())
}

/// Of all threads of this process.
fn cpu_time() -> anyhow::Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID)?.into())
}

struct Committing;

impl SourceHooks for Committing {
    fn progress(&mut self, _: &Progress) {}

    fn commit(&mut self, _: &CommitWanted) -> Commit {
        Commit::Committed
    }
}
