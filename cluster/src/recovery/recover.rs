//! One survivor of a lost majority becomes a cluster again. For a stopped member's data folder.
//!
//! # Why it is another cluster
//!
//! The obvious way is to write a membership of one into the survivor's log and let it elect itself.
//! That is a second history under the same name: a majority that was not lost but cut off, or that
//! is repaired later, holds entries at the same indexes, accepts the survivor's votes and appends
//! (its certificates are good), hands out the same node ids and, with a higher term, overwrites
//! what the survivor acknowledged since. Records that shut the old members out would have to be
//! known to both sides, and to nodes that the survivor has never heard of.
//!
//! So the survivor's data goes into a cluster of its own: a new id, a new CA, a new Raft log. The id
//! stands in every certificate and both ends of every connection check it: the two can never be
//! members of one group, whatever comes back in which order. Of the old cluster there is either a
//! majority, and then it is the cluster as ever (without this node); or there is none, and then it
//! accepts no change any more. What no protocol can exclude is that a person recovers a node while
//! a majority lives on behind a broken network. Then both would own the VMs; therefore
//!
//! - it is refused unless nothing at all is heard of any other member,
//! - a person says that the machines of the dropped members are off and stay off,
//! - every VM that may run on them comes back stopped, for a person to start ([`crate::open::restore`]):
//!   all but those without HA of which a majority is known to have left them to the survivor.
//!
//! # What becomes of the folder
//!
//! The state (the whole log applied: nobody is left to commit the rest, and some of it was) goes
//! into `recover.hfb`, a backup; from it a cluster is made in `recovered/`, and given the secrets
//! that the old sealing key opens; then the old files and the new ones are exchanged (`open::swap`),
//! and the old ones kept in `before-recover-ID/`: the old database is only read. Interrupted before,
//! nothing has happened; in it, agents refuse the folder, and [`finish_recovery`] does the rest.

mod others;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto_types::record::Placement;
use proto_types::{Name, NodeId, VmId, keys};
use zeroize::Zeroizing;

use crate::config::ClusterConfig;
use crate::consensus::{Held, held, settled};
use crate::error::{InitError, OpenError};
use crate::identity::{Identity, SealedSecret, SealingKey};
use crate::machine::{Overlay, Read, Record, Table, check_level, decode, level};
use crate::node::backup;
use crate::open::restore::{Checked, Own, RestoreError, Restored, runs_on};
use crate::open::swap::{IDENTITY, RECOVERY};
use crate::open::{Opened, open};
use crate::recovery::rebuild;
use crate::storage::{FolderLock, Frozen, View, sync_dir};
use crate::tls::{Credentials, member_client};
use crate::types::Member;

pub use others::Heard;
use others::nobody_answers;

/// Rows that are read at once of a state with changes on top.
const PAGE: usize = 16;
const BACKUP: &str = "recover.hfb";

/// Why a node was not recovered. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// There is nothing to recover.
    #[error("{} belongs to no cluster; to start from a backup, use `clusterctl cluster restore`", .0.display())]
    NoMember(PathBuf),
    /// Others are up, or are not known to be gone.
    #[error(
        "other members of the old cluster may still be running: {}. Nothing was changed: recover \
         only if all other members are lost. Start this node's agent and check `clusterctl cluster \
         status`. If the others are too few for a quorum and cannot be brought back, power off \
         their machines (VMs keep running without an agent), stop anything else that listens at \
         these addresses, then try again", others::list(.0)
    )]
    Answers(Vec<Heard>),
    /// Its copy is too young to say who the others are.
    #[error("the copy in {} does not list this node as a member: the node never caught up after it \
        joined, or it was removed; recover another node, or restore a backup (`clusterctl cluster \
        restore FILE`); nothing was changed", .0.display())]
    Behind(PathBuf),
    /// Where the old cluster's files are to go.
    #[error("{} already exists: move it elsewhere; nothing was changed", .0.display())]
    Kept(PathBuf),
    /// The data folder.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The state cannot be read or written.
    #[error("{what}: {source}")]
    Io {
        /// What was done.
        what: String,
        /// Why it failed.
        #[source]
        source: io::Error,
    },
    /// The new cluster was not made.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl From<InitError> for RecoverError {
    fn from(error: InitError) -> Self {
        Self::Restore(error.into())
    }
}

fn failed(what: impl Into<String>) -> impl FnOnce(io::Error) -> RecoverError {
    let what = what.into();
    move |source| RecoverError::Io { what, source }
}

