//! HA's rules and reasons as people write and read them.

use std::process::Command;

use tests::lab::assets::program;

use super::rig::{Node, WEB, can_run, ran, wait};

fn vm(node: &Node, name: &str, ha: &str) {
    let text =
        format!("{}\n[ha]\nenabled = true\n{ha}", WEB.replace("\"web\"", &format!("\"{name}\"")));
    let file = node.write(&format!("{name}.toml"), text.as_bytes());
    node.ctl(&["config", "apply", "-f", file.to_str().unwrap()]).good();
}

#[test]
fn rules_are_set_refused_explained_and_follow_a_renamed_node() {
    if !can_run("rules_are_set_refused_explained_and_follow_a_renamed_node") {
        return;
    }
    let node = Node::first("");
    let other = node.join("n2");
    wait("both are online", || {
        let list = node.ctl(&["node", "list", "-o", "json"]);
        list.stdout.matches("\"online\"").count() == 2
    });
    vm(&node, "db", "");
    vm(&node, "web", "after = [\"db\"]\npriority = 7\n");
    let rules = |arguments: &[&str]| node.ctl(&[&["ha", "rules"][..], arguments].concat());
    let apart = ["set", "apart", "--kind", "anti-affinity", "--strict", "--vms"];
    rules(&[&apart[..], &["web,dv"]].concat())
        .refused(4, &["rule apart", "no VM `dv`", "ha/rules.toml:1:1"]);
    rules(&[&apart[..], &["web,db"]].concat()).good();
    let together = ["set", "together", "--kind", "affinity", "--strict", "--vms", "web,db"];
    rules(&together).refused(4, &["must be apart", "rule together"]);
    let on = ["set", "home", "--kind", "node-affinity", "--vms", "web", "--nodes", "n2=5"];
    rules(&on).good();
    rules(&["set", "x", "--kind", "node-affinity", "--vms", "web", "--nodes", "n9"])
        .refused(4, &["no node `n9`"]);
    let listed = rules(&["list", "-o", "json"]).json();
    assert_eq!(listed["apart"]["strict"], true, "{listed}");
    assert_eq!(listed["home"]["nodes"]["n2"], 5, "{listed}");

    // A ring across two documents.
    node.ctl(&["config", "set", "vms/db", "ha.after=[\"web\"]"])
        .refused(4, &["wait for each other", "web after db"]);

    // Both nodes, with the numbers.
    let explained = other.ctl(&["ha", "explain", "web"]).good();
    let has_kvm = std::fs::File::open("/dev/kvm").is_ok();
    let verdict = if has_kvm { "eligible" } else { "no usable KVM" };
    for words in
        ["apart: ", "must run on different nodes", "started after", "db", "n1", "n2", verdict]
    {
        assert!(explained.contains(words), "no `{words}`: {explained}");
    }
    let explained = node.ctl(&["ha", "explain", "web", "-o", "json"]).json();
    assert_eq!(explained["priority"], 7, "{explained}");
    assert_eq!(explained["places"].as_array().unwrap().len(), 2, "{explained}");
    node.ctl(&["ha", "explain", "wob"]).refused(3, &["no VM `wob`"]);
    let status = node.ctl(&["ha", "status"]).good();
    assert!(status.contains("degraded") && status.contains("n2 has no watchdog"), "{status}");

    // The rule means the node, whatever that is called.
    node.ctl(&["node", "rename", "n2", "east"]).good();
    let listed = rules(&["list", "-o", "json"]).json();
    assert_eq!(listed["home"]["nodes"], serde_json::json!({"east": 5}), "{listed}");
    assert!(node.get("ha/rules.toml").contains("[rules.apart]"));
    // So is what happened to it.
    let shown = node.ctl(&["node", "show", "east"]).good();
    assert!(shown.lines().any(|line| line.ends_with("Z was renamed from n2")), "{shown}");
    let shown = node.ctl(&["node", "show", "east", "-o", "json"]).json();
    let events = shown["events"].as_array().unwrap();
    let renamed = events.iter().any(|event| event["event"] == "was renamed from n2");
    assert!(renamed && shown["name"] == "east", "{shown}");

    // Nothing runs, so nothing moves; what is supposed must be there.
    let forecast = node.ctl(&["ha", "simulate", "--live", "--fail", "east", "-o", "json"]).json();
    assert_eq!(forecast["supposed"], "east loses power", "{forecast}");
    assert_eq!(forecast["violations"], serde_json::json!([]), "{forecast}");
    node.ctl(&["ha", "simulate", "--live", "--fail", "n7"]).refused(2, &["no node `n7`"]);
    node.ctl(&["ha", "simulate", "--live"]).refused(2, &["--fail NODE"]);

    rules(&["delete", "apart"]).good();
    rules(&["delete", "apart"]).refused(3, &["there is no rule apart"]);
    rules(&together).good();
    drop(other);
}

