//! The disks that have a `size` in a VM's document. Running totals spare a pool's space check a pass over all VMs.

use std::collections::{BTreeMap, BTreeSet};

use proto::{Name, NodeId, VmSpec};

/// A size in bytes, and the node of the VM.
type Disk = (u64, NodeId);

/// The declared disks of one pool.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Declared {
    /// Those that were asked for by name.
    pub named: BTreeMap<String, Disk>,
    /// The sum of the rest, for each node.
    pub others: Vec<Disk>,
}

#[derive(Debug, Default)]
pub(super) struct DeclaredDisks {
    images_of: BTreeMap<Name, Vec<String>>,
    /// By `pool/name` and VM.
    disks: BTreeMap<(String, String), Disk>,
    totals: BTreeMap<String, BTreeMap<NodeId, u128>>,
}

impl DeclaredDisks {
    pub(super) fn set(&mut self, vm: &Name, placed: Option<(&VmSpec, NodeId)>) {
        for image in self.images_of.remove(vm).unwrap_or_default() {
            self.set_disk(&image, vm, None);
        }
        let Some((spec, owner)) = placed else { return };
        for disk in &spec.disks {
            if let Some(size) = disk.size {
                self.set_disk(&disk.image, vm, Some((size.0, owner)));
                self.images_of.entry(vm.clone()).or_default().push(disk.image.clone());
            }
        }
    }

    pub(super) fn select(&self, pool: &Name, names: &BTreeSet<&str>) -> Declared {
        let mut totals = self.totals.get(pool.as_str()).cloned().unwrap_or_default();
        let mut named = BTreeMap::new();
        for name in names {
            if let Some((bytes, owner)) = self.counted(&format!("{pool}/{name}")) {
                *totals.entry(owner).or_default() -= u128::from(bytes);
                named.insert((*name).to_owned(), (bytes, owner));
            }
        }
        let others = totals.into_iter().filter(|(_, bytes)| *bytes > 0);
        let others = others.map(|(owner, bytes)| (bytes.try_into().unwrap_or(u64::MAX), owner));
        Declared { named, others: others.collect() }
    }

    fn set_disk(&mut self, image: &str, vm: &Name, disk: Option<Disk>) {
        let Some((pool, _)) = image.split_once('/') else { return };
        let (before, key) = (self.counted(image), (image.to_owned(), vm.to_string()));
        match disk {
            Some(disk) => self.disks.insert(key, disk),
            None => self.disks.remove(&key),
        };
        let after = self.counted(image);
        let totals = self.totals.entry(pool.to_owned()).or_default();
        if let Some((bytes, owner)) = before {
            *totals.entry(owner).or_default() -= u128::from(bytes);
        }
        if let Some((bytes, owner)) = after {
            *totals.entry(owner).or_default() += u128::from(bytes);
        }
    }

    /// An image that several VMs declare counts once, for the first of them by name.
    fn counted(&self, image: &str) -> Option<Disk> {
        let ((first, _), disk) = self.disks.range((image.to_owned(), String::new())..).next()?;
        (first == image).then_some(*disk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_follow_moves_and_deletions_and_count_a_disk_once() {
        let mut disks = DeclaredDisks::default();
        let changes = [
            ("a", "p/one", 1),
            ("b", "p/one", 2),
            ("c", "p/two", 1),
            ("c", "p/two", 2),
            ("d", "q/two", 1),
        ];
        for (vm, image, node) in changes {
            let text = format!(
                "name = '{vm}'\nmemory = '64MiB'\ndisks = [{{ image = '{image}', size = '1MiB' }}]"
            );
            let spec = VmSpec::parse(&text).unwrap();
            disks.set(&spec.name, Some((spec.get(), NodeId(node))));
        }
        let pool = "p".parse().unwrap();
        let found = disks.select(&pool, &["two", "absent"].into());
        assert_eq!(found.named, [("two".to_owned(), (1 << 20, NodeId(2)))].into());
        assert_eq!(found.others, [(1 << 20, NodeId(1))]);

        disks.set(&"a".parse().unwrap(), None);
        assert_eq!(disks.select(&pool, &[].into()).others, [(2 << 20, NodeId(2))]);
    }
}
