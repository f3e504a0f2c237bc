//! A whole Debian disk with cloud-init, imported as an OVA and from a Proxmox configuration.
//!
//! The two VMs run at the same time, one on each node, and then swap nodes.

mod checks;
mod sources;

use std::fmt::Display;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use tests::lab::assets::cloud_image;
use tests::lab::exec::Output;
use tests::lab::scenario::{is_requested, is_wanted};
use tests::lab::{Lab, Options};

use self::sources::{SOURCES, Source};

/// For an import, a boot or a migration on an emulated node.
const PATIENCE: Duration = Duration::from_secs(600);
/// Neither Ethernet's default nor that of the lab's bridge.
const MTU: u32 = 4000;
/// A second boot takes minutes, so it is played only on request.
const REBOOT: &str = "guest-reboot";

#[test]
fn imported_debian_disks_boot_on_vlans_grow_and_migrate() -> anyhow::Result<()> {
    let sources: Vec<Source> = SOURCES.into_iter().filter(|it| is_wanted(it.scenario)).collect();
    if sources.is_empty() {
        tests::skip::this_test("HOLDFAST_SCENARIOS names none of its scenarios");
        return Ok(());
    }
    let started = Instant::now();
    let scratch = tempfile::tempdir()?;
    let disk = scratch.path().join("debian.raw");
    cloud_image(&disk)?;
    let lab = cluster(&mut |text: &str| say(started, "lab", text))?;
    let migrating = Mutex::new(());
    let failures: Vec<anyhow::Error> = thread::scope(|scope| {
        let (lab, migrating, disk) = (&lab, &migrating, disk.as_path());
        let mut threads = Vec::new();
        for source in &sources {
            threads
                .push(scope.spawn(move || Subject { lab, source, migrating, started }.play(disk)));
        }
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.flat_map(|it| it.unwrap_or_else(|_| vec![anyhow!("a scenario panicked")])).collect()
    });
    let failures: Vec<String> = failures.iter().map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    lab.down()
}

fn say(started: Instant, who: &str, text: impl Display) {
    println!("[{:6.1} s] {who}: {text}", started.elapsed().as_secs_f64());
}

fn cluster(say: &mut dyn FnMut(&str)) -> anyhow::Result<Lab> {
    let lab = Lab::up(&Options::crowded(2), say)?;
    for node in lab.numbers() {
        // The agent leaves this to the host, because the node's address is on the bridge.
        lab.sh(node, "echo 1 >/sys/class/net/hfbr0/bridge/vlan_filtering")?;
    }
    lab.form_cluster(say)?;
    lab.create_pool()?;
    for network in ["lan", "dmz --vlan 20"] {
        lab.sh(1, &format!("clusterctl network create {network} --bridge hfbr0 --mtu {MTU}"))?;
    }
    Ok(lab)
}

/// One imported VM.
struct Subject<'a> {
    lab: &'a Lab,
    source: &'a Source,
    /// Held during a migration: two at once would share each node's only CPU.
    migrating: &'a Mutex<()>,
    started: Instant,
}

