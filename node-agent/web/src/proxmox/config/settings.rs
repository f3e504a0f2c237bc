//! The settings that are not devices.

use proto::{ByteSize, TimeSpan, VmSpec};
use serde_json::{Map, Value};

use super::{UNSUPPORTED, cpu, joined, numbered, properties, store, stored};
use crate::proxmox::wire::{flag, items, number};

/// Stored and read back. The VM does what its user expects with any value.
const HARMLESS: [&str; 14] = [
    "agent",
    "autostart",
    "balloon",
    "bootdisk",
    "hotplug",
    "keyboard",
    "machine",
    "numa",
    "rng0",
    "scsihw",
    "shares",
    "tablet",
    "tdf",
    "vga",
];

/// Stored and read back if the value is one that describes every Holdfast VM.
const FIXED: [(&str, &[&str]); 13] = [
    ("acpi", &["1"]),
    ("arch", &["x86_64"]),
    ("citype", &["nocloud"]),
    ("ciupgrade", &["0"]),
    ("cpulimit", &["0"]),
    ("cpuunits", &["100", "1000", "1024"]),
    ("freeze", &["0"]),
    ("kvm", &["1"]),
    ("localtime", &["0"]),
    ("ostype", &["l26", "l24", "other", "solaris"]),
    ("reboot", &["1"]),
    ("serial0", &["socket"]),
    ("vmgenid", &["0"]),
];

pub(super) fn show(spec: &VmSpec, shown: &mut Map<String, Value>) {
    let mut put = |key: &str, value: Value| {
        if value != "" {
            shown.insert(key.to_owned(), value);
        }
    };
    for key in HARMLESS.into_iter().chain(FIXED.map(|(key, _)| key)) {
        let text = stored(spec, key);
        // Ansible's inventory splits `agent` as text.
        put(
            key,
            text.parse::<u64>()
                .ok()
                .filter(|_| key != "agent")
                .map_or_else(|| text.into(), Value::from),
        );
    }
    let topology = Topology::of(spec);
    put("name", spec.name.as_str().into());
    put("memory", (spec.memory.0 >> 20).into());
    put("sockets", topology.sockets.into());
    put("cores", topology.cores.into());
    put("description", spec.description.as_str().into());
    put("tags", spec.tags.join(";").into());
    put("bios", Value::from(if spec.boot.uefi { "ovmf" } else { "seabios" }));
    put("cpu", cpu::show(spec).into());
    put("startup", startup(spec).into());
    put("keyboard", spec.keyboard.map_or("", proto::KeyboardLayout::proxmox_word).into());
    if spec.boot.uefi {
        put("efidisk0", stored(spec, "efidisk0").into());
    }
    let numbers = [
        ("vcpus", topology.plugged),
        ("onboot", spec.startup.on_boot.map(u32::from)),
        ("protection", spec.protected.then_some(1)),
        ("template", spec.template.then_some(1)),
    ];
    for (key, value) in numbers {
        put(key, value.map_or_else(|| "".into(), Value::from));
    }
}

fn startup(spec: &VmSpec) -> String {
    let order = spec.startup.order.map(|order| order.to_string());
    let up = spec.startup.delay.map(|delay| (delay.as_ms() / 1000).to_string());
    let down = Some(stored(spec, "startup-down")).filter(|down| !down.is_empty());
    let parts = [("order", order.as_deref()), ("up", up.as_deref()), ("down", down)];
    joined(
        "",
        &parts.into_iter().filter_map(|(name, value)| Some((name, value?))).collect::<Vec<_>>(),
    )
}

