//! Parses the `clusterctl` commands and the TOML documents that the manual and the help show.

use std::iter::Peekable;
use std::str::Chars;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use proto::documents::{AnyDocument, DocumentKind};

use super::{Page, assert_none, locations, pages};
use crate::args::Cli;

type Input<'a> = Peekable<Chars<'a>>;

/// The lines that are indented or in a shell fence, with their continuation lines joined.
fn shell_lines(page: &Page) -> Vec<(usize, String)> {
    let indent = if page.path.ends_with(".md") { "    " } else { "  " };
    let (mut lines, fences) = page.split();
    lines.retain(|(_, text)| text.starts_with(indent));
    for fence in fences.iter().filter(|fence| matches!(fence.info, "sh" | "bash" | "console")) {
        lines.extend((fence.line + 1..).zip(fence.body.iter().copied()));
    }
    let mut joined: Vec<(usize, String)> = Vec::new();
    for (line, text) in lines {
        match joined.last_mut() {
            Some((_, previous)) if previous.ends_with('\\') => {
                previous.pop();
                previous.push_str(text);
            }
            _ => joined.push((line, text.to_owned())),
        }
    }
    joined
}

/// Splits shell input into simple commands, without comments and redirections. Stops at `)`.
fn read_commands(input: &mut Input<'_>, commands: &mut Vec<Vec<String>>) {
    let mut words: Vec<String> = Vec::new();
    let mut redirected = false;
    while let Some(next) = input.peek().copied() {
        if !ends_word(next) && next != '#' {
            let word = read_word(input, commands);
            let descriptor = word == "2" && input.peek() == Some(&'>');
            if !std::mem::take(&mut redirected) && !descriptor {
                words.push(word);
            }
            continue;
        }
        input.next();
        match next {
            '#' | ')' => break,
            '<' | '>' => redirected = true,
            '|' | ';' | '&' if !redirected => commands.push(std::mem::take(&mut words)),
            _ => {}
        }
    }
    commands.push(words);
}

fn ends_word(letter: char) -> bool {
    letter.is_whitespace() || "|;&<>)".contains(letter)
}

/// Reads one word. A `$(...)` adds its commands to `commands` and expands to `1`.
fn read_word(input: &mut Input<'_>, commands: &mut Vec<Vec<String>>) -> String {
    let mut word = String::new();
    let mut quote: Option<char> = None;
    while let Some(letter) = input.next_if(|next| quote.is_some() || !ends_word(*next)) {
        match letter {
            _ if quote == Some(letter) => quote = None,
            _ if quote == Some('\'') => word.push(letter),
            '\'' | '"' | '`' if quote.is_none() => quote = Some(letter),
            '\\' => word.extend(input.next()),
            '$' if input.peek() == Some(&'(') => {
                input.next();
                read_commands(input, commands);
                word.push('1');
            }
            _ => word.push(letter),
        }
    }
    word
}

/// The `clusterctl` invocations in a line of shell.
fn invocations(line: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    read_commands(&mut line.chars().peekable(), &mut commands);
    let unwrapped = commands.iter().flat_map(|words| {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        without_wrappers(&words)
    });
    unwrapped.collect()
}

/// Looks behind `sudo`, `ssh HOST` and the like for `clusterctl`.
fn without_wrappers(words: &[&str]) -> Vec<Vec<String>> {
    match words {
        ["clusterctl", ..] => vec![words.iter().map(|word| (*word).to_owned()).collect()],
        ["sh", "-c", script] => invocations(script),
        [script] if script.starts_with("clusterctl ") => invocations(script),
        ["ssh", "-t", _, rest @ ..] | ["ssh", _, rest @ ..] => without_wrappers(rest),
        ["$" | "sudo" | "time" | "watch" | "until" | "do", rest @ ..] => without_wrappers(rest),
        [first, rest @ ..] if first.ends_with("deploy/lab") || first.contains('=') => {
            without_wrappers(rest)
        }
        _ => Vec::new(),
    }
}

/// Returns the number of commands in a page, and adds those that do not parse to `problems`.
fn check_commands(page: &Page, problems: &mut Vec<String>) -> usize {
    let mut count = 0;
    for (line, text) in shell_lines(page) {
        for words in invocations(&text) {
            count += 1;
            let Err(error) = Cli::try_parse_from(&words) else { continue };
            if !matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
                let error = error.to_string();
                let reason = error.split("\n\n").next().unwrap_or_default();
                problems.push(format!("{}:{line}: {}: {reason}", page.path, words.join(" ")));
            }
        }
    }
    count
}

