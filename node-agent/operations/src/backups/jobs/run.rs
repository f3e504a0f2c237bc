//! One run of a job: its VMs, then the configuration, then the retention. A step that fails
//! stops no other. The progress is in the job's record, so that another node can continue the run.

use std::time::Duration;

use proto::documents::BackupJobSpec;
use proto::{Name, Reason};
use tokio::sync::Mutex;

use super::{Action, BackupJobs, lanes, read_runs, selected, steps, write_runs};
use crate::access::Caller;
use crate::failure::Failure;
use crate::host::clock::unix_ms;
use crate::store::backups::{JobRun, JobRuns};
use crate::task::{TaskContext, TaskError, TaskResult};

/// The user of scheduled runs.
pub(super) const SCHEDULER: &str = "scheduler";
/// Steps that follow all VMs, because `~` sorts after every name.
const CONFIGURATION: &str = "~configuration";
const RETENTION: &str = "~retention";
/// A write of the record is repeated, so that it outlasts an election.
const WRITE_TRIES: u32 = 30;
const WRITE_PAUSE: Duration = Duration::from_millis(500);
/// The pauses, in seconds, before a busy VM is tried again.
const BUSY_PAUSES: [u64; 8] = [5, 10, 20, 40, 80, 160, 320, 640];
const ERRORS_MAX: usize = 10;
const ERROR_CHARS_MAX: usize = 500;

/// Starts a run by hand. Returns its task's ID.
pub async fn start(
    jobs: &BackupJobs,
    caller: &Caller,
    name: &Name,
    verify: bool,
) -> Result<String, Failure> {
    let action = if verify { Action::Verify } else { Action::Backup };
    let (job, store, record) = (jobs.job(name).await?, &jobs.backups.store, action.record(name));
    cluster::retry_cas!(WRITE_TRIES, contended(name), {
        let (mut runs, revision) = read_runs(store, &record).await?;
        if runs.running().is_some() {
            let cause = format!("backup job `{name}` is already running");
            return Err(Failure::new(Reason::WrongState, cause)
                .with_remedy("wait for it; see `clusterctl backup job list`"));
        }
        let run = JobRun { started_unix_ms: unix_ms(), ..JobRun::default() };
        let claimed = claim(runs.last.insert(run));
        if write_runs(store, &record, revision, Some(&runs)).await? {
            return spawn(jobs, name, &job, action, claimed, &caller.user);
        }
    })
}

fn contended(job: &Name) -> Failure {
    let cause = format!("the record of backup job `{job}` keeps being changed concurrently");
    Failure::new(Reason::Conflict, cause).with_remedy("try again")
}

/// Takes a run away from its previous task, if any. Returns the new claim.
pub(super) fn claim(run: &mut JobRun) -> String {
    run.claim = uuid::Uuid::new_v4().to_string();
    run.claimed_unix_ms = unix_ms();
    run.task_id.clear();
    run.claim.clone()
}

/// Runs or continues a run whose claim is committed.
pub(super) fn spawn(
    jobs: &BackupJobs,
    name: &Name,
    job: &BackupJobSpec,
    action: Action,
    claim: String,
    user: &str,
) -> Result<String, Failure> {
    jobs.backups.tasks.start(action.task_kind(), name.as_str(), user, |task| {
        let (jobs, name, job) = (jobs.clone(), name.clone(), job.clone());
        let writing = Mutex::new(());
        Run { jobs, name, job, action, claim, writing, caller: Caller::local(user), task }.execute()
    })
}

#[derive(Debug)]
pub(super) struct Run {
    pub(super) jobs: BackupJobs,
    pub(super) name: Name,
    pub(super) job: BackupJobSpec,
    pub(super) action: Action,
    claim: String,
    /// Steps that run side by side take turns at the record.
    writing: Mutex<()>,
    pub(super) caller: Caller,
    pub(super) task: TaskContext,
}

