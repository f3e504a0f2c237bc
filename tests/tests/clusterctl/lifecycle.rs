//! Numeric IDs, tags, rename, protection, deletion with disks, and actions on several VMs.

use serde_json::{Value, json};

use super::rig::{Node, Ran, can_run};

fn ctl(node: &Node, line: &str) -> Ran {
    node.ctl(&line.split(' ').collect::<Vec<_>>())
}

/// `more`: top-level keys, then tables.
fn create(node: &Node, name: &str, more: &str) -> Ran {
    let text =
        format!("name = \"{name}\"\nmemory = \"64MiB\"\nboot.kernel = \"shared/vmlinuz\"\n{more}");
    node.write("vm.toml", text.as_bytes());
    ctl(node, "vm create vm.toml")
}

fn show(node: &Node, vm: &str) -> Value {
    ctl(node, &format!("vm show {vm} -o json")).json()
}

fn names(node: &Node, filters: &str) -> Value {
    let listed = ctl(node, format!("vm list -o json {filters}").trim()).json();
    listed["vms"].as_array().unwrap().iter().map(|vm| vm["name"].clone()).collect()
}

fn import_disk(node: &Node, name: &str) {
    node.write(name, &vec![7; 1 << 20]);
    ctl(node, &format!("image import {name} --pool shared --kind disk")).good();
}

