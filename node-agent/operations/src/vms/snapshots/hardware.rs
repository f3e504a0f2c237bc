//! Which settings a snapshot saves, and which of them a rollback restores.
//!
//! Invariant: a rollback attaches no disk, network or host device, and lifts no limit. An
//! administrator may have withdrawn any of those since the snapshot.

use std::collections::BTreeSet;

use proto::record::SnapshotRecord;
use proto::{BootSpec, ContainerSpec, DiskSpec, HaSpec, NicSpec, PREVIOUS_ROOT, Reason, VmSpec};
use toml::Value;

use crate::failure::Failure;

/// The text of [`SnapshotRecord::hardware`].
pub(super) fn save(spec: &VmSpec) -> Result<String, Failure> {
    toml::to_string(&only_hardware(spec)).map_err(Failure::internal)
}

/// Whether a rollback makes the VM boot from this image. It restores no other image of the settings.
pub(super) fn boots_from(record: &SnapshotRecord, image: &str) -> bool {
    record.hardware.contains(image)
        && VmSpec::parse(&record.hardware).is_ok_and(|saved| {
            let BootSpec { kernel, initrd, firmware, .. } = &saved.get().boot;
            [kernel, initrd, firmware].iter().any(|it| it.as_deref() == Some(image))
        })
}

fn only_hardware(spec: &VmSpec) -> VmSpec {
    let mut spec = spec.with_metadata_of(&VmSpec::new(spec.name.clone(), spec.memory));
    (spec.cloud_init, spec.ha, spec.template) = (None, HaSpec::default(), false);
    spec.boot.variables = None;
    spec.container = spec.container.as_ref().map(|container| ContainerSpec::new(container.kind));
    spec
}

/// A VM's settings after a rollback.
#[derive(Debug)]
pub(super) struct Restored {
    pub(super) spec: VmSpec,
    /// The keys that change.
    pub(super) changed: Vec<String>,
    /// The hardware keys that still differ from the snapshot.
    pub(super) left: Vec<String>,
}

impl Restored {
    pub(super) fn unchanged(present: &VmSpec) -> Self {
        Self { spec: present.clone(), changed: Vec::new(), left: Vec::new() }
    }

    pub(super) fn of(present: &VmSpec, record: &SnapshotRecord) -> Result<Self, Failure> {
        match record.hardware.as_str() {
            "" => Ok(Self::unchanged(present)),
            saved => Self::from_text(present, saved),
        }
    }

    fn from_text(present: &VmSpec, saved: &str) -> Result<Self, Failure> {
        let saved =
            VmSpec::parse(saved).map_err(|error| Failure::new(Reason::SnapshotUnusable, error))?;
        let saved = VmSpec { name: present.name.clone(), ..saved.get().clone() };
        let mut spec = merge(present.clone(), saved.clone());
        if spec.container.is_some() && saved.container.is_some() {
            restore_mounts(&mut spec.disks, &saved.disks);
        }
        let left = differences(&only_hardware(&spec), &saved)?;
        Ok(Self { changed: differences(present, &spec)?, left, spec })
    }
}

/// Names every key, so that a new one does not compile until it is assigned to a side.
fn merge(present: VmSpec, saved: VmSpec) -> VmSpec {
    let binds_host = present.numa.iter().chain(&saved.numa).any(|it| !it.host_nodes.is_empty());
    VmSpec {
        cpus: saved.cpus,
        cpus_max: saved.cpus_max,
        memory: saved.memory,
        memory_max: saved.memory_max,
        cpu: saved.cpu,
        cpu_flags: saved.cpu_flags,
        machine: saved.machine,
        os: saved.os,
        display: saved.display,
        tablet: saved.tablet,
        rtc: saved.rtc,
        hyperv: saved.hyperv,
        tpm: saved.tpm,
        secure_boot: saved.secure_boot,
        cdrom_bus: saved.cdrom_bus,
        topology: saved.topology,
        smbios: saved.smbios,
        boot: BootSpec { variables: present.boot.variables, ..saved.boot },
        disks: merge_disks(present.disks, &saved.disks),
        nics: merge_nics(present.nics, &saved.nics),
        numa: if binds_host { present.numa } else { saved.numa },
        // Access to images and to the host.
        cdroms: present.cdroms,
        pci: present.pci,
        usb: present.usb,
        shares: present.shares,
        nested: present.nested,
        hugepages: present.hugepages,
        cpu_pins: present.cpu_pins,
        // Not hardware.
        name: present.name,
        cloud_init: present.cloud_init,
        container: present.container,
        ha: present.ha,
        description: present.description,
        tags: present.tags,
        vmid: present.vmid,
        template: present.template,
        protected: present.protected,
        keyboard: present.keyboard,
        startup: present.startup,
        snapshots: present.snapshots,
        proxmox: present.proxmox,
    }
}

/// The snapshot's disks come first, in their order and on their buses.
fn merge_disks(mut disks: Vec<DiskSpec>, saved: &[DiskSpec]) -> Vec<DiskSpec> {
    let position = |disk: &DiskSpec| saved.iter().position(|it| it.image == disk.image);
    disks.sort_by_key(|disk| position(disk).unwrap_or(usize::MAX));
    for disk in &mut disks {
        if let Some(index) = position(disk) {
            (disk.bus, disk.cache) = (saved[index].bus, saved[index].cache);
        }
    }
    disks
}

