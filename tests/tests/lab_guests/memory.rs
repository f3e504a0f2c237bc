//! Memory: how much a guest has changes while it runs, what it may take of its node with that, and what it frees goes back.

use anyhow::{Context, ensure};
use tests::lab::guest::Guest;
use tests::lab::{Lab, wait_until};

use super::BOOT;

/// What the guest's programs are given, MiB; and what its process then has at least, with the guest's kernel, and has
/// no more when they have given it back.
const HELD_MIB: u64 = 160;
const LEAST_MIB: u64 = 190;

pub(super) fn check(lab: &Lab) -> anyhow::Result<()> {
    let small = Guest { ha: false, disk: false, memory_mib: 224, ..Guest::new("breathes", 100) };
    let guest = Guest { memory_max_mib: 352, ..small };
    let name = &guest.name;
    lab.create_vm(1, name, &guest.document().replace("init_on_free=1 ", ""), None)?;
    let first = lab.await_guest(1, &guest, BOOT)?;
    ensure!(first.memory_mib < 224, "it began with more: {first:?}");
    let limit_mib = || limit_mib(lab);
    let begun_with = limit_mib()?;
    let set = |memory: &str| lab.ctl(1, &["vm", "set", name, &format!("memory={memory}")]);
    // Its kernel takes some 50 MiB of the first, and 2 MiB of that for the rest.
    let has = |more: bool| {
        let what = if more { "it has more memory" } else { "it has let go of memory" };
        wait_until(BOOT, what, || Ok((lab.await_guest(1, &guest, BOOT)?.memory_mib > 240) == more))
    };
    let refused = set("353MiB");
    ensure!(refused.is_err(), "it has more than its most");
    let refused = set("223MiB").err().context("it has less than it was started with")?;
    ensure!(format!("{refused:#}").contains("was started with 224MiB"), "{refused:#}");
    let said = lab.ctl_output(1, &["vm", "set", name, "memory=352MiB"])?;
    ensure!(said.code == 0 && !said.stderr.contains("does not have"), "{said:?}");
    has(true)?;
    let grown = limit_mib()?;
    ensure!((128..140).contains(&(grown - begun_with)), "from {begun_with} MiB to {grown}");

    let address = guest.address().replace(':', " ");
    let hold = |mib: u64| -> anyhow::Result<String> {
        let ask = format!("echo hold {mib} | nc {address}");
        Ok(lab.run(1, &["sh", "-c", &ask], b"", BOOT)?.ok()?)
    };
    let used_mib = || -> anyhow::Result<u64> {
        let used =
            lab.vm(1, name)?.memory_used_bytes.context("its node does not say what it uses")?;
        Ok(used >> 20)
    };
    println!("{} MiB are used", used_mib()?);
    println!("it says: {:?}", hold(HELD_MIB)?);
    let held = used_mib()?;
    ensure!(held >= LEAST_MIB, "its process has {held} MiB, with {HELD_MIB} in use by a program");
    let huge = huge_mib(lab)?;
    ensure!(huge >= HELD_MIB / 2, "KVM gives it {huge} MiB in huge pages, of {held} that it uses");
    let refused = set("224MiB").err().context("programs lost memory that they use")?;
    ensure!(format!("{refused:#}").contains("MiB but has only"), "{refused:#}");
    println!("it says: {:?}", hold(0)?);
    wait_until(BOOT, "the node has back what the guest has freed", || Ok(used_mib()? < LEAST_MIB))?;
    println!("{held} MiB were used, and {} are", used_mib()?);
    // A slow guest is still busy with what it has freed, and is asked again as the refusal says.
    wait_until(BOOT, "it may have less", || match set("224MiB") {
        Err(refused) if format!("{refused:#}").contains("guest released only") => Ok(false),
        said => said.map(|_| true),
    })?;
    has(false)?;
    wait_until(BOOT, "it may take no more than at first", || Ok(limit_mib()? == begun_with))?;
    let last = lab.await_guest(1, &guest, BOOT)?;
    ensure!(last.boot_id == first.boot_id, "it was started anew");
    ensure!(last.memory_errors == 0, "its memory was damaged: {last:?}");
    // Each of its devices' queues is looked at then, also those that the guest never uses.
    for verb in ["pause", "resume"] {
        lab.ctl(1, &["vm", verb, name])?;
    }
    lab.check_no_thread_spins(1)?;
    lab.ctl(1, &["vm", "stop", name])?;
    lab.ctl(1, &["vm", "delete", name]).map(drop)
}

/// What KVM maps in pages of 2 MiB on node 1, by its own count. That the node has such pages behind a guest is not enough:
/// they must be aligned as well, which Debian 12's kernel leaves to the VMM.
fn huge_mib(lab: &Lab) -> anyhow::Result<u64> {
    let debug = "/sys/kernel/debug";
    let mount = format!("[ -d {debug}/kvm ] || mount -t debugfs debug {debug}");
    let text = lab.sh(1, &format!("{mount}; cat {debug}/kvm/pages_2m"))?;
    Ok(2 * text.trim().parse::<u64>().with_context(|| format!("KVM counts {text:?}"))?)
}

/// What the only VM of node 1 may take of its memory.
fn limit_mib(lab: &Lab) -> anyhow::Result<u64> {
    let pids = lab.vm_pids(1)?;
    let pid = pids.first().context("it has no process")?;
    let text =
        lab.sh(1, &format!("cat /sys/fs/cgroup$(cut -d: -f3 /proc/{pid}/cgroup)/memory.max"))?;
    Ok(text.trim().parse::<u64>().context("its memory has no limit")? >> 20)
}