/// What would be recovered, and what is lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survey {
    /// The cluster's name.
    pub cluster_name: String,
    /// Its id.
    pub cluster_id: String,
    /// This node's id in it.
    pub node_id: NodeId,
    /// This node's name in it.
    pub node_name: String,
    /// The store's revision, the whole log applied.
    pub revision: u64,
    /// The last log entry that this node has: what others had after it is lost.
    pub last_index: u64,
    /// The last one that it knew to be committed: what is after it may never have been
    /// acknowledged, and is kept.
    pub committed_index: u64,
    /// The machine lost power while the agent ran: what had not reached the disk is lost as well.
    pub lost_tail: bool,
    /// It was being rebuilt, and its new copy has not caught up: what it had before is recovered.
    pub replaced: bool,
    /// Who is dropped.
    pub dropped: Vec<Member>,
    /// Those of them whose machine is on: it refused the connection, so VMs may still run there.
    pub powered: Vec<NodeId>,
}

/// A stopped member's locked data folder.
#[derive(Debug)]
pub struct Survivor {
    config: ClusterConfig,
    identity: Identity,
    db: Arc<Frozen>,
    survey: Survey,
    /// Held to the end: no agent opens the folder in between.
    _lock: FolderLock,
}

impl Survivor {
    /// Opens a data folder, and asks all other members whether they are there.
    ///
    /// # Errors
    /// [`RecoverError`]; [`RecoverError::Answers`] where one is.
    pub async fn find(config: ClusterConfig) -> Result<Self, RecoverError> {
        let folder = config.data_dir.clone();
        let member = lock_member(&folder)?;
        let (lock, identity) = member.ok_or_else(|| RecoverError::NoMember(folder.clone()))?;
        let boot = config.host.boot_id();
        // A copy that has not caught up may name no other member, and then none would be asked.
        let whole = rebuild::replaced(&folder).unwrap_or(folder);
        let opening = tokio::task::spawn_blocking(move || Frozen::open(&whole, &boot));
        let db = opening.await.map_err(|error| OpenError::Raft(error.to_string()))??;
        let db = Arc::new(db);
        let survey = Self::look(&config, &identity, &db).await?;
        Ok(Self { config, identity, db, survey, _lock: lock })
    }

    async fn look(
        config: &ClusterConfig,
        identity: &Identity,
        db: &Arc<Frozen>,
    ) -> Result<Survey, RecoverError> {
        let reading = db.clone();
        let read = tokio::task::spawn_blocking(move || {
            reading.view(|view| {
                let (held, state) = held(&reading.log(), view)?;
                check_level(level(&state)?).map_err(io::Error::other)?;
                Ok(held)
            })
        });
        let held = read.await.map_err(io::Error::other).and_then(|held| held);
        let held: Held = held.map_err(failed("the member's state cannot be read"))?;
        let me = identity.record.node_id;
        let members: Vec<Member> = held
            .members
            .into_iter()
            .map(|(id, node, voter)| Member {
                node_id: NodeId(id),
                name: node.name,
                api_address: node.api_address,
                enrol_address: node.enrol_address,
                voter,
                zone: node.zone,
                witness: node.witness,
            })
            .collect();
        let own = members.iter().find(|member| member.node_id == me);
        let own = own.ok_or_else(|| RecoverError::Behind(config.data_dir.clone()))?;
        let node_name = own.name.clone();
        let dropped: Vec<Member> =
            members.into_iter().filter(|member| member.node_id != me).collect();
        let powered = nobody_answers(config, identity, &dropped).await?;
        Ok(Survey {
            cluster_name: identity.record.cluster_name.clone(),
            cluster_id: identity.record.cluster_id.clone(),
            node_id: me,
            node_name,
            revision: held.revision,
            last_index: held.last,
            committed_index: held.committed,
            lost_tail: db.lost_tail,
            replaced: rebuild::replaced(&config.data_dir).is_some(),
            dropped,
            powered,
        })
    }

