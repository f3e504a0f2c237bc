//! Making and reverting pending changes, on the leader.

use cluster::{Consistency, FileChange, Txn};
use proto::documents::{DocumentPath, Role};
use proto::record::Phase;
use proto::{Level, Name, Reason, VmSpec};

use super::merge::{self, Winner};
use super::{Author, Outcome, Record, State, Version, first_failure};
use crate::access::Caller;
use crate::documents::commit::{Extra, apply_with};
use crate::documents::hot_plug::DeviceDiff;
use crate::documents::{Documents, Done, Rejection, Wanted, apply, paths};
use crate::failure::Failure;
use crate::store::json;

/// Commits what a VM can take now, and records the rest for its next start. Any other file, and a
/// change that is refused anyway, takes the ordinary way.
pub async fn commit(
    documents: &Documents,
    caller: &Caller,
    changes: &[FileChange],
    dry_run: bool,
) -> Result<Result<Done, Vec<Rejection>>, Failure> {
    let [change] = changes else {
        let cause = "a commit with `pending` takes exactly one file";
        return Err(Failure::new(Reason::InvalidArgument, cause));
    };
    let Some((state, wanted)) = editable(documents, caller, change).await? else {
        let wanted = Wanted { dry_run, ..Wanted::default() };
        return Box::pin(apply(documents, caller, changes, &wanted)).await;
    };
    let edit = Edit { documents, caller, state: &state, wanted: &wanted, dry_run };
    let current = &state.current.value.spec;
    let is_off =
        matches!(state.placement.value.phase, Phase::Stopped | Phase::Error | Phase::Unplaceable);
    // A template never starts, so it takes the earlier changes now.
    let base = if is_off && wanted.spec.template { current } else { &state.next().spec };
    let requested = merge::merge(base, &wanted.spec, current, Winner::Change);
    // Only the VM's node knows what it was started with. If it refuses, less is tried.
    let mut outcome = Err(Vec::new());
    for attempt in 0..3 {
        let allowed = |spec: &VmSpec| {
            let Some(diff) = DeviceDiff::between(current, spec) else { return is_off };
            is_off
                || spec.cpus <= current.cpus_room()
                    && match attempt {
                        0 => true,
                        1 => spec.memory >= current.memory,
                        _ => spec.memory == current.memory && diff == DeviceDiff::default(),
                    }
        };
        let live = merge::take_allowed(current, &requested, &allowed);
        outcome = edit.commit(VmSpec { template: requested.template, ..live }).await?;
        if !is_refused(&outcome, Reason::RestartRequired) {
            break;
        }
    }
    Ok(outcome)
}

/// The VM and its new document, if the change is a valid edit that the caller may attempt.
async fn editable(
    documents: &Documents,
    caller: &Caller,
    change: &FileChange,
) -> Result<Option<(State, Version)>, Failure> {
    let store = &documents.store;
    let content = change.content.as_deref().filter(|bytes| bytes.len() <= paths::FILE_MAX);
    if store.cluster().level() >= Level::TWO
        && let Some(DocumentPath::Vm(vm)) = DocumentPath::of(&change.path)
        && let Some(Ok(text)) = content.map(std::str::from_utf8)
        && let Ok(spec) = VmSpec::parse(text)
        && spec.name == vm
        && let Some(state) = State::read(store, &vm, Consistency::Linearizable).await?
        && change.expected.is_none_or(|expected| expected == state.current.revision)
        && caller.require(store, &vm, Role::Operator).await.is_ok()
    {
        return Ok(Some((state, Version { text: text.to_owned(), spec: spec.get().clone() })));
    }
    Ok(None)
}

/// Discards the pending changes within `keys`, or all of them.
pub async fn revert(
    documents: &Documents,
    caller: &Caller,
    vm: &Name,
    keys: &[String],
) -> Result<(), Failure> {
    cluster::retry_cas!(Failure::contended(format!("VM `{vm}`")), {
        let state = State::read(&documents.store, vm, Consistency::Linearizable).await?;
        let state = state.ok_or_else(|| Failure::vm_not_found(vm))?;
        caller.require(&documents.store, vm, Role::Operator).await?;
        let wanted = without(&state, keys)?;
        let edit = Edit { documents, caller, state: &state, wanted: &wanted, dry_run: false };
        let outcome = edit.commit(state.current.value.spec.clone()).await?;
        if !is_refused(&outcome, Reason::RevisionMismatch) {
            return outcome.map(drop).map_err(|refusals| first_failure(&refusals));
        }
    })
}

fn without(state: &State, keys: &[String]) -> Result<Version, Failure> {
    let (current, next) = (&state.current.value, &state.next().spec);
    let (vm, changes) = (&current.spec.name, merge::changes(&current.spec, next));
    for key in keys {
        if !changes.iter().any(|change| merge::is_within(&change.key, key)) {
            let key: String = key.chars().take(80).flat_map(char::escape_debug).collect();
            let cause = format!("VM `{vm}` has no pending change of `{key}`");
            return Err(Failure::new(Reason::NotFound, cause)
                .with_remedy(format!("see `clusterctl vm pending {vm}`")));
        }
    }
    let needed = |why: String| {
        let cause = format!("the other pending changes of VM `{vm}` would be invalid: {why}");
        Failure::new(Reason::InvalidDocument, cause).with_remedy_after("; ", "revert them too")
    };
    let rest = merge::revert(&current.spec, next, keys);
    let rest = rest.ok_or_else(|| needed("a required key is missing".to_owned()))?;
    if keys.is_empty() || merge::changes(&current.spec, &rest).is_empty() {
        return Ok(current.clone());
    }
    rest.clone().validate().map_err(|error| needed(error.to_string()))?;
    current.changed_to(rest)
}

