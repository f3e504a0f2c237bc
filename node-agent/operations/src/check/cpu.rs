//! Compares this node's CPU with those of the other nodes.

use std::collections::BTreeSet;

use proto::CpuModel;
use proto::record::{CpuidRecord, NodeRecord};

use super::Finding;

/// A CPUID register that holds feature flags, with the names of those that matter most to guests.
struct Flags {
    leaf: u32,
    subleaf: u32,
    register: fn(&CpuidRecord) -> u32,
    names: &'static [(u32, &'static str)],
}

/// Intel SDM volume 2A, "CPUID"; AMD APM volume 3, appendix E. The names are those of /proc/cpuinfo.
#[rustfmt::skip]
const FLAGS: [Flags; 7] = [
    Flags { leaf: 1, subleaf: 0, register: |it| it.ecx, names: &[
        (12, "fma"), (17, "pcid"), (20, "sse4_2"), (25, "aes"), (28, "avx"), (30, "rdrand"),
    ] },
    Flags { leaf: 7, subleaf: 0, register: |it| it.ebx, names: &[
        (3, "bmi1"), (5, "avx2"), (8, "bmi2"), (9, "erms"), (10, "invpcid"), (11, "rtm"),
        (16, "avx512f"), (17, "avx512dq"), (18, "rdseed"), (19, "adx"), (20, "smap"),
        (29, "sha_ni"), (30, "avx512bw"), (31, "avx512vl"),
    ] },
    Flags { leaf: 7, subleaf: 0, register: |it| it.ecx, names: &[
        (1, "avx512vbmi"), (2, "umip"), (3, "pku"), (8, "gfni"), (9, "vaes"), (10, "vpclmulqdq"),
        (11, "avx512_vnni"), (16, "la57"),
    ] },
    Flags { leaf: 7, subleaf: 0, register: |it| it.edx, names: &[
        (4, "fsrm"), (10, "md_clear"), (23, "avx512_fp16"), (24, "amx_tile"),
    ] },
    Flags { leaf: 7, subleaf: 1, register: |it| it.eax, names: &[(4, "avx_vnni"), (5, "avx512_bf16")] },
    Flags { leaf: 0x8000_0001, subleaf: 0, register: |it| it.ecx, names: &[(5, "abm"), (6, "sse4a")] },
    Flags { leaf: 0x8000_0001, subleaf: 0, register: |it| it.edx, names: &[(26, "pdpe1gb"), (27, "rdtscp")] },
];

impl Flags {
    fn of(&self, cpuid: &[CpuidRecord]) -> u32 {
        let wanted =
            |it: &&CpuidRecord| it.leaf == self.leaf && it.subleaf.unwrap_or(0) == self.subleaf;
        cpuid.iter().find(wanted).map_or(0, self.register)
    }
}

fn vendor(cpuid: &[CpuidRecord]) -> String {
    let leaf = cpuid.iter().find(|it| it.leaf == 0);
    let words = leaf.map(|it| [it.ebx, it.edx, it.ecx].map(u32::to_le_bytes)).unwrap_or_default();
    String::from_utf8_lossy(words.as_flattened()).into_owned()
}

