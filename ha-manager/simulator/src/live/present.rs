//! The cluster as it is, as a scenario: what `ha simulate --live` begins with.
//!
//! Of a VM: its owner, what is asked of it, its size, CPU features, wishes and rules. Not: its load, and what a
//! node would say of it only when asked.

use std::collections::BTreeMap;

use proto::document::{Document, parse};
use proto::documents::{ClusterDocument, NodeDocument, RulesDocument, StorageDocument};
use proto::ha::NodeState;
use proto::record::{NodeRecord, Phase, Placement, Requested};
use proto::{ByteSize, CpuModel, Name, NodeId, VmSpec, keys, parse_image, v1};

use super::hardware::Hardware;
use crate::Scenario;
use crate::scenario::{NodeSpec, PolicySpec, Request, ResourceSpec, RuleSpec, StepSpec, Switch};

/// The prefixes of all keys that [`Present::of`] reads.
pub const PREFIXES: [&str; 7] = [
    keys::PLACEMENTS,
    keys::NODES,
    keys::VMS,
    keys::NODE_DOCUMENTS,
    keys::RULES_DOCUMENT,
    keys::CLUSTER_DOCUMENT,
    keys::STORAGE_DOCUMENT,
];

/// A key of the configuration, and its value.
pub type File = (String, Vec<u8>);

/// A cluster as it was read.
#[derive(Debug)]
pub struct Present {
    /// Without steps, but for what is already so.
    pub(super) scenario: Scenario,
    /// Of the configuration.
    pub(super) revision: u64,
    /// `freeze` or `ignore`; empty: HA is armed.
    pub(super) disarmed: String,
    /// What the scenario leaves out.
    pub(super) left_out: Vec<String>,
    /// What a live migration may send in a second, where the cluster's document says it.
    pub(super) bandwidth: Option<ByteSize>,
    pub(super) hardware: Hardware,
}

impl Present {
    /// From the configuration at one revision, and the leader's view of the nodes.
    #[must_use]
    pub fn of(files: &[File], status: &v1::HaStatus, revision: u64) -> Self {
        Cluster::of(files).scenario(status, revision)
    }
}

/// The files by what they are.
#[derive(Debug, Default)]
struct Cluster {
    nodes: BTreeMap<NodeId, NodeRecord>,
    placements: BTreeMap<Name, Placement>,
    specs: BTreeMap<Name, VmSpec>,
    rules: RulesDocument,
    settings: ClusterDocument,
    storage: StorageDocument,
    said: BTreeMap<Name, NodeDocument>,
}

impl Cluster {
    fn of(files: &[File]) -> Self {
        let mut cluster = Self::default();
        for (key, content) in files {
            let text = || String::from_utf8_lossy(content);
            if let Some(name) = key.strip_prefix(keys::PLACEMENTS).and_then(|n| n.parse().ok()) {
                cluster.placements.extend(serde_json::from_slice(content).map(|p| (name, p)));
            } else if key.starts_with(keys::NODES) {
                let record = serde_json::from_slice::<NodeRecord>(content);
                cluster.nodes.extend(record.map(|record| (record.node_id, record)));
            } else if let Some(name) = document(key, keys::VMS) {
                let spec = VmSpec::parse(&text()).map(|spec| spec.get().clone());
                cluster.specs.extend(spec.map(|spec| (name, spec)));
            } else if let Some(name) = document(key, keys::NODE_DOCUMENTS) {
                cluster.said.insert(name, or_default(&text()));
            } else {
                match key.as_str() {
                    keys::RULES_DOCUMENT => cluster.rules = or_default(&text()),
                    keys::CLUSTER_DOCUMENT => cluster.settings = or_default(&text()),
                    keys::STORAGE_DOCUMENT => cluster.storage = or_default(&text()),
                    _ => {}
                }
            }
        }
        cluster
    }

