//! Images on their way into a pool.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};

use proto::DiskFormat;
use vmm_core::virtio::{Image, Qcow2Header};

use super::rig::{Node, can_run};

const MIB: usize = 1 << 20;

/// A disk of 4 MiB, whose second one is twos. It says that the rest is in a file of the node's.
fn write_overlay(node: &Node) {
    let path = node.path("overlay.qcow2");
    let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
    Qcow2Header::create(&file, 4 << 20).unwrap();
    let image = Image::open(&path, false).unwrap().with_format(DiskFormat::Qcow2).unwrap();
    image.lock().unwrap();
    image.write_at(1 << 20, &vec![2; MIB]).unwrap();
    let name = b"/etc/passwd";
    file.write_all_at(name, 512).unwrap();
    file.write_all_at(&[&512_u64.to_be_bytes()[..], &11_u32.to_be_bytes()].concat(), 8).unwrap();
}

#[test]
fn a_backing_file_is_the_disk_that_is_named_for_it_and_no_other_file() {
    if !can_run("a_backing_file_is_the_disk_that_is_named_for_it_and_no_other_file") {
        return;
    }
    let node = Node::first("");
    let import = |line: &str| {
        let line = format!("image import --pool shared {line}");
        node.ctl(&line.split(' ').collect::<Vec<_>>())
    };
    write_overlay(&node);
    node.write("base", &vec![1; 3 * MIB]);
    import("base --name base.raw --kind disk").good();
    import("base --name base.qcow2 --kind qcow2").good();
    symlink("/etc/passwd", node.path("shared/link")).unwrap();

    let files = || fs::read_dir(node.path("shared")).unwrap().count();
    let before = files();
    for (line, words) in [
        ("overlay.qcow2", "--backing POOL/NAME"),
        ("overlay.qcow2 --backing shared/../agent.toml", "shared/../agent.toml"),
        ("overlay.qcow2 --backing shared/link", "not a plain file"),
        ("overlay.qcow2 --backing shared/none", "is missing"),
        ("overlay.qcow2 --backing shared/vmlinuz", "kernel"),
        ("base --kind disk --backing shared/base.raw", "has no backing file"),
        ("shared/base.qcow2 --name again --backing shared/base.raw", "has no backing file"),
    ] {
        let ran = import(line);
        assert!(ran.exit != Some(0) && ran.stderr.contains(words), "{line}: {ran:?}");
    }
    let of_a_vm = Image::open(&node.path("shared/base.raw"), false).unwrap();
    of_a_vm.lock().unwrap();
    let ran = import("overlay.qcow2 --backing shared/base.raw");
    assert!(ran.exit != Some(0) && ran.stderr.contains("in use"), "{ran:?}");
    drop(of_a_vm);
    assert_eq!(files(), before, "something was left behind");

    for base in ["base.raw", "base.qcow2"] {
        import(&format!("overlay.qcow2 --name on-{base} --backing shared/{base}")).good();
        node.ctl(&["image", "delete", &format!("shared/{base}")]).good();
        let disk = fs::read(node.path(&format!("shared/on-{base}"))).unwrap();
        assert!(disk == [1, 2, 1, 0].map(|byte| vec![byte; MIB]).concat(), "on {base}");
    }
}
