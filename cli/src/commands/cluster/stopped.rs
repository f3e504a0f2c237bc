//! What is done to a node while its agent is stopped, by the agent's own program: `node-agent recover` and `node-agent
//! rebuild`. They are found here, too, where all else is that concerns a cluster.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::failure::{Exit, Failure};

pub(super) const RECOVER_HELP: &str = "\
WARNING: all other members must be powered off. The command refuses to run while another member
responds, but it cannot detect a member that is only unreachable and still runs VMs.

Runs `node-agent recover`. Run it as root on the surviving node, with the agent stopped. It
reports what will be lost and asks for confirmation before it changes anything. The new cluster
forgets all VM snapshots; their files stay in the pools.

Examples:
  systemctl stop holdfast-node-agent
  clusterctl cluster recover
  clusterctl cluster recover --confirm prod/node3
  systemctl start holdfast-node-agent";

pub(super) const REBUILD_HELP: &str = "\
Runs `node-agent rebuild`. Run it as root on the affected node, with the agent stopped. The node
keeps its identity, its VMs and their disks.

Examples:
  systemctl stop holdfast-node-agent
  clusterctl cluster rebuild
  systemctl start holdfast-node-agent";

#[derive(Debug, clap::Args)]
pub(crate) struct Recover {
    /// Name of the new cluster [default: the old cluster's name]
    #[arg(long)]
    name: Option<String>,
    /// Confirm that all other members are powered off and will stay off, and skip the prompt
    #[arg(long, value_name = "CLUSTER/NODE")]
    confirm: Option<String>,
    /// Agent configuration file [default: /etc/holdfast/node-agent.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Rebuild {
    /// Member to contact first, preferably the leader
    #[arg(long, value_name = "HOST:PORT")]
    from: Option<String>,
    /// Rebuild even if the database is readable, for example when it differs from the other
    /// members' copies
    #[arg(long)]
    force: bool,
    /// Agent configuration file [default: /etc/holdfast/node-agent.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<String>,
}

impl Recover {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let Self { name, confirm, config } = self;
        go_on_as("recover", &[("--name", name), ("--confirm", confirm), ("--config", config)], &[])
    }
}

impl Rebuild {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let Self { from, force, config } = self;
        let flags: &[&str] = if force { &["--force"] } else { &[] };
        go_on_as("rebuild", &[("--from", from), ("--config", config)], flags)
    }
}

/// Becomes the agent's program; returns only where there is none.
fn go_on_as(
    command: &str,
    options: &[(&str, Option<String>)],
    flags: &[&str],
) -> Result<(), Failure> {
    let mut agent = Command::new("node-agent");
    agent.arg(command).args(flags);
    for (option, value) in options {
        if let Some(value) = value {
            agent.args([*option, value.as_str()]);
        }
    }
    let error = agent.exec();
    Err(Failure::new(Exit::NotFound, format!("cannot run `node-agent {command}`"))
        .why(error.to_string())
        .remedy("run this command on the node itself, where node-agent is installed"))
}
