//! VMs that are isolated when their lease ends: outages, heals around the fencing, and random runs.

use std::collections::BTreeSet;

use ha_simulator::isolation::{self, Mistake, Setup, Storage};
use ha_simulator::scenario::StepSpec;
use ha_simulator::{Checked, Outcome, Scenario, generate};

const VM: &str = "vm:101";
const SEEDS: u64 = 10;
/// Without `HOLDFAST_HA_SEEDS`, as in the full set. No fewer than `tests/run` gives the default set.
const RANDOM_SEEDS: u64 = 200;

const ALL_OFF: &[&str] = &["network node1 off", "network node2 off", "network node3 off"];
const ALL_ON: &[&str] = &["network node1 on", "network node2 on", "network node3 on"];
const OTHERS_ON: &[&str] = &["network node2 on", "network node3 on"];
const OWNER_OFF: &[&str] = &["network node1 off"];
const OWNER_ON: &[&str] = &["network node1 on"];

const RESET: &str = "the watchdog resets it";
const RESUMED: &str = ": resumed on";
const BOOTED: &str = ": started on";

/// Each is a delay in milliseconds and its commands.
type Steps<'a> = &'a [(u64, &'a [&'a str])];

/// Three nodes. The VM runs on node1, which has the keys in `owner`.
fn scenario(seed: u64, top: &str, owner: &str, steps: Steps<'_>) -> Checked {
    let mut text = format!(
        "seed = {seed}\n{top}\n[resources.\"{VM}\"]\nnode = \"node1\"\n\
         [nodes.node1]\n{owner}\n[nodes.node2]\n[nodes.node3]\n"
    );
    for (after_ms, commands) in steps {
        text.push_str(&format!("[[steps]]\nafter = \"{after_ms}ms\"\ndo = {commands:?}\n"));
    }
    Scenario::from_toml(&text).unwrap()
}

fn replicated() -> Setup {
    let mut setup = Setup::new(Storage::Fences);
    setup.second_copies.insert(VM.to_owned(), "node2".parse().unwrap());
    setup
}

fn broken(mistake: Mistake) -> Setup {
    let mut setup = Setup::new(Storage::Drains);
    setup.mistake = Some(mistake);
    setup
}

fn count(outcome: &Outcome, text: &str) -> usize {
    outcome.timeline.iter().filter(|line| line.text.contains(text)).count()
}

/// What a run has cost. In all cases the VM runs in the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Undisturbed,
    Resumed,
    Rebooted,
    NodeReset,
}

fn fate(scenario: &Checked, setup: &Setup) -> Fate {
    let (outcome, disks) = isolation::run(scenario, setup);
    let story = &outcome.timeline;
    assert!(outcome.violations.is_empty(), "{story:#?}");
    assert_eq!(outcome.resources[VM].running_on.len(), 1, "{story:#?}");
    assert!(disks.values().all(|disk| disk.current.len() == 2), "{story:#?}");
    let signs = [(RESET, Fate::NodeReset), (BOOTED, Fate::Rebooted), (RESUMED, Fate::Resumed)];
    let worst = signs.into_iter().find(|(text, _)| count(&outcome, text) > 0);
    worst.map_or(Fate::Undisturbed, |(_, fate)| fate)
}

