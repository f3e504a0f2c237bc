//! Snapshots in local pools follow their VM to another node.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::machines::Machines;
use super::rig::wait;

fn in_pool(machines: &Machines, node: &str, name: &str) -> PathBuf {
    machines.path_on(node, &Path::new("/run/own").join(name))
}

/// The contents of a node's snapshot files, by name.
fn files(machines: &Machines, node: &str) -> BTreeMap<OsString, Vec<u8>> {
    let entries = fs::read_dir(in_pool(machines, node, ".snapshots")).into_iter().flatten();
    let read = |entry: fs::DirEntry| Some((entry.file_name(), fs::read(entry.path()).ok()?));
    entries.flatten().filter_map(read).collect()
}

fn holder(machines: &Machines) -> String {
    let listed = machines.ctl("vm snapshot list web -o json").json();
    listed["snapshots"][0]["node"].as_str().unwrap().to_owned()
}

/// `web` runs on `n1` with a snapshot `old`. Its disk has changed since; returns what it was.
fn with_snapshot(machines: &Machines, options: &str) -> Vec<u8> {
    let mut content: Vec<u8> = (0..400_000_u32).flat_map(u32::to_le_bytes).collect();
    content.resize(16 << 20, 0);
    content[12 << 20] = 7;
    machines.node("n1").write("web.img", &content);
    machines.ctl("storage create own --kind local-dir --path /run/own --create").good();
    machines.ctl("image import web.img --pool own --kind disk").good();
    let document = "name = \"web\"\nmemory = \"64MiB\"\n[boot]\nfirmware = \"shared/idle.bin\"\n\
                    [[disks]]\nimage = \"own/web.img\"\n";
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n1").good();
    machines.ctl("vm start web").good();
    machines.ctl(&format!("vm snapshot create web old{options}")).good();
    let disk = OpenOptions::new().write(true).open(in_pool(machines, "n1", "web.img")).unwrap();
    disk.write_all_at(b"changed", 0).unwrap();
    content
}

fn assert_restores(machines: &Machines, node: &str, content: &[u8]) {
    let disk = || fs::read(in_pool(machines, node, "web.img")).unwrap();
    assert!(disk().starts_with(b"changed"));
    machines.ctl("vm stop web").good();
    machines.ctl("vm snapshot restore web old").good();
    assert!(disk() == content, "the disk is not the snapshot's");
    machines.ctl("vm start web").good();
}

#[test]
fn a_snapshot_with_memory_follows_its_vm_and_restores_there() {
    let Some(machines) = Machines::up() else { return };
    let content = with_snapshot(&machines, " --memory");
    let before = files(&machines, "n1");
    assert!(before.len() > 2, "{:?}", before.keys());
    machines.ctl("vm migrate web n2").good();
    assert_eq!(holder(&machines), "n2");
    assert!(files(&machines, "n2") == before, "the files differ");
    assert!(files(&machines, "n1").is_empty(), "the source keeps files");
    let (name, _) = before.iter().find(|(_, bytes)| **bytes == content).unwrap();
    let copy = fs::metadata(in_pool(&machines, "n2", ".snapshots").join(name)).unwrap();
    assert!(copy.blocks() * 512 < 4 << 20, "the copy is not sparse");
    assert_restores(&machines, "n2", &content);
}

#[test]
fn a_snapshot_that_could_not_follow_is_kept_and_fetched_by_its_restore() {
    let Some(machines) = Machines::up() else { return };
    let content = with_snapshot(&machines, "");
    let before = files(&machines, "n1");
    let (directory, away) =
        (in_pool(&machines, "n1", ".snapshots"), in_pool(&machines, "n1", ".away"));
    fs::rename(&directory, &away).unwrap();
    machines.ctl("vm migrate web n2").good();
    fs::rename(&away, &directory).unwrap();
    assert_eq!(holder(&machines), "n1");
    assert!(files(&machines, "n2").is_empty() && files(&machines, "n1") == before);

    assert_restores(&machines, "n2", &content);
    assert_eq!(holder(&machines), "n2");
    assert!(files(&machines, "n1").is_empty(), "the source keeps files");

    // As if the source had failed before it deleted its files.
    before.iter().for_each(|(name, bytes)| fs::write(directory.join(name), bytes).unwrap());
    machines.ctl("vm snapshot delete web old").good();
    wait("no node has files", || ["n1", "n2"].iter().all(|it| files(&machines, it).is_empty()));
}

#[test]
fn a_deletion_on_a_full_node_frees_the_data_and_says_what_remains() {
    let Some(machines) = Machines::without_reserves() else { return };
    with_snapshot(&machines, "");
    // With room on two nodes, the cluster would still commit.
    let leave_room = |mib| ["n1", "n2", "n3"].map(|node| machines.leave_room(node, mib));
    leave_room(16);
    let mut count = 0;
    wait("the store is full", || {
        count += 1;
        let put = machines.ctl(&format!("config put note{count}.txt -f vm.toml"));
        eprintln!("{put:?}");
        put.stderr.contains("is full")
    });
    let ran = machines.ctl("vm snapshot delete web old");
    assert!(ran.exit != Some(0) && ran.stderr.contains("but not its record"), "{ran:?}");
    assert!(files(&machines, "n1").is_empty());

    leave_room(400);
    wait("it is deleted", || machines.ctl("vm snapshot delete web old").exit == Some(0));
    let listed = machines.ctl("vm snapshot list web -o json").json();
    assert_eq!(listed["snapshots"], serde_json::json!([]));
}
