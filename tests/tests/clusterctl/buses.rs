//! Disk and NIC operations on the SATA and SCSI buses and the e1000, in a jailed VM process. The guest does nothing;
//! the devices' own tests and the lab cover what needs a driver.

use std::fs;

use super::machines::Machines;

const DOCUMENT: &str = "name = 'web'\nmachine = 'q35'\ndisplay = 'none'\nmemory = '64MiB'\n\
    cdrom_bus = 'sata'\ncdroms = ['shared/one.iso']\n[boot]\nfirmware = 'shared/idle.bin'\n\
    [[disks]]\nimage = 'shared/sata.raw'\nsize = '2MiB'\nbus = 'sata'\niops = 500\n\
    [[disks]]\nimage = 'shared/scsi.raw'\nsize = '1MiB'\nbus = 'scsi'\n\
    [[nics]]\nnetwork = 'lan'\nmodel = 'e1000'\n";

/// The names of the disk and disc images that the VM's only process has open.
fn open_images(machines: &Machines) -> Vec<String> {
    let pid = machines.processes("web")[0].1;
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let paths = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    let images = paths.filter(|path| path.extension().is_some_and(|it| it == "iso" || it == "raw"));
    let mut names: Vec<String> =
        images.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect();
    names.sort();
    names.dedup();
    names
}

#[test]
fn drives_on_every_bus_grow_change_and_migrate() {
    let Some(machines) = Machines::up() else { return };
    for (name, blocks) in [("one.iso", 20), ("two.iso", 30)] {
        machines.node("n1").write(name, &vec![7; blocks * 2048]);
        machines.ctl(&format!("image import {name} --pool shared --kind disk")).good();
    }
    machines.ctl("network create lan --bridge br0 --uplink eth1").good();
    machines.node("n1").write("vm.toml", DOCUMENT.as_bytes());
    machines.ctl("vm create vm.toml --node n1").good();
    machines.ctl("vm start web").good();
    machines.wait_runs("web", |node| node == "n1");
    assert_eq!(open_images(&machines), ["one.iso", "sata.raw", "scsi.raw"]);

    machines.ctl("vm disk resize web 0 +1MiB").good();
    machines.ctl("vm disk resize web 1 +1MiB").good();
    machines.ctl("vm cdrom insert web shared/two.iso").good();
    // The target finds the plugged disk behind the others, although its slot is behind the NIC's.
    machines
        .ctl("vm set web disks[+].image=shared/more.raw disks[2].size=1MiB disks[2].bus=sata")
        .good();
    let all = ["more.raw", "sata.raw", "scsi.raw", "two.iso"];
    assert_eq!(open_images(&machines), all);
    machines.ctl("vm migrate web n2").good();
    machines.wait_runs("web", |node| node == "n2");
    assert_eq!(open_images(&machines), all);
}
