//! Translates between a VM's document and Proxmox's settings. It makes no calls.
//!
//! Clients compare what they read with what they wrote. So the document's `proxmox` table keeps
//! their spelling, which is shown for as long as it agrees with the keys that have an effect.

mod cloud_init;
mod cpu;
mod document;
mod drives;
mod nics;
mod pending;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use proto::v1::Network;
use proto::{VmId, VmSpec};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde_json::{Map, Value};

pub(super) use self::cpu::{NO_CPU_LEVELS, drop_cpu_level};
pub(super) use self::document::rewrite;
use self::drives::Drives;
pub(super) use self::drives::{disk_in, format_word};
pub(super) use self::pending::{list_pending, revert};
use super::wire::{Error, Params, Result, items};

pub(super) const NO_FIREWALL: &str =
    "firewall=1 has no effect: a VM is filtered once it has rules; see `clusterctl firewall add`";
const UNSUPPORTED: &str = "Holdfast does not support this setting";

/// What a translation needs besides the document.
#[derive(Debug, Default)]
pub(super) struct Context {
    pub(super) networks: Vec<Network>,
    /// `None` for a new VM.
    pub(super) id: Option<VmId>,
    pub(super) runs: bool,
    pub(super) has_run: bool,
    /// The MAC addresses of the running VM.
    pub(super) macs: Vec<String>,
    /// The sizes of images, by `pool/name`.
    pub(super) sizes: BTreeMap<String, u64>,
}

/// What is left to do after the document is written.
#[derive(Debug, Default)]
pub(super) struct Applied {
    pub(super) warnings: Vec<String>,
    /// The `unusedN` keys whose images are to be deleted, with those images.
    pub(super) destroy: Vec<(String, String)>,
}

pub(super) fn show(spec: &VmSpec, context: &Context) -> Map<String, Value> {
    let mut shown = Map::new();
    settings::show(spec, &mut shown);
    drives::show(spec, context, &mut shown);
    nics::show(spec, context, &mut shown);
    cloud_init::show(spec, &mut shown);
    shown
}

/// Applies `delete`, and then all other parameters as settings.
pub(super) fn apply(spec: &mut VmSpec, mut params: Params, context: &Context) -> Result<Applied> {
    let (deleted, force) = (params.take("delete").unwrap_or_default(), params.flag("force")?);
    let deleted = items(&deleted).take(256).map(|key| (key, None::<&str>));
    let mut set: Vec<(&str, Option<&str>)> =
        params.0.iter().map(|(key, value)| (key.as_str(), Some(value.as_str()))).collect();
    set.sort_by_key(|&(key, _)| {
        (drives::bus_order(key), key.starts_with("ipconfig"), numbered(key))
    });
    let changes: Vec<(&str, Option<&str>)> = deleted.chain(set).collect();

    let (mut applied, mut drives) = (Applied::default(), Drives::of(spec));
    let (mut topology, before) = (settings::Topology::of(spec), spec.clone());
    for &(key, value) in &changes {
        let changed = match (numbered(key), value) {
            (_, None) if before.protected && drives::holds_disk(&before, key) => {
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
            (_, Some(value)) if drives::is_slot(key) => drives.set(spec, key, value),
            (("net", Some(0..32)), None) => nics::remove(spec, context, key),
            (("net", Some(0..32)), Some(value)) => {
                nics::set(spec, context, key, value, &mut applied.warnings)
            }
            (("cores" | "sockets" | "vcpus", None), _) => topology.set(key, value),
            _ if cloud_init::is_key(key) => cloud_init::set(spec, key, value),
            _ => settings::set(spec, key, value),
        };
        changed.map_err(|problem| Error::parameter(key, problem))?;
    }
    topology.store(spec);
    if stored(spec, "boot") != stored(&before, "boot") {
        let ordered = drives.boot_cdrom(spec, &before, context);
        ordered.map_err(|problem| Error::parameter("boot", problem))?;
    }
    let keys: Vec<&str> = changes.iter().map(|(key, _)| *key).collect();
    drives.store(spec, &keys);
    Ok(applied)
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
