//! `clusterctl container`. A container is a VM, so its lifecycle commands are those of `clusterctl vm`.

mod boot;
mod copy;
mod create;
mod exec;
mod registry;
mod tips;
mod update;
mod values;
mod view;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Arg, Subcommand};
use proto::v1;
use proto::v1::container_images_client::ContainerImagesClient;
use proto::v1::containers_client::ContainersClient;

pub(crate) use self::tips::add_tip;
use crate::commands::image;
use crate::commands::vm::{self, Deletion, Filters, Graceful, Migration, Targets};
use crate::connect::Session;
use crate::failure::Failure;
use crate::output;

/// For the first answer of a call for which the agent waits until the container has booted.
const BOOT_LIMIT: Duration = Duration::from_secs(400);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a container from a system template or an OCI image
    ///
    /// With --rootfs, the container runs the init of a Proxmox or Incus template. With --oci, it runs
    /// the program of the image, and each of the image's volumes gets its own disk. If the command
    /// fails, it leaves nothing behind.
    #[command(after_help = "Examples:
  clusterctl container create tools --rootfs debian-13 --ssh-key ~/.ssh/id_ed25519.pub --start
  clusterctl container create dns --rootfs template.tar.zst --address 192.0.2.53/24 --gateway 192.0.2.1
  clusterctl container create web --oci nginx:1.27 --share www:/usr/share/nginx/html:ro --start
  clusterctl container create db --oci postgres:17 --env-file db.env --volume /var/lib/postgresql/data=50G --ha
  clusterctl container create job --oci alpine:3 --restart never --start -- echo hello")]
    Create(Box<create::Args>),
    /// List containers with their state, health, image and addresses
    #[command(
        visible_alias = "ls",
        mut_args(reword),
        after_help = "Examples:
  clusterctl container list
  clusterctl container list --tag prod -o json"
    )]
    List {
        #[command(flatten)]
        filters: Filters,
    },
    /// Show a container's image, health, restarts and document
    #[command(after_help = "Examples:\n  clusterctl container show web")]
    Show {
        /// Name or numeric ID of the container
        name: String,
    },
    /// Start containers
    ///
    /// Returns when the container's VM runs, before its program does. `container list` shows
    /// `started` while the kernel boots, and `running` once the program runs.
    #[command(
        mut_args(reword),
        after_help = "Examples:
  clusterctl container start web
  clusterctl container start --tag prod"
    )]
    Start(Targets),
    /// Shut down a container gracefully, as `docker stop` does
    ///
    /// Sends the stop signal to the container's first process, and waits until the container has
    /// stopped. The process is killed after `container.stop_timeout` (default: 50s).
    #[command(
        mut_args(reword),
        after_help = "Examples:
  clusterctl container shutdown web
  clusterctl container shutdown --all --limit 2min --force"
    )]
    Shutdown(Graceful),
    /// Force a container off immediately. To stop it gracefully, use `shutdown`
    ///
    /// WARNING: this is equivalent to a power cut. The processes get no signal, and data that they
    /// have not synced to disk is lost. The equivalent of `docker stop` and `incus stop` is
    /// `clusterctl container shutdown`.
    #[command(mut_args(reword), after_help = "Examples:\n  clusterctl container stop web")]
    Stop(Targets),
    /// Shut down a container gracefully, and start it again
    ///
    /// Changes that wait for the next start take effect.
    #[command(
        visible_alias = "restart",
        mut_args(reword),
        after_help = "Examples:\n  clusterctl container reboot web"
    )]
    Reboot(Graceful),
    /// Open a shell in a running container
    ///
    /// The container needs neither a network nor an SSH server. If standard input is not a terminal,
    /// the shell reads its commands from it. A migration ends the session.
    #[command(
        visible_alias = "enter",
        after_help = "Examples:
  clusterctl container shell web
  clusterctl container shell db --user postgres"
    )]
    Shell(exec::Shell),
    /// Run a command in a running container
    ///
    /// The program runs without a shell. Its standard output and standard error are passed on
    /// unchanged, and clusterctl exits with its exit code. With -o json or -o yaml, the first 1 MiB of
    /// each is printed as text when it has exited. The program gets SIGHUP if clusterctl ends first
    /// or the container migrates.
    ///
    /// If the program cannot start, the exit code is clusterctl's own, as with `vm exec`, and not
    /// Docker's 125 to 127: 3 if the container, the program or the working directory does not
    /// exist, and 4 if the container is not running or the file is not executable. A program can
    /// exit with these codes too. To tell them apart, use -o json without -t: it prints `exit_code`
    /// if the program has exited, and `error` otherwise.
    #[command(after_help = "Examples:
  clusterctl container exec web -- nginx -t
  clusterctl container exec db -it --user postgres -- psql
  clusterctl container exec db -i --user postgres -- psql < dump.sql")]
    Exec(exec::Args),
    /// Print an application's output, or a system's console
    #[command(
        alias = "log",
        after_help = "Examples:
  clusterctl container logs web
  clusterctl container logs web --follow --tail 20"
    )]
    Logs {
        /// Name or numeric ID of the container
        name: String,
        /// Keep printing new output, also after a migration, until the container stops
        #[arg(short, long)]
        follow: bool,
        /// Print only the last LINES lines [default: all that are kept]
        #[arg(short = 'n', long, value_name = "LINES")]
        tail: Option<u64>,
    },
    /// Copy a file or a directory to or from a running container
    ///
    /// If DESTINATION is a directory, SOURCE is copied into it. Otherwise the copy gets that name.
    /// End SOURCE with `/.` to copy only the contents of a directory. Existing files are replaced.
    /// Symbolic links are copied as links.
    ///
    /// Copies in the container belong to root. Local copies belong to you, and appear only when the
    /// transfer is complete. Setuid and setgid bits are dropped, and devices, FIFOs and sockets are
    /// skipped.
    #[command(after_help = "Examples:
  clusterctl container cp nginx.conf web:/etc/nginx/
  clusterctl container cp site/. web:/usr/share/nginx/html
  clusterctl container cp web:/var/log/nginx logs
  clusterctl container cp web:/etc - | tar -tv")]
    Cp(copy::Args),
    /// Move an application to a new image, or back to the previous one
    ///
    /// Replaces the root disk, and keeps the volumes and the previous root disk. A running container
    /// is shut down once the new disk is ready, and started again. Files outside the volumes are not
    /// carried over. A rollback does not undo changes to the volumes.
    #[command(after_help = "Examples:
  clusterctl container update web
  clusterctl container update web --oci nginx:1.28
  clusterctl container update web --rollback")]
    Update(update::Args),
    /// Migrate a container to another node
    ///
    /// A running container migrates live, and keeps its processes and network connections. Its
    /// `shell` and `exec` sessions end. A running container with a shared directory cannot migrate.
    /// `clusterctl vm migrate --help` explains pre-copy and post-copy.
    #[command(
        mut_args(reword),
        after_help = "Examples:
  clusterctl container migrate web
  clusterctl container migrate web node2 --dry-run"
    )]
    Migrate(Migration),
    /// Delete a stopped container
    ///
    /// Its root disk, volumes and snapshots are kept unless you pass --with-disks.
    #[command(
        visible_alias = "rm",
        alias = "destroy",
        mut_args(reword),
        after_help = "Examples:
  clusterctl container delete web --with-disks
  clusterctl container delete --tag test --with-disks --yes"
    )]
    Delete(Deletion),
    /// List the system templates that `create --rootfs` downloads by name
    #[command(after_help = "Examples:\n  clusterctl container templates")]
    Templates,
    /// Manage the credentials and certificates of OCI registries
    #[command(subcommand)]
    Registry(registry::Command),
}

