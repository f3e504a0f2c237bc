//! VMs of other hypervisors arrive with their settings and their disks, or leave nothing behind.

use std::fs::{self, File};
use std::io::Write;
use std::process::{Child, Command, Stdio};

use proto::{ByteSize, VmSpec};
use serde_json::Value;

use super::rig::{Node, Ran, can_run, ran, wait};

const CLUSTER: usize = 64 << 10;
const CONF: &str = "name: shop\ncores: 2\nmemory: 128\nboot: order=virtio1\n\
    virtio0: store:105/vm-105-disk-0.raw\nvirtio1: store:105/vm-105-disk-1.qcow2\n\
    net0: virtio=BC:24:11:AA:BB:CC,bridge=hf-import,tag=20,firewall=1\n\
    ide2: store:105/vm-105-cloudinit.qcow2,media=cdrom\nciuser: ann\n\
    ipconfig0: ip=192.0.2.10/24,gw=192.0.2.1\nvga: qxl\n";

/// A disk of 1 MiB with a hole, whose content depends on `seed`.
fn disk(seed: u8) -> Vec<u8> {
    let mut disk = vec![0; 16 * CLUSTER];
    disk[510..512].copy_from_slice(b"\x55\xaa");
    for (byte, value) in disk[15 * CLUSTER - 77..].iter_mut().zip((seed..=u8::MAX).cycle()) {
        *byte = value;
    }
    disk
}

/// A node with the network `lan`, and the disks `1.raw` and `2.raw` beside it.
fn prepared() -> Node {
    let node = Node::first("");
    node.write("networks.toml", b"[networks.lan]\nbridge = \"hf-import\"\n");
    ctl(&node, "config apply networks -f networks.toml").good();
    node.write("1.raw", &disk(1));
    node.write("2.raw", &disk(2));
    node
}

fn ctl(node: &Node, line: &str) -> Ran {
    node.ctl(&line.split(' ').collect::<Vec<_>>())
}

fn import(node: &Node, line: &str) -> Ran {
    ctl(node, &format!("vm import --pool shared -o json {line}"))
}

fn shell(node: &Node, script: &str) -> String {
    ran(Command::new("sh").args(["-ec", script]).current_dir(node.path(""))).good()
}

fn spec(node: &Node, vm: &str) -> VmSpec {
    VmSpec::parse(&node.get(&format!("vms/{vm}"))).unwrap().get().clone()
}

fn keys(report: &Value, list: &str) -> Vec<String> {
    let lines = report[list].as_array().unwrap();
    lines.iter().map(|line| line["key"].as_str().unwrap().to_owned()).collect()
}

/// The keys of the blocking settings of a refused import.
fn blocking(refused: &Ran) -> Vec<String> {
    refused.refused(4, &["blocking"]);
    let report: Value = serde_json::from_str(&refused.stdout).unwrap();
    assert!(keys(&report, "mapped").len() > 1, "{report}");
    let blocking = keys(&report, "blocking");
    assert!(keys(&report, "mapped").iter().all(|key| !blocking.contains(key)), "{report}");
    blocking
}

/// The pools of these tests are directories with the pool's name.
fn assert_disks(node: &Node, vm: &str, expected: &[Vec<u8>]) {
    let images = spec(node, vm).disks.into_iter().map(|disk| disk.image);
    let found: Vec<_> = images.map(|image| fs::read(node.path(&image)).unwrap()).collect();
    assert!(found == expected, "the disks of {vm} differ from their source");
}

fn pool_files(node: &Node) -> usize {
    fs::read_dir(node.path("shared")).unwrap().count()
}

