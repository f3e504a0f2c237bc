//! Adds, lists and removes repositories. Their secrets are cluster secrets.

use std::path::Path;

use cluster::SECRET_MAX;
use proto::documents::parse::check;
use proto::documents::{BackupRepoSpec, BackupsDocument, backup_repo_kind};
use proto::{Name, Reason, v1};
use zeroize::Zeroizing;

use super::catalog::{self, Entry};
use super::repo::{Repo, cache_directory, not_found, trimmed};
use super::{Backups, coverage, location};
use crate::access::Caller;
use crate::documents::backups::edit;
use crate::failure::Failure;

/// How the names of the secrets that `create` stores begin.
const SECRET_PREFIX: &str = "backup-repo-";

pub async fn list(backups: &Backups) -> Result<v1::BackupRepoList, Failure> {
    let document = backups.store.backups().await?;
    let repos = document.repos.iter().map(|(name, spec)| describe(&document, name, spec));
    Ok(v1::BackupRepoList { repos: repos.collect() })
}

fn describe(document: &BackupsDocument, name: &Name, spec: &BackupRepoSpec) -> v1::BackupRepo {
    v1::BackupRepo {
        name: name.to_string(),
        kind: backup_repo_kind(&spec.url).unwrap_or_default().to_owned(),
        url: spec.url.clone(),
        user: spec.user.clone().unwrap_or_default(),
        notes: spec.notes.clone(),
        jobs: jobs_of(document, name),
    }
}

fn jobs_of(document: &BackupsDocument, repo: &Name) -> Vec<String> {
    let jobs = document.jobs.iter().filter(|(_, job)| job.repo == *repo);
    jobs.map(|(name, _)| name.to_string()).collect()
}

/// Stores nothing unless restic could initialize or open the repository.
pub async fn create(
    backups: &Backups,
    caller: &Caller,
    mut request: v1::CreateBackupRepoRequest,
) -> Result<v1::CreateBackupRepoResponse, Failure> {
    let password = Zeroizing::new(std::mem::take(&mut request.password));
    let secret = Zeroizing::new(std::mem::take(&mut request.secret));
    let (password, secret) = (trimmed(&password), trimmed(&secret));
    if password.len().max(secret.len()) > SECRET_MAX {
        return Err(invalid(format!("a password or a key has at most {SECRET_MAX} bytes")));
    }
    let name = request.name.parse::<Name>().map_err(invalid)?;
    let spec = spec_of(backups, &name, request, !secret.is_empty())?;
    let add = |document: &mut BackupsDocument| {
        if document.repos.insert(name.clone(), spec.clone()).is_some() {
            let cause = format!("backup repository `{name}` already exists");
            return Err(Failure::new(Reason::AlreadyExists, cause));
        }
        check(&*document).map_err(invalid)
    };
    let mut document = backups.store.backups().await?;
    add(&mut document)?;
    let repo = Repo::new(backups, &name, &spec, password, secret)?;
    let doubts = location::check(&spec).await?;
    let existing = initialize(&repo).await?;

    let stored = async {
        store_secret(backups, caller, &spec.password_secret, password).await?;
        if let Some(secret_name) = &spec.secret {
            store_secret(backups, caller, secret_name, secret).await?;
        }
        edit(&backups.documents, caller, add).await
    };
    if let Err(failure) = stored.await {
        delete_secrets(backups, caller, &spec).await;
        return Err(failure);
    }
    if let Some(entries) = &existing {
        coverage::reconcile(&backups.store, &name, &catalog::describe_all(&repo, entries)).await;
    }
    let mut warnings = vec![
        "Keep the password outside the cluster too. Without it no backup can be read, and \
         `cluster backup` does not restore it."
            .to_owned(),
    ];
    if spec.url.starts_with('/') {
        warnings.push(format!("Every node needs the same storage mounted at {}.", spec.url));
    }
    warnings.extend(doubts);
    let repo = Some(describe(&document, &name, &spec));
    Ok(v1::CreateBackupRepoResponse { repo, initialized: existing.is_none(), warnings })
}

