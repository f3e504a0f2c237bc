//! The run loop of a vCPU's thread.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use kvm_bindings::{KVM_RUN_X86_SMM, KVM_SYSTEM_EVENT_CRASH};
use kvm_ioctls::{VcpuExit, VcpuFd};

use super::control::{Goal, KickTarget, VcpuControl, install_kick_handler};
use super::{hyperv, smm};
use crate::affinity;
use crate::bus::Bus;
use crate::gate::WriteGate;
use crate::legacy::Notify;
use crate::machine::{MachineEvent, ResetCause};
use crate::pc::{CrashKind, CrashLog};
use crate::threads::{self, Kind};

/// How often a vCPU checks whether a device still holds it.
const HOLD_POLL: Duration = Duration::from_millis(5);

/// Where a vCPU's port and memory accesses go.
#[derive(Debug, Clone)]
pub struct Buses {
    /// Port I/O.
    pub port: Arc<Bus>,
    /// Memory-mapped I/O.
    pub memory: Arc<Bus>,
}

/// All that a vCPU's thread needs.
#[derive(Clone)]
pub struct VcpuContext {
    /// Which vCPU.
    pub index: u8,
    /// KVM's vCPU. The thread holds the lock while it is in the guest.
    pub vcpu: Arc<Mutex<VcpuFd>>,
    /// Buses.
    pub buses: Buses,
    /// Commands.
    pub control: VcpuControl,
    /// Until when the guest may be entered.
    pub gate: WriteGate,
    /// Where events go; it also stops all vCPUs.
    pub notify: Notify,
    /// Whether the deadline's event was sent already; shared by all vCPUs.
    pub deadline_reported: Arc<AtomicBool>,
}

impl std::fmt::Debug for VcpuContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VcpuContext").field("index", &self.index).finish_non_exhaustive()
    }
}

/// What an exit from the guest means for the loop.
enum After {
    Enter,
    /// A signal, or `immediate_exit`: nothing is pending.
    Interrupted,
    Stop(MachineEvent),
}

/// Starts the thread of a vCPU; it waits until the control says run.
///
/// # Errors
/// What the operating system says.
pub fn spawn(context: VcpuContext) -> io::Result<JoinHandle<()>> {
    spawn_pinned(context, None, None)
}

/// Like [`spawn`], on one host CPU. `crashes` gets the guest's reports by the Hyper-V crash MSRs.
pub(crate) fn spawn_pinned(
    context: VcpuContext,
    cpu: Option<u32>,
    crashes: Option<Arc<CrashLog>>,
) -> io::Result<JoinHandle<()>> {
    install_kick_handler();
    let name = format!("vcpu{}", context.index);
    let control = context.control.clone();
    control.expect_thread();
    let spawned = threads::spawn(Kind::Vcpu, &name, move || {
        // The CPU was usable when the machine was created.
        if let Some(Err(error)) = cpu.map(affinity::pin) {
            tracing::warn!(vcpu = context.index, cpu, %error, "cannot pin a vCPU");
        }
        context.thread(crashes.as_deref());
    });
    spawned.inspect_err(|_| control.forget_thread())
}

impl VcpuContext {
    fn thread(self, crashes: Option<&CrashLog>) {
        self.control.register_this_thread();
        while self.control.park(self.index) {
            let vcpu = Arc::clone(&self.vcpu);
            let mut vcpu = vcpu.lock().unwrap_or_else(PoisonError::into_inner);
            let immediate_exit = &raw mut vcpu.get_kvm_run().immediate_exit;
            // SAFETY: the byte is in the kvm_run page that `vcpu` maps; the lock on it is held for
            // longer than the target lives.
            let target = unsafe { KickTarget::new(immediate_exit) };
            self.run(&mut vcpu, crashes);
            drop(target);
        }
    }

    /// Runs the guest until the control says otherwise or something happened.
    fn run(&self, vcpu: &mut VcpuFd, crashes: Option<&CrashLog>) {
        loop {
            self.control.count_round(self.index);
            vcpu.set_kvm_immediate_exit(0);
            if self.control.goal() != Goal::Running {
                break;
            }
            if self.control.take_rest() {
                continue;
            }
            if let Err(refused) = self.gate.check() {
                if self.gate.wait_if_held(refused) {
                    // Tells the guest that it was paused. Fails if the guest does not use KVM's clock.
                    let _ = vcpu.kvmclock_ctrl();
                } else {
                    self.report_deadline(&refused.to_string());
                }
                continue;
            }
            if self.gate.holds_vcpus() {
                std::thread::sleep(HOLD_POLL);
                let _ = vcpu.kvmclock_ctrl();
                continue;
            }
            match self.enter(vcpu, crashes) {
                After::Enter | After::Interrupted => {}
                After::Stop(event) => {
                    (self.notify)(event);
                    self.control.request_pause();
                }
            }
        }
        self.complete_io(vcpu, crashes);
    }

    fn report_deadline(&self, reason: &str) {
        if !self.deadline_reported.swap(true, Ordering::SeqCst) {
            tracing::error!(reason, "the guest is stopped");
            (self.notify)(MachineEvent::DeadlinePassed);
        }
        self.control.request_pause();
    }

    /// An access that left the guest is finished by the next KVM_RUN: without that, registers and
    /// memory do not yet show its result. Nothing of the guest runs here.
    fn complete_io(&self, vcpu: &mut VcpuFd, crashes: Option<&CrashLog>) {
        loop {
            vcpu.set_kvm_immediate_exit(1);
            match self.enter(vcpu, crashes) {
                After::Enter => {}
                After::Interrupted => break,
                After::Stop(event) => {
                    (self.notify)(event);
                    break;
                }
            }
        }
        vcpu.set_kvm_immediate_exit(0);
    }

