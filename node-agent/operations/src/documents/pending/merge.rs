//! The differences between versions of a VM's document: listing, merging and reverting them. Pure.

use std::collections::BTreeSet;

use proto::VmSpec;
use proto::v1::PendingChange;
use toml::{Table, Value};

/// The table of spellings for the Proxmox API. It follows the keys that have an effect.
const SPELLINGS: &str = "proxmox";

/// Which value a key gets that both sides have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Winner {
    Change,
    Current,
}

fn table(spec: &VmSpec) -> Table {
    Table::try_from(spec).unwrap_or_default()
}

fn value(spec: &VmSpec) -> Value {
    Value::Table(table(spec))
}

fn spec(value: Value) -> Option<VmSpec> {
    toml::from_str(&toml::to_string(value.as_table()?).ok()?).ok()
}

/// The keys of some tables. `None`: one is another kind of value.
fn keys_of<'a>(values: &[Option<&'a Value>]) -> Option<BTreeSet<&'a str>> {
    let mut keys = BTreeSet::new();
    for value in values.iter().copied().flatten() {
        keys.extend(value.as_table()?.keys().map(String::as_str));
    }
    Some(keys)
}

fn field<'a>(table: Option<&'a Value>, key: &str) -> Option<&'a Value> {
    table?.get(key)
}

/// The entries of a list of tables, which may be absent. `None`: it is another kind of value.
fn entries(list: Option<&Value>) -> Option<&[Value]> {
    let Some(list) = list else { return Some(&[]) };
    list.as_array().map(Vec::as_slice).filter(|all| all.iter().all(Value::is_table))
}

/// `current` with the changes from `base` to `changed`. The result is not validated.
pub(super) fn merge(base: &VmSpec, changed: &VmSpec, current: &VmSpec, winner: Winner) -> VmSpec {
    let [old, new, now] = [base, changed, current].map(value);
    let merged = merge_value(Some(&old), Some(&new), Some(&now), winner);
    merged.and_then(spec).unwrap_or_else(|| current.clone())
}

fn merge_value(
    base: Option<&Value>,
    changed: Option<&Value>,
    current: Option<&Value>,
    winner: Winner,
) -> Option<Value> {
    if changed == base || changed == current {
        return current.cloned();
    }
    if current == base {
        return changed.cloned();
    }
    if let Some(keys) = keys_of(&[base, changed, current]) {
        let merged = keys.into_iter().filter_map(|key| {
            let [base, changed, current] = [base, changed, current].map(|it| field(it, key));
            Some((key.to_owned(), merge_value(base, changed, current, winner)?))
        });
        return Some(Value::Table(merged.collect()));
    }
    if let [Some(base), Some(changed), Some(current)] = [base, changed, current].map(entries) {
        return Some(Value::Array(merge_devices(base, changed, current, winner)));
    }
    match winner {
        Winner::Change => changed.cloned(),
        Winner::Current => current.cloned(),
    }
}

/// A device that either side has removed is gone, and one that either has added is there.
fn merge_devices(
    base: &[Value],
    changed: &[Value],
    current: &[Value],
    winner: Winner,
) -> Vec<Value> {
    let of_current = origins(base, current, winner == Winner::Current);
    let mut merged = Vec::new();
    let mut added: Vec<usize> = (0..current.len()).filter(|at| of_current[*at].is_none()).collect();
    for (device, origin) in changed.iter().zip(origins(base, changed, false)) {
        let Some(origin) = origin else {
            if let Some(twice) = added.iter().position(|at| current[*at] == *device) {
                added.remove(twice);
            }
            merged.push(device.clone());
            continue;
        };
        if let Some(at) = of_current.iter().position(|it| *it == Some(origin)) {
            merged.extend(merge_value(base.get(origin), Some(device), current.get(at), winner));
        }
    }
    for at in added {
        merged.insert(at.min(merged.len()), current[at].clone());
    }
    merged
}

/// For each device of `after`, its index in `before`. A setting never passes to a NIC on another
/// network, or to another shared image.
/// With `disks_move`, another image in a disk's place is that disk in another pool.
fn origins(before: &[Value], after: &[Value], disks_move: bool) -> Vec<Option<usize>> {
    let mut origins = vec![None; after.len()];
    for pass in 0..4 {
        for (at, new) in after.iter().enumerate() {
            let continues = |index: &usize| {
                let old = &before[*index];
                let shares = |key: &str| old.get(key).is_some_and(|it| Some(it) == new.get(key));
                old.get("network") == new.get("network")
                    && match pass {
                        0 => old == new,
                        1 => shares("image") || shares("mac"),
                        2 => shares("network"),
                        _ if !disks_move && old.get("image").is_some() => false,
                        _ => *index == at && old.get("readonly").or(new.get("readonly")).is_none(),
                    }
            };
            if origins[at].is_none() {
                let found =
                    (0..before.len()).filter(|it| !origins.contains(&Some(*it))).find(continues);
                origins[at] = found;
            }
        }
    }
    origins
}

