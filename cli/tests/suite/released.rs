//! Tests that `-o json` still prints the fields of the first release, commit 9e770f0, where the
//! output is not a protobuf message. The lists are frozen; see docs/reference/compatibility.md.

use std::fs;

use proto::backup::{Header, Writer};
use serde_json::{Value, json};

use crate::mock::{BackupEnd, Mock, Ran, command};

/// A failover and a refused migration, so that each list of the outcome has an entry.
const SCENARIO: &str = r#"
name = "failover"
nodes = { n1 = {}, n2 = {}, n3 = {} }
resources = { web = { node = "n3" } }
steps = [{ do = ["power n3 off"] }, { do = ["migrate web n3"] }]
"#;

/// Returns the `fields`, separated by spaces, that the object at the JSON pointer `at` lacks.
fn missing<'a>(output: &Value, at: &str, fields: &'a str) -> Vec<&'a str> {
    let is_absent = |field: &&str| output.pointer(&format!("{at}/{field}")).is_none();
    fields.split(' ').filter(is_absent).collect()
}

/// Runs `clusterctl LINE -o json` in the mock's directory. `objects` holds pointers and fields.
#[track_caller]
fn assert_prints(mock: &Mock, line: &str, objects: &[(&str, &str)]) {
    let mut command = command(mock.folder.path());
    command.env("HOLDFAST_SOCKET", mock.socket()).current_dir(mock.folder.path());
    let ran = Ran::of(command.args(line.split(' ')).args(["-o", "json"]).output().unwrap());
    assert_eq!(ran.exit, Some(0), "`{line}`: {ran:?}");
    let output: Value = serde_json::from_str(&ran.stdout).unwrap();
    for (at, fields) in objects {
        let missing = missing(&output, at, fields);
        assert!(missing.is_empty(), "`{line}` lacks {missing:?} at `{at}`: {output:#}");
    }
}

fn write(mock: &Mock, name: &str, content: &str) {
    let path = mock.folder.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

#[test]
fn config_commands_print_the_released_fields() {
    const CHANGE: &str = "path change added removed diff";
    let mock = Mock::start();
    mock.agent.0.config.put("notes/text", "old\n");
    write(&mock, "new", "new\n");
    let file = "key value create_revision mod_revision";
    assert_prints(&mock, "config get notes/text", &[("", file)]);
    assert_prints(&mock, "config ls", &[("/0", file)]);
    assert_prints(&mock, "config export out", &[("", "revision files")]);
    assert_prints(&mock, "config diff notes/text -f new", &[("/0", CHANGE)]);
    assert_prints(&mock, "config put notes/text -f new", &[("", "path revision dry_run effects")]);
    let history = "revision at_ms author path change previous_revision value diff";
    assert_prints(&mock, "config history notes/text --patch", &[("/0", history)]);

    let web = "name = 'web'\ncpus = 2\nmemory = '512MiB'\n[boot]\nkernel = 'shared/vmlinuz'\n";
    mock.agent.0.config.put("vms/web.toml", web);
    let report = [("", "dry_run revision changes effects"), ("/changes/0", CHANGE)];
    assert_prints(&mock, "vm set web cpus=3", &report);
    mock.agent.0.config.put_bytes("notes/raw", b"\xff");
    assert_prints(&mock, "config get notes/raw", &[("", "value_base64")]);
    let key = "path type default constraint documentation children";
    assert_prints(&mock, "config explain vm", &[("", key), ("/children/0", key)]);
}

#[test]
fn ha_commands_print_the_released_fields() {
    let mock = Mock::start();
    mock.agent.0.config.put(&proto::keys::power(proto::NodeId(1)), r#"{"event": "powered off"}"#);
    assert_prints(&mock, "ha events", &[("/0", "revision at_ms subject author event")]);

    let rules = "[rules.home]\nkind = 'node-affinity'\nvms = ['web']\nnodes.n1 = 1\nnotes = 'x'\n";
    mock.agent.0.config.put("ha/rules.toml", rules);
    assert_prints(&mock, "ha rules list", &[("/home", "kind vms nodes strict notes")]);

    write(&mock, "scenario.toml", SCENARIO);
    let outcome = [
        ("", "name ok resources nodes fenced moves refused degraded timeline steps_at_ms"),
        ("", "violations"),
        ("/resources/web", "state requested owner running_on down_ms"),
        ("/nodes/n1", "power network state"),
        ("/moves/0", "at_ms resource from to kind"),
        ("/refused/0", "at_ms resource why"),
        ("/timeline/0", "at_ms text"),
    ];
    assert_prints(&mock, "ha simulate scenario.toml", &outcome);
}

#[test]
fn other_commands_print_the_released_fields() {
    let mock = Mock::start();
    assert_prints(&mock, "version", &[("", "version")]);
    assert_prints(&mock, "vm migrate web node2", &[("", "total_ms downtime_ms bytes rounds")]);

    let header = Header {
        cluster_name: "prod".to_owned(),
        cluster_id: "c1".to_owned(),
        revision: 42,
        at_unix_ms: 1,
        node: "n1".to_owned(),
        agent_version: "0.1.0".to_owned(),
        about_bytes: 1000,
    };
    let (mut writer, mut bytes) = Writer::begin(&header).unwrap();
    bytes.extend(writer.row("notes/text", b"x").unwrap().unwrap_or_default());
    bytes.extend(writer.finish());
    *mock.agent.0.backup.lock().unwrap() = (bytes, BackupEnd::Ends);
    let backup = [
        ("", "file keys bytes"),
        ("", "cluster_name cluster_id revision at_unix_ms node agent_version about_bytes"),
    ];
    assert_prints(&mock, "cluster backup prod.hfb", &backup);

    let context = "[contexts.prod]\naddresses = []\nca = 'a'\ncertificate = 'b'\nkey = 'c'\n";
    write(&mock, "config/config.toml", context);
    assert_prints(&mock, "context list", &[("/0", "name current addresses ca certificate key")]);
}

#[test]
fn a_missing_json_field_is_reported() {
    let output = json!({"vms": [{"name": "web", "node": null}], "moves": []});
    assert_eq!(missing(&output, "/vms/0", "name node phase"), ["phase"]);
    assert_eq!(missing(&output, "/moves/0", "from"), ["from"]);
}
