//! Reading and writing records: in the store, or below feature level 2 in the data directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use cluster::{Consistency, Txn};
use futures::future::BoxFuture;
use proto::{Reason, Revision, keys};
use tokio::task::spawn_blocking;

use super::record::{Record, Resources};
use super::{Operation, Operations};
use crate::failure::Failure;
use crate::store::json;

/// Where a record is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// `locked`: the VM's lock belongs to the record at this revision.
    Store {
        revision: Revision,
        locked: bool,
    },
    File,
    /// Nowhere, because there is no space for it.
    Memory,
}

impl Place {
    pub(super) fn of(record: &Record, revision: Revision) -> Self {
        Self::Store { revision, locked: record.locked }
    }
}

impl Operations {
    fn directory(&self) -> PathBuf {
        self.store.cluster().data_dir().join("operations")
    }

    /// The readable records of the cluster, and this node's files.
    pub(super) async fn records(
        &self,
        consistency: Consistency,
    ) -> Result<Vec<(Record, Place)>, Failure> {
        let kvs = self.store.cluster().range(keys::OPERATIONS, "", 0, consistency).await?.kvs;
        let directory = self.directory();
        let mut records = spawn_blocking(move || read_files(&directory)).await?;
        for (index, kv) in kvs.iter().enumerate() {
            let Ok(mut record) = serde_json::from_slice::<Record>(&kv.value) else { continue };
            let mark = keys::operation_commit(record.id);
            record.committed |= kvs.get(index + 1).is_some_and(|next| next.key == mark);
            let place = Place::of(&record, kv.mod_revision);
            records.push((record, place));
        }
        Ok(records)
    }

    /// Writes a record, or deletes it once nothing is left to do. `None`: a comparison failed.
    async fn write(
        &self,
        record: &Record,
        place: Place,
        txn: Txn,
    ) -> Result<Option<Place>, Failure> {
        let is_over = record.task.has_ended() && record.pending().is_empty();
        let (revision, locked) = match place {
            Place::Store { revision, locked } => (revision, locked),
            Place::Memory => return Ok(Some(place)),
            Place::File => {
                let is_needed = !is_over && record.resources != Resources::default();
                let (directory, name) = (self.directory(), format!("{}.json", record.id));
                let content = is_needed.then(|| json(record));
                let written = spawn_blocking(move || write_file(&directory, &name, content));
                return written.await?.map(|()| Some(place)).map_err(not_written);
            }
        };
        let key = keys::operation(record.id);
        let mut txn = txn.if_revision(key.clone(), revision);
        if let Some(vm_id) = record.vm_id.filter(|_| locked && (is_over || !record.locked)) {
            txn = txn.delete(keys::vm_lock(vm_id));
        }
        txn = match is_over {
            true => txn.delete(key).delete(keys::operation_commit(record.id)),
            false => txn.put(key, json(record)),
        };
        let may_shrink = is_over.then(|| txn.clone());
        if is_over && !record.recovery.adopted {
            txn = record.task.put(txn);
        }
        let cluster = self.store.cluster();
        let outcome = match (cluster.txn(txn).await.map_err(Failure::from), may_shrink) {
            // A full store still accepts deletions.
            (Err(full), Some(txn)) if full.reason() == Reason::StoreFull => {
                cluster.txn(txn).await?
            }
            (outcome, _) => outcome?,
        };
        Ok(outcome.committed().then(|| Place::of(record, outcome.revision())))
    }

    /// Writes a record at the next epoch, unless it has changed or committed since it was read.
    pub(super) async fn supersede(
        &self,
        record: &mut Record,
        place: Place,
    ) -> Result<Option<Place>, Failure> {
        record.epoch += 1;
        let txn = match record.committed {
            true => Txn::new(),
            false => Txn::new().if_absent(keys::operation_commit(record.id)),
        };
        self.write(record, place, txn).await
    }
}

impl Operation {
    /// Writes the record, if its epoch is still this executor's.
    pub(super) fn save(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let _writing = self.0.writing.lock().await;
            cluster::retry_cas!(Failure::contended("the task's record"), {
                let record = self.record();
                let place = self.state().place;
                if let Some(place) = self.0.operations.write(&record, place, Txn::new()).await? {
                    self.state().place = place;
                    return Ok(());
                }
                // An earlier write whose outcome was unknown may have taken effect.
                self.refresh().await?;
            })
        })
    }

    /// Checks the epoch with a quorum, and returns whether the operation has committed.
    pub(super) async fn refresh(&self) -> Result<bool, Failure> {
        let records = self.0.operations.records(Consistency::Linearizable).await?;
        let mut state = self.state();
        if let Some((stored, place)) = records.iter().find(|(it, _)| it.id == state.record.id) {
            state.record.committed |= stored.committed;
            if stored.epoch == state.record.epoch {
                state.place = *place;
                return Ok(state.record.committed);
            }
        }
        state.superseded = true;
        Err(state.record.interrupted())
    }
}

fn read_files(directory: &Path) -> Vec<(Record, Place)> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
        .filter_map(|path| serde_json::from_slice::<Record>(&fs::read(path).ok()?).ok())
        .map(|record| (record, Place::File))
        .collect()
}

/// Replaces or deletes a file, durably.
fn write_file(directory: &Path, name: &str, content: Option<Vec<u8>>) -> io::Result<()> {
    let path = directory.join(name);
    if let Some(content) = content {
        fs::create_dir_all(directory)?;
        let draft = path.with_extension("new");
        let mut file = File::create(&draft)?;
        file.write_all(&content)
            .and_then(|()| file.sync_all())
            .and_then(|()| fs::rename(&draft, &path))
            .inspect_err(|_| drop(fs::remove_file(&draft)))?;
    } else if let Err(error) = fs::remove_file(path) {
        return if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) };
    }
    File::open(directory)?.sync_all()
}

fn not_written(error: io::Error) -> Failure {
    let is_full = error.kind() == ErrorKind::StorageFull;
    let reason = if is_full { Reason::StoreFull } else { Reason::Internal };
    Failure::new(reason, format!("cannot record the task in the data directory: {error}"))
}