fn spec_of(
    backups: &Backups,
    name: &Name,
    request: v1::CreateBackupRepoRequest,
    has_secret: bool,
) -> Result<BackupRepoSpec, Failure> {
    // The URL is not quoted, because it may contain a password.
    if backup_repo_kind(&request.url).is_none() {
        return Err(invalid("the repository's URL is not supported").with_remedy(
            "write /PATH, sftp:USER@HOST:/PATH, s3:https://HOST/BUCKET or rest:https://HOST/PATH, \
             without a password in it",
        ));
    }
    let (config, path) = (&backups.config, Path::new(&request.url));
    let is_own = path.starts_with(&config.data_dir) || path.starts_with(&config.run_dir);
    if is_own || config.tree.holds(path) {
        let cause = format!("{} is in one of the agent's own directories", request.url);
        return Err(invalid(cause).with_remedy("choose another directory"));
    }
    // Random, so that a request never overwrites the secrets of another.
    let unique = uuid::Uuid::new_v4().as_fields().0;
    let secret = |what: &str| {
        let secret = format!("{SECRET_PREFIX}{:.32}-{unique:08x}-{what}", name.as_str());
        secret.parse::<Name>().map_err(Failure::internal)
    };
    let given = |text: &str| Some(trimmed(text).to_owned()).filter(|text| !text.is_empty());
    Ok(BackupRepoSpec {
        password_secret: secret("password")?,
        secret: has_secret.then(|| secret("key")).transpose()?,
        user: given(&request.user),
        host_key: given(&request.host_key),
        region: given(&request.region),
        ca_file: given(&request.ca_file),
        url: request.url,
        notes: request.notes,
    })
}

/// Returns the backups if the repository existed. restic never initializes over one.
async fn initialize(repo: &Repo) -> Result<Option<Vec<Entry>>, Failure> {
    match repo.run(&["init", "--no-lock"], None).await {
        Ok(_) => Ok(None),
        Err(failure) if failure.cause().contains("already") => {
            catalog::entries(repo).await.map(Some)
        }
        Err(failure) => Err(failure),
    }
}

/// The repository's data stays.
pub async fn delete(backups: &Backups, caller: &Caller, name: &Name) -> Result<(), Failure> {
    let spec = backups.store.backups().await?.repos.remove(name);
    let remove = |document: &mut BackupsDocument| {
        let jobs = jobs_of(document, name);
        if !jobs.is_empty() {
            let cause = format!("backup repository `{name}` is used by job {}", jobs.join(", "));
            return Err(Failure::new(Reason::InUse, cause).with_remedy("delete the job first"));
        }
        document.repos.remove(name).map(drop).ok_or_else(|| not_found(name.as_str()))
    };
    edit(&backups.documents, caller, remove).await?;
    if let Some(spec) = &spec {
        delete_secrets(backups, caller, spec).await;
    }
    coverage::reconcile(&backups.store, name, &[]).await;
    // Other nodes remove theirs when their agents start.
    let _ = tokio::fs::remove_dir_all(cache_directory(backups, name)).await;
    Ok(())
}

async fn store_secret(
    backups: &Backups,
    caller: &Caller,
    name: &Name,
    text: &str,
) -> Result<(), Failure> {
    Ok(backups.store.cluster().set_secret(name, text.as_bytes(), &caller.user).await?)
}

/// Deletes the secrets that `create` stored for `spec`, unless a repository uses them.
async fn delete_secrets(backups: &Backups, caller: &Caller, spec: &BackupRepoSpec) {
    let Ok(document) = backups.store.backups().await else { return };
    for name in [Some(&spec.password_secret), spec.secret.as_ref()] {
        let Some(name) = name else { continue };
        let is_used = document
            .repos
            .values()
            .any(|repo| repo.password_secret == *name || repo.secret.as_ref() == Some(name));
        if name.as_str().starts_with(SECRET_PREFIX)
            && !is_used
            && let Err(error) = backups.store.cluster().delete_secret(name, &caller.user).await
        {
            tracing::debug!(%error, "a repository's secret is not deleted");
        }
    }
}

fn invalid(cause: impl std::fmt::Display) -> Failure {
    Failure::new(Reason::InvalidArgument, cause)
}
