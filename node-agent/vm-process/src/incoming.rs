//! The target's end of a live migration: receives the VM, and runs it when the source hands it over or the agent says so.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use vmm_core::machine::Machine;
use vmm_core::memory::GuestMemory;
use vmm_core::migrate::tls::{Fingerprint, Identity, TlsAcceptor};
use vmm_core::migrate::{
    IncomingVm, MissingMemory, Outcome, Subject, TargetOptions, VmError, receive,
};
use vmm_core::threads::{self, Kind};

use super::control::{Control, Phase, chain};
use super::exit::ExitRecord;
use super::launch::IncomingLaunch;
use super::standby::Standby;
use super::{BoxError, moved_disks, settle, text};

/// How long the source's word about the commit is waited for. Without it, the agent's reading of the
/// placement counts.
const OUTCOME_LIMIT: Duration = Duration::from_secs(60);
/// How long the resumed guest has the processors to itself before this process frees what the migration needed.
const SETTLE_AFTER: Duration = Duration::from_secs(1);

/// The machine, as it is filled. It stays with the process.
struct Receiving(Arc<Machine>);

impl IncomingVm for Receiving {
    fn memory(&self) -> &GuestMemory {
        self.0.memory()
    }

    fn restore_state(&mut self, state: &[u8]) -> Result<(), VmError> {
        Ok(self.0.restore_state(state)?)
    }
}

/// Starts to receive. The process ends by itself if the VM does not come, or is given up.
pub(super) fn begin(
    control: &Arc<Control>,
    listener: TcpListener,
    identity: &Identity,
    launch: &IncomingLaunch,
) -> Result<(), BoxError> {
    let source: Fingerprint = launch.source_fingerprint.parse()?;
    let acceptor = TlsAcceptor::new(listener, identity, source)?;
    let subject = Subject {
        migration_id: launch.migration_id.clone(),
        vm_id: control.vm_id,
        vm_name: control.name.to_string(),
        generation: control.state().generation,
    };
    let mut options = TargetOptions::new(subject);
    options.pagemap = control.pagemap.clone();
    options.faults = control.faults.clone();
    options.disks = moved_disks(&control.machine, launch.disks.iter().copied().map(u32::from))?;
    // Written from now on, long before the VM runs and takes the locks of all its disks.
    options.disks.iter().try_for_each(|disk| disk.image.lock())?;
    let (standby, pci) = (Standby::start()?, control.machine.pci().clone());
    standby.post(move || {
        text::bring_back();
        pci.reserve_threads();
        // Pages from an earlier stay of the VM. Locking drops them too, but in the pause.
        pci.images().iter().for_each(|image| image.drop_cache());
    });
    *control.standby() = Some(standby);
    let control = Arc::clone(control);
    threads::spawn(Kind::Incoming, "migrate-in", move || run(&control, acceptor, &options))?;
    Ok(())
}

fn run(control: &Arc<Control>, mut acceptor: TlsAcceptor, options: &TargetOptions) {
    control.machine.pci().prepare();
    let machine = Receiving(Arc::clone(&control.machine));
    let mut ready = match receive(machine, &mut acceptor, options) {
        Ok(ready) => ready,
        Err(error) => control.end(&ExitRecord::IncomingAborted(chain(&error))),
    };
    if let Some(missing) = ready.missing.take() {
        fetch(control, missing, acceptor);
    }
    let (running, runs) = sync_channel(1);
    let id = options.subject.migration_id.clone();
    if !control.set_phase(Phase::IncomingComplete { id, running }) {
        return;
    }
    // While the source releases the disks or commits.
    control.machine.pci().prepare_resume();
    match ready.wait_outcome(OUTCOME_LIMIT) {
        Outcome::Committed if ready.is_handed_over() => {
            if let Err(status) = control.take_over() {
                // The agent tries again when it has read the commit.
                tracing::warn!(error = status.message(), "cannot resume the VM yet");
            }
        }
        Outcome::Committed | Outcome::Unknown => {}
        Outcome::Abandoned(reason) => {
            let waits = matches!(control.state().phase, Phase::IncomingComplete { .. });
            if waits {
                control.end(&ExitRecord::IncomingAborted(reason));
            }
        }
    }
    // Ends when the VM runs, and with the process otherwise.
    if runs.recv().is_ok() {
        ready.announce_running();
        tracing::info!(rounds = ready.rounds, pages = ready.pages, "received the VM");
        std::thread::sleep(SETTLE_AFTER);
    }
    // With the last connection, which has large buffers.
    drop(ready);
    settle();
}

/// Brings what is still at the source, in a thread of its own: to let the VM run may already take some of it.
fn fetch(control: &Arc<Control>, missing: MissingMemory, mut acceptor: TlsAcceptor) {
    control.machine.pci().let_kernel(false);
    control.set_fetching(missing.status());
    let fetching = Arc::clone(control);
    let spawned = threads::spawn(Kind::Incoming, "migrate-rest", move || {
        let cut_off = |cut_off| fetching.machine.set_cut_off(cut_off);
        match missing.fetch(&mut acceptor, cut_off) {
            Ok(()) => {
                tracing::info!("all guest memory has been received");
                fetching.machine.pci().let_kernel(true);
                settle();
            }
            Err(error) => fetching.end(&ExitRecord::Error(chain(&error))),
        }
    });
    if let Err(error) = spawned {
        control.end(&ExitRecord::Error(format!("cannot fetch the VM's memory: {error}")));
    }
}
