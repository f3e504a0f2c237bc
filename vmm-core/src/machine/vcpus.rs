//! The vCPUs of a machine: made at its beginning, and when it is given more while it runs.
//!
//! ```text
//!  plug_vcpus ──► made, or used again ──► the guest hears of it ──► it starts it, as any other
//!  ask_for_vcpus ──► the guest lets go ──► take_vcpus_out ──► its thread waits
//!                    or does not       ──► give_vcpus_back
//! ```
//! Those that there are have the first numbers. KVM takes none back: one that was taken out stays behind them, and is
//! used again.
//!
//! Invariant: vCPUs come and go while none is in the guest. So whatever it reads of them fits together.

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use kvm_bindings::{KVM_CAP_EXCEPTION_PAYLOAD, KVM_CAP_NESTED_STATE, kvm_enable_cap};
use kvm_ioctls::{Kvm, VcpuFd, VmFd};

use super::build::lock;
use super::error::{kvm, os};
use super::{Answer, Machine, MachineError, RunState, VcpuCount};
use crate::affinity;
use crate::cpuid::{CpuidList, CpuidPolicy, Topology};
use crate::legacy::slots::PROCESSORS_CHANGED;
use crate::pc::tuning::{Tuning, invalid};
use crate::pc::{CrashLog, Version};
use crate::vcpu::{self, MsrIndices, VcpuContext, VcpuState, hyperv, msr, nested};

/// How long all vCPUs may stand still because one of them does not leave the guest: it may wait for a device, which waits
/// for its storage.
const OUT_LIMIT: Duration = Duration::from_secs(5);

/// Where the state of new vCPUs comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The guest boots, and gets the masks for new boots.
    Boot,
    /// A saved state follows, with the CPUID that its guest booted with.
    Restore,
}

/// One vCPU of KVM's.
#[derive(Debug)]
pub(super) struct Vcpu {
    pub(super) fd: Arc<Mutex<VcpuFd>>,
    /// What this host can show to it at most.
    pub(super) host_cpuid: CpuidList,
    /// What it was given.
    pub(super) cpuid: CpuidList,
}

impl Vcpu {
    fn create(
        vm: &VmFd,
        index: u8,
        topology: Topology,
        host: &CpuidList,
        model: &CpuidList,
    ) -> Result<Self, MachineError> {
        let [host_cpuid, cpuid] = [host, model].map(|list| list.for_vcpu_in(index, topology));
        let fd = vm.create_vcpu(topology.apic_id(index).into()).map_err(kvm("create a vCPU"))?;
        fd.set_cpuid2(&cpuid.to_kvm()?).map_err(kvm("set a vCPU's CPUID"))?;
        let failed = |source| MachineError::Vcpu { index: index.into(), source };
        msr::initialize(&fd).map_err(failed)?;
        if cpuid.has_hyperv() {
            hyperv::enable(&fd).map_err(failed)?;
        }
        if cpuid.has_hyperv_crash_msrs() {
            hyperv::enable_crash_reports(&fd).map_err(failed)?;
        }
        if cpuid.has_vmx() {
            nested::enable_vmx(&fd).map_err(failed)?;
        }
        Ok(Self { fd: Arc::new(Mutex::new(fd)), host_cpuid, cpuid })
    }

    pub(super) fn save(
        &self,
        index: usize,
        msrs: &MsrIndices,
        xsave_size: usize,
    ) -> Result<VcpuState, MachineError> {
        VcpuState::save(&lock(&self.fd), &self.cpuid, msrs, xsave_size)
            .map_err(|source| MachineError::Vcpu { index, source })
    }

    /// Restores a saved state, with its CPUID, into a vCPU that has not run.
    pub(super) fn restore(
        &mut self,
        index: usize,
        saved: &VcpuState,
        xsave_size: usize,
    ) -> Result<(), MachineError> {
        self.host_cpuid.covers(&saved.cpuid().needed_from_host())?;
        saved
            .restore(&lock(&self.fd), xsave_size, false)
            .map_err(|source| MachineError::Vcpu { index, source })?;
        self.cpuid = saved.cpuid().clone();
        Ok(())
    }
}

