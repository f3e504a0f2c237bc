//! The package's scripts over a manual installation, run by dpkg in a temporary root.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const UNIT: &str = "etc/systemd/system/holdfast-node-agent.service";
const PACKAGED_UNIT: &str = "usr/lib/systemd/system/holdfast-node-agent.service";
const DROP_IN: &str = "etc/systemd/system/holdfast-node-agent.service.d/00-manual-unit.conf";
const ENABLED: &str = "etc/systemd/system/multi-user.target.wants/holdfast-node-agent.service";
const CONFIG: &str = "etc/holdfast/node-agent.toml";
const PROGRAMS: [&str; 3] = ["node-agent", "holdfast-vm", "clusterctl"];

fn source(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(path)).unwrap()
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A root with a manual installation, and a package of the real scripts and stand-in programs.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new(programs: &str, unit: &str) -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        let package = machine.0.path().join("package");
        for program in PROGRAMS {
            write(&machine.path(&format!("{programs}/{program}")), "manual");
            write(&package.join("usr/bin").join(program), "packaged");
        }
        write(&machine.path(UNIT), unit);
        write(&machine.path(CONFIG), "node_name = \"mine\"\n");
        write(&machine.path("var/lib/dpkg/status"), "");
        fs::create_dir_all(machine.path(ENABLED).parent().unwrap()).unwrap();
        symlink(format!("/{UNIT}"), machine.path(ENABLED)).unwrap();

        let unit = "holdfast-node-agent.service";
        for script in ["preinst", "postinst", "prerm", "postrm"] {
            let text = source(&format!("packaging/{script}")).replace("@UNITS@", unit);
            write(&package.join("DEBIAN").join(script), &text);
        }
        for (from, to) in [
            ("systemd/holdfast-node-agent.service", PACKAGED_UNIT),
            ("node-agent.toml", "usr/share/holdfast/node-agent.toml"),
            ("packaging/unit-0.1.0", "usr/share/holdfast/unit-0.1.0"),
            ("packaging/take-over", "usr/libexec/holdfast/take-over"),
            ("packaging/rollback", "usr/libexec/holdfast/rollback"),
        ] {
            write(&package.join(to), &source(from));
        }
        let control = "Package: holdfast\nVersion: 1\nArchitecture: all\nMaintainer: test\nDescription: test\n";
        fs::write(package.join("DEBIAN/control"), control).unwrap();
        machine.succeed("chmod 755 package/DEBIAN && dpkg-deb -Znone --build package");
        machine
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join("root").join(path)
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    fn link(&self, path: &str) -> String {
        fs::read_link(self.path(path)).unwrap().to_str().unwrap()[1..].to_owned()
    }

    fn run(&self, script: &str) -> Output {
        let top = self.0.path();
        Command::new("sh")
            .args(["-c", script])
            .current_dir(top)
            .env("PATH", format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", top.display()))
            .env("DPKG_ROOT", top.join("root"))
            .env("DPKG_FORCE", "script-chrootless,not-root")
            // dpkg reads its options from here, too.
            .env("HOME", top)
            .output()
            .unwrap()
    }

    fn succeed(&self, script: &str) -> String {
        let output = self.run(script);
        assert!(output.status.success(), "{script}: {}", errors(&output));
        errors(&output)
    }

    fn dpkg(&self, arguments: &str) -> String {
        fs::write(self.0.path().join(".dpkg.cfg"), "log /dev/null\n").unwrap();
        self.succeed(&format!("dpkg --root=\"$DPKG_ROOT\" {arguments}"))
    }

    fn roll_back(&self, level: u32) -> Output {
        let status = format!("#!/bin/sh\necho '{{\"level\": {level}, \"max_level\": 1}}'\n");
        write(&self.0.path().join("bin/clusterctl"), &status);
        self.run("root/usr/libexec/holdfast/rollback")
    }
}

