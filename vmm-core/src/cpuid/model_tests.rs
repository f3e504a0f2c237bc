//! Masks, baselines and host checks against the tables of real CPUs.

use super::tables::{all, coffee_lake, ice_lake, sapphire_rapids, skylake, zen2, zen4};
use super::{Cpu, CpuMismatch, CpuidError, CpuidList};

const GIB: u64 = 1 << 30;
const RSBA: u64 = 1 << 2;
const RRSBA: u64 = 1 << 19;
const MDS_NO: u64 = 1 << 5;

fn registers(list: &CpuidList, leaf: u32, subleaf: Option<u32>) -> [u32; 4] {
    list.find(leaf, subleaf).unwrap().registers()
}

/// A guest whose CPUID is a host's, without masks or IA32_ARCH_CAPABILITIES.
fn unmasked_guest(host: &Cpu) -> Cpu {
    Cpu { cpuid: host.cpuid.clone(), arch_capabilities: None }
}

#[test]
fn a_baseline_runs_on_every_host_of_its_vendor_in_any_cluster() {
    for members in 1..1 << all().len() {
        let chosen = all().into_iter().enumerate().filter(|(index, _)| members & 1 << index != 0);
        let cluster: Vec<Cpu> = chosen.map(|(_, cpu)| cpu).collect();
        for boot_host in &cluster {
            let guest = boot_host.baseline(&cluster).unwrap();
            assert!(!guest.cpuid.has_invariant_tsc());
            assert_eq!(guest.cpuid.for_boot(), guest.cpuid);
            for host in &cluster {
                if host.cpuid.vendor() == boot_host.cpuid.vendor() {
                    host.can_run(&guest).unwrap();
                    assert_eq!(host.baseline(&cluster).unwrap(), guest);
                } else {
                    assert!(matches!(
                        host.can_run(&guest),
                        Err(CpuMismatch::Features(CpuidError::Vendor { .. }))
                    ));
                }
            }
        }
    }
}

#[test]
fn hosts_of_another_vendor_do_not_change_the_baseline() {
    let mixed = ice_lake().baseline(&[zen2(), ice_lake(), zen4()]).unwrap();
    assert_eq!(mixed, ice_lake().baseline(&[]).unwrap());
}

#[test]
fn a_new_guest_on_sapphire_rapids_sees_no_amx() {
    let guest = sapphire_rapids().cpuid.for_boot();
    assert_eq!(registers(&guest, 0xd, Some(0)), [0x2e7, 0xa88, 0xa88, 0]);
    assert_eq!(registers(&guest, 0xd, Some(1))[0], 0xf);
    assert_eq!(registers(&guest, 7, Some(0)), [2, 0xf1bf_27eb, 0x1b41_5f4e, 0xac81_4410]);
    assert!(guest.find(0xd, Some(17)).is_none());
    assert!(guest.entries.iter().all(|entry| !matches!(entry.leaf, 0x1d | 0x1e)));
    assert!(guest.has_invariant_tsc(), "a VM with the host's CPU does not migrate");
}

#[test]
fn a_new_guest_sees_neither_sgx_nor_pmu_flags() {
    let desktop = coffee_lake().cpuid.for_boot();
    assert_eq!(registers(&desktop, 7, Some(0))[1..3], [0x009c_67ab, 4]);
    assert!(desktop.find(0x12, Some(0)).is_none());
    assert_eq!(registers(&ice_lake().cpuid.for_boot(), 1, None)[2..], [0xf7fa_3203, 0x0f8b_fbff]);
    assert_eq!(zen2().cpuid.for_boot(), zen2().cpuid, "nothing else is hidden");
}

