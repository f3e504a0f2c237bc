//! What placement knows of a real cluster's hardware, and a scenario has no keys for.

use std::collections::BTreeMap;

use proto::record::{CpuidRecord, NodeRecord};
use proto::{CpuFeatures, Name, VmOverhead, VmSpec};

use crate::world::World;
use crate::{Checked, Outcome};

#[derive(Debug, Default)]
pub(super) struct Hardware {
    /// By node. One that the simulation adds has every feature.
    cpuid: BTreeMap<Name, Vec<CpuidRecord>>,
    /// By VM.
    cpu_features: BTreeMap<Name, CpuFeatures>,
    overheads: BTreeMap<Name, VmOverhead>,
}

impl Hardware {
    pub(super) fn of<'a>(
        nodes: impl Iterator<Item = &'a NodeRecord>,
        specs: &BTreeMap<Name, VmSpec>,
    ) -> Self {
        let mut hardware = Self::default();
        hardware.cpuid.extend(nodes.map(|node| (node.name.clone(), node.cpuid.clone())));
        for (name, spec) in specs {
            let features = spec.required_cpu_features();
            if !features.is_empty() {
                hardware.cpu_features.insert(name.clone(), features);
            }
            hardware.overheads.insert(name.clone(), VmOverhead::of(spec));
        }
        hardware
    }

    /// Plays a scenario on this hardware.
    pub(super) fn run(self, mut scenario: Checked) -> Outcome {
        scenario.rules =
            scenario.rules.with_cpu_features(self.cpu_features).with_overheads(self.overheads);
        World::new(&scenario, scenario.spec.seed, None).with_cpuid(self.cpuid).run()
    }
}
