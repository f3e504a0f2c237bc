//! Address assignment, and the edits of port forwards.

use std::collections::BTreeSet;

use proto::document::parse;
use proto::documents::NetworksDocument;
use proto::{Name, Reason, VmSpec};

use super::assign::{Draft, assign};
use super::{checks, forwards};
use crate::documents::Rejection;
use crate::store::{Addresses, GuestAddress};

/// `lab` has room for five VMs.
const NETWORKS: &str = "[networks.lab]\nkind = 'overlay'\nsubnet = '10.0.0.0/29'\n\
                        subnet6 = 'fd00::/64'\n[networks.lan]\nbridge = 'br0'\n";
const ON_LAB: &str = "[[nics]] # first\nnetwork = 'lab'\n";

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// The stored VMs.
#[derive(Default)]
struct Stored {
    taken: Addresses,
    specs: Vec<VmSpec>,
    is_returning: bool,
}

impl Stored {
    /// Completes, checks and stores a document, and returns its text.
    fn write(&mut self, vm: &str, rest: &str) -> Result<String, Rejection> {
        let networks = parse::<NetworksDocument>(NETWORKS).unwrap();
        let text = format!("name = '{vm}'\nmemory = '1GiB'\nboot.kernel = 'p/k'\n{rest}");
        let before = self.specs.iter().rev().find(|spec| spec.name.as_str() == vm);
        let before = before.map(|spec| spec.nics.clone()).unwrap_or_default();
        let given = VmSpec::parse(&text).unwrap();
        let mut drafts = [Draft::new(name(vm), &text, given.get(), before, None)];
        assign(&mut drafts, &networks, &self.taken, self.is_returning, &mut Vec::new())?;
        let text = drafts[0].rewritten().unwrap_or(text);
        let spec = VmSpec::parse(&text).unwrap().get().clone();
        checks::vm(&networks, "", &spec)?;
        self.taken.set(&spec.name, GuestAddress::all(&spec, None));
        self.specs.push(spec);
        Ok(text)
    }

    /// The addresses that a document ends up with.
    fn addresses(&mut self, vm: &str, rest: &str) -> String {
        let spec = VmSpec::parse(&self.write(vm, rest).unwrap()).unwrap();
        let all = spec.nics.iter().flat_map(|nic| nic.addresses());
        all.map(|address| address.to_string()).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn a_file_without_addresses_can_be_applied_again() {
    let mut stored = Stored::default();
    let first = stored.write("a", ON_LAB).unwrap();
    assert!(first.contains("# first") && first.contains("ip = \"10.0.0.2\""), "{first}");
    let two = "nics = [{ network = 'lab' }, { network = 'lab' }]\n";
    assert_eq!(stored.addresses("b", two), "10.0.0.3 fd00::3 10.0.0.4 fd00::4");
    assert_eq!(stored.write("a", ON_LAB).unwrap(), first);
    let second_only = format!("{ON_LAB}ip = '10.0.0.4'\n");
    assert_eq!(stored.addresses("b", &second_only), "10.0.0.4 fd00::4");
}

#[test]
fn gaps_are_filled_before_a_subnet_is_exhausted() {
    let mut stored = Stored::default();
    stored.write("a", &format!("{ON_LAB}ip = '10.0.0.5'\n")).unwrap();
    for (vm, last) in [("b", 6), ("c", 2), ("d", 3), ("e", 4)] {
        let addresses = stored.addresses(vm, ON_LAB);
        assert!(addresses.starts_with(&format!("10.0.0.{last} ")), "{vm}: {addresses}");
    }
    assert_eq!(stored.write("f", ON_LAB).unwrap_err().reason, Reason::ResourceExhausted);
    assert_eq!(stored.addresses("f", &format!("template = true\n{ON_LAB}")), "");
}

#[test]
fn addresses_follow_cloud_init_and_stay_behind_with_their_network() {
    let mut stored = Stored::default();
    let fixed = format!("{ON_LAB}[[cloud_init.addresses]]\nnic = 0\naddress = '10.0.0.6/29'\n");
    assert_eq!(stored.addresses("a", &fixed), "10.0.0.6 fd00::2");
    let stated = GuestAddress::all(&stored.specs[0], None);
    assert_eq!(stated.len(), 3, "one MAC and two IP addresses: {stated:?}");
    let moved = "[[nics]]\nnetwork = 'lan'\nip = '10.0.0.6'\nip6 = 'fd00::2'\n";
    assert_eq!(stored.addresses("a", moved), "");
}

#[test]
fn a_restored_vm_gives_up_only_an_address_that_is_taken() {
    let mut stored = Stored { is_returning: true, ..Stored::default() };
    stored.write("a", ON_LAB).unwrap();
    let backup = format!("{ON_LAB}ip = '10.0.0.2'\nip6 = 'fd00::9'\n");
    assert_eq!(stored.addresses("b", &backup), "10.0.0.3 fd00::9");
}

#[test]
fn settings_that_do_not_fit_the_network_are_refused() {
    for (nic, expected) in [
        ("network = 'lab'\nip = '10.0.0.1'", "from 10.0.0.2 to 10.0.0.6"),
        ("network = 'lab'\nip6 = 'fd01::2'", "subnet fd00::/64"),
        ("network = 'lab'\nvlan = 5", "has no VLANs"),
        ("network = 'lan'\nip = '10.0.0.2'", "is bridged"),
    ] {
        let refusal = Stored::default().write("a", &format!("[[nics]]\n{nic}\n")).unwrap_err();
        assert!(refusal.fault.reason.contains(expected), "{nic}: {refusal:?}");
    }
}

#[test]
fn forwards_follow_a_renamed_vm_and_go_with_a_deleted_one() {
    let lab = "[networks.lab]\nkind = 'overlay'\nsubnet = '10.0.0.0/24'\n";
    for list in [
        "forwards = [{ port = 80, vm = 'a' }, { port = 81, vm = 'b' }]\n",
        "[[networks.lab.forwards]]\nport = 80\nvm = 'a'\n\
         [[networks.lab.forwards]]\nport = 81\nvm = 'b'\n",
    ] {
        let text = forwards::with_renamed(&format!("{lab}{list}"), &name("a"), &name("c")).unwrap();
        assert_eq!(forwards::without_vms(&text, &BTreeSet::from([name("a")])), None);
        let text = forwards::without_vms(&text, &BTreeSet::from([name("b")])).unwrap();
        let left = parse::<NetworksDocument>(&text).unwrap().overlays().remove(0).forwards;
        assert_eq!((left.len(), left[0].port, left[0].vm.as_str()), (1, 80, "c"));
    }
}
