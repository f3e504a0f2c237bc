//! Mistakes around pools, disks and input files are refused, and lose nothing.

use std::fs::{self, File};

use crate::rig::{Node, Ran, WEB, can_run, ran, wait};

fn create_pool(node: &Node, name: &str, directory: &str) -> Ran {
    let path = node.path(directory).display().to_string();
    node.ctl(&["storage", "create", name, "--kind", "local-dir", "--create", "--path", &path])
}

#[test]
fn a_disk_grows_and_is_never_created_twice() {
    const TEST: &str = "a_disk_grows_and_is_never_created_twice";
    if !can_run(TEST) {
        return;
    }
    if !std::path::Path::new("/dev/kvm").exists() {
        tests::skip::skip(TEST, "there is no /dev/kvm");
        return;
    }
    let mut node = Node::new("n1", "");
    node.form("halt", "firmware", &tests::guest::idle_firmware());
    create_pool(&node, "ssd", "ssd").good();
    node.write("db.raw", &[7; 4096]);
    node.ctl(&["image", "import", "db.raw", "--pool", "ssd", "--kind", "disk"]).good();
    let document = "name = 'db'\nmemory = '64MiB'\nboot.firmware = 'shared/halt'\n\
                    [[disks]]\nimage = 'ssd/db.raw'\nsize = '1GiB'\n";
    node.write("db.toml", document.as_bytes());
    node.ctl(&["vm", "create", "db.toml", "--start"]).good();
    node.ctl(&["vm", "stop", "db"]).good();
    let (pool, real, disk) = (node.path("ssd"), node.path("ssd.real"), node.path("ssd/db.raw"));
    assert_eq!(disk.metadata().unwrap().len(), 1 << 30);

    let refused = |node: &Node, words: &str| {
        node.ctl(&["vm", "start", "db", "--no-wait"]).good();
        wait(words, || node.ctl(&["vm", "show", "db"]).stdout.contains(words));
        assert!(!disk.exists());
        // Ends a start that waits. One that has failed needs no stop.
        node.ctl(&["vm", "stop", "db"]);
    };
    // The node restarts without the pool's mount.
    node.kill();
    fs::rename(&pool, &real).unwrap();
    fs::create_dir(&pool).unwrap();
    node.start_again();
    wait("it is online", || {
        node.ctl(&["node", "list", "-o", "json"]).stdout.contains("\"online\"")
    });
    let start = node.ctl(&["vm", "start", "db"]);
    assert!(start.exit != Some(0) && start.stderr.contains("marker file is missing"), "{start:?}");
    wait("db is stopped", || {
        node.ctl(&["vm", "list", "-o", "json"]).stdout.contains("\"stopped\"")
    });
    assert!(node.ctl(&["node", "check"]).stdout.contains("marker file is missing"));
    assert_eq!(fs::read_dir(&pool).unwrap().count(), 0);
    // An empty pool has no record of the disk, but the cluster has.
    fs::write(pool.join(".holdfast-pool"), "ssd\n").unwrap();
    refused(&node, "existed before");

    fs::remove_dir_all(&pool).unwrap();
    fs::rename(&real, &pool).unwrap();
    node.ctl(&["vm", "start", "db"]).good();
    node.ctl(&["vm", "stop", "db"]).good();
}

#[test]
fn a_pool_takes_neither_the_agents_directories_nor_another_pools() {
    if !can_run("a_pool_takes_neither_the_agents_directories_nor_another_pools") {
        return;
    }
    let node = Node::first("");
    std::os::unix::fs::symlink(node.path("data"), node.path("link")).unwrap();
    for directory in ["data", "data/db", "run", "link", "link/new"] {
        create_pool(&node, "d", directory).refused(2, &["the agent's own"]);
        assert!(!node.path(directory).join(".holdfast-pool").exists());
    }
    create_pool(&node, "old", "data/pools/old").good();
    node.ctl(&["storage", "delete", "old"]).good();
    let marker = node.path("data/pools/old/.holdfast-pool");
    let taken = create_pool(&node, "new", "data/pools/old");
    assert!(taken.exit != Some(0) && taken.stderr.contains(marker.to_str().unwrap()), "{taken:?}");
    fs::remove_file(marker).unwrap();
    create_pool(&node, "new", "data/pools/old").good();
}

#[test]
fn a_deleted_vm_leaves_no_reference_behind() {
    if !can_run("a_deleted_vm_leaves_no_reference_behind") {
        return;
    }
    let node = Node::with_vm();
    let app = format!("{}[ha]\nafter = [\"web\"]\n", WEB.replace("\"web\"", "\"app\""));
    node.write("app.toml", app.as_bytes());
    node.ctl(&["vm", "create", "app.toml"]).good();
    node.ctl(&["ha", "rules", "set", "pair", "--kind", "affinity", "--vms", "web,app"]).good();
    node.ctl(&["vm", "delete", "web"]).good();
    assert_eq!(node.get("vms/app.toml"), app.replace("[\"web\"]", "[]"));
    assert!(!node.get("ha/rules.toml").contains("pair"));
}

#[test]
fn a_removed_node_leaves_no_reference_behind() {
    if !can_run("a_removed_node_leaves_no_reference_behind") {
        return;
    }
    let node = Node::with_vm();
    let _other = node.join("n2");
    let rule = |more: &str| {
        let text = format!("[rules.home]\nkind = 'node-affinity'\nvms = ['web']\n{more}\n");
        node.write("rules.toml", text.as_bytes());
        node.ctl(&["config", "apply", "ha/rules.toml", "-f", "rules.toml"])
    };
    wait("n2 has registered", || rule("strict = true\nnodes.n2 = 1").exit == Some(0));
    let refused = node.ctl(&["cluster", "remove", "n2"]);
    assert!(refused.exit != Some(0) && refused.stderr.contains("rule `home`"), "{refused:?}");
    rule("strict = true\nnodes.n1 = 1\nnodes.n2 = 2").good();
    wait("n2 is removed", || node.ctl(&["cluster", "remove", "n2"]).exit == Some(0));
    let rules = node.get("ha/rules.toml");
    assert!(rules.contains("nodes.n1 = 1") && !rules.contains("n2"), "{rules}");
}

#[test]
fn a_huge_file_is_refused_at_a_stated_limit() {
    if !can_run("a_huge_file_is_refused_at_a_stated_limit") {
        return;
    }
    let node = Node::first("");
    File::create(node.path("disk.raw")).unwrap().set_len(8 << 30).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let context = format!(
        "context add c --address {} --ca disk.raw --certificate disk.raw --key disk.raw",
        listener.local_addr().unwrap()
    );
    for (command, limit) in [
        ("vm create disk.raw", "1 MiB"),
        ("vm create -", "1 MiB"),
        ("config apply -f disk.raw", "1 MiB"),
        ("ha simulate disk.raw", "16 MiB"),
        ("node secret set key", "64 KiB"),
        ("cluster join -", "64 KiB"),
        (context.as_str(), "64 KiB"),
    ] {
        let huge = File::open(node.path("disk.raw")).unwrap();
        let said = ran(node.command().args(command.split(' ')).stdin(huge));
        said.refused(2, &[limit]);
        assert!(said.stderr.len() < 1000, "{command}");
    }
}
