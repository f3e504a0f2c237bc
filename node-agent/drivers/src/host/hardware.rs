//! What this machine has: CPUs, memory, KVM. Read once at the start, from `/proc` and KVM itself.

use proto::VmSpec;
use proto::record::{CpuidRecord, NodeRecord};
use vm_process::CpuidLeaf;
use vmm_core::cpuid::{
    Cpu, CpuMismatch, CpuidEntry, CpuidError, CpuidList, host_arch_capabilities,
};

/// What was found at the start of the agent.
#[derive(Debug, Clone, Default)]
pub struct Hardware {
    /// Logical CPUs.
    pub cpus: u32,
    /// Memory for VMs, bytes.
    pub memory_bytes: u64,
    /// It is a virtual machine itself.
    pub in_vm: bool,
    /// svm | vmx | pvm | none.
    pub kvm: String,
    /// What KVM can offer guests, for the cluster's baseline.
    pub cpuid: Vec<CpuidRecord>,
}

/// A value of `/proc/meminfo` in bytes; 0 if it is not there.
fn meminfo_bytes(key: &str) -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    parse_meminfo(&text, key).unwrap_or(0)
}

fn parse_meminfo(text: &str, key: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

/// All memory of the machine.
#[must_use]
pub fn memory_total_bytes() -> u64 {
    meminfo_bytes("MemTotal")
}

/// Bytes of reserved huge pages, used or not: those of 2 MiB, and those of 1 GiB. `None`: there are none.
pub fn huge_bytes() -> Option<[u64; 2]> {
    let reserved = |kib: u64| {
        let path = format!("/sys/kernel/mm/hugepages/hugepages-{kib}kB/nr_hugepages");
        let pages = std::fs::read_to_string(path).unwrap_or_default();
        pages.trim().parse::<u64>().unwrap_or(0).saturating_mul(kib << 10)
    };
    Some([2 << 10, 1 << 20].map(reserved)).filter(|bytes| *bytes != [0, 0])
}

/// What could be used now.
#[must_use]
pub fn memory_available_bytes() -> u64 {
    meminfo_bytes("MemAvailable")
}

/// How much of `bytes` VMs can be given under the cluster's `memory.overcommit`.
pub fn overcommitted(bytes: u64, percent: u32) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(percent) / 100).unwrap_or(u64::MAX)
}

/// Logical CPUs that this process may use.
#[must_use]
pub fn cpus() -> u32 {
    std::thread::available_parallelism().map_or(1, |n| u32::try_from(n.get()).unwrap_or(u32::MAX))
}

/// Whether a flag of `/proc/cpuinfo` is there.
pub(crate) fn cpu_has(flag: &str) -> bool {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let flags = info.lines().find(|line| line.starts_with("flags")).unwrap_or_default();
    flags.split_ascii_whitespace().any(|word| word == flag)
}

/// Whether this machine is a virtual one: the CPU says that there is a hypervisor.
#[must_use]
pub fn in_vm() -> bool {
    cpu_has("hypervisor")
}

/// Which hardware virtualization KVM has here: svm, vmx, pvm (KVM without either), none.
#[must_use]
pub fn kvm() -> String {
    if crate::host::kvm::probe().is_err() {
        return "none".to_owned();
    }
    match (cpu_has("svm"), cpu_has("vmx")) {
        (true, _) => "svm",
        (false, true) => "vmx",
        (false, false) => "pvm",
    }
    .to_owned()
}

/// Whether KVM offers guests here all that one was shown elsewhere.
///
/// # Errors
/// What is missing.
pub fn has_all_of(shown: &CpuidList) -> Result<(), CpuidError> {
    let kvm = kvm_ioctls::Kvm::new().map_err(CpuidError::Supported)?;
    CpuidList::supported(&kvm)?.covers(shown)
}

/// What KVM offers guests here; empty without KVM.
#[must_use]
pub fn cpuid() -> Vec<CpuidRecord> {
    let Ok(kvm) = kvm_ioctls::Kvm::new() else { return Vec::new() };
    match CpuidList::supported(&kvm) {
        Ok(list) => list.entries.iter().map(record).collect(),
        Err(error) => {
            tracing::warn!("{error}");
            Vec::new()
        }
    }
}

