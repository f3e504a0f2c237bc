use serde_json::{Value, json};

use super::*;

const INTERFACES: &str = "/etc/network/interfaces";
const STATIC: &str =
    "auto lo eno1\niface lo inet loopback\niface eno1 inet static\n  address 192.0.2.1/24\n";
const MAC: &str = "52:54:00:12:34:56";

fn link(index: u32, name: &str, kind: Option<&str>, master: Option<&str>) -> Value {
    json!({"ifindex": index, "ifname": name, "mtu": 1500, "address": MAC, "link_type": "ether",
        "flags": ["UP"], "master": master, "linkinfo": {"info_kind": kind}})
}

/// `eno1` has 192.0.2.1 and the default route. `eno2` and `eno3` are unused.
fn host(dhcp: bool, files: &[(&str, &str)], more: &[Value]) -> Host {
    let mut first = link(2, "eno1", None, None);
    first["addr_info"] = json!([
        {"local": "192.0.2.1", "prefixlen": 24, "scope": "global", "dynamic": dhcp},
        {"local": "fe80::1", "prefixlen": 64, "scope": "link"},
    ]);
    let mut links = vec![first, link(3, "eno2", None, None), link(4, "eno3", None, None)];
    links.extend_from_slice(more);
    let routes = json!([
        {"dst": "default", "gateway": "192.0.2.254", "dev": "eno1"},
        {"dst": "192.0.2.0/24", "dev": "eno1", "protocol": "kernel"},
    ]);
    let mut host = Host::parse(&Value::Array(links).to_string(), &routes.to_string()).unwrap();
    host.files = files.iter().map(|(path, text)| (path.to_string(), text.to_string())).collect();
    host
}