impl Subject<'_> {
    /// Returns all failures: once the guest is up, a failed step does not hide the later ones.
    fn play(&self, disk: &Path) -> Vec<anyhow::Error> {
        let booted = self.step("import", || self.import(disk));
        let booted = booted.and_then(|()| self.step("boot", || self.boot()));
        let mut results = vec![booted];
        if results[0].is_ok() {
            for (name, check) in checks::CHECKS {
                results.push(self.step(name, || check(self)));
            }
            if is_requested(REBOOT) {
                results.push(self.step("reboot", || checks::reboot(self)));
            }
        }
        let failures: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        if !failures.is_empty() {
            self.describe();
        }
        failures
    }

    fn step(&self, name: &str, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.say(format_args!("{name} ..."));
        let result = work();
        match &result {
            Ok(()) => self.say(format_args!("{name}: passed")),
            Err(error) => self.say(format_args!("{name}: FAILED: {error:#}")),
        }
        result.with_context(|| format!("{}: {name}", self.source.scenario))
    }

    fn say(&self, text: impl Display) {
        say(self.started, self.source.name, text);
    }

    fn describe(&self) {
        for verb in ["show", "log"] {
            let text = self.vm_command(&[verb], &[]).unwrap_or_else(|error| format!("{error:#}"));
            let lines: Vec<&str> = text.lines().collect();
            let last = lines[lines.len().saturating_sub(120)..].join("\n");
            self.say(format_args!("vm {verb}:\n{last}"));
        }
    }

    fn import(&self, disk: &Path) -> anyhow::Result<()> {
        let Source { name, node, file, options, write, .. } = *self.source;
        let directory = self.lab.shared().join("import").join(name);
        fs::create_dir(&directory)?;
        write(self.source, &directory, disk)?;
        self.say("its files are ready");
        let (file, on) = (format!("/shared/import/{name}/{file}"), format!("node{node}"));
        let import = ["vm", "import", file.as_str(), "--pool", "shared", "--node", on.as_str()];
        self.say(self.ctl(&[&import[..], options].concat())?);

        let image = self.image();
        let compared = Command::new("cmp").arg(disk).arg(&image).output()?;
        let complaint = [compared.stdout, compared.stderr].concat();
        ensure!(compared.status.success(), "{}", String::from_utf8_lossy(&complaint));
        let stored = fs::metadata(&image)?;
        ensure!(stored.blocks() * 512 < stored.len(), "the imported disk is not sparse");
        Ok(())
    }

    /// The VM's disk, on this machine.
    fn image(&self) -> PathBuf {
        self.lab.shared().join(format!("pool/{}-disk0.raw", self.source.name))
    }

    fn boot(&self) -> anyhow::Result<()> {
        self.vm_command(&["start"], &[])?;
        self.wait_booted()
    }

    /// Follows the console, because polling would take the node's CPU from the guest.
    fn wait_booted(&self) -> anyhow::Result<()> {
        const STAGES: [&str; 5] =
            ["Welcome to", "'init-local'", "'init'", "'modules:config'", " finished at"];
        const FATAL: [&str; 4] = ["Kernel panic", "(initramfs)", "emergency mode", "grub rescue"];
        let mut console = self.lab.console(self.owner()?, self.source.name)?;
        let mut reached = 0;
        console.wait(PATIENCE, "cloud-init finishes", |rows| {
            let screen = rows.concat();
            ensure!(!FATAL.iter().any(|text| screen.contains(text)), "the boot has failed");
            let last = STAGES.iter().rposition(|text| screen.contains(text));
            if let Some(last) = last.filter(|last| *last >= reached) {
                self.say(format_args!("the console shows `{}`", STAGES[last]));
                reached = last + 1;
            }
            Ok((reached == STAGES.len()).then_some(()))
        })?;
        drop(console);
        checks::boot_id(self).map(drop)
    }

    fn owner(&self) -> anyhow::Result<u32> {
        self.lab.owner(self.source.node, self.source.name)
    }

    fn ctl_output(&self, arguments: &[&str], stdin: &[u8]) -> anyhow::Result<Output> {
        let argv = [&["clusterctl"], arguments].concat();
        self.lab.run(self.source.node, &argv, stdin, PATIENCE).with_context(|| argv.join(" "))
    }

    fn ctl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self.ctl_output(arguments, b"")?;
        output.ok().with_context(|| format!("clusterctl {}", arguments.join(" ")))
    }

    /// Runs `clusterctl vm VERB NAME ARGUMENTS`.
    fn vm_command(&self, verb: &[&str], arguments: &[&str]) -> anyhow::Result<String> {
        self.ctl(&[&["vm"], verb, &[self.source.name], arguments].concat())
    }

    /// Runs a script in the guest. Returns its trimmed output.
    fn guest(&self, script: &str) -> anyhow::Result<String> {
        let output = self.vm_command(&["exec"], &["--timeout", "2m", "--", "sh", "-ec", script])?;
        Ok(output.trim().to_owned())
    }

    fn guest_number(&self, script: &str) -> anyhow::Result<u64> {
        let text = self.guest(script)?;
        text.parse::<u64>().with_context(|| format!("`{script}` printed `{text}`"))
    }
}