#[test]
fn a_manual_installation_is_replaced_restored_and_replaced_again() {
    let unit = source("packaging/unit-0.1.0");
    let machine = Machine::new("usr/bin", &unit);
    for _ in 0..2 {
        // The second is an upgrade, which must not save the packaged programs as manual ones.
        machine.dpkg("--install package.deb");
        machine.dpkg("--install package.deb");
        assert_eq!(machine.read("usr/bin/node-agent"), "packaged");
        assert!(!machine.path(UNIT).exists() && !machine.path(DROP_IN).exists());
        assert_eq!(machine.link(ENABLED), PACKAGED_UNIT);

        let output = machine.roll_back(0);
        assert!(output.status.success(), "{}", errors(&output));
        for program in PROGRAMS {
            assert_eq!(machine.read(&format!("usr/bin/{program}")), "manual");
        }
        assert_eq!(machine.read(UNIT), unit);
    }
    machine.dpkg("--purge holdfast");
    assert_eq!(machine.link(ENABLED), UNIT);
    assert_eq!(machine.read(CONFIG), "node_name = \"mine\"\n");
}

#[test]
fn edits_of_the_unit_and_programs_in_usr_local_are_carried_over() {
    let start = "ExecStart=/usr/local/bin/node-agent --node-name a";
    let unit = source("packaging/unit-0.1.0")
        .replace("ExecStart=/usr/bin/node-agent", &format!("{start}\nNice = -5"))
        .replace("WatchdogSec=60\n", "");
    let machine = Machine::new("usr/local/bin", &unit);
    let said = machine.dpkg("--install package.deb");
    assert!(said.contains(DROP_IN) && said.contains("no [Service] WatchdogSec"), "{said}");
    let kept = machine.read(DROP_IN);
    assert!(kept.ends_with(&format!(".\n[Service]\nExecStart=\n{start}\nNice=-5\n")), "{kept}");
    assert_eq!(machine.link("usr/local/bin/node-agent"), "usr/bin/node-agent");

    assert!(machine.roll_back(0).status.success());
    assert_eq!(machine.read("usr/local/bin/node-agent"), "manual");
    assert_eq!(machine.read(UNIT), unit);
    assert!(!machine.path(DROP_IN).exists());
}

#[test]
fn the_links_that_a_drop_in_names_stay_until_both_are_purged() {
    let program = "usr/local/bin/node-agent";
    let unit = source("packaging/unit-0.1.0").replace("usr/bin/node-agent", program);
    let machine = Machine::new("usr/local/bin", &unit);
    machine.dpkg("--install package.deb");
    machine.dpkg("--remove holdfast");
    machine.dpkg("--install package.deb");
    assert!(machine.read(DROP_IN).contains(program));
    assert_eq!(machine.link(program), "usr/bin/node-agent");

    machine.dpkg("--purge holdfast");
    assert!(!machine.path(DROP_IN).exists() && !machine.path(program).is_symlink());
}

#[test]
fn a_rollback_that_the_first_release_would_not_survive_is_refused() {
    let machine = Machine::new("usr/bin", &source("packaging/unit-0.1.0"));
    machine.dpkg("--install package.deb");
    let refused = |level, cause: &str| {
        let output = machine.roll_back(level);
        assert!(!output.status.success() && errors(&output).contains(cause), "{output:?}");
        assert_eq!(machine.read("usr/bin/node-agent"), "packaged");
        assert!(!machine.path(UNIT).exists());
    };
    refused(1, "feature level 1");
    write(&machine.path(CONFIG), "[timing]\nguest_shutdown_ms = 1000\n");
    refused(0, "guest_shutdown_ms");
}

#[test]
fn a_manual_installation_of_the_second_release_is_restored_up_to_level_1() {
    let machine = Machine::new("usr/bin", &source("packaging/unit-0.1.0"));
    let agent = "#!/bin/sh\necho node-agent 0.2.0\n";
    write(&machine.path("usr/bin/node-agent"), agent);
    write(&machine.path(CONFIG), "[timing]\nguest_shutdown_ms = 1000\n");
    machine.dpkg("--install package.deb");
    let refused = errors(&machine.roll_back(2));
    assert!(refused.contains("level 2, which release 0.2.0 does not support"), "{refused}");
    let output = machine.roll_back(1);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(machine.read("usr/bin/node-agent"), agent);
}

#[test]
fn a_new_installation_creates_the_configuration_and_a_purge_deletes_it() {
    let machine = Machine::new("usr/bin", "");
    machine.succeed("rm -r root/usr root/etc");
    machine.dpkg("--install package.deb");
    assert_eq!(machine.read(CONFIG), source("node-agent.toml"));
    assert!(!machine.path("var/backups/holdfast").exists());
    machine.dpkg("--remove holdfast");
    assert!(machine.path(CONFIG).exists());
    machine.dpkg("--purge holdfast");
    assert!(!machine.path(CONFIG).exists());
}
