//! Pending changes of a running VM, checked against the document that its process was given.

use std::process::Command;

use serde_json::{Value, json};

use super::machines::Machines;
use super::rig::ran;

fn pending(machines: &Machines, vm: &str) -> Vec<String> {
    machines.vm(vm).pending.into_iter().map(|change| change.key).collect()
}

/// The document in the launch file of the VM's process.
fn running(machines: &Machines, vm: &str) -> Value {
    let node = machines.wait_runs(vm, |_| true);
    let launch = std::fs::read(machines.node(&node).path(&format!("run/vms/{vm}/launch.json")));
    serde_json::from_slice::<Value>(&launch.unwrap()).unwrap()["launch"]["spec"].take()
}

#[test]
fn pending_changes_wait_for_a_cold_start() {
    let Some(machines) = Machines::up() else { return };
    let document = "name = 'web'\nmemory = '64MiB' # small\n[boot]\nfirmware = 'shared/idle.bin'\n";
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n1 --start").good();
    machines.ctl("vm set web memory=96MiB").refused(4, &["stop it first", "--pending"]);
    machines.ctl("vm set web memory=96MiB --pending --dry-run").good();
    assert_ne!(machines.ctl("vm set web boot.firmware=shared/none --pending").exit, Some(0));
    assert!(pending(&machines, "web").is_empty());

    machines.ctl("vm set web memory=96MiB cpu=host description=live --pending").good();
    machines.ctl("vm set web protected=true").good();
    assert_eq!(pending(&machines, "web"), ["cpu", "memory"]);
    assert_eq!(machines.vm("web").description, "live");
    machines.ctl("vm migrate web n2").good();
    assert_eq!(running(&machines, "web")["memory"], "64MiB");
    assert_ne!(machines.ctl("vm revert web cpus").exit, Some(0));
    assert!(machines.ctl("vm revert web cpu").good().contains("96MiB"));

    machines.ctl("vm reboot web --limit 1s --force").good();
    let spec = running(&machines, "web");
    assert!(
        spec["memory"] == "96MiB" && spec["cpu"].is_null() && spec["protected"] == true,
        "{spec}"
    );
    let vm = machines.vm("web");
    assert!(
        vm.pending.is_empty() && vm.memory_bytes == 96 << 20 && vm.document.contains("# small")
    );

    // Only the VM's node knows that it cannot have less memory than at its start.
    machines.ctl("vm set web memory=80MiB memory_max=96MiB --pending").good();
    assert_eq!(pending(&machines, "web"), ["memory"]);
    machines.ctl("vm set web cpus_max=4 --pending").good();
    machines.ctl("vm stop web").good();
    machines.ctl("vm set web cpus_max=2").good();
    machines.ctl("vm set web --unset cpus_max").good();
    assert_eq!(pending(&machines, "web"), ["memory"], "a superseded change has returned");
    machines.ctl("vm rename web shop").good();
    machines.ctl("vm create vm.toml").good();
    assert!(pending(&machines, "web").is_empty());
    machines.ctl("vm migrate shop n3").good();
    machines.ctl("vm start shop").good();
    assert_eq!(machines.vm("shop").node, "n3");
    assert_eq!(running(&machines, "shop")["memory"], "80MiB");

    // A change that has become impossible does not keep the VM from starting.
    machines.node("n1").write("next.bin", &tests::guest::idle_firmware());
    machines.ctl("image import next.bin --pool shared --kind firmware").good();
    machines.ctl("vm set shop boot.firmware=shared/next.bin --pending").good();
    machines.ctl("image delete shared/next.bin").refused(4, &["vm revert shop"]);
    std::fs::remove_file(machines.node("n1").path("shared/next.bin")).unwrap();
    machines.ctl("vm reboot shop --limit 1s --force").good();
    assert_eq!(running(&machines, "shop")["boot"]["firmware"], "shared/idle.bin");
    assert!(machines.vm("shop").events.iter().any(|it| it.contains("were not applied")));
    assert_eq!(pending(&machines, "shop"), ["boot.firmware"]);
    machines.ctl("vm revert shop").good();
    assert!(pending(&machines, "shop").is_empty());
}

