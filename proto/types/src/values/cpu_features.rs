//! The CPU features that a VM can require or hide: their names, CPUID bits and dependencies.
//!
//! Facts: Intel SDM volume 2A "CPUID", AMD APM volume 3 appendix E. The names are those of
//! /proc/cpuinfo, or QEMU's where Linux shows none. Features that no guest boots with, such as AMX,
//! are not listed.

use std::fmt;
use std::ops::{BitAnd, BitOr};

use serde::{Serialize, Serializer};

const EAX: usize = 0;
const EBX: usize = 1;
const ECX: usize = 2;
const EDX: usize = 3;

/// Leaf, subleaf, register, and the bit and name of each feature.
type Register = (u32, u32, usize, &'static [(u32, &'static str)]);

/// A feature's position here is its bit in [`CpuFeatures`], so there is room for 128.
#[rustfmt::skip]
const REGISTERS: &[Register] = &[
    (1, 0, ECX, &[
        (0, "pni"), (1, "pclmulqdq"), (9, "ssse3"), (12, "fma"), (13, "cx16"), (17, "pcid"),
        (19, "sse4_1"), (20, "sse4_2"), (21, "x2apic"), (22, "movbe"), (23, "popcnt"),
        (24, "tsc_deadline_timer"), (25, "aes"), (26, "xsave"), (28, "avx"), (29, "f16c"),
        (30, "rdrand"),
    ]),
    (7, 0, EBX, &[
        (0, "fsgsbase"), (1, "tsc_adjust"), (3, "bmi1"), (4, "hle"), (5, "avx2"), (7, "smep"),
        (8, "bmi2"), (9, "erms"), (10, "invpcid"), (11, "rtm"), (14, "mpx"), (16, "avx512f"),
        (17, "avx512dq"), (18, "rdseed"), (19, "adx"), (20, "smap"), (21, "avx512ifma"),
        (23, "clflushopt"), (24, "clwb"), (26, "avx512pf"), (27, "avx512er"), (28, "avx512cd"),
        (29, "sha_ni"), (30, "avx512bw"), (31, "avx512vl"),
    ]),
    (7, 0, ECX, &[
        (1, "avx512vbmi"), (2, "umip"), (3, "pku"), (5, "waitpkg"), (6, "avx512_vbmi2"),
        (8, "gfni"), (9, "vaes"), (10, "vpclmulqdq"), (11, "avx512_vnni"), (12, "avx512_bitalg"),
        (14, "avx512_vpopcntdq"), (16, "la57"), (22, "rdpid"), (25, "cldemote"), (27, "movdiri"),
        (28, "movdir64b"),
    ]),
    (7, 0, EDX, &[
        (2, "avx512_4vnniw"), (3, "avx512_4fmaps"), (4, "fsrm"), (8, "avx512_vp2intersect"),
        (10, "md_clear"), (14, "serialize"), (16, "tsxldtrk"), (23, "avx512_fp16"),
        (26, "spec_ctrl"), (27, "stibp"), (28, "flush_l1d"), (29, "arch_capabilities"),
        (31, "ssbd"),
    ]),
    (7, 1, EAX, &[
        (0, "sha512"), (1, "sm3"), (2, "sm4"), (4, "avx_vnni"), (5, "avx512_bf16"),
        (23, "avx_ifma"),
    ]),
    (7, 1, EDX, &[
        (4, "avx_vnni_int8"), (5, "avx_ne_convert"), (10, "avx_vnni_int16"), (19, "avx10"),
    ]),
    (0xd, 1, EAX, &[(0, "xsaveopt"), (1, "xsavec"), (2, "xgetbv1"), (3, "xsaves")]),
    (0x8000_0001, 0, ECX, &[
        (0, "lahf_lm"), (5, "abm"), (6, "sse4a"), (7, "misalignsse"), (8, "3dnowprefetch"),
        (11, "xop"), (16, "fma4"), (21, "tbm"),
    ]),
    (0x8000_0001, 0, EDX, &[(26, "pdpe1gb"), (27, "rdtscp")]),
    (0x8000_0008, 0, EBX, &[
        (0, "clzero"), (9, "wbnoinvd"), (12, "ibpb"), (14, "ibrs"), (15, "amd_stibp"),
        (24, "amd_ssbd"), (25, "virt_ssbd"), (26, "amd_no_ssb"),
    ]),
];

/// The names in QEMU and libvirt that differ by more than punctuation.
const ALIASES: [(&str, &str); 4] = [
    ("sse3", "pni"),
    ("pclmuldq", "pclmulqdq"),
    ("lzcnt", "abm"),
    ("tsc_deadline", "tsc_deadline_timer"),
];

/// A feature, and those that are hidden with it. A feature's own row comes after each row that lists it.
#[rustfmt::skip]
const DEPENDENTS: &[(&str, &[&str])] = &[
    ("xsave", &["xsaveopt", "xsavec", "xgetbv1", "xsaves", "avx", "mpx", "pku"]),
    ("avx", &[
        "avx2", "fma", "f16c", "vaes", "vpclmulqdq", "xop", "fma4", "sm3", "avx_ne_convert",
    ]),
    ("avx2", &[
        "avx512f", "avx_vnni", "avx_ifma", "avx_vnni_int8", "avx_vnni_int16", "sha512", "sm4",
    ]),
    ("avx512f", &[
        "avx512dq", "avx512ifma", "avx512pf", "avx512er", "avx512cd", "avx512bw", "avx512vl",
        "avx512vbmi", "avx512_vpopcntdq", "avx512_4vnniw", "avx512_4fmaps", "avx10",
    ]),
    ("avx512vl", &[
        "avx512_vbmi2", "avx512_vnni", "avx512_bitalg", "avx512_vp2intersect", "avx512_bf16",
    ]),
    ("avx512bw", &["avx512_fp16"]),
    ("aes", &["vaes"]),
    ("pclmulqdq", &["vpclmulqdq"]),
    // With FSRM but no ERMS, the memmove of Linux 6.1 loses its length check.
    ("erms", &["fsrm"]),
];

