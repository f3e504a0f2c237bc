//! `clusterctl backup repo`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use proto::v1;

use super::values::{self, Keep};
use super::{REPO_LIMIT, client, follow};
use crate::connect::Session;
use crate::failure::{Exit, Failure, printable};
use crate::terminal::confirmed;
use crate::{input, output};

const S3: &str = "S3";
const SFTP: &str = "SFTP";
const REST: &str = "REST server";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List repositories
    #[command(visible_alias = "ls", after_help = "Examples:\n  clusterctl backup repo list")]
    List,
    /// Add a restic repository: initialize an empty location, or open an existing repository
    ///
    /// The cluster stores the password and the credentials encrypted. Keep the password outside the
    /// cluster too: without it, no backup can be read.
    #[command(after_help = "Examples:
  clusterctl backup repo create nas --url /mnt/nas/backups --password-file restic.pw
  clusterctl backup repo create offsite --url s3:https://s3.example.org/backups --password-file restic.pw --access-key-id holdfast --secret-key-file s3.key
  clusterctl backup repo create box --url sftp:backup@box.example.org:/srv/restic --password-file restic.pw --ssh-key-file id_ed25519 --known-hosts-file box.hosts
  clusterctl backup repo create vault --url rest:https://vault.example.org:8000/prod --password-file restic.pw --rest-user prod --rest-password-file rest.pw")]
    Create(Box<Create>),
    /// Remove a repository and its secrets from the cluster, keeping its data
    #[command(visible_alias = "rm", after_help = "Examples:\n  clusterctl backup repo delete nas")]
    Delete {
        /// Name of the repository
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Check a repository for damage
    #[command(after_help = "Examples:\n  clusterctl backup repo check nas --read-data")]
    Check {
        /// Name of the repository
        name: String,
        /// Also download and verify all data
        #[arg(long)]
        read_data: bool,
    },
    /// Free the space that no backup uses, and optionally delete old backups first
    ///
    /// Without a --keep option, no complete backup is deleted.
    #[command(after_help = "Examples:
  clusterctl backup repo prune nas
  clusterctl backup repo prune nas --vm web --keep-last 3 --keep-monthly 6 --dry-run")]
    Prune {
        /// Name of the repository
        name: String,
        /// Apply the retention only to this VM's backups
        #[arg(long)]
        vm: Option<String>,
        /// Apply the retention only to this job's backups
        #[arg(long)]
        job: Option<String>,
        /// Only report what would be deleted
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        keep: Keep,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Name of the repository
    name: String,
    /// /PATH, sftp:USER@HOST:/PATH, sftp://USER@HOST:PORT//PATH, s3:URL or rest:URL
    #[arg(long)]
    url: String,
    /// File with the password that encrypts the repository, or `-` for standard input
    #[arg(long, value_name = "FILE")]
    password_file: PathBuf,
    /// S3 and REST: PEM file, at this path on every node, with the CA of the server's certificate
    #[arg(long, value_name = "PATH")]
    ca_file: Option<String>,
    /// Free-form notes
    #[arg(long)]
    notes: Option<String>,

    /// Access key ID
    #[arg(long, value_name = "ID", requires = "secret_key_file", help_heading = S3)]
    access_key_id: Option<String>,
    /// File with the secret access key
    #[arg(long, value_name = "FILE", requires = "access_key_id", group = "secret", help_heading = S3)]
    secret_key_file: Option<PathBuf>,
    /// Region of the bucket
    #[arg(long, help_heading = S3)]
    region: Option<String>,

    /// File with a private SSH key that has no passphrase
    #[arg(long, value_name = "FILE", group = "secret", help_heading = SFTP)]
    ssh_key_file: Option<PathBuf>,
    /// File with the server's public key, or with the output of `ssh-keyscan HOST`
    #[arg(long, value_name = "FILE", help_heading = SFTP)]
    known_hosts_file: Option<PathBuf>,

    /// User name
    #[arg(long, value_name = "USER", requires = "rest_password_file", help_heading = REST)]
    rest_user: Option<String>,
    /// File with that user's password
    #[arg(long, value_name = "FILE", requires = "rest_user", group = "secret", help_heading = REST)]
    rest_password_file: Option<PathBuf>,
}

pub(super) async fn run(session: &Session, command: Command) -> Result<(), Failure> {
    let mut client = client(session);
    let format = session.global.output;
    match command {
        Command::List => {
            let list = client.list_repos(v1::ListBackupReposRequest {});
            let list = session.call("list backup repositories", list).await?;
            output::print(format, &list, |list| table(&list.repos))
        }
        Command::Create(flags) => {
            let what = format!("create backup repository {}", flags.name);
            let request = message(*flags)?;
            let created =
                session.call_within(REPO_LIMIT, &what, client.create_repo(request)).await?;
            for warning in &created.warnings {
                eprintln!("warning: {}", printable(warning));
            }
            output::print(format, &created, |created| {
                let how =
                    if created.initialized { "initialized a new" } else { "opened an existing" };
                format!("{how} repository\n{}", table(created.repo.as_slice()))
            })
        }
        Command::Delete { name, yes } => {
            if !yes {
                let text = format!(
                    "The cluster will forget repository {name}, its password and its \
                     credentials.\nThe data stays, but only your own copy of the password can \
                     open it."
                );
                confirmed(&text, "delete").await?;
            }
            let what = format!("delete backup repository {name}");
            let deleted = client.delete_repo(v1::DeleteBackupRepoRequest { name });
            let deleted = session.call(&what, deleted).await?;
            output::print(format, &deleted, |_| format!("done: {what}; its data stays"))
        }
        Command::Check { name, read_data } => {
            let what = format!("check backup repository {name}");
            let request = v1::CheckBackupRepoRequest { name, read_data };
            follow(session, &what, client.check_repo(request)).await
        }
        Command::Prune { name, vm, job, dry_run, yes, keep } => {
            let keep = keep.message();
            if keep.is_some() && !dry_run && !yes {
                let text = format!(
                    "Backups of {}{} in {name} will be deleted permanently, except: {}.",
                    vm.as_ref().map_or_else(|| "every VM".to_owned(), |vm| format!("vm {vm}")),
                    job.as_ref().map(|job| format!(" by job {job}")).unwrap_or_default(),
                    values::retention(keep),
                );
                confirmed(&text, "prune").await?;
            }
            let verb = if dry_run { "plan the prune of" } else { "prune" };
            let what = format!("{verb} backup repository {name}");
            let (vm, job) = (vm.unwrap_or_default(), job.unwrap_or_default());
            let request = v1::PruneBackupsRequest { repo: name, vm, job, keep, dry_run };
            follow(session, &what, client.prune(request)).await
        }
    }
}

fn message(flags: Create) -> Result<v1::CreateBackupRepoRequest, Failure> {
    let password = read(&flags.password_file)?;
    let secret = match (flags.ssh_key_file, flags.secret_key_file.or(flags.rest_password_file)) {
        (Some(file), _) => read_lines(&file)?,
        (None, Some(file)) => read(&file)?,
        (None, None) => String::new(),
    };
    let host_key = flags.known_hosts_file.as_deref().map(read_lines).transpose()?;
    // Viewers can read the host key.
    if host_key.as_ref().is_some_and(|key| key.contains("PRIVATE KEY")) {
        return Err(Failure::new(Exit::Usage, "the file of --known-hosts-file has a private key")
            .remedy("give the server's public key, or the output of `ssh-keyscan HOST`"));
    }
    Ok(v1::CreateBackupRepoRequest {
        name: flags.name,
        url: flags.url,
        password,
        user: flags.access_key_id.or(flags.rest_user).unwrap_or_default(),
        secret,
        host_key: host_key.unwrap_or_default(),
        region: flags.region.unwrap_or_default(),
        ca_file: flags.ca_file.unwrap_or_default(),
        notes: flags.notes.unwrap_or_default(),
    })
}

/// The text without white space around it. restic reads a password file in the same way, so the
/// same file opens the repository with both programs.
fn read(file: &Path) -> Result<String, Failure> {
    let text = input::text(file, input::KEY_MAX)?;
    if text.trim().is_empty() {
        let what = format!("cannot read a key or password from {}", output::source(file));
        return Err(Failure::new(Exit::Usage, what).why("it is empty"));
    }
    Ok(text.trim().to_owned())
}

/// OpenSSH needs Unix line endings, also after the last line.
fn read_lines(file: &Path) -> Result<String, Failure> {
    Ok(read(file)?.replace("\r\n", "\n") + "\n")
}

fn table(repos: &[v1::BackupRepo]) -> String {
    let rows = repos.iter().map(|it| {
        let (jobs, notes) = (it.jobs.join(","), printable(&it.notes));
        let url = printable(&it.url);
        [it.name.clone(), it.kind.clone(), url, output::or_dash(&jobs), output::or_dash(&notes)]
    });
    output::columns(["REPO", "KIND", "URL", "JOBS", "NOTES"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_read_as_editors_save_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{feff}two words \r\n").unwrap();
        assert_eq!(read(file.path()).unwrap(), "two words");
        std::fs::write(file.path(), "BEGIN\r\nEND").unwrap();
        assert_eq!(read_lines(file.path()).unwrap(), "BEGIN\nEND\n");
        std::fs::write(file.path(), "\r\n").unwrap();
        assert!(read(file.path()).unwrap_err().to_string().contains("it is empty"));
    }
}
