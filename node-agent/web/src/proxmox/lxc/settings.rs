//! Translates between a container's document and the settings of pct.conf(5). It makes no calls.
//!
//! What a VM has too goes through the VM's translation, with `[container]` in the place of cloud-init.

use proto::{CloudInitAddress, CloudInitSpec, ContainerKind, ContainerSpec, VmSpec};
use serde_json::{Map, Value};

use super::{is_slot, keep, kept, nics, volumes};
use crate::proxmox::config::{self, Context};
use crate::proxmox::wire::{Error, Params, Result, flag, number};

/// A VM has these with the same meaning.
const SHARED: [&str; 9] = [
    "description",
    "memory",
    "nameserver",
    "onboot",
    "protection",
    "searchdomain",
    "startup",
    "tags",
    "template",
];
/// They mean nothing to a container with its own kernel. They are read back, and give a warning.
const KEPT_TEXTS: [&str; 3] = ["cmode", "features", "ostype"];
const KEPT_NUMBERS: [&str; 5] = ["console", "cpuunits", "swap", "tty", "unprivileged"];
/// In the `proxmox` table: the client has given no `cores`, and expects to read none.
const NO_CORES: &str = "cores-unset";

fn container(spec: &mut VmSpec) -> &mut ContainerSpec {
    spec.container.get_or_insert_with(|| ContainerSpec::new(ContainerKind::System))
}

fn as_vm(spec: &VmSpec) -> VmSpec {
    let mut vm = VmSpec { disks: Vec::new(), ..spec.clone() };
    let own = vm.container.take().unwrap_or_else(|| ContainerSpec::new(ContainerKind::System));
    let mut addresses = own.addresses;
    if addresses.is_empty() && !own.own_network && !vm.nics.is_empty() {
        addresses.push(CloudInitAddress { nic: 0, address: "dhcp".to_owned(), gateway: None });
    }
    vm.cloud_init = Some(CloudInitSpec {
        addresses,
        dns: own.dns,
        search: own.search,
        ssh_keys: own.ssh_keys,
        password_hash: own.password_hash,
        ..CloudInitSpec::default()
    });
    vm
}

pub(super) fn show(spec: &VmSpec, context: &Context) -> Map<String, Value> {
    let of_vm = config::show(&as_vm(spec), context);
    let mut shown = of_vm.clone();
    shown.retain(|key, _| SHARED.contains(&key.as_str()));
    let hostname = spec.container.as_ref().and_then(|it| it.hostname.as_deref());
    shown.insert("hostname".to_owned(), hostname.unwrap_or(spec.name.as_str()).into());
    shown.insert("memory".to_owned(), (spec.memory.0 >> 20).into());
    shown
        .insert("arch".to_owned(), spec.proxmox.get("arch").map_or("amd64", String::as_str).into());
    shown.insert("swap".to_owned(), 0.into());
    if spec.cpus != 1 || kept(spec, NO_CORES).is_empty() {
        shown.insert("cores".to_owned(), spec.cpus.into());
    }
    for key in KEPT_TEXTS {
        shown.extend(spec.proxmox.get(key).map(|text| (key.to_owned(), text.as_str().into())));
    }
    for key in KEPT_NUMBERS {
        shown.extend(kept(spec, key).parse::<u32>().ok().map(|it| (key.to_owned(), it.into())));
    }
    nics::show(spec, &of_vm, &mut shown);
    volumes::show(spec.clone(), &mut shown);
    shown
}

/// Removes the settings `deleted`, then applies `params`. Returns the warnings.
pub(super) fn apply(
    spec: &mut VmSpec,
    deleted: &[String],
    params: &Params,
    context: &Context,
) -> Result<Vec<String>> {
    let (before, mut of_vm, mut warnings) = (as_vm(spec), Params::default(), Vec::new());
    let given = params.0.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let mut gone = Vec::new();
    for (key, value) in deleted.iter().map(|key| (key.as_str(), "")).chain(given) {
        let (is_nic, is_shared) = (is_slot(key, "net", 32), key == "pool" || SHARED.contains(&key));
        let mut pass = |key: &str, value: String| {
            of_vm.0.insert(key.to_owned(), value);
        };
        match key {
            _ if value.is_empty() && (is_nic || is_shared) => gone.push(key),
            _ if is_shared => pass(key, value.to_owned()),
            _ if is_nic => {
                let (nic, addresses) = nics::translate(spec, key, value)?;
                pass(key, nic);
                pass(&key.replacen("net", "ipconfig", 1), addresses);
            }
            "password" => pass("cipassword", value.to_owned()),
            // A VM's keys arrive escaped once more.
            "ssh-public-keys" => pass("sshkeys", value.replace('%', "%25")),
            _ => set(spec, key, value, &mut warnings).map_err(|why| Error::parameter(key, why))?,
        }
    }
    of_vm.0.insert("delete".to_owned(), gone.join(","));
    let mut after = before.clone();
    warnings.extend(config::apply(&mut after, of_vm, context)?.warnings);
    adopt(spec, &before, after, &mut warnings);
    nics::settle(spec, params, &mut warnings);
    Ok(warnings)
}

