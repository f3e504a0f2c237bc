//! `storage` and `vm disk` against the scripted agent.

use serde_json::{Value, json};

use crate::mock::{Mock, Ran};

fn run(mock: &Mock, line: &str) -> Ran {
    mock.run(&line.split(' ').collect::<Vec<_>>())
}

/// The mock returns the pool that it was sent.
fn sent(mock: &Mock, flags: &str) -> Value {
    let ran = run(mock, &format!("-o json storage create p {flags}"));
    assert_eq!(ran.exit, Some(0), "{ran:?}");
    serde_json::from_str(&ran.stdout).unwrap()
}

#[test]
fn flags_of_block_pools_become_fields() {
    let mock = Mock::start();
    let pool = sent(&mock, "--kind replicated");
    assert!(pool["path"] == "" && pool.get("encrypt").is_none(), "{pool}");
    let pool = sent(&mock, "--kind replicated --nodes n1,n2 --no-encrypt --replace-after 1h");
    assert_eq!(pool["nodes"], json!(["n1", "n2"]));
    assert!(pool["encrypt"] == false && pool["replace_after"] == "1h", "{pool}");
    assert_eq!(sent(&mock, "--kind lvm --vg a --portal san --target iqn.a --lun 0")["lun"], 0);
    for incomplete in
        ["rbd --ceph-pool a", "lvm-thin --vg a", "zfs", "lvm --vg a --portal san --lun 1"]
    {
        let ran = run(&mock, &format!("storage create p --kind {incomplete}"));
        assert_eq!(ran.exit, Some(2), "{ran:?}");
    }
}

#[test]
fn flags_of_smb_and_cephfs_pools_become_fields() {
    let mock = Mock::start();
    let smb = "--kind smb --server nas --share a,b --user ann --domain lab";
    let pool = sent(&mock, &format!("{smb} --secret nas"));
    assert!(pool["share"] == "a,b" && pool["domain"] == "lab", "{pool}");
    let pool = sent(&mock, "--kind cephfs --monitors m --fs-name data --subdir /vms");
    assert!(pool["fs_name"] == "data" && pool["subdir"] == "/vms", "{pool}");
    for incomplete in [smb, "--kind cephfs"] {
        let ran = run(&mock, &format!("storage create p {incomplete}"));
        assert_eq!(ran.exit, Some(2), "{ran:?}");
    }
}

#[test]
fn a_key_is_read_from_its_file() {
    let mock = Mock::start();
    let file = mock.folder.path().join("key");
    let flags = format!("--kind rbd --monitors m --ceph-pool a --key-file {}", file.display());
    let create = || run(&mock, &format!("storage create p {flags}"));
    assert_eq!(create().exit, Some(3));
    std::fs::write(&file, "\n").unwrap();
    assert!(create().stderr.contains("it is empty"));
    std::fs::write(&file, "AQ==\n").unwrap();
    assert_eq!(sent(&mock, &flags)["secret_value"], json!(b"AQ=="));
}

#[test]
fn an_agent_without_the_kind_is_called_old() {
    let ran = run(&Mock::start(), "storage create on-old-agent --kind replicated");
    assert!(ran.exit != Some(0) && ran.stderr.contains("runs an older version"), "{ran:?}");
}

#[test]
fn copies_progress_and_risk_are_shown() {
    let mock = Mock::start();
    for line in ["storage show data", "vm show replicated"] {
        let ran = run(&mock, line);
        for text in [
            "node1: up-to-date, primary",
            "node2: syncing 42%, 3 MiB out of sync, stale",
            "on node2: the disk is nearly full",
            "if node1 fails, the VM waits",
        ] {
            assert!(ran.stdout.contains(text), "{text}: {ran:?}");
        }
    }
    assert!(run(&mock, "storage show data").stdout.contains("unavailable: install drbd-utils"));
    assert!(run(&mock, "vm show replicated").stdout.contains("risk: if node1 fails"));
}

#[test]
fn a_stale_copy_is_used_only_when_the_loss_is_accepted() {
    let mock = Mock::start();
    let asked = run(&mock, "storage copy use-stale data/web.raw node2");
    assert_eq!(asked.exit, Some(4), "{asked:?}");
    assert!(asked.stderr.contains("last 3 min are lost"), "{asked:?}");
    let done = run(&mock, "storage copy use-stale data/web.raw node2 --accept-data-loss");
    assert!(done.exit == Some(0) && done.stdout.contains("last 3 min are lost"), "{done:?}");
}

#[test]
fn disk_commands_send_their_arguments() {
    let mock = Mock::start();
    let resize = |relative: bool| json!({ "vm": "web", "disk": "0", "size_bytes": 1 << 30, "relative": relative });
    for (line, expected) in [
        ("vm disk resize web 0 1GiB", resize(false)),
        ("vm disk resize web 0 +1GiB", resize(true)),
        (
            "vm disk move web a/b c --delete-source",
            json!({ "vm": "web", "disk": "a/b", "pool": "c", "name": "", "delete_source": true }),
        ),
        ("storage copy move a/b node3", json!({ "image": "a/b", "node": "node3" })),
        ("storage convert a", json!({ "name": "a" })),
        ("storage copy verify a/b", json!({ "image": "a/b" })),
    ] {
        let ran = run(&mock, line);
        assert_eq!(ran.exit, Some(0), "{ran:?}");
        assert_eq!(*mock.agent.0.volume_request.lock().unwrap(), expected, "{line}");
    }
}

#[test]
fn cifs_points_to_smb() {
    let ran = run(&Mock::start(), "storage create p --kind cifs");
    assert!(ran.exit == Some(2) && ran.stderr.contains("'smb'"), "{ran:?}");
}
