//! The process of one VM: `holdfast-vm FILE`.
//!
//! ```text
//!  root, one thread        ProcessLaunch ─► open all ─► jail ─► seccomp
//!  own user, no rights     deadline thread │ gRPC on the control socket │ vmm-core's threads
//! ```
//!
//! Owns one `vmm_core` machine and nothing else. Knows no cluster: its agent tells it what to do,
//! and it isolates the guest or exits by itself when its deadline passes.
//!
//! Invariants: nothing of the guest runs before the jail is closed; after the deadline no vCPU
//! runs and no disk is written; after a committed migration it never resumes, though it may give memory away for a while.
//!
//! A process outlives its agent, and the next one may be of the previous or the next release. Only
//! the start requires equal versions. Anything new that a running process requires of its agent, or
//! that its launch file's VM document contains, therefore needs a feature level.

mod announce;
mod backup;
mod cloud_init;
mod cloud_init_files;
mod console;
mod container;
mod control;
mod cpus;
mod crash;
mod data_ranges;
mod deadline;
mod devices;
mod discs;
mod disk_move;
mod disks;
mod display;
mod exit;
mod folder;
mod guest_agent;
pub mod handover;
mod heartbeat;
mod incoming;
mod isolation_mark;
pub mod jail;
mod launch;
mod listen;
mod log;
mod memory;
mod outgoing;
mod passthrough;
mod pc;
mod rarp;
mod saving;
mod service;
mod setup;
mod shares;
mod space;
mod standby;
mod startup;
mod tap;
pub mod text;
mod tpm;
mod tuning;
mod vhost;
mod vsock;
mod written;

#[cfg(test)]
#[allow(dead_code, unreachable_pub, reason = "it is the interface of another crate")]
#[path = "../../../tests/src/skip.rs"]
mod skip;

use std::error::Error;
use std::net::SocketAddr;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use nix::sys::prctl::set_name;
use proto_internal::v1::vm_display_server::VmDisplayServer;
use proto_internal::v1::vm_process_server::VmProcessServer;
use tokio_stream::wrappers::UnixListenerStream;
use vmm_core::machine::{Machine, MachineError, MachineEvent};
use vmm_core::migrate::MovedDisk;
use vmm_core::migrate::tls::Identity;
use vmm_core::threads::{self, Kind};

use control::{Control, Parts};
use setup::Opened;
use startup::StartupChannel;

pub use backup::{SavedDisk, SavedVersions, map_backup, read_backup, release_backup};
pub use data_ranges::RANGES_WANTED;
pub use discs::no_disc;
pub use display::KEYBOARD_HEADER;
pub use exit::ExitRecord;
pub use folder::Folder;
pub use isolation_mark::IsolationMark;
pub use launch::PcLaunch;
pub use launch::{
    BootFiles, CpuidLeaf, DiskFile, IncomingLaunch, Launch, Nic, ProcessLaunch, Startup,
};
pub use listen::listen_for_migration;
pub use passthrough::{HostDevice, Passthrough, ReservedByNode, WantedDevice};
pub use rarp::rarp_frame;
pub use shares::resolve_directory;
pub use startup::{GO, send_go};
pub use tap::{Port, Tap, TapError, TapFiles, VNET_HEADER_BYTES};
pub use tuning::check_post_copy;
pub use vhost::open_vhost;

type BoxError = Box<dyn Error + Send + Sync>;

const NAME: &str = "holdfast-vm";
const ABOUT: &str =
    "Runs one VM. Only the node agent starts this program. To start a VM: clusterctl vm start VM

Usage: holdfast-vm FILE        FILE is the launch specification written by the agent
       holdfast-vm --version";

/// All of the program. To be called before any thread is made.
pub fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let (Some(argument), None) = (arguments.next(), arguments.next()) else {
        eprintln!("{ABOUT}");
        return ExitCode::from(2);
    };
    match argument.to_str() {
        Some("--version" | "-V") => println!("{NAME} {}", env!("CARGO_PKG_VERSION")),
        Some("--help" | "-h") => println!("{ABOUT}"),
        _ => return run_vm(Path::new(&argument)),
    }
    ExitCode::SUCCESS
}

fn run_vm(launch_file: &Path) -> ExitCode {
    share_heap();
    let startup = match StartupChannel::take() {
        Ok(startup) => startup,
        Err(error) => {
            eprintln!("{NAME}: {error}");
            return ExitCode::FAILURE;
        }
    };
    // The kernel names it by the descriptor that it was executed by. It takes every name.
    let _ = set_name(c"holdfast-vm");
    log::install();
    match start(launch_file, &startup) {
        Ok(started) => started.serve(startup),
        Err(error) => {
            let reason = control::chain(error.as_ref());
            tracing::error!(reason, "the VM did not start");
            match error.downcast_ref().is_some_and(MachineError::is_in_use) {
                true => startup.disk_in_use(reason),
                false => startup.failed(reason),
            }
            ExitCode::FAILURE
        }
    }
}

/// Has all threads take memory from one heap. By default the C library gives each its own, which keeps what its thread
/// once needed; and none of them asks for much while the guest works.
fn share_heap() {
    // SAFETY: it changes where later allocations come from, and there is one thread yet (mallopt(3)).
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
}

struct Started {
    control: Arc<Control>,
    listener: UnixListener,
    /// What the guest does by itself.
    events: Receiver<MachineEvent>,
    /// Where it receives, and as whom.
    receiving: Option<(SocketAddr, String)>,
}

