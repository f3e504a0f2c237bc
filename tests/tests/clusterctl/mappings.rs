//! Mappings of passthrough devices. Their addresses exist on no machine, so no device is touched.

use super::machines::Machines;
use super::rig::wait;

const ABSENT: &str = "fffe:fe:1f.7";

#[test]
fn a_vm_stays_on_the_nodes_of_its_mapping() {
    let Some(machines) = Machines::up() else { return };
    let document = "name = \"nas\"\nmemory = \"64MiB\"\nmachine = \"q35\"\n\
                    [boot]\nfirmware = \"shared/idle.bin\"\n[[pci]]\nmapping = \"hba\"\n";
    machines.node("n1").write("vm.toml", document.as_bytes());
    let create = |more: &str| machines.ctl(&format!("mapping create {more} --id 1000:0097"));
    create(&format!("hba --device n9={ABSENT}")).refused(3, &["no node `n9`"]);
    create(&format!("hba --device n2={ABSENT} --device n3={ABSENT}")).good();
    let twice = create(&format!("other --device n2={ABSENT}"));
    assert!(twice.stderr.contains("cannot be in both `hba` and `other`"), "{}", twice.stderr);

    machines.ctl("vm create vm.toml --node n1").refused(4, &["lacks a PCI or USB device"]);
    machines.ctl("vm create vm.toml --node n2").good();
    machines.ctl("mapping delete hba").refused(4, &["used by VM `nas`"]);
    machines.ctl("node drain n2").good();
    wait("the VM belongs to n3", || machines.vm("nas").node == "n3");
    let start = machines.ctl("vm start nas");
    let cause = format!("{ABSENT}: the node has no such device");
    assert!(start.stderr.contains(&cause), "{}", start.stderr);

    machines.ctl("node rename n3 east").good();
    let listed = machines.ctl("mapping list").good();
    let devices = format!("east={ABSENT},n2={ABSENT}");
    assert!(listed.contains(&devices) && listed.contains("nas"), "{listed}");
}