    fn scenario(&self, status: &v1::HaStatus, revision: u64) -> Present {
        let mut left_out = Vec::new();
        let state = |name: &Name| {
            let node = status.nodes.iter().find(|node| node.name == name.as_str());
            node.map_or(NodeState::Gone, v1::HaNode::node_state)
        };
        let nodes: BTreeMap<Name, NodeSpec> = self
            .nodes
            .values()
            .map(|record| (record.name.clone(), self.node(record, state(&record.name))))
            .collect();
        let mut resources = BTreeMap::new();
        for (name, placement) in &self.placements {
            match self.nodes.get(&placement.owner) {
                Some(owner) => {
                    if placement.phase == Phase::Frozen {
                        let why = "frozen until its node returns; the simulation starts it as soon as possible";
                        left_out.push(format!("{name}: {why}"));
                    }
                    resources.insert(id(name), self.resource(name, placement, owner));
                }
                None => left_out.push(format!("{name}: its node is no longer a cluster member")),
            }
        }
        for (name, _) in self.specs.iter().filter(|(_, spec)| spec.ha.ready.is_some()) {
            if self.specs.values().any(|other| other.ha.after.contains(name)) {
                let why = "its time to become ready is unknown; the simulation assumes it is ready once it runs";
                left_out.push(format!("{name}: {why}"));
            }
        }
        for node in status.nodes.iter().filter(|node| node.unarmed && status.disarmed.is_empty()) {
            let why = "its lease is not enforced again yet; the simulation assumes it is";
            left_out.push(format!("{}: {why}", node.name));
        }
        let mut commands = Vec::new();
        if !status.disarmed.is_empty() {
            // Nothing is started before that is written.
            commands.extend(["pause-manager 5s".to_owned(), format!("disarm {}", status.disarmed)]);
        }
        let drained = self.nodes.values().filter(|record| record.maintenance);
        commands.extend(drained.map(|record| format!("maintenance {} on", record.name)));
        let known = |node: &&v1::HaNode| nodes.keys().any(|name| name.as_str() == node.name);
        let hot = status.nodes.iter().filter(|node| node.hot.is_some()).filter(known);
        commands.extend(hot.map(|node| format!("hot {} on", node.name)));
        let already = StepSpec { after: Some("0s".to_owned()), commands };
        let steps = if already.commands.is_empty() { Vec::new() } else { vec![already] };
        let scenario = Scenario {
            name: format!("the cluster as of revision {revision}"),
            seed: 1,
            lock_lease: None,
            policy: PolicySpec::of(status.lease_ms.into(), &self.settings.ha),
            rules: self.rules(&nodes, &mut left_out),
            nodes,
            resources,
            steps,
            expect: None,
        };
        let bandwidth = self.settings.migration.bandwidth;
        let hardware = Hardware::of(self.nodes.values(), &self.specs);
        let disarmed = status.disarmed.clone();
        Present { scenario, revision, disarmed, left_out, bandwidth, hardware }
    }

    fn node(&self, record: &NodeRecord, state: NodeState) -> NodeSpec {
        // One that went down as planned is in maintenance.
        let is_off = matches!(state, NodeState::Fenced | NodeState::Fencing | NodeState::Gone)
            || record.absence.is_some();
        let power = if is_off { Switch::Off } else { Switch::On };
        let said = self.said.get(&record.name);
        let reserved = said.and_then(|said| said.reserved_memory).map_or(0, |size| size.0);
        NodeSpec {
            power,
            network: power,
            cpus: record.cpus.max(1),
            memory_mib: (record.memory_bytes.saturating_sub(reserved) >> 20).max(1),
            watchdog: !record.watchdog.is_empty(),
            power_fencing: said.is_some_and(|said| !said.fencing.is_empty()),
            witness: record.witness,
            ha_without_watchdog: record.ha_without_watchdog,
            in_vm: record.in_vm,
            kvm: !record.lacks_kvm(),
        }
    }