/// The IA32_ARCH_CAPABILITIES MSR that KVM offers guests here; `None` without KVM.
#[must_use]
pub fn arch_capabilities() -> Option<u64> {
    kvm_ioctls::Kvm::new().ok().map(|kvm| host_arch_capabilities(&kvm))
}

/// The CPU that a node has published.
#[must_use]
pub fn cpu_of(node: &NodeRecord) -> Cpu {
    Cpu { cpuid: list(&node.cpuid), arch_capabilities: node.arch_capabilities }
}

/// The CPUID and IA32_ARCH_CAPABILITIES of a VM that boots here with `cpu = "baseline"`: what this host shares with
/// the `nodes` of its vendor. Empty without KVM. It asks KVM, because this node's own record may be out of date.
///
/// # Errors
/// If KVM does not say what it supports.
pub fn baseline(nodes: &[NodeRecord]) -> Result<(Vec<CpuidLeaf>, Option<u64>), CpuidError> {
    let Ok(kvm) = kvm_ioctls::Kvm::new() else { return Ok((Vec::new(), None)) };
    let shared = Cpu::of_host(&kvm)?.baseline(&nodes.iter().map(cpu_of).collect::<Vec<_>>())?;
    Ok((shared.cpuid.entries.iter().map(leaf).collect(), shared.arch_capabilities))
}

/// As [`baseline`], for a VM with any `cpu` and `cpu_flags`. Empty also for the host CPU with nothing to hide.
///
/// # Errors
/// If this host lacks a feature that the VM requires, or KVM does not say what it supports.
pub fn guest_cpu(
    spec: &VmSpec,
    nodes: &[NodeRecord],
) -> Result<(Vec<CpuidLeaf>, Option<u64>), CpuMismatch> {
    let Ok(kvm) = kvm_ioctls::Kvm::new() else { return Ok((Vec::new(), None)) };
    let cluster: Vec<Cpu> = nodes.iter().map(cpu_of).collect();
    let guest = Cpu::of_host(&kvm)?.for_vm(spec, &cluster)?.unwrap_or_default();
    Ok((guest.cpuid.entries.iter().map(leaf).collect(), guest.arch_capabilities))
}

fn record(entry: &CpuidEntry) -> CpuidRecord {
    let CpuidEntry { leaf, subleaf, eax, ebx, ecx, edx } = *entry;
    CpuidRecord { leaf, subleaf, eax, ebx, ecx, edx }
}

fn list(records: &[CpuidRecord]) -> CpuidList {
    let entry = |record: &CpuidRecord| {
        let CpuidRecord { leaf, subleaf, eax, ebx, ecx, edx } = *record;
        CpuidEntry { leaf, subleaf, eax, ebx, ecx, edx }
    };
    CpuidList { entries: records.iter().map(entry).collect() }
}

/// The CPU features that all these nodes share; empty where there are none to share.
///
/// # Errors
/// If no CPU model fits them all: their makers differ.
pub fn intersect(reports: &[Vec<CpuidRecord>]) -> Result<Vec<CpuidLeaf>, String> {
    let Some((first, others)) = reports.split_first() else { return Ok(Vec::new()) };
    let mut shared = list(first);
    for other in others {
        shared = shared.intersect(&list(other)).map_err(|error| error.to_string())?;
    }
    Ok(shared.entries.iter().map(leaf).collect())
}

/// As KVM takes it: `flags` says whether the subleaf counts (KVM_CPUID_FLAG_SIGNIFCANT_INDEX).
fn leaf(entry: &CpuidEntry) -> CpuidLeaf {
    CpuidLeaf {
        function: entry.leaf,
        index: entry.subleaf.unwrap_or(0),
        flags: u32::from(entry.subleaf.is_some()),
        eax: entry.eax,
        ebx: entry.ebx,
        ecx: entry.ecx,
        edx: entry.edx,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meminfo_is_read_in_bytes() {
        let text = "MemTotal:        1024 kB\nMemAvailable:     12 kB\nHugePages_Total:       0\n";
        assert_eq!(parse_meminfo(text, "MemTotal"), Some(1 << 20));
        assert_eq!(parse_meminfo(text, "MemAvailable"), Some(12 << 10));
        assert_eq!(parse_meminfo(text, "Mem"), None);
        assert_eq!(parse_meminfo(text, "HugePages_Total"), None);
        assert!(memory_total_bytes() > 0 && cpus() > 0);
    }
}