/// The snapshot's disks return to their paths. A root that they displace becomes the previous one.
fn restore_mounts(disks: &mut [DiskSpec], saved: &[DiskSpec]) {
    let is_at = |disk: &DiskSpec, path: &str| disk.mount.as_deref() == Some(path);
    let (mut taken, mut others) = (BTreeSet::<String>::new(), Vec::new());
    for disk in disks {
        // A snapshot has no copy of the previous root.
        match saved.iter().find(|it| it.image == disk.image && !is_at(it, PREVIOUS_ROOT)) {
            Some(saved) => {
                (disk.mount, disk.origin) = (saved.mount.clone(), saved.origin.clone());
                taken.extend(saved.mount.clone());
            }
            None => others.push(disk),
        }
    }
    others.sort_by_key(|disk| !is_at(disk, "/"));
    for disk in others {
        if is_at(disk, "/") && taken.contains("/") {
            disk.mount = Some(PREVIOUS_ROOT.to_owned());
        }
        disk.mount.take_if(|path| !taken.insert(path.clone()));
    }
}

fn merge_nics(mut nics: Vec<NicSpec>, saved: &[NicSpec]) -> Vec<NicSpec> {
    for (nic, saved) in nics.iter_mut().zip(saved) {
        (nic.model, nic.queues) = (saved.model, saved.queues);
    }
    nics
}

/// The keys whose values differ, as `vm set` names them.
fn differences(a: &VmSpec, b: &VmSpec) -> Result<Vec<String>, Failure> {
    let value = |spec: &VmSpec| Value::try_from(spec).map_err(Failure::internal);
    let mut found = Vec::new();
    compare("", Some(&value(a)?), Some(&value(b)?), &mut found);
    Ok(found)
}

fn compare(path: &str, a: Option<&Value>, b: Option<&Value>, found: &mut Vec<String>) {
    match (a, b) {
        _ if a == b => {}
        (Some(Value::Table(a)), Some(Value::Table(b))) => {
            let keys: BTreeSet<&String> = a.keys().chain(b.keys()).collect();
            for key in keys {
                compare(&format!("{path}.{key}"), a.get(key), b.get(key), found);
            }
        }
        (Some(Value::Array(a)), Some(Value::Array(b))) => {
            for index in 0..a.len().max(b.len()) {
                compare(&format!("{path}[{index}]"), a.get(index), b.get(index), found);
            }
        }
        _ => found.push(path.trim_start_matches('.').to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(text: &str) -> VmSpec {
        VmSpec::parse(&format!("memory = '1GiB'\nmachine = 'q35'\n{text}")).unwrap().get().clone()
    }

    #[test]
    fn hardware_returns_and_withdrawn_access_does_not() {
        let saved = save(&spec(
            "name = 'old'\ncpus = 2\ntags = ['ann']\npci = [{ mapping = 'gpu' }]\n\
             cloud_init = { ssh_keys = ['ssh-ed25519 AAAA ann'] }\n\
             disks = [{ image = 'p/a', bus = 'sata' }, { image = 'p/keys', readonly = true }]\n\
             nics = [{ network = 'admin', model = 'e1000' }, { network = 'san' }]",
        ))
        .unwrap();
        assert!(!saved.contains("ann"), "{saved}");
        let present = spec(
            "name = 'new'\ndisks = [{ image = 'p/a', iops = 50 }]\nnics = [{ network = 'lan' }]",
        );
        let restored = Restored::from_text(&present, &saved).unwrap();
        assert_eq!(restored.changed, ["cpus", "disks[0].bus", "nics[0].model"]);
        assert_eq!(
            restored.left,
            ["disks[0].iops", "disks[1]", "nics[0].network", "nics[1]", "pci"]
        );
    }

    #[test]
    fn a_container_boots_the_root_of_its_snapshot_again() {
        let container = |disks: &str| {
            let mut text = "name = 'a'\nmemory = '1GiB'\n\
                            container = { kind = 'application', env = { KEY = 'hidden' } }\n"
                .to_owned();
            for (image, mount) in disks.split(' ').filter_map(|disk| disk.split_once('=')) {
                text += &format!("[[disks]]\nimage = 'p/{image}'\nmount = '{mount}'\n");
            }
            VmSpec::parse(&text).unwrap().get().clone()
        };
        for (then, now, expected) in [
            ("a=/ v=/v", "b=/ v=/v a=previous", "a=/ v=/v b=previous"),
            ("a=/ b=previous", "a=previous b=/", "a=/ b=previous"),
            ("a=/ old=previous", "b=/ a=previous w=/w", "a=/ b=previous w=/w"),
            ("a=/ v=/v", "a=/old v=/moved b=previous c=/ w=/v", "a=/ v=/v b=- c=previous w=-"),
        ] {
            let saved = save(&container(then)).unwrap();
            assert!(!saved.contains("hidden"), "{saved}");
            let spec = Restored::from_text(&container(now), &saved).unwrap().spec;
            let shown = |it: &DiskSpec| {
                format!("{}={}", &it.image[2..], it.mount.as_deref().unwrap_or("-"))
            };
            assert_eq!(spec.disks.iter().map(shown).collect::<Vec<_>>().join(" "), expected);
            assert_eq!(spec.validate().unwrap().container, container(now).container);
        }
    }

    #[test]
    fn a_later_disk_goes_after_those_of_the_snapshot() {
        let saved = save(&spec("name = 'a'\ndisks = [{ image = 'p/a' }]")).unwrap();
        let present = spec("name = 'a'\ndisks = [{ image = 'p/b' }, { image = 'p/a' }]");
        let disks = Restored::from_text(&present, &saved).unwrap().spec.disks;
        assert_eq!(disks.iter().map(|it| it.image.as_str()).collect::<Vec<_>>(), ["p/a", "p/b"]);
    }
}
