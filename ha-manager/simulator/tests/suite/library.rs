//! The scenario library, `tests/scenarios/`: each file plays as it says it does. Files that must be
//! refused are in `refused/`, with the reason in their first line.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use ha_simulator::{Checked, FORMAT, Mistake, Scenario, ScenarioError, run, run_with};

/// What can happen to a VM, by the diagrams of `ha_manager`'s modules `plan`, `owner` and `transition`:
/// some scenario has it happen.
const TRANSITIONS: [(&str, &str); 20] = [
    ("stopped", "starting"),
    ("starting", "started"),
    ("starting", "recovering"),
    ("started", "recovering"),
    ("started", "migrating"),
    ("migrating", "started"),
    ("migrating", "recovering"),
    ("started", "relocating"),
    ("relocating", "starting"),
    ("relocating", "recovering"),
    ("started", "stopping"),
    ("stopping", "stopped"),
    ("stopping", "recovering"),
    ("started", "frozen"),
    ("frozen", "starting"),
    ("recovering", "starting"),
    ("recovering", "unplaceable"),
    ("unplaceable", "starting"),
    ("recovering", "error"),
    ("error", "starting"),
];

/// Those of VMs, and those of nodes. (One that is gone is not there to be in a state.)
const STATES: [&str; 10] = [
    "running",
    "stopped",
    "error",
    "unplaceable",
    "frozen",
    "online",
    "maintenance",
    "unknown",
    "fencing",
    "fenced",
];

fn library() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/scenarios")
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap_or_else(|error| panic!("{folder:?}: {error}")) {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn read(path: &Path) -> Result<Checked, ScenarioError> {
    let text = fs::read_to_string(path).unwrap();
    match path.extension().is_some_and(|extension| extension == "json") {
        true => Scenario::from_json(&text),
        false => Scenario::from_toml(&text),
    }
}

fn is_refused(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str() == "refused")
}

#[test]
fn every_scenario_plays_as_it_says() {
    let all = files(&library());
    let mut failed = Vec::new();
    let mut without = Vec::new();
    let mut gone: BTreeSet<(&str, &str)> = BTreeSet::new();
    for path in all.iter().filter(|path| !is_refused(path)) {
        let name = path.strip_prefix(library()).unwrap().display().to_string();
        let scenario = match read(path) {
            Ok(scenario) => scenario,
            Err(error) => {
                failed.push(format!("{name}: {error}"));
                continue;
            }
        };
        // Kept because they once broke a promise: that they do no more is what is expected.
        if scenario.spec.expect.is_none() && !name.starts_with("found/") {
            without.push(name.clone());
        }
        let outcome = run(&scenario);
        assert_eq!(outcome, run(&scenario), "{name}: the same seed is the same run");
        gone.extend(&outcome.transitions);
        if !outcome.ok {
            let story =
                outcome.timeline.iter().map(|line| format!("{:>8} {}", line.at_ms, line.text));
            let story: Vec<String> = story.collect();
            failed.push(format!("{name}: {}\n{}", outcome.violations.join("; "), story.join("\n")));
        }
    }
    assert!(without.is_empty(), "they expect nothing: {without:?}");
    assert!(
        failed.is_empty(),
        "{} of {} failed:\n{}",
        failed.len(),
        all.len(),
        failed.join("\n\n")
    );
    let missing: Vec<_> = TRANSITIONS.iter().filter(|way| !gone.contains(*way)).collect();
    assert!(missing.is_empty(), "in no scenario does a VM go this way: {missing:?}");
}

/// The keys of a scenario's policy, nodes and resources, in words.
fn keys(scenario: &toml::Table) -> Vec<String> {
    let table = |name: &str| scenario.get(name).and_then(toml::Value::as_table);
    let each = [table("nodes"), table("resources")].into_iter().flatten();
    let each = each.flat_map(|all| all.values()).filter_map(toml::Value::as_table);
    let tables = table("policy").into_iter().chain(each);
    tables.flat_map(|table| table.keys()).map(|key| format!("the key `{key}`")).collect()
}

fn command(line: &str) -> String {
    format!("the command `{}`", line.split(' ').next().unwrap_or_default())
}

fn state(word: &str) -> String {
    format!("the state `{word}`")
}

#[test]
fn whatever_a_scenario_can_say_one_of_them_says() {
    let mut left: BTreeSet<String> = keys(&FORMAT.parse().unwrap()).into_iter().collect();
    // Indented, they go on with what the line before says.
    let commands = FORMAT.lines().filter_map(|line| line.strip_prefix("#   "));
    left.extend(commands.filter(|line| !line.starts_with(' ')).map(command));
    left.extend(STATES.map(state));
    assert!(left.len() > 80, "{left:?}");
    for path in files(&library()) {
        // What was found by chance says everything, and means little of it.
        if is_refused(&path) || path.starts_with(library().join("found")) {
            continue;
        }
        let scenario = read(&path).unwrap_or_else(|error| panic!("{path:?}: {error}")).spec;
        let expect = scenario.expect.unwrap_or_default();
        let states = expect.resources.values().filter_map(|resource| resource.state.as_ref());
        let states = states.chain(expect.nodes.values().map(|node| &node.state));
        let commands = scenario.steps.iter().flat_map(|step| &step.commands);
        let said = commands.map(|line| command(line)).chain(states.map(|word| state(word)));
        let written = fs::read_to_string(&path).unwrap().parse().unwrap();
        for word in said.chain(keys(&written)) {
            left.remove(&word);
        }
    }
    assert!(left.is_empty(), "no scenario has {left:?}");
}

/// What this one scenario is for. (Random ones seldom cut a node off at that very moment.)
#[test]
fn a_vm_that_is_called_highly_available_too_early_runs_twice() {
    let scenario = read(&library().join("switched/on-and-cut-off.toml")).unwrap();
    let outcome = run_with(&scenario, Mistake::HaBeforeBinding);
    assert!(outcome.violations.iter().any(|it| it.contains("I1")), "{outcome:#?}");
}

#[test]
fn what_makes_no_sense_is_refused_with_its_place() {
    let all = files(&library().join("refused"));
    assert!(!all.is_empty());
    for path in all {
        let text = fs::read_to_string(&path).unwrap();
        let expected = text.lines().next().and_then(|line| line.strip_prefix("# "));
        let error = match read(&path) {
            Ok(_) => panic!("{path:?} was taken"),
            Err(error) => error.to_string(),
        };
        let expected = expected.unwrap_or_else(|| panic!("{path:?}: {error}"));
        assert!(error.contains(expected), "{path:?}: {error}");
    }
}

#[test]
fn a_guest_without_time_to_shut_down_is_stopped_at_once() {
    // Until all is at rest, which the next step waits for.
    let takes_ms = |time: &str| {
        let text = format!(
            "[nodes.node1]\n[resources.\"vm:101\"]\nnode = \"node1\"\n\
             [[steps]]\ndo = [\"stop vm:101 {time}\"]\n[[steps]]\ndo = []\n"
        );
        let outcome = run(&Scenario::from_toml(&text).unwrap());
        assert_eq!(outcome.resources["vm:101"].state, "stopped");
        outcome.steps_at_ms[1] - outcome.steps_at_ms[0]
    };
    assert!(takes_ms("0s") < takes_ms("1min"));
}
