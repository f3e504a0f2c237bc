//! `clusterctl vm`: virtual machines.

mod action;
mod cdrom;
mod clone;
pub(super) mod cloud_init;
mod connect;
pub(super) mod create;
mod disk;
mod display;
mod exec;
mod export;
pub(super) mod from_image;
mod hardware;
mod import;
mod migrate;
mod options;
mod pending;
mod select;
mod snapshot;
mod ssh;
pub(super) mod view;
mod vnc;

use clap::Subcommand;
use proto::v1;
use proto::v1::vms_client::VmsClient;

use self::action::Action;
pub(crate) use self::options::{Deletion, Graceful, Migration};
pub(crate) use self::select::{Filters, Targets, name_of, refuse_other_vm};
use crate::commands::{config, console};
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a VM from an image, an ISO or a TOML document
    ///
    /// With --image, the VM's disk is a copy of the image, named NAME.raw, or NAME-2.raw if
    /// that is taken. The node downloads a URL or a catalogue image itself. With --iso alone, the
    /// disk is empty. If the command fails, it removes the images that it made, except a cached
    /// download.
    #[command(
        after_help = "Examples:\n  clusterctl vm create web --image debian-13 --cpus 2 --memory 2G --disk 20G --ssh-key ~/.ssh/id_ed25519.pub --ha --start\n  clusterctl vm create db --image shared/base.raw --address 192.0.2.10/24 --gateway 192.0.2.1 --dry-run\n  clusterctl vm create test --iso installer.iso --disk 40G --os linux --uefi\n  clusterctl vm create desk --iso windows.iso --os windows --cpus 2 --memory 4G --disk 64G\n  clusterctl vm create web.toml --start\n  clusterctl vm create -f web.toml --dry-run\n  clusterctl vm create - --node node2 < web.toml\n\nExample document:\n  name = \"web\"\n  cpus = 2\n  memory = \"512MiB\"\n  [[disks]]\n  image = \"shared/web.raw\"\n  [[nics]]\n  network = \"lan\"\n  [ha]\n  enabled = true\nRun `clusterctl config explain vm` to list all keys."
    )]
    Create(Box<create::Args>),
    /// Import a VM from Proxmox, VMware, libvirt or an OVA
    ///
    /// Converts the disks into --pool, creates the VM, and reports each setting as mapped, ignored
    /// or blocking. A blocking setting prevents the import (exit code 4). The source is not changed;
    /// shut it down first. A failed import leaves nothing behind.
    ///
    /// With --from, a node reads the VMs of a running Proxmox or ESXi host. That needs the admin role.
    #[command(
        after_help = "Examples:\n  clusterctl vm import /etc/pve/qemu-server/100.conf --pool shared --dry-run\n  clusterctl vm import vzdump-qemu-100.vma.zst --pool shared --network vmbr0=lan\n  clusterctl vm import vzdump-lxc-105.tar.zst --pool shared --drop dev0\n  clusterctl vm import appliance.ova --pool shared --name shop --drop tpm\n  clusterctl vm import web.xml --pool shared --disk vda=web.qcow2\n  clusterctl vm import --from ssh://pve1 --all --pool shared --dry-run\n  clusterctl vm import --from esxi://esx1 --vm mail --pool shared --shutdown"
    )]
    Import(Box<import::Args>),
    /// Export a stopped VM as an OVA
    ///
    /// The OVA holds the VM's document, disks, CD-ROMs, boot files and UEFI variables, but not its
    /// snapshots. `clusterctl vm import` reads it.
    #[command(
        after_help = "Examples:\n  clusterctl vm export web\n  clusterctl vm export web /mnt/transfer/web.ova --force"
    )]
    Export(export::Args),
    /// List VMs
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  clusterctl vm list\n  clusterctl vm list --tag prod --node node2\n  clusterctl vm list -o json"
    )]
    List {
        #[command(flatten)]
        filters: Filters,
    },
    /// Show a VM's state, node, placement reason and document
    #[command(after_help = "Examples:\n  clusterctl vm show web")]
    Show {
        /// Name or numeric ID of the VM
        vm: String,
    },
    /// Start VMs
    #[command(
        after_help = "Examples:\n  clusterctl vm start web\n  clusterctl vm start db 104\n  clusterctl vm start --tag prod"
    )]
    Start {
        #[command(flatten)]
        targets: Targets,
    },
    /// Shut down a VM gracefully
    ///
    /// Presses the VM's power button and waits until the guest has powered off.
    #[command(
        after_help = "Examples:\n  clusterctl vm shutdown web\n  clusterctl vm shutdown web --limit 2min --force\n  clusterctl vm shutdown --node node2"
    )]
    Shutdown(Graceful),
    /// Reboot a VM gracefully
    ///
    /// Presses the VM's power button, waits until the guest has powered off, and starts the VM
    /// again on the same node. Changes that wait for the next start take effect.
    #[command(
        after_help = "Examples:\n  clusterctl vm reboot web\n  clusterctl vm reboot --tag test --limit 2min --force"
    )]
    Reboot(Graceful),
    /// Force a VM off immediately
    ///
    /// WARNING: this is equivalent to a power cut, and unsaved guest data is lost. Use `clusterctl
    /// vm shutdown` for a graceful shutdown.
    #[command(after_help = "Examples:\n  clusterctl vm stop web")]
    Stop {
        #[command(flatten)]
        targets: Targets,
    },
    /// Replace a running VM's VMM without a reboot
    ///
    /// Moves the guest into a new process on the same node, which needs free memory for a second
    /// copy of the VM. Disks are not copied. Filters and `--all` select only VMs with an old VMM.
    #[command(after_help = "Examples:\n  clusterctl vm refresh web\n  clusterctl vm refresh --all")]
    Refresh {
        #[command(flatten)]
        targets: Targets,
    },
    /// Hard-reset a VM
    ///
    /// WARNING: this is equivalent to pressing the reset button, and unsaved guest data is lost.
    #[command(after_help = "Examples:\n  clusterctl vm reset web")]
    Reset {
        #[command(flatten)]
        targets: Targets,
    },
    /// Pause a VM
    ///
    /// The vCPUs stop. The VM keeps its memory.
    #[command(after_help = "Examples:\n  clusterctl vm pause web")]
    Pause {
        #[command(flatten)]
        targets: Targets,
    },
    /// Resume a paused VM
    #[command(after_help = "Examples:\n  clusterctl vm resume web")]
    Resume {
        #[command(flatten)]
        targets: Targets,
    },
    /// Migrate a VM to another node
    ///
    /// WARNING: post-copy migration (--post-copy, --on-timeout post-copy) can lose the guest's
    /// memory. If the source node fails before all memory is transferred, the VM must be restarted.
    /// If only the connection fails, the guest stalls on missing pages for up to 1 hour; an HA VM
    /// is restarted after 30 s.
    ///
    /// By default, memory is copied while the VM runs (pre-copy). A guest that writes to memory
    /// faster than the network can transfer it is throttled until the downtime is short enough.
    /// With --post-copy, such a VM switches to the target immediately and fetches the remaining
    /// memory from there.
    ///
    /// Disks in local pools are copied if you name a target or pass --with-disks. The source images
    /// are deleted afterwards.
    ///
    /// A running VM migrates live. A stopped VM or a template moves without being started.
    #[command(
        after_help = "Examples:\n  clusterctl vm migrate web\n  clusterctl vm migrate web node2 --downtime 30ms --bandwidth 200MiB\n  clusterctl vm migrate web node2 --limit 5min --on-timeout force\n  clusterctl vm migrate web node2 --post-copy\n  clusterctl vm migrate web --with-disks --disk-format qcow2\n  clusterctl vm migrate web node2 --dry-run\n  clusterctl vm migrate web node2 -o json"
    )]
    Migrate(Migration),
    /// Clone a running or stopped VM
    ///
    /// Writable disks are copied; read-only disks are shared. The clone gets new MAC addresses, and
    /// cloud-init treats it as a new instance.
    #[command(
        after_help = "Examples:\n  clusterctl vm clone template web --start\n  clusterctl vm clone web web-test"
    )]
    Clone {
        /// Name of the source VM
        vm: String,
        /// Name of the new VM
        name: String,
        /// Start the clone
        #[arg(long)]
        start: bool,
    },
    /// Make a stopped VM a template
    ///
    /// A template cannot start, and its disks are never written. Create VMs from it with `clusterctl
    /// vm clone`. To undo this, set `template=false` with `clusterctl vm set`.
    #[command(after_help = "Examples:\n  clusterctl vm template base")]
    Template {
        /// Name or numeric ID of the VM
        vm: String,
    },
    /// Manage VM snapshots
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Move and resize VM disks
    #[command(subcommand)]
    Disk(disk::Command),
    /// Change or eject the disc in a VM's CD-ROM drive
    #[command(subcommand)]
    Cdrom(cdrom::Command),
    /// Run a command in a guest through its guest agent
    ///
    /// The guest needs qemu-guest-agent, but no network. The program runs as the guest agent's user,
    /// usually root, without a shell or a terminal. Its output is printed when it has exited, up to
    /// 1 MiB each of standard output and standard error. clusterctl exits with the program's exit
    /// code. With --no-wait, it prints the process ID for a later --pid.
    #[command(
        after_help = "Examples:\n  clusterctl vm exec web -- uptime -p\n  clusterctl vm exec web --stdin -- sh < setup.sh\n  clusterctl vm exec web -o json -- systemctl is-active nginx"
    )]
    Exec(exec::Args),
    /// Attach to a VM's serial console (press Ctrl-] to detach)
    #[command(after_help = "Examples:\n  clusterctl vm console web")]
    Console {
        /// Name or numeric ID of the VM
        vm: String,
    },
    /// Serve a VM's graphical console to a VNC viewer on this machine
    ///
    /// Listens on a loopback port, prints the address and a random password, and runs until
    /// Ctrl-C. The VM needs a display. A migration disconnects the viewer; connect again to the
    /// same address.
    #[command(
        after_help = "Examples:\n  clusterctl vm vnc desk\n  clusterctl vm vnc desk --listen 127.0.0.1:5901\n  clusterctl vm vnc desk --unix desk.sock"
    )]
    Vnc(vnc::Args),
    /// Save a VM's screen as a PNG image
    #[command(
        after_help = "Examples:\n  clusterctl vm screenshot desk\n  clusterctl vm screenshot desk boot.png"
    )]
    Screenshot(display::Screenshot),
    /// Press keys or type text on a VM's keyboard
    ///
    /// A key is one character or a name: enter, esc, tab, space, backspace, delete, insert, up,
    /// down, left, right, home, end, pageup, pagedown, f1 to f12, ctrl, alt, shift, super or sysrq.
    /// Join keys with `-` to press them together. The VM needs a display. Use --text-file for
    /// passwords, because other users can see command lines.
    #[command(
        after_help = "Examples:\n  clusterctl vm send-keys desk ctrl-alt-delete\n  clusterctl vm send-keys desk down down enter\n  clusterctl vm send-keys desk --text root enter\n  clusterctl vm send-keys desk --keyboard de --text-file password.txt"
    )]
    SendKeys(display::SendKeys),
    /// Connect standard input and output to a vsock port in the guest
    ///
    /// Works from any client and through any node, and needs no guest networking. The guest needs a
    /// vsock driver, which Linux includes. vsock ports are separate from TCP ports. The connection
    /// closes when the VM migrates; reconnect afterwards.
    #[command(
        after_help = "Examples:\n  echo status | clusterctl vm connect web 7777\n  ssh -o ProxyCommand='clusterctl vm connect %h 22' ann@web\n\nTo forward a vsock port to a TCP port, run in the guest:\n  socat VSOCK-LISTEN:7777,fork,reuseaddr TCP:localhost:7777"
    )]
    Connect {
        /// Name or numeric ID of the VM
        vm: String,
        /// vsock port number
        port: u32,
    },
    /// Log in to a guest with SSH over vsock
    ///
    /// Runs the system's ssh through `clusterctl vm connect VM 22`, so no guest networking is
    /// needed. Guests with systemd 256 or later, such as Debian 13, listen on that port if an SSH
    /// server was installed at boot. Other guests need a forwarder; see below.
    #[command(
        after_help = "Examples:\n  clusterctl vm ssh web\n  clusterctl vm ssh web -l ann -- uptime -p\n\nIn a guest without systemd 256 or later, run:\n  socat VSOCK-LISTEN:22,fork,reuseaddr TCP:localhost:22\n\nTo use scp, rsync or other ssh options, add to ~/.ssh/config:\n  Host web\n    ProxyCommand clusterctl vm connect %h 22"
    )]
    Ssh {
        /// Name of the VM, or USER@VM
        vm: String,
        /// User to log in as
        #[arg(short = 'l', long)]
        user: Option<String>,
        /// Command to run instead of a login shell
        #[arg(last = true)]
        command: Vec<String>,
    },
    /// Print a VM's serial console log
    #[command(
        after_help = "Each node keeps its own console log. This command prints the log from the VM's current node.\n\nExamples:\n  clusterctl vm log web\n  clusterctl vm log -f web --tail 4096"
    )]
    Log {
        /// Name or numeric ID of the VM
        vm: String,
        /// Keep printing new output
        #[arg(short, long)]
        follow: bool,
        /// Print only the last BYTES bytes [default: 0, the whole retained log]
        #[arg(long, value_name = "BYTES", default_value_t = 0, hide_default_value = true)]
        tail: u32,
    },
    /// Edit a VM's document in $VISUAL or $EDITOR
    #[command(after_help = "Examples:\n  clusterctl vm edit web")]
    Edit {
        /// Name or numeric ID of the VM
        vm: String,
        /// Edit the document with its pending changes, and accept settings that need a restart
        #[arg(long)]
        pending: bool,
    },
    /// Set keys in a VM's document
    ///
    /// Comments and key order are preserved.
    ///
    /// On a running VM, these changes take effect immediately: `cpus`, `memory` (from the size at
    /// boot up to `memory_max`), `ha`, `description`, `tags`, `vmid`, `protected`, `keyboard`,
    /// `startup`, `snapshots`, disk and NIC rate limits, a disk's `backup`, a NIC's `guard` and
    /// `link_down`, and hot-plug or hot-unplug of disks, CD-ROMs and NICs. To change anything
    /// else, stop the VM or pass --pending.
    #[command(
        after_help = "Examples:\n  clusterctl vm set web memory=2GiB cpus=4\n  clusterctl vm set web cpu=host --pending\n  clusterctl vm set web 'disks[0].iops=2000' 'nics[0].bandwidth=50MiB' --dry-run\n  clusterctl vm set web 'disks[+].image=shared/data.raw' 'disks[1].size=10GiB'\n  clusterctl vm set web 'nics[0].link_down=true'\n  clusterctl vm set web --unset 'nics[1]'\n  clusterctl vm set web --ssh-key ann.pub --user-data user-data.yaml\n  clusterctl vm set web --machine q35-2 --boot-order cdrom,disk 'disks[0].bus=scsi'"
    )]
    #[command(mut_arg("assignments", |keys| keys.required_unless_present("cloud-init").required_unless_present("hardware")))]
    Set {
        /// Name or numeric ID of the VM
        vm: String,
        #[command(flatten)]
        keys: config::Assignments,
        #[command(flatten)]
        cloud_init: Box<cloud_init::Flags>,
        #[command(flatten)]
        hardware: Box<hardware::Flags>,
    },
    /// List the changes that wait for a VM's next start
    #[command(after_help = "Examples:\n  clusterctl vm pending web")]
    Pending {
        /// Name or numeric ID of the VM
        vm: String,
    },
    /// Discard changes that wait for a VM's next start
    #[command(
        after_help = "Examples:\n  clusterctl vm revert web\n  clusterctl vm revert web memory 'disks[0].bus'"
    )]
    Revert {
        /// Name or numeric ID of the VM
        vm: String,
        /// Keys as `clusterctl vm pending` lists them, or their tables [default: all]
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
    },
    /// Rename a stopped VM
    ///
    /// The VM keeps its IDs, MAC addresses, disks and snapshots. HA rules and start orders that
    /// name it are updated. Its images are not renamed.
    #[command(after_help = "Examples:\n  clusterctl vm rename web shop")]
    Rename {
        /// Name or numeric ID of the VM
        vm: String,
        /// New name
        name: String,
    },
    /// Delete a stopped VM
    ///
    /// Its disk images and snapshots are kept unless you pass --with-disks.
    #[command(
        visible_alias = "rm",
        alias = "destroy",
        after_help = "Examples:\n  clusterctl vm delete web\n  clusterctl vm delete web --with-disks\n  clusterctl vm delete --tag test --with-disks --yes"
    )]
    Delete(Deletion),
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = VmsClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::Create(args) => create::run(session, &mut client, *args).await,
        Command::Import(args) => import::run(session, *args).await,
        Command::Export(args) => export::run(session, args).await,
        Command::List { filters } => {
            let vms = filters.list(session).await?;
            output::print(format, &vms, |vms| view::list_table(&vms.vms))
        }
        Command::Show { vm } => {
            let what = format!("show vm {vm}");
            let vm = session.call(&what, client.show(v1::ShowVmRequest { vm })).await?;
            output::print(format, &vm, view::vm_table)
        }
        Command::Shutdown(Graceful { targets, limit, force }) => {
            let timeout_s = seconds(limit);
            action::run(session, Action::Shutdown { timeout_s, force }, targets).await
        }
        Command::Reboot(Graceful { targets, limit, force }) => {
            let timeout_s = seconds(limit);
            action::run(session, Action::Reboot { timeout_s, force }, targets).await
        }
        Command::Migrate(migration) => migration.run(session, &mut client).await,
        Command::Console { vm } => console::attach(&mut client, vm).await,
        Command::Vnc(args) => vnc::run(session, args).await,
        Command::Screenshot(args) => display::screenshot(session, args).await,
        Command::SendKeys(args) => display::send_keys(session, args).await,
        Command::Connect { vm, port } => connect::run(session, &mut client, vm, port).await,
        Command::Ssh { vm, user, command } => {
            ssh::run(session, &mut client, vm, user, command).await
        }
        Command::Log { vm, follow, tail } => {
            let what = format!("read the log of vm {vm}");
            let request = v1::VmLogRequest { vm, follow, tail_bytes: tail };
            session.within(&what, console::log(session, &mut client, &what, request)).await
        }
        Command::Start { targets } => action::run(session, Action::Start, targets).await,
        Command::Stop { targets } => action::run(session, Action::Stop, targets).await,
        Command::Refresh { targets } => action::run(session, Action::Refresh, targets).await,
        Command::Reset { targets } => action::run(session, Action::Reset, targets).await,
        Command::Pause { targets } => action::run(session, Action::Pause, targets).await,
        Command::Resume { targets } => action::run(session, Action::Resume, targets).await,
        Command::Clone { vm, name, start } => {
            clone::run(session, &mut client, vm, name, start).await
        }
        Command::Snapshot(command) => snapshot::run(session, &mut client, command).await,
        Command::Disk(command) => disk::run(session, command).await,
        Command::Cdrom(command) => cdrom::run(session, command).await,
        Command::Exec(args) => exec::run(session, args).await,
        Command::Edit { vm, pending } => {
            config::edit(session, &document_path(&name_of(session, vm).await?)?, pending).await
        }
        Command::Pending { vm } => pending::list(session, &mut client, vm).await,
        Command::Revert { vm, keys } => pending::revert(session, &mut client, vm, keys).await,
        Command::Set { vm, mut keys, cloud_init, hardware } => {
            hardware.note_unversioned_machine();
            keys.assignments.extend(hardware.assignments());
            keys.assignments.extend(cloud_init.assignments()?);
            config::set(session, &document_path(&name_of(session, vm).await?)?, &keys).await
        }
        Command::Template { vm } => {
            let assignments = vec!["template=true".to_owned()];
            let keys = config::Assignments {
                assignments,
                unset: Vec::new(),
                dry_run: false,
                pending: true,
            };
            config::set(session, &document_path(&name_of(session, vm).await?)?, &keys).await
        }
        Command::Rename { vm, name } => {
            let what = format!("rename vm {vm}");
            let request = v1::RenameVmRequest { vm: vm.clone(), name };
            let renamed = session.call(&what, client.rename(request)).await?;
            output::print(format, &renamed, |renamed| format!("vm {vm} is now {}", renamed.name))
        }
        Command::Delete(Deletion { targets, with_disks, yes }) => {
            action::run(session, Action::Delete { with_disks, yes }, targets).await
        }
    }
}