/// `None` restores the default.
pub(super) fn set(spec: &mut VmSpec, key: &str, value: Option<&str>) -> Result<(), String> {
    let text = value.unwrap_or_default();
    match key {
        "memory" => {
            let mib: u32 = number(value.map_or("512", |text| text.trim_start_matches("current=")))?;
            spec.memory = ByteSize(u64::from(mib) << 20);
        }
        "description" => text.clone_into(&mut spec.description),
        "tags" => {
            spec.tags.clear();
            for tag in items(text).take(256) {
                if spec.tags.iter().all(|other| other != tag) {
                    spec.tags.push(tag.to_owned());
                }
            }
        }
        "onboot" => spec.startup.on_boot = value.map(flag).transpose()?,
        "protection" => spec.protected = flag(value.unwrap_or("0"))?,
        "template" => spec.template = flag(value.unwrap_or("0"))?,
        "startup" => set_startup(spec, text)?,
        "bios" if matches!(text, "" | "seabios" | "ovmf") => spec.boot.uefi = text == "ovmf",
        "bios" => return Err("use seabios or ovmf".to_owned()),
        "cpu" => cpu::set(spec, text)?,
        "efidisk0" => {
            let is_secure = |(name, value): &(&str, &str)| {
                *name == "pre-enrolled-keys" && flag(value) != Ok(false)
            };
            if properties(text, "file").iter().any(is_secure) {
                return Err("set pre-enrolled-keys=0; for Secure Boot, set `secure_boot` in the VM's document".to_owned());
            }
            store(spec, key, text);
        }
        "boot"
            if text.trim_start_matches("order=").trim_start_matches("legacy=").starts_with('n') =>
        {
            return Err(
                "put a disk or a CD-ROM first; to boot from the network, set `boot.order` in the VM's document".to_owned()
            );
        }
        "boot" => store(spec, key, text),
        // A layout that Holdfast lacks is only stored.
        "keyboard" => {
            spec.keyboard = proto::KeyboardLayout::from_proxmox_word(text);
            let unknown = if spec.keyboard.is_none() { text } else { "" };
            store(spec, key, unknown);
        }
        _ if HARMLESS.contains(&key) => store(spec, key, text),
        _ => match FIXED.iter().find(|(fixed, _)| *fixed == key) {
            Some((_, allowed)) if value.is_none_or(|value| allowed.contains(&value)) => {
                store(spec, key, text)
            }
            Some((_, allowed)) => {
                return Err(format!("Holdfast supports only {}", allowed.join(", ")));
            }
            None => return Err(why_not(key).to_owned()),
        },
    }
    Ok(())
}

fn why_not(key: &str) -> &'static str {
    match numbered(key).0 {
        "hostpci" | "usb" | "parallel" | "serial" => {
            "this API passes no devices through: set `pci` or `usb` in the VM's document"
        }
        "tpmstate" => "for a TPM, set `tpm` in the VM's document",
        "args" => "Holdfast does not run QEMU",
        "archive" => "restore a backup with `clusterctl vm import`",
        "cicustom" => "set `cloud_init.user_data` or `cloud_init.network` in the VM's document",
        "pool" => "Holdfast has no resource pools: use `tags`",
        "revert" => "a new VM has no pending changes",
        _ => UNSUPPORTED,
    }
}

fn set_startup(spec: &mut VmSpec, text: &str) -> Result<(), String> {
    (spec.startup.order, spec.startup.delay) = (None, None);
    store(spec, "startup-down", "");
    for (name, value) in properties(text, "order") {
        let amount: u32 = number(value)?;
        match name {
            "order" => spec.startup.order = Some(amount),
            "up" => spec.startup.delay = Some(TimeSpan::from_ms(u64::from(amount) * 1000)),
            "down" => store(spec, "startup-down", value),
            _ => return Err(format!("`{name}` is not order, up or down")),
        }
    }
    Ok(())
}

/// A VM has `sockets` times `cores` vCPUs, of which `vcpus` are plugged in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Topology {
    sockets: u32,
    cores: u32,
    plugged: Option<u32>,
}

impl Topology {
    pub(super) fn of(spec: &VmSpec) -> Self {
        let most = spec.cpus_max.filter(|_| spec.proxmox.contains_key("vcpus"));
        let total = most.unwrap_or(spec.cpus);
        let sockets = stored(spec, "sockets").parse::<u32>().ok();
        let sockets =
            sockets.filter(|sockets| *sockets > 0 && total.is_multiple_of(*sockets)).unwrap_or(1);
        Self { sockets, cores: total / sockets, plugged: most.map(|_| spec.cpus) }
    }

    pub(super) fn set(&mut self, key: &str, value: Option<&str>) -> Result<(), String> {
        let count = value.map(number::<u32>).transpose()?;
        match key {
            "sockets" => self.sockets = count.unwrap_or(1),
            "cores" => self.cores = count.unwrap_or(1),
            _ => self.plugged = count,
        }
        Ok(())
    }

    pub(super) fn store(self, spec: &mut VmSpec) {
        let before = Self::of(spec);
        if self == before {
            return;
        }
        let total = self.sockets.saturating_mul(self.cores);
        spec.cpus = self.plugged.unwrap_or(total);
        if self.plugged.is_some() || before.plugged.is_some() {
            spec.cpus_max = self.plugged.map(|_| total);
        }
        store(
            spec,
            "sockets",
            &if self.sockets > 1 { self.sockets.to_string() } else { String::new() },
        );
        store(spec, "vcpus", if self.plugged.is_some() { "set" } else { "" });
    }
}