fn bridge(host: &Host) -> Result<Change, Refusal> {
    Change::plan(host, bridged(host, "eno1", "br0", true)?, "192.0.2.1".parse().ok())
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[test]
fn a_bridge_takes_over_from_ifupdown() {
    let change = bridge(&host(false, &[(INTERFACES, STATIC)], &[])).unwrap();
    let (bridge, files) = (&change.document.interfaces["br0"], &change.files);
    assert_eq!(bridge.addresses, ["192.0.2.1/24"]);
    assert_eq!((bridge.gateway, bridge.mac.as_deref()), ("192.0.2.254".parse().ok(), Some(MAC)));
    assert_eq!(Document::parse(&files[&format!("permanent{DOCUMENT}")]).unwrap(), change.document);
    let kept = files[&format!("permanent{INTERFACES}")].lines().filter(|it| !it.starts_with('#'));
    assert_eq!(kept.collect::<Vec<_>>(), ["auto lo", "iface lo inet loopback"]);
    assert_has(&files["apply.sh"], &["ifdown --force eno1"]);
    assert_has(&files["undo.sh"], &["eno1 nomaster", "delete dev br0", "ifup --force eno1"]);
    assert_has(&files["backup"], &[INTERFACES]);
    assert!(files.keys().all(|path| !path.starts_with("trial/") || path.starts_with("trial/run/")));
}

#[test]
fn each_manager_passes_its_dhcp_client_id_on() {
    let id = "ff:00:12:34:56:00:03:00:01:22:41";
    let ifupdown = [
        (INTERFACES, "source /etc/network/interfaces.d/*\n"),
        ("/etc/network/interfaces.d/lan", "allow-hotplug eno1\niface eno1 inet dhcp\n"),
    ];
    let dhclient = ("/var/lib/dhcp/dhclient.eno1.leases", r#"default-duid "\000\003\000\001\"A";"#);
    let dhcpcd = ("/var/lib/dhcpcd/duid", "00:03:00:01:22:41\n");
    let state =
        format!("[device]\nmanaged=true\nconnection-uuid=ab-12\ndhcp4.dhcp_client_identifier={id}");
    let network_manager = vec![
        ("/run/NetworkManager/devices/2", state.as_str()),
        (
            "/etc/NetworkManager/system-connections/lan",
            "[connection]\nuuid=ab-12\ntype=ethernet\n[ipv4]\nmethod=auto",
        ),
    ];
    let netplan = vec![
        ("/etc/netplan/50-lan.yaml", "network: {ethernets: {eno1: {dhcp4: true}}}"),
        ("/run/systemd/netif/links/2", "NETWORK_FILE=/run/systemd/network/10-netplan-eno1.network"),
        ("/run/systemd/netif/leases/2", "CLIENTID=ff00123456000300012241"),
    ];
    for (manager, files) in [
        ("ifupdown", [&ifupdown[..], &[dhclient]].concat()),
        ("ifupdown", [&ifupdown[..], &[dhcpcd]].concat()),
        ("NetworkManager", network_manager),
        ("netplan", netplan),
    ] {
        let change = bridge(&host(true, &files, &[])).unwrap();
        assert_eq!(change.notes[0], format!("eno1 is taken over from {manager}"));
        let bridge = &change.document.interfaces["br0"];
        assert_eq!(bridge.dhcp_client_id.as_deref(), Some(id), "{manager}");
        assert!(bridge.dhcp && bridge.addresses.is_empty() && bridge.gateway.is_none());
        let file = &change.files["trial/run/systemd/network/04-holdfast-br0.network"];
        assert_has(file, &["IAID=1193046\nDUIDType=link-layer\nDUIDRawData=00:01:22:41\n"]);
    }
}

#[test]
fn what_a_document_cannot_express_is_refused() {
    let hook = format!("{STATIC}  post-up true\n");
    let alias = format!("{STATIC}iface eno1:1 inet static\n");
    let device = ("/run/NetworkManager/devices/2", "managed=true\nconnection-uuid=ab");
    let profile = "[connection]\nuuid=ab\n[802-1x]\neap=peap;";
    let netplan = "/etc/netplan/a.yaml";
    for (files, cause) in [
        (vec![(INTERFACES, hook.as_str())], "`post-up`"),
        (vec![(INTERFACES, alias.as_str())], "eno1:1"),
        (vec![(INTERFACES, "iface vmbr0 inet manual\n bridge_ports eno1")], "bridge_ports"),
        (vec![(INTERFACES, "source /opt/*")], "/opt/*"),
        (vec![device, ("/etc/NetworkManager/system-connections/a", profile)], "802-1x.eap"),
        (vec![(netplan, "network: {ethernets: {a: {match: {name: 'en*'}, auth: {}}}}")], "`auth`"),
        (vec![(netplan, "network: {vlans: {v: {link: eno1}}}")], "`vlans`"),
    ] {
        assert_has(&bridge(&host(false, &files, &[])).unwrap_err().cause, &[cause]);
    }
    assert_has(&bridge(&host(true, &[], &[])).unwrap_err().cause, &["unknown DHCP client"]);
    let mut wireless = host(false, &[], &[]);
    wireless.wireless.insert("eno1".to_owned());
    assert_has(&bridge(&wireless).unwrap_err().cause, &["Wi-Fi"]);
}

const STACK: &str = "[interfaces]
bond0 = { kind = 'bond', mode = '802.3ad', ports = ['eno2', 'eno3'] }
br1 = { kind = 'bridge', ports = ['bond0'], vlans = ['10-29'], mtu = 9000 }
san = { kind = 'vlan', parent = 'br1', id = 20, addresses = ['10.0.0.1/24'], gateway = '10.0.0.9' }
";

#[test]
fn a_vlan_on_a_bridge_on_a_bond_is_rendered() {
    let files = permanent_files(&Document::parse(STACK).unwrap());
    let file = |name: &str| files[&format!("/etc/systemd/network/05-holdfast-{name}")].clone();
    assert_has(&file("eno3.network"), &["Bond=bond0", "MTUBytes=9000", "LinkLocalAddressing=no"]);
    assert_has(&file("bond0.netdev"), &["Mode=802.3ad", "MIIMonitorSec"]);
    assert_has(&file("bond0.network"), &["Bridge=br1", "PVID=1", "VLAN=10-29"]);
    assert_has(&file("br1.netdev"), &["STP=no\nVLANFiltering=yes"]);
    assert_has(&file("br1.network"), &["VLAN=san", "[BridgeVLAN]\nVLAN=20\n"]);
    assert_has(&file("san.network"), &["Address=10.0.0.1/24", "[Route]\nGateway=10.0.0.9"]);
    assert!(!file("eno3.network").contains("BridgeVLAN"));
}

#[test]
fn mistakes_are_named() {
    for (right, wrong, cause) in [
        ("'eno3'", "'a;b'", "a name has"),
        ("'eno3'", "'eno2'", "port twice"),
        ("['bond0']", "['san']", "cannot be on top of `san`"),
        ("802.3ad", "fast", "`fast` is not a bond mode; the modes are active-backup"),
        ("802.3ad", "lacp", "`lacp` is not a bond mode; LACP is `802.3ad`"),
        ("mode = '802.3ad', ", "", "needs `ports` and a `mode`"),
        ("'10-29'", "20, 4095", "from 2 to 4094"),
        ("id = 20", "id = 30", "not among the `vlans`"),
        ("id = 20", "id = 20, mtu = 9100", "MTU is larger"),
        ("10.0.0.9", "10.0.1.9", "not in the subnet"),
        ("1/24", "1", "with a prefix"),
        ("mode =", "dhcp = true, mode =", "a port has no addresses"),
        ("gateway", "router", "unknown field"),
    ] {
        assert_has(&Document::parse(&STACK.replace(right, wrong)).unwrap_err().cause, &[cause]);
    }
}

#[test]
fn a_bridge_with_taps_is_never_deleted() {
    let links = [link(5, "br1", Some("bridge"), None), link(6, "hftap0", Some("tun"), Some("br1"))];
    let plan = |host: &Host, text: &str| Change::plan(host, Document::parse(text).unwrap(), None);
    let adopted = plan(&host(false, &[], &links), STACK).unwrap();
    assert_has(&adopted.files["undo.sh"], &["delete dev bond0"]);
    assert!(!adopted.files["undo.sh"].contains("delete dev br1"));

    let configured = host(false, &[(DOCUMENT, STACK)], &links);
    assert_has(&plan(&configured, "[interfaces]").unwrap_err().cause, &["in use by `hftap0`"]);
    let change = plan(&configured, &STACK.replace("802.3ad", "active-backup")).unwrap();
    assert_has(&change.files["apply.sh"], &["delete dev bond0"]);
    assert!(!change.files["apply.sh"].contains("delete dev br1"));
    assert!(
        change
            .files
            .contains_key("trial/run/systemd/network/05-holdfast-bond0.netdev.d/trial.conf")
    );
}

#[test]
fn the_node_keeps_its_address() {
    let (host, own) = (host(false, &[], &[]), "192.0.2.1".parse().ok());
    let document = Document::parse("interfaces.eno1.addresses = ['192.0.2.7/24']").unwrap();
    assert_has(&check_applied(&host, &document, own).unwrap_err(), &["192.0.2.7"]);
    assert_has(&Change::plan(&host, document, own).unwrap_err().cause, &["lacks 192.0.2.1"]);
}

#[test]
fn vlan_ids_can_be_integers() {
    let document = Document::parse(&STACK.replace("'10-29'", "10, 20, '30-39'")).unwrap();
    assert_eq!(document.interfaces["br1"].vlans, ["10", "20", "30-39"]);
}

#[test]
fn a_bridge_is_not_bridged_again() {
    let host = host(false, &[], &[link(5, "br0", Some("bridge"), None)]);
    for name in ["br0", "br1"] {
        assert_has(&bridged(&host, "br0", name, true).unwrap_err().cause, &["already a bridge"]);
    }
}

#[test]
fn the_loss_of_the_last_dns_server_is_noted() {
    let (none, fixed, leased) = ("", "dns = ['192.0.2.53']", "dhcp = true");
    let text = |keys: &str| format!("[interfaces.eno1]\naddresses = ['192.0.2.1/24']\n{keys}");
    for (old, new, is_noted) in [
        (fixed, none, true),
        (leased, none, true),
        (fixed, fixed, false),
        (fixed, leased, false),
        (none, none, false),
    ] {
        let mut host = host(false, &[(DOCUMENT, text(old).as_str())], &[]);
        host.resolver = Resolver::Resolved;
        let notes = Change::plan(&host, Document::parse(&text(new)).unwrap(), None).unwrap().notes;
        assert_eq!(notes.iter().any(|it| it.contains("last DNS")), is_noted, "{old} to {new}");
    }
}
