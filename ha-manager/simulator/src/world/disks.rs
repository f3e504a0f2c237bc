//! VMs whose disks fail although their storage answers.

use std::collections::BTreeMap;

use ha_manager::DiskFault;
use proto::Name;

use super::{Index, World, index, node_id};
use crate::command::IoErrors;
use crate::scenario::vm_pools;

/// What is wrong with a VM's disks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Failing {
    errors: IoErrors,
    /// Where that is so; `None`: everywhere.
    on: Option<Index>,
    /// Since when the VM's node has seen it.
    since_ms: u64,
}

impl Failing {
    /// Another process counts anew.
    pub(super) fn seen_anew(self, now_ms: u64) -> Self {
        Self { since_ms: now_ms, ..self }
    }
}

impl World {
    pub(super) fn fail_disks(&mut self, name: &Name, errors: IoErrors) {
        let owner = self.store.vms.get(name).map(|vm| index(vm.placement.owner));
        let now_ms = self.now_ms;
        let (on, what) = match errors {
            IoErrors::Off => (None, "are healthy"),
            IoErrors::Here => (owner, "fail where it runs"),
            IoErrors::On => (None, "fail wherever it runs"),
            IoErrors::Full => (None, "are out of space"),
        };
        let Some(body) = self.bodies.get_mut(name) else { return };
        let failing = Failing { errors, on, since_ms: now_ms };
        body.disks = (errors != IoErrors::Off).then_some(failing);
        let id = body.id.clone();
        self.tell(format!("{id}: its disks {what}"));
    }

    /// What the nodes say of their VMs' disks.
    pub(super) fn disk_faults(&self) -> BTreeMap<Name, DiskFault> {
        let faults = self.bodies.iter().filter_map(|(name, body)| {
            let failing = body.disks?;
            let owner = self.store.vms.get(name)?.placement.owner;
            let on = self.running_on(name).find(|node| node_id(*node) == owner)?;
            let machine = &self.machines[on];
            // What a lost pool gives is not held against the VM's disks.
            let tells = machine.runs(self.now_ms) && machine.storage;
            let fault = DiskFault {
                pool: vm_pools().pop()?,
                image: format!("shared/{name}.raw"),
                full: failing.errors == IoErrors::Full,
                error: "Input/output error".to_owned(),
                lasts_ms: self.now_ms - failing.since_ms,
            };
            let here = failing.on.is_none_or(|node| node == on);
            (tells && here).then(|| (name.clone(), fault))
        });
        faults.collect()
    }
}
