//! Compares the released commands, aliases and arguments with the current command tree.

use clap::{Arg, ArgAction, Command, CommandFactory};

use super::{Names, assert_present, missing};
use crate::args::Cli;

/// Every spelling of an argument's name: `$1`, `-f`, `--file` and the pair `-f/--file`.
fn spellings(argument: &Arg) -> Vec<String> {
    let mut shorts = argument.get_all_short_aliases().unwrap_or_default();
    shorts.extend(argument.get_short());
    let mut longs = argument.get_all_aliases().unwrap_or_default();
    longs.extend(argument.get_long());

    let mut names: Vec<String> = longs.iter().map(|long| format!("--{long}")).collect();
    for short in shorts {
        names.push(format!("-{short}"));
        names.extend(longs.iter().map(|long| format!("-{short}/--{long}")));
    }
    names.extend(argument.get_index().map(|index| format!("${index}")));
    names
}

/// Every form in which commands.txt can list an argument.
fn forms(argument: &Arg) -> Vec<String> {
    let mut endings = vec![if argument.get_action().takes_values() { "=" } else { "" }.to_owned()];
    for value in argument.get_possible_values() {
        endings.extend(value.get_name_and_aliases().map(|word| format!("={word}")));
    }
    let mut forms = Vec::new();
    for name in spellings(argument) {
        for ending in &endings {
            forms.push(format!("{name}{ending}"));
            if argument.is_global_set() {
                forms.push(format!("global {name}{ending}"));
            }
        }
    }
    forms
}

fn collect(path: &str, command: &Command, names: &mut Names) {
    names.insert(path.to_owned(), command.get_arguments().flat_map(forms).collect());
    for below in command.get_subcommands() {
        for name in below.get_all_aliases().chain([below.get_name()]) {
            collect(&format!("{path} {name}"), below, names);
        }
    }
}

fn names_of(command: Command) -> Names {
    let mut command = command.disable_help_subcommand(true);
    // Numbers the positional arguments, and adds `--help` and `--version`.
    command.build();
    let mut names = Names::new();
    collect(command.get_name(), &command, &mut names);
    names
}

#[test]
fn released_commands_and_flags_exist() {
    let names = names_of(Cli::command());
    assert_present(include_str!("commands.txt"), &names);
    assert_present(include_str!("8b4ac98/commands.txt"), &names);
}

#[test]
fn a_changed_command_or_flag_is_reported() {
    let list = Command::new("list")
        .alias("ls")
        .arg(Arg::new("vm"))
        .arg(Arg::new("all").short('a').long("all").alias("every").action(ArgAction::SetTrue))
        .arg(Arg::new("kind").long("kind").value_parser(["raw"]));
    let names = names_of(Command::new("ctl").subcommand(list));
    assert_present("ctl list:\nctl ls: $1=; -a/--all; -a/--every; --kind=raw", &names);

    assert_eq!(missing("ctl rm:", &names), ["ctl rm"]);
    for changed in ["$2=", "--force", "-k/--kind=", "--all=", "--kind=qcow2", "global --all"] {
        let line = format!("ctl list: {changed}");
        assert_eq!(missing(&line, &names), [line.as_str()]);
    }
}