fn is_refused(outcome: &Outcome, reason: Reason) -> bool {
    outcome.as_ref().is_err_and(|refusals| refusals.iter().any(|it| it.reason == reason))
}

/// A request to give a VM the document `wanted` by its next start.
struct Edit<'a> {
    documents: &'a Documents,
    caller: &'a Caller,
    state: &'a State,
    wanted: &'a Version,
    dry_run: bool,
}

impl Edit<'_> {
    /// Makes `live` the document, and its difference from `wanted` the pending changes.
    async fn commit(&self, live: VmSpec) -> Result<Outcome, Failure> {
        let (current, wanted) = (&self.state.current.value, self.wanted);
        let waiting = merge::changes(&live, &wanted.spec);
        let live = if waiting.is_empty() { wanted.clone() } else { current.changed_to(live)? };
        let (author, warnings) = match self.authorize(&live.spec).await? {
            Ok(authorized) => authorized,
            Err(refusals) => return Ok(Err(refusals)),
        };
        let record = Record { base: live.text.clone(), next: wanted.text.clone(), author };
        let record = (!waiting.is_empty()).then(|| json(&record));
        let extend = |txn: Txn| match &record {
            Some(record) => txn.put(self.state.key(), record.clone()),
            None => txn.delete(self.state.key()),
        };
        let is_unchanged = wanted.text == self.state.next().text;
        let mut outcome = if live.text == current.text && !is_unchanged && !self.dry_run {
            self.keep_document(extend(Txn::new())).await?
        } else {
            self.write(&live, self.dry_run, Extra { is_cold: false, extend: &extend }).await?
        };
        if let Ok(done) = &mut outcome
            && !waiting.is_empty()
        {
            let keys: Vec<&str> = waiting.iter().map(|change| change.key.as_str()).collect();
            let (vm, keys) = (&wanted.spec.name, keys.join(", "));
            done.effects.push(format!("Pending until the next start of VM `{vm}`: {keys}."));
            if done.pending.is_empty() {
                done.pending = warnings;
            }
        }
        Ok(outcome)
    }

    /// Checks the changes that will be pending. Returns their author, and warnings.
    async fn authorize(
        &self,
        live: &VmSpec,
    ) -> Result<Result<(Author, String), Vec<Rejection>>, Failure> {
        let (caller, current) = (self.caller, &self.state.current.value.spec);
        if let Some((next, author)) = &self.state.pending {
            if merge::merge(current, &next.spec, live, Winner::Change) == self.wanted.spec {
                return Ok(Ok((author.clone(), String::new())));
            }
            if caller.scope().is_some()
                && author.user != caller.user
                && is_refused(&self.check(next).await?, Reason::PermissionDenied)
            {
                let reason = format!(
                    "`{}` has made pending changes to VM `{}` that a grant does not allow: reboot \
                     the VM first, or ask an operator of the cluster",
                    author.user, current.name
                );
                let path = self.state.path();
                return Ok(Err(vec![Rejection::new(&path, Reason::PermissionDenied, reason)]));
            }
        }
        let (user, scope) = (caller.user.clone(), caller.scope().cloned());
        let author = Author { user, vm: current.name.clone(), scope };
        if *live == self.wanted.spec {
            return Ok(Ok((author, String::new())));
        }
        Ok(self.check(self.wanted).await?.map(|done| (author, done.pending)))
    }

    /// Whether the caller could write this document if the VM were stopped.
    async fn check(&self, version: &Version) -> Result<Outcome, Failure> {
        self.write(version, true, Extra { is_cold: true, extend: &std::convert::identity }).await
    }

    async fn write(
        &self,
        version: &Version,
        dry_run: bool,
        extra: Extra<'_>,
    ) -> Result<Outcome, Failure> {
        let change = FileChange::write(self.state.path(), version.text.clone());
        let change = change.if_revision(self.state.current.revision);
        apply_with(self.documents, self.caller, change, dry_run, extra).await
    }

    /// Commits a change of the record alone.
    async fn keep_document(&self, txn: Txn) -> Result<Outcome, Failure> {
        let (store, path, current) =
            (&self.documents.store, self.state.path(), &self.state.current);
        let txn = txn.if_revision(path.clone(), current.revision);
        let txn = txn.put(path.clone(), current.value.text.clone()).by(&self.caller.user);
        let outcome = store.cluster().txn(txn).await?;
        if outcome.committed() {
            return Ok(Ok(Done { revision: outcome.revision(), ..Done::default() }));
        }
        let present = store.text(&path, Consistency::Linearizable).await?;
        Ok(Err(vec![Rejection::conflict(&path, present.map(|it| it.revision).unwrap_or_default())]))
    }
}