/// Calls the Proxmox API of `n2` as `ann`. `line` is a method, a path below `qemu/`, and a form.
fn proxmox(machines: &Machines, secret: &str, line: &str) -> (u16, Value) {
    let words: Vec<&str> = line.split(' ').collect();
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "-w", "\n%{http_code}", "-X", words[0], "--cacert"]);
    curl.arg(machines.node("n1").path("ca.pem"));
    curl.args(["-H", &format!("Authorization: PVEAPIToken=ann@pve!ci={secret}")]);
    curl.args(words[2..].iter().flat_map(|field| ["-d", *field]));
    curl.arg(format!("https://192.0.2.2:8006/api2/json/nodes/n1/qemu/{}", words[1]));
    let answer = ran(&mut curl).good();
    let (body, status) = answer.trim_end().rsplit_once('\n').unwrap();
    (status.parse().unwrap(), serde_json::from_str(body).unwrap())
}

#[test]
fn pending_changes_of_a_proxmox_client_stay_within_its_grant_and_quota() {
    let Some(machines) = Machines::up() else { return };
    let first = machines.node("n1");
    first.write("ca.pem", machines.ctl("web ca").good().as_bytes());
    first.write("password", b"correct horse battery\n");
    machines.ctl("user create ann --password-file password").good();
    first.write(
        "ann.toml",
        b"grants = [{ role = 'operator', tag = 'ann' }]\nquota.memory = '160MiB'\n",
    );
    machines.ctl("config put access/users/ann.toml -f ann.toml").good();
    let token = machines.ctl("user token create ann ci -o json").json();
    let call = |line: &str| proxmox(&machines, token["secret"].as_str().unwrap(), line);
    let good = |line: &str| {
        let (status, mut body) = call(line);
        assert_eq!(status, 200, "{line}: {body}");
        body["data"].take()
    };
    let refused = |line: &str, words: &str| {
        let (status, body) = call(line);
        assert!(status >= 400 && body.to_string().contains(words), "{line}: {body}");
    };
    for (name, id) in [("web", 201), ("db", 202)] {
        let document = format!(
            "name = '{name}'\nvmid = {id}\nmemory = '64MiB'\ntags = ['ann']\n[boot]\nfirmware = 'shared/idle.bin'\n"
        );
        first.write("vm.toml", document.as_bytes());
        machines.ctl("vm create vm.toml --node n1").good();
    }
    machines.ctl("vm start web").good();

    refused("PUT 201/config memory=128", "quota");
    good("PUT 201/config memory=96 cpu=host");
    assert_eq!(good("GET 201/config")["memory"], 96);
    assert_eq!(good("GET 201/config?current=1")["memory"], 64);
    let memory = json!({ "key": "memory", "value": 64, "pending": 96 });
    assert!(good("GET 201/pending").as_array().unwrap().contains(&memory));
    good("PUT 201/config revert=cpu");
    assert_eq!(pending(&machines, "web"), ["memory"]);

    // Her quota counts again when the change is applied, whoever starts the VM.
    good("PUT 202/config memory=96");
    machines.ctl("vm reboot web --limit 1s --force").good();
    assert_eq!(running(&machines, "web")["memory"], "64MiB");
    assert!(machines.vm("web").events.iter().any(|it| it.contains("quota of `ann")));
    good("PUT 202/config memory=64");
    machines.ctl("vm reboot web --limit 1s --force").good();
    assert_eq!(running(&machines, "web")["memory"], "96MiB");

    // She can neither extend nor revert an administrator's change that her grant does not allow.
    machines.ctl("vm set web disks[+].image=shared/extra.raw disks[0].size=1MiB").good();
    machines.ctl("vm set web disks[0].size=2MiB --pending").good();
    refused("PUT 201/config cpu=host", "a grant does not allow");
    refused("PUT 201/config revert=virtio0", "a grant does not allow");
    good("PUT 201/config description=mine");
    assert_eq!(pending(&machines, "web"), ["disks[0].size"]);

    // A disk whose removal is pending is not deleted with the VM.
    machines.ctl("vm revert web").good();
    machines.ctl("vm set web disks[+].image=shared/kept.raw disks[1].size=1MiB").good();
    machines.ctl("vm set web disks[0].cache=writethrough --unset disks[1] --pending").good();
    machines.ctl("vm stop web").good();
    assert_ne!(machines.ctl("vm delete web --with-disks").exit, Some(0));
    machines.ctl("vm template web").good();
    machines.ctl("vm delete web --with-disks").good();
    let images = machines.ctl("image list").good();
    assert!(images.contains("kept.raw") && !images.contains("extra.raw"), "{images}");
}
