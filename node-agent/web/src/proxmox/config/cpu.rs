//! The setting `cpu`: a CPU type, and `flags`.

use proto::{CpuModel, VmSpec};

use super::{joined, properties, store, stored};

pub(in crate::proxmox) const NO_CPU_LEVELS: &str =
    "the VM gets the baseline CPU: CPU levels need feature level 2";

/// The model and the `cpu_flags`. The document's own check refuses unknown flags.
fn parse(text: &str) -> Result<(CpuModel, Vec<String>), String> {
    let (mut kind, mut given) = ("", "");
    for (name, value) in properties(text, "cputype") {
        match name {
            "cputype" => kind = value,
            "flags" => given = value,
            _ => return Err(format!("`{name}` is not cputype or flags")),
        }
    }
    let (model, mut flags) = match kind {
        "host" | "max" => (CpuModel::Host, Vec::new()),
        "" | "kvm64" | "qemu64" => (CpuModel::Baseline, Vec::new()),
        _ => CpuModel::from_proxmox_level(kind)
            .ok_or("use host, or a generic model such as x86-64-v2-AES")?,
    };
    for flag in given.split(';').filter(|flag| !flag.is_empty()).take(256) {
        // It replaces the `+aes` of the CPU type.
        flags.retain(|other| other.get(1..) != flag.get(1..));
        flags.push(flag.to_owned());
    }
    Ok((model, flags))
}

/// Whether the stored text is one that stands for the baseline below feature level 2.
fn may_be_baseline(spec: &VmSpec) -> bool {
    let kind = stored(spec, "cpu").trim_start_matches("cputype=");
    matches!(kind, "x86-64-v2" | "x86-64-v2-AES" | "x86-64-v3")
}

pub(super) fn show(spec: &VmSpec) -> String {
    let text = stored(spec, "cpu");
    let is_plain = spec.cpu == CpuModel::Baseline && spec.cpu_flags.is_empty();
    let agrees =
        parse(text).is_ok_and(|(model, flags)| model == spec.cpu && flags == spec.cpu_flags);
    if agrees || is_plain && may_be_baseline(spec) {
        return text.to_owned();
    }
    let kind = if spec.cpu == CpuModel::Baseline { "" } else { spec.cpu.word() };
    if spec.cpu_flags.is_empty() {
        return kind.to_owned();
    }
    joined(kind, &[("flags", spec.cpu_flags.join(";").as_str())])
}

pub(super) fn set(spec: &mut VmSpec, text: &str) -> Result<(), String> {
    // Clients write back what they read. That must not change a VM from before feature level 2.
    if text != show(spec) {
        (spec.cpu, spec.cpu_flags) = parse(text)?;
    }
    store(spec, "cpu", text);
    Ok(())
}

pub(super) fn revert(spec: &mut VmSpec, current: &VmSpec) {
    (spec.cpu, spec.cpu_flags) = (current.cpu, current.cpu_flags.clone());
    store(spec, "cpu", stored(current, "cpu"));
}

/// Replaces a level by the baseline, for a cluster below feature level 2. Returns whether it did.
pub(in crate::proxmox) fn drop_cpu_level(spec: &mut VmSpec) -> bool {
    let drops = CpuModel::LEVELS.contains(&spec.cpu) && may_be_baseline(spec);
    if drops {
        (spec.cpu, spec.cpu_flags) = (CpuModel::Baseline, Vec::new());
    }
    drops
}