    /// What would be recovered, and what is lost.
    #[must_use]
    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// Makes this node a cluster of its own. An empty name: as the old one's. The folder can be
    /// opened by an agent afterwards.
    ///
    /// # Errors
    /// [`RecoverError`]
    pub async fn recover(self, cluster_name: &str) -> Result<Recovered, RecoverError> {
        let folder = self.config.data_dir.clone();
        let name = if cluster_name.is_empty() { &self.survey.cluster_name } else { cluster_name };
        name.parse::<Name>().map_err(InitError::from)?;
        let kept = RECOVERY.kept(&folder, &self.identity.record.cluster_id);
        if kept.exists() {
            return Err(RecoverError::Kept(kept));
        }
        // A person may have thought about it for long.
        look_again(&self.config, &self.identity, &self.survey).await?;
        let mut left = Unfinished(Some(folder.clone()));
        let (file, own, secrets) = self.export().await?;
        let checked = Checked::read(file, Some(own)).await?;
        let made = RECOVERY.made(&folder);
        match fs::remove_dir_all(&made) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed(format!("cannot empty {}", made.display()))(error));
            }
            _ => {}
        }
        let asking = self.config.clone();
        let config = ClusterConfig { data_dir: made.clone(), ..self.config };
        let cluster = match open(config).await? {
            Opened::Fresh(fresh) => {
                fresh.form(name, &self.survey.node_name, checked.level, Some(&checked)).await?
            }
            Opened::Member(_) => return Err(RecoverError::NoMember(made)),
        };
        let mut sealed = Ok(());
        for (name, clear) in &secrets {
            sealed = sealed.and(cluster.set_secret(name, clear, "recover").await);
        }
        let mut restored = checked.restored;
        restored.keys += secrets.len() as u64;
        restored.lost_secrets.retain(|name| !secrets.contains_key(name));
        let recovered = Recovered {
            cluster_id: cluster.cluster_id().to_owned(),
            cluster_name: cluster.cluster_name().to_owned(),
            ca_fingerprint: cluster.ca_fingerprint().to_owned(),
            kept,
            restored,
        };
        cluster.shutdown().await;
        sealed.map_err(io::Error::other).map_err(failed("cannot carry over the secrets"))?;
        // Read to its end, which took a while.
        drop(self.db);
        look_again(&asking, &self.identity, &self.survey).await?;
        left.0 = None;
        RECOVERY.swap(&folder, &recovered.kept).map_err(failed(UNFINISHED))?;
        Ok(recovered)
    }

    /// Writes the state as a backup, which has its name once it is whole and on the disk; and says
    /// which VMs are this node's, and what the secrets are.
    async fn export(&self) -> Result<(File, Own, Secrets), RecoverError> {
        let folder = self.config.data_dir.clone();
        let (db, record) = (self.db.clone(), self.identity.record.clone());
        let (id, name) = (self.survey.node_id, self.survey.node_name.clone());
        let lost_some = self.survey.lost_tail || self.survey.replaced;
        let shown = folder.join(BACKUP).display().to_string();
        let writing = tokio::task::spawn_blocking(move || {
            let partial = folder.join(format!("{BACKUP}.tmp"));
            remove(&partial)?;
            let mut options = File::options();
            let options = options.read(true).write(true).create_new(true).mode(0o600);
            let mut file = options.open(&partial)?;
            let (settled, secrets) = db.view(|view| {
                let (_, state) = held(&db.log(), view)?;
                let header = backup::header(&record, name, &state)?;
                let level = level(&state)?;
                backup::write(rows(&state, b""), &header, level, |piece| file.write_all(&piece))?;
                let secrets = opened(&state, &folder, &record.cluster_id)?;
                // What a power loss took from the log's end, or came after this copy, may have been acted on
                // already.
                let own = if lost_some {
                    BTreeMap::new()
                } else {
                    left_to(id, &settled(&db.log(), view)?)?
                };
                Ok((own, secrets))
            })?;
            file.sync_all()?;
            fs::rename(&partial, folder.join(BACKUP))?;
            sync_dir(&folder)?;
            Ok((file, Own { id, settled }, secrets))
        });
        let written = writing.await.map_err(io::Error::other).and_then(|written| written);
        written.map_err(failed(format!("cannot write {shown}")))
    }
}

/// Locks a stopped member's data folder. `None`: it is no member's.
pub(crate) fn lock_member(folder: &Path) -> Result<Option<(FolderLock, Identity)>, OpenError> {
    // To lock a folder makes it where there is none.
    if !folder.join(IDENTITY).exists() {
        return Ok(None);
    }
    let lock = FolderLock::take(folder)?;
    if folder.join("removed").exists() {
        return Err(OpenError::Removed { path: folder.to_owned() });
    }
    Ok(Identity::load(folder)?.map(|identity| (lock, identity)))
}

/// With what a stopped member asks the others.
pub(crate) fn own_tls(
    config: &ClusterConfig,
    identity: &Identity,
) -> Result<Arc<rustls::ClientConfig>, OpenError> {
    let unusable = |error: &dyn std::fmt::Display| OpenError::Unusable {
        path: config.data_dir.clone(),
        detail: error.to_string(),
    };
    let own =
        Credentials::new(&identity.pair, &identity.trusted).map_err(|error| unusable(&error))?;
    member_client(&own).map_err(|error| unusable(&error))
}

