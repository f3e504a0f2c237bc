//! Checks that this package does what its manifest says.

use std::collections::BTreeSet;
use std::process::Command;

/// The lines that `cargo tree` prints: a package and its features each.
fn tree(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()))
        .args(["tree", "--locked", "--offline", "--prefix", "none", "--format", "{p} {f}"])
        // `cargo tree` confuses a package with its copy for build scripts and macros.
        .args(["--edges", "normal,dev,no-proc-macro"])
        .args(arguments)
        .output()
        .expect("cargo can be run");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text.lines().map(|line| line.trim_end_matches(" (*)").trim());
    lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

#[test]
fn one_crate_is_built_with_the_features_of_the_whole_workspace() {
    let whole = tree(&["--workspace"]);
    let members = tree(&["--workspace", "--depth", "0"]);
    assert!(members.len() > 1, "{members:?}");
    for name in members.iter().filter_map(|line| line.split(' ').next()) {
        let alone = tree(&["-p", name, "-p", "workspace-features"]);
        let different: Vec<_> = alone.difference(&whole).collect();
        assert!(
            different.is_empty(),
            "`tests/run --crate {name}` would recompile {different:#?}; add the dependency that \
             enables their other features to tests/features/Cargo.toml"
        );
    }
}
