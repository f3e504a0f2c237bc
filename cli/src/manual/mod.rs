//! Tests that keep the manual true: its examples parse, its links resolve, and its reference pages
//! match the code. Pages are read at run time, so editing one recompiles nothing.

mod examples;
mod links;
mod reference;

use std::fs;
use std::path::{Path, PathBuf};

/// A text to check. `path` is relative to the repository root.
struct Page {
    path: String,
    text: String,
}

/// A fenced code block. `line` is the number of its opening line.
struct Fence<'a> {
    line: usize,
    info: &'a str,
    body: Vec<&'a str>,
}

impl Page {
    fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), text: text.to_owned() }
    }

    fn read(path: &str) -> Self {
        let text = fs::read_to_string(root().join(path));
        Self::new(path, &text.unwrap_or_else(|error| panic!("cannot read {path}: {error}")))
    }

    /// Returns the numbered lines outside fences, and the fences.
    fn split(&self) -> (Vec<(usize, &str)>, Vec<Fence<'_>>) {
        let (mut outside, mut fences) = (Vec::new(), Vec::new());
        let mut lines = (1_usize..).zip(self.text.lines());
        while let Some((line, text)) = lines.next() {
            if let Some(info) = text.trim().strip_prefix("```") {
                let rest = lines.by_ref().map(|(_, text)| text);
                let body = rest.take_while(|text| text.trim() != "```").collect();
                fences.push(Fence { line, info: info.trim(), body });
            } else {
                outside.push((line, text));
            }
        }
        (outside, fences)
    }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// README.md and every Markdown file under docs/, sorted by path.
fn pages() -> Vec<Page> {
    let mut pages = vec![Page::read("README.md")];
    let mut directories = vec!["docs".to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root().join(&directory)).unwrap() {
            let path = format!("{directory}/{}", entry.unwrap().file_name().to_string_lossy());
            if root().join(&path).is_dir() {
                directories.push(path);
            } else if path.ends_with(".md") {
                pages.push(Page::read(&path));
            }
        }
    }
    pages.sort_by(|left, right| left.path.cmp(&right.path));
    pages
}

#[track_caller]
fn assert_none(problems: &[String]) {
    assert!(problems.is_empty(), "the manual has errors:\n{}", problems.join("\n"));
}

/// The `path:line` at the start of each problem.
fn locations(problems: &[String]) -> Vec<&str> {
    problems.iter().filter_map(|problem| problem.split(": ").next()).collect()
}
