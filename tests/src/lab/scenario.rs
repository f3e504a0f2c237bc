//! Scenarios that share one running lab: booting nodes and forming a cluster costs more than what
//! most of them look at. Each leaves the lab whole for the next one, which is checked.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, anyhow};

use super::passed::{self, Outcome};
use crate::skip::skip;

/// Names the scenarios to play (parts of their names, separated by commas), however late it is; absent: all.
pub const CHOICE_VARIABLE: &str = "HOLDFAST_SCENARIOS";

/// After this moment a lab plays one scenario alone, seconds since 1970; absent: never. Which one changes
/// from day to day, and the rest is said to be skipped. Emulated nodes on a slow machine would take a whole
/// run beyond what it may last.
pub const UNTIL_VARIABLE: &str = "HOLDFAST_SCENARIOS_UNTIL";

/// What scenarios are played on: a lab, and what they hand on to each other.
pub trait Stage {
    /// Checks that all is as a scenario may expect to find it.
    ///
    /// # Errors
    /// With what is broken.
    fn check_whole(&mut self) -> anyhow::Result<()>;
}

/// A scenario: its name, and what happens.
pub type Scenario<S> = (&'static str, fn(&mut S) -> anyhow::Result<()>);

/// Plays the scenarios in order; says how long each took. The first failure ends it: after it the
/// lab is not what the next one expects. Another try of the test goes on with the one that failed.
///
/// # Errors
/// The scenario's own, under its name; or what it left broken.
pub fn play<S: Stage>(stage: &mut S, scenarios: &[Scenario<S>]) -> anyhow::Result<()> {
    let program = Program::wanted(scenarios)?;
    program.play(stage)?;
    program.say_what_is_left();
    Ok(())
}

/// Plays all of them, whatever was chosen and however late it is: what comes after rests on them.
///
/// # Errors
/// As [`play`].
pub fn play_all<S: Stage>(stage: &mut S, scenarios: &[Scenario<S>]) -> anyhow::Result<()> {
    Program::new(scenarios, "", None, Duration::ZERO).play(stage)
}

/// Plays the scenarios on several stages at the same time: whichever is free takes the next one. So the longest come
/// first. Each stage is made, played on and ended by a thread of its own, in `perform`, which is given its number.
///
/// # Errors
/// The first failure, as [`play`]. Scenarios that are under way are played to their end.
pub fn play_abreast<S: Stage + 'static>(
    stages: usize,
    scenarios: &[Scenario<S>],
    perform: impl Fn(usize, &Program<'_, S>) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    let program = Program::wanted(scenarios)?;
    share(&program, stages, perform)?;
    program.say_what_is_left();
    Ok(())
}

fn share<S: Stage + 'static>(
    program: &Program<'_, S>,
    stages: usize,
    perform: impl Fn(usize, &Program<'_, S>) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    let perform = &perform;
    let failures: Vec<anyhow::Error> = thread::scope(|scope| {
        let play = |number| {
            scope.spawn(move || {
                let outcome = perform(number, program);
                if outcome.is_err() {
                    program.waiting().clear();
                }
                outcome
            })
        };
        let threads: Vec<_> = (0..stages.min(program.left().len())).map(play).collect();
        let outcomes = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Err(anyhow!("a scenario panicked"))));
        outcomes.filter_map(Result::err).collect()
    });
    let mut failures = failures.into_iter();
    let first = failures.next();
    failures.for_each(|other| println!("{other:#}"));
    first.map_or(Ok(()), Err)
}

/// Those of them that [`CHOICE_VARIABLE`] names: for scenarios that are only played on request, since they take long
/// or fetch much.
#[must_use]
pub fn requested<S>(scenarios: &[Scenario<S>]) -> Vec<Scenario<S>> {
    let choice = std::env::var(CHOICE_VARIABLE).unwrap_or_default();
    let all: &[Scenario<S>] = if choice.is_empty() { &[] } else { scenarios };
    all.iter().filter(|(name, _)| is_chosen(&choice, name)).copied().collect()
}

fn is_chosen(choice: &str, name: &str) -> bool {
    choice.split(',').any(|part| name.contains(part))
}

/// Scenarios that wait to be played.
#[derive(Debug)]
pub struct Program<'a, S> {
    waiting: Mutex<VecDeque<&'a Scenario<S>>>,
    /// After this moment, since 1970, no stage begins another one.
    until: Option<Duration>,
}

impl<'a, S: Stage> Program<'a, S> {
    /// What the environment says.
    fn wanted(scenarios: &'a [Scenario<S>]) -> anyhow::Result<Self> {
        let choice = std::env::var(CHOICE_VARIABLE).unwrap_or_default();
        let wanted = Self::new(scenarios, &choice, until()?, since_1970());
        wanted.go_on_after(&passed::before(Outcome::Begun), &passed::before(Outcome::Passed));
        Ok(wanted)
    }

    /// What has failed comes first, whosever turn it is: where it is late, nothing else is played.
    fn go_on_after(&self, begun: &BTreeSet<String>, passed: &BTreeSet<String>) {
        let mut waiting = self.waiting();
        waiting.retain(|(name, _)| !passed.contains(*name));
        waiting.make_contiguous().sort_by_key(|(name, _)| !begun.contains(*name));
    }

    fn new(
        scenarios: &'a [Scenario<S>],
        choice: &str,
        until: Option<Duration>,
        now: Duration,
    ) -> Self {
        let until = until.filter(|_| choice.is_empty());
        let mut waiting: VecDeque<_> =
            scenarios.iter().filter(|(name, _)| is_chosen(choice, name)).collect();
        if until.is_some_and(|until| now >= until) && !waiting.is_empty() {
            let days = usize::try_from(now.as_secs() / 86_400).unwrap_or(0);
            waiting.rotate_left(days % waiting.len());
        }
        Self { waiting: Mutex::new(waiting), until }
    }

