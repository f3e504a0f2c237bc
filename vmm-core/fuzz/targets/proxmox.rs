//! A Proxmox VM or container configuration, its storage.cfg and its firewall file, with NUL bytes between them.

#![no_main]

mod plan;

use libfuzzer_sys::fuzz_target;
use vm_import::{Format, Options};

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(3, |byte| *byte == 0);
    let definition = parts.next().unwrap_or_default();
    let storage_cfg = parts.next().map(<[u8]>::to_vec);
    let rules = parts.next().unwrap_or_default();
    if Format::detect(definition) == Some(Format::Proxmox) {
        plan::check_levels(|options, level| {
            let options = Options { storage_cfg: storage_cfg.clone(), ..options.clone() };
            vm_import::plan_at(definition, &options, level)
        });
    }
    // A running host and a container's backup give these files, whatever they look like.
    plan::check_levels(|options, level| {
        vm_import::plan_proxmox_guest(definition, rules, options, level)
    });
    let [config, rules] = [definition, rules].map(String::from_utf8_lossy);
    plan::check_levels(|options, level| {
        vm_import::plan_container_backup(&config, Some(rules.as_ref()), options, level)
    });
});
