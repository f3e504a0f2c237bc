//! `clusterctl cluster`: form it, join it, see how it is.

mod backup;
mod ca;
mod certificates;
mod join;
mod restore;
mod shutdown;
mod stopped;
mod update;
mod upgrade;
mod verify;
mod whoami;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use proto::v1;
use proto::v1::membership_client::MembershipClient;

use crate::args::Format;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output::{self, or_dash};

/// What to do where a node is in a cluster and should be in another one.
const TO_LEAVE: &str = "to remove this node from its cluster, run `clusterctl node drain NODE`, then `clusterctl \
    cluster remove NODE` on\nanother member. If that cluster no longer exists, stop all VMs and run \
    `systemctl stop holdfast-node-agent`.\nThen empty the data directory (/var/lib/holdfast) \
    except `pools/`, start the agent, and try again";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a cluster with this node as its first member
    #[command(
        after_help = "Examples:\n  clusterctl cluster init\n  clusterctl cluster init --name prod"
    )]
    Init {
        /// Cluster name, shown in status output and backups. Cannot be changed later. Clusters are
        /// identified by ID and certificates, not by name
        #[arg(long, default_value = "holdfast")]
        name: String,
        /// Name of this node [default: the configured name]
        #[arg(long, default_value = "", hide_default_value = true)]
        node_name: String,
    },
    /// Join this node to a cluster
    #[command(after_help = join::AFTER_HELP)]
    Join {
        /// Join token from `clusterctl cluster token create` on a member, or `-` for standard input
        token: String,
        /// Name of this node [default: the configured name; with --with-vms, the current name]
        #[arg(long, default_value = "", hide_default_value = true)]
        node_name: String,
        /// Leave this node's single-node cluster and import its VMs, pools and networks into the
        /// cluster being joined
        #[arg(long)]
        with_vms: bool,
    },
    /// Resume the import started by `cluster join --with-vms`
    #[command(
        after_help = "Creates the pools, networks and VMs in the directory that do not exist in the cluster yet. You can\nedit the documents in the directory first.\n\nExamples:\n  clusterctl cluster bring before-join-5c0f1d2e"
    )]
    Bring {
        /// Directory reported by `cluster join --with-vms`
        folder: PathBuf,
    },
    /// Manage join tokens
    #[command(subcommand)]
    Token(Token),
    /// Show the cluster's members, leader and quorum
    #[command(
        after_help = "LAG is the number of log entries that a member is behind. HEALTH `rebuilding` means that the member's\ndatabase was replaced (`node-agent rebuild`); the member votes again once it has caught up.\nExits with 4 if the node is not in a cluster yet.\n\nExamples:\n  clusterctl cluster status\n  clusterctl cluster status -o json"
    )]
    Status,
    /// Show your certificate identity and permissions
    #[command(visible_alias = "who-am-i", after_help = whoami::AFTER_HELP)]
    Whoami {
        /// List each API call and the permission it requires
        #[arg(long)]
        calls: bool,
    },
    /// Verify that all members have identical copies of the configuration
    ///
    /// The copies are compared at the same Raft log index.
    #[command(
        after_help = "The leader runs this check every hour; `clusterctl cluster status` shows the last result.\nExits with 1 if the copies differ or a member could not be checked.\n\nExamples:\n  clusterctl cluster verify"
    )]
    Verify,
    /// Back up the cluster configuration to a file
    #[command(after_help = backup::AFTER_HELP)]
    Backup {
        /// Backup file to write (created with mode 0600)
        file: PathBuf,
        /// Back up the connected node's local copy, even without quorum (may be stale)
        #[arg(long)]
        stale: bool,
        /// Overwrite the file if it exists
        #[arg(long)]
        force: bool,
    },
    /// Create a new cluster on this node from a backup
    ///
    /// WARNING: power off all VMs of the old cluster first, or their disks can be corrupted.
    #[command(after_help = restore::AFTER_HELP)]
    Restore {
        /// Backup file written by `clusterctl cluster backup`
        file: PathBuf,
        /// Name of the new cluster [default: the old cluster's name]
        #[arg(long, default_value = "", hide_default_value = true)]
        name: String,
        /// Name of this node [default: the configured name]
        #[arg(long, default_value = "", hide_default_value = true)]
        node_name: String,
        /// Confirm that all VMs of the old cluster are off, and skip the prompt
        #[arg(long)]
        yes: bool,
    },
    /// Force a new single-node cluster after permanent quorum loss
    ///
    /// WARNING: power off all other members first, or a VM can run twice and corrupt its disks.
    ///
    /// Stop the agent on this node before you run this command.
    #[command(after_help = stopped::RECOVER_HELP)]
    Recover(stopped::Recover),
    /// Rebuild this node's damaged database from the other members
    ///
    /// Stop the agent on this node before you run this command.
    #[command(after_help = stopped::REBUILD_HELP)]
    Rebuild(stopped::Rebuild),
    /// Shut all guests down and power all nodes off
    ///
    /// Guests shut down in reverse start order, and nothing fails over. The VMs that ran start again
    /// at power-on. It cannot be cancelled. Root on a node needs no quorum for it.
    #[command(
        after_help = "Examples:\n  clusterctl cluster shutdown --dry-run\n  clusterctl cluster shutdown --yes --limit 4min"
    )]
    Shutdown(shutdown::Shutdown),
    /// Transfer Raft leadership to another node
    #[command(
        after_help = "Examples:\n  clusterctl cluster transfer-leader\n  clusterctl cluster transfer-leader node2"
    )]
    TransferLeader {
        /// Node to become leader [default: the most up-to-date voter]
        #[arg(default_value = "", hide_default_value = true)]
        node: String,
    },
    /// Inspect and rotate the cluster's certificate authority (CA)
    #[command(subcommand)]
    Ca(ca::Command),
    /// Manage node and client certificates
    #[command(subcommand)]
    Cert(certificates::Command),
    /// Install the nodes' pending package updates, one node at a time
    #[command(after_help = update::AFTER_HELP)]
    Update(update::Args),
    /// Show and finish a rolling upgrade
    #[command(subcommand)]
    Upgrade(upgrade::Command),
    /// Remove a node from the cluster
    ///
    /// The node must own no VMs. Drain it first.
    #[command(
        after_help = "Examples:\n  clusterctl node drain node3 && clusterctl cluster remove node3"
    )]
    Remove {
        /// Name of the node
        node: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Create a single-use token for joining one node
    #[command(
        after_help = "Examples:\n  clusterctl cluster token create\n  clusterctl cluster token create --ttl 10m"
    )]
    Create {
        /// Lifetime of the token, such as 10m
        #[arg(long, default_value = "1h", value_parser = humantime::parse_duration)]
        ttl: Duration,
    },
}