/// `current` with those top-level keys of `wanted` that leave it valid and `allowed`.
pub(super) fn take_allowed(
    current: &VmSpec,
    wanted: &VmSpec,
    allowed: &dyn Fn(&VmSpec) -> bool,
) -> VmSpec {
    let fits = |spec: &VmSpec| allowed(spec) && spec.clone().validate().is_ok();
    if fits(wanted) {
        return wanted.clone();
    }
    let (old, new, mut taken) = (table(current), table(wanted), current.clone());
    let keys: BTreeSet<&str> = old.keys().chain(new.keys()).map(String::as_str).collect();
    for key in keys.into_iter().filter(|key| *key != SPELLINGS && old.get(*key) != new.get(*key)) {
        let mut trial = table(&taken);
        match new.get(key) {
            Some(value) => trial.insert(key.to_owned(), value.clone()),
            None => trial.remove(key),
        };
        taken = spec(Value::Table(trial)).filter(fits).unwrap_or(taken);
    }
    if taken.disks == wanted.disks {
        // These keys name the disks that are detached.
        let mut unused = wanted.proxmox.clone();
        unused.retain(|key, _| key.starts_with("unused"));
        taken.proxmox.retain(|key, _| !key.starts_with("unused"));
        taken.proxmox.append(&mut unused);
    }
    taken
}

/// The keys in which two documents differ.
pub(super) fn changes(current: &VmSpec, next: &VmSpec) -> Vec<PendingChange> {
    let mut changes = Vec::new();
    walk("", Some(&value(current)), Some(&value(next)), &mut |change| {
        changes.push(change);
        false
    });
    changes
}

/// Whether `key` is `outer`, or lies inside it.
pub(super) fn is_within(key: &str, outer: &str) -> bool {
    key.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// `next` without its changes within `keys`. `None`: a required key would be missing.
pub(super) fn revert(current: &VmSpec, next: &VmSpec, keys: &[String]) -> Option<VmSpec> {
    let mut is_named = |change: PendingChange| keys.iter().any(|key| is_within(&change.key, key));
    walk("", Some(&value(current)), Some(&value(next)), &mut is_named).and_then(spec)
}

/// Visits each change, and returns `next` without those for which `reverts` is true.
fn walk(
    path: &str,
    current: Option<&Value>,
    next: Option<&Value>,
    reverts: &mut dyn FnMut(PendingChange) -> bool,
) -> Option<Value> {
    if current == next || path == SPELLINGS {
        return next.cloned();
    }
    if let Some(keys) = keys_of(&[current, next]).filter(|_| current.and(next).is_some()) {
        let kept = keys.into_iter().filter_map(|key| {
            let inner = if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
            Some((key.to_owned(), walk(&inner, field(current, key), field(next, key), reverts)?))
        });
        return Some(Value::Table(kept.collect()));
    }
    // A removal shifts the numbers, so a list that shrinks is one change.
    if let (Some(old), Some(new)) = (entries(current), entries(next))
        && old.len() <= new.len()
    {
        let kept = (0..new.len())
            .filter_map(|at| walk(&format!("{path}[{at}]"), old.get(at), new.get(at), reverts));
        return Some(Value::Array(kept.collect()));
    }
    let text = |value: Option<&Value>| value.map(Value::to_string).unwrap_or_default();
    let change =
        PendingChange { key: path.to_owned(), current: text(current), pending: text(next) };
    if reverts(change) { current.cloned() } else { next.cloned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::documents::hot_plug::DeviceDiff;

    fn vm(keys: &str) -> VmSpec {
        let text = format!("name = 'a'\nmemory = '64MiB'\ncdroms = ['p/x']\n{keys}");
        VmSpec::parse(&text).unwrap().get().clone()
    }

    #[test]
    fn a_change_follows_its_device() {
        let disks =
            |list: &str| vm(&format!("disks = [{}]", list.replace('!', ",cache='writethrough'")));
        let base = disks("{image='p/a'}, {image='p/b'}");
        let next = disks("{image='p/a'}, {image='p/b'!}");
        for expected in [
            "{image='p/b'!}",
            "{image='p/a'}",
            "{image='p/a'}, {image='moved/b', size='1GiB'!}",
            "{image='p/b'!}, {image='p/c'}",
            "{image='p/a'}, {image='p/c', readonly=true}",
        ] {
            let current = disks(&expected.replace('!', ""));
            assert_eq!(merge(&base, &next, &current, Winner::Current), disks(expected));
        }
        let replaced = disks("{image='p/a'}, {image='p/new'}");
        let grown = disks("{image='p/a'}, {image='p/b', size='1GiB'}");
        assert_eq!(merge(&base, &replaced, &grown, Winner::Current), replaced);
        assert_eq!(merge(&base, &grown, &replaced, Winner::Change), replaced);
        let (base, next) = (vm("nics = [{network='a'}]"), vm("nics = [{network='a', vlan=5}]"));
        let elsewhere = vm("nics = [{network='b'}]");
        assert_eq!(merge(&base, &next, &elsewhere, Winner::Current), elsewhere);
    }

    #[test]
    fn the_later_change_of_a_key_wins() {
        let (base, next, current) = (vm(""), vm("cpus = 9\ncpu = 'host'"), vm("cpus = 2"));
        assert_eq!(merge(&base, &next, &current, Winner::Current), vm("cpus = 2\ncpu = 'host'"));
        assert_eq!(merge(&base, &next, &current, Winner::Change), next);
    }

    #[test]
    fn only_keys_that_need_a_restart_wait() {
        let (current, wanted) =
            (vm(""), vm("cpus = 2\ncpu = 'host'\ntags = ['x']\nboot.uefi = true"));
        let live =
            take_allowed(&current, &wanted, &|it| DeviceDiff::between(&current, it).is_some());
        assert_eq!(live, vm("cpus = 2\ntags = ['x']"));
        let listed: Vec<String> =
            changes(&live, &wanted).iter().map(|it| format!("{}={}", it.key, it.pending)).collect();
        assert_eq!(listed, ["boot.uefi=true", "cpu=\"host\""]);
        let rest = revert(&current, &wanted, &["cpu".to_owned(), "boot".to_owned()]);
        assert_eq!(rest, Some(live));
    }
}
