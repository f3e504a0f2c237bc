//! The bridge driver, in a network namespace of the test's own.

#[allow(dead_code, unreachable_pub, reason = "it is the interface of another crate")]
#[path = "../../../../tests/src/skip.rs"]
mod skip;

use std::io::{Read, Write};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use vm_process::{Port, Tap, TapFiles};

use super::NetworkError;
use super::bridge::{Bridge, interface, number};
use super::driver::NetworkDriver;

/// Runs a test on a thread with its own network, which has the veth pair `uplink` and `cable`.
pub(super) fn in_own_network<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    if !nix::unistd::geteuid().is_root() {
        skip::this_test("needs root to make a network namespace");
        return;
    }
    // A skip is recorded under the thread's name.
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        mount(Some("sysfs"), "/sys", Some("sysfs"), MsFlags::empty(), None::<&str>).unwrap();
        ip("link add uplink type veth peer name cable");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test());
    });
    if let Err(panic) = thread.unwrap().join() {
        std::panic::resume_unwind(panic);
    }
}

pub(super) fn ip(line: &str) {
    assert!(Command::new("ip").args(line.split(' ')).status().unwrap().success(), "ip {line}");
}

/// Plugs a NIC into `br0`. The check must agree with the set-up, which may find more.
async fn plug(uplink: &str, port: Port) -> Result<TapFiles, NetworkError> {
    let bridge = Bridge { name: "br0", uplink, port };
    let checked = bridge.check();
    let ensured = bridge.ensure().await;
    assert!(checked.is_ok() || ensured.is_err(), "{checked:?}");
    ensured?;
    let (bridge, uplink, port) = (bridge.name.to_owned(), uplink.to_owned(), bridge.port);
    let nic = vm_process::Nic { bridge, uplink, mac: [2, 0, 0, 0, 0, 1], queues: 1, port };
    let (vm, network) = ("web".parse().unwrap(), "lan".parse().unwrap());
    super::Networks::default().create_tap(&vm, &network, &nic).await
}

#[test]
fn an_uplink_with_the_nodes_address_is_not_taken() {
    in_own_network(|| async {
        ip("address add 192.0.2.1/24 dev uplink label uplink:1");
        let of_node = |address: &str| Port { node_address: address.to_owned(), ..Port::default() };
        for address in ["192.0.2.1:7400", ""] {
            let error = plug("uplink", of_node(address)).await.unwrap_err().to_string();
            assert!(error.contains("this node's address 192.0.2.1"), "{error}");
            assert!(!interface("uplink").join("master").exists());
        }
        plug("uplink", of_node("198.51.100.1:7400")).await.unwrap();
        assert!(interface("br0").join("brif/uplink").exists());
    });
}

#[test]
fn one_pass_sees_all_taps_of_a_vm_before_any_is_up() {
    in_own_network(|| async {
        let nic = |last| vm_process::Nic {
            bridge: "br0".to_owned(),
            uplink: String::new(),
            mac: [2, 0, 0, 0, 0, last],
            queues: 1,
            port: Port::default(),
        };
        let nics = [1, 2, 3].map(nic);
        let nics = nics.each_ref().map(|nic| ("lan".parse().unwrap(), nic));
        let taps = || {
            let found = super::taps::find().0.into_iter();
            found.map(|it| (it.mac[5], super::overlay::is_up(&it.tap))).collect::<Vec<_>>()
        };
        let networks = super::Networks::default();
        let mut requests = networks.attach();
        let passes = tokio::spawn(async move {
            let mut seen = Vec::new();
            while let Some(request) = requests.recv().await {
                seen.push(taps());
                request.done.send(Ok(std::sync::Arc::default())).unwrap();
            }
            seen
        });
        networks.ensure_all(&nics).await.unwrap();
        let files = networks.create_taps(&"web".parse().unwrap(), &nics).await.unwrap();
        drop(networks);
        assert_eq!(passes.await.unwrap(), [vec![], vec![(1, false), (2, false), (3, false)]]);
        assert_eq!((files.len(), taps()), (3, vec![(1, true), (2, true), (3, true)]));
    });
}

