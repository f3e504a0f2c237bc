//! `clusterctl container registry`: how the nodes reach OCI registries.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use proto::v1;
use proto::v1::container_images_client::ContainerImagesClient;

use crate::commands::vm::cloud_init::prompt;
use crate::connect::Session;
use crate::failure::{Exit, Failure, printable};
use crate::input;
use crate::output::{self, or_dash, yes};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the registries that have credentials or settings
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl container registry list")]
    List,
    /// Store a registry's credentials and settings, or replace all of them
    ///
    /// With --user, the password or token is read from standard input, or asked for on a terminal.
    /// It is stored as a cluster secret.
    #[command(
        visible_alias = "login",
        after_help = "Examples:
  clusterctl container registry login docker.io --user ann
  clusterctl container registry set ghcr.io --user ann --shared < token.txt
  clusterctl container registry set registry.example.org:5000 --ca-file ca.pem"
    )]
    Set(Settings),
    /// Delete a registry's credentials and settings
    #[command(
        visible_alias = "rm",
        alias = "logout",
        after_help = "Examples:\n  clusterctl container registry delete ghcr.io"
    )]
    Delete {
        /// Host name of the registry, with its port if that is not 443
        host: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Host name of the registry, with its port if that is not 443
    host: String,
    /// User to log in as [default: none]
    #[arg(short, long, alias = "username", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// File with the password or token, or `-` for standard input
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    /// The same as `--password-file -`
    #[arg(long, requires = "user", conflicts_with = "password_file")]
    password_stdin: bool,
    /// PEM file with the CAs that verify the registry [default: the node's CAs]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Accept HTTP and unverified certificates. WARNING: others on the network can then read the
    /// password and replace images
    #[arg(long, conflicts_with = "ca_file")]
    insecure: bool,
    /// Let users who have only grants pull from the registry
    #[arg(long)]
    shared: bool,
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = ContainerImagesClient::new(session.channel.clone());
    let format = session.global.output;
    match command {
        Command::List => {
            let listed = client.list_registries(v1::ListRegistriesRequest {});
            let listed = session.call("list registries", listed).await?;
            output::print(format, &listed, |listed| table(&listed.registries))
        }
        Command::Set(settings) => {
            let what = format!("set registry {}", settings.host);
            let registry = session.call(&what, client.set_registry(settings.request()?)).await?;
            output::print(format, &registry, |_| format!("done: {what}"))
        }
        Command::Delete { host } => {
            let what = format!("delete registry {host}");
            let deleted = client.delete_registry(v1::DeleteRegistryRequest { host });
            let deleted = session.call(&what, deleted).await?;
            output::print(format, &deleted, |_| format!("done: {what}"))
        }
    }
}

impl Settings {
    fn request(self) -> Result<v1::SetRegistryRequest, Failure> {
        let ca_pem = self.ca_file.as_deref().map(|file| input::text(file, input::FILE_MAX));
        Ok(v1::SetRegistryRequest {
            ca_pem: ca_pem.transpose()?.unwrap_or_default(),
            password: if self.user.is_some() { self.password()? } else { String::new() },
            host: self.host,
            user: self.user.unwrap_or_default(),
            insecure: self.insecure,
            shared: self.shared,
        })
    }

    fn password(&self) -> Result<String, Failure> {
        let text = match &self.password_file {
            Some(file) => input::text(file, input::KEY_MAX)?,
            None if !self.password_stdin && std::io::stdin().is_terminal() => prompt("Password: ")?,
            None => input::text(Path::new("-"), input::KEY_MAX)?,
        };
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err(Failure::new(Exit::Usage, format!("cannot set registry {}", self.host))
                .why("the password is empty")
                .remedy("pass it on standard input, or leave out --user")),
            password => Ok(password.to_owned()),
        }
    }
}

fn table(registries: &[v1::Registry]) -> String {
    let rows = registries.iter().map(|registry| {
        let trust = match (registry.insecure, registry.own_ca) {
            (true, _) => "none or not verified",
            (false, true) => "own CA",
            (false, false) => "node's CAs",
        };
        let user = or_dash(&printable(&registry.user));
        [printable(&registry.host), user, trust.to_owned(), yes(registry.shared)]
    });
    output::columns(["REGISTRY", "USER", "TLS", "SHARED"], rows)
}
