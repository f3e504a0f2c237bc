//! The CPUID features of nested virtualization: VMX or SVM.

use kvm_bindings::KVM_MAX_CPUID_ENTRIES;
use kvm_ioctls::Kvm;

use super::{CpuidEntry, CpuidError, CpuidList, EXT1_ECX_SVM, LEAF1_ECX_VMX};

const SVM_LEAF: u32 = 0x8000_000a;

impl CpuidList {
    /// KVM's list with nothing hidden.
    pub(crate) fn unmasked(kvm: &Kvm) -> Result<Self, CpuidError> {
        let supported =
            kvm.get_supported_cpuid(KVM_MAX_CPUID_ENTRIES).map_err(CpuidError::Supported)?;
        Ok(Self { entries: supported.as_slice().iter().map(CpuidEntry::from).collect() })
    }

    pub(crate) fn has_vmx(&self) -> bool {
        self.find(1, None).is_some_and(|entry| entry.ecx & LEAF1_ECX_VMX != 0)
    }

    fn has_svm(&self) -> bool {
        self.find(0x8000_0001, None).is_some_and(|entry| entry.ecx & EXT1_ECX_SVM != 0)
    }

    pub(crate) fn has_nested(&self) -> bool {
        self.has_vmx() || self.has_svm()
    }

    /// Adds what `host`, an [unmasked](Self::unmasked) list, has of VMX or SVM.
    pub(crate) fn with_nested(mut self, host: &Self) -> Self {
        self.entries.retain(|entry| entry.leaf != SVM_LEAF);
        self.entries.extend(host.find(SVM_LEAF, None));
        for entry in &mut self.entries {
            match entry.leaf {
                1 if host.has_vmx() => entry.ecx |= LEAF1_ECX_VMX,
                0x8000_0001 if host.has_svm() => entry.ecx |= EXT1_ECX_SVM,
                _ => {}
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cpuid::tables;

    #[test]
    fn a_nested_guest_needs_a_host_with_the_same_svm_features() {
        let plain = tables::zen4().cpuid;
        let host = |edx| {
            let mut host = plain.clone();
            host.entries.iter_mut().filter(|it| it.leaf == 0x8000_0001).for_each(|it| it.ecx |= 4);
            let svm = CpuidEntry { leaf: SVM_LEAF, subleaf: None, eax: 1, ebx: 8, ecx: 0, edx };
            host.entries.push(svm);
            plain.clone().with_nested(&host)
        };
        let guest = host(0b1001);
        assert!(guest.has_nested() && !guest.has_vmx() && !plain.has_nested());
        host(0b1011).covers(&guest).unwrap();
        let lacks = |host: &CpuidList| match host.covers(&guest) {
            Err(CpuidError::Lacking { leaf, .. }) => leaf,
            other => panic!("{other:?}"),
        };
        assert_eq!([lacks(&host(1)), lacks(&plain)], [SVM_LEAF, 0x8000_0001]);
    }
}
