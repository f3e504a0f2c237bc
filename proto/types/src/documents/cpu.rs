//! The CPU features that a VM's `cpu` and `cpu_flags` require and hide.

use super::parse::Faults;
use super::vm::{CpuModel, VmSpec};
use crate::CpuFeatures;
use crate::schema::nearest;

/// What the levels 2, 3 and 4 of the x86-64 psABI each add to the one before.
const LEVELS: [&[&str]; 3] = [
    &["cx16", "lahf_lm", "popcnt", "pni", "sse4_1", "sse4_2", "ssse3"],
    &["avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave"],
    &["avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"],
];

impl CpuModel {
    /// All valid words.
    pub const WORDS: &'static [&'static str] =
        &["baseline", "host", "x86-64-v2", "x86-64-v3", "x86-64-v4"];
    /// The named levels, lowest first.
    pub const LEVELS: [Self; 3] = [Self::V2, Self::V3, Self::V4];

    /// The word in documents.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Baseline => "baseline",
            Self::Host => "host",
            Self::V2 => "x86-64-v2",
            Self::V3 => "x86-64-v3",
            Self::V4 => "x86-64-v4",
        }
    }

    /// The model that a word stands for.
    #[must_use]
    pub fn from_word(word: &str) -> Option<Self> {
        [Self::Baseline, Self::Host].into_iter().chain(Self::LEVELS).find(|it| it.word() == word)
    }

    /// The level that a CPU type of Proxmox names, and the `cpu_flags` that go with it.
    #[must_use]
    pub fn from_proxmox_level(word: &str) -> Option<(Self, Vec<String>)> {
        if word == "x86-64-v2-AES" {
            return Some((Self::V2, vec!["+aes".to_owned()]));
        }
        Self::LEVELS.into_iter().find(|it| it.word() == word).map(|level| (level, Vec::new()))
    }

    /// The features that a node must have for this model.
    #[must_use]
    pub fn features(self) -> CpuFeatures {
        let levels = Self::LEVELS.iter().position(|it| *it == self).map_or(0, |index| index + 1);
        CpuFeatures::of(LEVELS[..levels].iter().flat_map(|names| names.iter().copied()))
    }
}

impl VmSpec {
    /// The features that the VM's node must have: those of its level, and its `+` flags.
    #[must_use]
    pub fn required_cpu_features(&self) -> CpuFeatures {
        self.cpu.features() | self.flagged('+')
    }

    /// The features that its `-` flags hide, with those that depend on them.
    #[must_use]
    pub fn hidden_cpu_features(&self) -> CpuFeatures {
        self.flagged('-').with_dependents()
    }

    fn flagged(&self, sign: char) -> CpuFeatures {
        CpuFeatures::of(self.cpu_flags.iter().filter_map(|flag| flag.strip_prefix(sign)))
    }

    pub(super) fn check_cpu_flags(&self, faults: &mut Faults) {
        for (index, flag) in self.cpu_flags.iter().enumerate().take(CPU_FLAGS_MAX) {
            if let Some(reason) = self.fault_of_flag(flag) {
                faults.within("cpu_flags", |faults| {
                    faults.within(index, |faults| faults.add(reason));
                });
            }
        }
    }

    fn fault_of_flag(&self, flag: &str) -> Option<String> {
        let Some(name) = flag.strip_prefix(['+', '-']) else {
            return Some(format!(
                "CPU flag `{flag:.40}` has no sign: write + before it to require it, or - to hide it"
            ));
        };
        let Some(feature) = CpuFeatures::named(name) else { return Some(unknown(name)) };
        if flag.starts_with('+') {
            return None;
        }
        let lost = feature.with_dependents() & self.required_cpu_features();
        (!lost.is_empty()).then(|| {
            format!("`{flag}` hides {lost}, which `cpu` or a + flag requires: remove one of them")
        })
    }
}

/// Most entries of `cpu_flags`.
pub(super) const CPU_FLAGS_MAX: usize = 128;

fn unknown(name: &str) -> String {
    let name = format!("{name:.40}");
    let remedy = match nearest(&name, CpuFeatures::all().iter().map(|feature| feature.name)) {
        _ if matches!(name.as_str(), "vmx" | "svm" | "nested-virt") => "use `nested`".to_owned(),
        _ if name.starts_with("hv") => "use `hyperv`".to_owned(),
        Some(near) => format!("did you mean `{near}`?"),
        None => "the manual's page on CPUs lists the flags".to_owned(),
    };
    format!("unknown CPU flag `{name}`: {remedy}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(keys: &str) -> Result<VmSpec, String> {
        let text = format!("name = 'a'\nmemory = '1GiB'\n{keys}\n[[disks]]\nimage = 'p/a'\n");
        VmSpec::parse(&text).map(|spec| spec.get().clone()).map_err(|error| error.to_string())
    }

    #[test]
    fn each_level_includes_the_lower_ones() {
        assert_eq!(CpuModel::LEVELS.map(|level| level.features().iter().count()), [7, 16, 21]);
        assert!((CpuModel::Baseline.features() | CpuModel::Host.features()).is_empty());
        for word in CpuModel::WORDS {
            let spec = parsed(&format!("cpu = '{word}'")).unwrap();
            assert_eq!(toml::Value::try_from(spec.cpu).unwrap().as_str(), Some(*word));
        }
    }

    #[test]
    fn a_bad_flag_is_refused_with_a_remedy() {
        for (keys, expected) in [
            ("cpu_flags = ['aes']", "`aes` has no sign"),
            ("cpu_flags = ['+avx512ff']", "unknown CPU flag `avx512ff`: did you mean `avx512f`?"),
            ("cpu_flags = ['+vmx']", "use `nested`"),
            ("cpu_flags = ['+']", "unknown CPU flag ``"),
            ("cpu_flags = ['+vaes', '-aes']", "`-aes` hides vaes, which"),
            ("cpu = 'x86-64-v3'\ncpu_flags = ['-avx']", "`-avx` hides fma, avx, f16c, avx2, which"),
        ] {
            let error = parsed(keys).unwrap_err();
            assert!(error.contains(expected), "{keys}: {error}");
        }
        parsed("cpu = 'x86-64-v3'\ncpu_flags = ['+aes', '-avx512f']").unwrap();
    }
}