    fn resource(&self, name: &Name, placement: &Placement, owner: &NodeRecord) -> ResourceSpec {
        let runs = match placement.phase {
            Phase::Started | Phase::Migrating { .. } | Phase::Relocating { .. } => Some(true),
            Phase::Starting | Phase::Recovering | Phase::Unplaceable | Phase::Frozen => None,
            Phase::Stopping | Phase::Stopped | Phase::Error => Some(false),
        };
        let requested = match (placement.requested, placement.phase) {
            (Requested::Ignored, _) => Request::Ignored,
            // It was given up: only a person starts it.
            (Requested::Started, Phase::Error) | (Requested::Stopped, _) => Request::Stopped,
            (Requested::Started, _) => Request::Started,
        };
        let plain = ResourceSpec::plain(owner.name.clone(), requested);
        let sized = ResourceSpec {
            ha: placement.ha,
            local: true,
            running: runs,
            cpus: placement.cpus.max(1),
            memory_mib: (placement.memory_bytes >> 20).max(1),
            home: placement.home.and_then(|home| Some(self.nodes.get(&home)?.name.clone())),
            ..plain
        };
        let Some(spec) = self.specs.get(name) else { return sized };
        ResourceSpec {
            max_restarts: spec.ha.max_restarts,
            max_relocations: spec.ha.max_relocations,
            failback: spec.ha.failback,
            priority: spec.ha.priority,
            after: spec
                .ha
                .after
                .iter()
                .filter(|o| self.placements.contains_key(*o))
                .map(id)
                .collect(),
            live: spec.cpu != CpuModel::Host,
            local: !self.is_shared(spec),
            ..sized
        }
    }

    /// All that it boots from and its disks are where every node has them.
    fn is_shared(&self, spec: &VmSpec) -> bool {
        let boot = [&spec.boot.kernel, &spec.boot.initrd, &spec.boot.firmware];
        let disks = spec.disks.iter().map(|disk| &disk.image);
        let mut images = boot.into_iter().flatten().chain(disks).chain(spec.discs());
        images.all(|image| {
            let pool = parse_image(image).ok().and_then(|(pool, _)| self.storage.pools.get(&pool));
            pool.is_some_and(|pool| pool.kind.capabilities().shared)
        })
    }

    /// Without the names that have gone; a rule that is left with too few of them has no effect.
    fn rules(&self, nodes: &BTreeMap<Name, NodeSpec>, left_out: &mut Vec<String>) -> Vec<RuleSpec> {
        let mut rules = Vec::new();
        for (name, rule) in &self.rules.rules {
            let known = |vm: &&Name| self.placements.contains_key(*vm);
            let resources: Vec<String> = rule.vms.iter().filter(known).map(id).collect();
            let named = rule.nodes.iter().filter(|(node, _)| nodes.contains_key(*node));
            let named: BTreeMap<Name, u32> =
                named.map(|(node, weight)| (node.clone(), *weight)).collect();
            let alone = rule.nodes.is_empty() && resources.len() < 2;
            if resources.is_empty() || alone || (named.is_empty() && !rule.nodes.is_empty()) {
                left_out.push(format!("rule {name}: its VMs or nodes no longer exist"));
                continue;
            }
            let (kind, strict) = (rule.kind, rule.strict);
            rules.push(RuleSpec {
                name: Some(name.clone()),
                kind,
                resources,
                nodes: named,
                strict,
            });
        }
        rules
    }
}

fn document(key: &str, folder: &str) -> Option<Name> {
    key.strip_prefix(folder)?.strip_suffix(".toml")?.parse().ok()
}

fn or_default<T: Document + Default>(text: &str) -> T {
    parse(text).unwrap_or_default()
}

