//! `qemu-img` works on the qcow2 images that a guest has written to, and VMs run on them afterwards.

use std::fs;
use std::process::Command;

use super::machines::Machines;
use super::rig::{Node, ran, wait};

const DISK_BYTES: usize = 8 << 20;
const LAYOUT: &str = "SECTIONS { .text 0xffff0000 : { *(.entry) *(.text*) *(.rodata*) } \
    .reset 0xfffffff0 : { *(.reset) } /DISCARD/ : { *(*) } }";

/// Runs a command line in the node's directory.
fn run(node: &Node, line: &str) {
    ran(Command::new("sh").args(["-ec", line]).current_dir(node.path(""))).good();
}

/// A firmware that writes to each disk as [`written`] does, and then says so.
fn build_guest(node: &Node) {
    node.write("guest.c", include_bytes!("../../golden/guest.c"));
    node.write("guest.ld", LAYOUT.as_bytes());
    run(
        node,
        "cc -m32 -O1 -ffreestanding -fno-pic -fno-stack-protector -mgeneral-regs-only -c guest.c",
    );
    run(node, "ld -m elf_i386 --oformat binary -T guest.ld guest.o -o guest.bin");
}

fn written(mut disk: Vec<u8>) -> Vec<u8> {
    for sector in [8_usize, 6140] {
        for (index, byte) in disk[sector * 512..][..4096].iter_mut().enumerate() {
            *byte = u8::try_from((sector + index) % 251).unwrap();
        }
    }
    disk
}

fn run_guest(machines: &Machines, name: &str, size: &str) {
    let document = format!(
        "name = '{name}'\nmemory = '64MiB'\nboot.firmware = 'shared/guest.bin'\n\
         [[disks]]\nimage = 'shared/new.qcow2'\nformat = 'qcow2'\nsize = '{size}'\n\
         [[disks]]\nimage = 'shared/old.qcow2'\nformat = 'qcow2'\n"
    );
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n1 --start").good();
    let log = format!("vm log {name}");
    wait("the guest has written", || machines.ctl(&log).stdout.contains("golden guest ready"));
    machines.ctl(&format!("vm stop {name}")).good();
    machines.ctl(&format!("vm delete {name}")).good();
}

fn assert_holds(node: &Node, image: &str, expected: &[u8]) {
    node.write("expected.raw", expected);
    run(node, &format!("qemu-img compare -f qcow2 -F raw {image} expected.raw"));
    run(node, &format!("qemu-img convert -f qcow2 -O raw {image} converted.raw"));
    assert!(fs::read(node.path("converted.raw")).unwrap() == expected, "{image} differs");
}

#[test]
fn qemu_img_reads_checks_and_resizes_what_a_guest_has_written() {
    let Some(machines) = Machines::up() else { return };
    let node = machines.node("n1");
    build_guest(node);
    machines.ctl("image import guest.bin --pool shared --kind firmware").good();
    let mut old = vec![0; DISK_BYTES];
    old[5 << 20..][..4].copy_from_slice(b"data");
    node.write("old.raw", &old[..6 << 20]);
    machines.ctl("image import old.raw --pool shared --name old.qcow2 --kind qcow2").good();
    // This gives it valid refcounts, which the guest's writes then outdate.
    run(node, "qemu-img resize shared/old.qcow2 8M; qemu-img check shared/old.qcow2");

    run_guest(&machines, "first", "8MiB");
    let mut disks =
        [("shared/new.qcow2", written(vec![0; DISK_BYTES])), ("shared/old.qcow2", written(old))];
    for (image, expected) in &mut disks {
        assert_holds(node, image, expected);
        // Holdfast keeps no refcounts. QEMU rebuilds them when it opens the image for writing.
        run(node, &format!("cp {image} copy.qcow2; qemu-img check -r all copy.qcow2"));
        assert_holds(node, "copy.qcow2", expected);
        run(node, &format!("qemu-img resize {image} +4M; qemu-img check {image}"));
        expected.resize(DISK_BYTES + (4 << 20), 0);
        assert_holds(node, image, expected);
    }

    run_guest(&machines, "second", "12MiB");
    for (image, expected) in &disks {
        assert_holds(node, image, expected);
    }
}
