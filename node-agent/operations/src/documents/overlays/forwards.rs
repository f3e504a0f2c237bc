//! Edits the port forwards in the text of `networks.toml`.

use std::collections::BTreeSet;

use proto::{Name, v1};
use toml_edit::{Array, DocumentMut, InlineTable, Item, TableLike, Value, value};

use super::tables_mut;

/// Appends a forward to a network's table.
pub(in crate::documents) fn add(network: &mut dyn TableLike, forward: &v1::PortForward) {
    let mut table = InlineTable::new();
    if !matches!(forward.protocol.as_str(), "" | "tcp") {
        table.insert("protocol", forward.protocol.as_str().into());
    }
    table.insert("port", i64::from(forward.port).into());
    table.insert("vm", forward.vm.as_str().into());
    if forward.to_port != 0 {
        table.insert("to_port", i64::from(forward.to_port).into());
    }
    match network.get_mut("forwards") {
        Some(Item::ArrayOfTables(tables)) => tables.push(table.into_table()),
        Some(Item::Value(Value::Array(values))) => values.push(table),
        _ => {
            let mut values = Array::new();
            values.push(table);
            network.insert("forwards", value(values));
        }
    }
}

/// Removes the matching forwards from a network's table, and returns whether there were any.
pub(super) fn remove(
    network: &mut dyn TableLike,
    matches: &dyn Fn(&dyn TableLike) -> bool,
) -> bool {
    let (before, after) = match network.get_mut("forwards") {
        Some(Item::ArrayOfTables(tables)) => {
            let before = tables.len();
            tables.retain(|table| !matches(table));
            (before, tables.len())
        }
        Some(Item::Value(Value::Array(values))) => {
            let before = values.len();
            values.retain(|it| !it.as_inline_table().is_some_and(|table| matches(table)));
            (before, values.len())
        }
        _ => return false,
    };
    if after == 0 {
        network.remove("forwards");
    }
    after < before
}

/// The document without the forwards to deleted VMs. `None` if it has none.
pub(in crate::documents) fn without_vms(text: &str, deleted: &BTreeSet<Name>) -> Option<String> {
    let is_deleted = |forward: &dyn TableLike| {
        let vm = forward.get("vm").and_then(Item::as_str).and_then(|vm| vm.parse::<Name>().ok());
        vm.is_some_and(|vm| deleted.contains(&vm))
    };
    edit_each(text, &|network| remove(network, &is_deleted))
}

/// The document with the new name of a VM. `None` if no forward names the VM.
pub(in crate::documents) fn with_renamed(text: &str, old: &Name, new: &Name) -> Option<String> {
    edit_each(text, &|network| {
        let mut is_changed = false;
        for forward in network.get_mut("forwards").map(tables_mut).unwrap_or_default() {
            let Some(vm) = forward.get_mut("vm").and_then(Item::as_value_mut) else { continue };
            if vm.as_str() == Some(old.as_str()) {
                let decor = vm.decor().clone();
                *vm = Value::from(new.as_str());
                *vm.decor_mut() = decor;
                is_changed = true;
            }
        }
        is_changed
    })
}

/// `edit` returns whether it has changed the network's table.
fn edit_each(text: &str, edit: &dyn Fn(&mut dyn TableLike) -> bool) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let networks = document.as_table_mut().get_mut("networks")?.as_table_like_mut()?;
    let mut is_changed = false;
    for (_, network) in networks.iter_mut() {
        if let Some(network) = network.as_table_like_mut() {
            is_changed |= edit(network);
        }
    }
    is_changed.then(|| document.to_string())
}
