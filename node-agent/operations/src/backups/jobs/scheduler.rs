//! On the leader: starts the runs that are due, reports those that were missed, and continues those
//! whose node has stopped.

use std::time::{Duration, Instant, UNIX_EPOCH};

use cluster::Consistency;
use proto::documents::BackupJobSpec;
use proto::{Name, Reason, Revision, keys};

use super::run::{self, SCHEDULER};
use super::{Action, BackupJobs, steps, write_runs};
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::store::backups::{JobRun, JobRuns};
use crate::task::TaskError;
use crate::task::calendar::Calendar;

const TICK: Duration = Duration::from_millis(500);
/// How often runs under way are checked, and a failed pass is repeated.
const RECHECK: Duration = Duration::from_secs(5);
/// A run that starts later than this is also reported as missed.
const LATE_MS: u64 = 5 * 60_000;
/// A record further ahead than this was written by a wrong clock.
const AHEAD_MS: u64 = 86_400_000;
/// How long a claimed run has to record its task.
const CLAIM_MS: u64 = 10_000;
/// Missed times are counted up to this.
const COUNTED_MAX: usize = 1000;

/// The last pass over the jobs.
struct Pass {
    document: Revision,
    at: Instant,
    /// When the next run is due. `None`: there are no jobs.
    due_unix_ms: Option<u64>,
}

/// Never returns.
pub async fn schedule(jobs: BackupJobs) {
    let cluster = jobs.backups.store.cluster();
    let mut last: Option<Pass> = None;
    let mut last_failure = None;
    loop {
        tokio::time::sleep(TICK).await;
        if cluster.leader() != Some(cluster.node_id()) || cluster.level().is_first_release() {
            last = None;
            continue;
        }
        let Ok((file, _)) = cluster.get(keys::BACKUPS_DOCUMENT, Consistency::Stale).await else {
            continue;
        };
        let document = file.map_or(Revision(0), |file| file.mod_revision);
        let is_current = last.as_ref().is_some_and(|last| {
            let is_idle = |due: u64| unix_ms() < due && last.at.elapsed() < RECHECK;
            last.document == document && last.due_unix_ms.is_none_or(is_idle)
        });
        if is_current {
            continue;
        }
        let mut failure = None;
        let due_unix_ms = pass(&jobs, &mut failure).await.unwrap_or_else(|error| {
            failure = Some(error);
            Some(u64::MAX)
        });
        if let Some(new) = failure.as_ref().filter(|_| failure != last_failure) {
            tracing::warn!("cannot schedule backup jobs: {new}");
        }
        last_failure = failure;
        last = Some(Pass { document, at: Instant::now(), due_unix_ms });
    }
}

/// Returns when the next run is due. A job that cannot be scheduled sets `failure` and stops no other.
async fn pass(jobs: &BackupJobs, failure: &mut Option<Failure>) -> Result<Option<u64>, Failure> {
    let store = &jobs.backups.store;
    let mut records = store.job_runs(Consistency::Linearizable).await?;
    let document = store.backups().await?;
    let mut due = u64::MAX;
    for (name, job) in &document.jobs {
        for action in [Action::Backup, Action::Verify] {
            let record = records.remove(&action.record(name));
            let record = record.map(|it| (it.value, it.revision)).unwrap_or_default();
            match advance(jobs, name, job, action, record).await {
                Ok(next) => due = due.min(next.unwrap_or(u64::MAX)),
                Err(error) => *failure = Some(error),
            }
        }
    }
    for (record, of_deleted_job) in records {
        write_runs(store, &record, of_deleted_job.revision, None).await?;
    }
    Ok((!document.jobs.is_empty()).then_some(due))
}

/// Does what is due for one schedule, and returns its next time.
async fn advance(
    jobs: &BackupJobs,
    name: &Name,
    job: &BackupJobSpec,
    action: Action,
    (old, revision): (JobRuns, Revision),
) -> Result<Option<u64>, Failure> {
    let calendar = action.calendar(job)?;
    let abandoned = match old.running() {
        Some(run) => is_abandoned(jobs, run).await,
        None => false,
    };
    let (mut runs, now) = (old.clone(), unix_ms());
    let due = plan(&mut runs, calendar.as_ref(), now);
    if due.start {
        runs.last = Some(JobRun { started_unix_ms: now, ..JobRun::default() });
    }
    let claim = runs.last.as_mut().filter(|_| due.start || abandoned).map(run::claim);
    if runs != old {
        if !write_runs(&jobs.backups.store, &action.record(name), revision, Some(&runs)).await? {
            return Ok(Some(now));
        }
        if let Some(first) = due.first_missed_unix_ms {
            report_missed(jobs, name, action, first, &due)?;
        }
        if let Some(claim) = claim {
            run::spawn(jobs, name, job, action, claim, SCHEDULER)?;
        }
    }
    Ok(calendar.and_then(|calendar| calendar.next(runs.handled_unix_ms)))
}

