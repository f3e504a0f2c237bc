//! VMs that serve only some time after their start: their owner asks them, and what is started after them
//! waits for the answer.

use ha_manager::owner::READY_LIMIT_MS;
use proto::Name;
use proto::record::Phase;

use super::store::Vm;
use super::{Index, World};

impl World {
    /// Its guest begins to boot.
    pub(super) fn note_boot(&mut self, name: &Name) {
        let now_ms = self.now_ms;
        if let Some(body) = self.bodies.get_mut(name) {
            body.serves_ms = now_ms + body.ready_after_ms.unwrap_or_default();
        }
    }

    /// Asks a VM of this node, if others may wait for it, and writes down that it serves, or has had its
    /// time.
    pub(super) fn ask_ready(&mut self, node: Index, name: &Name, vm: &Vm) {
        let (now_ms, placement) = (self.now_ms, &vm.placement);
        let asks = placement.unready
            && placement.phase == Phase::Started
            && placement.owner == self.machines[node].id;
        let serves = self.bodies.get(name).is_some_and(|body| now_ms >= body.serves_ms);
        let process = self.machines[node].processes.get_mut(name);
        let Some(process) = process.filter(|_| asks) else { return };
        let since_ms = *process.signs.asked_ms.get_or_insert(now_ms);
        let answer = if serves && !process.signs.silent {
            "serves".to_owned()
        } else if now_ms >= since_ms + READY_LIMIT_MS {
            let limit_s = READY_LIMIT_MS / 1000;
            format!("is not ready after {limit_s} s: the VMs that wait for it are started anyway")
        } else {
            return;
        };
        let id = self.id_of(name);
        self.tell(format!("{id}: {answer}"));
        self.put(node, name, vm, |placement| {
            placement.unready = false;
            answer
        });
    }

    /// Whether its owner will yet say something of it.
    pub(super) fn is_asked(&self, vm: &Vm) -> bool {
        let owner = super::index(vm.placement.owner);
        vm.placement.unready && vm.placement.phase == Phase::Started && self.reads(owner)
    }
}
