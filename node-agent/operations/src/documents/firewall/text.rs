//! Writes the difference between two parsed documents into the text, so that comments stay.

use proto::Reason;
use proto::document::{Document, parse};
use toml::Value;
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, TableLike};

use crate::failure::Failure;

/// The text after `change`, and the result of `change`. The new text is not checked.
pub(super) fn changed<T, R>(
    path: &str,
    text: &str,
    change: &impl Fn(&mut T) -> Result<R, Failure>,
) -> Result<(String, R), Failure>
where
    T: Document + serde::Serialize + Clone + PartialEq,
{
    let old: T = parse(text).map_err(|error| {
        Failure::new(Reason::UnreadableDocument, format!("{path} cannot be read ({error})"))
            .with_remedy(format!("repair it with `clusterctl config edit {path}`"))
    })?;
    let mut new = old.clone();
    let result = change(&mut new)?;
    let table = |document: &T| toml::Table::try_from(document).map_err(Failure::internal);
    let mut document: DocumentMut = text.parse().map_err(Failure::internal)?;
    update(document.as_table_mut(), &table(&old)?, &table(&new)?);
    let edited = document.to_string();
    // The order of rules must survive any layout of the file, even if its comments do not.
    if toml::from_str::<T>(&edited).is_ok_and(|read| read == new) {
        return Ok((edited, result));
    }
    Ok((toml::to_string(&new).map_err(Failure::internal)?, result))
}

fn update(target: &mut dyn TableLike, old: &toml::Table, new: &toml::Table) {
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        target.remove(key);
    }
    for (key, value) in new.iter().filter(|(key, value)| old.get(*key) != Some(*value)) {
        match (old.get(key), value, target.get_mut(key)) {
            (Some(Value::Table(old)), Value::Table(new), Some(Item::Table(table))) => {
                update(table, old, new);
            }
            (Some(Value::Array(old)), Value::Array(new), Some(Item::ArrayOfTables(list)))
                if !new.is_empty() =>
            {
                splice(list, old, new);
            }
            (_, _, Some(Item::Value(slot))) if item(value).is_value() => {
                if let Item::Value(mut new) = item(value) {
                    *new.decor_mut() = slot.decor().clone();
                    *slot = new;
                }
            }
            _ => {
                target.insert(key, item(value));
            }
        }
    }
}

/// Replaces the tables between the unchanged beginning and the unchanged end.
fn splice(list: &mut ArrayOfTables, old: &[Value], new: &[Value]) {
    let same = |(old, new): &(&Value, &Value)| old == new;
    let start = old.iter().zip(new).take_while(same).count();
    let end = old[start..].iter().rev().zip(new[start..].iter().rev()).take_while(same).count();
    let mut tables: Vec<Table> = list.iter().cloned().collect();
    // Tables are printed in the order of their positions, and equal ones in the order of the list.
    let position = tables.get(start).or(tables.last()).and_then(Table::position);
    let added = new[start..new.len() - end].iter().filter_map(Value::as_table).map(|values| {
        let mut added = table(values);
        added.set_position(position);
        added
    });
    let kept = tables.split_off(old.len() - end);
    tables.truncate(start);
    *list = tables.into_iter().chain(added).chain(kept).collect();
}

fn table(values: &toml::Table) -> Table {
    let mut table = Table::new();
    table.set_implicit(true);
    for (key, value) in values {
        table.insert(key, item(value));
    }
    table
}

fn item(value: &Value) -> Item {
    match value {
        Value::Table(values) => Item::Table(table(values)),
        Value::Array(items) if items.first().is_some_and(Value::is_table) => {
            Item::ArrayOfTables(items.iter().filter_map(Value::as_table).map(table).collect())
        }
        plain => plain.to_string().parse::<toml_edit::Value>().map_or(Item::None, Item::Value),
    }
}

#[cfg(test)]
mod tests {
    use proto::documents::{FirewallAction, FirewallDocument, FirewallRule};

    use super::*;

    #[test]
    fn a_rule_is_inserted_at_each_position_and_comments_stay() {
        let text = "[[vms.rules]] # one\naction = 'accept'\n[sets.a] # between\n\
                    [[vms.rules]] # two\ngroup = 'b'\n[vms] # last\ndefault_in = 'drop'\n";
        let comment = "\"\n[[vms.rules]] # '''".to_owned();
        let action = Some(FirewallAction::Drop);
        let rule = FirewallRule { action, comment, ..FirewallRule::default() };
        for index in 0..3 {
            let add = |it: &mut FirewallDocument| -> Result<(), Failure> {
                it.vms.rules.insert(index, rule.clone());
                Ok(())
            };
            let (added, ()) = changed("f", text, &add).unwrap();
            assert_eq!(parse::<FirewallDocument>(&added).unwrap().vms.rules[index], rule);
            let remove = |it: &mut FirewallDocument| -> Result<FirewallRule, Failure> {
                Ok(it.vms.rules.remove(index))
            };
            assert_eq!(changed("f", &added, &remove).unwrap().0, text);
        }
    }
}
