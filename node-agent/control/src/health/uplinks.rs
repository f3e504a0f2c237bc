//! Looks whether VM networks have a link to the outside: the uplink of each bridge that is here, as the
//! kernel says in `/sys/class/net/NAME/carrier` (Documentation/ABI/testing/sysfs-class-net).

use std::collections::BTreeSet;
use std::path::PathBuf;

use proto::Name;
use proto::record::NetworkRecord;

use crate::network::driver_of_network;

/// What was seen the last time: a link counts as down when it was so twice.
#[derive(Debug)]
pub(super) struct Links {
    sys: PathBuf,
    down: BTreeSet<Name>,
}

impl Default for Links {
    fn default() -> Self {
        Self { sys: PathBuf::from("/sys/class/net"), down: BTreeSet::new() }
    }
}

impl Links {
    /// Gives the networks whose link is down.
    pub(super) fn look(&mut self, networks: &[NetworkRecord]) -> BTreeSet<Name> {
        let is_down = |network: &&NetworkRecord| driver_of_network(network).is_link_down(&self.sys);
        let down = networks.iter().filter(is_down).map(|network| network.name.clone()).collect();
        let before = std::mem::replace(&mut self.down, down);
        self.down.intersection(&before).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(name: &str, uplink: &str) -> NetworkRecord {
        let bridge = format!("br-{name}");
        NetworkRecord {
            overlay: false,
            name: name.parse().unwrap(),
            bridge,
            uplink: uplink.to_owned(),
            vlan: None,
            mtu: None,
            node_address: String::new(),
        }
    }

    #[test]
    fn a_link_is_down_when_it_was_so_twice() {
        let folder = tempfile::tempdir().unwrap();
        let sys = folder.path().to_owned();
        let put = |file: &str, text: &str| {
            let path = sys.join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let mut links = Links { sys: sys.clone(), down: BTreeSet::new() };
        let networks = [
            network("lan", "eno2"),
            network("own", ""),
            network("inner", ""),
            network("none", "x"),
        ];
        put("br-lan/brif/eno2", "");
        put("eno2/carrier", "0\n");
        // One that the system's configuration made, with a bond of two cards and a VM.
        put("br-own/brif/eno3", "");
        put("br-own/brif/eno4", "");
        put("br-own/brif/tap0", "");
        put("eno3/device/vendor", "");
        put("eno4/device/vendor", "");
        put("eno3/carrier", "0\n");
        put("eno4/carrier", "1\n");
        put("tap0/carrier", "1\n");
        put("br-inner/brif/tap1", "");
        assert!(links.look(&networks).is_empty(), "it may be back in a moment");
        let down = |links: &mut Links| -> Vec<String> {
            links.look(&networks).iter().map(ToString::to_string).collect()
        };
        assert_eq!(down(&mut links), ["lan"]);
        put("eno4/carrier", "0\n");
        assert_eq!(down(&mut links), ["lan"]);
        assert_eq!(down(&mut links), ["lan", "own"]);
        put("eno2/carrier", "1\n");
        assert_eq!(down(&mut links), ["own"]);
    }
}
