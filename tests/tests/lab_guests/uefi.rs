//! VMs that UEFI firmware starts.

use anyhow::{Context, ensure};
use tests::lab::assets::installed_disk;
use tests::lab::guest::Guest;
use tests::lab::host::Accel;
use tests::lab::{Lab, qemu, wait_until};
use tests::skip::skip;

use super::{BOOT, OneNode};

const CPUS: u64 = 2;

/// Stock parts all the way, as an installed Debian has them: OVMF, shim, GRUB, the kernel, efibootmgr.
///
/// At its first start the guest sets a variable, and has the firmware start it by an entry of its own
/// (`deploy/guest/uefi`). Both go by the firmware's own code, which then runs in the kernel's address space, to the
/// flash. Once it was switched off, it is started by that entry, and the variable is there.
pub(super) fn an_installed_debian(stage: &mut OneNode) -> anyhow::Result<()> {
    let OneNode { lab } = stage;
    // This firmware writes CR8 after each interrupt, which aborts the emulated SVM of an unpatched QEMU.
    if Accel::detect() != Accel::Kvm && !qemu::use_patched() {
        skip(
            "a VM that starts by UEFI",
            "without nested KVM it needs a patched QEMU: set HOLDFAST_SCENARIOS=UEFI",
        );
        return Ok(());
    }
    let image = lab.shared().join("import/debian.raw");
    let cmdline = "console=ttyS0 quiet panic=-1 guest.address=10.77.0.100/24 probe.memory-mib=8";
    installed_disk(&image, cmdline)?;
    lab.put(&image, "debian.raw")?;
    let guest = Guest { ha: false, disk: false, ..Guest::new("by-uefi", 100) };
    let name = &guest.name;
    // Read-only, since the guest's probe would write its records over the partition table.
    let document = format!(
        "name = \"{name}\"\ncpus = {CPUS}\nmemory = \"384MiB\"\n[boot]\nuefi = true\n\
         [[disks]]\nimage = \"shared/debian.raw\"\nreadonly = true\n[[nics]]\nnetwork = \"lan\"\n"
    );
    lab.create_vm(1, name, &document, None)?;
    let first = wait_start(lab, &guest, 1)?;
    ensure!(first.ends_with("a variable says ''"), "its variables are not new: it was {first}");
    lab.ctl(1, &["vm", "shutdown", name])?;
    lab.ctl(1, &["vm", "start", name])?;
    let second = wait_start(lab, &guest, 2)?;
    println!("it was {first}; then {second}");
    let lasting = "started by 'debian', a variable says 'something'";
    ensure!(second == lasting, "it was {second}, and first {first}");
    lab.ctl(1, &["vm", "shutdown", name])?;
    lab.ctl(1, &["vm", "delete", name])?;
    for image in [format!("shared/{name}.efivars"), "shared/debian.raw".to_owned()] {
        lab.ctl(1, &["image", "delete", &image])?;
    }
    Ok(())
}

/// Waits until the guest is up for so many times; gives what it then says of its firmware.
fn wait_start(lab: &Lab, guest: &Guest, times: usize) -> anyhow::Result<String> {
    let log = |bytes: &str| lab.ctl(1, &["vm", "log", &guest.name, "--tail", bytes]);
    let console = || format!("its console: {}", log("4000").unwrap_or_default());
    let status = lab.await_guest(1, guest, BOOT).with_context(console)?;
    ensure!(status.cpus == CPUS, "it sees {} CPUs of {CPUS}", status.cpus);
    let mut said = Vec::new();
    let waited = wait_until(BOOT, "it says what it has found", || {
        let log = log("0")?;
        let found = log.lines().filter_map(|line| line.split_once("uefi: "));
        said = found.map(|(_, found)| found.trim_end().to_owned()).collect();
        Ok(said.len() >= times)
    });
    waited.with_context(console)?;
    said.pop().context("it has said nothing")
}
