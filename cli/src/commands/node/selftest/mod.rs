//! `clusterctl node selftest`: boots, checks and migrates test VMs through ordinary API calls.
//!
//! Invariants
//! - A run's [`claim`] is stored before it creates anything, and stays until all of that is gone.
//! - Only names that contain the ID of a claimed run are deleted: see [`resources`].

mod claim;
mod clock;
mod console;
mod guest;
mod plan;
mod report;
mod resources;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use proto::v1;
use proto::v1::membership_client::MembershipClient;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use self::claim::Claim;
use self::guest::Guest;
use self::plan::Plan;
use self::report::{Report, Step};
use self::resources::{BOOT_FILES, MACHINES, Run};
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::wait::OnInterrupt;

const TASK_LIMIT: Duration = Duration::from_secs(300);
/// How long a stopped test waits for its imports.
const IMPORT_GRACE: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Node to boot the guests on [default: the connected node, else the first that can run VMs]
    node: Option<String>,
    /// Migrate only to this node; can be repeated [default: all other nodes that can run VMs]
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    to: Vec<String>,
    /// Test only this machine type
    #[arg(long, value_name = "TYPE", value_parser = PossibleValuesParser::new(MACHINES))]
    machine: Option<String>,
    /// Pool for the guests [default: the first usable shared pool; a local pool if none is shared]
    #[arg(long)]
    pool: Option<String>,
    /// Existing network for the guests, which needs DHCP [default: a temporary overlay network]
    #[arg(long)]
    network: Option<String>,
    /// Give the guests no NIC, and skip the network check
    #[arg(long, conflicts_with = "network")]
    no_network: bool,
    /// Directory with the guest's files
    #[arg(long, value_name = "DIRECTORY", default_value = "/usr/share/holdfast/guest")]
    guest: PathBuf,
    /// Parameters to add to the guest's kernel command line
    #[arg(long, value_name = "TEXT")]
    cmdline: Option<String>,
}

pub(super) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    if session.global.no_wait {
        return Err(refusal(Exit::Usage, "it runs in this process, so --no-wait does not apply"));
    }
    let began = Instant::now();
    // --timeout limits the test as a whole, and not the cleanup.
    let mut session = session.clone();
    let mut stop = Stop::new(session.global.timeout.take().and_then(|it| began.checked_add(it)))?;
    let session = &session;

    let plan = stop.guard(prepare(session, &args)).await?;
    let run = Run::new(&plan)?;
    let network = (!args.no_network).then(|| args.network.clone().unwrap_or_else(|| run.name()));
    let claim = Claim::take(session, run, 0).await?;
    let mut steps: Vec<Step> = Vec::new();
    let work = async {
        let mut importing = Box::pin(resources::import(session, &claim.run, &args.guest));
        let guarded = stop.guard(async { Ok(importing.as_mut().await) }).await;
        if guarded.is_err() {
            // The image of an abandoned import could appear after the cleanup.
            let _ = tokio::time::timeout(IMPORT_GRACE, importing).await;
        }
        guarded??;
        // Not interrupted: the cleanup would miss what an abandoned request still creates.
        resources::define(session, &claim.run, &plan, &args, network.as_deref()).await?;
        stop.guard(test(session, &claim.run, &plan, network.is_some(), &mut steps)).await
    };
    let tested = claim.during(Box::pin(work)).await;

    let was_interrupted = tested.as_ref().is_err_and(|it| it.exit == Exit::Interrupted);
    let removed = clean_up_at_end(session, &claim, was_interrupted).await;
    if let (Err(_), Err(failure)) = (&tested, &removed) {
        eprintln!("{failure}");
    }
    let cleaned_up = removed.is_ok();
    let outcome = tested.and(removed);
    let report = Report {
        passed: outcome.is_ok(),
        pool: plan.pool,
        network,
        migrations: steps.iter().filter(|step| step.from.is_some()).count(),
        steps,
        skipped: plan.skipped,
        cleaned_up,
        duration_ms: elapsed_ms(began),
        error: outcome.as_ref().err().and_then(|it| it.structured().get("error").cloned()),
    };
    output::print(session.global.output, &report, Report::table)?;
    outcome
}