#[test]
fn numeric_ids_are_unique_and_stable_and_name_a_vm() {
    if !can_run("numeric_ids_are_unique_and_stable_and_name_a_vm") {
        return;
    }
    let node = Node::first("");
    for (name, more) in [("a", ""), ("b", "vmid = 101"), ("c", "")] {
        create(&node, name, more).good();
    }
    assert_eq!(["a", "b", "c"].map(|vm| show(&node, vm)["vmid"].clone()), [100, 101, 102]);
    create(&node, "d", "vmid = 100").refused(4, &["numeric ID 100 belongs to VM `a`"]);

    ctl(&node, "vm set 101 cpus=2 --unset vmid").good();
    assert_eq!((&show(&node, "101")["name"], &show(&node, "b")["cpus"]), (&json!("b"), &json!(2)));
    ctl(&node, "vm set c vmid=900").good();
    ctl(&node, "vm show 102").refused(3, &["no VM `102`"]);
    assert_eq!(show(&node, "900")["name"], "c");

    // A number never means two VMs.
    create(&node, "100", "").refused(4, &["is the numeric ID of VM `a`"]);
    ctl(&node, "vm rename b 100").refused(4, &["is the numeric ID of VM `a`"]);
    create(&node, "500", "").good();
    assert_eq!(show(&node, "500")["vmid"], 500);
    create(&node, "102", "vmid = 600").good();
    create(&node, "f", "vmid = 102").refused(4, &["is the name of another VM"]);
    create(&node, "f", "").good();
    assert_eq!(show(&node, "f")["vmid"], 103);
    ctl(&node, "vm delete 900").good();
    create(&node, "e", "vmid = 900").good();

    // Concurrent requests do not compete for one ID.
    let ids: std::collections::BTreeSet<u64> = std::thread::scope(|scope| {
        let node = &node;
        let make = move |name: String| {
            let text = format!("name = '{name}'\nmemory = '64MiB'\nboot.kernel = 'shared/vmlinuz'");
            node.write(&format!("{name}.toml"), text.as_bytes());
            let made = ctl(node, &format!("vm create {name}.toml -o json")).json();
            made["vm"]["vmid"].as_u64().unwrap()
        };
        let threads: Vec<_> = (0..12).map(|n| scope.spawn(move || make(format!("p{n}")))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(ids.len(), 12, "{ids:?}");
}

#[test]
fn filters_select_vms_and_protection_survives_every_deletion() {
    if !can_run("filters_select_vms_and_protection_survives_every_deletion") {
        return;
    }
    let node = Node::first("");
    create(&node, "db", "tags = ['prod', 'eu']\nprotected = true\ndescription = 'Orders'").good();
    create(&node, "test", "").good();
    create(&node, "web", "tags = ['prod']").good();
    assert_eq!(names(&node, "--tag prod"), json!(["db", "web"]));
    assert_eq!(names(&node, "--tag prod,eu --node n1 --state stopped"), json!(["db"]));
    assert_eq!(names(&node, "--state running"), json!([]));
    ctl(&node, "vm template test").good();
    assert_eq!(names(&node, "--state stopped"), json!(["db", "web"]));
    assert_eq!(names(&node, "--state template"), json!(["test"]));
    assert_eq!(show(&node, "db")["description"], "Orders");
    ctl(&node, "vm list --node n9").refused(3, &["n9"]);
    ctl(&node, "vm stop --tag nothing").refused(3, &["no VM matches"]);
    node.ctl(&["vm", "stop", "--node", ""]).refused(2, &["it is empty"]);
    assert_eq!(ctl(&node, "vm shutdown --all -o json").json()["results"][2]["state"], "skipped");

    for line in ["vm delete db", "vm delete db --with-disks", "config rm vms/db"] {
        ctl(&node, line).refused(4, &["VM `db` is protected", "protected=false"]);
    }
    ctl(&node, "vm delete --tag prod").refused(2, &["--yes"]);
    let partly = ctl(&node, "vm delete --tag prod --yes -o json");
    assert_eq!(partly.exit, Some(4), "{partly:?}");
    let results = serde_json::from_str::<Value>(&partly.stdout).unwrap()["results"].take();
    assert_eq!(results[0]["error"]["reason"], "vm-protected");
    assert_eq!(results[1]["state"], "done");
    assert_eq!(names(&node, ""), json!(["db", "test"]));

    ctl(&node, "vm set db protected=false").good();
    ctl(&node, "vm delete db 100 test").good();
    assert_eq!(names(&node, ""), json!([]));
}

#[test]
fn a_renamed_vm_keeps_everything_and_is_deleted_with_its_own_disks() {
    if !can_run("a_renamed_vm_keeps_everything_and_is_deleted_with_its_own_disks") {
        return;
    }
    let node = Node::first("");
    import_disk(&node, "web.raw");
    import_disk(&node, "tools.raw");
    let disks = "[[disks]]\nimage = 'shared/web.raw'\n\
                 [[disks]]\nimage = 'shared/tools.raw'\nreadonly = true\n";
    create(&node, "web", &format!("# the shop\n[ha]\nenabled = true\n{disks}")).good();
    create(&node, "cache", "[ha]\nenabled = true\nafter = ['web']").good();
    node.write("rules.toml", b"[rules.near]\nkind = 'affinity'\nvms = ['web', 'cache']\n");
    ctl(&node, "config apply ha/rules.toml -f rules.toml").good();
    ctl(&node, "vm snapshot create web before").good();
    let before = show(&node, "web");

    ctl(&node, "vm rename web cache").refused(4, &["VM `cache` already exists"]);
    ctl(&node, "vm rename web shop").good();
    let after = show(&node, "100");
    assert_eq!((&after["name"], &after["id"]), (&json!("shop"), &before["id"]));
    assert_eq!(names(&node, ""), json!(["cache", "shop"]));
    assert!(node.get("vms/shop").contains("# the shop"));
    for path in ["vms/cache", "ha/rules.toml"] {
        let text = node.get(path);
        assert!(text.contains("\"shop\"") && !text.contains("web"), "{text}");
    }
    assert!(node.get("status/disks/shared/web.raw").contains("\"shop\""));
    ctl(&node, "vm snapshot restore shop before").good();

    // This disk is never created, because the VM does not start.
    ctl(&node, "vm set shop disks[+].image=shared/new.raw disks[2].size=1GiB").good();
    ctl(&node, "vm delete shop --with-disks").good();
    let exists = |image: &str| node.path("shared").join(image).exists();
    assert_eq!(["web.raw", "tools.raw", "vmlinuz"].map(exists), [false, true, true]);
    // A deleted VM is found only while it has snapshots.
    ctl(&node, "vm snapshot list shop").refused(3, &["shop"]);
}

#[test]
fn a_rollback_and_a_deletion_name_what_they_leave() {
    if !can_run("a_rollback_and_a_deletion_name_what_they_leave") {
        return;
    }
    let node = Node::first("");
    let warnings = |line: &str| {
        let ran = ctl(&node, line);
        assert_eq!(ran.exit, Some(0), "{ran:?}");
        ran.stderr.lines().filter(|line| line.contains("warning: ")).collect::<Vec<_>>().join("\n")
    };
    for name in ["old.raw", "later.raw", "new.raw"] {
        import_disk(&node, name);
    }
    create(&node, "web", "[[disks]]\nimage = 'shared/old.raw'\n").good();
    ctl(&node, "vm snapshot create web before").good();
    assert_eq!(warnings("vm snapshot restore web before"), "");
    ctl(&node, "vm set web disks[+].image=shared/later.raw").good();
    let said = warnings("vm snapshot restore web before");
    assert!(said.contains("shared/later.raw is not in snapshot before"), "{said}");

    // As a restore in place does.
    ctl(&node, "vm set web disks[0].image=shared/new.raw").good();
    let said = warnings("vm delete web --with-disks");
    assert_eq!(said.lines().count(), 2, "{said}");
    for remedy in ["vm snapshot delete web before", "image delete shared/old.raw"] {
        assert!(said.contains(remedy), "{said}");
        ctl(&node, remedy).good();
    }
}

#[test]
fn a_half_deleted_snapshot_is_not_listed_as_complete() {
    if !can_run("a_half_deleted_snapshot_is_not_listed_as_complete") {
        return;
    }
    let node = Node::first("");
    import_disk(&node, "a.raw");
    import_disk(&node, "b.raw");
    create(&node, "web", "disks = [{ image = 'shared/a.raw' }, { image = 'shared/b.raw' }]").good();
    ctl(&node, "vm snapshot create web old").good();
    let listed = || ctl(&node, "vm snapshot list web -o json").json()["snapshots"].clone();
    // A directory in place of the second disk's copy cannot be unlinked.
    let files = std::fs::read_dir(node.path("shared/.snapshots")).unwrap();
    let second = files.map(|entry| entry.unwrap().path()).max().unwrap();
    std::fs::remove_file(&second).unwrap();
    std::fs::create_dir(&second).unwrap();
    assert_ne!(ctl(&node, "vm snapshot delete web old").exit, Some(0));
    assert_eq!(listed()[0]["complete"], false);
    std::fs::remove_dir(&second).unwrap();
    ctl(&node, "vm snapshot delete web old").good();
    assert_eq!(listed(), json!([]));
}
