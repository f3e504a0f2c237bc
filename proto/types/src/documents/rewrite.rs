//! Writes a changed VM into the text of its document, and keeps the comments.

use toml::{Table, Value};
use toml_edit::{DocumentMut, Item, TableLike};

use super::VmSpec;

/// `text` is the document of `before`. Only the keys that differ in `after` are touched. An
/// invalid `after` is written afresh.
///
/// # Errors
/// `after` has a value that TOML cannot hold.
pub fn rewrite_vm(text: &str, before: &VmSpec, after: &VmSpec) -> Result<String, toml::ser::Error> {
    let mut document = text.parse::<DocumentMut>().unwrap_or_default();
    update(document.as_table_mut(), &Table::try_from(before)?, &Table::try_from(after)?);
    let edited = if before == after { text.to_owned() } else { document.to_string() };
    if VmSpec::parse(&edited).is_ok_and(|parsed| parsed.get() == after) {
        return Ok(edited);
    }
    toml::to_string(after)
}

fn update(target: &mut dyn TableLike, before: &Table, after: &Table) {
    for key in before.keys().filter(|key| !after.contains_key(key.as_str())) {
        target.remove(key);
    }
    for (key, new) in after.iter().filter(|(key, new)| before.get(key.as_str()) != Some(*new)) {
        let is_updated = match (target.get_mut(key), before.get(key.as_str())) {
            (Some(present), Some(old)) => update_item(present, old, new),
            _ => false,
        };
        if !is_updated {
            target.insert(key, item(new));
        }
    }
}

/// False if the item must be replaced as a whole.
fn update_item(present: &mut Item, old: &Value, new: &Value) -> bool {
    if let (Some(table), Some(old), Some(new)) =
        (present.as_table_like_mut(), old.as_table(), new.as_table())
    {
        update(table, old, new);
        return true;
    }
    if let (Some(tables), Some(old), Some(new)) =
        (present.as_array_of_tables_mut(), old.as_array(), new.as_array())
    {
        let mut old: Vec<&Table> = old.iter().filter_map(Value::as_table).collect();
        let new: Vec<&Table> = new.iter().filter_map(Value::as_table).collect();
        // A table that is removed takes its comments along.
        while old.len() > new.len() && old.len() == tables.len() {
            let is_kept =
                |index: &usize| new.get(*index).is_some_and(|new| is_same_device(old[*index], new));
            let index = (0..old.len()).find(|index| !is_kept(index)).unwrap_or(new.len());
            old.remove(index);
            tables.remove(index);
        }
        for (index, new) in new.into_iter().enumerate() {
            match (tables.get_mut(index), old.get(index)) {
                (Some(present), Some(old)) => update(present, old, new),
                _ => tables.push(table(new)),
            }
        }
        return true;
    }
    if let (Some(value), Item::Value(mut new)) = (present.as_value_mut(), item(new)) {
        *new.decor_mut() = value.decor().clone();
        *value = new;
        return true;
    }
    false
}

fn is_same_device(old: &Table, new: &Table) -> bool {
    ["image", "network"].iter().all(|key| old.get(*key) == new.get(*key))
}

fn item(value: &Value) -> Item {
    match value {
        Value::Table(inner) => Item::Table(table(inner)),
        Value::Array(items) if items.first().is_some_and(Value::is_table) => {
            Item::ArrayOfTables(items.iter().filter_map(Value::as_table).map(table).collect())
        }
        Value::Array(items) => {
            let values = items.iter().filter_map(|value| item(value).into_value().ok());
            toml_edit::value(values.collect::<toml_edit::Array>())
        }
        Value::String(text) => toml_edit::value(text.as_str()),
        Value::Integer(number) => toml_edit::value(*number),
        Value::Boolean(flag) => toml_edit::value(*flag),
        Value::Float(number) => toml_edit::value(*number),
        Value::Datetime(time) => toml_edit::value(time.to_string()),
    }
}

fn table(values: &Table) -> toml_edit::Table {
    let mut table = toml_edit::Table::new();
    update(&mut table, &Table::new(), values);
    table
}
