//! The lab proves itself, without any part of Holdfast: nodes, network, power, watchdog, disks.

use std::process::{Command, Stdio};
use std::time::Duration;

use tests::lab::{Lab, Machines, Options, assets, wait_until};

#[test]
fn nodes_network_power_watchdog_and_disks_are_real() -> anyhow::Result<()> {
    let mut lab = Lab::up(&Options { agent: false, ..Options::temporary(2) }, &mut |text| {
        println!("{text}")
    })?;
    let folder = lab.folder().to_owned();

    // Real KVM, a hardware watchdog, the shared folder.
    lab.exec(1, &["test", "-c", "/dev/kvm"])?;
    assert_eq!(lab.sh(1, "cat /sys/class/watchdog/*/identity")?.trim(), "i6300ESB timer");
    lab.sh(1, "echo from-1 >/shared/note")?;
    assert_eq!(lab.exec(2, &["cat", "/shared/note"])?.trim(), "from-1");

    // Exit codes and both outputs come back.
    let output =
        lab.run(1, &["sh", "-c", "cat; echo bad >&2; exit 7"], b"in", Duration::from_secs(20))?;
    assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (7, "in", "bad\n"));

    // The network can be cut, and healed.
    let reaches = |lab: &Lab| lab.exec(1, &["ping", "-c", "1", "-W", "2", "10.77.0.2"]).is_ok();
    assert!(reaches(&lab));
    lab.isolate(2)?;
    assert!(!reaches(&lab));
    lab.heal()?;
    assert!(reaches(&lab));

    // What was synced survives a power cut.
    lab.sh(2, "echo kept >/var/lib/holdfast/note && sync")?;
    lab.power_off(2)?;
    assert!(!lab.is_on(2)?);
    assert!(lab.exec(2, &["true"]).is_err());
    lab.power_on(2)?;
    lab.wait_up(2, Duration::from_secs(120))?;
    assert_eq!(lab.exec(2, &["cat", "/var/lib/holdfast/note"])?.trim(), "kept");

    // A watchdog that nobody pets resets the node.
    let boot_id = |lab: &Lab| lab.exec(2, &["cat", "/proc/sys/kernel/random/boot_id"]);
    let before = boot_id(&lab)?;
    lab.sh(2, "(setsid watchdog -F -T 5 -t 3600 /dev/watchdog >/dev/null 2>&1 </dev/null &)")?;
    wait_until(Duration::from_secs(120), "the watchdog resets node 2", || {
        Ok(boot_id(&lab).is_ok_and(|now| now != before))
    })?;

    // A frozen node does not answer; it goes on afterwards.
    lab.freeze(2)?;
    assert!(lab.run(2, &["true"], b"", Duration::from_secs(2)).is_err());
    lab.unfreeze(2)?;
    lab.wait_up(2, Duration::from_secs(30))?;

    unknown_nodes_are_errors(&lab)?;
    lab.down()?;
    assert!(!folder.exists(), "the lab left {}", folder.display());
    Ok(())
}

#[test]
fn a_volatile_disk_loses_exactly_what_was_not_flushed() -> anyhow::Result<()> {
    const KEPT: u32 = 1_000_000;
    const LOST: u32 = 1_000_100;
    let options = Options { agent: false, ..Options::temporary(1) };
    let machines = Machines { volatile_disks: true, ..Machines::default() };
    let mut lab = Lab::up_machines(&options, &machines, &mut |text| println!("{text}"))?;

    // A failed file refuses writes through a loop device that was set up earlier.
    let files = ["/var/lib/holdfast/backing".to_owned()];
    lab.sh(1, &format!("truncate -s 1M {0} && losetup /dev/loop0 {0}", files[0]))?;
    let write_loop = "dd if=/dev/zero of=/dev/loop0 bs=4096 count=1 oflag=direct";
    lab.fail_files(1, &files)?;
    assert!(lab.sh(1, write_loop).is_err());
    lab.repair_files(1, &files)?;
    lab.sh(1, write_loop)?;

    // Without the file system, nothing else flushes the disk. It does not use these blocks.
    lab.sh(1, "losetup -d /dev/loop0 && umount /var/lib/holdfast")?;
    let write = |block: u32, text: &str, flush: &str| {
        let dd = format!("dd of=/dev/vda bs=4096 seek={block} oflag=direct conv=sync{flush}");
        lab.sh(1, &format!("printf {text} | {dd}"))
    };
    let read = |lab: &Lab, block: u32| {
        let dd = format!("dd if=/dev/vda bs=4096 skip={block} count=1 iflag=direct");
        lab.sh(1, &format!("{dd} | tr -d '\\0'"))
    };
    write(LOST, "old", ",fsync")?;
    write(KEPT, "new", ",fsync")?;
    write(LOST, "new", "")?;
    assert_eq!(read(&lab, LOST)?, "new");
    lab.power_off(1)?;
    lab.power_on(1)?;
    lab.wait_up(1, Duration::from_secs(120))?;
    assert_eq!([read(&lab, KEPT)?, read(&lab, LOST)?], ["new", "old"]);
    lab.down()
}

#[test]
fn plain_processes_form_a_cluster_and_say_what_they_lack() -> anyhow::Result<()> {
    let mut said = String::new();
    let mut lab = Lab::up_processes(&Options::temporary(3), &mut |text| {
        println!("{text}");
        said.push_str(text);
    })?;
    assert!(said.contains("no power cut, no watchdog"), "{said}");
    lab.form_cluster(&mut |text| println!("{text}"))?;
    assert!(lab.power_off(2).is_err());
    // A process that is killed comes to the others' notice like a dead node.
    lab.kill_agent(3)?;
    let status = |lab: &Lab| lab.ctl(1, &["cluster", "status"]);
    wait_until(Duration::from_secs(60), "two of three still have a quorum", || {
        Ok(status(&lab).is_ok())
    })?;
    unknown_nodes_are_errors(&lab)?;
    lab.down()
}

/// `lab ssh` to a node that there is not says so; to one that there is, it gives its exit code on.
fn unknown_nodes_are_errors(lab: &Lab) -> anyhow::Result<()> {
    let ssh = |node: &str, code: &str| {
        let mut command = Command::new(assets::program("lab")?);
        command.arg("--dir").arg(lab.folder()).args(["ssh", node, "sh", "-c"]);
        let command = command.arg(format!("exit {code}")).stdin(Stdio::null());
        anyhow::Ok(command.output()?)
    };
    assert_eq!(ssh("1", "0")?.status.code(), Some(0));
    assert_eq!(ssh("1", "7")?.status.code(), Some(7));
    let unknown = ssh("9", "0")?;
    let said = String::from_utf8_lossy(&unknown.stderr);
    assert!(!unknown.status.success() && said.contains("no node 9"), "{unknown:?}");
    assert!(lab.exec(9, &["true"]).is_err());
    Ok(())
}
