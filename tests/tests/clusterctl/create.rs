//! A VM in one command, and templates.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

use proto::{ByteSize, VmSpec};

use super::rig::{Node, Ran, can_run, ran, wait};

const MIB: usize = 1 << 20;
const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIBERERERERERERERERERERERERERERERERERERERERER ann";

/// A disk of 2 MiB with a boot signature, whose second half is zeros.
pub(super) fn disk() -> Vec<u8> {
    let mut disk: Vec<u8> = (0..251_u8).cycle().take(MIB).collect();
    disk[..510].fill(0);
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    disk.resize(2 * MIB, 0);
    disk
}

/// An ISO of 32 blocks that has only its primary volume descriptor, and ends with `last`.
fn iso(last: u8) -> Vec<u8> {
    let mut iso = vec![0; 32 * 2048];
    let descriptor = &mut iso[16 * 2048..];
    descriptor[..7].copy_from_slice(b"\x01CD001\x01");
    descriptor[80..84].copy_from_slice(&32_u32.to_le_bytes());
    descriptor[128..130].copy_from_slice(&2048_u16.to_le_bytes());
    iso[32 * 2048 - 1] = last;
    iso
}

pub(super) fn ctl(node: &Node, line: &str) -> Ran {
    node.ctl(&line.split_whitespace().collect::<Vec<_>>())
}

/// Runs in an empty directory, where `shared/NAME` is not also a file.
pub(super) fn create(node: &Node, line: &str) -> Ran {
    fs::create_dir_all(node.path("home")).unwrap();
    let mut command = node.command();
    command.current_dir(node.path("home")).args(["vm", "create", "--memory", "64M"]);
    ran(command.args(line.split_whitespace()))
}

/// The files of the pool `shared`, hidden ones included.
pub(super) fn images(node: &Node) -> BTreeSet<String> {
    let entries = fs::read_dir(node.path("shared")).unwrap().map(Result::unwrap);
    let files = entries.filter(|entry| entry.path().is_file());
    files.map(|entry| entry.file_name().into_string().unwrap()).collect()
}

fn spec(node: &Node, vm: &str) -> VmSpec {
    VmSpec::parse(&node.get(&format!("vms/{vm}"))).unwrap().get().clone()
}

#[test]
fn flags_become_the_document_and_the_image_becomes_the_disk() {
    if !can_run("flags_become_the_document_and_the_image_becomes_the_disk") {
        return;
    }
    let node = Node::first("");
    node.write("home/base.img", &disk());
    node.write("home/key.pub", format!("\u{feff}# laptop\r\n{KEY}\r\n").as_bytes());
    node.write("home/data.yaml", b"\xef\xbb\xbf#cloud-config\r\nbootcmd: ['echo \"\"\"']\r\n");
    node.write("home/password", b"open sesame\n");
    let line = "web --image base.img --cpus 2 --disk 1G --ha --tag shop,eu --description a\"b \
                --ssh-key key.pub --user ann --user-data data.yaml";
    let before = images(&node);
    let printed = create(&node, &format!("{line} --start --dry-run")).good();
    assert_eq!(images(&node), before);
    create(&node, line).good();

    let web = spec(&node, "web");
    assert_eq!(VmSpec::parse(&printed).unwrap().get(), &web);
    assert_eq!((web.cpus, web.memory, web.ha.enabled), (2, ByteSize(64 << 20), true));
    assert_eq!((web.tags.join(" "), web.description.as_str()), ("shop eu".to_owned(), "a\"b"));
    let cloud_init = web.cloud_init.unwrap();
    assert_eq!(cloud_init.ssh_keys, [KEY]);
    assert_eq!(cloud_init.user_data.unwrap(), "#cloud-config\nbootcmd: ['echo \"\"\"']\n");
    let file = fs::File::open(node.path("shared/web.raw")).unwrap();
    let found = file.metadata().unwrap();
    assert!(found.len() == 1 << 30 && found.blocks() * 512 < 2 << 20, "{found:?}");
    let mut head = vec![0; 2 * MIB];
    std::os::unix::fs::FileExt::read_exact_at(&file, &mut head, 0).unwrap();
    assert!(head == disk());

    ctl(&node, "vm set web --password-file home/password --hostname shop").good();
    assert!(!node.get("vms/web").contains("sesame"));
    let cloud_init = spec(&node, "web").cloud_init.unwrap();
    assert!(cloud_init.password_hash.unwrap().starts_with("$6$"));
    assert_eq!(
        (cloud_init.user.unwrap(), cloud_init.hostname.unwrap()),
        ("ann".into(), "shop".into())
    );
}