/// How the scenario calls a VM.
fn id(name: &Name) -> String {
    format!("vm:{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(key: &str, content: impl ToString) -> File {
        (key.to_owned(), content.to_string().into_bytes())
    }

    fn cluster() -> Vec<File> {
        let node = |id: u64| {
            let record = serde_json::json!({
                "node_id": id, "name": format!("n{id}"), "api_address": "", "cpus": 8,
                "memory_bytes": 4u64 << 30, "watchdog": "softdog", "maintenance": id == 3,
            });
            file(&format!("status/nodes/{id}"), record)
        };
        let placement = |name: &str, owner: u64, ha: bool, phase: &str| {
            let record = serde_json::json!({
                "vm_id": "00000000-0000-4000-8000-000000000001", "owner": owner, "generation": 3,
                "phase": { "state": phase },
                "requested": "started", "ha": ha, "cpus": 1, "memory_bytes": 1u64 << 30,
            });
            file(&format!("status/vms/{name}"), record)
        };
        let vm = |name: &str, ha: &str| {
            let text = format!(
                "name = \"{name}\"\nmemory = \"1GiB\"\n[boot]\nkernel = \"s/k\"\n[ha]\nenabled = true\n{ha}"
            );
            file(&format!("vms/{name}.toml"), text)
        };
        vec![
            node(1),
            node(2),
            node(3),
            placement("web", 1, true, "started"),
            placement("db", 1, true, "started"),
            placement("plain", 2, false, "started"),
            placement("broken", 2, true, "error"),
            placement("lost", 9, true, "started"),
            vm("web", "priority = 9\nafter = [\"db\", \"gone\"]\n"),
            vm("db", ""),
            file("storage.toml", "[pools.s]\nkind = \"shared-dir\"\npath = \"/s\"\n"),
            file(
                "ha/rules.toml",
                "[rules.apart]\nkind = \"anti-affinity\"\nvms = [\"web\", \"db\", \"gone\"]\n\
                 [rules.old]\nkind = \"affinity\"\nvms = [\"web\", \"gone\"]\n",
            ),
        ]
    }

    fn status() -> v1::HaStatus {
        let node = |name: &str| v1::HaNode {
            name: name.to_owned(),
            state: "online".to_owned(),
            ..v1::HaNode::default()
        };
        v1::HaStatus {
            quorum: true,
            lease_ms: 10_000,
            nodes: vec![node("n1"), node("n2"), node("n3")],
            ..v1::HaStatus::default()
        }
    }

    #[test]
    fn what_the_plan_would_look_at_is_there() {
        let mut files = cluster();
        let n3 = serde_json::json!({
            "node_id": 3, "name": "n3", "api_address": "", "cpus": 8, "memory_bytes": 4u64 << 30,
            "watchdog": "softdog", "absence": { "kind": "shutdown", "clear": true },
        });
        let web = serde_json::json!({
            "vm_id": "00000000-0000-4000-8000-000000000001", "owner": 1, "generation": 3, "home": 3,
            "phase": { "state": "started" },
            "requested": "started", "ha": true, "cpus": 1, "memory_bytes": 1u64 << 30,
        });
        let fencing = "[[fencing]]\n[[fencing.agents]]\nprogram = \"fence_ipmilan\"\n";
        files.extend([
            file("status/nodes/3", n3),
            file("status/vms/web", web),
            file("nodes/n2.toml", fencing),
        ]);
        let mut status = status();
        status.nodes[2].state = "maintenance".to_owned();
        let Present { scenario, .. } = Cluster::of(&files).scenario(&status, 7);
        let node = |name: &str| &scenario.nodes[&name.parse::<Name>().unwrap()];
        assert_eq!((node("n2").power, node("n3").power), (Switch::On, Switch::Off));
        assert!(node("n2").power_fencing && !node("n1").power_fencing);
        assert_eq!(scenario.resources["vm:web"].home, Some("n3".parse().unwrap()));
    }

    #[test]
    fn a_forecast_counts_cpu_levels_and_memory_overhead() {
        // n1 fails and n3 is drained. n2 has room for web with 48 MiB of overhead, and no CPU feature.
        let down = |keys: &str| {
            let n2 = serde_json::json!({
                "node_id": 2, "name": "n2", "api_address": "", "cpus": 8,
                "memory_bytes": 1088u64 << 20, "watchdog": "softdog",
                "cpuid": [{ "leaf": 1, "eax": 0, "ebx": 0, "ecx": 0, "edx": 0 }],
            });
            let web = format!(
                "name = 'web'\nmemory = '1GiB'\n{keys}\nboot.kernel = 's/k'\nha.enabled = true\n"
            );
            let mut files = cluster();
            files.retain(|(key, _)| !key.starts_with(keys::PLACEMENTS) || key.ends_with("/web"));
            files.extend([file("status/nodes/2", n2), file("vms/web.toml", web)]);
            let request = v1::SimulateRequest { fail: vec!["n1".to_owned()], ..Default::default() };
            let present = Present::of(&files, &status(), 7);
            let forecast = crate::live::forecast(present, &request).unwrap();
            assert!(forecast.violations.is_empty(), "{keys}: {forecast:?}");
            forecast.down.into_iter().map(|down| down.vm).collect::<Vec<_>>()
        };
        assert!(down("").is_empty());
        assert_eq!(down("cpu = 'x86-64-v3'"), ["web"]);
        assert_eq!(down("cpus_max = 64"), ["web"]);
    }

    #[test]
    fn while_ha_is_disarmed_nothing_is_recovered() {
        let status = v1::HaStatus { disarmed: "freeze".to_owned(), ..status() };
        let mut files = cluster();
        files.push(file("cluster.toml", "[ha]\nstarts = 3\nfrozen_limit = \"2min\"\n"));
        let Present { mut scenario, disarmed, .. } = Cluster::of(&files).scenario(&status, 7);
        assert_eq!(disarmed, "freeze");
        assert_eq!(scenario.policy.starts, Some(3));
        assert_eq!(scenario.policy.frozen_limit, Some("2min".parse().unwrap()));
        let fails = vec!["power n1 off".to_owned()];
        scenario.steps.push(StepSpec { after: None, commands: fails });
        let text = serde_json::to_string(&scenario).unwrap();
        let outcome = crate::run(&Scenario::from_json(&text).unwrap());
        assert!(outcome.violations.is_empty(), "{:?}", outcome.violations);
        assert!(outcome.fenced.is_empty() && outcome.resources["vm:web"].running_on.is_empty());
    }

    #[test]
    fn the_cluster_as_it_is_is_a_scenario_that_plays() {
        let Present { mut scenario, left_out, .. } = Cluster::of(&cluster()).scenario(&status(), 7);
        assert_eq!(left_out.len(), 2, "{left_out:?} {:?}", scenario.resources.keys());
        let web = &scenario.resources["vm:web"];
        assert_eq!((web.priority, web.live, web.running), (9, true, Some(true)));
        assert_eq!(web.after, ["vm:db"]);
        let plain = &scenario.resources["vm:plain"];
        assert_eq!((plain.ha, plain.requested), (false, Request::Started));
        assert!(plain.local && !web.local, "where its disks are is not known");
        assert_eq!(scenario.resources["vm:broken"].requested, Request::Stopped);
        assert_eq!(scenario.rules.len(), 1);
        assert_eq!(scenario.steps[0].commands, ["maintenance n3 on"]);
        let fails = vec!["power n1 off".to_owned()];
        scenario.steps.push(StepSpec { after: None, commands: fails });
        let text = serde_json::to_string(&scenario).unwrap();
        let outcome = crate::run(&Scenario::from_json(&text).unwrap());
        assert!(outcome.violations.is_empty(), "{:?}", outcome.violations);
        for vm in ["vm:web", "vm:db"] {
            let on: Vec<&str> = outcome.resources[vm].running_on.iter().map(Name::as_str).collect();
            assert_eq!(on, ["n2"], "n3 is drained: {outcome:?}");
        }
    }
}