fn assert_is_shop(node: &Node) {
    let shop = spec(node, "shop");
    assert_eq!((shop.cpus, shop.memory, shop.vmid), (2, ByteSize(128 << 20), Some(105)));
    assert_eq!(shop.machine, Some(proto::MachineType::Q35V2));
    let nic = &shop.nics[0];
    let found = (nic.network.as_str(), nic.mac.as_deref(), nic.vlan);
    assert_eq!(found, ("lan", Some("bc:24:11:aa:bb:cc"), Some(20)));
    let init = shop.cloud_init.unwrap();
    assert_eq!(init.user.as_deref(), Some("ann"));
    assert_eq!(init.addresses[0].address, "192.0.2.10/24");
    assert_disks(node, "shop", &[disk(2), disk(1)]);
}

#[test]
fn a_proxmox_vm_keeps_its_settings_and_disks() {
    if !can_run("a_proxmox_vm_keeps_its_settings_and_disks") {
        return;
    }
    let node = prepared();
    let (conf, before) = ("pve/qemu-server/105.conf", pool_files(&node));
    node.write(conf, format!("{CONF}hostpci0: 01:00.0\n").as_bytes());
    assert_eq!(blocking(&import(&node, &format!("{conf} --dry-run"))), ["hostpci0"]);
    let line = format!("{conf} --drop hostpci0");
    let report = import(&node, &format!("{line} --dry-run")).json();
    for (list, key) in [("ignored", "hostpci0"), ("mapped", "vga"), ("mapped", "machine")] {
        assert!(keys(&report, list).iter().any(|it| it == key), "{report}");
    }
    let mistyped = import(&node, &format!("{line} --network vmbr9=lan --dry-run"));
    assert_eq!(blocking(&mistyped), ["--network"]);
    import(&node, &format!("{line} --network net0=lan --dry-run")).good();
    assert_eq!(blocking(&import(&node, &line)), ["virtio1", "virtio0"]);
    assert_eq!(pool_files(&node), before);

    let storage = format!("dir: store\n\tpath {}\n", node.path("store").display());
    node.write("pve/storage.cfg", storage.as_bytes());
    node.write("store/images/105/vm-105-disk-0.raw", &disk(1));
    shell(&node, "qemu-img convert -f raw -O qcow2 2.raw pve/qemu-server/vm-105-disk-1.qcow2");
    assert_eq!(import(&node, &line).json()["vm"]["vmid"], 105);
    assert_is_shop(&node);

    assert_eq!(blocking(&import(&node, &line)), ["name", "vmid"]);
    let twin = import(&node, &format!("{line} --name twin --vmid 106 --dry-run"));
    assert_eq!(blocking(&twin), ["cluster"]);
    // The disks of the deleted VM are neither used nor replaced.
    ctl(&node, "vm delete shop").good();
    import(&node, &format!("{line} --disk virtio1=1.raw")).good();
    assert_disks(&node, "shop", &[disk(1), disk(1)]);
    assert!(fs::read(node.path("shared/shop-disk0.raw")).unwrap() == disk(2));
}

#[test]
fn a_short_raw_disk_is_refused_and_other_sizes_are_reported() {
    if !can_run("a_short_raw_disk_is_refused_and_other_sizes_are_reported") {
        return;
    }
    let node = prepared();
    let before = pool_files(&node);
    node.write("7.conf", b"name: a\nmemory: 64\nscsi0: lvm:vm-7-disk-0,size=8M\n");
    for format in ["raw", "qcow2"] {
        import(&node, &format!("7.conf --disk scsi0=1.raw --disk-format {format}"))
            .refused(2, &["scsi0", "1MiB", "8MiB", "qm rescan"]);
        assert_eq!(pool_files(&node), before);
    }
    shell(&node, "qemu-img convert -f raw -O qcow2 1.raw vm-7-disk-0.qcow2");
    assert!(import(&node, "7.conf").good().contains("has 1MiB, but 8MiB is declared"));
    assert_disks(&node, "a", &[disk(1)]);

    let descriptor = "<Envelope><References><File id='f' href='1.raw'/></References>\
        <DiskSection><Disk diskId='d' fileRef='f' capacity='8388608'/></DiskSection>\
        <VirtualSystem id='b'><VirtualHardwareSection>\
        <Item><ResourceType>4</ResourceType><VirtualQuantity>64</VirtualQuantity></Item>\
        <Item><ResourceType>17</ResourceType><HostResource>/disk/d</HostResource></Item>\
        </VirtualHardwareSection></VirtualSystem></Envelope>";
    node.write("b.ovf", descriptor.as_bytes());
    assert!(import(&node, "b.ovf").good().contains("8MiB is declared: the disk grows"));
    assert_eq!(spec(&node, "b").disks[0].size, Some(ByteSize(8 << 20)));
}

