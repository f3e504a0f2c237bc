//! The CPU that a VM boots with, by its `cpu`, its `cpu_flags` and its machine type.
//!
//! A level or a `+` flag adds no feature. It selects the hosts whose baseline the guest sees.

use proto_types::{CpuFeatures, CpuModel, MachineType, VmSpec};

use super::{Cpu, CpuMismatch, CpuidEntry, CpuidList};

const ARCH_CAPABILITIES: &str = "arch_capabilities";
/// The XSAVE components that hold each feature's registers (Intel SDM volume 1, 13.1).
const XSAVE_COMPONENTS: [(&str, &[u32]); 4] =
    [("avx", &[2]), ("mpx", &[3, 4]), ("avx512f", &[5, 6, 7]), ("pku", &[9])];

impl CpuidList {
    /// Those of `features` that this CPU lacks.
    pub(super) fn missing(&self, features: CpuFeatures) -> CpuFeatures {
        features.missing(|leaf, subleaf| {
            let is_asked = |it: &&CpuidEntry| (it.leaf, it.subleaf.unwrap_or(0)) == (leaf, subleaf);
            self.entries.iter().find(is_asked).map(CpuidEntry::registers)
        })
    }

    /// Clears these features, and removes their XSAVE components.
    pub(super) fn hide(&mut self, features: CpuFeatures) {
        for feature in features.iter() {
            self.clear(feature.leaf, feature.subleaf, feature.register, feature.mask);
        }
        for (_, components) in XSAVE_COMPONENTS.into_iter().filter(|(name, _)| features.has(name)) {
            for &component in components {
                self.clear(0xd, 0, 0, 1 << component);
                self.entries.retain(|it| (it.leaf, it.subleaf) != (0xd, Some(component)));
            }
        }
        self.update_xsave_size();
    }
}

impl Cpu {
    /// The CPU for a VM that boots on this host. The VM can migrate to each host of `cluster` that
    /// has the same vendor and the features that it requires, unless it has the host CPU.
    /// `None`: the host CPU, with nothing to hide.
    ///
    /// # Errors
    /// [`CpuMismatch::Missing`] if this host lacks a feature that the VM requires.
    pub fn for_vm(&self, spec: &VmSpec, cluster: &[Self]) -> Result<Option<Self>, CpuMismatch> {
        let required = spec.required_cpu_features();
        let missing = self.cpuid.missing(required);
        if !missing.is_empty() {
            return Err(CpuMismatch::Missing(missing));
        }
        let mut hidden = spec.hidden_cpu_features();
        if self.hides_arch_capabilities(spec.machine_type()) && !required.has(ARCH_CAPABILITIES) {
            hidden = hidden | CpuFeatures::of([ARCH_CAPABILITIES]);
        }
        let mut guest = match spec.cpu {
            CpuModel::Host if hidden.is_empty() => return Ok(None),
            CpuModel::Host => {
                Self { cpuid: self.cpuid.for_boot(), arch_capabilities: self.arch_capabilities }
            }
            CpuModel::Baseline | CpuModel::V2 | CpuModel::V3 | CpuModel::V4 => {
                let suits = |host: &&Self| host.cpuid.missing(required).is_empty();
                self.baseline(&cluster.iter().filter(suits).cloned().collect::<Vec<_>>())?
            }
        };
        guest.cpuid.hide(hidden);
        if hidden.has(ARCH_CAPABILITIES) {
            // KVM faults the guest's reads now. The MSR is still saved, and newer kernels restore only 0.
            guest.arch_capabilities = Some(0);
        }
        Ok(Some(guest))
    }

    /// No AMD CPU has this MSR. KVM emulates it, which crashes some builds of Windows. QEMU hides
    /// it as well, from its machine version 10.1 on (`x86_cpu_get_supported_feature_word`).
    fn hides_arch_capabilities(&self, machine: MachineType) -> bool {
        let is_released = matches!(machine, MachineType::Virt | MachineType::Q35V1);
        !is_released && matches!(self.cpuid.vendor().as_str(), "AuthenticAMD" | "HygonGenuine")
    }
}