/// All that were made.
#[derive(Debug)]
pub(super) struct Vcpus {
    all: Vec<Vcpu>,
    /// What a reset of each goes back to.
    power_on: Vec<VcpuState>,
    threads: Vec<JoinHandle<()>>,
    pub(super) count: VcpuCount,
    topology: Topology,
    /// The host CPU of each, if they are pinned.
    pins: Vec<u32>,
}

/// Prepares a VM without vCPUs for nested guests. Returns the CPUID to take VMX or SVM from.
fn enable_nested(host: &Kvm, vm: &VmFd) -> Result<CpuidList, MachineError> {
    let unmasked = CpuidList::unmasked(host)?;
    if !unmasked.has_nested() || host.check_extension_raw(KVM_CAP_NESTED_STATE.into()) <= 0 {
        let reason = "this host's KVM does not offer it: load kvm_intel or kvm_amd with nested=1";
        return Err(invalid("enable nested virtualization", reason.to_owned()));
    }
    // Without it, a saved exception does not tell whether the guest's hypervisor may intercept it.
    let mut payload = kvm_enable_cap { cap: KVM_CAP_EXCEPTION_PAYLOAD, ..Default::default() };
    payload.args[0] = 1;
    vm.enable_cap(&payload).map_err(kvm("enable nested virtualization"))?;
    Ok(unmasked)
}

fn check_pins(pins: &[u32]) -> Result<(), MachineError> {
    for cpu in pins {
        if !affinity::can_pin(*cpu).map_err(os("pin a vCPU"))? {
            let reason =
                format!("host CPU {cpu} is missing, offline or not allowed: change `cpu_pins`");
            return Err(invalid("pin a vCPU", reason));
        }
    }
    Ok(())
}

impl Vcpus {
    /// Makes those that a machine begins with.
    pub(super) fn create(
        kvm: &Kvm,
        vm: &VmFd,
        count: VcpuCount,
        policy: &CpuidPolicy,
        tuning: &Tuning,
        origin: Origin,
    ) -> Result<Self, MachineError> {
        let topology = tuning.topology(count)?;
        check_pins(&tuning.cpu_pins)?;
        let mut host = CpuidList::supported(kvm)?;
        let model = match policy {
            CpuidPolicy::Host => &host,
            CpuidPolicy::Baseline(baseline) => {
                host.covers(baseline)?;
                baseline
            }
        };
        let mut model = match origin {
            Origin::Boot => model.for_boot(),
            Origin::Restore => model.clone(),
        };
        if tuning.nested {
            let unmasked = enable_nested(kvm, vm)?;
            (host, model) = (host.with_nested(&unmasked), model.with_nested(&unmasked));
        }
        if tuning.hyperv {
            model = model.with_hyperv();
            if tuning.version >= Version::V2 {
                model = model.with_hyperv_crash_msrs().with_hyperv_vcpus(count.possible());
            }
        }
        let create = |index| Vcpu::create(vm, index, topology, &host, &model);
        let all = (0..count.present()).map(create).collect::<Result<_, _>>()?;
        let pins = tuning.cpu_pins.clone();
        Ok(Self { all, power_on: Vec::new(), threads: Vec::new(), count, topology, pins })
    }

    /// Makes what is missing of so many, like the first one.
    fn create_more(&mut self, vm: &VmFd, present: u8) -> Result<(), MachineError> {
        for index in (0..present).skip(self.all.len()) {
            let Vcpu { host_cpuid, cpuid, .. } = &self.all[0];
            let vcpu = Vcpu::create(vm, index, self.topology, host_cpuid, cpuid)?;
            self.all.push(vcpu);
        }
        Ok(())
    }

    /// Finds out which MSRs are saved.
    pub(super) fn probe_msrs(&self, kvm: &Kvm) -> Result<MsrIndices, MachineError> {
        let indices = MsrIndices::probe(kvm, &lock(&self.all[0].fd));
        indices.map_err(|source| MachineError::Vcpu { index: 0, source })
    }