/// Puts the MD5 of a header into it.
fn seal(node: &Node, header: &mut [u8], at: usize) {
    node.write("header", header);
    let sum = u128::from_str_radix(&shell(node, "md5sum header")[..32], 16).unwrap();
    header[at..at + 16].copy_from_slice(&sum.to_be_bytes());
}

/// A vzdump archive of `CONF`, with one extent for each disk.
fn vma(node: &Node, disks: [Vec<u8>; 2]) -> Vec<u8> {
    const BLOBS: usize = 12_288;
    let put = |header: &mut [u8], at: usize, value: usize| {
        header[at..at + 4].copy_from_slice(&u32::try_from(value).unwrap().to_be_bytes());
    };
    let mut archive = b"VMA\0\0\0\0\x01".to_vec();
    archive.resize(BLOBS + 1, 0);
    for (at, blob) in [
        (2044, "qemu-server.conf\0"),
        (3068, CONF),
        (2048, "qemu-server.fw\0"),
        (3072, "[OPTIONS]\nenable: 1\n[RULES]\nIN ACCEPT -i net0 -p tcp -dport 2222\n"),
        (4096 + 32, "drive-virtio0\0"),
        (4096 + 64, "drive-virtio1\0"),
    ] {
        let offset = archive.len() - BLOBS;
        put(&mut archive, at, offset);
        archive.extend(u16::try_from(blob.len()).unwrap().to_le_bytes());
        archive.extend(blob.as_bytes());
    }
    let size = archive.len().next_multiple_of(512);
    archive.resize(size, 0);
    let sizes = [(4096 + 32 + 12, disks[0].len()), (4096 + 64 + 12, disks[1].len())];
    for (at, value) in [(48, BLOBS), (52, size - BLOBS), (56, size)].into_iter().chain(sizes) {
        put(&mut archive, at, value);
    }
    seal(node, &mut archive, 32);
    for (device, disk) in (1..).zip(disks) {
        let mut extent = b"VMAE".to_vec();
        extent.resize(512, 0);
        put(&mut extent, 4, disk.len() / 4096);
        for cluster in 0..disk.len() / CLUSTER {
            put(&mut extent, 40 + cluster * 8, 0xffff_0000 + device);
            put(&mut extent, 44 + cluster * 8, cluster);
        }
        seal(node, &mut extent, 24);
        archive.extend(extent);
        archive.extend(disk);
    }
    archive
}

#[test]
fn a_vzdump_archive_is_imported_whole_or_not_at_all() {
    if !can_run("a_vzdump_archive_is_imported_whole_or_not_at_all") {
        return;
    }
    let node = prepared();
    let (archive, before) = (vma(&node, [disk(1), disk(2)]), pool_files(&node));
    node.write("cut.vma", &archive[..archive.len() - 4096]);
    let cut = import(&node, "cut.vma");
    cut.refused(2, &["truncated"]);
    assert_eq!(keys(&serde_json::from_str(&cut.stdout).unwrap(), "blocking"), ["file"]);
    assert_eq!(pool_files(&node), before);

    node.write("backup.vma", &archive);
    shell(&node, "gzip backup.vma");
    import(&node, "backup.vma.gz --max-size 1MiB").refused(2, &["1 MiB", "--max-size"]);
    assert_eq!(pool_files(&node), before);
    let packed = File::open(node.path("backup.vma.gz")).unwrap();
    ran(node.command().args(["vm", "import", "-", "--pool", "shared"]).stdin(packed)).good();
    assert_is_shop(&node);
    let rules = node.get("firewall/vms/shop.toml");
    assert!(rules.contains("default_in = \"drop\"") && rules.contains("2222"), "{rules}");
}