/// The features of `cpu` that any of `others` lacks, in words; `None` if there are none.
fn lost(cpu: &[CpuidRecord], others: &[&[CpuidRecord]]) -> Option<String> {
    let (mut names, mut unnamed) = (Vec::new(), 0);
    for flags in &FLAGS {
        let shared = others.iter().fold(u32::MAX, |shared, other| shared & flags.of(other));
        let mut lost = flags.of(cpu) & !shared;
        for (bit, name) in flags.names {
            if lost & (1 << bit) != 0 {
                names.push((*name).to_owned());
                lost &= !(1 << bit);
            }
        }
        unnamed += lost.count_ones();
    }
    if unnamed > 0 {
        names.push(format!("{unnamed} minor feature(s)"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a &'a NodeRecord>) -> String {
    let names: BTreeSet<&str> = nodes.into_iter().map(|node| node.name.as_str()).collect();
    Vec::from_iter(names).join(", ")
}

pub(super) fn check(own: &[CpuidRecord], others: &[NodeRecord]) -> Vec<Finding> {
    if own.is_empty() {
        return vec![Finding::skipped("the CPU's features are unknown without KVM")];
    }
    let own_vendor = vendor(own);
    let (same, foreign): (Vec<&NodeRecord>, Vec<&NodeRecord>) = others
        .iter()
        .filter(|other| !other.cpuid.is_empty())
        .partition(|other| vendor(&other.cpuid) == own_vendor);
    let mut findings = Vec::new();
    if !foreign.is_empty() {
        findings.push(Finding::warning(
            format!(
                "{own_vendor}, unlike {}: VMs cannot migrate live between CPU vendors",
                names(&foreign)
            ),
            "use one CPU vendor in a cluster, or keep VMs on one vendor with node affinity rules",
        ));
    }
    let tables: Vec<&[CpuidRecord]> = same.iter().map(|other| other.cpuid.as_slice()).collect();
    if let Some(features) = lost(own, &tables) {
        let older = same.iter().filter(|other| lost(own, &[&other.cpuid]).is_some());
        findings.push(Finding::warning(
            format!("the cluster's baseline hides {features}: missing on {}", names(older)),
            "give a VM that needs these a CPU level, `cpu_flags` or `cpu = \"host\"`; it then cannot \
             migrate to those nodes",
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::ok(match same.len() {
            0 => format!("{own_vendor}; there is no other node to compare with"),
            _ => format!("{own_vendor}; the other nodes have all of its features"),
        }));
    }
    findings.extend(level(own).map(|it| Finding::ok(format!("the highest CPU level is {it}"))));
    findings
}

fn level(cpuid: &[CpuidRecord]) -> Option<&'static str> {
    let registers = |leaf: u32, subleaf: u32| {
        let entry =
            cpuid.iter().find(|it| (it.leaf, it.subleaf.unwrap_or(0)) == (leaf, subleaf))?;
        Some([entry.eax, entry.ebx, entry.ecx, entry.edx])
    };
    let has = |level: &CpuModel| level.features().missing(registers).is_empty();
    CpuModel::LEVELS.into_iter().rfind(has).map(CpuModel::word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Level;

    fn cpu(vendor: &[u8; 12], leaf7_ebx: u32) -> Vec<CpuidRecord> {
        let word = |at: usize| u32::from_le_bytes(vendor[at..at + 4].try_into().unwrap());
        let (ebx, edx, ecx) = (word(0), word(4), word(8));
        vec![
            CpuidRecord { leaf: 0, subleaf: None, eax: 7, ebx, ecx, edx },
            CpuidRecord { leaf: 7, subleaf: Some(0), eax: 0, ebx: leaf7_ebx, ecx: 0, edx: 0 },
        ]
    }

    fn node(name: &str, cpuid: &[CpuidRecord]) -> NodeRecord {
        let record = serde_json::json!({
            "node_id": 2, "name": name, "api_address": "", "cpus": 1, "memory_bytes": 1, "cpuid": cpuid,
        });
        serde_json::from_value(record).unwrap()
    }

    #[test]
    fn lost_features_and_other_vendors_are_named_with_their_nodes() {
        let (old, new) = (cpu(b"GenuineIntel", 1 << 5), cpu(b"GenuineIntel", 1 << 16 | 1 << 5 | 1));
        let others = [node("old", &old), node("new", &new), node("witness", &[])];
        assert_eq!(check(&old, &others)[0].level, Level::Ok);
        let found = &check(&new, &others)[0].found;
        assert!(found.ends_with("hides avx512f, 1 minor feature(s): missing on old"), "{found}");
        let foreign = check(&cpu(b"AuthenticAMD", 1 << 29), &others);
        assert_eq!(foreign.len(), 1);
        assert!(foreign[0].found.starts_with("AuthenticAMD, unlike new, old:"), "{foreign:?}");
    }

    #[test]
    fn the_highest_level_is_named() {
        let mut own = cpu(b"GenuineIntel", !(1 << 16));
        let all = |leaf| CpuidRecord { leaf, subleaf: None, eax: 0, ebx: 0, ecx: !0, edx: !0 };
        own.extend([1, 0x8000_0001].map(all));
        assert_eq!(check(&own, &[])[1].found, "the highest CPU level is x86-64-v3");
    }
}