    /// The first one, which there always is.
    pub(super) fn first(&self) -> Arc<Mutex<VcpuFd>> {
        Arc::clone(&self.all[0].fd)
    }

    /// Those that the machine has.
    pub(super) fn present(&self) -> &[Vcpu] {
        &self.all[..usize::from(self.count.present())]
    }

    /// The same, to be changed.
    pub(super) fn present_mut(&mut self) -> &mut [Vcpu] {
        &mut self.all[..usize::from(self.count.present())]
    }

    /// Back to power-on; those too that the machine has no more: KVM counts time for all of them together.
    pub(super) fn reset(&self, xsave_size: usize) -> Result<(), MachineError> {
        (0..self.power_on.len()).try_for_each(|index| self.reset_one(index, xsave_size))
    }

    fn reset_one(&self, index: usize, xsave_size: usize) -> Result<(), MachineError> {
        let reset = self.power_on[index].restore(&lock(&self.all[index].fd), xsave_size, true);
        reset.map_err(|source| MachineError::Vcpu { index, source })
    }

    /// Waits for the end of their threads, which were told to.
    pub(super) fn join_threads(&mut self) {
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a vCPU thread panicked");
            }
        }
    }
}

impl Machine {
    /// How many vCPUs it has, and can have.
    #[must_use]
    pub fn vcpus(&self) -> VcpuCount {
        lock(&self.vcpus).count
    }

    /// Sets the IA32_ARCH_CAPABILITIES that the guest reads, in place of this host's. Call it before the machine first
    /// runs. The value survives resets, is part of the saved state, and is copied to hot-plugged vCPUs.
    ///
    /// # Errors
    /// [`MachineError::WrongState`] if the machine has run, or what KVM refuses.
    pub fn set_arch_capabilities(&self, value: u64) -> Result<(), MachineError> {
        let state = lock(&self.state);
        if *state != RunState::Created {
            return Err(MachineError::WrongState { is: *state, wanted: "not started yet" });
        }
        for (index, vcpu) in lock(&self.vcpus).present().iter().enumerate() {
            msr::write(&lock(&vcpu.fd), msr::ARCH_CAPABILITIES, value)
                .map_err(|source| MachineError::Vcpu { index, source })?;
        }
        Ok(())
    }

    /// Gives it more vCPUs, so many in all, and tells the guest. One that does not listen finds them when it boots.
    ///
    /// # Errors
    /// [`MachineError::VcpuRoom`] if it cannot have so many; else what KVM refuses.
    pub fn plug_vcpus(&self, present: u8) -> Result<(), MachineError> {
        let state = lock(&self.state);
        let mut vcpus = lock(&self.vcpus);
        let (before, possible) = (vcpus.count.present(), vcpus.count.possible());
        if present > possible {
            return Err(MachineError::VcpuRoom { wanted: present, possible });
        }
        if present <= before {
            return Ok(());
        }
        vcpus.create_more(&self.vm, present)?;
        self.note_power_on(&mut vcpus)?;
        self.begin_threads(&mut vcpus, present)?;
        self.while_out(*state, || {
            for index in usize::from(before)..usize::from(present) {
                // It may have run before, and others may have tried to start it since.
                vcpu::join_tsc(&lock(&vcpus.all[index].fd), &lock(&vcpus.all[0].fd));
                msr::copy_arch_capabilities(&lock(&vcpus.all[index].fd), &lock(&vcpus.all[0].fd))
                    .map_err(|source| MachineError::Vcpu { index, source })?;
                vcpus.reset_one(index, self.xsave_size)?;
            }
            self.set_present(&mut vcpus, present)?;
            lock(&self.legacy.processors).fill(present);
            Ok(())
        })?;
        self.legacy.signal_processors();
        Ok(())
    }

    /// Asks the guest to let go of all vCPUs but the first ones. False if it does not listen to that (yet).
    #[must_use]
    pub fn ask_for_vcpus(&self, keep: u8) -> bool {
        let is_large = self.vcpus().is_large();
        let listens = !is_large
            && lock(&self.legacy.power).with_slots(|slots| slots.listens_to(PROCESSORS_CHANGED));
        if listens {
            lock(&self.legacy.processors).ask_for(keep.max(1));
            self.legacy.signal_processors();
        }
        listens
    }

