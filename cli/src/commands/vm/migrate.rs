//! `clusterctl vm migrate`.

use proto::v1;
use proto::v1::vms_client::VmsClient;
use serde::{Deserialize, Serialize};
use tonic::transport::Channel;

use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::wait::OnInterrupt;

/// A migration's figures: the result of its task.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MigrationResult {
    total_ms: u64,
    downtime_ms: u64,
    bytes: u64,
    rounds: u64,
    /// Agents of earlier releases report none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pause_steps: Vec<PauseStep>,
    /// The VM was stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    offline: bool,
}

/// A part of the downtime.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PauseStep {
    name: String,
    us: u64,
}

/// A line for each step, with the times aligned.
fn pause_lines(steps: &[PauseStep]) -> String {
    let line = |PauseStep { name, us }: &PauseStep| {
        format!("{name:8} {:>4}.{} ms", us / 1000, us % 1000 / 100)
    };
    steps.iter().map(line).collect::<Vec<_>>().join("\n")
}

pub(super) async fn run(
    session: &Session,
    client: &mut VmsClient<Channel>,
    request: v1::MigrateVmRequest,
) -> Result<(), Failure> {
    let to =
        if request.target.is_empty() { String::new() } else { format!(" to {}", request.target) };
    let what = format!("migrate vm {}{to}", request.vm);
    let task_id = session.call(&what, client.migrate(request)).await?.task_id;
    if session.global.no_wait {
        return session.print_task_id(&task_id);
    }
    let task = session.wait(&what, &task_id, OnInterrupt::OfferCancel).await?;
    if task.result.is_empty() {
        // The agent finished it after a restart.
        return output::print(session.global.output, &task, |_| "the VM has moved".to_owned());
    }
    let result = migration_result(&task)?;
    output::print(session.global.output, &result, |result| {
        let live = |text: String| if result.offline { String::new() } else { text };
        output::fields([
            ("total", output::duration_ms(result.total_ms)),
            ("downtime", live(output::duration_ms(result.downtime_ms))),
            ("pause", pause_lines(&result.pause_steps)),
            ("sent", output::size(result.bytes)),
            ("rounds", live(result.rounds.to_string())),
        ])
    })
}

pub(super) async fn check(
    session: &Session,
    client: &mut VmsClient<Channel>,
    request: v1::MigrateVmRequest,
) -> Result<(), Failure> {
    let what = format!("check the migration of vm {}", request.vm);
    let check = session.call(&what, client.check_migration(request)).await?;
    output::print(session.global.output, &check, |check| {
        let live = |text: String| if check.offline { String::new() } else { text };
        output::fields([
            ("could move", format!("from {} to {}", check.source, check.target)),
            ("checked", check.checks.join("\n")),
            ("memory", live(output::size(check.memory_bytes))),
            (
                "in use",
                live(format!("{}: approximate amount to transfer", output::size(check.used_bytes))),
            ),
            ("disks", disks_to_move(check)),
            ("copies", copies_to_move(check)),
            ("takes about", sending_time(check)),
        ])
    })
}

fn disks_to_move(check: &v1::MigrationCheck) -> String {
    match check.disk_bytes {
        0 => String::new(),
        bytes => {
            format!("{} stored only on {}: also transferred", output::size(bytes), check.source)
        }
    }
}

fn copies_to_move(check: &v1::MigrationCheck) -> String {
    match check.copy_bytes {
        0 => String::new(),
        bytes => format!(
            "{} of replicated disks: copied first, at up to {}/s",
            output::size(bytes),
            output::size(check.copy_limit_bytes_s)
        ),
    }
}

/// What Ethernet of 1 Gbit/s carries, MiB/s.
const GIGABIT_MIB_S: u64 = 112;

fn sending_time(check: &v1::MigrationCheck) -> String {
    let at = |mib_s: u64| output::duration_ms(sending_ms(check, mib_s, mib_s.max(GIGABIT_MIB_S)));
    match check.bandwidth_limit_mib_s {
        0 => format!("{} at 1 Gbit/s, {} at 10", at(GIGABIT_MIB_S), at(10 * GIGABIT_MIB_S)),
        limit => format!("{} at the limit of {limit} MiB/s", at(u64::from(limit))),
    }
}

/// Copies of replicated disks obey their pool's limit, not the migration's.
fn sending_ms(check: &v1::MigrationCheck, migration_mib_s: u64, link_mib_s: u64) -> u64 {
    let ms = |bytes: u64, bytes_s: u64| (bytes >> 10) * 1000 / (bytes_s >> 10).max(1);
    let migration = ms(check.used_bytes.saturating_add(check.disk_bytes), migration_mib_s << 20);
    migration.saturating_add(ms(check.copy_bytes, check.copy_limit_bytes_s.min(link_mib_s << 20)))
}

fn migration_result(task: &v1::Task) -> Result<MigrationResult, Failure> {
    serde_json::from_str(&task.result).map_err(|error| {
        Failure::new(Exit::Failed, "the migration completed, but its statistics cannot be read")
            .why(error.to_string())
            .remedy(format!("see `clusterctl task show {}`", task.task_id))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_take_the_lower_of_the_link_speed_and_their_pools_rate() {
        let check = |rate_mib_s: u64| v1::MigrationCheck {
            used_bytes: 112 << 20,
            copy_bytes: 1120 << 20,
            copy_limit_bytes_s: rate_mib_s << 20,
            ..Default::default()
        };
        assert_eq!(sending_ms(&check(10), 112, 112), 113_000);
        assert_eq!(sending_ms(&check(560), 112, 112), 11_000);
        assert_eq!(sending_ms(&check(560), 1120, 1120), 2_100);
        assert_eq!(sending_ms(&v1::MigrationCheck::default(), 112, 112), 0);
    }

    #[test]
    fn the_json_of_a_dry_run_of_release_0_2_still_parses() {
        let printed = r#"{"source":"n1","target":"n2","memory_bytes":4,"used_bytes":3,
            "bandwidth_limit_mib_s":0,"disk_bytes":2,"checks":[]}"#;
        let check: v1::MigrationCheck = serde_json::from_str(printed).unwrap();
        assert_eq!((check.disk_bytes, check.copy_bytes), (2, 0));
    }

    #[test]
    fn a_migration_prints_exactly_its_four_figures() {
        let result = r#"{"total_ms":1400,"downtime_ms":64,"bytes":268435456,"rounds":4}"#;
        let task = v1::Task { result: result.to_owned(), ..v1::Task::default() };
        let parsed = migration_result(&task).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), result);
        assert!(migration_result(&v1::Task::default()).is_err());
    }

    #[test]
    fn the_steps_of_the_pause_are_printed() {
        let steps = r#"[{"name":"commit","us":61250},{"name":"handover","us":2800}]"#;
        let result = format!(
            r#"{{"total_ms":1400,"downtime_ms":64,"bytes":1,"rounds":4,"pause_steps":{steps}}}"#
        );
        let task = v1::Task { result: result.clone(), ..v1::Task::default() };
        let parsed = migration_result(&task).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), result);
        assert_eq!(pause_lines(&parsed.pause_steps), "commit     61.2 ms\nhandover    2.8 ms");
    }
}