async fn prepare(session: &Session, args: &Args) -> Result<Plan, Failure> {
    let mut membership = MembershipClient::new(session.channel.clone());
    let caller =
        session.call("get your identity", membership.who_am_i(v1::WhoAmIRequest {})).await?;
    if caller.role != "admin" {
        return Err(refusal(Exit::Refused, "it needs the admin role on the whole cluster")
            .reason(proto::Reason::PermissionDenied)
            .remedy("run it as root on a node, or with an administrator's context"));
    }
    for (file, _) in BOOT_FILES {
        let path = args.guest.join(file);
        std::fs::metadata(&path).map_err(|error| {
            Failure::file("read", &path, &error).remedy(
                "install the package holdfast-guest on this machine, or name the directory with \
                 its files with --guest",
            )
        })?;
    }
    let status = membership.status(v1::ClusterStatusRequest {});
    let status = session.call("get the cluster's status", status).await?;
    if !status.initialized {
        return Err(refusal(Exit::Refused, "this node is not in a cluster")
            .reason(proto::Reason::NotInCluster)
            .remedy("run `clusterctl cluster init` or `clusterctl cluster join` first"));
    }
    let members: Vec<v1::Member> = status.members.into_iter().filter_map(|it| it.member).collect();
    let connected = members.iter().find(|member| member.node_id == status.answered_by);
    let connected = connected.map(|member| member.name.clone()).unwrap_or_default();

    if let Some((run, revision)) = claim::abandoned(session).await? {
        run.check_reachable_from(&connected)?;
        eprintln!("removing what the earlier run {} has left", run.name());
        clean_up(session, &Claim::take(session, run, revision).await?).await?;
    }
    plan::make(session, args, &members, &connected).await
}

/// All guests run at once, so that one that has moved can ping the other across nodes.
async fn test(
    session: &Session,
    run: &Run,
    plan: &Plan,
    has_network: bool,
    steps: &mut Vec<Step>,
) -> Result<(), Failure> {
    let mut guests: Vec<Guest<'_>> = Vec::new();
    for &machine in &plan.machines {
        let mut guest = Guest::new(session, run.vm(machine), machine, has_network);
        let peer = guests.first().and_then(|first| first.address);
        steps.push(guest.boot(&plan.node, peer).await?);
        guests.push(guest);
    }
    for _ in 0..guests.len() {
        let mut guest = guests.remove(0);
        let peer = guests.first().and_then(|other| other.address);
        for target in &plan.targets {
            steps.push(guest.migrate(&plan.node, target, peer).await?);
            steps.push(guest.migrate(target, &plan.node, peer).await?);
        }
        guests.push(guest);
    }
    Ok(())
}

async fn clean_up(session: &Session, claim: &Claim<'_>) -> Result<(), Failure> {
    let removed = claim.during(Box::pin(resources::remove(session, &claim.run))).await;
    let released = claim.release(removed.is_ok()).await;
    removed.and(released)
}

/// Only the run's second signal abandons the cleanup.
async fn clean_up_at_end(
    session: &Session,
    claim: &Claim<'_>,
    mut was_interrupted: bool,
) -> Result<(), Failure> {
    let mut stop = Stop::new(None)?;
    note("removing the test's VMs, images and network");
    let mut cleaning = Box::pin(clean_up(session, claim));
    loop {
        let guarded = stop.guard(async { Ok(cleaning.as_mut().await) }).await;
        match guarded {
            Ok(removed) => return removed,
            Err(stopped) if was_interrupted => {
                let remedy = format!("run the self-test again, {}", claim.run.by_hand());
                let failure = Failure::new(stopped.exit, "the self-test's cleanup was stopped");
                return Err(failure.why("its VMs, images or network may be left").remedy(remedy));
            }
            Err(_) => note("still cleaning up; press Ctrl-C again to abandon that"),
        }
        was_interrupted = true;
    }
}

/// Unlike `eprintln!`, this survives a closed pipe: Ctrl-C also ends the `tee` that reads stderr.
fn note(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Waits for a task, with a limit.
async fn finish(session: &Session, what: &str, task: v1::TaskRef) -> Result<v1::Task, Failure> {
    let mut session = session.clone();
    session.global.timeout = Some(TASK_LIMIT);
    session.wait(what, &task.task_id, OnInterrupt::Leave).await
}

fn refusal(exit: Exit, why: impl Into<String>) -> Failure {
    Failure::new(exit, "cannot run the self-test").why(why)
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Ctrl-C, SIGTERM and the deadline. A signal that arrives between two guards ends the second.
struct Stop {
    interrupt: Signal,
    terminate: Signal,
    deadline: Option<Instant>,
}

impl Stop {
    fn new(deadline: Option<Instant>) -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| {
                Failure::new(Exit::Failed, "cannot listen for signals").why(error.to_string())
            })
        };
        let interrupt = listen(SignalKind::interrupt())?;
        Ok(Self { interrupt, terminate: listen(SignalKind::terminate())?, deadline })
    }

    async fn guard<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let deadline = self.deadline;
        let expired = async move {
            match deadline {
                Some(deadline) => tokio::time::sleep_until(deadline).await,
                None => std::future::pending::<()>().await,
            }
        };
        let stopped = |exit, why: &str| Failure::new(exit, "the self-test was stopped").why(why);
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => Err(stopped(Exit::Interrupted, "interrupted")),
            _ = self.terminate.recv() => Err(stopped(Exit::Interrupted, "terminated")),
            () = expired => Err(stopped(Exit::Timeout, "--timeout has expired")),
            outcome = Box::pin(work) => outcome,
        }
    }
}
