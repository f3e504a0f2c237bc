//! Bridges and taps, in a network namespace of the test's own.

mod taps;

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::common::{LIMIT, Node, launch, name};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use node_agent::network::{
    NetworkError, bridge_problems, check_bridge, ensure_bridge, has_interface,
};
use node_agent::supervisor::{Nic, Stop};
use vm_process::{Tap, VNET_HEADER_BYTES, rarp_frame};

/// Runs a test on a thread with its own network and its own view of /sys, which shows it.
fn in_own_network<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    if !nix::unistd::geteuid().is_root() {
        crate::skip::this_test("needs root to make a network namespace");
        return;
    }
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        mount(Some("sysfs"), "/sys", Some("sysfs"), MsFlags::empty(), None::<&str>).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(test());
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

fn attribute(interface: &str, attribute: &str) -> String {
    let path = Path::new("/sys/class/net").join(interface).join(attribute);
    fs::read_to_string(path).unwrap().trim().to_owned()
}

/// The next frame of a kind that arrives at a tap.
fn receive(tap: &Tap, ether_type: [u8; 2]) -> Vec<u8> {
    let header = usize::try_from(VNET_HEADER_BYTES).unwrap();
    let begin = Instant::now();
    let mut packet = [0; 2048];
    loop {
        assert!(begin.elapsed() < LIMIT, "no such frame came");
        match (&tap.files[0]).read(&mut packet) {
            Ok(length)
                if length >= header + 14 && packet[header + 12..header + 14] == ether_type =>
            {
                return packet[header..length].to_vec();
            }
            Ok(_) => {}
            Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
    }
}

#[test]
fn a_bridge_is_made_once_and_others_are_left_alone() {
    in_own_network(|| async {
        ensure_bridge("hfbr0", "").await.unwrap();
        let index = attribute("hfbr0", "ifindex");
        ensure_bridge("hfbr0", "").await.unwrap();
        assert_eq!(attribute("hfbr0", "ifindex"), index);
        let flags = attribute("hfbr0", "flags");
        let flags = u32::from_str_radix(flags.trim_start_matches("0x"), 16).unwrap();
        assert_eq!(flags & 1, 1, "not up");
        let refused = ensure_bridge("lo", "").await.unwrap_err();
        assert!(matches!(refused, NetworkError::NotABridge(_)), "{refused}");
        let refused = ensure_bridge("hfbr0", "eth99").await.unwrap_err();
        assert!(matches!(refused, NetworkError::NoUplink(_)), "{refused}");
        let refused = ensure_bridge("a name with blanks", "").await.unwrap_err();
        assert!(matches!(refused, NetworkError::BadName(_)), "{refused}");
        assert!(Tap::open("none", 1).is_err());
        // To look changes nothing.
        check_bridge("hfbr0", "").unwrap();
        check_bridge("hfbr1", "lo").unwrap();
        assert!(!has_interface("hfbr1"));
        assert!(matches!(check_bridge("lo", ""), Err(NetworkError::NotABridge(_))));
        assert!(matches!(check_bridge("hfbr0", "eth99"), Err(NetworkError::NoUplink(_))));
    });
}

#[test]
fn taps_are_plugged_in_and_vanish_with_their_owner() {
    in_own_network(|| async {
        ensure_bridge("hfbr0", "").await.unwrap();
        let (first, second) = (Tap::open("hfbr0", 4).unwrap(), Tap::open("hfbr0", 1).unwrap());
        assert_eq!((first.files.len(), second.files.len()), (4, 1));
        assert_ne!(first.name, second.name);
        assert_eq!(attribute(&first.name, "mtu"), attribute("hfbr0", "mtu"));
        assert!(Path::new("/sys/class/net/hfbr0/brif").join(&first.name).exists());
        let frame = rarp_frame([0x52, 0x54, 0, 1, 2, 3]);
        let mut packet = vec![0; usize::try_from(VNET_HEADER_BYTES).unwrap()];
        packet.extend(frame);
        (&first.files[3]).write_all(&packet).unwrap();
        assert_eq!(receive(&second, [0x80, 0x35]), frame);
        let name = first.name.clone();
        drop(first);
        // A child process, such as the bridge check's, holds the descriptors until it executes its program.
        let begin = Instant::now();
        while Path::new("/sys/class/net").join(&name).exists() {
            assert!(begin.elapsed() < LIMIT, "the tap stays");
            std::thread::yield_now();
        }
    });
}

#[test]
fn a_vm_is_plugged_in_while_it_runs() {
    if crate::common::lacks_kvm_or_root() {
        return;
    }
    in_own_network(|| async {
        let node = Node::new();
        let mut wanted = launch(node.folder.path(), "web");
        let mac = [0x52, 0x54, 0, 1, 2, 3];
        wanted.nics.push(Nic {
            bridge: "hfbr7".into(),
            uplink: String::new(),
            mac,
            queues: 2,
            port: vm_process::Port::default(),
        });
        node.supervisor.start(wanted).await.unwrap();
        let ports = || fs::read_dir("/sys/class/net/hfbr7/brif").unwrap().count();
        assert_eq!(ports(), 1);
        node.supervisor.stop(&name("web"), Stop::Kill).await.unwrap();
        assert_eq!(ports(), 0);
    });
}

fn run(command: &str) {
    let words: Vec<_> = command.split(' ').collect();
    assert!(Command::new(words[0]).args(&words[1..]).status().unwrap().success(), "{command}");
}

/// Checks that the bridge has exactly one problem, and that the command in its remedy fixes it.
fn fix_as_advised(bridge: &str, cause: &str) {
    let problems = bridge_problems(bridge);
    assert!(matches!(&problems[..], [only] if only.cause.contains(cause)), "{problems:?}");
    run(problems[0].remedy.split('`').nth(1).unwrap());
    assert_eq!(bridge_problems(bridge), []);
}

/// Sends a broadcast frame from one tap.
fn send(tap: &Tap, ether_type: [u8; 2], payload: &[u8]) {
    let header = vec![0; usize::try_from(VNET_HEADER_BYTES).unwrap()];
    let packet =
        [&header[..], &[0xff; 6], &[0x52, 0x54, 0, 1, 2, 3], &ether_type, payload].concat();
    (&tap.files[0]).write_all(&packet).unwrap();
}

#[test]
fn ipv6_is_disabled_only_on_bridges_that_the_agent_makes() {
    in_own_network(|| async {
        run("ip link add theirs type bridge");
        let mut taps = Vec::new();
        for bridge in ["ours", "theirs"] {
            ensure_bridge(bridge, "").await.unwrap();
            taps.push(Tap::open(bridge, 1).unwrap());
        }
        let addresses = || fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap();
        let begin = Instant::now();
        while !addresses().contains("theirs") {
            assert!(begin.elapsed() < LIMIT, "no link-local address: {}", addresses());
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(!addresses().contains("ours"), "{}", addresses());
        assert_eq!(bridge_problems("ours"), []);
        fix_as_advised("theirs", "router advertisements");
    });
}

#[test]
fn a_tap_does_not_change_the_address_of_its_bridge() {
    in_own_network(|| async {
        run("ip link add uplink address fc:ff:ff:00:00:01 type veth peer name switch");
        ensure_bridge("hfbr0", "uplink").await.unwrap();
        for _ in 0..4 {
            let tap = Tap::open("hfbr0", 1).unwrap();
            assert!(attribute(&tap.name, "address").starts_with("fe:"));
            assert_eq!(attribute("hfbr0", "address"), "fc:ff:ff:00:00:01");
        }
    });
}

#[test]
fn only_a_small_mtu_is_announced_to_the_guest() {
    in_own_network(|| async {
        ensure_bridge("hfbr0", "").await.unwrap();
        for (mtu, announced) in [(1450, Some(1450)), (1500, None), (9000, None)] {
            run(&format!("ip link set hfbr0 mtu {mtu}"));
            assert_eq!(Tap::open("hfbr0", 1).unwrap().guest_mtu(), announced);
        }
    });
}

#[test]
fn stp_holds_a_new_tap_and_is_reported() {
    in_own_network(|| async {
        ensure_bridge("hfbr0", "").await.unwrap();
        run("ip link set hfbr0 type bridge stp_state 1");
        let is_forwarding = |tap: Tap| attribute(&tap.name, "brport/state") == "3";
        assert!(!is_forwarding(Tap::open("hfbr0", 1).unwrap()));
        fix_as_advised("hfbr0", "no network for 30 s");
        let (first, second) = (Tap::open("hfbr0", 1).unwrap(), Tap::open("hfbr0", 1).unwrap());
        send(&first, [0x80, 0x35], &[0; 46]);
        receive(&second, [0x80, 0x35]);
    });
}

#[test]
fn a_forward_drop_policy_cuts_guests_off_and_is_reported() {
    let has_iptables = Command::new("iptables").arg("--version").output().is_ok();
    if !has_iptables || !Path::new("/proc/sys/net/bridge").exists() {
        crate::skip::this_test("needs iptables and br_netfilter");
        return;
    }
    in_own_network(|| async {
        ensure_bridge("hfbr0", "").await.unwrap();
        let (first, second) = (Tap::open("hfbr0", 1).unwrap(), Tap::open("hfbr0", 1).unwrap());
        // An IPv4 header from 192.0.2.1 to the broadcast address, and then a mark.
        let header =
            [0x45, 0, 0, 21, 0, 0, 0, 0, 64, 253, 0xb7, 0xeb, 192, 0, 2, 1, 255, 255, 255, 255];
        let send_marked = |mark: u8| send(&first, [8, 0], &[&header[..], &[mark]].concat());
        // The bridge sends IPv4 packets too: its IGMP reports.
        let mut frames = std::iter::repeat_with(|| receive(&second, [8, 0]));
        let mut next_mark =
            || frames.find(|frame| frame[14..].starts_with(&header)).unwrap()[14 + header.len()];
        send_marked(1);
        assert_eq!(next_mark(), 1);
        run("iptables -P FORWARD DROP");
        send_marked(2);
        fix_as_advised("hfbr0", "FORWARD chain");
        send_marked(3);
        assert_eq!(next_mark(), 3, "the second packet was dropped");
    });
}
