//! Scenarios that share one running lab: booting nodes and forming a cluster costs more than what
//! most of them look at. Each leaves the lab whole for the next one, which is checked.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Instant;

use anyhow::{Context, anyhow};

use super::passed::{self, Outcome};

/// Selects scenarios by parts of their names, separated by commas. Unset: all but those played on
/// request. `all`: those too.
pub const CHOICE_VARIABLE: &str = "HOLDFAST_SCENARIOS";

/// This variable is ignored.
#[deprecated(note = "scenarios are never skipped for lack of time")]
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
    Program::wanted(scenarios).play(stage)
}

/// Plays all of them, whatever was chosen: what comes after rests on them.
///
/// # Errors
/// As [`play`].
pub fn play_all<S: Stage>(stage: &mut S, scenarios: &[Scenario<S>]) -> anyhow::Result<()> {
    Program::new(scenarios, "").play(stage)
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
    share(&Program::wanted(scenarios), stages, perform)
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

/// Whether a scenario that is played by default is wanted in this run.
#[must_use]
pub fn is_wanted(name: &str) -> bool {
    is_chosen(&std::env::var(CHOICE_VARIABLE).unwrap_or_default(), name)
}

/// Whether a scenario that is played only on request is wanted in this run.
#[must_use]
pub fn is_requested(name: &str) -> bool {
    std::env::var(CHOICE_VARIABLE)
        .is_ok_and(|choice| !choice.is_empty() && is_chosen(&choice, name))
}

fn is_chosen(choice: &str, name: &str) -> bool {
    choice == "all" || choice.split(',').any(|part| name.contains(part))
}

/// Scenarios that wait to be played.
#[derive(Debug)]
pub struct Program<'a, S> {
    waiting: Mutex<VecDeque<&'a Scenario<S>>>,
}

impl<'a, S: Stage> Program<'a, S> {
    /// What the environment says.
    fn wanted(scenarios: &'a [Scenario<S>]) -> Self {
        let choice = std::env::var(CHOICE_VARIABLE).unwrap_or_default();
        let wanted = Self::new(scenarios, &choice);
        wanted.go_on_after(&passed::before(Outcome::Begun), &passed::before(Outcome::Passed));
        wanted
    }

    /// A retry starts with the scenario that failed and leaves out those that passed.
    fn go_on_after(&self, begun: &BTreeSet<String>, passed: &BTreeSet<String>) {
        let mut waiting = self.waiting();
        waiting.retain(|(name, _)| !passed.contains(*name));
        waiting.make_contiguous().sort_by_key(|(name, _)| !begun.contains(*name));
    }

    fn new(scenarios: &'a [Scenario<S>], choice: &str) -> Self {
        let waiting = scenarios.iter().filter(|(name, _)| is_chosen(choice, name)).collect();
        Self { waiting: Mutex::new(waiting) }
    }

    /// Plays one after the other on a stage, until none is left.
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
    fn parts_of_names_choose() {
        let scenarios: [Scenario<Count>; 3] = [("one", add), ("two", fail), ("three", add)];
        let mut stage = Count(0);
        Program::new(&scenarios, "one,thr").play(&mut stage).unwrap();
        assert_eq!(stage.0, 8);
    }

    #[test]
    fn without_a_choice_every_scenario_is_played_in_order() {
        let scenarios: [Scenario<Count>; 2] = [("one", add), ("two", add)];
        for choice in ["", "all"] {
            let program = Program::new(&scenarios, choice);
            assert_eq!(program.left(), ["one", "two"]);
            let mut stage = Count(0);
            program.play(&mut stage).unwrap();
            assert_eq!((stage.0, program.left().len()), (8, 0));
        }
        Program::new(&[], "").play(&mut Count(0)).unwrap();
    }

    #[test]
    fn another_try_begins_with_what_has_failed() {
        let scenarios: [Scenario<Count>; 3] = [("one", add), ("two", fail), ("three", add)];
        let program = Program::new(&scenarios, "");
        program.go_on_after(&["one".into(), "two".into()].into(), &["one".into()].into());
        assert_eq!(program.left(), ["two", "three"]);
    }

    #[test]
    fn stages_share_the_scenarios_and_end_after_a_failure() {
        let scenarios: [Scenario<Count>; 4] = [("a", add), ("b", add), ("c", add), ("d", add)];
        let played = Mutex::new(0);
        share(&Program::new(&scenarios, ""), 3, |_, program| {
            let mut stage = Count(0);
            while let Some((_, run)) = program.next() {
                run(&mut stage)?;
            }
            *played.lock().unwrap() += stage.0;
            Ok(())
        })
        .unwrap();
        assert_eq!(*played.lock().unwrap(), 16);

        let error = share(&Program::new(&scenarios, ""), 2, |number, program| {
            anyhow::ensure!(number > 0, "the first stage fell");
            while !program.left().is_empty() {
                thread::yield_now();
            }
            Ok(())
        });
        assert_eq!(error.unwrap_err().to_string(), "the first stage fell");
    }
}