/// A wrong "yes" is harmless: the run's old task loses its claim and begins no further step.
async fn is_abandoned(jobs: &BackupJobs, run: &JobRun) -> bool {
    if run.task_id.is_empty() {
        return unix_ms().abs_diff(run.claimed_unix_ms) > CLAIM_MS;
    }
    !steps::get_task(jobs, &run.task_id).await.is_ok_and(|task| task.ended_unix_ms.is_none())
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Due {
    start: bool,
    missed: u64,
    first_missed_unix_ms: Option<u64>,
}

/// Marks the scheduled times up to `now` as handled. One run stands for all of them.
fn plan(runs: &mut JobRuns, calendar: Option<&Calendar>, now: u64) -> Due {
    let text = calendar.map_or("", |calendar| calendar.text.as_str());
    if runs.schedule != text || runs.handled_unix_ms > now.saturating_add(AHEAD_MS) {
        (runs.schedule, runs.handled_unix_ms) = (text.to_owned(), now);
    }
    let Some(calendar) = calendar else { return Due::default() };
    let times = std::iter::successors(calendar.next(runs.handled_unix_ms), |at| calendar.next(*at));
    let mut times: Vec<u64> = times.take_while(|at| *at <= now).take(COUNTED_MAX).collect();
    let Some(&latest) = times.last() else { return Due::default() };
    let start = runs.running().is_none();
    if start && now - latest <= LATE_MS {
        times.pop();
    }
    runs.handled_unix_ms = now;
    runs.missed += times.len() as u64;
    runs.last_missed_unix_ms = times.last().copied().or(runs.last_missed_unix_ms);
    Due { start, missed: times.len() as u64, first_missed_unix_ms: times.first().copied() }
}

/// As a failed task, which lists show and notifications report.
fn report_missed(
    jobs: &BackupJobs,
    name: &Name,
    action: Action,
    first_unix_ms: u64,
    due: &Due,
) -> Result<(), Failure> {
    let first = UNIX_EPOCH + Duration::from_millis(first_unix_ms);
    let first = humantime::format_rfc3339_seconds(first);
    let which = match due.missed {
        1 => format!("its run of {first}"),
        count => format!("{count} runs since {first}"),
    };
    let why = match due.start {
        true => "the cluster was down or had no quorum. It runs now",
        false => "its previous run was still under way. Consider a longer interval",
    };
    let cause = format!("backup job `{name}` missed {which}: {why}");
    let error = TaskError::from(Failure::new(Reason::BackupJobMissed, cause));
    let work = move |_| std::future::ready(Err(error));
    jobs.backups.tasks.start(action.task_kind(), name.as_str(), SCHEDULER, work).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Whether a run starts, and how many were missed.
    fn at(runs: &mut JobRuns, schedule: &str, now: u64) -> (bool, u64) {
        let calendar = Calendar::new(&schedule.parse().unwrap(), None).unwrap();
        let due = plan(runs, Some(&calendar), now);
        (due.start, due.missed)
    }

    #[test]
    fn each_time_starts_once_even_if_the_next_leaders_clock_is_behind() {
        let runs = &mut JobRuns::default();
        assert_eq!(at(runs, "hourly", 100 * HOUR + 5), (false, 0));
        assert_eq!(at(runs, "hourly", 101 * HOUR), (true, 0));
        assert_eq!(at(runs, "hourly", 101 * HOUR - 900), (false, 0));
        assert_eq!(at(runs, "hourly", 101 * HOUR + 900), (false, 0));
        // A new schedule has no past.
        assert_eq!(at(runs, "*/5", 105 * HOUR), (false, 0));
    }

    #[test]
    fn missed_times_are_counted_and_made_up_for_once() {
        let runs = &mut JobRuns::default();
        at(runs, "hourly", 100 * HOUR);
        assert_eq!(at(runs, "hourly", 103 * HOUR + 10), (true, 2));
        assert_eq!(at(runs, "hourly", 104 * HOUR + HOUR / 2), (true, 1));
        runs.last = Some(JobRun::default());
        assert_eq!(at(runs, "hourly", 105 * HOUR), (false, 1));
        assert_eq!((runs.missed, runs.last_missed_unix_ms), (4, Some(105 * HOUR)));
    }
}