    /// What it has made of that.
    #[must_use]
    pub fn vcpus_answer(&self, keep: u8) -> Answer {
        lock(&self.legacy.processors).answer(keep.max(1))
    }

    /// Takes those out that the guest has let go of.
    ///
    /// # Errors
    /// [`MachineError::Pause`] if a vCPU does not leave the guest: it has all of them still.
    pub fn take_vcpus_out(&self, keep: u8) -> Result<(), MachineError> {
        let state = lock(&self.state);
        let mut vcpus = lock(&self.vcpus);
        let keep = keep.clamp(1, vcpus.count.present());
        self.while_out(*state, || {
            self.set_present(&mut vcpus, keep)?;
            lock(&self.legacy.processors).take_out();
            Ok(())
        })
    }

    /// Asks for none any more: the guest gets back what it has let go of meanwhile.
    pub fn give_vcpus_back(&self) {
        // A state that is saved has all of it or nothing: that they are back, and that the guest is told.
        let _state = lock(&self.state);
        self.legacy.give_processors_back();
    }

    /// Does something while no vCPU is in the guest: they stand still for a moment, devices do not.
    pub(super) fn while_out<T>(
        &self,
        state: RunState,
        act: impl FnOnce() -> Result<T, MachineError>,
    ) -> Result<T, MachineError> {
        if state != RunState::Running {
            return act();
        }
        self.control.request_pause();
        let are_out = self.control.wait_paused_within(OUT_LIMIT).map_err(MachineError::from);
        let done = are_out.and_then(|()| act());
        if !self.is_halted() {
            self.run_vcpus();
        }
        done
    }

    fn set_present(&self, vcpus: &mut Vcpus, present: u8) -> Result<(), MachineError> {
        let count = VcpuCount::new(present, vcpus.count.possible());
        // Firmware that begins anew waits for as many.
        match &self.pc {
            Some(pc) => pc.loader.set_vcpus(count),
            None => self.legacy.describe(self.boot.fw_cfg(self.memory_bytes, count)?),
        }
        self.control.set_present(present);
        vcpus.count = count;
        Ok(())
    }

    /// Notes what a reset of new ones goes back to.
    pub(super) fn note_power_on(&self, vcpus: &mut Vcpus) -> Result<(), MachineError> {
        let Vcpus { all, power_on, .. } = vcpus;
        for (index, vcpu) in all.iter().enumerate().skip(power_on.len()) {
            let state = self.save_vcpu(index, vcpu)?;
            power_on.push(if index == 0 { state } else { state.joining() });
        }
        Ok(())
    }

    /// Starts the threads of those among the first `count` that have none yet. They wait until the machine runs.
    pub(super) fn begin_threads(&self, vcpus: &mut Vcpus, count: u8) -> Result<(), MachineError> {
        let Vcpus { all, threads, pins, .. } = vcpus;
        for (index, vcpu) in (0..count).zip(all.iter()).skip(threads.len()) {
            let vcpu = Arc::clone(&vcpu.fd);
            let context = VcpuContext { index, vcpu, ..self.context.clone() };
            let pin = pins.get(usize::from(index)).copied();
            let thread = vcpu::spawn_pinned(context, pin, self.part::<CrashLog>());
            threads.push(thread.map_err(os("start a vCPU's thread"))?);
        }
        Ok(())
    }

    fn save_vcpu(&self, index: usize, vcpu: &Vcpu) -> Result<VcpuState, MachineError> {
        vcpu.save(index, &self.msrs, self.xsave_size)
    }

    /// The states of those that it has.
    pub(super) fn save_vcpus(&self) -> Result<Vec<VcpuState>, MachineError> {
        let vcpus = lock(&self.vcpus);
        let present = vcpus.present().iter().enumerate();
        present.map(|(index, vcpu)| self.save_vcpu(index, vcpu)).collect()
    }
}
