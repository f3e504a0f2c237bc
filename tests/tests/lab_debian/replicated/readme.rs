//! The README's way from three installed nodes to a running HA VM, run as it is printed.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tests::lab::exec::Output;
use tests::lab::{Lab, Options, assets, wait_until};

use crate::site::LIMIT;

const HEADING: &str = "## Create a cluster";
/// Each run of `clusterctl` counts, also within a pipeline.
const COMMANDS_MAX: usize = 8;

#[test]
fn eight_commands_lead_to_a_running_ha_vm() -> anyhow::Result<()> {
    let readme = std::fs::read_to_string(assets::repository().join("README.md"))?;
    let (_, rest) = readme.split_once(HEADING).context(HEADING)?;
    let section = rest.split("\n## ").next().unwrap_or_default();
    let lines: Vec<&str> = section.lines().filter_map(|line| line.strip_prefix("    ")).collect();
    let count = lines.iter().flat_map(|line| line.split('|')).count();
    ensure!(count <= COMMANDS_MAX, "the README needs {count} commands");
    let (_, document) = section.split_once("```toml vm\n").context("no VM document")?;
    let (document, _) = document.split_once("```").context("no end of the VM document")?;

    let lab = Lab::up(&Options::crowded(3), &mut |text| println!("{text}"))?;
    std::fs::write(lab.shared().join("web.toml"), document)?;
    provide_image(&lab)?;
    lab.numbers().into_iter().try_for_each(|node| lab.wait_agent(node))?;
    follow(&lab, &lines).inspect_err(|_| super::print_state(&lab))?;
    lab.down()
}

fn provide_image(lab: &Lab) -> anyhow::Result<()> {
    let raw = lab.folder().join("debian.raw");
    // Records would overwrite the boot loader.
    assets::bootable_disk(&raw, "console=ttyS0 quiet probe.record-ms=0 probe.memory-mib=0")?;
    let mut convert = Command::new("qemu-img");
    convert.args(["convert", "-O", "qcow2"]).arg(raw).arg(lab.shared().join("debian.qcow2"));
    ensure!(convert.status().context("qemu-img")?.success(), "qemu-img failed");
    Ok(())
}

fn follow(lab: &Lab, lines: &[&str]) -> anyhow::Result<()> {
    for line in lines {
        println!("$ {line}");
        let mut piped = String::new();
        for command in line.split('|') {
            let words: Vec<&str> = command.split_whitespace().collect();
            let (node, words): (u32, &[&str]) = match words.as_slice() {
                ["ssh", node, rest @ ..] => (node.trim_start_matches("node").parse()?, rest),
                all => (1, all),
            };
            let argv = [&["sh", "-c", "cd /shared && exec \"$@\"", "sh"][..], words].concat();
            piped = lab.run(node, &argv, piped.as_bytes(), LIMIT).and_then(Output::ok)?;
        }
        print!("{piped}");
    }
    wait_until(LIMIT, "the guest has booted", || {
        // Asking takes CPU time from the booting guest.
        std::thread::sleep(Duration::from_secs(2));
        Ok(lab.ctl(1, &["vm", "log", "web"]).is_ok_and(|log| log.contains("guest-probe: serving")))
    })?;
    lab.wait_in_sync(1, "web", LIMIT)?;
    ensure!(lab.vm(1, "web")?.ha, "the VM has no HA");
    Ok(())
}