fn document_path(vm: &str) -> Result<String, Failure> {
    match vm.parse() {
        Ok(name) => Ok(proto::keys::vm_document(&name)),
        Err(error) => Err(Failure::new(Exit::Usage, format!("invalid VM name: {vm}"))
            .why(proto::InvalidName::to_string(&error))),
    }
}

/// 0 leaves the limit to the agent.
fn seconds(limit: Option<proto::TimeSpan>) -> u32 {
    limit.map_or(0, |limit| at_least_one(limit.as_ms().div_ceil(1000)))
}

fn at_least_one(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Noun};

    #[test]
    fn the_target_of_a_migration_may_be_left_out() {
        let parse = |line: &str| match Cli::try_parse_from(line.split(' ')).unwrap().noun {
            Noun::Vm(Command::Migrate(Migration { vm, target, downtime, .. })) => {
                (vm, target, downtime.map(|downtime| downtime.as_ms()))
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(parse("clusterctl vm migrate web"), ("web".into(), String::new(), None));
        let full = "clusterctl vm migrate web node2 --downtime 30ms";
        assert_eq!(parse(full), ("web".into(), "node2".into(), Some(30)));
        parse("clusterctl vm migrate web --limit 5min --on-timeout post-copy");
        parse("clusterctl vm migrate web --post-copy --limit 5min --compress");
        let both = "clusterctl vm migrate web --post-copy --on-timeout cancel";
        assert!(Cli::try_parse_from(both.split(' ')).is_err(), "they contradict each other");
    }
}