#[test]
fn an_xva_brings_all_its_disks() {
    if !can_run("an_xva_brings_all_its_disks") {
        return;
    }
    let node = prepared();
    node.write("ova.xml", include_bytes!("../../../node-agent/vm-import/samples/ova.xml"));
    node.write("Ref:5/00000000", &disk(1));
    node.write("Ref:4/00000000", &disk(2));
    shell(
        &node,
        "sha1sum <Ref:5/00000000 | head -c 40 >Ref:4/00000000.checksum
         tar -cf damaged.xva ova.xml Ref:*/*; mv Ref:4/00000000.checksum Ref:5
         tar -cf cut.xva ova.xml Ref:4/*; tar -czf files.xva ova.xml Ref:*/*",
    );
    let before = pool_files(&node);
    import(&node, "cut.xva").refused(2, &["truncated"]);
    import(&node, "damaged.xva").refused(2, &["does not match its checksum"]);
    assert_eq!(pool_files(&node), before);
    assert!(import(&node, "files.xva").good().contains("1 of 2 blocks were not verified"));
    assert_disks(&node, "files", &[disk(1), disk(2)]);
    assert_eq!(spec(&node, "files").nics[0].mac.as_deref(), Some("02:00:00:00:00:07"));
}

#[test]
fn vmware_disks_stay_in_their_directory_and_a_raw_disk_is_not_probed() {
    if !can_run("vmware_disks_stay_in_their_directory_and_a_raw_disk_is_not_probed") {
        return;
    }
    let node = prepared();
    let vmx = |file: &str| {
        let text = format!(
            "displayName = \"mail\"\r\nmemsize = \"64\"\r\nscsi0.present = \"TRUE\"\r\n\
             scsi0:0.present = \"TRUE\"\r\nscsi0:0.fileName = \"{file}\"\r\n"
        );
        node.write("esx/mail.vmx", text.as_bytes());
        import(&node, "esx/mail.vmx")
    };
    shell(&node, "mkdir esx; ln -s ../1.raw esx/link.vmdk");
    for outside in ["../1.raw", node.path("1.raw").to_str().unwrap(), "link.vmdk"] {
        let refused = blocking(&vmx(outside));
        assert!(refused.iter().any(|key| key == "scsi0:0"), "{outside}: {refused:?}");
    }
    shell(
        &node,
        "qemu-img convert -f raw -O vmdk -o subformat=monolithicFlat 1.raw 'esx/a b.vmdk'",
    );
    vmx("a b.vmdk").good();
    assert_disks(&node, "mail", &[disk(1)]);

    // The guest has written a qcow2 image to its raw disk.
    shell(&node, "mkdir images; qemu-img convert -f raw -O qcow2 2.raw images/db.img");
    let path = node.path("images/db.img");
    let domain = format!(
        "<domain type='kvm'><name>db</name><memory unit='MiB'>64</memory><vcpu>1</vcpu><devices>\
         <disk type='file' device='disk'><driver type='raw'/><source file='{}'/>\
         <target dev='vda' bus='virtio'/></disk></devices></domain>",
        path.display()
    );
    node.write("db.xml", domain.as_bytes());
    import(&node, "db.xml").good();
    assert_disks(&node, "db", &[fs::read(path).unwrap()]);
}