#[test]
fn power_fencing_is_described_tested_and_its_secrets_are_never_shown() {
    if !can_run("power_fencing_is_described_tested_and_its_secrets_are_never_shown") {
        return;
    }
    let node = Node::first("");
    node.ctl(&["node", "fence", "n1", "--test"]).refused(4, &["no power fencing", "nodes/n1.toml"]);
    let document = node.write(
        "n1.toml",
        b"[[fencing]]\ntimeout = \"2s\"\n[[fencing.agents]]\nprogram = \"fence_no_such_device\"\n\
          options = { ip = \"127.0.0.1\" }\nsecrets = { password = \"bmc\" }\n",
    );
    node.ctl(&["config", "put", "nodes/n1", "-f", document.to_str().unwrap()]).good();
    // It is tried before anybody asks, or needs it.
    let finds = |words: &[&str]| {
        wait("its fence agents are asked by themselves", || {
            let status = node.ctl(&["ha", "status"]).good();
            assert!(!status.contains("s3cret-of"), "{status}");
            words.iter().all(|word| status.contains(word))
        });
    };
    finds(&["power fencing (fails)", "power fencing of n1 would fail: there is no secret `bmc`"]);
    node.ctl(&["node", "fence", "n1", "--test"])
        .refused(4, &["no secret `bmc`", "node secret set"]);

    let secret = node.write("secret", b"s3cret-of-the-bmc\n");
    let mut command = node.command();
    command.args(["node", "secret", "set", "bmc"]);
    command.stdin(std::fs::File::open(&secret).unwrap());
    assert!(command.status().unwrap().success());
    finds(&["fence_no_such_device at 127.0.0.1 (level 1, asked by n1): ", "is not installed"]);
    let tested = node.ctl(&["node", "fence", "n1", "--test"]);
    assert_eq!(tested.exit, Some(1), "{tested:?}");
    assert!(tested.stdout.contains("fence_no_such_device at 127.0.0.1"), "{tested:?}");
    assert!(tested.stdout.contains("is not installed"), "{tested:?}");
    // It is nowhere to be read.
    for arguments in [
        &["config", "get", "priv/secrets/bmc"][..],
        &["config", "ls", "-o", "json"],
        &["config", "get", "nodes/n1"],
        &["config", "history", "-o", "json"],
    ] {
        let ran = node.ctl(arguments);
        let said = format!("{}{}", ran.stdout, ran.stderr);
        assert!(!said.contains("s3cret-of"), "{arguments:?}: {said}");
    }
    let mut found = Vec::new();
    let mut folders = vec![node.path("data")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap().flatten() {
            let path = entry.path();
            if path.is_dir() {
                folders.push(path);
            } else if std::fs::read(&path)
                .is_ok_and(|data| data.windows(9).any(|window| window == b"s3cret-of"))
            {
                found.push(path);
            }
        }
    }
    assert!(found.is_empty(), "in the clear on the disk: {found:?}");
    node.ctl(&["node", "secret", "delete", "bmc"]).good();
    node.ctl(&["node", "secret", "delete", "bmc"]).refused(3, &["no secret `bmc`"]);
}

#[test]
fn a_scenario_is_played_without_a_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let simulate = |arguments: &[&str]| {
        let mut command = Command::new(program("clusterctl").unwrap());
        command.env("HOLDFAST_CONFIG_DIR", folder.path()).current_dir(folder.path());
        ran(command.args(["ha", "simulate"]).args(arguments))
    };
    let play = |text: &str| {
        std::fs::write(folder.path().join("mine.toml"), text).unwrap();
        simulate(&["mine.toml", "-o", "json"])
    };
    assert_eq!(play(&simulate(&["--explain"]).good()).json()["ok"], true);

    let scenario = "[nodes.a]\n[nodes.b]\n[nodes.c]\n[resources.\"vm:web\"]\nnode = \"c\"\n\
        [[steps]]\ndo = [\"power c off\"]\n";
    let played = play(scenario).json();
    assert_eq!(played["fenced"], serde_json::json!(["c"]), "{played}");
    assert_eq!(played["moves"][0]["kind"], "recover", "{played}");
    let unexpected = play(&format!("{scenario}[expect]\nfenced = []\n"));
    assert_eq!(unexpected.exit, Some(1), "{unexpected:?}");
    play(&scenario.replace("power c off", "melt c")).refused(2, &["melt"]);
}
