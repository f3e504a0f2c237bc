//! No module imports from a layer above its own, or in a cycle.
//! Each crate's `src/lib.rs` describes its layers.

use std::collections::BTreeSet;
use std::path::Path;

use super::{assert_none, code, read, root, rust_files};

/// From the top down.
type Layers = &'static [&'static [&'static str]];

/// The agent's layers are crates, so the compiler keeps them in order.
const AGENT: [&str; 5] = [
    "node-agent",
    "node-agent/operations",
    "node-agent/control",
    "node-agent/services",
    "node-agent/drivers",
];

const CLUSTER: Layers = &[
    &["tree"],
    &["recovery"],
    &["open"],
    &["cluster"],
    &["service"],
    &["membership"],
    &["pki"],
    &["node"],
    &["consensus"],
    &["tls"],
    &["identity"],
    &["storage"],
    &["machine"],
    &["config"],
    &["host"],
    &["decode", "json", "retry", "error", "types"],
];

const MOST_LOOSE_FILES: usize = 10;

/// The top-level names that a source file reaches through `crate::` or a chain of `super::`. `depth` is how many
/// modules lie between the file and the crate's root. Comments and the test module do not count.
fn imports(source: &str, depth: usize) -> BTreeSet<String> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source);
    let text = product.lines().map(code).collect::<Vec<_>>().join(" ");
    let name = |path: &str| -> String {
        path.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
    };
    let mut names = BTreeSet::new();
    for prefix in ["crate::".to_owned(), "super::".repeat(depth)] {
        for path in text.split(&prefix).skip(1) {
            let Some(group) = path.strip_prefix('{') else {
                names.insert(name(path));
                continue;
            };
            names.insert(name(group));
            let mut nesting = 0;
            for (at, letter) in group.char_indices() {
                match letter {
                    '{' => nesting += 1,
                    '}' if nesting == 0 => break,
                    '}' => nesting -= 1,
                    ',' if nesting == 0 => drop(names.insert(name(&group[at + 1..]))),
                    _ => {}
                }
            }
        }
    }
    names
}

/// Each product file's path, its top-level module, and the names that it imports.
fn imports_by_file(sources: &Path) -> Vec<(String, String, BTreeSet<String>)> {
    let mut found = Vec::new();
    for file in rust_files(sources) {
        let path = file.strip_prefix(sources).expect("it was found there").with_extension("");
        let parts: Vec<&str> = path.iter().filter_map(|part| part.to_str()).collect();
        let is_test = |part: &&str| part.ends_with("tests") || part.starts_with("test_");
        if ["lib", "main", "bin"].contains(&parts[0]) || parts.iter().any(is_test) {
            continue;
        }
        let depth = parts.iter().filter(|part| **part != "mod").count();
        found.push((parts.join("/"), parts[0].to_owned(), imports(&read(&file), depth)));
    }
    found
}

fn upward_imports(sources: &Path, layers: Layers) -> Vec<String> {
    let layer_of = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let mut problems = Vec::new();
    for (path, module, names) in imports_by_file(sources) {
        let Some(own) = layer_of(&module) else {
            problems.push(format!("{path} is in no layer"));
            continue;
        };
        for name in names {
            if layer_of(&name).is_some_and(|other| other < own) {
                problems.push(format!("{path} imports {name}"));
            }
        }
    }
    problems
}

/// The imports that lie on a cycle or between two cycles.
fn cyclic(mut edges: BTreeSet<(&str, &str)>) -> Vec<String> {
    edges.retain(|(from, to)| from != to);
    loop {
        let (importing, imported): (BTreeSet<&str>, BTreeSet<&str>) = edges.iter().copied().unzip();
        if importing == imported {
            return edges.iter().map(|(from, to)| format!("{from} imports {to}")).collect();
        }
        edges.retain(|(from, to)| imported.contains(from) && importing.contains(to));
    }
}

#[test]
fn the_agents_modules_form_no_cycle() {
    let files = AGENT.map(|name| imports_by_file(&root().join(name).join("src"))).concat();
    let mut edges = BTreeSet::new();
    for (_, module, names) in &files {
        edges.extend(names.iter().map(|name| (module.as_str(), name.as_str())));
    }
    assert!(edges.contains(&("vms", "documents")), "the imports were not found");
    assert_none(&cyclic(edges), "import cycles in node-agent");
}

#[test]
fn an_indirect_cycle_is_found() {
    let mut edges = BTreeSet::from([("top", "a"), ("a", "a"), ("a", "b"), ("b", "c"), ("c", "d")]);
    assert!(cyclic(edges.clone()).is_empty());
    edges.insert(("c", "a"));
    assert_eq!(cyclic(edges), ["a imports b", "b imports c", "c imports a"]);
}

#[test]
fn no_import_points_upward() {
    assert_none(&upward_imports(&root().join("cluster/src"), CLUSTER), "upward imports in cluster");
}

/// An operation takes the handles that it needs, so its signature shows what it can touch. Only
/// `handles.rs`, which builds them, and `released.rs`, which keeps old signatures, see the node.
#[test]
fn operations_do_not_take_the_node() {
    let sources = root().join("node-agent/operations/src");
    let mut problems = Vec::new();
    for file in rust_files(&sources) {
        let path = file.strip_prefix(&sources).expect("it was found there").with_extension("");
        let parts: Vec<&str> = path.iter().filter_map(|part| part.to_str()).collect();
        if matches!(parts[..], ["lib"] | [_, "handles" | "released"]) {
            continue;
        }
        let depth = parts.iter().filter(|part| **part != "mod").count();
        if imports(&read(&file), depth).contains("node") {
            problems.push(path.display().to_string());
        }
    }
    assert_none(&problems, "operations that import `node` instead of taking handles");
}

#[test]
fn few_files_lie_loose() {
    for name in AGENT.into_iter().chain(["cluster", "proto", "proto/types"]) {
        let sources = root().join(name).join("src");
        let files = rust_files(&sources);
        let loose: Vec<_> = files.iter().filter(|file| file.parent() == Some(&sources)).collect();
        assert!(loose.len() <= MOST_LOOSE_FILES, "{loose:#?}");
    }
}

#[test]
fn imports_are_found_in_every_form() {
    let source = "use crate::a::B;\nuse crate::{b::{x, y}, c};\nsuper::super::d::f(); super::z();\n\
                  // crate::e\n#[cfg(test)]\nmod tests {\n use crate::f;\n}";
    assert_eq!(imports(source, 2), ["a", "b", "c", "d"].map(str::to_owned).into());
}
