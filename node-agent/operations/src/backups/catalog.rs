//! The backups in a repository, from the tags of its snapshots.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proto::{Name, Reason, v1};
use serde::Deserialize;

use super::manifest::{CONFIGURATION, Label, PROOF, VM};
use super::repo::{Repo, named};
use super::{Backups, save};
use crate::failure::Failure;
use crate::store::Store;
use crate::task::TaskContext;

/// The end of the year 9999. A later time cannot be formatted.
const LATEST_UNIX_MS: u64 = 253_402_300_799_000;

/// A complete backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The ID of restic's snapshot.
    pub id: String,
    pub(crate) label: Label,
    /// When it last passed a verification.
    pub(crate) proven_unix_ms: Option<u64>,
}

/// Holdfast's snapshots in a repository.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// Newest first.
    pub(super) entries: Vec<Entry>,
    /// The snapshot with the last proof of each backup, by the backup's ID.
    pub(super) proofs: BTreeMap<String, String>,
    /// Incomplete backups and outdated proofs.
    pub(super) leftovers: Vec<String>,
}

/// The names of the cluster's VMs, by UUID.
#[derive(Debug)]
pub(super) struct VmNames(BTreeMap<String, String>);

impl VmNames {
    pub(super) async fn read(store: &Store) -> Result<Self, Failure> {
        let (placements, _) = store.readable_placements(store.freshest()).await?;
        let names = placements.iter().map(|(vm, it)| (it.value.vm_id.to_string(), vm.to_string()));
        Ok(Self(names.collect()))
    }

    pub(super) fn name_of(&self, uuid: &str) -> Option<&str> {
        self.0.get(uuid).map(String::as_str)
    }

    pub(super) fn uuid_of(&self, vm: &str) -> Option<&str> {
        self.0.iter().find(|(_, name)| name.as_str() == vm).map(|(uuid, _)| uuid.as_str())
    }
}

/// An element of `restic snapshots --json`.
#[derive(Deserialize)]
struct Snapshot {
    id: String,
    tags: Option<Vec<String>>,
    /// Since restic 0.17.
    summary: Option<Summary>,
}

#[derive(Deserialize)]
struct Summary {
    total_files_processed: Option<u64>,
}

impl Entry {
    pub(crate) fn short_id(&self) -> &str {
        self.id.get(..8).unwrap_or(&self.id)
    }

    pub fn describe(&self, repo: &Name) -> v1::Backup {
        let label = &self.label;
        let disks = label.disks.iter().map(|disk| v1::BackupDiskInfo {
            index: disk.index,
            image: disk.image.clone(),
            size_bytes: disk.size_bytes,
        });
        v1::Backup {
            id: self.short_id().to_owned(),
            repo: repo.to_string(),
            kind: label.kind.clone(),
            vm: label.vm.clone(),
            vm_uuid: label.vm_uuid.clone(),
            cluster: label.cluster.clone(),
            at_unix_ms: label.at_unix_ms,
            consistency: label.consistency.clone(),
            disks: disks.collect(),
            size_bytes: label.disks.iter().map(|it| it.size_bytes).fold(0, u64::saturating_add),
            job: label.job.clone(),
            proven_unix_ms: self.proven_unix_ms,
        }
    }
}

impl Snapshot {
    fn tag(&self, prefix: &str) -> Option<&str> {
        self.tags.as_ref()?.iter().find_map(|tag| tag.strip_prefix(prefix))
    }

    fn label(&self) -> Option<Label> {
        let json = URL_SAFE_NO_PAD.decode(self.tag("label=")?).ok()?;
        serde_json::from_slice::<Label>(&json).ok().filter(|it| it.at_unix_ms <= LATEST_UNIX_MS)
    }

    fn is_complete(&self) -> bool {
        let expected = self.tag("files=").and_then(|count| count.parse::<u64>().ok());
        let saved = self.summary.as_ref().and_then(|summary| summary.total_files_processed);
        saved.is_none() || saved >= expected
    }
}

/// The tags of a snapshot with so many files, as restic's `--tag` takes them.
pub(super) fn tags(label: &Label, files: u64) -> Result<String, Failure> {
    let json = serde_json::to_vec(label).map_err(Failure::internal)?;
    let subject = if label.kind == VM { format!("vm={}", label.vm) } else { label.kind.clone() };
    Ok(format!("holdfast,{subject},files={files},label={}", URL_SAFE_NO_PAD.encode(json)))
}

