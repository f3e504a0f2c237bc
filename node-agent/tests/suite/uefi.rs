//! What UEFI firmware sets stays its VM's. In the place of OVMF stands firmware that does one thing: it counts its
//! starts in its flash, as OVMF's driver would write there.

use std::path::Path;

use iced_x86::code_asm::*;
use proto::v1::{CopyVmRequest, CreateVmRequest, SnapshotRequest, TaskRef};

use crate::common::wait_for;
use crate::firmware::assemble;
use crate::rig::Rig;
use crate::vm::{config, first_with, kvm_is_here, request};

/// Right below the firmware, and as large.
const FLASH: u64 = 0xfffe_0000;
const FLASH_BYTES: usize = 64 << 10;
/// Where it counts.
const STARTS: u16 = 0x1234;

fn counting() -> Vec<u8> {
    assemble(|a| {
        let starts = || byte_ptr(FLASH + u64::from(STARTS));
        let mut halt = a.create_label();
        a.mov(bl, starts())?;
        a.inc(bl)?;
        a.mov(starts(), 0x10_u32)?;
        a.mov(starts(), bl)?;
        a.mov(starts(), 0xff_u32)?;
        a.set_label(&mut halt)?;
        a.hlt()?;
        a.jmp(halt)
    })
}

/// Counts its starts in the TPM instead, by defining the first free NV index, and only reports
/// the count in the flash.
fn counting_in_tpm() -> Vec<u8> {
    const START: u64 = 0xfed4_004c;
    const BUFFER: u64 = 0xfed4_0080;
    const STARTUP: &str = "80010000000c000001440000";
    const DEFINE: &str = "80020000002d0000012a40000001000000094000000900000000000000000e\
                          01000000000b0202000200000008";
    fn write(a: &mut CodeAssembler, command: &str) -> Result<(), IcedError> {
        (BUFFER..).zip((0..command.len()).step_by(2)).try_for_each(|(address, at)| {
            a.mov(byte_ptr(address), u32::from_str_radix(&command[at..at + 2], 16).unwrap())
        })
    }
    fn execute(a: &mut CodeAssembler) -> Result<(), IcedError> {
        let mut busy = a.create_label();
        a.mov(dword_ptr(START), 1_u32)?;
        a.set_label(&mut busy)?;
        a.cmp(dword_ptr(START), 0_u32)?;
        a.jne(busy)
    }
    assemble(|a| {
        let starts = || byte_ptr(FLASH + u64::from(STARTS));
        let (mut next, mut halt) = (a.create_label(), a.create_label());
        write(a, STARTUP)?;
        execute(a)?;
        a.xor(ebx, ebx)?;
        a.set_label(&mut next)?;
        a.inc(bl)?;
        write(a, DEFINE)?;
        a.mov(byte_ptr(BUFFER + 34), bl)?;
        execute(a)?;
        a.cmp(word_ptr(BUFFER + 8), 0_u32)?;
        a.jne(next)?;
        a.mov(starts(), 0x10_u32)?;
        a.mov(starts(), bl)?;
        a.mov(starts(), 0xff_u32)?;
        a.set_label(&mut halt)?;
        a.hlt()?;
        a.jmp(halt)
    })
}

/// How often a VM was started, as its image says.
fn starts(dir: &Path, vm: &str) -> Option<u8> {
    let image = std::fs::read(dir.join("shared").join(format!("{vm}.efivars"))).ok()?;
    image.get(usize::from(STARTS)).copied()
}

async fn wait_started(dir: &Path, vm: &str, times: u8) {
    let what = format!("{vm} to be started {times} times");
    wait_for(&what, || (starts(dir, vm) == Some(times)).then_some(())).await;
}

