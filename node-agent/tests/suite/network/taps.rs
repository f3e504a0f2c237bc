//! The agent creates a VM's taps, and only hands them over explicitly.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use node_agent::supervisor::{Nic, StartError};

use super::in_own_network;
use crate::common::{Node, config, launch, wait_for};

/// Stands in for `holdfast-vm`: records the bridge's ports and its own descriptors, then fails.
const PROGRAM: &str = "#!/bin/sh
ls /sys/class/net/hfbr0/brif > \"$0.ports\"
ls -l /proc/$$/fd > \"$0.descriptors\"
exit 3
";

#[test]
fn taps_precede_the_process_are_not_inherited_and_do_not_outlive_a_failed_start() {
    in_own_network(|| async {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("program");
        fs::write(&program, PROGRAM).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let mut config = config(folder.path());
        (config.binary, config.cgroups) = (program.clone(), false);
        let node = Node::with(folder, config);
        let nic = |bridge: &str, queues: u16| Nic {
            bridge: bridge.to_owned(),
            uplink: String::new(),
            mac: [0x52, 0x54, 0, 1, 2, 3],
            queues,
            port: vm_process::Port::default(),
        };
        let no_ports =
            || (fs::read_dir("/sys/class/net/hfbr0/brif").unwrap().count() == 0).then_some(());

        let mut wanted = launch(node.folder.path(), "web");
        wanted.nics = vec![nic("hfbr0", 2), nic("hfbr0", 1)];
        let error = node.supervisor.start(wanted.clone()).await.unwrap_err();
        assert!(matches!(error, StartError::Lost { .. }), "{error}");
        let recorded = |what: &str| fs::read_to_string(program.with_extension(what)).unwrap();
        assert_eq!(recorded("ports").lines().count(), 2);
        let descriptors = recorded("descriptors");
        assert!(
            descriptors.contains("socket:") && !descriptors.contains("/dev/net/tun"),
            "{descriptors}"
        );
        wait_for("the taps of a process that failed to be gone", no_ports).await;

        wanted.nics = vec![nic("hfbr0", 1), nic("lo", 1)];
        let error = node.supervisor.start(wanted).await.unwrap_err();
        assert!(matches!(error, StartError::Network { .. }), "{error}");
        wait_for("the first NIC's tap to be gone", no_ports).await;
    });
}
