//! Checks that relative links resolve, that the index is complete, and that the README is short.

use super::{Page, assert_none, locations, pages, root};

const INDEX: &str = "docs/README.md";
const README_LINES_MAX: usize = 150;

/// The targets of a page's relative links, inline or defined by `[label]: target`, with their lines.
fn links(page: &Page) -> Vec<(usize, &str)> {
    let mut links = Vec::new();
    for (line, text) in page.split().0 {
        let inline = text.split("](").skip(1);
        let defined = text.strip_prefix('[').and_then(|rest| rest.split_once(']'));
        let defined = defined.and_then(|(_, rest)| rest.strip_prefix(": "));
        let targets = inline.chain(defined).filter_map(|rest| rest.split([')', ' ']).next());
        links.extend(targets.filter(|target| !target.contains(':')).map(|target| (line, target)));
    }
    links
}

/// Splits a link in the page `from` into a path from the repository root and an anchor.
fn resolve<'a>(from: &str, target: &'a str) -> (String, &'a str) {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    if file.is_empty() {
        return (from.to_owned(), anchor);
    }
    let mut path: Vec<&str> = from.split('/').collect();
    path.pop();
    for part in file.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." && path.last().is_some_and(|last| *last != "..") {
            path.pop();
        } else {
            path.push(part);
        }
    }
    (path.join("/"), anchor)
}

/// The anchors that GitHub gives to a page's headings.
fn anchors(page: &Page) -> Vec<String> {
    let mut anchors: Vec<String> = Vec::new();
    for (_, text) in page.split().0 {
        let title = text.strip_prefix('#').map(|rest| rest.trim_start_matches('#'));
        let Some(title) = title.and_then(|rest| rest.strip_prefix(' ')) else { continue };
        let mut slug = title.trim().to_lowercase().replace(' ', "-");
        slug.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
        anchors.push(anchor);
    }
    anchors
}

fn broken_links(pages: &[Page]) -> Vec<String> {
    let mut problems = Vec::new();
    for page in pages {
        for (line, target) in links(page) {
            let (path, anchor) = resolve(&page.path, target);
            let has_anchor =
                |page: &Page| anchor.is_empty() || anchors(page).iter().any(|one| one == anchor);
            let resolves = match pages.iter().find(|page| page.path == path) {
                Some(linked) => has_anchor(linked),
                None if !root().join(&path).exists() => false,
                None => !path.ends_with(".md") || has_anchor(&Page::read(&path)),
            };
            if !resolves {
                problems.push(format!("{}:{line}: broken link to {target}", page.path));
            }
        }
    }
    problems
}

/// `deploy/manual` renders the pages that begin a row of the index's tables.
fn unlisted_pages(pages: &[Page]) -> Vec<String> {
    let index = pages.iter().find(|page| page.path == INDEX).expect("the index exists");
    let rows = index.text.lines().filter(|line| line.starts_with("| ["));
    let targets = rows.filter_map(|row| row.split_once("](")?.1.split(')').next());
    let listed: Vec<String> = targets.map(|target| resolve(INDEX, target).0).collect();
    let unlisted = pages.iter().filter(|page| page.path != INDEX && !listed.contains(&page.path));
    unlisted.map(|page| format!("{}: {INDEX} has no row for it", page.path)).collect()
}

#[test]
fn every_link_resolves() {
    assert_none(&broken_links(&pages()));
}

#[test]
fn the_index_lists_every_page() {
    assert_none(&unlisted_pages(&pages()));
}

#[test]
fn the_readme_is_short() {
    let lines = Page::read("README.md").text.lines().count();
    assert!(
        lines <= README_LINES_MAX,
        "README.md has {lines} lines; the limit is {README_LINES_MAX}"
    );
}

#[test]
fn broken_links_are_reported() {
    let good = "[a](b.md#the-vms-name-1) [b](../Cargo.toml) [c](https://example.org) [d](#top)";
    let bad = "[e](missing.md)\n[f](b.md#comment)\n[g]: #missing";
    let pages = [
        Page::new("docs/a.md", &format!("# Top\n{good}\n{bad}\n")),
        Page::new("docs/b.md", "# The VM's `name`\n## The VM's name\n```sh\n# comment\n```\n"),
    ];
    assert_eq!(locations(&broken_links(&pages)), ["docs/a.md:3", "docs/a.md:4", "docs/a.md:5"]);
}

#[test]
fn an_unlisted_page_is_reported() {
    let index = Page::new(INDEX, "[b](b.md)\n| [a](a.md) | [b](b.md) |\n");
    let pages = [index, Page::new("docs/a.md", ""), Page::new("docs/b.md", "")];
    assert_eq!(locations(&unlisted_pages(&pages)), ["docs/b.md"]);
}
