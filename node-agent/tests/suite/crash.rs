//! A guest reports a kernel panic by pvpanic.

use std::time::{Duration, Instant};

use iced_x86::code_asm::{al, dx};
use node_agent::clock::boottime_ns;
use node_agent::supervisor::ExitReason;
use proto::v1::{Heartbeat, ListVmsRequest};
use proto::{DisplayKind, MachineType};

use crate::common::{LIMIT, Node, lacks_kvm_or_root, launch, name};
use crate::firmware::assemble;
use crate::vm::{first, kvm_is_here, request};

fn panicking_firmware() -> Vec<u8> {
    assemble(|a| {
        a.mov(dx, 0x505)?;
        a.mov(al, 1)?;
        a.out(dx, al)?;
        a.hlt()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_is_an_event_and_a_vm_without_ha_keeps_running() {
    if !kvm_is_here() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let rig = first(dir.path()).await;
    rig.image("shared", "panics", "firmware", panicking_firmware()).await;
    let document = "name = 'web'\nmemory = '64MiB'\nmachine = 'q35'\ndisplay = 'none'\n\
                    boot.firmware = 'shared/panics'\n";
    rig.create(document).await.unwrap();
    rig.done(rig.vm_client().start(request("web")).await.unwrap().into_inner()).await;
    let begin = Instant::now();
    let vm = loop {
        // Sooner than the agent would ask.
        rig.agent.node().unwrap().supervisor.status(&name("web")).await.unwrap();
        let vm = rig.vm_client().list(ListVmsRequest {}).await.unwrap().into_inner().vms.remove(0);
        if vm.events.iter().any(|event| event.ends_with("the guest crashed: kernel panic")) {
            break vm;
        }
        assert!(begin.elapsed() < LIMIT, "{vm:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert_eq!((vm.phase.as_str(), vm.guest_crash.as_str()), ("started", "kernel panic"));
    rig.done(rig.vm_client().stop(request("web")).await.unwrap().into_inner()).await;
    rig.agent.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ha_vm_that_does_not_reboot_after_a_panic_ends_as_hung() {
    if lacks_kvm_or_root() {
        return;
    }
    let mut node = Node::new();
    let mut wanted = launch(node.folder.path(), "web");
    std::fs::write(wanted.boot.firmware.as_ref().unwrap(), panicking_firmware()).unwrap();
    wanted.spec.machine = Some(MachineType::Q35V2);
    wanted.spec.display = Some(DisplayKind::None);
    (wanted.ha, wanted.spec.ha.enabled) = (true, true);
    wanted.deadline_ns = Some(boottime_ns() + 120_000_000_000);
    node.supervisor.start(wanted).await.unwrap();
    let no_sign = Heartbeat { sign: String::new(), limit_ms: 1 };
    node.supervisor.set_heartbeat(&name("web"), &no_sign).await.unwrap();
    let how = "it crashed and did not reboot: kernel panic".to_owned();
    assert_eq!(node.exit().await.reason, ExitReason::GuestHung(how));
}