/// Takes over what the VM's translation has made of `before`.
fn adopt(spec: &mut VmSpec, before: &VmSpec, after: VmSpec, warnings: &mut Vec<String>) {
    let is_shared = |key: &str| is_slot(key, "net", 32) || matches!(key, "pool" | "startup-down");
    spec.proxmox.retain(|key, _| !is_shared(key));
    spec.proxmox.extend(after.proxmox.into_iter().filter(|(key, _)| is_shared(key)));
    (spec.memory, spec.description, spec.tags) = (after.memory, after.description, after.tags);
    (spec.startup, spec.protected, spec.template) =
        (after.startup, after.protected, after.template);
    let (has_nics, had_nics) = (!after.nics.is_empty(), !before.nics.is_empty());
    spec.nics = after.nics;
    for nic in &mut spec.nics {
        // The machine of a container has only virtio.
        nic.model = nic.model.filter(|_| before.nics.iter().any(|old| old.model.is_some()));
    }
    let (old, new) =
        (before.cloud_init.clone().unwrap_or_default(), after.cloud_init.unwrap_or_default());
    let has_dns = !(new.dns.is_empty() && new.search.is_empty());
    let own = container(spec);
    if old.addresses != new.addresses || has_nics != had_nics || own.own_network && has_dns {
        // An empty list of addresses would mean DHCP, where Proxmox configures nothing.
        let has_none = has_nics && new.addresses.is_empty();
        (own.own_network, own.addresses) = (has_none && !has_dns, new.addresses);
        if has_none && has_dns {
            warnings.push("with DNS settings and no `ip`, the first NIC uses DHCP".to_owned());
        }
    }
    (own.dns, own.search) = (new.dns, new.search);
    (own.ssh_keys, own.password_hash) = (new.ssh_keys, new.password_hash);
}

/// An empty value restores the default.
fn set(
    spec: &mut VmSpec,
    key: &str,
    value: &str,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let given = Some(value).filter(|value| !value.is_empty());
    match key {
        "hostname" => container(spec).hostname = given.map(str::to_owned),
        "cores" => {
            spec.cpus = number(given.unwrap_or("1"))?;
            keep(spec, NO_CORES, if given.is_none() { "1" } else { "" });
        }
        "arch" if matches!(value, "" | "amd64" | "i386") => keep(spec, key, value),
        "arch" => return Err("use amd64 or i386".to_owned()),
        _ if KEPT_TEXTS.contains(&key) || KEPT_NUMBERS.contains(&key) => {
            let text = match (key, given) {
                ("console" | "unprivileged", Some(_)) => u8::from(flag(value)?).to_string(),
                (_, Some(_)) if KEPT_NUMBERS.contains(&key) => number::<u32>(value)?.to_string(),
                _ => value.to_owned(),
            };
            if given.is_some() && (key, value) != ("swap", "0") {
                warnings.push(format!("`{key}` has no effect: a container runs in its own VM"));
            }
            keep(spec, key, &text);
        }
        _ if key == "rootfs" || is_slot(key, "mp", 256) => {
            volumes::set(spec, key, value, warnings)?
        }
        // The container does not have this setting, so it is deleted already.
        _ if given.is_none() => {}
        "cpulimit" | "bwlimit" if value.parse::<f64>() == Ok(0.0) => {}
        "cpulimit" => return Err("limit a container with `cores`".to_owned()),
        _ if is_slot(key, "dev", 256) => {
            return Err("a container cannot use a device of its node".to_owned());
        }
        _ => return Err("Holdfast does not support this setting".to_owned()),
    }
    Ok(())
}