/// One feature, and where CPUID reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CpuFeature {
    /// Its name in messages.
    pub name: &'static str,
    /// EAX on input.
    pub leaf: u32,
    /// ECX on input; 0 if the leaf has no subleaves.
    pub subleaf: u32,
    /// The output register: 0 to 3 for EAX, EBX, ECX and EDX.
    pub register: usize,
    /// The register's value with only this feature set.
    pub mask: u32,
}

/// Each feature, with the set that has only this one.
fn known() -> impl Iterator<Item = (CpuFeatures, CpuFeature)> {
    let features = REGISTERS.iter().flat_map(|&(leaf, subleaf, register, bits)| {
        bits.iter().map(move |&(bit, name)| CpuFeature {
            name,
            leaf,
            subleaf,
            register,
            mask: 1 << bit,
        })
    });
    features.enumerate().map(|(index, feature)| (CpuFeatures(1 << index), feature))
}

/// Ignores case and punctuation: QEMU's `sse4.1` is `sse4_1`, and its `avx512vnni` is `avx512_vnni`.
fn is_same_name(a: &str, b: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| !b"-_.".contains(byte)).map(|byte| byte.to_ascii_lowercase())
    }
    letters(a).eq(letters(b))
}

/// A set of CPU features. Displays as `avx2, bmi2`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuFeatures(u128);

impl CpuFeatures {
    /// Every feature that has a name.
    #[must_use]
    pub fn all() -> Self {
        known().fold(Self::default(), |all, (one, _)| all | one)
    }

    /// The feature with this name in /proc/cpuinfo, QEMU or Proxmox.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let alias = ALIASES.iter().find(|(alias, _)| is_same_name(alias, name));
        let name = alias.map_or(name, |&(_, usual)| usual);
        known().find(|(_, feature)| is_same_name(feature.name, name)).map(|(one, _)| one)
    }

    /// The features with these names. Unknown names are skipped.
    #[must_use]
    pub fn of<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        names.into_iter().filter_map(Self::named).fold(Self::default(), |all, one| all | one)
    }

    /// Whether the set has no feature.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether the set has the feature with this name.
    #[must_use]
    pub fn has(self, name: &str) -> bool {
        Self::named(name).is_some_and(|one| !(self & one).is_empty())
    }

    /// The features, in the order of their CPUID bits.
    pub fn iter(self) -> impl Iterator<Item = CpuFeature> {
        known().filter(move |(one, _)| !(self & *one).is_empty()).map(|(_, feature)| feature)
    }

    /// These features, and all that depend on one of them.
    #[must_use]
    pub fn with_dependents(self) -> Self {
        DEPENDENTS.iter().fold(self, |all, (name, dependents)| {
            if all.has(name) { all | Self::of(dependents.iter().copied()) } else { all }
        })
    }

    /// Those of these features that a CPU lacks. `cpuid` gives its registers for a leaf and a subleaf.
    #[must_use]
    pub fn missing(self, cpuid: impl Fn(u32, u32) -> Option<[u32; 4]>) -> Self {
        let lacks = |feature: &CpuFeature| {
            let registers = cpuid(feature.leaf, feature.subleaf).unwrap_or_default();
            registers[feature.register] & feature.mask == 0
        };
        let lacking = known().filter(|(one, feature)| !(self & *one).is_empty() && lacks(feature));
        lacking.fold(Self::default(), |all, (one, _)| all | one)
    }
}

impl BitOr for CpuFeatures {
    type Output = Self;
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for CpuFeatures {
    type Output = Self;
    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl fmt::Display for CpuFeatures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().map(|feature| feature.name).collect::<Vec<_>>().join(", "))
    }
}

impl Serialize for CpuFeatures {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(|feature| feature.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_one_feature_and_each_dependency_is_in_order() {
        for (one, feature) in known() {
            assert_eq!(CpuFeatures::named(feature.name), Some(one), "{feature:?}");
        }
        for (index, (name, dependents)) in DEPENDENTS.iter().enumerate() {
            assert!(CpuFeatures::named(name).is_some(), "{name}");
            for dependent in *dependents {
                assert!(CpuFeatures::named(dependent).is_some(), "{dependent}");
                assert!(DEPENDENTS[..index].iter().all(|row| row.0 != *dependent), "{dependent}");
            }
        }
    }

    #[test]
    fn the_spellings_of_qemu_and_proxmox_are_read() {
        let spelled = ["SSE3", "sse4.1", "tsc-deadline", "avx512vnni", "md-clear", "lzcnt"];
        let usual = "pni, sse4_1, tsc_deadline_timer, avx512_vnni, md_clear, abm";
        assert_eq!(CpuFeatures::of(spelled).to_string(), usual);
        assert_eq!(["", "-", "vmx"].map(CpuFeatures::named), [None; 3]);
    }
}