    /// Plays one after the other on a stage, until none is left, or it is late.
    ///
    /// # Errors
    /// As [`play`].
    pub fn play(&self, stage: &mut S) -> anyhow::Result<()> {
        while let Some((name, run)) = self.next() {
            println!("=== scenario `{name}`");
            passed::note(name, Outcome::Begun);
            let started = Instant::now();
            run(stage).with_context(|| format!("scenario `{name}`"))?;
            stage
                .check_whole()
                .with_context(|| format!("scenario `{name}` left the lab broken"))?;
            println!("=== scenario `{name}`: passed in {:.1} s", started.elapsed().as_secs_f64());
            passed::note(name, Outcome::Passed);
            if self.until.is_some_and(|until| since_1970() >= until) {
                break;
            }
        }
        Ok(())
    }

    fn next(&self) -> Option<&'a Scenario<S>> {
        self.waiting().pop_front()
    }

    fn waiting(&self) -> MutexGuard<'_, VecDeque<&'a Scenario<S>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn left(&self) -> Vec<&'static str> {
        self.waiting().iter().map(|(name, _)| *name).collect()
    }

    fn say_what_is_left(&self) {
        let left = self.left();
        if !left.is_empty() {
            let test = thread::current().name().unwrap_or("a lab").to_owned();
            skip(&test, &format!("only in part, for lack of time; not: {}", left.join("; ")));
        }
    }
}

/// What [`UNTIL_VARIABLE`] says.
pub(super) fn until() -> anyhow::Result<Option<Duration>> {
    let until = std::env::var(UNTIL_VARIABLE).ok().map(|until| until.parse()).transpose();
    let until = until.with_context(|| format!("{UNTIL_VARIABLE} is no number of seconds"))?;
    Ok(until.map(Duration::from_secs))
}

pub(super) fn since_1970() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Count(u32);

    impl Stage for Count {
        fn check_whole(&mut self) -> anyhow::Result<()> {
            anyhow::ensure!(self.0 < 10, "too many");
            Ok(())
        }
    }

    fn add(to: &mut Count) -> anyhow::Result<()> {
        to.0 += 4;
        Ok(())
    }

    fn fail(_: &mut Count) -> anyhow::Result<()> {
        anyhow::bail!("no")
    }

    const NOW: Duration = Duration::ZERO;

    #[test]
    fn the_first_failure_ends_it_and_is_named() {
        let mut stage = Count(0);
        let scenarios: [Scenario<Count>; 3] = [("one", add), ("two", fail), ("three", add)];
        let error = play_all(&mut stage, &scenarios).unwrap_err();
        assert_eq!(format!("{error:#}"), "scenario `two`: no");
        assert_eq!(stage.0, 4);
    }

    #[test]
    fn what_a_scenario_breaks_is_held_against_it() {
        let error = play_all(&mut Count(0), &[("a", add), ("b", add), ("c", add)]).unwrap_err();
        assert_eq!(format!("{error:#}"), "scenario `c` left the lab broken: too many");
    }

    #[test]
    fn parts_of_names_choose_however_late_it_is() {
        let scenarios: [Scenario<Count>; 3] = [("one", add), ("two", fail), ("three", add)];
        let mut stage = Count(0);
        Program::new(&scenarios, "one,thr", Some(NOW), NOW).play(&mut stage).unwrap();
        assert_eq!(stage.0, 8);
    }

    #[test]
    fn where_it_is_late_each_has_its_turn() {
        let scenarios: [Scenario<Count>; 3] = [("one", add), ("two", add), ("three", add)];
        for (day, left) in [(0, ["two", "three"]), (4, ["three", "one"]), (20_000, ["one", "two"])]
        {
            let now = Duration::from_secs(day * 86_400);
            let program = Program::new(&scenarios, "", Some(NOW), now);
            let mut stage = Count(0);
            program.play(&mut stage).unwrap();
            assert_eq!((stage.0, program.left()), (4, left.to_vec()), "day {day}");
        }
        Program::new(&[], "", Some(NOW), NOW).play(&mut Count(0)).unwrap();
    }

    #[test]
    fn another_try_begins_with_what_has_failed_however_late_it_is() {
        let scenarios: [Scenario<Count>; 3] = [("one", add), ("two", fail), ("three", add)];
        let program = Program::new(&scenarios, "", Some(NOW), Duration::from_secs(2 * 86_400));
        program.go_on_after(&["one".into(), "two".into()].into(), &["one".into()].into());
        assert_eq!(program.left(), ["two", "three"]);
    }

    #[test]
    fn stages_share_the_scenarios_and_end_after_a_failure() {
        let scenarios: [Scenario<Count>; 4] = [("a", add), ("b", add), ("c", add), ("d", add)];
        let played = Mutex::new(0);
        share(&Program::new(&scenarios, "", None, NOW), 3, |_, program| {
            let mut stage = Count(0);
            while let Some((_, run)) = program.next() {
                run(&mut stage)?;
            }
            *played.lock().unwrap() += stage.0;
            Ok(())
        })
        .unwrap();
        assert_eq!(*played.lock().unwrap(), 16);

        let error = share(&Program::new(&scenarios, "", None, NOW), 2, |number, program| {
            anyhow::ensure!(number > 0, "the first stage fell");
            while !program.left().is_empty() {
                thread::yield_now();
            }
            Ok(())
        });
        assert_eq!(error.unwrap_err().to_string(), "the first stage fell");
    }
}
