//! The top level of the command line: global options and command groups.

use std::path::PathBuf;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};

use crate::commands::{cluster, config, context, ha, image, network, node, storage, task, top, vm};

const AFTER_HELP: &str = "\
Connection:
  The first of these that is set is used:
  1. --socket PATH or --context NAME
  2. $HOLDFAST_SOCKET
  3. $HOLDFAST_CONTEXT
  4. the current context (see `clusterctl context use`)
  5. the local agent at /run/holdfast/agent.sock (requires root)

Exit codes:
  0    success
  1    the operation failed
  2    invalid usage or invalid document
  3    not found
  4    refused: not allowed in the current state, or permission denied
  5    the agent is unreachable, or the cluster has no quorum
  6    timed out
  130  interrupted; a task that has started keeps running

Examples:
  clusterctl cluster status
  clusterctl vm create -f web.toml --start
  clusterctl vm migrate web node2
  clusterctl -o json vm show web";

/// Manage a Holdfast cluster: virtual machines, nodes, storage and networks.
#[derive(Debug, Parser)]
#[command(name = "clusterctl", version, after_help = AFTER_HELP, propagate_version = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) noun: Noun,
}

/// Says what is wrong with the arguments, and ends; of a command that there is not, which there are.
pub(crate) fn refuse(error: clap::Error) -> ! {
    let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    let words: Vec<String> = words.collect();
    let error = crate::commands::container::add_tip(error, &words);
    if error.kind() == ErrorKind::UnknownArgument
        && let Some(form) = joined_switch(&words)
    {
        let _ = error.print();
        eprintln!("\nWrite it as {form}");
        std::process::exit(i32::from(crate::failure::Exit::Usage.code()));
    }
    if error.kind() != ErrorKind::InvalidSubcommand {
        error.exit();
    }
    // Nothing is left to tell anybody where this fails.
    let _ = error.print();
    let unknown = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) => word.as_str(),
        _ => "",
    };
    eprintln!("\nCommands: {}", commands_beside(&words, unknown).join(", "));
    std::process::exit(i32::from(crate::failure::Exit::Usage.code()))
}

/// For `--kind cifs`, clap would suggest `cephfs`.
pub(crate) fn suggest_smb(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(given)) = error.get(ContextKind::InvalidValue)
        && let Some(ContextValue::Strings(valid)) = error.get(ContextKind::ValidValue)
        && given.eq_ignore_ascii_case("cifs")
        && valid.iter().any(|word| word == "smb")
    {
        let _ = error.insert(ContextKind::SuggestedValue, ContextValue::String("smb".to_owned()));
    }
    error
}

/// The right form of a network's switch whose value was given as a separate word.
fn joined_switch(words: &[String]) -> Option<String> {
    words.iter().find(|word| *word == "network")?;
    words.iter().zip(words.iter().skip(1)).find_map(|(flag, value)| {
        let value = match value.as_str() {
            "true" | "on" | "yes" => true,
            "false" | "off" | "no" => false,
            _ => return None,
        };
        matches!(flag.as_str(), "--nat" | "--encrypt" | "--reach-storage")
            .then(|| format!("{flag}={value}"))
    })
}

/// The commands among which `unknown` was looked for.
fn commands_beside(words: &[String], unknown: &str) -> Vec<String> {
    let mut command = Cli::command();
    for word in words.iter().take_while(|word| *word != unknown) {
        if let Some(below) = command.find_subcommand(word) {
            command = below.clone();
        }
    }
    let shown = command.get_subcommands().filter(|command| !command.is_hide_set());
    shown.map(|command| command.get_name().to_owned()).collect()
}

/// Flags that every command takes.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Options of every command")]
pub(crate) struct Global {
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    pub(crate) output: Format,
    /// Connect to the agent at this Unix socket
    #[arg(long, value_name = "PATH", global = true, conflicts_with = "context")]
    pub(crate) socket: Option<PathBuf>,
    /// Connect to the cluster of this context (see `clusterctl context`)
    #[arg(long, value_name = "NAME", global = true)]
    pub(crate) context: Option<String>,
    /// Print the task ID and return without waiting for the task
    #[arg(long, global = true)]
    pub(crate) no_wait: bool,
    /// Stop waiting after this time, such as 30s or 5m. The task keeps running
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, global = true)]
    pub(crate) timeout: Option<Duration>,
}

