//! `clusterctl cluster ca`: which CA signs, and another one for a cluster that works.

use std::time::Duration;

use clap::Subcommand;
use proto::v1;
use proto::v1::membership_client::MembershipClient;
use tonic::transport::Channel;

use crate::commands::context;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output::{self, or_dash};
use crate::terminal::confirmed;
use crate::wait::interrupt;

const ROTATE_HELP: &str = "\
WARNING: --finish locks out every client that has not run `clusterctl context renew`.

Rotate the CA if its key may be compromised, for example after a disk was lost or a removed node
passed into other hands. The cluster stays online through all four phases:

  trusting   a new CA is created, and every node trusts both CAs
  renewing   the new CA signs, and every node gets a new certificate
  renewed    clients get new certificates with `clusterctl context renew`
  stable     after `--finish`: certificates from the old CA are rejected, their connections closed

A node that is down blocks the first two phases until it returns or is removed. The rotation
continues if this command exits; run it again to follow the progress. Existing join tokens stay
valid until `--finish`.

Renew contexts promptly: anyone with the old CA key can impersonate a node to a client that trusts
only the old CA. The key that encrypts the cluster's secrets (`sealing.key` in each member's data
directory) is not rotated. If that key is also compromised, protect the database of every current
member, and all copies of it.

Examples:
  clusterctl cluster ca rotate
  clusterctl cluster ca rotate --yes --no-wait
  clusterctl context renew
  clusterctl cluster ca rotate --finish";

/// Between two looks.
const LOOK: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the signing CA and the progress of a rotation
    #[command(
        after_help = "Examples:\n  clusterctl cluster ca status\n  clusterctl cluster ca status -o json"
    )]
    Status,
    /// Replace the cluster CA without downtime
    #[command(after_help = ROTATE_HELP)]
    Rotate {
        /// Finish the rotation. WARNING: all certificates signed by the old CA are rejected from
        /// then on
        #[arg(long)]
        finish: bool,
        /// With --finish, proceed even if no administrator certificate would remain valid
        #[arg(long, requires = "finish")]
        force: bool,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = MembershipClient::new(session.channel.clone());
    let status = look(session, &mut client).await?;
    match command {
        Command::Status => print(session, &status),
        Command::Rotate { finish: true, force, yes } => {
            finish(session, client, &status, Finish { force, yes }).await
        }
        Command::Rotate { finish: false, yes, .. } => rotate(session, client, &status, yes).await,
    }
}

async fn look(
    session: &Session,
    client: &mut MembershipClient<Channel>,
) -> Result<v1::CaStatus, Failure> {
    let status = client.get_ca_status(v1::CaStatusRequest {});
    session.call("get the CA status", status).await
}

async fn rotate(
    session: &Session,
    mut client: MembershipClient<Channel>,
    before: &v1::CaStatus,
    yes: bool,
) -> Result<(), Failure> {
    if before.phase == "stable" && !yes {
        let text = "The cluster gets a new CA, which issues new certificates to all nodes. Clients keep \
            working, but each\nneeds a new certificate (`clusterctl context renew`) before you end \
            the rotation with --finish.";
        confirmed(text, "rotate").await?;
    }
    let begun = client.rotate_ca(v1::RotateCaRequest::default());
    let mut status = session.call("rotate the CA", begun).await?;
    if session.global.no_wait {
        return print(session, &status);
    }
    let mut said = String::new();
    let waiting = async {
        while matches!(status.phase.as_str(), "trusting" | "renewing") {
            let now = progress(&status);
            if now != said {
                eprintln!("{now}");
                said = now;
            }
            tokio::select! {
                () = tokio::time::sleep(LOOK) => {}
                () = interrupt() => {
                    return Err(Failure::new(Exit::Interrupted, "stopped watching")
                        .why("the rotation continues in the background")
                        .remedy("see `clusterctl cluster ca status`"));
                }
            }
            // A node that changes its certificate, or its leader, may be silent for a moment.
            if let Ok(next) = look(session, &mut client).await {
                status = next;
            }
        }
        Ok(())
    };
    session.within("watching the CA rotation", waiting).await?;
    context::renew_in_use(&session.global).await?;
    let status = look(session, &mut client).await?;
    print(session, &status)
}

/// How a rotation is ended.
struct Finish {
    force: bool,
    yes: bool,
}

async fn finish(
    session: &Session,
    mut client: MembershipClient<Channel>,
    before: &v1::CaStatus,
    how: Finish,
) -> Result<(), Failure> {
    match before.phase.as_str() {
        "stable" => eprintln!("no CA rotation is in progress: there is nothing to finish"),
        "renewed" => {
            let text =
                format!("The old CA will no longer be trusted.\n{}", locked_out(&before.clients));
            if how.yes {
                eprintln!("{text}");
            } else {
                confirmed(&text, "finish").await?;
            }
        }
        // Refused over there, with the reason.
        _ => {}
    }
    let ended = client.rotate_ca(v1::RotateCaRequest { finish: true, force: how.force });
    let ended = session.call("finish the CA rotation", ended).await?;
    print(session, &ended)
}

/// Whom the end of a rotation locks out.
fn locked_out(clients: &[String]) -> String {
    match clients {
        [] => "No known client still depends on it.".to_owned(),
        clients => format!(
            "These clients have no certificate from the new CA and WILL BE LOCKED OUT: {}.",
            clients.join(", ")
        ),
    }
}

fn print(session: &Session, status: &v1::CaStatus) -> Result<(), Failure> {
    output::print(session.global.output, status, table)
}

/// In one line, how far it is.
pub(super) fn progress(status: &v1::CaStatus) -> String {
    let what = match status.phase.as_str() {
        "trusting" => "the nodes are adding the new CA to their trusted CAs",
        "renewing" => "the nodes are getting certificates from the new CA",
        "renewed" => {
            "the nodes have certificates from the new CA; the old CA is trusted until \
             `clusterctl cluster ca rotate --finish`"
        }
        _ => "no rotation in progress",
    };
    match status.waiting_for.as_slice() {
        [] => format!("{}: {what}", status.phase),
        nodes => format!("{}: {what}; waiting for {}", status.phase, nodes.join(", ")),
    }
}

fn table(status: &v1::CaStatus) -> String {
    let other = match status.phase.as_str() {
        "trusting" => "next SHA-256",
        _ => "old SHA-256",
    };
    let clients = match status.clients.as_slice() {
        [] => String::new(),
        clients if status.phase == "trusting" => {
            format!("{} (to be renewed once the new CA signs)", clients.join(", "))
        }
        clients => {
            format!("{} (to be renewed: `clusterctl context renew`)", clients.join(", "))
        }
    };
    output::fields([
        ("phase", progress(status)),
        ("CA SHA-256", status.fingerprint.clone()),
        ("expires", output::from_now(status.expires_unix_s.saturating_mul(1000))),
        (other, or_dash(&status.other_fingerprint)),
        ("old clients", clients),
    ])
}
