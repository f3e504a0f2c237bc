//! The reason code of a failed command. The scripted agent sends none, as the first release does.

use serde_json::Value;

use crate::mock::Mock;

#[test]
fn json_and_yaml_show_the_reason_of_a_failure() {
    let mock = Mock::start();
    for (command, exit, reason, cause) in [
        ("vm show nope", 3, "not-found", "there is no VM `nope`"),
        ("vm start no-quorum", 5, "unavailable", "no quorum: 1 of 3 voters answers"),
        ("vm start broken", 1, "unknown", "kernel shared/vmlinuz is missing"),
    ] {
        let run = |format| mock.run(&command.split(' ').chain(["-o", format]).collect::<Vec<_>>());
        let ran = run("json");
        assert!(ran.exit == Some(exit) && ran.stderr.contains(cause), "{ran:?}");
        let json: Value = serde_json::from_str(&ran.stdout).unwrap();
        assert_eq!(json["error"]["reason"], reason);
        assert_eq!(json["error"]["cause"], cause);
        assert_eq!(serde_yaml_ng::from_str::<Value>(&run("yaml").stdout).unwrap(), json);
    }
}

#[test]
fn only_a_failed_task_has_a_reason() {
    let listed = Mock::start().run(&["task", "list", "-o", "json"]);
    let json: Value = serde_json::from_str(&listed.stdout).unwrap();
    for (index, reason) in ["", "unknown", ""].into_iter().enumerate() {
        assert_eq!(json["tasks"][index]["reason"], reason, "{json}");
    }
}