pub(crate) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = MembershipClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::Init { name, node_name } => {
            let request = v1::InitRequest { cluster_name: name, node_name };
            let made = session.call("create a cluster", client.init(request)).await?;
            output::print(format, &made, |made| {
                output::fields([
                    ("cluster", made.cluster_id.clone()),
                    ("node id", made.node_id.to_string()),
                    ("CA SHA-256", made.ca_fingerprint.clone()),
                    ("next", "`clusterctl cluster token create`, then `clusterctl cluster join TOKEN` on the others".to_owned()),
                ])
            })
        }
        Command::Join { token, node_name, with_vms } => {
            let token = read_token(token)?;
            let request = v1::JoinRequest { token, node_name, brings: None };
            join::join(session, client, request, with_vms).await
        }
        Command::Bring { folder } => join::bring(session, &folder).await,
        Command::Token(Token::Create { ttl }) => {
            let ttl_s = u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX).max(1);
            let request = v1::CreateTokenRequest { ttl_s };
            let made = session.call("create a join token", client.create_token(request)).await?;
            // The token alone, so that it can be piped into `cluster join -`.
            output::print(format, &made, |made| made.token.clone())
        }
        Command::Status => {
            let status = client.status(v1::ClusterStatusRequest {});
            let status = session.call("get the cluster status", status).await?;
            match (status.initialized, format) {
                (true, _) => output::print(format, &status, status_table),
                (false, Format::Table) => Err(no_cluster()),
                (false, Format::Json | Format::Yaml) => {
                    output::print(format, &status, |_| String::new())?;
                    Err(no_cluster())
                }
            }
        }
        Command::Whoami { calls } => whoami::run(session, client, calls).await,
        Command::Verify => verify::run(session, client).await,
        Command::Backup { file, stale, force } => {
            backup::run(session, client, &file, stale, force).await
        }
        Command::Restore { file, name, node_name, yes } => {
            let wanted = restore::Wanted { name, node_name, yes };
            restore::run(session, client, &file, wanted).await
        }
        Command::Recover(command) => command.run(),
        Command::Rebuild(command) => command.run(),
        Command::Shutdown(command) => shutdown::run(session, command).await,
        Command::TransferLeader { node } => {
            let moved = client.transfer_leader(v1::TransferLeaderRequest { node });
            let moved = session.call("transfer leadership", moved).await?;
            output::print(format, &moved, |moved| format!("{} is the leader", moved.leader))
        }
        Command::Ca(command) => ca::run(session, command).await,
        Command::Cert(command) => certificates::run(session, command).await,
        Command::Update(args) => update::run(session, args).await,
        Command::Upgrade(command) => upgrade::run(session, command).await,
        Command::Remove { node } => {
            let request = v1::RemoveNodeRequest { node: node.clone() };
            let what = format!("remove node {node}");
            let removed = session.call(&what, client.remove_node(request)).await?;
            output::print(format, &removed, |_| format!("removed {node}"))
        }
    }
}

