//! Reports the steps of a failover over several power cuts. Checks the data, and sets no time limit.

use std::time::Duration;

use anyhow::ensure;

use crate::failover::{self, Steps};
use crate::replicated::setting;
use crate::replicated::subject::Subject;
use crate::site::{Pool, Site};

pub(super) fn report(site: &mut Site, is_leader: bool) -> anyhow::Result<()> {
    let mut subject = Subject::start(site, Pool::Replicated)?;
    let mut cuts: Vec<Steps> = Vec::new();
    let wanted = usize::try_from(setting("HOLDFAST_OUTAGES_CUTS", 10)?)?;
    let mut repeated = 0;
    while cuts.len() < wanted {
        failover::assign_roles(site, &subject.vm, is_leader)?;
        subject.recover(site)?;
        let (_, steps) =
            failover::time_failure(site, &subject.vm, |site, owner| site.lab.power_off(owner))?;
        // The leader can change between the choice of roles and the cut.
        if !is_leader || steps.iter().any(|(step, _)| *step == failover::STEPS[0].0) {
            cuts.push(steps);
        } else {
            repeated += 1;
            ensure!(repeated <= wanted, "no node logged a new leader after {repeated} cuts");
        }
        site.wait_new_boot(&mut subject.vm)?;
        subject.recover(site)?;
    }
    let role = if is_leader { "the leader" } else { "a follower" };
    if repeated > 0 {
        println!("{repeated} cuts were repeated, because no node logged a new leader");
    }
    println!("seconds after the power cut of {role}:");
    println!("{:<16} cuts   best median  worst", "step");
    for (step, text) in failover::STEPS {
        let is_seen = print_row(step, &cuts);
        ensure!(is_seen || (text == failover::ELECTED && !is_leader), "no node logged `{text}`");
    }
    print_row(failover::RUNNING, &cuts);
    subject.finish(site)
}

/// False if no cut had this step.
fn print_row(step: &str, cuts: &[Steps]) -> bool {
    let reached = cuts.iter().flatten().filter(|(name, _)| *name == step);
    let mut times: Vec<Duration> = reached.map(|(_, time)| *time).collect();
    times.sort_unstable();
    let count = times.len();
    if count > 0 {
        let [best, median, worst] = [0, count / 2, count - 1].map(|at| times[at].as_secs_f64());
        println!("{step:<16} {count:4} {best:6.1} {median:6.1} {worst:6.1}");
    }
    count > 0
}
