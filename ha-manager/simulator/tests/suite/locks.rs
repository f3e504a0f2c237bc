//! The rule for passing disk locks is needed: with either half left out, a VM runs twice.

use ha_simulator::{Mistake, Scenario, run, run_with};

fn runs_twice(scenario: &str, mistake: Mistake) {
    let play = |seed: u64| {
        let text = scenario.replace("seed = 1", &format!("seed = {seed}"));
        let scenario = Scenario::from_toml(&text).unwrap();
        assert_eq!(run(&scenario).violations, Vec::<String>::new(), "seed {seed}");
        run_with(&scenario, mistake).violations
    };
    let violations: Vec<String> = (1..=20).flat_map(play).collect();
    let twice = |violation: &String| violation.contains("I1: ") || violation.contains("I2: ");
    assert!(violations.iter().any(twice), "{mistake:?} is not noticed: {violations:?}");
}

#[test]
fn a_lock_passed_at_the_fencing_lets_a_late_reset_through() {
    let scenario = include_str!("../../../../tests/scenarios/locks/late-reset.toml");
    runs_twice(scenario, Mistake::PassesLockAtFencing);
}

#[test]
fn a_lock_passed_without_proof_lets_a_paused_node_through() {
    let scenario = include_str!("../../../../tests/scenarios/locks/paused-node.toml");
    runs_twice(scenario, Mistake::PassesUnprovenLock);
}
