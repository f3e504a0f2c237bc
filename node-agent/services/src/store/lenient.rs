//! Reads the usable parts of a stored document that the strict parser refuses, for example because a
//! newer release wrote it. Writers never use this to accept a document.

use std::collections::{BTreeMap, BTreeSet};

use proto::document::{Document, parse};
use proto::documents::{NetworksDocument, NodeDocument, RuleSpec, RulesDocument, StorageDocument};
use proto::schema::{Described, Shape};
use proto::{DocumentError, HaSpec, Name, ValidatedVmSpec, VmSpec, keys, parse_image};
use toml::{Table, Value};

use super::RecordError;
use crate::storage::image_uses;

/// The readable parts of a document, and the others.
#[derive(Debug, Clone, Default)]
pub struct Partial<T> {
    pub value: T,
    pub skipped: Vec<Skipped>,
}

/// A part of a document that cannot be read.
#[derive(Debug, Clone)]
pub struct Skipped {
    pub part: Part,
    pub error: String,
}

/// A top-level key, or one entry of a top-level table such as `[pools.fast]`.
#[derive(Debug, Clone)]
pub struct Part {
    /// Empty: not known.
    pub section: String,
    pub entry: Option<String>,
    /// The text itself, if it is not TOML.
    value: Value,
}

impl<T> Partial<T> {
    /// Why an entry that `value` lacks may be missing; `None`: the document does not define it.
    fn error_of(&self, section: &str, entry: &Name) -> Option<&str> {
        let hides = |part: &Part| match &part.entry {
            Some(name) if part.section == section && name == entry.as_str() => true,
            // Lines that are not TOML may contain the next entry's broken header.
            Some(_) => part.value.is_str() && part.names().contains(entry),
            None => part.names().contains(entry),
        };
        self.skipped.iter().find(|it| hides(&it.part)).map(|it| it.error.as_str())
    }
}

impl Part {
    fn skip(self, error: &str) -> Skipped {
        let error = match (self.section.as_str(), &self.entry) {
            ("", _) => error.to_owned(),
            (section, None) => format!("`{section}`: {error}"),
            (section, Some(entry)) => format!("`{section}.{entry}`: {error}"),
        };
        Skipped { part: self, error }
    }

    /// Every word that could be a name: those of `vms`, if there is such a list.
    pub fn names(&self) -> BTreeSet<Name> {
        let text = match &self.value {
            Value::String(text) => text.clone(),
            other => other.get("vms").unwrap_or(other).to_string(),
        };
        let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '-' || c == '_'));
        words.filter_map(|word| word.parse().ok()).collect()
    }
}

/// Reads a document entry by entry: pool by pool, network by network, setting by setting.
pub fn by_entry<T: Document + Default>(text: &str) -> Partial<T> {
    let whole = match parse(text) {
        Ok(value) => return Partial { value, skipped: Vec::new() },
        Err(error) => error,
    };
    let (mut readable, mut skipped) = (Vec::new(), Vec::new());
    for part in tables(text, &mut skipped).into_iter().flat_map(parts) {
        match assemble::<T>(std::slice::from_ref(&part)) {
            Ok(_) => readable.push(part),
            Err(error) => skipped.push(part.skip(&error)),
        }
    }
    let value = assemble(&readable).unwrap_or_else(|_| without_conflicts(readable, &mut skipped));
    if skipped.is_empty() {
        skipped.push(not_toml("", String::new()).skip(&whole.to_string()));
    }
    Partial { value, skipped }
}

/// Of entries that contradict each other, such as two pools in one directory, keeps the first.
fn without_conflicts<T: Document + Default>(parts: Vec<Part>, skipped: &mut Vec<Skipped>) -> T {
    let (mut kept, mut value) = (Vec::new(), T::default());
    for part in parts {
        kept.push(part);
        match assemble(&kept) {
            Ok(more) => value = more,
            Err(error) => skipped.extend(kept.pop().map(|part| part.skip(&error))),
        }
    }
    value
}

/// The document as one table. If it is not TOML, a table for each entry whose own lines are.
fn tables(text: &str, skipped: &mut Vec<Skipped>) -> Vec<Table> {
    if let Ok(table) = text.parse::<Table>() {
        return vec![table];
    }
    let (mut groups, mut path) = (BTreeMap::<String, String>::new(), String::new());
    for line in text.split_inclusive('\n') {
        if let Some(header) = line.trim_start().strip_prefix('[') {
            let header = header.split(']').next().unwrap_or_default();
            let keys = header.split('.').map(|key| key.trim().trim_matches(['[', '"', '\'']));
            path = keys.take(2).collect::<Vec<_>>().join(".");
        }
        groups.entry(path.clone()).or_default().push_str(line);
    }
    let mut tables = Vec::new();
    for (path, lines) in groups {
        match lines.parse::<Table>() {
            Ok(table) => tables.push(table),
            Err(error) => skipped.push(not_toml(&path, lines).skip(error.message())),
        }
    }
    tables
}

