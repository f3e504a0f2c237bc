//! `format.toml`, which `clusterctl ha simulate --explain` prints, says all of the format; and the format all
//! that an operator can choose for HA.

use std::fmt::Debug;

use ha_manager::{Policy, Timing};
use ha_simulator::scenario::{
    Expect, ExpectNode, ExpectResource, NodeSpec, PolicySpec, ResourceSpec, RuleSpec, StepSpec,
    UsageSpec,
};
use ha_simulator::{FORMAT, Scenario, run};
use proto::documents::HaSettings;
use proto::schema::{Default, Described as _, Shape};
use serde::de::DeserializeOwned;

/// The keys of a table, by what is said to one that it does not have.
fn keys<T: DeserializeOwned + Debug>() -> Vec<String> {
    let refused = serde_json::from_str::<T>("{\"?\": 0}").unwrap_err().to_string();
    let words = refused.split('`').skip(1).step_by(2);
    words.filter(|word| *word != "?").map(str::to_owned).collect()
}

#[test]
fn every_key_is_explained() {
    let tables = [
        keys::<Scenario>(),
        keys::<PolicySpec>(),
        keys::<NodeSpec>(),
        keys::<ResourceSpec>(),
        keys::<UsageSpec>(),
        keys::<RuleSpec>(),
        keys::<StepSpec>(),
        keys::<Expect>(),
        keys::<ExpectResource>(),
        keys::<ExpectNode>(),
    ];
    assert!(tables.iter().all(|keys| !keys.is_empty()), "{tables:?}");
    for key in tables.iter().flatten() {
        let said = [format!("{key} = "), format!("[{key}]"), format!("[{key}.")];
        assert!(said.iter().any(|said| FORMAT.contains(said)), "`{key}` is not in format.toml");
    }
}

#[test]
fn every_command_is_explained() {
    let error = Scenario::from_toml("[nodes.node1]\n[[steps]]\ndo = [\"?\"]\n").unwrap_err();
    let error = error.to_string();
    let (_, commands) = error.split_once("there are: ").unwrap();
    for command in commands.split(", ") {
        let line = format!("#   {command}");
        assert!(FORMAT.contains(&line), "`{command}` is not in format.toml");
    }
}

#[test]
fn what_explains_the_format_plays_as_it_says() {
    let outcome = run(&Scenario::from_toml(FORMAT).unwrap());
    assert!(outcome.ok, "{:?}\n{:#?}", outcome.violations, outcome.timeline);
}

#[test]
fn the_policy_has_the_keys_and_the_defaults_of_the_clusters_document() {
    let Shape::Table(table) = HaSettings::SHAPE else { panic!("the settings are a table") };
    let product = Policy::with_timing(Timing::default());
    for field in table.fields {
        let Default::Is(value) = field.default else { panic!("{} has no default", field.name) };
        let text = format!("[policy]\n{} = {value}\n[nodes.node1]\n", field.name);
        let scenario = Scenario::from_toml(&text).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(scenario.policy, product, "{}", field.name);
    }
}