#[test]
fn a_guest_that_booted_without_the_masks_still_runs() {
    for host in all() {
        host.can_run(&unmasked_guest(&host)).unwrap();
    }
    // Its address width and immunities were those of the cluster's first node.
    for (first, other, leaf) in
        [(skylake(), coffee_lake(), 0x8000_0008), (zen2(), zen4(), 0x8000_0021)]
    {
        let mut cpuid = first.cpuid.intersect(&other.cpuid).unwrap();
        let entry = cpuid.entries.iter_mut().find(|entry| entry.leaf == leaf).unwrap();
        let [eax, _, ecx, _] = registers(&first.cpuid, leaf, None);
        if leaf == 0x8000_0008 {
            entry.eax = eax;
        } else {
            entry.ecx = ecx;
        }
        let mut guest = Cpu { cpuid, arch_capabilities: None };
        other.can_run(&guest).unwrap();
        guest.arch_capabilities = Some(0);
        let refused = other.can_run(&guest).unwrap_err();
        match leaf {
            0x8000_0008 => {
                assert!(matches!(refused, CpuMismatch::AddressWidth { wanted: 46, have: 39 }));
            }
            _ => assert!(matches!(refused, CpuMismatch::Vulnerable { bits: 6, .. })),
        }
    }
}

#[test]
fn the_baseline_has_the_narrowest_addresses() {
    let widths =
        |a: Cpu, b: Cpu| registers(&a.cpuid.intersect(&b.cpuid).unwrap(), 0x8000_0008, None)[0];
    assert_eq!(widths(skylake(), coffee_lake()), 0x3027);
    assert_eq!(widths(sapphire_rapids(), skylake()), 0x302e);
    assert_eq!(widths(zen4(), zen2()), 0x3030);
    // Zen 4 under a kernel that reports the guest-physical width, with Zen 2 under one that does not.
    assert_eq!(super::addresses::narrower(0x34_3934, 0x3030), 0x30_3030);
}

#[test]
fn memory_must_fit_the_address_width() {
    let desktop = coffee_lake().cpuid;
    // RAM leaves out 1 GiB below 4 GiB.
    desktop.check_memory(511 * GIB, 511 * GIB).unwrap();
    desktop.check_memory(GIB, 509 * GIB).unwrap();
    for (ram, total) in [(512 * GIB, 512 * GIB), (GIB, 510 * GIB)] {
        let refused = desktop.check_memory(ram, total).unwrap_err();
        assert!(matches!(refused, CpuMismatch::Memory { needed: 40, have: 39, .. }), "{refused}");
        skylake().cpuid.check_memory(ram, total).unwrap();
    }
    // A Q35 machine leaves out 2 GiB.
    desktop.check_pc_memory(510 * GIB, 510 * GIB).unwrap();
    desktop.check_pc_memory(511 * GIB, 511 * GIB).unwrap_err();
}

#[test]
fn the_baseline_promises_only_immunities_that_all_hosts_have() {
    let guest = sapphire_rapids().baseline(&[skylake()]).unwrap();
    let bits = guest.arch_capabilities.unwrap();
    assert_eq!(bits & (MDS_NO | RSBA | RRSBA), RSBA | RRSBA);
    assert_eq!(bits, 0x4000_0000_0c08_004c);
    assert_eq!(registers(&guest.cpuid, 1, None)[0], 0x5_0654, "the model is the oldest CPU's");
    let amd = zen2().baseline(&[zen4()]).unwrap();
    assert_eq!(registers(&amd.cpuid, 0x8000_0021, None)[2], 0, "Zen 4 is affected by TSA");
}

#[test]
fn a_host_with_a_vulnerability_that_the_guest_does_not_expect_is_refused() {
    let guest = ice_lake().baseline(&[]).unwrap();
    let with = |change: fn(u64) -> u64| Cpu {
        arch_capabilities: ice_lake().arch_capabilities.map(change),
        ..ice_lake()
    };
    let refused = with(|bits| bits & !MDS_NO).can_run(&guest).unwrap_err();
    assert!(matches!(refused, CpuMismatch::Vulnerable { bits: MDS_NO, .. }), "{refused}");
    // A microcode update that reports RRSBA must not stop a rolling upgrade.
    with(|bits| bits | RRSBA).can_run(&guest).unwrap();
}

#[test]
fn a_host_that_reports_no_immunities_takes_none_away() {
    let guest = ice_lake().baseline(&[unmasked_guest(&ice_lake())]).unwrap();
    assert_eq!(guest.arch_capabilities, ice_lake().arch_capabilities);
}