fn not_toml(path: &str, text: String) -> Part {
    let (section, entry) = match path.split_once('.') {
        Some((section, entry)) => (section, Some(entry.to_owned())),
        None => (path, None),
    };
    Part { section: section.to_owned(), entry, value: Value::String(text) }
}

fn parts(table: Table) -> Vec<Part> {
    let mut parts = Vec::new();
    for (section, value) in table {
        match value {
            Value::Table(entries) if !entries.is_empty() => {
                parts.extend(entries.into_iter().map(|(entry, value)| Part {
                    section: section.clone(),
                    entry: Some(entry),
                    value,
                }));
            }
            value => parts.push(Part { section, entry: None, value }),
        }
    }
    parts
}

/// Parses a document of these parts. The error has no line numbers: they would not be the stored text's.
fn assemble<T: Document>(parts: &[Part]) -> Result<T, String> {
    let mut root = Table::new();
    for Part { section, entry, value } in parts {
        let Some(entry) = entry else {
            root.insert(section.clone(), value.clone());
            continue;
        };
        if let Value::Table(entries) = root.entry(section.clone()).or_insert(Table::new().into()) {
            entries.insert(entry.clone(), value.clone());
        }
    }
    let text = toml::to_string(&root).map_err(|error| error.to_string())?;
    parse(&text).map_err(|error| {
        error.faults().iter().map(|fault| fault.reason.as_str()).collect::<Vec<_>>().join("; ")
    })
}

fn drop_unknown_keys(table: &mut Table, shape: &Shape) {
    if let Shape::Table(known) = shape {
        table.retain(|key, _| known.field(key).is_some());
    }
}

/// The rules. One that only has unknown keys is in `value` without them, and also in `skipped`.
pub fn rules(text: &str) -> Partial<RulesDocument> {
    let mut read = by_entry::<RulesDocument>(text);
    for Skipped { part, .. } in &read.skipped {
        let mut part = part.clone();
        let Value::Table(rule) = &mut part.value else { continue };
        drop_unknown_keys(rule, &RuleSpec::SHAPE);
        if let Ok(known) = assemble::<RulesDocument>(&[part]) {
            read.value.rules.extend(known.rules);
        }
    }
    read
}

/// A node's document, key by key. Power fencing is used whole or not at all: a level that lacks one
/// of its agents would confirm that a running node is off.
pub fn node_document(text: &str) -> Partial<NodeDocument> {
    if let Err(error) = text.parse::<Table>() {
        let skipped = vec![not_toml("", String::new()).skip(error.message())];
        return Partial { value: NodeDocument { power_on: false, ..Default::default() }, skipped };
    }
    let mut read = by_entry::<NodeDocument>(text);
    read.value.power_on &= !read.skipped.iter().any(|it| it.part.section == "power_on");
    read
}

/// A stored VM document, without unknown keys at the top level and in `[ha]`. Any other fault makes it
/// unusable: an unknown key of a disk, a NIC or `[boot]` may change what the guest reads or reaches.
pub fn vm_spec(text: &str) -> Result<ValidatedVmSpec, DocumentError> {
    VmSpec::parse(text).or_else(|error| {
        let Ok(mut table) = text.parse::<Table>() else { return Err(error) };
        drop_unknown_keys(&mut table, &VmSpec::SHAPE);
        if let Some(Value::Table(ha)) = table.get_mut("ha") {
            drop_unknown_keys(ha, &HaSpec::SHAPE);
        }
        toml::to_string(&table).ok().and_then(|known| VmSpec::parse(&known).ok()).ok_or(error)
    })
}

/// The error of an unreadable pool or network that the VM needs, if there is one.
pub fn needs_unreadable(
    spec: &VmSpec,
    storage: &Partial<StorageDocument>,
    networks: &Partial<NetworksDocument>,
) -> Option<RecordError> {
    if storage.skipped.is_empty() && networks.skipped.is_empty() {
        return None;
    }
    let pools = image_uses(spec)
        .filter_map(|used| Some(parse_image(&used.image).ok()?.0))
        .filter(|pool| !storage.value.pools.contains_key(pool))
        .filter_map(|pool| Some((keys::STORAGE_DOCUMENT, storage.error_of("pools", &pool)?)));
    let names = spec.nics.iter().map(|nic| &nic.network);
    let nics = names
        .filter(|name| !networks.value.networks.contains_key(*name))
        .filter_map(|name| Some((keys::NETWORKS_DOCUMENT, networks.error_of("networks", name)?)));
    let (key, why) = pools.chain(nics).next()?;
    Some(RecordError::Malformed { key: key.to_owned(), why: why.to_owned() })
}