impl Catalog {
    /// Takes no lock, so it also works during a prune and on a full repository.
    pub(super) async fn read(repo: &Repo, task: Option<&TaskContext>) -> Result<Self, Failure> {
        let output =
            repo.run(&["snapshots", "--json", "--no-lock", "--tag=holdfast"], task).await?;
        Self::parse(&output).map_err(|error| {
            let cause = format!("cannot read the snapshots of repository `{}`: {error}", repo.name);
            Failure::new(Reason::RepoUnavailable, cause)
        })
    }

    fn parse(output: &[u8]) -> serde_json::Result<Self> {
        let snapshots: Option<Vec<Snapshot>> = serde_json::from_slice(output)?;
        let labelled = snapshots.into_iter().flatten().filter_map(|it| Some((it.label()?, it)));
        let mut labelled: Vec<(Label, Snapshot)> = labelled.collect();
        labelled.sort_by_key(|(label, _)| Reverse(label.at_unix_ms));
        let mut catalog = Self::default();
        let mut proofs: BTreeMap<String, (String, u64)> = BTreeMap::new();
        for (label, snapshot) in labelled {
            if !snapshot.is_complete() || proofs.contains_key(&label.proves) {
                catalog.leftovers.push(snapshot.id);
            } else if label.kind == PROOF && !label.proves.is_empty() {
                proofs.insert(label.proves, (snapshot.id, label.at_unix_ms));
            } else if label.kind == VM || label.kind == CONFIGURATION {
                catalog.entries.push(Entry { id: snapshot.id, label, proven_unix_ms: None });
            }
        }
        for entry in &mut catalog.entries {
            if let Some((id, at_unix_ms)) = proofs.remove(&entry.id) {
                entry.proven_unix_ms = Some(at_unix_ms);
                catalog.proofs.insert(entry.id.clone(), id);
            }
        }
        catalog.leftovers.extend(proofs.into_values().map(|(id, _)| id));
        Ok(catalog)
    }
}

/// The complete backups, newest first.
pub async fn entries(repo: &Repo) -> Result<Vec<Entry>, Failure> {
    Ok(Catalog::read(repo, None).await?.entries)
}

/// The VM's backup whose ID begins with `id`, or else its newest one at or before a time.
///
/// A VM that is `present` has the backups with its UUID, under any name. Only `id` selects the backup
/// of another VM that had its name. Without such a VM the name decides, and this cluster's backups
/// come first, because another cluster may save a different VM with this name here.
pub async fn find(
    repo: &Repo,
    (vm, present): (&Name, Option<proto::VmId>),
    id: &str,
    at_unix_ms: Option<u64>,
) -> Result<Entry, Failure> {
    let present = present.map(|id| id.to_string());
    let is_own = |label: &Label| present.as_ref() == Some(&label.vm_uuid);
    let mut found = entries(repo).await?;
    found.retain(|Entry { label, .. }| {
        let in_time = at_unix_ms.is_none_or(|at| label.at_unix_ms <= at);
        label.kind == VM && (is_own(label) || label.vm == vm.as_str()) && in_time
    });
    if !id.is_empty() {
        return by_id(repo, &found, id).cloned();
    }
    let newest = if present.is_some() {
        found.iter().find(|entry| is_own(&entry.label))
    } else {
        found.iter().find(|entry| entry.label.cluster_id == repo.cluster_id).or(found.first())
    };
    newest.cloned().ok_or_else(|| {
        let when = if at_unix_ms.is_some() { " at or before that time" } else { "" };
        let failure = not_found(repo, &format!("of VM `{vm}`{when}"));
        match found.first() {
            Some(other) => failure.with_remedy(format!(
                "another VM had this name; to use that VM's data, add `--id {}`",
                other.short_id()
            )),
            None => failure,
        }
    })
}

pub(super) fn by_id<'a>(repo: &Repo, entries: &'a [Entry], id: &str) -> Result<&'a Entry, Failure> {
    let mut found = entries.iter().filter(|entry| !id.is_empty() && entry.id.starts_with(id));
    match (found.next(), found.next()) {
        (Some(entry), None) => Ok(entry),
        (None, _) => Err(not_found(repo, &format!("`{id}`"))),
        (Some(first), Some(second)) => {
            let cause = format!("`{id}` matches both {} and {}", first.id, second.id);
            Err(Failure::new(Reason::InvalidArgument, cause).with_remedy("give more digits"))
        }
    }
}

