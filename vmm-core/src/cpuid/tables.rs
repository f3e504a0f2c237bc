//! What KVM of Linux 6.1 offers on real CPUs, reduced to the leaves that baselines depend on.
//!
//! None of these was captured by this project. They are put together from published register values:
//!
//! - Skylake, Ice Lake, Sapphire Rapids and Zen 4: the guest CPUID and MSRs that Firecracker recorded
//!   on Linux 6.1 hosts (`tests/data/cpu_template_helper/fingerprint_*_6.1host.json`). Changed by hand
//!   to what `arch/x86/kvm/cpuid.c` returns before a VMM edits it: PDCM is set on Intel,
//!   ARCH_CAPABILITIES is set on AMD, and XTILEDATA is missing because no permission was requested.
//! - Zen 2 (Rome) and Coffee Lake: bare-metal dumps of the InstLatx64 collection, with the masks of
//!   `kvm_set_cpu_caps` applied by hand.
//! - IA32_ARCH_CAPABILITIES of Coffee Lake and both AMD CPUs, and leaf 0x80000021 of Zen 2, are worked
//!   out from the kernel's source, not measured.

use super::{Cpu, CpuidEntry, CpuidList};

type Row = (u32, Option<u32>, [u32; 4]);

const AVX: Row = (0xd, Some(2), [0x100, 0x240, 0, 0]);
const MPX: [Row; 2] = [(0xd, Some(3), [0x40, 0x3c0, 0, 0]), (0xd, Some(4), [0x40, 0x400, 0, 0])];
const INTEL_AVX512_PKRU: [Row; 4] = [
    (0xd, Some(5), [0x40, 0x440, 0, 0]),
    (0xd, Some(6), [0x200, 0x480, 0, 0]),
    (0xd, Some(7), [0x400, 0x680, 0, 0]),
    (0xd, Some(9), [8, 0xa80, 0, 0]),
];
const INVARIANT_TSC: Row = (0x8000_0007, None, [0, 0, 0, 0x100]);

fn cpu(arch_capabilities: u64, rows: &[&[Row]]) -> Cpu {
    let entry = |(leaf, subleaf, [eax, ebx, ecx, edx]): Row| CpuidEntry {
        leaf,
        subleaf,
        eax,
        ebx,
        ecx,
        edx,
    };
    let rows = rows.concat().into_iter().chain([AVX, INVARIANT_TSC]);
    let cpuid = CpuidList { entries: rows.map(entry).collect() };
    Cpu { cpuid, arch_capabilities: Some(arch_capabilities) }
}

fn intel(highest_leaf: u32) -> [Row; 3] {
    [
        (0, None, [highest_leaf, 0x756e_6547, 0x6c65_746e, 0x4965_6e69]),
        (0x8000_0000, None, [0x8000_0008, 0, 0, 0]),
        (0x8000_0001, None, [0, 0, 0x121, 0x2c10_0800]),
    ]
}

fn amd(signature: u32) -> [Row; 4] {
    [
        (0, None, [0x10, 0x6874_7541, 0x444d_4163, 0x6974_6e65]),
        (0xd, Some(1), [0xf, 0x240, 0, 0]),
        (0x8000_0000, None, [0x8000_0021, 0x6874_7541, 0x444d_4163, 0x6974_6e65]),
        (0x8000_0001, None, [signature, 0x4000_0000, 0x00c0_03f3, 0x2fd3_fbff]),
    ]
}

pub(super) fn skylake() -> Cpu {
    let own = [
        (1, None, [0x5_0654, 0x1_0800, 0xf7fa_b203, 0x0f8b_fbff]),
        (7, Some(0), [0, 0xd19f_6ffb, 0xc, 0xac00_0400]),
        (0xd, Some(0), [0x2ff, 0x240, 0xa88, 0]),
        (0xd, Some(1), [0xf, 0x240, 0, 0]),
        (0x8000_0008, None, [0x302e, 0x0100_d000, 0, 0]),
    ];
    cpu(0x4000_0000_0c00_004c, &[&intel(0x16), &own, &MPX, &INTEL_AVX512_PKRU])
}