#[test]
fn a_networks_mtu_is_announced_and_only_raises_interfaces() {
    in_own_network(|| async {
        let with = |mtu| Port { mtu, ..Port::default() };
        for mtu in [Some(9000), Some(1400), None] {
            assert_eq!(plug("uplink", with(mtu)).await.unwrap().guest_mtu, mtu);
            assert_eq!(["uplink", "br0"].map(|name| number(name, "mtu")), [Some(9000); 2]);
        }
        ip("address add 192.0.2.1/24 dev br0");
        let error = plug("uplink", with(Some(9100))).await.unwrap_err().to_string();
        assert!(error.contains("the network needs 9100"), "{error}");
        assert_eq!(number("uplink", "mtu"), Some(9000));
    });
}

/// The virtio-net header and the addresses of a broadcast frame.
fn head() -> Vec<u8> {
    [&[0; 12][..], &[0xff; 6], &[0x52, 0x54, 0, 1, 2, 3]].concat()
}

/// IEEE's EtherType for experiments.
const EXPERIMENT: [u8; 2] = [0x88, 0xb5];

fn send(tap: &TapFiles, tag: Option<u16>, mark: u8) {
    let mut packet = head();
    if let Some(id) = tag {
        packet.extend([0x81, 0].into_iter().chain(id.to_be_bytes()));
    }
    packet.extend(EXPERIMENT.into_iter().chain([mark; 46]));
    (&tap.queues[0]).write_all(&packet).unwrap();
}

/// The tag and the mark of the next frame of [`send`].
fn receive(tap: &TapFiles) -> (Option<u16>, u8) {
    let (begin, mut packet) = (Instant::now(), [0; 2048]);
    loop {
        assert!(begin.elapsed() < Duration::from_secs(30), "no frame arrived");
        let length = (&tap.queues[0]).read(&mut packet).unwrap_or(0);
        match packet[..length].get(head().len()..).unwrap_or_default() {
            [0x88, 0xb5, mark, ..] => return (None, *mark),
            [0x81, 0, high, low, 0x88, 0xb5, mark, ..] => {
                return (Some(u16::from_be_bytes([*high, *low])), *mark);
            }
            _ => std::thread::sleep(Duration::from_millis(2)),
        }
    }
}

fn in_vlans(vlan: Option<u16>, trunks: &[&str]) -> Port {
    let trunks = trunks.iter().map(|range| range.parse().unwrap()).collect();
    Port { vlan, trunks, ..Port::default() }
}

#[test]
fn vlans_separate_nics_and_leave_the_uplink_tagged() {
    in_own_network(|| async {
        ip("link add outside type bridge");
        ip("link set cable master outside up");
        ip("link set outside up");
        if number("outside", "bridge/vlan_filtering").is_none() {
            let error = plug("uplink", in_vlans(Some(10), &[])).await.unwrap_err().to_string();
            assert!(error.contains("lacks CONFIG_BRIDGE_VLAN_FILTERING"), "{error}");
            skip::this_test("needs a kernel with CONFIG_BRIDGE_VLAN_FILTERING");
            return;
        }
        let outside = TapFiles::from(Tap::open("outside", 1).unwrap());
        let plain = plug("uplink", Port::default()).await.unwrap();
        ip("address add 192.0.2.1/24 dev br0");
        let error = plug("uplink", in_vlans(Some(10), &[])).await.unwrap_err().to_string();
        assert!(error.contains("has the address 192.0.2.1"), "{error}");
        ip("address flush dev br0");
        let ten = plug("uplink", in_vlans(Some(10), &[])).await.unwrap();
        let trunk = plug("uplink", in_vlans(Some(20), &["1", "9-11"])).await.unwrap();
        // The kernel notices a veth's carrier up to a second late.
        let begin = Instant::now();
        while ["uplink", "cable"].iter().any(|port| number(port, "brport/state") != Some(3)) {
            assert!(begin.elapsed() < Duration::from_secs(30), "the ports do not forward");
            std::thread::sleep(Duration::from_millis(5));
        }

        // Frames with mark 0 must be dropped: each would arrive before one that is expected.
        send(&ten, Some(20), 0);
        send(&ten, Some(1), 0);
        send(&plain, Some(10), 0);
        send(&trunk, Some(12), 0);
        send(&ten, None, 1);
        assert_eq!([&outside, &trunk].map(receive), [(Some(10), 1); 2]);
        send(&trunk, None, 2);
        assert_eq!(receive(&outside), (Some(20), 2));
        send(&plain, None, 3);
        assert_eq!([&outside, &trunk].map(receive), [(None, 3), (Some(1), 3)]);
        send(&outside, Some(10), 4);
        assert_eq!(receive(&ten), (None, 4));
        send(&outside, None, 5);
        assert_eq!(receive(&plain), (None, 5));
    });
}