impl Run {
    async fn execute(self) -> TaskResult {
        let mut run = self.note(|run| run.task_id = self.task.id().to_owned()).await?;
        if !run.step.is_empty() || !run.begun.is_empty() {
            self.task.log("continuing an interrupted run");
        }
        if !run.step.is_empty() && !run.step_ended {
            let outcome = self.resume(&run.step, &run.step_task_id).await?;
            run = self.end_step(&run.step, outcome).await?;
        }
        let vms: Vec<Name> =
            selected(&self.jobs.backups.store, &self.job).await?.into_iter().collect();
        if run.step.is_empty() {
            run = lanes::back_up(&self, run, &vms).await?;
        }
        let mut all: Vec<String> = vms.iter().map(Name::to_string).collect();
        if self.action == Action::Backup {
            all.extend(self.job.configuration.then(|| CONFIGURATION.to_owned()));
            all.extend((!self.job.keep.is_everything()).then(|| RETENTION.to_owned()));
        }
        for (done, step) in all.iter().enumerate() {
            if self.task.cancel().is_cancelled() {
                break;
            }
            if *step <= run.step || (step == RETENTION && run.succeeded_steps == 0) {
                continue;
            }
            self.task.progress(label(step), done as u64, all.len() as u64);
            let begin = |run: &mut JobRun| {
                (run.step, run.step_task_id, run.step_ended) = (step.clone(), String::new(), false);
            };
            self.note(begin).await?;
            let outcome = match step.parse::<Name>() {
                Ok(vm) => self.vm_step(&vm).await?,
                Err(_) if step == CONFIGURATION => steps::configuration(&self).await,
                Err(_) => steps::retention(&self).await,
            };
            run = self.end_step(step, outcome).await?;
        }
        self.end().await
    }

    /// The outcome of a step that an earlier task of this run began. The errors are those of [`Self::vm_step`].
    pub(super) async fn resume(
        &self,
        step: &str,
        task_id: &str,
    ) -> Result<Result<(), Failure>, TaskError> {
        let outcome = match task_id {
            "" => Err(Failure::new(Reason::Aborted, "interrupted, with an unknown outcome")),
            id => steps::follow(self, id).await,
        };
        let may_pass = |it: &Failure| {
            is_transient(it) || (self.action == Action::Backup && is_interruption(it))
        };
        match (step.parse::<Name>(), &outcome) {
            (Ok(vm), Err(failure)) if may_pass(failure) && !self.task.cancel().is_cancelled() => {
                self.note(|run| set_task(run, &vm, "")).await?;
                self.vm_step(&vm).await
            }
            _ => Ok(outcome),
        }
    }

    /// The outer error ends the run's task; the inner one is the step's.
    pub(super) async fn vm_step(&self, vm: &Name) -> Result<Result<(), Failure>, TaskError> {
        let mut pauses = BUSY_PAUSES.into_iter();
        loop {
            let before = steps::resting_place(self, vm).await;
            let outcome = match steps::start(self, vm).await {
                Ok(id) => {
                    self.task.log(format!("{vm}: task {id}"));
                    self.note(|run| set_task(run, vm, &id)).await?;
                    steps::follow(self, &id).await
                }
                Err(failure) => Err(failure),
            };
            let has_moved = self.action == Action::Backup
                && outcome.as_ref().is_err_and(is_interruption)
                && (before.is_none() || before != steps::resting_place(self, vm).await);
            let retry = outcome.as_ref().err().filter(|it| has_moved || is_transient(it));
            let (Some(failure), Some(pause)) = (retry, pauses.next()) else { return Ok(outcome) };
            self.task.log(format!("{vm}: trying again in {pause} s: {failure}"));
            tokio::select! {
                () = tokio::time::sleep(Duration::from_secs(pause)) => {}
                () = self.task.cancel().cancelled() => return Ok(outcome),
            }
            self.note(|run| set_task(run, vm, "")).await?;
        }
    }

    pub(super) async fn end_step(
        &self,
        step: &str,
        outcome: Result<(), Failure>,
    ) -> Result<JobRun, TaskError> {
        let error = outcome.err().map(|failure| format!("{}: {failure}", label(step)));
        self.task.log(error.clone().unwrap_or_else(|| format!("{}: done", label(step))));
        let end = |run: &mut JobRun| {
            let had_ended = match run.begun.get_mut(step) {
                Some(task) => task.take().is_none(),
                None => std::mem::replace(&mut run.step_ended, true),
            };
            match (had_ended, &error) {
                (true, _) => {}
                (false, None) => run.succeeded_steps += 1,
                (false, Some(error)) => add_error(run, error),
            }
        };
        self.note(end).await
    }

