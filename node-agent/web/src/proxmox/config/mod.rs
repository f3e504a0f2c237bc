//! Translates between a VM's document and Proxmox's settings. It makes no calls.
//!
//! Clients compare what they read with what they wrote. So the document's `proxmox` table keeps
//! their spelling, which is shown for as long as it agrees with the keys that have an effect.

mod boot;
mod cloud_init;
mod cpu;
mod disk_options;
mod document;
mod drives;
mod firmware;
mod hardware;
mod names;
mod nics;
mod pending;
mod settings;
#[cfg(test)]
mod tests;
pub(super) mod warnings;

use std::collections::BTreeMap;

use proto::v1::Network;
use proto::{VmId, VmSpec};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde_json::{Map, Value};

pub(super) use self::cloud_init::{is_cloud_init_key, shown_custom, snippet_volumes};
pub(super) use self::cpu::{NO_CPU_LEVELS, drop_cpu_level};
pub(super) use self::document::rewrite;
use self::drives::Drives;
pub(super) use self::drives::{disk_in, foreign_slots, format_word, is_slot, own_unused};
pub(super) use self::firmware::name_state_pool;
pub(super) use self::names::{name_keys, own_names, set_name, shown_name};
pub(super) use self::nics::slots as nic_slots;
pub(super) use self::pending::{list_pending, revert};
pub(super) use self::settings::{check_pool, set_pool};
use super::wire::{Error, Params, Result, items};

const NEEDS_Q35: &str = "the VM has the machine `virt`: set machine=q35 for this";
const UNSUPPORTED: &str = "Holdfast does not support this setting";

/// What a translation needs besides the document.
#[derive(Debug, Default)]
pub(super) struct Context {
    pub(super) networks: Vec<Network>,
    /// `None` for a new VM.
    pub(super) id: Option<VmId>,
    pub(super) vmid: Option<u32>,
    pub(super) runs: bool,
    pub(super) has_run: bool,
    /// The MAC addresses of the running VM.
    pub(super) macs: Vec<String>,
    /// The sizes of images, by `pool/name`.
    pub(super) sizes: BTreeMap<String, u64>,
    /// The texts of the files that `cicustom` names, by volume.
    pub(super) snippets: BTreeMap<String, String>,
}

impl Context {
    fn vmid_of(&self, spec: &VmSpec) -> u32 {
        spec.vmid.or(self.vmid).unwrap_or_default()
    }
}

/// What is left to do after the document is written.
#[derive(Debug, Default)]
pub(super) struct Applied {
    pub(super) warnings: Vec<String>,
    /// The `unusedN` keys whose images are to be deleted, with those images.
    pub(super) destroy: Vec<(String, String)>,
    /// The source of each disk with `import-from`. These must be copied before the document is written.
    pub(super) imports: BTreeMap<String, String>,
}

pub(super) fn show(spec: &VmSpec, context: &Context) -> Map<String, Value> {
    let mut shown = Map::new();
    settings::show(spec, &mut shown);
    hardware::show(spec, &mut shown);
    firmware::show(spec, context, &mut shown);
    drives::show(spec, context, &mut shown);
    nics::show(spec, context, &mut shown);
    cloud_init::show(spec, &mut shown);
    shown
}

/// A key with its new value. `None` deletes it.
type Change<'a> = (&'a str, Option<&'a str>);

/// Applies `delete`, and then all other parameters as settings.
pub(super) fn apply(spec: &mut VmSpec, mut params: Params, context: &Context) -> Result<Applied> {
    let (deleted, force) = (params.take("delete").unwrap_or_default(), params.flag("force")?);
    let deleted = items(&deleted).take(256).map(|key| (key, None::<&str>));
    let mut set: Vec<Change<'_>> =
        params.0.iter().map(|(key, value)| (key.as_str(), Some(value.as_str()))).collect();
    set.sort_by_key(|&(key, _)| {
        (key != "machine", drives::bus_order(key), key.starts_with("ipconfig"), numbered(key))
    });
    let (of_machine, changes): (Vec<Change<'_>>, Vec<Change<'_>>) =
        deleted.chain(set).partition(|(key, _)| hardware::KEYS.contains(key));

    let (mut applied, before) = (Applied::default(), spec.clone());
    // These come first, because they decide which devices the VM can have.
    for (key, value) in of_machine {
        let changed = hardware::set(spec, key, value.unwrap_or_default(), &mut applied.warnings);
        changed.map_err(|problem| Error::parameter(key, problem))?;
    }
    let (mut topology, mut drives) = (settings::Topology::of(spec), Drives::of(spec));
    for &(key, value) in &changes {
        let changed = match (numbered(key), value) {
            (_, None) if before.protected && holds_data(&before, key) => {
                Err("the VM is protected: set protection=0 first".to_owned())
            }
            (("unused", Some(_)), None) => {
                applied
                    .destroy
                    .extend(drives::unused(spec, key).map(|disk| (key.to_owned(), disk.image)));
                Ok(())
            }
            (_, None) if drives::is_slot(key) => {
                applied.destroy.extend(drives.remove(spec, key).filter(|_| force));
                Ok(())
            }
            (_, Some(value)) if drives::is_slot(key) => {
                drives.set(spec, (key, value), &mut applied)
            }
            (("net", Some(0..32)), None) => nics::remove(spec, context, key),
            (("net", Some(0..32)), Some(value)) => {
                nics::set(spec, context, key, value, &mut applied.warnings)
            }
            (("cores" | "sockets" | "vcpus", None), _) => topology.set(key, value),
            _ if is_cloud_init_key(key) => cloud_init::set(spec, context, key, value),
            _ if firmware::KEYS.contains(&key) => {
                firmware::set(spec, context, key, value.unwrap_or_default())
            }
            _ => settings::set(spec, key, value, &mut applied.warnings),
        };
        changed.map_err(|problem| Error::parameter(key, problem))?;
    }
    topology.store(spec);
    let keys: Vec<&str> = changes.iter().map(|(key, _)| *key).collect();
    drives.release_cloud_init(spec, &mut applied.warnings);
    let ordered = store_drives(spec, &before, drives, &keys, context);
    ordered.map_err(|problem| Error::parameter("boot", problem))?;
    let hostname = names::hostname(spec);
    if let Some(init) = spec.cloud_init.as_mut().filter(|_| before.cloud_init.is_none()) {
        init.hostname = hostname;
    }
    firmware::check_pools(spec, &keys, &mut applied.warnings);
    settings::check_stored(spec, &keys, &mut applied.warnings);
    Ok(applied)
}