async fn create(rig: &Rig, document: &str) {
    let document = document.to_owned();
    let wanted = CreateVmRequest { document, start: true, ..CreateVmRequest::default() };
    let task_id = rig.vm_client().create(wanted).await.unwrap().into_inner().task_id;
    rig.done(TaskRef { task_id }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vm_keeps_what_its_firmware_sets() {
    the_count_follows_the_vm(counting(), "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tpm_follows_its_vm_through_restart_snapshot_and_clone() {
    the_count_follows_the_vm(counting_in_tpm(), "machine = \"q35\"\ntpm = true\n").await;
}

async fn the_count_follows_the_vm(firmware: Vec<u8>, keys: &str) {
    if !kvm_is_here() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let [uefi, uefi_variables] = ["code.fd", "variables.fd"].map(|name| dir.join(name));
    std::fs::write(&uefi, firmware).unwrap();
    std::fs::write(&uefi_variables, [0; FLASH_BYTES]).unwrap();
    let config = node_agent::config::Config { uefi, uefi_variables, ..config(dir, 910_000) };
    let rig = first_with(dir, config).await;
    let mut vms = rig.vm_client();
    let document = "name = \"web\"\nmemory = \"64MiB\"\nboot.uefi = true\n\
                    [[disks]]\nimage = \"shared/web.raw\"\nsize = \"1MiB\"\n";
    create(&rig, &format!("{keys}{document}")).await;
    wait_started(dir, "web", 1).await;
    rig.done(vms.stop(request("web")).await.unwrap().into_inner()).await;
    rig.done(vms.start(request("web")).await.unwrap().into_inner()).await;
    wait_started(dir, "web", 2).await;

    let before = SnapshotRequest {
        vm: "web".into(),
        snapshot: "before".into(),
        memory: false,
        ..Default::default()
    };
    rig.done(vms.create_snapshot(before.clone()).await.unwrap().into_inner()).await;
    rig.done(vms.reset(request("web")).await.unwrap().into_inner()).await;
    wait_started(dir, "web", 3).await;
    rig.done(vms.stop(request("web")).await.unwrap().into_inner()).await;
    rig.done(vms.restore_snapshot(before).await.unwrap().into_inner()).await;
    assert_eq!(starts(dir, "web"), Some(2), "they are not those of the snapshot");

    let copy = CopyVmRequest {
        vm: "web".into(),
        name: "twin".into(),
        create: false,
        ..Default::default()
    };
    let copied = rig.done(vms.copy(copy).await.unwrap().into_inner()).await;
    let copied: serde_json::Value = serde_json::from_str(&copied.result).unwrap();
    create(&rig, copied["document"].as_str().unwrap()).await;
    wait_started(dir, "twin", 3).await;
    assert_eq!(starts(dir, "web"), Some(2), "the twin has written to it");
    rig.done(vms.stop(request("twin")).await.unwrap().into_inner()).await;
    rig.agent.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_variables_of_a_running_vm_follow_its_first_disk() {
    if !kvm_is_here() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let [uefi, uefi_variables] = ["code.fd", "variables.fd"].map(|name| dir.join(name));
    std::fs::write(&uefi, counting()).unwrap();
    std::fs::write(&uefi_variables, [0; FLASH_BYTES]).unwrap();
    let config = node_agent::config::Config { uefi, uefi_variables, ..config(dir, 910_000) };
    let rig = first_with(dir, config).await;
    rig.pool("old", "local-dir", &dir.join("old")).await;
    let document = "name = \"web\"\nmemory = \"64MiB\"\nboot.uefi = true\n\
                    [[disks]]\nimage = \"old/web.raw\"\nsize = \"1MiB\"\n";
    create(&rig, document).await;
    let in_old = || std::fs::read(dir.join("old/web.efivars")).unwrap()[usize::from(STARTS)];
    wait_for("the first start", || (in_old() == 1).then_some(())).await;

    rig.done(crate::disks::move_to(&rig, "shared", false).await.unwrap()).await;
    assert_eq!(starts(dir, "web"), Some(1));
    let mut vms = rig.vm_client();
    rig.done(vms.reset(request("web")).await.unwrap().into_inner()).await;
    wait_started(dir, "web", 2).await;
    assert_eq!(in_old(), 1);
    rig.done(vms.stop(request("web")).await.unwrap().into_inner()).await;
    rig.agent.end().await;
}
