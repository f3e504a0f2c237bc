//! Whether the target's CPU and KVM accept a VM, found out before any memory is copied.
//!
//! A dry run and a migration do the same: the source samples a vCPU, and the target restores it on trial.

use proto::v1::VmProcessEmpty;
use proto::{CpuModel, Name};
use tonic::Code;
use vmm_core::cpuid::{Cpu, CpuMismatch};
use vmm_core::machine::{MachineError, sample_new_vcpu, try_tsc_rate, try_vcpu_sample};

use super::MigrationError;
use crate::supervisor::{Launch, Supervisor, VmError};

/// Source side: the state of the VM's first vCPU.
pub(super) async fn sample(
    supervisor: &Supervisor,
    name: &Name,
) -> Result<Vec<u8>, MigrationError> {
    match supervisor.client(name)?.sample_vcpu(VmProcessEmpty {}).await {
        Ok(sample) => Ok(sample.into_inner().state),
        // The process was started by an earlier release.
        Err(status) if status.code() == Code::Unimplemented => {
            let launch = supervisor.launch_of(name).await?;
            with_kvm(move |kvm| {
                sample_new_vcpu(kvm, vcpus_max(&launch), &launch.cpuid_policy()).map_err(refused)
            })
            .await
        }
        Err(status) => {
            Err(VmError::Process { name: name.clone(), action: "sample a vCPU", status }.into())
        }
    }
}

/// Target side. `sample` is empty if the source's agent is of an earlier release.
pub(super) async fn check(launch: &Launch, sample: &[u8]) -> Result<(), MigrationError> {
    let (launch, sample) = (launch.clone(), sample.to_vec());
    with_kvm(move |kvm| {
        launch.check_cpu(&Cpu::of_host(kvm)?, true).map_err(|mismatch| match mismatch {
            CpuMismatch::Features(error) => MigrationError::Processor(error),
            other => MigrationError::Request(other.to_string()),
        })?;
        if sample.is_empty() {
            return Ok(());
        }
        // A baseline VM has an invariant TSC only if an earlier release booted it, and could move anywhere then.
        if launch.spec.cpu == CpuModel::Host {
            try_tsc_rate(kvm, &sample).map_err(refused)?;
        }
        try_vcpu_sample(kvm, vcpus_max(&launch), &sample).map_err(refused)
    })
    .await
}

fn vcpus_max(launch: &Launch) -> u8 {
    u8::try_from(launch.cpus_max.max(launch.spec.cpus)).unwrap_or(u8::MAX)
}

fn refused(error: MachineError) -> MigrationError {
    MigrationError::Request(format!("{:#}", anyhow::Error::new(error)))
}

/// Creating and closing a VM blocks for milliseconds.
async fn with_kvm<T: Send + 'static>(
    work: impl FnOnce(&kvm_ioctls::Kvm) -> Result<T, MigrationError> + Send + 'static,
) -> Result<T, MigrationError> {
    let done = tokio::task::spawn_blocking(|| {
        let kvm = kvm_ioctls::Kvm::new().map_err(|error| {
            MigrationError::Request(format!(
                "cannot open /dev/kvm: {error}; load kvm_amd or kvm_intel"
            ))
        })?;
        work(&kvm)
    });
    done.await.map_err(|error| MigrationError::Request(format!("internal error: {error}")))?
}
