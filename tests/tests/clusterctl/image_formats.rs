//! Images as other tools make them arrive byte for byte, and bad ones leave nothing behind.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::{Command, Stdio};

use super::rig::{Node, Ran, can_run, ran, wait};

/// A whole number of VHD cylinders, so that no format pads it.
const SIZE: u64 = 8_390_656;

/// A node with `base.raw`: a boot sector, data that does not compress, and holes.
fn node_with_disk() -> Node {
    let node = Node::first("");
    let disk = File::create(node.path("base.raw")).unwrap();
    let mut state = 1_u32;
    let noise = (0..200_000).map(|_| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state.to_be_bytes()[0]
    });
    disk.write_all_at(b"\x55\xaa", 510).unwrap();
    disk.write_all_at(&noise.collect::<Vec<u8>>(), (3 << 20) - 77).unwrap();
    disk.write_all_at(b"tail", SIZE - 4).unwrap();
    node
}

fn shell(node: &Node, script: &str) -> String {
    ran(Command::new("sh").args(["-ec", script]).current_dir(node.path(""))).good()
}

fn import(node: &Node, line: &str) -> Ran {
    let line = format!("image import --pool shared {line}");
    node.ctl(&line.split(' ').collect::<Vec<_>>())
}

/// Checks an image against a file, and deletes the image.
fn take(node: &Node, image: &str, source: &str, case: &str) {
    let path = node.path(&format!("shared/{image}"));
    assert!(fs::read(&path).unwrap() == fs::read(node.path(source)).unwrap(), "{case} differs");
    let found = path.metadata().unwrap();
    assert!(found.blocks() * 512 < SIZE / 2, "{case} takes {} blocks", found.blocks());
    assert_eq!((found.uid(), found.mode() & 0o007), (0, 0), "{case}");
    node.ctl(&["image", "delete", &format!("shared/{image}")]).good();
}

fn pool_files(node: &Node) -> usize {
    fs::read_dir(node.path("shared")).unwrap().count()
}

#[test]
fn disk_formats_are_converted_byte_for_byte() {
    if !can_run("disk_formats_are_converted_byte_for_byte") {
        return;
    }
    let node = node_with_disk();
    for options in [
        "raw",
        "vpc",
        "vpc -o subformat=fixed",
        "vhdx",
        "vdi",
        "qed",
        "qcow",
        "parallels",
        "vmdk",
        "vmdk -o subformat=streamOptimized",
        "vmdk -o subformat=monolithicFlat",
        "vmdk -o subformat=twoGbMaxExtentSparse",
        "qcow2 -c",
        "qcow2 -o compat=0.10",
        "qcow2 -c -o compression_type=zstd",
        "qcow2 -o extended_l2=on",
        "qcow2 -o data_file=d.data",
    ] {
        shell(&node, &format!("rm -f d.img; qemu-img convert -O {options} base.raw d.img"));
        import(&node, "d.img").good();
        take(&node, "d.img", "base.raw", options);
    }
    shell(&node, "qemu-img convert -O vhdx base.raw d.vhdx");
    import(&node, "d.vhdx --kind qcow2").good();
    shell(&node, "qemu-img compare -f raw -F qcow2 base.raw shared/d.qcow2");
}

#[test]
fn parents_in_the_same_directory_are_merged_and_no_others() {
    if !can_run("parents_in_the_same_directory_are_merged_and_no_others") {
        return;
    }
    let node = node_with_disk();
    for (format, options) in [("vmdk", ""), ("qcow2", ""), ("qcow2", "-o extended_l2=on")] {
        let script = format!(
            "rm -f parent top; qemu-img convert -O {format} base.raw parent
             qemu-img create -q -f {format} {options} -b parent -F {format} top
             qemu-io -f {format} -c 'write -P 7 3M 4k' top
             qemu-img convert -O raw top merged"
        );
        shell(&node, &script);
        import(&node, "top").good();
        take(&node, "top", "merged", &script);
    }
    let before = pool_files(&node);
    shell(&node, "mkdir in; ln -s ../base.raw in/link");
    let absolute = node.path("base.raw").display().to_string();
    for extent in ["../base.raw", absolute.as_str(), "link", "none"] {
        let text = format!("createType=\"monolithicFlat\"\nRW 16 FLAT \"{extent}\" 0\n");
        node.write("in/d.vmdk", text.as_bytes());
        import(&node, "in/d.vmdk").refused(2, &["extent", extent]);
    }
    assert_eq!(pool_files(&node), before);
}

