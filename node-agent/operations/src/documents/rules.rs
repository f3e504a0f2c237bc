//! HA's rules, and which VMs are started after which: what spans documents.

use std::collections::{BTreeMap, BTreeSet};

use ha_manager::Rules;
use ha_manager::rules::{cycle, of_document};
use proto::document::{Fault, locate};
use proto::{Name, Reason, ValidatedVmSpec, keys};

use super::Rejection;
use super::plan::{Plan, Present, extend};

/// Rules that name what is there, and do not contradict each other. A name that the document has
/// had already may have gone since.
pub(super) fn rules(present: &Present, after: &Present) -> Result<(), Rejection> {
    let (old, new) = (present.rules(), after.rules());
    let mut vms: BTreeSet<Name> = after.specs().keys().cloned().collect();
    let mut nodes = present.nodes.clone();
    for rule in old.rules.values() {
        vms.extend(rule.vms.iter().cloned());
        nodes.extend(rule.nodes.keys().cloned());
    }
    let Err(conflict) = Rules::new(of_document(&new), &vms, &nodes) else { return Ok(()) };
    let text = after.text(keys::RULES_DOCUMENT).unwrap_or_default();
    let at = locate(text, &["rules".to_owned(), conflict.rule().to_owned()]);
    let reason = conflict.to_string();
    let refusal = Rejection::new(keys::RULES_DOCUMENT, Reason::RuleConflict, reason.clone());
    Err(Rejection { fault: Fault::new(at, &reason), ..refusal })
}

/// VMs that a VM is started after are there, and none of them waits for it in turn. What was looked
/// at for that is compared in the transaction: two documents may close a ring together.
pub(super) fn start_order(
    plan: &mut Plan,
    present: &Present,
    after: &Present,
    path: &str,
    (before, spec): (Option<&ValidatedVmSpec>, &ValidatedVmSpec),
) -> Result<(), Rejection> {
    let had = before.map_or(&[][..], |before| &before.ha.after);
    if spec.ha.after.iter().all(|name| had.contains(name)) {
        return Ok(());
    }
    let refuse = |code, reason: String| {
        let text = after.text(path).unwrap_or_default();
        let at = locate(text, &["ha".to_owned(), "after".to_owned()]);
        Err(Rejection { fault: Fault::new(at, &reason), ..Rejection::new(path, code, "") })
    };
    let specs = after.specs();
    let unknown = |name: &&Name| !specs.contains_key(*name) && !had.contains(*name);
    if let Some(name) = spec.ha.after.iter().find(unknown) {
        return refuse(Reason::VmNotFound, format!("[ha] after: there is no VM `{name}`"));
    }
    if let Some(ring) = ring(specs, &spec.name) {
        let ring: Vec<&str> = ring.iter().map(|name| name.as_str()).collect();
        let reason = format!("[ha] after: they wait for each other: {}", ring.join(" after "));
        return refuse(Reason::RuleConflict, reason);
    }
    for name in reached(specs, &spec.name) {
        let document = keys::vm_document(name);
        extend(plan, |txn| match txn.names(&document) {
            true => txn,
            false => txn.if_revision(document.clone(), present.revision(&document)),
        });
    }
    Ok(())
}

fn order_of<'a>(specs: &'a BTreeMap<Name, ValidatedVmSpec>, name: &Name) -> &'a [Name] {
    specs.get(name).map_or(&[], |spec| &spec.ha.after)
}

/// VMs that wait for each other, if a VM is started after such ones.
fn ring<'a>(specs: &'a BTreeMap<Name, ValidatedVmSpec>, name: &'a Name) -> Option<Vec<&'a Name>> {
    cycle([name], |name| order_of(specs, name))
}

/// The VMs that one is started after, directly or through others.
fn reached<'a>(specs: &'a BTreeMap<Name, ValidatedVmSpec>, name: &'a Name) -> BTreeSet<&'a Name> {
    let mut reached = BTreeSet::new();
    let mut left = vec![name];
    while let Some(next) = left.pop() {
        left.extend(order_of(specs, next).iter().filter(|other| reached.insert(*other)));
    }
    reached
}
