//! The metrics of commit 8b4ac98 keep their names and labels. See docs/reference/compatibility.md.

use proto::v1::{Measurements, NodeMeasurement, PoolMeasurement, VmMeasurement};

#[test]
fn released_metrics_exist_with_their_labels() {
    let usage = Some(Default::default());
    let node = NodeMeasurement {
        usage,
        lease_age_ms: Some(0),
        tasks_failed: Some(0),
        notifications_failed: Some(0),
        network_problems: Some(0),
        uplinks_down: vec!["lan".to_owned()],
        pools: vec![PoolMeasurement { available: true, ..Default::default() }],
        ..Default::default()
    };
    let page = super::families::render(&Measurements {
        quorum: true,
        nodes: vec![node],
        vms: vec![VmMeasurement { usage, ..Default::default() }],
        certificates: vec![Default::default()],
        backup_jobs: vec![Default::default()],
        ..Default::default()
    });
    let series = page.lines().filter_map(|line| line.split(' ').next());
    let without_values = |series: &str| series.split('"').step_by(2).collect::<String>();
    let present: Vec<String> = series.map(|it| without_values(it).replace('=', "")).collect();
    let released = include_str!("released.txt").lines().filter(|line| !line.starts_with('#'));
    let missing: Vec<_> = released.filter(|line| !present.iter().any(|it| it == line)).collect();
    assert!(missing.is_empty(), "released metrics are missing or changed: {missing:#?}");
}