/// Output formats. JSON and YAML have the API's own shape and field names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Aligned columns with human-readable sizes
    #[default]
    Table,
    /// JSON with the API's field names
    Json,
    /// YAML with the API's field names
    Yaml,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Noun {
    /// Create, join, inspect, back up and recover a cluster
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Manage nodes, the hosts that run VMs
    #[command(subcommand)]
    Node(node::Command),
    /// Manage virtual machines
    #[command(subcommand)]
    Vm(vm::Command),
    /// Manage containers: system templates and OCI images, each in a small VM
    ///
    /// A container is a VM. For snapshots, clones, disks and settings, use `clusterctl vm`.
    #[command(subcommand)]
    Container(crate::commands::container::Command),
    /// Manage disk, kernel, initramfs and firmware images in storage pools
    #[command(subcommand)]
    Image(image::Command),
    /// Manage storage pools
    #[command(subcommand)]
    Storage(storage::Command),
    /// Back up, restore and verify VMs, and manage backup repositories and jobs
    #[command(subcommand)]
    Backup(crate::commands::backup::Command),
    /// Manage VM networks
    #[command(subcommand)]
    Network(network::Command),
    /// Manage the firewall rules of VMs and nodes
    #[command(subcommand)]
    Firewall(crate::commands::firewall::Command),
    /// Manage mappings: names for the devices and directories that VMs are given
    #[command(subcommand)]
    Mapping(crate::commands::mapping::Command),
    /// Read and change the cluster configuration, and show its history
    #[command(subcommand)]
    Config(config::Command),
    /// Inspect, configure and simulate high availability (HA)
    #[command(subcommand)]
    Ha(ha::Command),
    /// List and test the webhooks and mail targets that are told of failures
    #[command(subcommand)]
    Notification(crate::commands::notification::Command),
    /// List, follow and cancel long-running tasks
    #[command(subcommand)]
    Task(task::Command),
    /// Show who changed what, or tried to
    #[command(subcommand)]
    Audit(crate::commands::audit::Command),
    /// Show the current CPU, memory, disk and network use of nodes and VMs
    ///
    /// On a terminal, the screen refreshes every 5 seconds until you press Ctrl-C.
    #[command(
        after_help = "Examples:\n  clusterctl top\n  clusterctl top --sort disk --node node2\n  clusterctl top -o json"
    )]
    Top(top::Args),
    /// Write a support bundle: status, configuration and logs, without secrets
    ///
    /// It collects what it can within --timeout (default: 60s), also without a quorum or an agent,
    /// and lists the rest. Run it as root on a node to include that node's logs.
    #[command(
        after_help = "Examples:\n  clusterctl report\n  clusterctl report /tmp/node1.tar.gz --timeout 20s"
    )]
    Report(crate::commands::report::Args),
    /// Manage realms: logins through LDAP, Active Directory, OpenID Connect and PAM
    #[command(subcommand)]
    Realm(crate::commands::realm::Command),
    /// Show the nodes' HTTPS addresses and certificates
    #[command(subcommand)]
    Web(crate::commands::web::Command),
    /// Print a one-time link that logs you in to the web UI
    ///
    /// The link works for 5 minutes. The session has your rights.
    #[command(after_help = "Examples:\n  clusterctl ui\n  clusterctl ui --user ann")]
    Ui(crate::commands::ui::Args),
    /// Manage the users of the web UI and the REST API, and their tokens
    #[command(subcommand)]
    User(crate::commands::user::Command),
    /// Manage groups of users
    #[command(subcommand)]
    Group(crate::commands::group::Command),
    /// Manage contexts: saved cluster addresses and client credentials
    #[command(subcommand)]
    Context(context::Command),
    /// Print a shell completion script
    #[command(
        after_help = "Examples:\n  clusterctl completion bash > /etc/bash_completion.d/clusterctl"
    )]
    Completion {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Print the version of clusterctl
    Version,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_for_an_unknown_command_is_told_which_there_are() {
        let beside = |line: &str, unknown| {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            commands_beside(&words, unknown).join(" ")
        };
        assert!(
            beside("-o json vm explode web", "explode")
                .starts_with("create import export list show start")
        );
        assert!(beside("vm snapshot undo", "undo").starts_with("create list restore delete"));
        assert!(beside("status", "status").contains("cluster") && beside("x", "x").contains("vm"));
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_verb_has_help_with_an_example() {
        for noun in Cli::command().get_subcommands() {
            for verb in noun.get_subcommands().filter(|verb| verb.get_subcommands().count() == 0) {
                let name = format!("{} {}", noun.get_name(), verb.get_name());
                assert!(verb.get_about().is_some(), "`{name}` has no description");
                let help = verb.get_after_help().map(ToString::to_string).unwrap_or_default();
                let example = format!("clusterctl {name}");
                assert!(help.contains(&example), "`{name}` has no example: {help}");
            }
        }
    }

    #[test]
    fn the_global_flags_may_stand_anywhere() {
        for line in ["clusterctl -o json vm list", "clusterctl vm list -o json"] {
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            assert_eq!(cli.global.output, Format::Json);
        }
        let both = "clusterctl --socket /a --context b vm list";
        assert_eq!(Cli::try_parse_from(both.split(' ')).unwrap_err().exit_code(), 2);
        let limit = Cli::try_parse_from("clusterctl vm stop web --timeout 2m".split(' ')).unwrap();
        assert_eq!(limit.global.timeout, Some(Duration::from_secs(120)));
    }
}
