//! The VMM without an agent, on a node's KVM.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use tests::lab::assets::profile_directory;

use super::{BOOT, OneNode};

/// The VMM by itself, in a node: a stock guest is saved by one process and goes on in another.
pub(super) fn a_saved_guest(stage: &mut OneNode) -> anyhow::Result<()> {
    let OneNode { lab } = stage;
    let boot = profile_directory()?.join("examples/boot");
    std::fs::copy(&boot, lab.shared().join("boot"))
        .with_context(|| format!("copying {}", boot.display()))?;
    let run = |more: &str| {
        let command = format!(
            "cd /tmp && timeout 200 /shared/boot --kernel /shared/pool/vmlinuz \
             --initrd /shared/pool/guest.cpio --cpus 2 --memory 160 --memory-max 288 \
             --cmdline 'console=ttyS0 quiet panic=-1 memhp_default_state=online_movable probe.memory-mib=8 probe.count-ms=200' \
             {more} </dev/null"
        );
        lab.run(1, &["sh", "-c", &command], b"", BOOT)
    };
    let count = |line: &str| -> Option<u64> { line.trim().strip_prefix("COUNT ")?.parse().ok() };
    let counts = |text: &str| -> Vec<u64> { text.lines().filter_map(count).collect() };
    let saved = run("--save /tmp/saved --save-at 'COUNT 10'")?;
    let first = counts(&saved.stdout);
    let last =
        *first.iter().max().with_context(|| format!("the guest did not count: {saved:?}"))?;
    let restored = run("--restore /tmp/saved --power-button-at 'COUNT 30'")?;
    let second = counts(&restored.stdout);
    println!("counted to {last}, then {second:?}");
    ensure!(restored.code == 0, "the restored guest did not shut down: {restored:?}");
    ensure!(!restored.stdout.contains("Linux version"), "it booted again");
    let next = *second.first().with_context(|| format!("it does not go on: {restored:?}"))?;
    // A line that was in the serial port's queue may be printed by either, or in part by both.
    ensure!((last..=last + 2).contains(&next), "it went on with {next} after {last}");
    ensure!(second.windows(2).all(|pair| pair[1] == pair[0] + 1), "it lost count: {second:?}");
    lab.sh(1, "rm -r /tmp/saved").map(drop)
}

/// What `vmm-core` tests on this host's `/dev/kvm`, if it has one, holds on a node's as well; and on its `/dev/vhost-net`.
pub(super) fn the_vmms_own_tests(stage: &mut OneNode) -> anyhow::Result<()> {
    let OneNode { lab } = stage;
    // Rubbish also reaches the interrupt controllers: what QEMU's emulated SVM makes of that tells nothing of ours. Of the
    // unit tests, those of network cards want the node's taps and its vhost-net.
    let suites = [
        ("machine", "--skip rubbish --skip migrate_kvm::"),
        ("machine", "migrate_kvm::"),
        ("vmm_core", "virtio::net"),
    ];
    for (suite, chosen) in suites {
        std::fs::copy(test_program(suite)?, lab.shared().join(suite))?;
        // What a test prints that passes is kept from the output otherwise.
        let options = format!("--nocapture --test-threads 1 {chosen}");
        let command = format!("cd /tmp && RUST_BACKTRACE=0 /shared/{suite} {options} 2>&1");
        let output = lab.run(1, &["sh", "-c", &command], b"", BOOT)?;
        println!("{}", output.stdout);
        ensure!(output.code == 0, "{suite} failed");
        // They say so where they do not find what they need, and pass.
        ensure!(!output.stdout.contains("SKIPPED"), "{suite} did not find the node's devices");
        let ran = output.stdout.contains("test result: ok") && !output.stdout.contains(" 0 passed");
        ensure!(ran, "{suite} ran no tests");
    }
    Ok(())
}

/// A test program of the workspace, from the same build as this one; the newest, where builds with
/// other settings have left theirs.
fn test_program(name: &str) -> anyhow::Result<PathBuf> {
    let mut outputs = Vec::new();
    for package in profile_directory()?.join("build").read_dir()? {
        for unit in package?.path().read_dir()? {
            outputs.extend(unit?.path().join("out").read_dir());
        }
    }
    let mut found = Vec::new();
    for entry in outputs.into_iter().flatten() {
        let entry = entry?;
        let file = entry.file_name();
        let hash = file.to_str().and_then(|file| file.strip_prefix(name)?.strip_prefix('-'));
        if hash.is_some_and(|hash| hash.bytes().all(|byte| byte.is_ascii_hexdigit())) {
            found.push((entry.metadata()?.modified()?, entry.path()));
        }
    }
    let newest = found.into_iter().max();
    Ok(newest.with_context(|| format!("the test program {name} is not built"))?.1)
}
