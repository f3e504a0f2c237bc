//! Generates docs/reference/ from the command tree and the document schema, and compares the result
//! with the committed files. The output depends on no terminal, environment or version.

use std::fs;
use std::path::PathBuf;

use clap::{Arg, ArgAction, Command, CommandFactory};
use proto::schema::{Explanation, explain};

use super::root;
use crate::args::Cli;

const REGENERATE: &str =
    "HOLDFAST_WRITE_REFERENCE=$PWD/docs/reference tests/run --crate cli reference";

/// Escapes Markdown syntax outside code spans.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut in_code = false;
    for letter in text.chars() {
        in_code ^= letter == '`';
        if !in_code && "\\<>*[$~".contains(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

/// A table row. A `|` ends a cell even inside a code span, so it is escaped everywhere.
fn row(cells: &[String]) -> String {
    let one_line = |cell: &String| cell.split_whitespace().collect::<Vec<_>>().join(" ");
    let cells: Vec<String> = cells.iter().map(|cell| one_line(cell).replace('|', "\\|")).collect();
    format!("| {} |", cells.join(" | "))
}

/// A table, or nothing if there are no rows.
fn table(headings: &[&str], rows: impl Iterator<Item = String>) -> Option<String> {
    let rows = rows.collect::<Vec<_>>().join("\n");
    let rule = "| --- ".repeat(headings.len());
    (!rows.is_empty()).then(|| format!("| {} |\n{rule}|\n{rows}", headings.join(" | ")))
}

/// Joins blocks of Markdown into a page.
fn page(title: &str, blocks: Vec<String>) -> String {
    let notice = format!("<!-- Generated from the code. Do not edit; run: {REGENERATE} -->");
    let mut all = vec![format!("# {title}"), notice];
    all.extend(blocks.into_iter().filter(|block| !block.is_empty()));
    all.join("\n\n") + "\n"
}

/// Converts help text: indented lines become code blocks, and the other lines paragraphs.
fn help_blocks(help: Option<&clap::builder::StyledStr>) -> Vec<String> {
    let help = help.map(ToString::to_string).unwrap_or_default();
    let mut blocks = Vec::new();
    for paragraph in help.split("\n\n") {
        let lines: Vec<&str> = paragraph.lines().map(str::trim_end).collect();
        for run in lines.chunk_by(|a, b| a.starts_with("  ") == b.starts_with("  ")) {
            blocks.push(if run[0].starts_with("  ") {
                format!("  {}", run.join("\n  "))
            } else {
                escape(&run.join("\n"))
            });
        }
    }
    blocks
}

fn argument_row(argument: &Arg) -> String {
    let name = match (argument.get_short(), argument.get_long()) {
        (Some(short), Some(_)) => format!("`-{short}, {argument}`"),
        _ => format!("`{argument}`"),
    };
    let help = argument.get_long_help().or(argument.get_help());
    let mut help = escape(&help.map(ToString::to_string).unwrap_or_default());
    let values = argument.get_possible_values();
    let values = values.iter().filter(|value| !value.is_hide_set());
    for value in values.filter(|_| !argument.is_hide_possible_values_set()) {
        let meaning = value.get_help().map(|help| format!(": {}", escape(&help.to_string())));
        help.push_str(&format!("<br>`{}`{}", value.get_name(), meaning.unwrap_or_default()));
    }
    let shown = argument.get_action().takes_values() && !argument.is_hide_default_value_set();
    let defaults = argument.get_default_values().iter().filter(|value| shown && !value.is_empty());
    let defaults: Vec<String> =
        defaults.map(|value| format!("`{}`", value.to_string_lossy())).collect();
    row(&[name, help, defaults.join(", ")])
}

/// Describes a built command and the commands below it. Only the root lists the global options.
fn describe_command(name: &str, command: &Command, blocks: &mut Vec<String>) {
    let depth = name.split(' ').count();
    blocks.push(format!("{} {name}", "#".repeat(depth.max(2))));
    blocks.extend(help_blocks(command.get_long_about().or(command.get_about())));
    let usage = command.clone().render_usage().to_string();
    blocks.push(format!("```text\n{}\n```", usage.trim_end()));
    blocks.extend(command.get_visible_aliases().map(|alias| format!("Alias: `{alias}`")));

    let is_global = |argument: &Arg| {
        argument.is_global_set()
            || matches!(argument.get_action(), ArgAction::Help | ArgAction::Version)
    };
    let (positional, options): (Vec<&Arg>, Vec<&Arg>) = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set() && (depth == 1 || !is_global(argument)))
        .partition(|argument| argument.is_positional());
    let option = if depth == 1 { "Global option" } else { "Option" };
    for (heading, arguments) in [("Argument", positional), (option, options)] {
        let rows = arguments.into_iter().map(argument_row);
        blocks.extend(table(&[heading, "Description", "Default"], rows));
    }

    let visible = command.get_subcommands().filter(|below| !below.is_hide_set());
    let below: Vec<(String, &Command)> =
        visible.map(|below| (format!("{name} {}", below.get_name()), below)).collect();
    let rows = below.iter().map(|(name, below)| {
        let about = below.get_about().map(ToString::to_string).unwrap_or_default();
        row(&[format!("[`{}`](#{})", below.get_name(), name.replace(' ', "-")), escape(&about)])
    });
    blocks.extend(table(&["Command", "Description"], rows));
    blocks.extend(help_blocks(command.get_after_long_help().or(command.get_after_help())));
    for (name, below) in &below {
        describe_command(name, below, blocks);
    }
}

fn cli_page() -> String {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    let mut blocks = vec!["`clusterctl COMMAND --help` prints the same information.".to_owned()];
    describe_command("clusterctl", &command, &mut blocks);
    page("Command reference", blocks)
}

/// The name of a key or a document, linked to its section if it has one.
fn key_name(key: &Explanation) -> String {
    let name = key.path.rsplit('.').next().unwrap_or_default();
    if key.children.is_empty() {
        format!("`{name}`")
    } else {
        format!("[`{name}`](#{})", key.path.replace('.', ""))
    }
}

/// Describes a document or a table, and the tables in it.
fn describe_table(parent: &Explanation, blocks: &mut Vec<String>) {
    let level = if parent.path.contains('.') { "###" } else { "##" };
    blocks.push(format!("{level} {}", parent.path));
    blocks.push(escape(&parent.documentation));
    blocks.push(format!("Type: {}.", escape(&parent.type_words)));
    let rows = parent.children.iter().map(|key| {
        let mut description = escape(&key.documentation);
        if !key.constraint.is_empty() {
            description.push_str(&format!("<br>Constraint: {}.", escape(&key.constraint)));
        }
        row(&[key_name(key), escape(&key.type_words), escape(&key.default), description])
    });
    blocks.extend(table(&["Key", "Type", "Default", "Description"], rows));
    for key in parent.children.iter().filter(|key| !key.children.is_empty()) {
        describe_table(key, blocks);
    }
}

fn documents_page() -> String {
    let documents = explain("").expect("the empty path lists all documents").children;
    let mut blocks =
        vec!["`clusterctl config explain KEY` prints the same information.".to_owned()];
    let rows = documents.iter().map(|one| row(&[key_name(one), escape(&one.type_words)]));
    blocks.extend(table(&["Document", "Type"], rows));
    for document in &documents {
        describe_table(document, &mut blocks);
    }
    page("Document reference", blocks)
}

fn compare(file: &str, generated: &str) -> Result<(), String> {
    let committed = fs::read_to_string(root().join("docs/reference").join(file));
    if committed.is_ok_and(|committed| committed == generated) {
        return Ok(());
    }
    Err(format!("docs/reference/{file} does not match the code. Regenerate it:\n  {REGENERATE}"))
}

/// tests/run tests a copy of the clone, so the caller must name the directory to write to.
fn write_or_compare(file: &str, generated: &str) {
    if let Some(directory) = std::env::var_os("HOLDFAST_WRITE_REFERENCE").map(PathBuf::from) {
        assert!(directory.is_absolute(), "HOLDFAST_WRITE_REFERENCE must be an absolute path");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(file), generated).unwrap();
    } else if let Err(problem) = compare(file, generated) {
        panic!("{problem}");
    }
}

#[test]
fn the_command_page_is_current() {
    write_or_compare("cli.md", &cli_page());
}

#[test]
fn the_document_page_is_current() {
    write_or_compare("documents.md", &documents_page());
}

#[test]
fn a_stale_page_is_reported() {
    assert!(compare("cli.md", "something else").unwrap_err().contains(REGENERATE));
}

#[test]
fn markdown_syntax_is_escaped() {
    assert_eq!(row(&[escape("<A> | `<B> | c`\nd")]), r"| \<A\> \| `<B> \| c` d |");
}
