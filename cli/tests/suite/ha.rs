//! `ha events` and `ha rehearse` against the scripted agent.

use std::sync::atomic::Ordering;

use proto::{NodeId, keys, v1};
use serde_json::Value;

use crate::mock::Mock;

#[test]
fn events_come_from_the_agent_or_else_from_the_history() {
    let mock = Mock::start();
    // More than one page of the mock's history.
    for (node, event) in [(1, "off"), (2, "off"), (1, "on"), (2, "on"), (2, "off")] {
        mock.agent.0.config.put(&keys::power(NodeId(node)), &format!(r#"{{"event": "{event}"}}"#));
    }
    let events = || {
        let ran = mock.run(&["ha", "events", "node 1", "-n", "3", "-o", "json"]);
        assert_eq!(ran.exit, Some(0), "{ran:?}");
        let events: Vec<v1::HaEvent> = serde_json::from_str(&ran.stdout).unwrap();
        let lines = events.iter().map(|it| format!("{}: {}", it.subject, it.event));
        (lines.collect::<Vec<_>>(), ran.stderr)
    };
    assert_eq!(events().0, ["node 1: off", "node 1: on"]);
    assert_eq!(mock.run(&["ha", "events", "absent"]).exit, Some(3));

    mock.agent.0.has_ha_operations.store(true, Ordering::SeqCst);
    let (lines, stderr) = events();
    assert_eq!(lines, ["node 1: one of at most 3"]);
    assert!(stderr.contains("before revision 7 may be missing"), "{stderr}");
}

#[test]
fn a_rehearsal_prints_the_log_and_the_report_of_its_task() {
    let mock = Mock::start();
    let rehearse =
        |flags: &[&str]| mock.run(&[&["ha", "rehearse", "node1", "--yes"][..], flags].concat());
    assert_eq!(rehearse(&[]).exit, Some(3), "the cluster has no such node");

    let wait = vec!["build".to_owned()];
    let forecast =
        v1::NodeFailure { node: "node1".to_owned(), quorum: true, wait, ..Default::default() };
    mock.agent.0.cluster.lock().unwrap().if_fails = vec![forecast];
    let refused = rehearse(&[]);
    assert_eq!(refused.exit, Some(4), "{refused:?}");
    assert!(refused.stderr.contains("why: build would go down"), "{refused:?}");

    let passed = rehearse(&["--with-others"]);
    assert_eq!(passed.exit, Some(0), "{passed:?}");
    assert!(passed.stderr.contains("node1 is reset\n"), "{passed:?}");
    let last_line = "node1: declared dead after 10.0 s, online again after 61.5 s\n";
    assert!(passed.stdout.contains("12.3 s") && passed.stdout.ends_with(last_line), "{passed:?}");

    let late = rehearse(&["--with-others", "--timeout", "1ms", "-o", "json"]);
    assert_eq!(late.exit, Some(6), "{late:?}");
    assert!(late.stderr.contains("not recovered in time: node1"), "{late:?}");
    let report: Value = serde_json::from_str(&late.stdout).unwrap();
    assert!(report["back_ms"].is_null() && report["vms"][0]["node"] == "node2", "{report}");
}
