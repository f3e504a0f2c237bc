//! `clusterctl config`: the replicated configuration as files.
//!
//! Every verb reads and commits through [`Files`]; nothing is validated here, the cluster does.

mod apply;
mod assign;
mod change;
mod edit;
mod explain;
mod history;
mod local;
mod read;
mod set;
mod typed;
mod watch;

use std::path::PathBuf;

use clap::Subcommand;

use crate::connect::Session;
use crate::failure::Failure;
use crate::files::Files;
use crate::paths::{At, Span};

pub(crate) use edit::edit;
pub(crate) use explain::explain;
pub(crate) use local::save;
pub(crate) use set::set;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List configuration files
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  clusterctl config ls\n  clusterctl config ls vms/\n  clusterctl config ls --all"
    )]
    Ls {
        /// Path prefix [default: all files]
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// Include system records (status/)
        #[arg(short, long)]
        all: bool,
        /// Read the connected node's local copy, even without quorum (may be stale)
        #[arg(long)]
        stale: bool,
    },
    /// Print a configuration file
    #[command(
        alias = "cat",
        after_help = "Examples:\n  clusterctl config get vms/web\n  clusterctl config get storage.toml\n  clusterctl config get status/vms/web -o json"
    )]
    Get {
        /// Path of the file (the .toml suffix of a document is optional)
        path: String,
        /// Read the connected node's local copy, even without quorum (may be stale)
        #[arg(long)]
        stale: bool,
    },
    /// Create or overwrite a configuration file
    #[command(
        after_help = "Examples:\n  clusterctl config put notes/readme -f README\n  clusterctl config put vms/web -f web.toml --dry-run\n  clusterctl config put vms/web --expect 42 < web.toml"
    )]
    Put {
        /// Path of the file (the .toml suffix of a document is optional)
        path: String,
        /// Local file to read the content from [default: `-`, standard input]
        #[arg(short, long, default_value = "-", hide_default_value = true)]
        file: PathBuf,
        /// Write only if the file was last changed at this revision; 0 means only if it does not
        /// exist
        #[arg(long, value_name = "REVISION")]
        expect: Option<u64>,
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a configuration file
    ///
    /// WARNING: removing a VM's document deletes the VM. Its disk images are kept.
    #[command(after_help = "Examples:\n  clusterctl config rm notes/readme")]
    Rm {
        /// Path of the file (the .toml suffix of a document is optional)
        path: String,
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Watch configuration changes
    ///
    /// Prints every change under the prefix until you press Ctrl-C. Reconnects if the connection is
    /// lost.
    #[command(
        after_help = "Examples:\n  clusterctl config watch vms/\n  clusterctl config watch status/vms/ --from-revision 100 -o json"
    )]
    Watch {
        /// Path prefix [default: all files]
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// Include system records (status/)
        #[arg(short, long)]
        all: bool,
        /// Start with the changes of this revision [default: 0, only new changes]
        #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
        from_revision: u64,
    },
    /// Edit a configuration file in $VISUAL or $EDITOR
    #[command(
        after_help = "Examples:\n  clusterctl config edit vms/web\n  EDITOR='code --wait' clusterctl config edit networks"
    )]
    Edit {
        /// Path of the file, created if missing (the .toml suffix of a document is optional)
        path: String,
    },
    /// Set keys in a document
    ///
    /// Comments and key order are preserved. A missing document is created, unless it is a VM
    /// document.
    #[command(
        after_help = "Examples:\n  clusterctl config set vms/web memory=2GiB cpus=4\n  clusterctl config set access/ann role=operator\n  clusterctl config set vms/web 'disks[0].readonly=true' --dry-run\n  clusterctl config set vms/web 'nics[+].network=lan' --unset boot.cmdline"
    )]
    Set {
        /// Path of the document (the .toml suffix is optional)
        path: String,
        #[command(flatten)]
        keys: Assignments,
    },
    /// Compare the configuration with local files or between revisions
    #[command(
        after_help = "Examples:\n  clusterctl config diff -f web.toml\n  clusterctl config diff -f conf/ --exit-code\n  clusterctl config diff -f conf/ --prune\n  clusterctl config diff vms/web -f web.toml\n  clusterctl config diff vms/web@12..40\n  clusterctl config diff vms/web@12"
    )]
    Diff {
        /// Configuration file and revisions to compare: PATH, PATH@A..B or PATH@A
        #[arg(required_unless_present = "file")]
        path: Option<Span>,
        /// Local file or directory to compare with, or `-` for standard input
        #[arg(short, long)]
        file: Option<PathBuf>,
        /// Also show the files missing from the directory, which `apply --prune` would remove
        #[arg(long, requires = "file")]
        prune: bool,
        /// Exit with 1 if there are differences
        #[arg(long)]
        exit_code: bool,
    },
    /// Apply a local file or directory to the configuration
    ///
    /// WARNING: --prune removes every configuration file that is missing from the directory.
    /// Removing a VM's document deletes the VM; its disk images are kept.
    ///
    /// The changes are applied in a single commit if they fit in one.
    #[command(
        after_help = "Examples:\n  clusterctl config apply -f conf/\n  clusterctl config apply -f conf/ --prune --dry-run\n  clusterctl config apply -f web.toml\n  clusterctl config apply vms/web -f - < web.toml"
    )]
    Apply {
        /// Destination path for a single file [default: inferred from its name or content]
        path: Option<String>,
        /// Local file, directory in the layout of `config export`, or `-` for standard input
        #[arg(short, long)]
        file: PathBuf,
        /// Remove configuration files that are missing from the directory. WARNING: this deletes
        /// VMs whose documents are missing
        #[arg(long)]
        prune: bool,
        /// Show the diff and validate it without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Remove files without asking for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Export all configuration files to a directory
    ///
    /// Applying the unmodified export with `config apply -f` changes nothing.
    #[command(
        after_help = "Examples:\n  clusterctl config export conf/\n  clusterctl config export conf/ --force"
    )]
    Export {
        /// Destination directory (created if missing)
        folder: PathBuf,
        /// Export even if the directory is not empty. WARNING: files with the same names are
        /// overwritten
        #[arg(long)]
        force: bool,
    },
    /// Describe a document type or one of its keys
    #[command(
        after_help = "Examples:\n  clusterctl config explain\n  clusterctl config explain vm\n  clusterctl config explain vm.disks.image\n  clusterctl config explain vm --recursive"
    )]
    Explain {
        /// Document type and optional key, such as vm.disks.image [default: list all document
        /// types]
        #[arg(default_value = "", hide_default_value = true)]
        key: String,
        /// Also describe all nested keys
        #[arg(short, long)]
        recursive: bool,
    },
    /// Show who changed the configuration and when, newest first
    #[command(
        after_help = "Examples:\n  clusterctl config history\n  clusterctl config history vms/web --patch\n  clusterctl config history vms/ --limit 5 -o json"
    )]
    History {
        /// Path of a file, or of a directory with a trailing slash [default: all files]
        #[arg(default_value = "", hide_default_value = true)]
        path: String,
        /// Maximum number of changes to show
        #[arg(short = 'n', long, default_value_t = 20)]
        limit: u32,
        /// Show only changes before this revision [default: 0, up to the latest]
        #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
        before: u64,
        /// Show the diff of each change
        #[arg(short, long)]
        patch: bool,
        /// Include system records (status/)
        #[arg(short, long)]
        all: bool,
        /// For a VM's document: follow the VM through renames, and omit earlier VMs of its name
        #[arg(long)]
        follow: bool,
    },
    /// Print a configuration file as of a revision
    #[command(after_help = "Examples:\n  clusterctl config show vms/web@12")]
    Show {
        /// File and revision, as PATH@REVISION
        path: At,
    },
    /// Roll back a file or directory to an earlier revision
    ///
    /// WARNING: files created after that revision are removed. Removing a VM's document deletes the
    /// VM; its disk images are kept.
    ///
    /// The rollback is recorded as a new revision.
    #[command(
        after_help = "Examples:\n  clusterctl config rollback vms/web --to 12\n  clusterctl config rollback vms/ --to 12 --dry-run"
    )]
    Rollback {
        /// Path of a file, or of a directory with a trailing slash
        path: String,
        /// Restore the state as of this revision
        #[arg(long, value_name = "REVISION")]
        to: u64,
        /// Show the diff and validate it without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Remove files without asking for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// What `set` does to a document.
#[derive(Debug, clap::Args)]
pub(crate) struct Assignments {
    /// Keys to set. KEY is a path such as `boot.kernel` or `disks[0].size`; `[+]` appends an array
    /// element. VALUE is TOML or plain text
    #[arg(value_name = "KEY=VALUE", required_unless_present = "unset")]
    pub(crate) assignments: Vec<String>,
    /// Remove a key; can be repeated
    #[arg(long, value_name = "KEY")]
    pub(crate) unset: Vec<String>,
    /// Show the diff and validate it without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// For a running VM: accept settings that need a restart, and apply them at its next start
    #[arg(long)]
    pub(crate) pending: bool,
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut files = Files::new(session);
    match command {
        Command::Ls { prefix, all, stale } => read::ls(&mut files, &prefix, all, stale).await,
        Command::Get { path, stale } => read::get(&mut files, &path, stale).await,
        Command::Show { path } => read::show(&mut files, path).await,
        Command::Put { path, file, expect, dry_run } => {
            change::put(&mut files, &path, &file, expect, dry_run).await
        }
        Command::Rm { path, dry_run } => change::rm(&mut files, &path, dry_run).await,
        Command::Watch { prefix, all, from_revision } => {
            let watch = watch::watch(&mut files, &prefix, all, from_revision);
            tokio::select! {
                outcome = session.within("watch", watch) => outcome,
                () = crate::wait::interrupt() => Ok(()),
            }
        }
        Command::Edit { path } => edit(session, &path, false).await,
        Command::Set { path, keys } => set(session, &path, &keys).await,
        Command::Diff { path, file: Some(file), prune, exit_code } => {
            apply::diff(&mut files, path, &file, prune, exit_code).await
        }
        Command::Diff { path, file: None, exit_code, .. } => {
            history::diff(&mut files, path, exit_code).await
        }
        Command::Apply { path, file, prune, dry_run, yes } => {
            let options = change::Options { dry_run, yes };
            apply::apply(&mut files, path.as_deref(), &file, prune, options).await
        }
        Command::Explain { key, recursive } => explain(session.global.output, &key, recursive),
        Command::Export { folder, force } => local::export(&mut files, &folder, force).await,
        Command::History { path, limit, before, patch, all, follow } => {
            let wanted = history::Wanted { limit, before, patch, all, follow };
            history::history(&mut files, &path, &wanted).await
        }
        Command::Rollback { path, to, dry_run, yes } => {
            let options = change::Options { dry_run, yes };
            history::rollback(&mut files, &path, to, options).await
        }
    }
}