pub(super) fn ice_lake() -> Cpu {
    let own = [
        (1, None, [0x6_06a6, 0x1_0800, 0xf7fa_b207, 0x0fab_fbff]),
        (7, Some(0), [2, 0xf1bf_27eb, 0x41_5f4e, 0xac00_0410]),
        (7, Some(1), [0; 4]),
        (7, Some(2), [0, 0, 0, 1]),
        (0xd, Some(0), [0x2e7, 0x240, 0xa88, 0]),
        (0xd, Some(1), [0xf, 0x240, 0, 0]),
        (0x8000_0008, None, [0x392e, 0x0100_d200, 0, 0]),
    ];
    cpu(0x0c02_a0eb, &[&intel(0x1b), &own, &INTEL_AVX512_PKRU])
}

pub(super) fn sapphire_rapids() -> Cpu {
    let own = [
        (1, None, [0x8_06f8, 0x1_0800, 0xf7fa_b203, 0x0f8b_fbff]),
        (7, Some(0), [2, 0xf1bf_27eb, 0x1b41_5f4e, 0xafc1_4410]),
        (7, Some(1), [0x30, 0, 0, 0]),
        (7, Some(2), [0, 0, 0, 0x17]),
        (0xd, Some(0), [0x2_02e7, 0x240, 0xb00, 0]),
        (0xd, Some(1), [0x1f, 0x240, 0, 0]),
        (0xd, Some(17), [0x40, 0xac0, 2, 0]),
        (0x1d, Some(0), [1, 0, 0, 0]),
        (0x1d, Some(1), [0x0400_2000, 0x8_0040, 0x10, 0]),
        (0x1e, Some(0), [0, 0x4010, 0, 0]),
        (0x8000_0008, None, [0x392e, 0x0100_d200, 0, 0]),
    ];
    cpu(0x4000_0000_0c08_e0eb, &[&intel(0x1f), &own, &INTEL_AVX512_PKRU])
}

/// A desktop CPU with 39 address bits and SGX.
pub(super) fn coffee_lake() -> Cpu {
    let own = [
        (1, None, [0x9_06ea, 0x1_0800, 0xf7fa_b203, 0x0f8b_fbff]),
        (7, Some(0), [0, 0x009c_67af, 0x4000_0004, 0xac00_0000]),
        (0xd, Some(0), [0x1f, 0x440, 0x440, 0]),
        (0xd, Some(1), [0xf, 0x440, 0, 0]),
        (0x12, Some(0), [1, 0, 0, 0]),
        (0x8000_0008, None, [0x3027, 0x0100_d000, 0, 0]),
    ];
    cpu(0x4000_0000_0800_0048, &[&intel(0x16), &own, &MPX])
}

pub(super) fn zen2() -> Cpu {
    let own = [
        (1, None, [0x83_0f10, 0x1_0800, 0xf7f8_3203, 0x078b_fbff]),
        (7, Some(0), [0, 0x219c_01ab, 0x40_0004, 0xac00_0000]),
        (0xd, Some(0), [7, 0x340, 0x340, 0]),
        (0x8000_0008, None, [0x3030, 0x0302_d205, 0x7000, 0]),
        (0x8000_0021, None, [0x244, 0, 6, 0]),
    ];
    cpu(0x4000_0000_0c00_0069, &[&amd(0x83_0f10), &own])
}

pub(super) fn zen4() -> Cpu {
    let own = [
        (1, None, [0xa1_0f11, 0x1_0800, 0xf7fa_3203, 0x078b_fbff]),
        (7, Some(0), [1, 0xf1bf_07ab, 0x41_5f4e, 0xac00_0010]),
        (7, Some(1), [0x20, 0, 0, 0]),
        (0xd, Some(0), [0x2e7, 0x240, 0x988, 0]),
        (0xd, Some(5), [0x40, 0x340, 0, 0]),
        (0xd, Some(6), [0x200, 0x380, 0, 0]),
        (0xd, Some(7), [0x400, 0x580, 0, 0]),
        (0xd, Some(9), [8, 0x980, 0, 0]),
        (0x8000_0008, None, [0x3934, 0x1302_d205, 0x7000, 0]),
        (0x8000_0021, None, [0x265, 0, 0, 0]),
    ];
    cpu(0x4000_0000_0c00_0069, &[&amd(0xa1_0f11), &own])
}

pub(super) fn all() -> [Cpu; 6] {
    [sapphire_rapids(), zen4(), ice_lake(), coffee_lake(), zen2(), skylake()]
}