/// Asks once more. Who has come since is not gone, and whose machine was switched on since may be
/// there in a moment.
async fn look_again(
    config: &ClusterConfig,
    identity: &Identity,
    survey: &Survey,
) -> Result<(), RecoverError> {
    let powered = nobody_answers(config, identity, &survey.dropped).await?;
    let came = survey.dropped.iter().filter(|member| {
        powered.contains(&member.node_id) && !survey.powered.contains(&member.node_id)
    });
    let came: Vec<Heard> = came
        .map(|member| Heard {
            name: member.name.clone(),
            address: member.api_address.clone(),
            seen: "its machine was powered on during the recovery".to_owned(),
        })
        .collect();
    if came.is_empty() { Ok(()) } else { Err(RecoverError::Answers(came)) }
}

/// What a recovery has written before it exchanges files. It is removed where it does not come to
/// that: a cluster that was made and never used must not be found by a later one.
struct Unfinished(Option<PathBuf>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(folder) = self.0.take() {
            let _ = fs::remove_dir_all(RECOVERY.made(&folder));
            let _ = remove(&folder.join(BACKUP));
        }
    }
}

/// What a recovery made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The new cluster's id.
    pub cluster_id: String,
    /// Its name.
    pub cluster_name: String,
    /// SHA-256 of its new CA certificate's DER, hexadecimal.
    pub ca_fingerprint: String,
    /// Where the old one's files are.
    pub kept: PathBuf,
    /// What was taken over.
    pub restored: Restored,
}

/// The VMs that a state leaves to a node.
fn left_to(node: NodeId, state: &Overlay<'_, View<'_>>) -> io::Result<BTreeMap<String, VmId>> {
    let mut found = BTreeMap::new();
    for row in rows(state, keys::PLACEMENTS.as_bytes()) {
        let (key, value) = row?;
        if !key.starts_with(keys::PLACEMENTS.as_bytes()) {
            break;
        }
        let record: Record = decode(&value)?;
        // The VM of an unreadable placement is restored as stopped.
        let Ok(placement) = serde_json::from_slice::<Placement>(&record.value) else { continue };
        if runs_on(&placement, node) {
            found.insert(String::from_utf8_lossy(&key).into_owned(), placement.vm_id);
        }
    }
    Ok(found)
}

/// Secrets in the clear.
type Secrets = BTreeMap<Name, Zeroizing<Vec<u8>>>;

/// The secrets of a state that the folder's sealing key opens.
fn opened(state: &Overlay<'_, View<'_>>, folder: &Path, cluster_id: &str) -> io::Result<Secrets> {
    let mut found = Secrets::new();
    let key = match SealingKey::load(folder) {
        Ok(key) => key,
        Err(error) => {
            tracing::warn!(%error, "cannot carry over any secret");
            return Ok(found);
        }
    };
    for row in rows(state, keys::SECRETS.as_bytes()) {
        let (path, value) = row?;
        let path = String::from_utf8_lossy(&path);
        let Some(name) = path.strip_prefix(keys::SECRETS) else { break };
        let record: Record = decode(&value)?;
        let sealed: Option<SealedSecret> = serde_json::from_slice(&record.value).ok();
        let clear = sealed.and_then(|sealed| sealed.open(&key, cluster_id, &path));
        if let (Ok(name), Some(clear)) = (name.parse::<Name>(), clear) {
            found.insert(name, clear);
        }
    }
    Ok(found)
}

/// The rows of a state with changes on top, in order, from a key on.
fn rows<'a>(
    state: &'a Overlay<'_, View<'_>>,
    from: &[u8],
) -> impl Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>> + 'a {
    let (mut from, mut page) = (from.to_vec(), Vec::new().into_iter());
    std::iter::from_fn(move || {
        if let Some(row) = page.next() {
            return Some(Ok(row));
        }
        let found = match state.scan(Table::Data, &from, None, PAGE) {
            Ok(found) => found,
            Err(error) => return Some(Err(error)),
        };
        let (last, _) = found.last()?;
        from = [last.as_slice(), &[0]].concat();
        page = found.into_iter();
        page.next().map(Ok)
    })
}

const UNFINISHED: &str = "cannot replace the data directory's files; fix the cause, then run \
    `node-agent recover` again to resume";

/// Does the rest of a recovery that was interrupted while files were exchanged; where the old
/// cluster's files are. `None`: none was.
///
/// # Errors
/// [`RecoverError`]; it can be tried again.
pub fn finish_recovery(folder: &Path) -> Result<Option<PathBuf>, RecoverError> {
    if !RECOVERY.is_interrupted(folder) {
        return Ok(None);
    }
    let _lock = FolderLock::take(folder)?;
    RECOVERY.finish(folder).map(Some).map_err(failed(UNFINISHED))
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