fn not_found(repo: &Repo, which: &str) -> Failure {
    let name = &repo.name;
    Failure::new(Reason::BackupNotFound, format!("repository `{name}` has no backup {which}"))
        .with_remedy(format!("see `clusterctl backup list --repo {name}`"))
}

/// Reads the repositories side by side. One that fails is an error only if the request names it.
pub async fn list(
    backups: &Backups,
    request: &v1::ListBackupsRequest,
) -> Result<v1::BackupList, Failure> {
    let names: Vec<String> = match request.repo.as_str() {
        "" => backups.store.backups().await?.repos.keys().map(ToString::to_string).collect(),
        name => vec![name.to_owned()],
    };
    let mut list = v1::BackupList::default();
    // Each restic takes some 60 MiB for its key.
    for names in names.chunks(8) {
        let reads: Vec<_> = names.iter().map(|name| described(backups, name)).collect();
        let results = futures::future::join_all(reads).await;
        for (repo, result) in names.iter().cloned().zip(results) {
            match result {
                Ok(found) => list.backups.extend(found),
                Err(failure) if !request.repo.is_empty() => return Err(failure),
                Err(failure) => {
                    list.unreachable.push(v1::BackupRepoError { repo, error: failure.to_string() });
                }
            }
        }
    }
    let vms = VmNames::read(&backups.store).await?;
    let present = vms.uuid_of(&request.vm);
    list.backups.retain(|backup| match present {
        Some(uuid) => backup.vm_uuid == uuid,
        None => request.vm.is_empty() || backup.vm == request.vm,
    });
    // Clients restore to the listed name, and another VM may have the saved name by now.
    for backup in &mut list.backups {
        if let Some(name) = vms.name_of(&backup.vm_uuid) {
            backup.vm = name.to_owned();
        }
    }
    list.backups.sort_by_key(|backup| Reverse(backup.at_unix_ms));
    Ok(list)
}

async fn described(backups: &Backups, name: &str) -> Result<Vec<v1::Backup>, Failure> {
    let repo = named(backups, name).await?;
    Ok(describe_all(&repo, &entries(&repo).await?))
}

pub(super) fn describe_all(repo: &Repo, entries: &[Entry]) -> Vec<v1::Backup> {
    entries.iter().map(|entry| entry.describe(&repo.name)).collect()
}

/// Records in the repository that a backup passed a verification.
pub(crate) async fn note_proof(
    repo: &Repo,
    task: &TaskContext,
    entry: &Entry,
    at_unix_ms: u64,
) -> Result<(), Failure> {
    let label = Label { proves: entry.id.clone(), ..label(repo, PROOF, at_unix_ms) };
    save::files(repo, task, &label, &[]).await.map(drop)
}

/// The label of a new snapshot of this cluster.
pub(super) fn label(repo: &Repo, kind: &str, at_unix_ms: u64) -> Label {
    let (cluster, cluster_id) = (repo.cluster.clone(), repo.cluster_id.clone());
    Label { kind: kind.to_owned(), cluster, cluster_id, at_unix_ms, ..Label::default() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn snapshot(id: &str, at_unix_ms: u64, proves: &str, files: Option<u64>) -> Value {
        let kind = if proves.is_empty() { VM } else { PROOF }.to_owned();
        let label = Label { kind, at_unix_ms, proves: proves.to_owned(), ..Label::default() };
        let tags = tags(&label, 5).unwrap();
        let summary = files.map(|files| json!({ "total_files_processed": files }));
        json!({ "id": id, "tags": tags.split(',').collect::<Vec<_>>(), "summary": summary })
    }

    #[test]
    fn only_complete_backups_are_listed_each_with_its_last_proof() {
        let snapshots = json!([
            snapshot("old", 1, "", None),
            snapshot("new", 2, "", Some(5)),
            snapshot("short", 3, "", Some(4)),
            snapshot("first proof", 4, "old", None),
            snapshot("second proof", 5, "old", None),
            snapshot("orphan", 6, "gone", None),
            { "id": "foreign", "tags": ["holdfast"] },
        ]);
        let catalog = Catalog::parse(snapshots.to_string().as_bytes()).unwrap();
        let listed = catalog.entries.iter().map(|entry| (entry.id.as_str(), entry.proven_unix_ms));
        assert_eq!(listed.collect::<Vec<_>>(), [("new", None), ("old", Some(5))]);
        assert_eq!(catalog.leftovers, ["first proof", "short", "orphan"]);
        assert!(Catalog::parse(b"null\n").unwrap().entries.is_empty());
    }
}