fn holds_data(spec: &VmSpec, key: &str) -> bool {
    drives::holds_disk(spec, key) || key == "tpmstate0" && spec.has_tpm()
}

/// Writes the drives and the boot order into the document. `keys` are the settings that were given.
fn store_drives(
    spec: &mut VmSpec,
    before: &VmSpec,
    mut drives: Drives,
    keys: &[&str],
    context: &Context,
) -> Result<(), String> {
    let is_reordered = keys.contains(&"boot") && stored(spec, "boot") != boot::show(before)
        || stored(spec, "bootdisk") != stored(before, "bootdisk");
    if !boot::takes_order(spec) {
        if stored(spec, "boot") != stored(before, "boot") {
            drives.boot_cdrom(spec, before, context)?;
        }
        drives.store(spec, keys);
    } else if is_reordered {
        drives.store(spec, &[]);
        spec.boot.order = boot::wanted(spec)?;
    } else if before.boot.order.is_empty() {
        drives.store(spec, keys);
    } else {
        drives.store(spec, &[]);
        boot::follow(spec, before);
    }
    Ok(())
}

/// Splits `scsi12` into `scsi` and 12. Another spelling of the number is part of the name.
fn numbered(key: &str) -> (&str, Option<u32>) {
    let name = key.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let digits = &key[name.len()..];
    match digits.parse::<u32>() {
        Ok(number) if number.to_string() == digits => (name, Some(number)),
        _ => (key, None),
    }
}

/// Splits `a,b=1,c=2`. A part without a name gets the name `default`.
fn properties<'a>(value: &'a str, default: &'a str) -> Vec<(&'a str, &'a str)> {
    let parts = value.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts.map(|part| part.split_once('=').unwrap_or((default, part))).collect()
}

/// Appends `,name=value` for each property.
fn joined(first: &str, rest: &[(&str, &str)]) -> String {
    let rest = rest.iter().map(|(name, value)| format!("{name}={value}"));
    let parts: Vec<String> =
        std::iter::once(first.to_owned()).chain(rest).filter(|part| !part.is_empty()).collect();
    parts.join(",")
}

fn stored<'a>(spec: &'a VmSpec, key: &str) -> &'a str {
    spec.proxmox.get(key).map_or("", String::as_str)
}

/// Sets a key of the `proxmox` table. An empty value removes it.
fn store(spec: &mut VmSpec, key: &str, value: &str) {
    if value.is_empty() {
        spec.proxmox.remove(key);
    } else {
        spec.proxmox.insert(key.to_owned(), value.to_owned());
    }
}

/// Gives each device the slot that it asks for, or else the first of `spare` that is not `taken`.
fn assign_slots(
    wanted: &[Option<&str>],
    taken: &mut Vec<String>,
    mut spare: impl Iterator<Item = String>,
) -> Vec<String> {
    let mut slots = vec![String::new(); wanted.len()];
    for (slot, wanted) in slots.iter_mut().zip(wanted) {
        if let Some(wanted) = wanted.filter(|wanted| taken.iter().all(|other| other != wanted)) {
            wanted.clone_into(slot);
            taken.push(slot.clone());
        }
    }
    for slot in slots.iter_mut().filter(|slot| slot.is_empty()) {
        *slot = spare.find(|spare| !taken.contains(spare)).unwrap_or_default();
        taken.push(slot.clone());
    }
    slots
}

fn random<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| "the system has no random numbers")?;
    Ok(bytes)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// 40 hexadecimal digits of the SHA-256, the length that clients expect.
pub(super) fn digest(text: &str) -> String {
    hex(&ring::digest::digest(&ring::digest::SHA256, text.as_bytes()).as_ref()[..20])
}

pub(super) fn check_digest(expected: Option<&str>, document: &str) -> Result<()> {
    match expected.is_none_or(|expected| expected == digest(document)) {
        true => Ok(()),
        false => Err(Error::conflict(
            "checksum mismatch: the configuration has changed since it was read",
        )),
    }
}