#[test]
fn a_refused_vm_leaves_nothing() {
    if !can_run("a_refused_vm_leaves_nothing") {
        return;
    }
    let node = Node::first("");
    node.write("home/base.img", &disk());
    node.write("home/live.iso", &iso(1));
    node.write("home/key", b"-----BEGIN OPENSSH PRIVATE KEY-----\n");
    create(&node, "web --image base.img").good();
    ctl(&node, "image import home/base.img --pool shared --name old.raw").good();
    let before = (images(&node), node.files());
    for (line, words) in [
        ("db --image base.img --iso live.iso --disk 1M", "--disk 2MiB"),
        ("db --image shared/old.raw --disk 1M", "--disk 2MiB"),
        ("db --image base.img --disk 20", "did you mean"),
        ("db --image base.img --network none", "network `none`"),
        ("db --image base.img --ssh-key key", "private key"),
        ("db --image shared/web.raw", "vm clone"),
        ("db --image shared/absent.raw", "image list"),
        ("db --iso base.img", "not an ISO"),
        ("db --cpus 2", "--image"),
        ("web --image base.img", "already exists"),
        ("db --image base.img --address 192.0.2.0/24", "the subnet itself"),
    ] {
        let ran = create(&node, line);
        assert!(ran.exit != Some(0) && ran.stderr.contains(words), "{line}: {ran:?}");
        assert_eq!(images(&node), before.0, "{line}");
    }
    assert_eq!(node.files(), before.1);
}

#[test]
fn pool_images_and_isos_serve_several_vms() {
    if !can_run("pool_images_and_isos_serve_several_vms") {
        return;
    }
    let node = Node::first("");
    node.write("home/base.img", &disk());
    node.write("home/live.iso", &iso(1));
    for (vm, kind) in [("a", "disk"), ("b", "qcow2")] {
        ctl(
            &node,
            &format!("image import home/base.img --pool shared --name {kind} --kind {kind}"),
        )
        .good();
        create(&node, &format!("{vm} --image shared/{kind}")).good();
        assert!(fs::read(node.path(&format!("shared/{vm}.raw"))).unwrap() == disk(), "{kind}");
    }
    for vm in ["c", "d"] {
        create(&node, &format!("{vm} --iso live.iso")).good();
        let made = spec(&node, vm);
        assert_eq!(made.cdroms, ["shared/live.iso"]);
        assert_eq!((made.disks[0].size, made.cloud_init), (Some(ByteSize(32 << 30)), None));
    }
    node.write("home/live.iso", &iso(2));
    create(&node, "e --iso live.iso").refused(4, &["this file's checksum"]);
}

#[test]
fn a_local_disk_is_made_on_the_node_of_its_vm() {
    if !can_run("a_local_disk_is_made_on_the_node_of_its_vm") {
        return;
    }
    let first = Node::first("");
    let second = first.join("n2");
    let path = first.path("local");
    ctl(
        &first,
        &format!("storage create local --kind local-dir --create --path {}", path.display()),
    )
    .good();
    first.write("home/base.img", &disk());
    let line = "web --image base.img --pool local --node n2";
    wait("n2 takes VMs", || create(&first, &format!("{line} --dry-run")).exit == Some(0));
    create(&first, line).good();
    assert_eq!(ctl(&second, "vm show web -o json").json()["node"], "n2");
    assert!(fs::read(path.join("web.raw")).unwrap() == disk());
}

#[test]
fn a_template_is_cloned_and_never_written() {
    if !can_run("a_template_is_cloned_and_never_written") {
        return;
    }
    let node = Node::first("");
    node.write("home/base.img", &disk());
    create(&node, "base --image base.img --vmid 900").good();
    ctl(&node, "vm snapshot create base first").good();
    ctl(&node, "vm template base").good();
    for line in
        ["vm start base", "vm disk resize base base.raw 1G", "vm snapshot restore base first"]
    {
        ctl(&node, line).refused(4, &["is a template"]);
    }
    let names = ["a", "b", "c", "d"];
    std::thread::scope(|scope| {
        for name in names {
            let node = &node;
            scope.spawn(move || ctl(node, &format!("vm clone base {name}")).good());
        }
    });
    for name in names {
        assert!(!spec(&node, name).template);
        assert!(fs::read(node.path(&format!("shared/{name}.raw"))).unwrap() == disk(), "{name}");
    }
    assert!(fs::read(node.path("shared/base.raw")).unwrap() == disk());
}