fn read_token(token: String) -> Result<String, Failure> {
    if token != "-" {
        return Ok(token);
    }
    let mut line = String::new();
    let mut first = std::io::Read::take(std::io::stdin().lock(), crate::input::KEY_MAX);
    match std::io::BufRead::read_line(&mut first, &mut line) {
        Ok(_) if first.limit() == 0 => {
            Err(Failure::new(Exit::Usage, "standard input is not a join token")
                .why("its first line reaches the limit of 64 KiB"))
        }
        Ok(_) if !line.trim().is_empty() => Ok(line.trim().to_owned()),
        Ok(_) => Err(Failure::new(Exit::Usage, "there is no token on standard input")),
        Err(error) => {
            Err(Failure::new(Exit::Failed, "cannot read the token").why(error.to_string()))
        }
    }
}

fn no_cluster() -> Failure {
    Failure::new(Exit::Refused, "cannot get the cluster status")
        .why("the agent is running, but this node is not in a cluster yet")
        .remedy(
            "create a cluster with `clusterctl cluster init`, or run `clusterctl cluster token \
            create` on an existing member and `clusterctl cluster join TOKEN` here",
        )
}

fn status_table(status: &v1::ClusterStatus) -> String {
    let name_of = |id: u64| {
        let mut members = status.members.iter().filter_map(|member| member.member.as_ref());
        let found = members.find(|member| member.node_id == id);
        found.map_or_else(|| format!("node id {id}"), |member| member.name.clone())
    };
    let clocks = status.members.iter().map(|member| member.clock.as_str());
    let clocks: Vec<&str> = clocks.filter(|clock| !clock.is_empty()).collect();
    let quorum = if status.quorum {
        format!("yes; voter failures tolerated: {}", status.failures_tolerated)
    } else if !clocks.is_empty() {
        "NO: the configuration cannot be changed and HA VMs stop or pause; a member's clock is \
         wrong"
            .to_owned()
    } else {
        "NO: the configuration cannot be changed and HA VMs stop or pause; bring voters back \
         online (if they are permanently lost, see `clusterctl cluster recover --help`)"
            .to_owned()
    };
    let head = output::fields([
        ("cluster", format!("{} ({})", status.cluster_name, status.cluster_id)),
        ("quorum", quorum),
        ("clock", clocks.join("\n")),
        ("space", status.space_warnings.join("\n")),
        ("leader", status.leader.map_or_else(|| "none".to_owned(), name_of)),
        ("term", status.term.to_string()),
        ("revision", status.revision.to_string()),
        ("answered by", name_of(status.answered_by)),
        ("copies", status.verification.as_ref().map(copies).unwrap_or_default()),
        ("CA rotation", status.ca.as_ref().map(ca::progress).unwrap_or_default()),
    ]);
    let rows = status.members.iter().map(|status_of| {
        let member = status_of.member.clone().unwrap_or_default();
        let contact =
            status_of.last_contact_ms.map(|ms| format!("{} ago", output::duration_ms(ms)));
        [
            member.name,
            member.node_id.to_string(),
            role(member.voter, member.witness).to_owned(),
            or_dash(&member.zone),
            or_dash(&member.api_address),
            status_of.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
            contact.unwrap_or_else(|| "-".to_owned()),
            health(status_of),
        ]
    });
    let headings = ["NODE", "ID", "VOTE", "ZONE", "ADDRESS", "LAG", "LAST SEEN", "HEALTH"];
    let members = output::columns(headings, rows);
    let outlook: Vec<&str> = status.if_fails.iter().map(|fails| fails.summary.as_str()).collect();
    let gap = if outlook.is_empty() { "" } else { "\n\n" };
    format!("{head}\n\n{}{gap}{}", members.trim_end(), outlook.join("\n"))
}

