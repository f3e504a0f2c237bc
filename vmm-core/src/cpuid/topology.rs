//! How vCPUs are grouped into cores and sockets, and the APIC IDs that follow from it.

/// vCPUs are numbered without gaps: threads first, then cores, then sockets. APIC IDs have a
/// bit field for each level, so they have gaps if the number of cores is no power of two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Topology {
    pub(crate) sockets: u8,
    /// In each socket.
    pub(crate) cores: u8,
    /// In each core: 1 or 2.
    pub(crate) threads: u8,
}

impl Topology {
    /// One socket, and one thread in each core.
    pub(crate) fn flat(vcpus: u8) -> Self {
        Self { sockets: 1, cores: vcpus.max(1), threads: 1 }
    }

    /// `None` if the vCPUs cannot be divided so, or an APIC ID would reach 255, which is the broadcast address.
    pub(crate) fn new(vcpus: u8, sockets: u8, threads: u8) -> Option<Self> {
        let unit = sockets.checked_mul(threads).filter(|unit| (1..=vcpus).contains(unit))?;
        let fits = threads <= 2 && vcpus.is_multiple_of(unit);
        let topology = Self { sockets, cores: vcpus / unit, threads };
        (fits && topology.apic_id(vcpus - 1) < u8::MAX).then_some(topology)
    }

    pub(super) fn vcpus_in_socket(self) -> u32 {
        u32::from(self.cores) * u32::from(self.threads)
    }

    pub(super) fn thread_bits(self) -> u32 {
        u32::from(self.threads).next_power_of_two().trailing_zeros()
    }

    pub(super) fn core_bits(self) -> u32 {
        u32::from(self.cores).next_power_of_two().trailing_zeros()
    }

    /// The APIC ID of a vCPU, which is also its ID in KVM.
    pub(crate) fn apic_id(self, vcpu: u8) -> u8 {
        let (vcpu, in_socket) = (u32::from(vcpu), self.vcpus_in_socket());
        let id = (vcpu / in_socket) << (self.core_bits() + self.thread_bits()) | (vcpu % in_socket);
        // `new` refuses a topology whose IDs do not fit.
        u8::try_from(id).unwrap_or(u8::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cpuid::{CpuidEntry, EXT1_ECX_TOPOEXT, tables};

    #[test]
    fn apic_ids_leave_gaps_between_sockets() {
        let topology = Topology::new(12, 2, 2).unwrap();
        let ids: Vec<u8> = (0..12).map(|vcpu| topology.apic_id(vcpu)).collect();
        assert_eq!(ids, [0, 1, 2, 3, 4, 5, 8, 9, 10, 11, 12, 13]);
        assert!((0..33).all(|vcpu| Topology::flat(33).apic_id(vcpu) == vcpu));
        for (vcpus, sockets, threads) in [(4, 3, 1), (4, 0, 1), (4, 1, 4), (2, 2, 2), (4, 200, 2)] {
            assert_eq!(Topology::new(vcpus, sockets, threads), None);
        }
    }

    #[test]
    fn apic_ids_stay_below_the_broadcast_address() {
        let last = |vcpus, sockets, threads| {
            Topology::new(vcpus, sockets, threads).map(|topology| topology.apic_id(vcpus - 1))
        };
        assert_eq!([last(254, 1, 1), last(254, 2, 1), last(192, 2, 2)], [253, 254, 223].map(Some));
        assert_eq!([last(195, 3, 1), last(165, 5, 1)], [None; 2]);
    }

    #[test]
    fn threads_need_nothing_from_the_host_of_a_trial_restore() {
        let mut host = tables::zen4().cpuid;
        host.clear(0x8000_0001, 0, 2, EXT1_ECX_TOPOEXT);
        let leaf = CpuidEntry { leaf: 0x8000_001e, subleaf: None, eax: 0, ebx: 0, ecx: 0, edx: 0 };
        host.entries.push(leaf);
        let guest = host.for_vcpu_in(0, Topology::new(4, 2, 2).unwrap());
        let trial = host.for_vcpu(0, 4);
        trial.covers(&guest).unwrap_err();
        trial.covers(&guest.needed_from_host()).unwrap();
    }

    #[test]
    fn cpuid_names_the_socket_the_core_and_the_thread() {
        let cpuid = tables::zen4().cpuid.for_vcpu_in(9, Topology::new(12, 2, 2).unwrap());
        let level = |index| cpuid.find(0xb, Some(index)).unwrap().registers();
        assert_eq!([level(0), level(1)], [[1, 2, 0x100, 11], [3, 6, 0x201, 11]]);
        assert_eq!(cpuid.find(1, None).unwrap().ebx >> 16, 11 << 8 | 8);
        assert_eq!(cpuid.find(0x8000_0008, None).unwrap().ecx, 0x3005);
    }
}