fn start(launch_file: &Path, startup: &StartupChannel) -> Result<Started, BoxError> {
    // A session of its own: no terminal and no group signal of the agent's reaches it.
    nix::unistd::setsid()?;
    let taps = startup.wait_for_go()?;
    let text = std::fs::read(launch_file)?;
    let process: ProcessLaunch = serde_json::from_slice(&text)?;
    if let Some(cgroup) = &process.cgroup {
        // A host whose cgroups are laid out otherwise may refuse; the VM then runs without limits.
        if let Err(error) = jail::join_cgroup(cgroup) {
            tracing::warn!(cgroup = %cgroup.display(), %error, "cannot join the cgroup; the VM \
                runs without resource limits");
        }
    }
    // Before the capability bounding set is emptied: virtiofsd needs some.
    let shares = shares::start(&process)?;
    jail::enter_namespaces()?;
    let opened = setup::open(&process, taps, shares)?;
    jail::drop_privileges(&opened.root, process.uid)?;
    jail::seccomp::install_for(!process.launch.spec.cpu_pins.is_empty())?;
    threads::confine_with(jail::seccomp::confine);
    run(&process, opened)
}

/// In the jail: threads, then the guest. What that does not need comes after it, in [`Started::serve`].
fn run(process: &ProcessLaunch, opened: Opened) -> Result<Started, BoxError> {
    let launch = &process.launch;
    let Opened {
        machine, events, gate, guest_agent, announcer, pagemap, faults, exit_file, ..
    } = opened;
    // Only threads that begin in the jail have all of its walls.
    machine.start_threads()?;
    let alarm = Arc::new(deadline::Alarm::new()?);
    let control = Arc::new(Control::new(Parts {
        name: launch.name.clone(),
        vm_id: launch.vm_id,
        writer: launch.writer(),
        generation: launch.generation,
        ha: launch.ha,
        machine,
        gate: gate.clone(),
        alarm: Arc::clone(&alarm),
        pagemap,
        faults,
        announcer,
        exit_file,
        mark_file: opened.mark_file,
        arrivals: opened.arrivals,
        space: opened.space,
        version_files: opened.version_files,
        guest_agent,
        os: launch.spec.os,
        incoming: launch.incoming.is_some(),
        goes_on: launch.goes_on(),
        heard_before: launch.incoming.as_ref().and_then(|incoming| incoming.heard),
    }));
    let bound = Arc::clone(&control);
    deadline::watch(gate, opened.deadlines, alarm, move || {
        bound.handle_deadline();
        true
    })?;
    opened.control.set_nonblocking(true)?;
    let receiving = match (&launch.incoming, opened.migration) {
        (Some(incoming), Some(listener)) => {
            let identity = Identity::generate()?;
            let address = listener.local_addr()?;
            incoming::begin(&control, listener, &identity, incoming)?;
            Some((address, identity.fingerprint().to_string()))
        }
        _ => {
            if let Some(files) = opened.saved {
                control.go_on_from(files)?;
            }
            control.boot()?;
            control.announcer.announce(&control.machine, None);
            None
        }
    };
    Ok(Started { control, listener: opened.control, events, receiving })
}

/// Gives memory back that only the start, or a migration, has needed: a node has many of these processes.
fn settle() {
    text::give_back();
    // SAFETY: it may be called at any time, from any thread (malloc_trim(3)).
    unsafe { libc::malloc_trim(0) };
}

/// The images of these numbers, which move with the VM.
fn moved_disks(
    machine: &Machine,
    numbers: impl IntoIterator<Item = u32>,
) -> Result<Vec<MovedDisk>, BoxError> {
    let images = machine.images();
    let moved = numbers.into_iter().map(|number| {
        let image = images.iter().find(|(index, _)| u32::from(*index) == number).cloned();
        let (index, image) = image.ok_or_else(|| format!("the VM has no disk number {number}"))?;
        Ok(MovedDisk { index, image })
    });
    moved.collect()
}

impl Started {
    fn serve(self, startup: StartupChannel) -> ExitCode {
        let Self { control, listener, events, receiving } = self;
        look_after(&control, "guest-agent", Control::watch_agent);
        look_after(&control, "space", Control::watch_space);
        // Of no kind, as this thread: what the agent asks for there begins threads of all kinds.
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.thread_name("control").enable_all().build();
        let runtime = runtime.unwrap_or_else(|error| {
            end_alone(&control, &format!("cannot serve the control socket: {error}"))
        });
        let is_receiving = receiving.is_some();
        let (address, fingerprint) = receiving.unzip();
        let served = runtime.block_on(async {
            let listener = tokio::net::UnixListener::from_std(listener)?;
            startup.ready(address, fingerprint);
            // Not before: a guest that powers off, or crashes, at once would be one that did not start.
            look_after(&control, "events", move |control| {
                events.into_iter().for_each(|event| control.handle_event(event));
            });
            // A migration's target needs its code until the VM runs.
            if !is_receiving {
                settle();
            }
            let service = VmProcessServer::new(service::Service(Arc::clone(&control)));
            tonic::transport::Server::builder()
                .add_service(service)
                .add_service(VmDisplayServer::new(display::Service(Arc::clone(&control))))
                .serve_with_incoming(UnixListenerStream::new(listener))
                .await?;
            Ok::<(), BoxError>(())
        });
        let reason =
            served.err().map_or_else(|| "the server stopped".to_owned(), |error| error.to_string());
        end_alone(&control, &format!("the control socket: {reason}"))
    }
}

/// Starts a thread that the VM does not run without.
fn look_after(control: &Arc<Control>, name: &str, work: impl FnOnce(&Control) + Send + 'static) {
    let own = Arc::clone(control);
    if let Err(error) = threads::spawn(Kind::Helper, name, move || work(&own)) {
        end_alone(control, &format!("cannot start thread `{name}`: {error}"));
    }
}

/// A VM that nobody can command any more must not run on.
fn end_alone(control: &Control, reason: &str) -> ! {
    control.end(&ExitRecord::Error(reason.to_owned()))
}