fn copies(found: &v1::Verification) -> String {
    let when = output::ago(found.at_unix_ms);
    format!("{}; at revision {}, {when}", found.summary, found.revision)
}

fn health(member: &v1::MemberStatus) -> String {
    match (member.rebuilding, member.health.as_str()) {
        (false, health) => or_dash(health),
        (true, "behind") => "rebuilding".to_owned(),
        (true, health) => format!("rebuilding, {health}"),
    }
}

fn role(voter: bool, witness: bool) -> &'static str {
    match (voter, witness) {
        (true, true) => "witness",
        (true, false) => "voter",
        (false, true) => "learner (witness)",
        (false, false) => "learner",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_being_rebuilt_is_said_to_be() {
        let of = |rebuilding, word: &str| {
            health(&v1::MemberStatus {
                rebuilding,
                health: word.into(),
                ..v1::MemberStatus::default()
            })
        };
        assert_eq!(
            (of(false, "behind"), of(true, "behind")),
            ("behind".into(), "rebuilding".into())
        );
        assert_eq!(of(true, "silent"), "rebuilding, silent");
    }

    #[test]
    fn a_wrong_clock_is_named_in_place_of_a_recovery() {
        let (health, clock) = ("clock".into(), "the clock of n2 is behind".into());
        let member = v1::MemberStatus { health, clock, ..v1::MemberStatus::default() };
        let text = status_table(&v1::ClusterStatus { members: vec![member], ..Default::default() });
        assert!(text.contains("the clock of n2 is behind") && !text.contains("recover"), "{text}");
    }

    #[test]
    fn a_status_without_quorum_cannot_be_overlooked() {
        let member =
            v1::Member { node_id: 1, name: "node1".into(), voter: true, ..v1::Member::default() };
        let status = v1::ClusterStatus {
            initialized: true,
            cluster_name: "lab".into(),
            cluster_id: "c1".into(),
            answered_by: 1,
            members: vec![v1::MemberStatus { member: Some(member), ..v1::MemberStatus::default() }],
            if_fails: vec![v1::NodeFailure {
                summary: "if node1 fails: quorum is lost".into(),
                ..v1::NodeFailure::default()
            }],
            verification: Some(v1::Verification {
                revision: 9,
                differs: true,
                summary: "THE COPIES DIFFER: n2 (its data differ)".into(),
                ..v1::Verification::default()
            }),
            ca: Some(v1::CaStatus {
                phase: "trusting".into(),
                waiting_for: vec!["n2 (silent)".into()],
                ..v1::CaStatus::default()
            }),
            ..v1::ClusterStatus::default()
        };
        let text = status_table(&status);
        assert!(
            text.contains("copies       THE COPIES DIFFER: n2") && text.contains("revision 9"),
            "{text}"
        );
        assert!(text.contains("quorum       NO:") && text.contains("leader       none"), "{text}");
        assert!(text.contains("answered by  node1"), "{text}");
        assert!(text.contains("CA rotation  trusting: ") && text.contains("n2 (silent)"), "{text}");
        assert!(
            text.contains("voter") && text.ends_with("if node1 fails: quorum is lost"),
            "{text}"
        );
    }
}
