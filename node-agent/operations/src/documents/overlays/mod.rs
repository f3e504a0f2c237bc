//! Overlay networks in documents: completes VM documents with addresses, and checks both sides.
//!
//! Invariant: a transaction that changes the NICs on an overlay, or an overlay itself, compares and
//! writes [`keys::ADDRESSES`]. So no address is given out twice, whichever nodes commit.

mod assign;
pub(super) mod checks;
pub(super) mod forwards;
pub mod operations;
#[cfg(test)]
mod tests;
pub mod underlay;

use std::time::Duration;

use cluster::{FileChange, StoreError};
use proto::documents::{DEFAULT_NETWORK, DocumentPath, NetworksDocument};
use proto::record::Phase;
use proto::{Name, Revision, VmSpec, keys};
use tokio::sync::{Mutex, MutexGuard};
use toml_edit::{Item, TableLike, Value};

use self::assign::Draft;
use super::plan::{Plan, Present, extend};
use super::{Rejection, paths};
use crate::store::{Store, lenient};

/// Writers on one node take turns, so that they do not use up each other's retries.
static TURN: Mutex<()> = Mutex::const_new(());
/// After this time a writer proceeds without its turn, which a write to a hung pool may hold.
const TURN_LIMIT: Duration = Duration::from_secs(20);

/// The state of one commit across its retries.
#[derive(Debug, Default)]
pub(super) struct Completion {
    /// The VM comes from a backup or another cluster: addresses that it cannot have are replaced.
    pub(super) is_returning: bool,
    /// The caller may cause the default network to be created.
    pub(super) may_create: bool,
    has_queued: bool,
    turn: Option<MutexGuard<'static, ()>>,
}

/// What [`Completion::complete`] makes of changes.
#[derive(Debug)]
pub(super) enum Completed {
    /// No overlay is involved.
    AsGiven,
    /// The changes to commit instead, and notes for the user.
    Changes(Vec<FileChange>, Vec<String>),
    /// Others may have written while this waited for its turn.
    ReadAgain,
    Refused(Rejection),
}

impl Completion {
    pub(super) fn new(is_returning: bool, may_create: bool) -> Self {
        Self { is_returning, may_create, ..Self::default() }
    }

    /// Lets the next writer proceed.
    pub(super) fn end_turn(&mut self) {
        self.turn = None;
    }

    /// Adds the default network if a VM needs it, and the missing addresses of NICs on overlays.
    pub(super) async fn complete(
        &mut self,
        store: &Store,
        present: &Present,
        changes: &[FileChange],
    ) -> Result<Completed, StoreError> {
        let networks_change = changes.iter().find(|it| it.path == keys::NETWORKS_DOCUMENT);
        if present.level.is_first_release()
            || networks_change.is_none() && !super::need_leader(changes)
        {
            return Ok(Completed::AsGiven);
        }
        let mut networks = match networks_change {
            Some(change) => read_networks(change),
            None => present.networks(),
        };
        let mut drafts = drafts(present, changes);
        let lacks_default = self.may_create
            && networks_change.is_none()
            && drafts.iter().flat_map(|draft| &draft.spec.nics).any(|nic| {
                nic.network.as_str() == DEFAULT_NETWORK
                    && !networks.networks.contains_key(&nic.network)
            });
        let changes_overlays = networks_change.is_some()
            && !(networks.overlays().is_empty() && present.networks().overlays().is_empty());
        if changes_overlays {
            drafts.extend(incomplete(present, changes, &networks));
        }
        if !(lacks_default || changes_overlays || drafts.iter().any(|it| it.concerns(&networks))) {
            return Ok(Completed::AsGiven);
        }
        if self.wait_for_turn().await {
            return Ok(Completed::ReadAgain);
        }
        let (mut changes, mut notes) = (changes.to_vec(), Vec::new());
        if lacks_default {
            let stored = present.text(keys::NETWORKS_DOCUMENT).unwrap_or_default();
            let text = match underlay::with_default(store.cluster(), stored, &networks).await {
                Ok(text) => text,
                Err(failure) => {
                    return Ok(Completed::Refused(Rejection::of(keys::NETWORKS_DOCUMENT, failure)));
                }
            };
            let change = FileChange::write(keys::NETWORKS_DOCUMENT, text);
            networks = read_networks(&change);
            changes.insert(0, change);
        }
        let is_returning = self.is_returning;
        let assigned = store.with_addresses(|taken| {
            assign::assign(&mut drafts, &networks, taken, is_returning, &mut notes)
        });
        if let Err(refusal) = assigned.await? {
            return Ok(Completed::Refused(refusal));
        }
        for draft in &drafts {
            let Some(text) = draft.rewritten() else { continue };
            let path = keys::vm_document(&draft.name);
            match changes.iter_mut().find(|change| change.path == path) {
                Some(change) => change.content = Some(text.into_bytes()),
                None => changes.push(FileChange::write(path, text)),
            }
        }
        Ok(Completed::Changes(changes, notes))
    }