/// The text after the options in the help of `command` and of every command below it.
fn help_pages(name: &str, command: &clap::Command, pages: &mut Vec<Page>) {
    for help in [command.get_after_help(), command.get_after_long_help()].into_iter().flatten() {
        pages.push(Page::new(&format!("{name} --help"), &help.to_string()));
    }
    for below in command.get_subcommands() {
        help_pages(&format!("{name} {}", below.get_name()), below, pages);
    }
}

/// Checks a document against the word that follows `toml` in its fence.
fn check_document(word: &str, text: &str) -> Result<(), String> {
    if let Some(kind) = DocumentKind::ALL.into_iter().find(|kind| kind.word() == word) {
        return AnyDocument::parse(kind, text).map(drop).map_err(|error| error.to_string());
    }
    match word {
        "" | "agent" => text.parse::<toml::Table>().map(drop).map_err(|error| error.to_string()),
        "scenario" => {
            let scenario = ha_simulator::Scenario::from_toml(text);
            let outcome = ha_simulator::run(&scenario.map_err(|error| error.to_string())?);
            if outcome.ok { Ok(()) } else { Err(format!("violations: {:?}", outcome.violations)) }
        }
        _ => Err(format!("unknown document type `{word}`: see docs/contributing/testing.md")),
    }
}

/// Returns the types of a page's TOML fences, and adds the invalid fences to `problems`.
fn check_documents(page: &Page, problems: &mut Vec<String>) -> Vec<String> {
    let mut seen = Vec::new();
    for fence in page.split().1 {
        let Some(word) = fence.info.strip_prefix("toml").map(str::trim) else { continue };
        if let Err(reason) = check_document(word, &(fence.body.join("\n") + "\n")) {
            problems.push(format!("{}:{}: {reason}", page.path, fence.line));
        }
        seen.push(word.to_owned());
    }
    seen
}

#[test]
fn every_command_parses() {
    let mut manual = pages();
    manual.push(Page::read("tests/src/bin/lab/help.txt"));
    let mut help = Vec::new();
    help_pages("clusterctl", &Cli::command(), &mut help);
    let mut problems = Vec::new();
    let counts = [manual, help]
        .map(|pages| pages.iter().map(|page| check_commands(page, &mut problems)).sum::<usize>());
    assert_none(&problems);
    assert!(counts.iter().all(|count| *count > 50), "too few commands were found: {counts:?}");
}

#[test]
fn every_document_parses() {
    let mut problems = Vec::new();
    let seen: Vec<String> =
        pages().iter().flat_map(|page| check_documents(page, &mut problems)).collect();
    assert_none(&problems);
    for word in ["vm", "scenario"] {
        assert!(seen.iter().any(|seen| seen == word), "the manual has no `toml {word}` fence");
    }
}

#[test]
fn commands_are_found_in_shell_syntax() {
    for (line, expected) in [
        ("sudo clusterctl a 'b | c' \"d\" # clusterctl e", "a,b | c,d"),
        ("ssh n1 clusterctl a | deploy/lab ssh -t 2 clusterctl b -", "a;b,-"),
        ("EDITOR='x y' clusterctl a <in b 2>&1 && ssh n1 'clusterctl c'", "a,b;c"),
        ("clusterctl a \"x-$(clusterctl b | cut -f 1)\" c", "b;a,x-1,c"),
        ("Usage: clusterctl [OPTIONS]", ""),
    ] {
        let found: Vec<_> = invocations(line).iter().map(|words| words[1..].join(",")).collect();
        assert_eq!(found.join(";"), expected, "{line}");
    }
}

#[test]
fn wrong_commands_are_reported() {
    let text = "    clusterctl vm --help\n    clusterctl vm explode\n\
                ```sh\nclusterctl vm list \\\n  --bogus\n```\n";
    let mut problems = Vec::new();
    assert_eq!(check_commands(&Page::new("a.md", text), &mut problems), 3);
    assert_eq!(locations(&problems), ["a.md:2", "a.md:4"]);
}

#[test]
fn wrong_documents_are_reported() {
    let text = "```toml\nbogus = 1\n```\n```toml vm\nbogus = 1\n```\n```toml scenario\nbogus = 1\n```\n\
                ```toml house\nbogus = 1\n```\n```toml agent\nbogus =\n```\n";
    let mut problems = Vec::new();
    check_documents(&Page::new("a.md", text), &mut problems);
    assert_eq!(locations(&problems), ["a.md:4", "a.md:7", "a.md:10", "a.md:13"]);
}