#[test]
fn compressed_and_archived_disks_are_unpacked_but_initrds_are_not() {
    if !can_run("compressed_and_archived_disks_are_unpacked_but_initrds_are_not") {
        return;
    }
    let node = node_with_disk();
    shell(
        &node,
        "echo notes >README; qemu-img convert -O vmdk -o subformat=monolithicFlat base.raw 'a b.vmdk'
         mkdir Ref:7; echo '<value/>' >ova.xml; : >Ref:7/00000001
         block() { dd if=base.raw of=Ref:7/0000000$2 bs=1M skip=$1 count=1 status=none; }
         block 0 0; block 2 3; block 3 4; block 8 9
         sha1sum <Ref:7/00000003 | head -c 40 >Ref:7/00000003.checksum",
    );
    for pack in [
        "gzip <base.raw",
        "gzip <base.raw; echo signature",
        "xz -0 <base.raw",
        "zstd <base.raw",
        "bzip2 <base.raw",
        "lz4 -c <base.raw",
        "lzop -c <base.raw",
        "tar -cSz README base.raw",
        "tar -c a\\ b*.vmdk",
        "zip -q a.zip README a\\ b*.vmdk; cat a.zip",
        "tar -c ova.xml Ref:7/*",
    ] {
        shell(&node, &format!("({pack}) >packed"));
        import(&node, "packed --name web.raw").good();
        take(&node, "web.raw", "base.raw", pack);
    }
    shell(&node, "xz -0 -k base.raw; echo README | cpio -o -H newc | gzip >boot.gz");
    let mut piped = node.command();
    piped.args(["image", "import", "-", "--pool", "shared", "--name", "web.raw"]);
    ran(piped.stdin(File::open(node.path("base.raw.xz")).unwrap())).good();
    take(&node, "web.raw", "base.raw", "standard input");
    let sum = shell(&node, "sha256sum base.raw.xz");
    import(&node, &format!("base.raw.xz --sha256 {}", &sum[..64])).good();
    take(&node, "base.raw", "base.raw", "with a checksum");
    assert_eq!(import(&node, "boot.gz -o json").json()["kind"], "initrd");
    take(&node, "boot.gz", "boot.gz", "the initrd");
}

#[test]
fn isos_and_large_sparse_disks_are_stored_as_they_are() {
    if !can_run("isos_and_large_sparse_disks_are_stored_as_they_are") {
        return;
    }
    let node = node_with_disk();
    shell(&node, "mkdir cd; echo a >cd/a; xorriso -as mkisofs -quiet -o x.iso cd");
    for line in ["x.iso -o json", "x.iso --kind iso -o json"] {
        let image = import(&node, line).json();
        assert_eq!(image["kind"], "iso");
        assert_eq!(image["sha256"], shell(&node, "sha256sum x.iso")[..64]);
        take(&node, "x.iso", "x.iso", line);
    }
    shell(&node, "head -c 40960 x.iso >cut.iso; truncate -s 1T base.raw");
    import(&node, "cut.iso").refused(2, &["truncated"]);
    import(&node, "base.raw --kind iso").refused(2, &["not an ISO"]);
    import(&node, "base.raw").good();
    let found = node.path("shared/base.raw").metadata().unwrap();
    assert!(found.len() == 1 << 40 && found.blocks() * 512 < 1 << 20, "{found:?}");
    shell(&node, "cmp -n 9000000 base.raw shared/base.raw");
}

#[test]
fn a_wrong_file_is_named_for_what_it_is() {
    if !can_run("a_wrong_file_is_named_for_what_it_is") {
        return;
    }
    let node = node_with_disk();
    let before = pool_files(&node);
    let cut = |options: &str, bytes: &str| {
        format!("qemu-img convert -O {options} base.raw f; truncate -s -{bytes} f")
    };
    let wrong_sum = format!("f --sha256 {}", "0".repeat(64));
    for (script, line, words) in [
        (": >f", "f", "it is empty"),
        ("echo '<!DOCTYPE html><p>404' >f", "f --kind disk", "web page"),
        ("echo 'Not Found' >f", "f", "text file"),
        ("echo x >a.ovf; tar -cf f a.ovf base.raw", "f --kind disk", "vm import"),
        (
            "mkdir R; echo >ova.xml; echo >R/0; echo 0 >R/0.checksum; tar -cf f ova.xml R/*",
            "f",
            "does not match its checksum",
        ),
        ("cp base.raw b.raw; tar -cf f b.raw base.raw", "f", "several images"),
        ("xz -0 <base.raw | head -c 100000 >f", "f", "truncated"),
        (cut("vmdk", "100k").as_str(), "f", "truncated"),
        (cut("vdi", "1100k").as_str(), "f", "truncated"),
        (cut("qcow2 -o extended_l2=on", "1k").as_str(), "f", "truncated"),
        ("cp base.raw f", wrong_sum.as_str(), "SHA-256"),
        ("head -c 80M /dev/zero | zstd >f", "f --max-size 64MiB", "limit of 64 MiB"),
        ("truncate -s 33G big; tar -cSf f big", "f", "limit of 32 GiB"),
    ] {
        shell(&node, &format!("rm -f f; {script}"));
        import(&node, line).refused(2, &[words]);
    }
    assert_eq!(pool_files(&node), before);
}

#[test]
fn an_interrupted_import_leaves_nothing() {
    if !can_run("an_interrupted_import_leaves_nothing") {
        return;
    }
    let mut node = node_with_disk();
    let before = pool_files(&node);
    let open_in_pool = |node: &Node| {
        let open = fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap().flatten();
        let mut targets = open.filter_map(|entry| fs::read_link(entry.path()).ok());
        targets.any(|target| target.starts_with(node.path("shared")))
    };
    for kill_agent in [false, true] {
        let mut command = node.command();
        command.args(["image", "import", "-", "--pool", "shared", "--name", "a", "--kind", "disk"]);
        let mut client = command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut pipe = client.stdin.take().unwrap();
        pipe.write_all(&vec![1; 4 << 20]).unwrap();
        wait("the import has a file", || open_in_pool(&node));
        if kill_agent {
            node.kill();
        } else {
            client.kill().unwrap();
            wait("the import has ended", || !open_in_pool(&node));
        }
        assert!(!client.wait().unwrap().success());
        assert_eq!(pool_files(&node), before);
    }
}