    /// Returns whether it had to wait.
    async fn wait_for_turn(&mut self) -> bool {
        if std::mem::replace(&mut self.has_queued, true) {
            return false;
        }
        self.turn = TURN.try_lock().ok();
        if self.turn.is_some() {
            return false;
        }
        self.turn = tokio::time::timeout(TURN_LIMIT, TURN.lock()).await.ok();
        true
    }
}

/// Makes the transaction fail if addresses or overlays have changed since `revision`.
pub(super) fn compare_addresses(plan: &mut Plan, revision: Revision) {
    extend(plan, |txn| txn.if_revision(keys::ADDRESSES, revision).put(keys::ADDRESSES, "{}"));
}

fn read_networks(change: &FileChange) -> NetworksDocument {
    let content = change.content.as_deref().filter(|bytes| bytes.len() <= paths::FILE_MAX);
    lenient::by_entry(&String::from_utf8_lossy(content.unwrap_or_default())).value
}

/// The valid VM documents among the changes. The plan refuses the others.
fn drafts(present: &Present, changes: &[FileChange]) -> Vec<Draft> {
    let of = |change: &FileChange| {
        let Some(DocumentPath::Vm(name)) = DocumentPath::of(&change.path) else { return None };
        let text = std::str::from_utf8(change.content.as_deref()?).ok()?;
        if present.text(&change.path) == Some(text) {
            return None;
        }
        Some(draft(present, name, text, VmSpec::parse(text).ok()?.get()))
    };
    changes.iter().filter_map(of).collect()
}

fn draft(present: &Present, name: Name, text: &str, spec: &VmSpec) -> Draft {
    let before = present.spec(&name).map(|old| old.nics.clone()).unwrap_or_default();
    let placement = present.placements.get(&name).map(|placement| &placement.value);
    let stopped =
        placement.filter(|it| it.phase == Phase::Stopped || present.is_cold).map(|it| it.vm_id);
    Draft::new(name, text, spec, before, stopped)
}

/// The VMs that the changes leave alone, but that need an address in a subnet that is added.
fn incomplete(
    present: &Present,
    changes: &[FileChange],
    networks: &NetworksDocument,
) -> Vec<Draft> {
    let mut found = Vec::new();
    for (name, spec) in present.specs() {
        let lacks = spec.nics.iter().any(|nic| {
            let overlay = networks.overlay(&nic.network);
            overlay.is_some_and(|overlay| overlay.subnets().count() > nic.addresses().count())
        });
        if !lacks || spec.template {
            continue;
        }
        let path = keys::vm_document(name);
        let Some(text) = present.text(&path) else { continue };
        let is_kept =
            |it: &FileChange| it.path != path || it.content.as_deref() == Some(text.as_bytes());
        if changes.iter().all(is_kept) {
            found.push(draft(present, name.clone(), text, spec.get()));
        }
    }
    found
}

/// The tables of a list, whether it is written as `[[list]]` or inline.
pub(super) fn tables_mut(list: &mut Item) -> Vec<&mut dyn TableLike> {
    match list {
        Item::ArrayOfTables(tables) => {
            tables.iter_mut().map(|table| table as &mut dyn TableLike).collect()
        }
        Item::Value(Value::Array(values)) => {
            let tables = values.iter_mut().filter_map(Value::as_inline_table_mut);
            tables.map(|table| table as &mut dyn TableLike).collect()
        }
        _ => Vec::new(),
    }
}
