//! The hardware keys of a Q35 machine, from the command line to a running VM.

use proto::{DiskBus, MachineType, NicModel, VmSpec};
use serde_json::Value;

use super::machines::Machines;
use super::rig::{Node, can_run};

fn spec(node: &Node, vm: &str) -> VmSpec {
    VmSpec::parse(&node.get(&format!("vms/{vm}"))).unwrap().get().clone()
}

#[test]
fn flags_create_a_pinned_q35_machine_and_change_it() {
    if !can_run("flags_create_a_pinned_q35_machine_and_change_it") {
        return;
    }
    let node = Node::first("");
    let ctl = |line: &str| node.ctl(&line.split(' ').collect::<Vec<_>>());
    node.write("networks.toml", b"[networks.lan]\nbridge = \"hf-pc\"\n");
    ctl("config apply networks -f networks.toml").good();
    let mut iso = vec![0; 1 << 20];
    iso[32768..32775].copy_from_slice(b"\x01CD001\x01");
    node.write("a.iso", &iso);
    ctl("image import a.iso --pool shared").good();
    let create =
        |rest: &str| ctl(&format!("vm create --iso shared/a.iso --memory 128M --disk 1M {rest}"));

    let plain = create("plain");
    assert!(plain.stderr.contains("need a display. Create it with --os"), "{plain:?}");
    plain.good();
    assert!(!node.get("vms/plain").contains("machine"));
    ctl("vm set plain --tpm").refused(2, &["tpm", "q35"]);

    let created = create("desk --os windows --disk-bus scsi --boot-order cdrom,disk");
    assert!(!created.stderr.contains("need a display"), "{created:?}");
    created.good();
    let desk = spec(&node, "desk");
    assert_eq!(desk.machine, Some(MachineType::Q35V2));
    assert!(desk.boot.uefi && desk.has_tpm() && desk.has_secure_boot());
    assert_eq!(desk.bus_of(&desk.disks[0]), DiskBus::Scsi);
    assert_eq!(desk.model_of(&desk.nics[0]), NicModel::E1000);
    assert_eq!(ctl("vm show desk -o json").json()["display"], true);

    ctl("vm set desk --tpm=false --boot-order nic nics[0].model=virtio").good();
    let desk = spec(&node, "desk");
    assert!(!desk.has_tpm() && desk.boots_from_network());
    assert_eq!(desk.model_of(&desk.nics[0]), NicModel::Virtio);

    let unversioned = ctl("vm set plain --machine q35");
    assert!(unversioned.stderr.contains("`q35` means q35-1"), "{unversioned:?}");
    unversioned.good();
    assert_eq!(spec(&node, "plain").machine_type(), MachineType::Q35V1);
    ctl("vm set plain --machine q35-2").good();
    assert_eq!(spec(&node, "plain").machine_type(), MachineType::Q35V2);
}

#[test]
fn a_restore_renews_the_generation_id_and_a_migration_keeps_it() {
    let Some(machines) = Machines::up() else { return };
    let generation_id = |node: &str| {
        let file = std::fs::read(machines.node(node).path("run/vms/web/launch.json")).unwrap();
        serde_json::from_slice::<Value>(&file).unwrap()["launch"]["pc"]["generation_id"].clone()
    };
    let document = "name = 'web'\nmemory = '64MiB'\nos = 'other'\nboot.firmware = 'shared/idle.bin'\n\
                    [[disks]]\nimage = 'shared/web.raw'\nsize = '1MiB'\n";
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n1 --start").good();
    machines.ctl("vm snapshot create web old").good();
    let mut seen = vec![generation_id("n1")];
    for _ in 0..2 {
        for line in ["vm stop web", "vm snapshot restore web old", "vm start web"] {
            machines.ctl(line).good();
        }
        let id = generation_id("n1");
        assert!(!seen.contains(&id), "{id}");
        seen.push(id);
    }
    machines.ctl("vm reboot web --limit 1s --force").good();
    assert_eq!(generation_id("n1"), seen[2]);

    machines
        .ctl("vm set web disks[+].image=shared/b.raw disks[1].size=1MiB disks[1].bus=scsi")
        .good();
    machines.ctl("vm migrate web n2").good();
    assert_eq!(generation_id("n2"), seen[2]);
}
