//! A model of the program `zfs`, written from its manual. It has one dataset with zvols, and refuses what ZFS refuses.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use proto_internal::Reason;

use crate::StorageError;
use crate::zfs::{Result, Runner};

pub(super) const ROOT: &str = "tank/vms";

/// A zvol or a snapshot.
#[derive(Debug, Clone, Default)]
pub(super) struct Dataset {
    pub(super) name: String,
    pub(super) txg: u64,
    pub(super) origin: Option<String>,
    pub(super) is_deferred: bool,
    pub(super) properties: BTreeMap<String, String>,
    /// Stands for the content.
    pub(super) data: u8,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) datasets: Vec<Dataset>,
    pub(super) free_bytes: u64,
    /// So many more changes succeed. `None`: all.
    pub(super) changes_left: Option<usize>,
    txg: u64,
}

#[derive(Debug, Default)]
pub(super) struct Model(Mutex<State>);

impl Model {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl Runner for Model {
    fn run(&self, args: &[&str], _: &[u8]) -> Result<String> {
        let mut state = self.state();
        if args[0] == "list" {
            return Ok(state.list(args));
        }
        if state.changes_left == Some(0) {
            return Err(StorageError::refused(Reason::FailedPrecondition, "interrupted"));
        }
        state.changes_left = state.changes_left.map(|left| left - 1);
        state.change(args);
        Ok(String::new())
    }
}

fn zvol_of(snapshot: &str) -> Option<&str> {
    snapshot.split_once('@').map(|(zvol, _)| zvol)
}

impl State {
    pub(super) fn get(&mut self, name: &str) -> &mut Dataset {
        self.datasets.iter_mut().find(|it| it.name == name).unwrap()
    }

    fn newest_snapshot(&self, zvol: &str) -> Option<&Dataset> {
        self.datasets.iter().rfind(|it| zvol_of(&it.name) == Some(zvol))
    }

    fn list(&self, args: &[&str]) -> String {
        if args.contains(&"logicalreferenced") {
            return "1048576\n".to_owned();
        }
        if !args.contains(&"-t") {
            return format!("1000\t{}\tstandard\t-\t-\tp\n", self.free_bytes);
        }
        let mut listing = String::new();
        // Not in the order of their creation.
        for it in self.datasets.iter().rev() {
            if zvol_of(&it.name).is_some() && !args.contains(&"volume,snapshot") {
                continue;
            }
            let parent =
                self.datasets.iter().find(|zvol| zvol_of(&it.name) == Some(zvol.name.as_str()));
            let property = |key: &str| {
                let inherited = parent.and_then(|parent| parent.properties.get(key));
                it.properties.get(key).or(inherited).cloned().unwrap_or_else(|| "-".to_owned())
            };
            let is_unchanged = self.newest_snapshot(&it.name).is_some_and(|s| s.data == it.data);
            let columns = [
                it.name.clone(),
                it.txg.to_string(),
                it.origin.clone().unwrap_or_else(|| "-".to_owned()),
                (if is_unchanged { "0" } else { "8192" }).to_owned(),
                (if it.is_deferred { "on" } else { "off" }).to_owned(),
                property("sync"),
                property("holdfast:size"),
                property("holdfast:image"),
            ];
            listing.push_str(&columns.join("\t"));
            listing.push('\n');
        }
        listing
    }

    /// Panics where ZFS would refuse.
    pub(super) fn change(&mut self, args: &[&str]) {
        let name = args[args.len() - 1];
        let pairs = args.iter().filter_map(|arg| arg.split_once('='));
        let properties: BTreeMap<String, String> =
            pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        self.txg += 1;
        let new =
            Dataset { name: name.to_owned(), txg: self.txg, properties, ..Dataset::default() };
        match args {
            ["create", ..] => self.datasets.push(new),
            ["set", _, _] => self.get(name).properties.extend(new.properties),
            ["snapshot", ..] => {
                let data = self.get(zvol_of(name).unwrap()).data;
                self.datasets.push(Dataset { data, ..new });
            }
            ["clone", .., origin, _] => {
                let data = self.get(origin).data;
                self.datasets.push(Dataset { data, origin: Some((*origin).to_owned()), ..new });
            }
            ["destroy", "-d", _] => self.get(name).is_deferred = true,
            ["destroy", _] => {
                assert!(self.newest_snapshot(name).is_none(), "{name} has snapshots");
                self.datasets.retain(|it| it.name != name);
            }
            ["rollback", _] => {
                let zvol = zvol_of(name).unwrap();
                let newest = self.newest_snapshot(zvol).unwrap().clone();
                assert_eq!(newest.name, name, "a newer snapshot exists");
                self.get(zvol).data = newest.data;
            }
            ["promote", _] => self.promote(name),
            _ => panic!("unknown command {args:?}"),
        }
        let origins: Vec<String> =
            self.datasets.iter().filter_map(|it| it.origin.clone()).collect();
        self.datasets.retain(|it| !it.is_deferred || origins.contains(&it.name));
    }

    /// The clone takes its origin and all older snapshots, and their former owner becomes its clone.
    fn promote(&mut self, clone: &str) {
        let origin = self.get(clone).origin.clone().unwrap();
        let (former, last_txg) = (zvol_of(&origin).unwrap(), self.get(&origin).txg);
        let inherited = self.get(former).origin.replace(origin.clone());
        self.get(clone).origin = inherited;
        let is_moved = |it: &&Dataset| zvol_of(&it.name) == Some(former) && it.txg <= last_txg;
        let moved: Vec<String> =
            self.datasets.iter().filter(is_moved).map(|it| it.name.clone()).collect();
        for it in &mut self.datasets {
            for name in it.origin.iter_mut().chain([&mut it.name]) {
                if moved.contains(name) {
                    *name = name.replacen(former, clone, 1);
                }
            }
        }
    }
}