/// The distinct fates over all seeds.
fn fates(setup: &Setup, owner: &str, steps: Steps<'_>) -> Vec<Fate> {
    let all = (1..=SEEDS).map(|seed| fate(&scenario(seed, "", owner, steps), setup));
    all.collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn a_switch_outage_restarts_no_vm() {
    for outage_ms in [10_000, 120_000, 600_000] {
        let steps = [(5_000, ALL_OFF), (outage_ms, ALL_ON)];
        assert_eq!(fates(&replicated(), "", &steps), [Fate::Resumed], "{outage_ms} ms");
        let with_locks = scenario(1, "lock_lease = \"90s\"", "", &steps);
        assert_eq!(fate(&with_locks, &Setup::new(Storage::Drains)), Fate::Resumed);
        assert_eq!(count(&ha_simulator::run(&with_locks), BOOTED), 1, "without support it ends");
    }
}

#[test]
fn the_leader_waits_for_a_port_that_comes_up_late() {
    for owner in ["", "power_fencing = true"] {
        let steps = [(5_000, ALL_OFF), (60_000, OTHERS_ON), (25_000, OWNER_ON)];
        assert_eq!(fates(&replicated(), owner, &steps), [Fate::Resumed]);
        assert_eq!(fates(&broken(Mistake::NoGrace), owner, &steps), [Fate::Rebooted]);
        assert_eq!(fates(&Setup::new(Storage::Drains), owner, &steps[..2]), [Fate::Rebooted]);
    }
}

/// In some seeds the owner leads, and its successor has just been without a quorum.
#[test]
fn a_death_soon_after_a_heal_is_not_waited_for() {
    let alone: (&[&str], &[&str]) = (&["network node3 off"], &["network node3 on"]);
    for (off, on) in [alone, (ALL_OFF, ALL_ON)] {
        let steps: Steps<'_> = &[(5_000, off), (60_000, on), (6_000, &["power node1 off"])];
        for seed in 1..=SEEDS {
            let booted_ms = |setup: Setup| {
                let (outcome, _) = isolation::run(&scenario(seed, "", "", steps), &setup);
                outcome.timeline.iter().rfind(|line| line.text.contains(BOOTED)).unwrap().at_ms
            };
            let [with, without] =
                [Setup::new(Storage::Drains), broken(Mistake::NoGrace)].map(booted_ms);
            assert!(with < without + 5_000, "seed {seed}, {off:?}: {with} and {without} ms");
        }
    }
}

#[test]
fn isolation_delays_no_failover() {
    // The owner still reaches its storage. A virtual node's lock is never passed, so it must be released.
    let cut: &[&str] = &["cut node1 node2", "cut node1 node3"];
    let locks = "lock_lease = \"90s\"";
    let cases = [
        (replicated(), "", "", OWNER_OFF),
        (Setup::new(Storage::Drains), locks, "", OWNER_OFF),
        (Setup::new(Storage::Drains), locks, "in_vm = true", cut),
    ];
    for (setup, top, owner, fault) in cases {
        for seed in 1..=SEEDS {
            let scenario = scenario(seed, top, owner, &[(5_000, fault)]);
            let (killed, _) = ha_simulator::replicated::run(&scenario, &setup.second_copies, None);
            let (isolated, _) = isolation::run(&scenario, &setup);
            let counts = [": isolated on", BOOTED, RESET].map(|text| count(&isolated, text));
            assert_eq!(counts, [1, 1, 0], "{:#?}", isolated.timeline);
            assert_eq!(isolated.resources[VM].down_ms, killed.resources[VM].down_ms);
        }
    }
}

#[test]
fn a_heal_around_the_fencing_resumes_the_vm_or_ends_it() {
    for setup in [replicated(), Setup::new(Storage::Drains)] {
        // A run can count as at rest between a refused late commit and its retry, before the copies are in sync.
        let idle: (u64, &[&str]) = (90_000, &[]);
        let healed =
            |after_ms| fates(&setup, "", &[(5_000, OWNER_OFF), (after_ms, OWNER_ON), idle]);
        assert_eq!(healed(7_000), [Fate::Resumed]);
        let around: BTreeSet<Fate> = (8_000..14_000).step_by(200).flat_map(healed).collect();
        assert_eq!(around, [Fate::Resumed, Fate::Rebooted].into());
        assert_eq!(healed(15_000), [Fate::Rebooted]);
    }
}

#[test]
fn a_resume_without_confirmation_is_caught() {
    let steps: Steps<'_> =
        &[(5_000, OWNER_OFF), (60_000, &["request vm:101 stopped"]), (30_000, OWNER_ON)];
    let setup = broken(Mistake::ResumesUnconfirmed);
    let mut outcomes =
        (1..=SEEDS).map(|seed| isolation::run(&scenario(seed, "", "", steps), &setup).0);
    assert!(outcomes.any(|outcome| count(&outcome, "VIOLATION I9") > 0));
}

#[test]
fn a_slow_agent_restart_resets_the_node_unless_the_watchdog_is_petted() {
    for (restart_ms, pets, expected) in [
        (6_500, true, Fate::Resumed),
        (30_000, true, Fate::Rebooted),
        (6_500, false, Fate::NodeReset),
    ] {
        let mut setup = Setup::new(Storage::Drains);
        (setup.agent_restart_ms, setup.pets_without_agent) = (Some(restart_ms), pets);
        assert_eq!(fates(&setup, "", &[(5_000, &["restart-agent node1"])]), [expected]);
    }
}

#[test]
fn late_answers_of_the_leader_reset_no_node() {
    let steps: Steps<'_> = &[(5_000, &["delay 5s"]), (120_000, &["delay 0ms"])];
    assert_eq!(fates(&Setup::new(Storage::Drains), "", steps).last(), Some(&Fate::Resumed));
    assert_eq!(fates(&broken(Mistake::RenewsLate), "", steps).last(), Some(&Fate::NodeReset));
}

#[test]
fn a_write_that_could_land_late_still_ends_the_vm_or_resets_the_node() {
    let steps: Steps<'_> = &[(1_000, &["stick vm:101"]), (5_000, ALL_OFF), (60_000, ALL_ON)];
    let nfs = Setup::new(Storage::MayWriteLate);
    assert_eq!(fates(&nfs, "", &steps[1..]), [Fate::Rebooted]);
    assert_eq!(fates(&nfs, "", steps), [Fate::NodeReset]);
    assert_eq!(fates(&Setup::new(Storage::Drains), "", steps), [Fate::NodeReset]);
    assert_eq!(fates(&replicated(), "", steps), [Fate::Resumed]);
}

/// A random scenario with an outage of the whole network among its faults.
fn with_outage(seed: u64) -> Scenario {
    let mut scenario = generate::scenario(seed);
    let step = |after_s: u64, to: &str| StepSpec {
        after: Some(format!("{after_s}s")),
        commands: scenario.nodes.keys().map(|node| format!("network {node} {to}")).collect(),
    };
    let outage = [step(2, "off"), step(5 + seed % 30, "on")];
    let middle = scenario.steps.len() / 2;
    scenario.steps.splice(middle..middle, outage);
    scenario
}

fn play_seeds(setup_of: impl Fn(&Scenario) -> Setup, promises: &[&str]) {
    let (mut resumes, mut moves) = (0, 0);
    for seed in 1..=super::setting("HOLDFAST_HA_SEEDS").unwrap_or(RANDOM_SEEDS) {
        let scenario = with_outage(seed);
        let mut setup = setup_of(&scenario);
        setup.pets_without_agent = seed % 2 == 1;
        let (outcome, _) = isolation::run(&scenario.check("").unwrap(), &setup);
        let is_broken = promises.iter().any(|it| count(&outcome, &format!("VIOLATION {it}")) > 0);
        assert!(!is_broken, "seed {seed}: {:#?}", outcome.timeline);
        (resumes, moves) = (resumes + count(&outcome, RESUMED), moves + outcome.moves.len());
    }
    println!("{resumes} resumes, {moves} moves");
    assert!(resumes > 0 && moves > 0, "nothing happened");
}

#[test]
fn no_seed_breaks_a_promise() {
    play_seeds(|_| Setup::new(Storage::Drains), &["I"]);
}

/// The scenarios choose rules and memory without regard to copies, so only the promises about data are judged.
#[test]
fn no_seed_loses_a_replicated_write() {
    let setup_of = |scenario: &Scenario| {
        let mut setup = Setup::new(Storage::Drains);
        for (id, resource) in scenario.resources.iter().filter(|(_, it)| !it.local) {
            let second = scenario.nodes.keys().find(|node| **node != resource.node);
            setup.second_copies.extend(second.map(|node| (id.clone(), node.clone())));
        }
        setup
    };
    play_seeds(setup_of, &["I1", "I2", "I8", "I9"]);
}