    fn enter(&self, vcpu: &mut VcpuFd, crashes: Option<&CrashLog>) -> After {
        let exit = match vcpu.run() {
            Ok(exit) => exit,
            Err(error) => return self.failed(vcpu, io::Error::from(error)),
        };
        match exit {
            VcpuExit::MmioRead(address, data) => self.buses.memory.read(address, data),
            VcpuExit::MmioWrite(address, data) => {
                let (mut copy, length) = ([0; 8], data.len().min(8));
                copy[..length].copy_from_slice(&data[..length]);
                smm::set_in_smm(u32::from(vcpu.get_kvm_run().flags) & KVM_RUN_X86_SMM != 0);
                self.buses.memory.write(address, &copy[..length]);
            }
            VcpuExit::IoIn(port, data) => {
                let (pointer, length) = (data.as_mut_ptr(), data.len());
                let size = io_size(vcpu);
                // SAFETY: the slice lies in the kvm_run mapping of `vcpu`, which is borrowed
                // mutably for this whole function; nothing else touches it meanwhile.
                let data = unsafe { std::slice::from_raw_parts_mut(pointer, length) };
                for element in data.chunks_mut(size) {
                    self.buses.port.read(u64::from(port), element);
                }
            }
            VcpuExit::IoOut(port, data) => {
                let (pointer, length) = (data.as_ptr(), data.len());
                let size = io_size(vcpu);
                // SAFETY: as for reads.
                let data = unsafe { std::slice::from_raw_parts(pointer, length) };
                for element in data.chunks(size) {
                    self.buses.port.write(u64::from(port), element);
                }
                if smm::take_smi_request()
                    && let Err(error) = vcpu.smi()
                {
                    return self.crashed(vcpu, &|_| format!("KVM_SMI failed: {error}"));
                }
            }
            VcpuExit::Shutdown => {
                return After::Stop(MachineEvent::Reset(ResetCause::TripleFault));
            }
            VcpuExit::Hyperv => hyperv::handle_exit(vcpu),
            VcpuExit::SystemEvent(KVM_SYSTEM_EVENT_CRASH, _) => {
                if let Some(crashes) = crashes {
                    crashes.report(CrashKind::Hyperv(hyperv::crash_parameters(vcpu)));
                }
            }
            VcpuExit::Intr => return After::Interrupted,
            VcpuExit::IrqWindowOpen | VcpuExit::Hlt | VcpuExit::Nmi | VcpuExit::IoapicEoi(_) => {}
            VcpuExit::InternalError => return self.crashed(vcpu, &internal_error),
            VcpuExit::FailEntry(reason, cpu) => {
                let text = format!(
                    "the processor refused to enter the guest (reason {reason:#x}, host CPU {cpu})"
                );
                return self.crashed(vcpu, &|_| text.clone());
            }
            _ => {
                let reason = vcpu.get_kvm_run().exit_reason;
                let text = format!("KVM left the guest with unhandled exit reason {reason}");
                return self.crashed(vcpu, &|_| text.clone());
            }
        }
        After::Enter
    }

    fn failed(&self, vcpu: &mut VcpuFd, error: io::Error) -> After {
        match error.raw_os_error() {
            Some(libc::EINTR) => After::Interrupted,
            // A vCPU that waits to be started by another (SIPI) says so once in a while.
            Some(libc::EAGAIN) if self.control.goal() != Goal::Running => After::Interrupted,
            Some(libc::EAGAIN) => After::Enter,
            _ => self.crashed(vcpu, &|_| format!("KVM_RUN failed: {error}")),
        }
    }

    fn crashed(&self, vcpu: &mut VcpuFd, what: &dyn Fn(&mut VcpuFd) -> String) -> After {
        let what = what(vcpu);
        let place = match (vcpu.get_regs(), vcpu.get_sregs()) {
            (Ok(regs), Ok(sregs)) => format!(
                "rip {:#x}, cs base {:#x}, cr0 {:#x}, cr3 {:#x}, rflags {:#x}",
                regs.rip, sregs.cs.base, sregs.cr0, sregs.cr3, regs.rflags
            ),
            _ => "its registers cannot be read".to_owned(),
        };
        let reason = format!("vCPU {}: {what}; {place}", self.index);
        After::Stop(MachineEvent::Crashed { reason })
    }
}

/// Bytes of one element of the port access that `vcpu` just left the guest for.
fn io_size(vcpu: &mut VcpuFd) -> usize {
    // SAFETY: called right after KVM_EXIT_IO, so this is the member of the union that KVM filled.
    let size = unsafe { vcpu.get_kvm_run().__bindgen_anon_1.io.size };
    usize::from(size).max(1)
}

fn internal_error(vcpu: &mut VcpuFd) -> String {
    // SAFETY: called right after KVM_EXIT_INTERNAL_ERROR, so this is the member that KVM filled.
    let internal = unsafe { vcpu.get_kvm_run().__bindgen_anon_1.internal };
    let meaning = match internal.suberror {
        1 => "an instruction could not be emulated",
        2 => "unexpected events while an exception was delivered",
        3 => "unexpected exit while an event was delivered",
        4 => "unexpected exit reason",
        _ => "unknown",
    };
    let count = usize::try_from(internal.ndata).unwrap_or(0).min(internal.data.len());
    format!(
        "KVM internal error {} ({meaning}), data {}",
        internal.suberror,
        internal.data[..count]
            .iter()
            .map(|word| format!("{word:#x}"))
            .collect::<Vec<_>>()
            .join(" ")
    )
}
