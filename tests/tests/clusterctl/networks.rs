//! Uplinks that differ by node, and those that would cut a node off.

use std::path::Path;

use super::machines::Machines;

const NIC: &str = "[[nics]]\nnetwork = \"lan\"\n";

#[test]
fn each_node_takes_its_own_uplink_but_never_the_one_with_its_address() {
    let Some(machines) = Machines::up() else { return };
    let create = |more: &str| machines.ctl(&format!("network create lan --bridge br0 {more}"));
    let apply = |uplinks: &str| {
        let text = format!("[networks.lan]\nbridge = \"br0\"\nuplink = \"eth1\"\n{uplinks}\n");
        machines.node("n1").write("networks.toml", text.as_bytes());
        machines.ctl("config apply networks -f networks.toml")
    };
    for more in ["--uplink eth0", "--uplink eth0 --force"] {
        create(more).refused(4, &["`eth0` carries the address 192.0.2.", "unreachable"]);
    }
    apply("uplinks.n3 = \"eth0\"").refused(4, &["192.0.2.3 of n3"]);
    let unknown = create("--uplink eth1 --node-uplink n9=eth1");
    assert!(unknown.stderr.contains("uplink for `n9`"), "{}", unknown.stderr);

    machines.ip("n2", "link delete eth1");
    for name in ["eno2", "eno3"] {
        machines.ip("n2", &format!("link add {name} type veth peer name {name}-far"));
        machines.ip("n2", &format!("link set {name}-far up"));
    }
    machines.ip("n2", "address add 198.51.100.2/24 dev eno2");
    create("--uplink eth1").refused(4, &["`eth1` on n2", "--node-uplink"]);
    let own = "--uplink eth1 --node-uplink n2=eno2 --mtu 9000";
    create(own).refused(4, &["198.51.100.2", "--force"]);
    create(&format!("{own} --force")).good();
    let listed = machines.ctl("network list").good();
    assert!(listed.contains("eth1,n2=eno2") && listed.contains("9000"), "{listed}");

    machines.start("web", "n1", NIC);
    machines.ctl("vm migrate web n2").good();
    machines.wait_runs("web", |node| node == "n2");
    for (node, uplink) in [("n1", "eth1"), ("n2", "eno2")] {
        let port = machines.path_on(node, &Path::new("/sys/class/net").join(uplink));
        assert!(port.join("master").exists(), "{}", port.display());
        assert_eq!(std::fs::read_to_string(port.join("mtu")).unwrap(), "9000\n");
    }

    apply("uplinks.n2 = \"eno3\"").refused(4, &["ip link set eno2 nomaster"]);
    machines.ip("n2", "link set eno2 nomaster");
    apply("uplinks.n2 = \"eno3\"").good();
    apply("uplinks.n2 = \"eno3\"\nvlan = 5").refused(4, &["is used by VM `web`"]);
    machines.ctl("node rename n2 east").good();
    let listed = machines.ctl("network list").good();
    assert!(listed.contains("eth1,east=eno3") && !listed.contains("n2"), "{listed}");
}