    async fn end(&self) -> TaskResult {
        let (now, cancelled) = (unix_ms(), self.task.cancel().is_cancelled());
        let end = |runs: &mut JobRuns| {
            let Some(run) = runs.last.as_mut().filter(|run| run.ended_unix_ms.is_none()) else {
                return;
            };
            run.ended_unix_ms = Some(now);
            if run.failed_steps == 0 && cancelled {
                add_error(run, "the run was cancelled");
            } else if run.step.is_empty() && self.action == Action::Backup {
                add_error(run, "no VM has the job's tags, or all are excluded");
            }
            runs.failing = run.failed_steps > 0;
            match runs.failing {
                true => runs.failed += 1,
                false => runs.last_success_unix_ms = Some(now),
            }
        };
        let run = self.update(end).await?;
        if cancelled {
            return Err(TaskError::Cancelled);
        }
        if run.failed_steps > 0 {
            let cause = format!("backup job `{}` failed: {}", self.name, errors(&run));
            return Err(Failure::new(Reason::BackupJobFailed, cause).into());
        }
        Ok(Some(serde_json::json!({ "job": self.name.as_str(), "steps": run.succeeded_steps })))
    }

    pub(super) async fn note(
        &self,
        change: impl Fn(&mut JobRun) + Sync,
    ) -> Result<JobRun, TaskError> {
        let in_run = |runs: &mut JobRuns| {
            if let Some(run) = &mut runs.last {
                change(run);
            }
        };
        self.update(in_run).await
    }

    /// Changes the record while this task has the claim. `change` may be applied twice.
    async fn update(&self, change: impl Fn(&mut JobRuns) + Sync) -> Result<JobRun, TaskError> {
        let (store, record) = (&self.jobs.backups.store, self.action.record(&self.name));
        let _turn = self.writing.lock().await;
        let mut failure = contended(&self.name);
        for _ in 0..WRITE_TRIES {
            match read_runs(store, &record).await {
                Ok((mut runs, revision)) => {
                    if runs.last.as_ref().is_none_or(|run| run.claim != self.claim) {
                        let why = "the job was deleted, or another task continues this run";
                        return Err(TaskError::Overruled(why.to_owned()));
                    }
                    change(&mut runs);
                    match write_runs(store, &record, revision, Some(&runs)).await {
                        Ok(true) => return Ok(runs.last.unwrap_or_default()),
                        Ok(false) => continue,
                        Err(error) => failure = error,
                    }
                }
                Err(error) => failure = error,
            }
            tokio::time::sleep(WRITE_PAUSE).await;
        }
        Err(failure.into())
    }
}

fn is_transient(failure: &Failure) -> bool {
    matches!(failure.reason(), Reason::VmBusy | Reason::Conflict | Reason::NoQuorum)
}

/// How a backup fails when its VM starts, stops or migrates.
fn is_interruption(failure: &Failure) -> bool {
    matches!(failure.reason(), Reason::WrongState | Reason::BackupFailed | Reason::VmProcessFailed)
}

fn set_task(run: &mut JobRun, vm: &Name, id: &str) {
    match run.begun.get_mut(vm.as_str()) {
        Some(task) => *task = Some(id.to_owned()),
        None => id.clone_into(&mut run.step_task_id),
    }
}

fn label(step: &str) -> String {
    step.strip_prefix('~').map_or_else(|| format!("VM {step}"), str::to_owned)
}

fn add_error(run: &mut JobRun, error: &str) {
    run.failed_steps += 1;
    if run.errors.len() < ERRORS_MAX {
        run.errors.push(error.chars().take(ERROR_CHARS_MAX).collect());
    }
}

/// What has failed in a run. Empty: nothing.
pub(super) fn errors(run: &JobRun) -> String {
    match run.failed_steps.saturating_sub(run.errors.len() as u64) {
        0 => run.errors.join("; "),
        more => format!("{}; and {more} more", run.errors.join("; ")),
    }
}
