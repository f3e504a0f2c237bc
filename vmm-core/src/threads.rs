//! The kinds of a VM's threads, and what each of them needs.
//!
//! Whoever owns the process may have each thread give up at its begin what only other kinds need. What a thread starts
//! begins without that as well, as Linux has it with filters of system calls, and may give up more: devices begin on a
//! vCPU's thread, or on that of a migration.

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;
use std::thread::{Builder, JoinHandle};

use kvm_bindings::{
    KVMIO, kvm_clear_dirty_log, kvm_dirty_log, kvm_ioeventfd, kvm_irq_level, kvm_irq_routing,
    kvm_irqfd, kvm_msrs, kvm_regs, kvm_sregs, kvm_userspace_memory_region,
};
use vmm_sys_util::ioctl::{_IOC_NONE, _IOC_READ, _IOC_WRITE, ioctl_expr};

/// What a thread is for. Those that command the machine are of none of these: they start all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Runs the guest, and serves its accesses to registers.
    Vcpu,
    /// Serves a device's queues.
    Device,
    /// Makes connections: a migration's source.
    Outgoing,
    /// Takes connections: a migration's target.
    Incoming,
    /// Does none of that: it watches a clock, writes a file, or waits for an event.
    Helper,
}

impl Kind {
    /// Each at its place by `as usize`.
    pub const ALL: [Self; 5] =
        [Self::Vcpu, Self::Device, Self::Outgoing, Self::Incoming, Self::Helper];

    /// The numbers of all ioctls of KVM that it makes. `None`: any but [`KVM_RUN`]; it saves or restores a machine.
    #[must_use]
    pub fn kvm_requests(self) -> Option<Vec<u64>> {
        match self {
            Self::Vcpu => Some(
                [&RUNNING[..], &[KVM_SMI, KVM_SIGNAL_MSI, KVM_KVMCLOCK_CTRL], &WIRING].concat(),
            ),
            Self::Device => Some(WIRING.to_vec()),
            Self::Outgoing | Self::Incoming | Self::Helper => None,
        }
    }
}

/// A request with a `T` (include/uapi/linux/kvm.h).
#[allow(clippy::cast_possible_truncation, reason = "each has some hundred bytes at most")]
const fn request<T>(direction: u32, number: u32) -> u64 {
    ioctl_expr(direction, KVMIO, number, size_of::<T>() as u32)
}

/// The ioctl that enters the guest.
pub const KVM_RUN: u64 = request::<()>(_IOC_NONE, 0x80);

const KVM_SMI: u64 = request::<()>(_IOC_NONE, 0xb7);
/// For the broadcast SMI.
const KVM_SIGNAL_MSI: u64 = request::<kvm_bindings::kvm_msi>(_IOC_WRITE, 0xa5);
const KVM_KVMCLOCK_CTRL: u64 = request::<()>(_IOC_NONE, 0xad);

/// To run a vCPU, to say where it has crashed, and to read the Hyper-V crash MSRs.
const RUNNING: [u64; 4] = [
    KVM_RUN,
    request::<kvm_regs>(_IOC_READ, 0x81),
    request::<kvm_sregs>(_IOC_READ, 0x83),
    request::<kvm_msrs>(_IOC_READ | _IOC_WRITE, 0x88),
];

/// What a driver's doings bring about: interrupts and their routes, doorbells, and memory that comes and goes.
const WIRING: [u64; 7] = [
    request::<kvm_irq_level>(_IOC_WRITE, 0x61),
    request::<kvm_irq_routing>(_IOC_WRITE, 0x6a),
    request::<kvm_irqfd>(_IOC_WRITE, 0x76),
    request::<kvm_ioeventfd>(_IOC_WRITE, 0x79),
    request::<kvm_userspace_memory_region>(_IOC_WRITE, 0x46),
    request::<kvm_dirty_log>(_IOC_WRITE, 0x42),
    request::<kvm_clear_dirty_log>(_IOC_READ | _IOC_WRITE, 0xc0),
];

static CONFINE: OnceLock<fn(Kind)> = OnceLock::new();

thread_local! {
    /// The kinds that this thread was confined to, or one that it descends from; a bit for each.
    static CONFINED: Cell<u8> = const { Cell::new(0) };
}

/// Has each thread that begins by [`spawn`] from now on call `confine` first, unless it descends from one of its kind.
/// Holds for the whole process, for good: only the first call counts.
pub fn confine_with(confine: fn(Kind)) {
    let _ = CONFINE.set(confine);
}

/// Starts a thread called `name`, of which 15 bytes are visible.
///
/// # Errors
/// What the operating system says; and a vCPU cannot begin on a thread that has given up running one.
pub fn spawn<T: Send + 'static>(
    kind: Kind,
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let (inherited, own) = (CONFINED.get(), 1 << kind as u8);
    if kind == Kind::Vcpu && inherited & !own != 0 {
        let why = "the calling thread is not allowed to start a vCPU thread";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
    }
    let unpinned = crate::affinity::before_pin();
    Builder::new().name(name.to_owned()).spawn(move || {
        if let Some(Err(error)) = unpinned.map(|cpus| cpus.apply()) {
            tracing::warn!(%error, "a device thread stays on the host CPU of a vCPU");
        }
        if let Some(confine) = CONFINE.get() {
            if inherited & own == 0 {
                confine(kind);
            }
            CONFINED.set(inherited | own);
        }
        work()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    thread_local! {
        static ASKED: Cell<Option<Kind>> = const { Cell::new(None) };
    }

    /// What a thread of `kind` is asked to give up, when one of `parent` starts it.
    fn asked_of(kind: Kind, parent: Kind) -> io::Result<Option<Kind>> {
        let child = move || Ok(spawn(kind, "child", || ASKED.get())?.join().unwrap());
        spawn(parent, "parent", child).unwrap().join().unwrap()
    }

    #[test]
    fn each_gives_up_what_it_was_not_born_without() {
        confine_with(|kind| ASKED.set(Some(kind)));
        assert_eq!(asked_of(Kind::Device, Kind::Vcpu).unwrap(), Some(Kind::Device));
        assert_eq!(asked_of(Kind::Device, Kind::Device).unwrap(), None);
        let refused = asked_of(Kind::Vcpu, Kind::Helper).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
    }

    #[test]
    fn requests_are_the_kernels() {
        assert_eq!(RUNNING, [0xae80, 0x8090_ae81, 0x8138_ae83, 0xc008_ae88]);
        let wiring = [
            0x4008_ae61,
            0x4008_ae6a,
            0x4020_ae76,
            0x4040_ae79,
            0x4020_ae46,
            0x4010_ae42,
            0xc018_aec0,
        ];
        assert_eq!(WIRING, wiring);
        assert_eq!(KVM_SIGNAL_MSI, 0x4020_aea5);
    }
}
