//! `node-agent`: the Holdfast daemon.

use std::ffi::c_char;
use std::process::ExitCode;
use std::ptr::null_mut;

use clap::{Parser, Subcommand};
use node_agent::agent::{EXIT_REMOVED, Ended, stand_in};
use node_agent::config::{Config, Flags};

/// Also RocksDB's. Of the allocators that were measured under the store's benchmark it was the fastest.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Its options, jemalloc(3). It would have four arenas for each processor, of which each keeps memory for itself: as many
/// are enough as threads have much to do here.
#[unsafe(export_name = "malloc_conf")]
static OPTIONS: Option<&c_char> = {
    // SAFETY: a literal lasts for ever, and begins with a byte.
    Some(unsafe { &*c"narenas:4".as_ptr() })
};

/// Has the allocator give back what nobody uses, in all its arenas. It does so by itself only where memory is asked for
/// again.
fn give_back() {
    // SAFETY: the name ends with a zero, and this setting takes and gives no value.
    let done = unsafe {
        let name = c"arena.4096.purge".as_ptr(); // MALLCTL_ARENAS_ALL
        tikv_jemalloc_sys::mallctl(name, null_mut(), null_mut(), null_mut(), 0)
    };
    if done != 0 {
        tracing::debug!(errno = done, "unused memory stays with this process");
    }
}

/// The Holdfast node agent: one per node, supervising one process per VM
#[derive(Debug, Parser)]
#[command(name = "node-agent", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Replace this node's damaged database with a copy from the cluster (stop the agent first)
    #[command(
        after_help = "The node keeps its identity, its VMs and their disks. A majority of the other voters must be\nreachable. If the command is interrupted, run it again: it starts over.\n\nExamples:\n  systemctl stop holdfast-node-agent\n  node-agent rebuild\n  systemctl start holdfast-node-agent"
    )]
    Rebuild {
        /// Member to contact first, preferably the leader; the other known members are tried next
        #[arg(long, value_name = "HOST:PORT")]
        from: Option<String>,
        /// Rebuild even if the database is readable, for example if it differs from the other nodes'
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: Box<Flags>,
    },
    /// Force a new single-node cluster after permanent quorum loss (stop the agent first)
    #[command(
        after_help = "WARNING: changes that this node has not received and the configuration history are lost. All other\nmembers must be powered off and stay off: a VM that runs on two nodes corrupts its disks.\n\nThe command shows what will be lost and asks for confirmation before it changes anything. It refuses\nto run while another member responds. If it is interrupted, run it again to finish the recovery.\n\nExamples:\n  systemctl stop holdfast-node-agent\n  node-agent recover\n  node-agent recover --confirm prod/node3\n  systemctl start holdfast-node-agent"
    )]
    Recover {
        /// Name of the new cluster (default: the old cluster's name)
        #[arg(long, default_value = "", hide_default_value = true)]
        name: String,
        /// WARNING: skips the prompt. Confirms that all other members are powered off and will stay off
        #[arg(long, value_name = "CLUSTER/NODE")]
        confirm: Option<String>,
        #[command(flatten)]
        flags: Box<Flags>,
    },
    /// Serve DHCP and DNS on one overlay network (started by the agent)
    #[command(hide = true)]
    GuestServices,
    /// Check one account of this node with PAM (started by the agent)
    #[command(hide = true)]
    PamHelper,
    /// Print the files for the network document on standard input, as JSON (used by the installer)
    #[command(hide = true)]
    RenderNetwork,
    /// Pet the watchdog after the agent has ended (started by the agent)
    #[command(hide = true)]
    StandIn {
        #[command(flatten)]
        flags: Box<Flags>,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.command {
        Some(Command::Rebuild { from, force, flags }) => {
            run(&flags, |config| node_agent::rebuild::run(&config, from.as_deref(), force))
        }
        Some(Command::Recover { name, confirm, flags }) => {
            run(&flags, |config| node_agent::recover::run(config, &name, confirm.as_deref()))
        }
        Some(Command::GuestServices) => guest_services::run(),
        Some(Command::PamHelper) => node_agent::access::realms::pam_helper(),
        Some(Command::RenderNetwork) => match render_network() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("node-agent: {error:#}");
                ExitCode::FAILURE
            }
        },
        Some(Command::StandIn { flags }) => run(&flags, |config| stand_in::run(&config)),
        None => run(&arguments.flags, |config| {
            let _stand_in = stand_in::spawn(&config);
            node_agent::agent::run(config)
        }),
    }
}

fn render_network() -> anyhow::Result<()> {
    let document = host_network::Document::parse(&std::io::read_to_string(std::io::stdin())?)?;
    println!("{}", serde_json::to_string(&host_network::permanent_files(&document))?);
    Ok(())
}

/// Runs something with the agent's configuration.
fn run(flags: &Flags, work: impl FnOnce(Config) -> anyhow::Result<()>) -> ExitCode {
    let ended = Config::load(flags).map_err(anyhow::Error::from).and_then(|config| {
        node_agent::telemetry::install(&config.log);
        // Fails only if a provider was installed before, which is as good.
        #[expect(deprecated, reason = "ring is the only provider: see deny.toml")]
        drop(rustls::crypto::ring::default_provider().install_default());
        node_agent::witness::allocator_gives_back(give_back);
        work(config)
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("node-agent: {error:#}");
            match error.downcast_ref() {
                Some(Ended::Removed(_)) => ExitCode::from(EXIT_REMOVED),
                Some(Ended::Failed(_) | Ended::Moved) | None => ExitCode::FAILURE,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allocator_heeds_its_options_and_gives_back() {
        let (mut arenas, mut size) = (0u32, size_of::<u32>());
        // SAFETY: the option is an `unsigned`, for which there is room.
        let read = unsafe {
            let name = c"opt.narenas".as_ptr();
            let to = (&raw mut arenas).cast();
            tikv_jemalloc_sys::mallctl(name, to, &raw mut size, null_mut(), 0)
        };
        assert_eq!((read, arenas), (0, 4));
        give_back();
    }
}