#[test]
fn an_export_imports_again_through_any_node() {
    if !can_run("an_export_imports_again_through_any_node") {
        return;
    }
    let node = prepared();
    ctl(&node, "image import 1.raw --pool shared").good();
    ctl(&node, "image import 2.raw --pool shared --kind qcow2 --name 2.qcow2").good();
    let document = "name = 'web'\ncpus = 2\nmemory = '64MiB'\ntags = ['shop']\nvmid = 300\n\
        boot.kernel = 'shared/vmlinuz'\n[[disks]]\nimage = 'shared/1.raw'\n\
        [[disks]]\nimage = 'shared/2.qcow2'\nformat = 'qcow2'\n\
        [[disks]]\nimage = 'shared/new.raw'\nsize = '1MiB'\n[[nics]]\nnetwork = 'lan'\nvlan = 7\n";
    node.write("web.toml", document.as_bytes());
    ctl(&node, "vm create web.toml").good();
    let other = node.join("n2");
    wait("n2 knows the VM", || ctl(&other, "vm show web").exit == Some(0));
    ctl(&other, "vm export 300").good();
    ctl(&other, "vm export web").refused(2, &["web.ova already exists", "--force"]);
    fs::rename(other.path("web.ova"), node.path("web.ova")).unwrap();
    shell(&node, "mkdir ovf; tar -C ovf -xf web.ova; qemu-img compare 2.raw ovf/web-disk2.vmdk");
    let disks = [disk(1), disk(2), vec![0; 1 << 20]];

    assert_eq!(blocking(&import(&node, "web.ova --name copy --vmid 301")), ["cluster"]);
    import(&node, "ovf/web.ovf --name copy --unique").good();
    assert_disks(&node, "copy", &disks);
    ctl(&node, "vm delete web --with-disks").good();
    let before = pool_files(&node);
    shell(&node, "head -c 20000 web.ova >cut.ova; echo >>ovf/web-disk2.vmdk");
    import(&node, "cut.ova").refused(2, &["truncated"]);
    import(&node, "ovf/web.ovf").refused(2, &["web-disk2.vmdk", "manifest"]);
    assert_eq!(pool_files(&node), before);

    // The node that is asked passes the import on to the node with the local pool.
    let local = node.path("local").display().to_string();
    ctl(&node, &format!("storage create local --kind local-dir --create --path {local}")).good();
    let line =
        format!("vm import {} --pool local --node n1 -o json", node.path("web.ova").display());
    assert_eq!(ctl(&other, &line).json()["vm"]["node"], "n1");
    assert_disks(&node, "web", &disks);
    let web = spec(&node, "web");
    assert_eq!((web.cpus, web.vmid, web.tags), (2, Some(300), vec!["shop".to_owned()]));
    assert!(web.nics[0].mac.is_some() && web.nics[0].vlan == Some(7), "{:?}", web.nics);
    assert_eq!(fs::read(node.path(&web.boot.kernel.unwrap())).unwrap(), b"\x7fELF");
}

/// An import that has stored its first disk, and waits for the rest of its second.
fn stalled(node: &Node) -> Child {
    let line = "vm import 105.conf --pool shared --disk virtio1=1.raw --disk virtio0=-";
    let mut command = node.command();
    command.args(line.split(' ')).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut client = command.spawn().unwrap();
    // More than a pipe holds, so this returns only after the node has asked for the disk.
    client.stdin.as_mut().unwrap().write_all(&disk(2)).unwrap();
    assert!(node.path("shared/shop-disk0.raw").exists());
    client
}

#[test]
fn an_interrupted_import_leaves_nothing() {
    if !can_run("an_interrupted_import_leaves_nothing") {
        return;
    }
    let mut node = prepared();
    node.write("105.conf", CONF.as_bytes());
    let before = pool_files(&node);
    let is_clean = |node: &Node| {
        pool_files(node) == before && ctl(node, "task unfinished -o json").stdout.trim() == "[]"
    };
    let mut client = stalled(&node);
    client.kill().unwrap();
    client.wait().unwrap();
    wait("the node removes the first disk", || is_clean(&node));

    let mut client = stalled(&node);
    node.kill();
    assert!(!client.wait().unwrap().success());
    node.start_again();
    wait("the next agent removes the first disk", || is_clean(&node));
    ctl(&node, "vm show shop").refused(3, &["shop"]);
}