/// Adapts the help of an argument of `clusterctl vm`.
fn reword(argument: Arg) -> Arg {
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let help = help.replace("VM", "container").replace(", the UEFI variables, the TPM state", "");
    match argument.get_id().as_str() {
        "vm" | "vms" => argument.help(help).value_name("NAME"),
        _ => argument.help(help),
    }
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let format = session.global.output;
    let of_vm = match command {
        Command::Create(args) => return create::run(session, *args).await,
        Command::List { filters } => return list(session, filters).await,
        Command::Show { name } => {
            let mut client = ContainersClient::new(session.channel.clone());
            let what = format!("show container {name}");
            let container = session.call(&what, client.show(v1::VmRequest { vm: name })).await?;
            return output::print(format, &container, view::container_table);
        }
        Command::Shell(args) => return exec::shell(session, args).await,
        Command::Exec(args) => return exec::run(session, args).await,
        Command::Logs { name, follow, tail } => {
            let what = format!("read the log of container {name}");
            let request = v1::ContainerLogsRequest { vm: name, follow, tail_lines: tail };
            return session.within(&what, logs(session, &what, request)).await;
        }
        Command::Cp(args) => return copy::run(session, args).await,
        Command::Update(args) => return update::run(session, args).await,
        Command::Templates => {
            let mut client = ContainerImagesClient::new(session.channel.clone());
            let listed = client.list_templates(v1::ListCatalogueRequest {});
            let listed = session.call("list the templates", listed).await?;
            return output::print(format, &listed, image::catalogue_table);
        }
        Command::Registry(command) => return registry::run(session, command).await,
        Command::Start(mut targets) => {
            targets.only_containers(session).await?;
            vm::Command::Start { targets }
        }
        Command::Stop(mut targets) => {
            targets.only_containers(session).await?;
            vm::Command::Stop { targets }
        }
        Command::Shutdown(mut args) => {
            args.targets.only_containers(session).await?;
            vm::Command::Shutdown(args)
        }
        Command::Reboot(mut args) => {
            args.targets.only_containers(session).await?;
            vm::Command::Reboot(args)
        }
        Command::Delete(mut args) => {
            args.targets.only_containers(session).await?;
            vm::Command::Delete(args)
        }
        Command::Migrate(args) => {
            vm::refuse_other_vm(session, &args.vm).await?;
            vm::Command::Migrate(args)
        }
    };
    vm::run(session, of_vm).await
}

async fn list(session: &Session, filters: Filters) -> Result<(), Failure> {
    // Each container comes with its document.
    let mut client =
        ContainersClient::new(session.channel.clone()).max_decoding_message_size(usize::MAX);
    let mut listed =
        session.call("list containers", client.list(v1::ListContainersRequest {})).await?;
    if filters.are_given() {
        let selected: BTreeSet<String> =
            filters.list(session).await?.vms.into_iter().map(|vm| vm.name).collect();
        listed.containers.retain(|it| it.vm.as_ref().is_some_and(|vm| selected.contains(&vm.name)));
    }
    output::print(session.global.output, &listed, |listed| view::list_table(&listed.containers))
}

async fn logs(
    session: &Session,
    what: &str,
    request: v1::ContainerLogsRequest,
) -> Result<(), Failure> {
    let (name, follow) = (request.vm.clone(), request.follow);
    let mut client = ContainersClient::new(session.channel.clone());
    let call = boot::with_notice(session, &name, client.logs(request));
    let mut log = session.call_within(BOOT_LIMIT, what, call).await?;
    let print = async {
        while let Some(part) = log.message().await.map_err(|it| Failure::status(what, &it))? {
            output::bytes(&part.data)?;
        }
        Ok::<(), Failure>(())
    };
    if !follow {
        return print.await;
    }
    tokio::select! {
        printed = print => printed,
        () = crate::wait::interrupt() => Ok(()),
    }
}

/// Parses the words after `clusterctl container`.
#[cfg(test)]
fn parse(line: &str) -> Result<Command, clap::Error> {
    use clap::Parser as _;

    use crate::args::{Cli, Noun};

    let words = ["clusterctl", "container"].into_iter().chain(line.split(' '));
    match Cli::try_parse_from(words)?.noun {
        Noun::Container(command) => Ok(command),
        other => panic!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shared_commands_keep_their_arguments_and_speak_of_containers() {
        let Ok(Command::Migrate(migration)) = parse("migrate web node2 --dry-run") else {
            panic!("it is no migration")
        };
        assert_eq!(migration.vm, "web");
        for line in ["stop", "stop web --all", "update web --oci a --rollback"] {
            assert!(parse(line).is_err(), "{line}");
        }
        let help = parse("stop --help").unwrap_err().to_string();
        assert!(help.contains("All containers") && !help.contains("VM"), "{help}");
    }
}
