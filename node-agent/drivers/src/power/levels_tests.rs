//! Levels: what is proof that a machine is off, and what is not.

use std::time::{Duration, Instant};

use super::test_agents::{Folder, HONEST, LONG, agent, gone, plain};
use super::{Agent, AgentError, Level, Levels, LevelsError, NotOff, Outcome, Power};

/// For what fails by its time.
const SHORT: Duration = Duration::from_millis(700);

fn levels<const N: usize>(levels: [(&[&Agent], Duration); N]) -> Levels {
    let level = |(agents, limit): (&[&Agent], Duration)| Level {
        agents: agents.iter().map(|agent| (*agent).clone()).collect(),
        limit,
    };
    Levels::new(levels.map(level).to_vec()).unwrap()
}

fn one(agent: &Agent, limit: Duration) -> Levels {
    levels([(&[agent], limit)])
}

/// The single reason of a fencing with one level and one agent.
fn why(outcome: Outcome) -> NotOff {
    let Outcome::Failed { mut levels } = outcome else { panic!("{outcome}") };
    assert_eq!((levels.len(), levels[0].agents.len(), levels[0].level), (1, 1, 1));
    levels.remove(0).agents.remove(0).why
}

fn confirmed(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Confirmed { level, .. } => *level,
        Outcome::Failed { .. } => panic!("{outcome}"),
    }
}

#[tokio::test]
async fn off_and_then_a_status_that_says_so() {
    let folder = Folder::new();
    let honest = folder.agent("honest", HONEST);
    let outcome = one(&honest, LONG).off(&folder.programs()).await;
    assert_eq!(confirmed(&outcome), 1);
    assert_eq!(folder.log(), ["fence_honest off", "fence_honest status"]);
    assert!(outcome.to_string().starts_with("level 1 confirmed after "), "{outcome}");
}

#[tokio::test]
async fn one_that_is_too_early_is_asked_until_it_is_true() {
    let folder = Folder::new();
    let script = "take; case $action in off) exit 0;; esac
        echo x >> $dir/asked; [ $(wc -l < $dir/asked) -lt 3 ] && exit 0; exit 2";
    let early = folder.agent("early", script);
    let outcome = one(&early, LONG).off(&folder.programs()).await;
    assert_eq!(confirmed(&outcome), 1);
    let called = ["fence_early off"].into_iter().chain(["fence_early status"; 3]);
    assert_eq!(folder.log(), called.collect::<Vec<_>>());
}

#[tokio::test]
async fn after_one_that_lies_comes_the_next_level() {
    let folder = Folder::new();
    let liar = folder.agent("liar", "take; exit 0");
    let outcome = one(&liar, SHORT).off(&folder.programs()).await;
    assert!(outcome.to_string().contains("still says that the machine is on"), "{outcome}");
    assert!(matches!(why(outcome), NotOff::StillOn { after } if after <= SHORT * 3));
    let honest = folder.agent("honest", HONEST);
    let both = levels([(&[&liar], SHORT), (&[&honest], LONG)]);
    assert_eq!(confirmed(&both.off(&folder.programs()).await), 2);
}

#[tokio::test]
async fn whatever_else_status_does_confirms_nothing() {
    let answers = ["exit 1", "exit 3", "kill -9 $$", "echo Status: ON; exit 2", "exec sleep 600"];
    futures::future::join_all(answers.map(async |status| {
        let folder = Folder::new();
        let script = format!("take; case $action in off) exit 0;; esac; {status}");
        let doubtful = folder.agent("doubtful", &script);
        let outcome = one(&doubtful, SHORT).off(&folder.programs()).await;
        assert!(matches!(why(outcome), NotOff::Unknown(_)), "{status}");
    }))
    .await;
}

#[tokio::test]
async fn an_off_that_was_not_accepted_counts_for_nothing_even_if_it_is_off() {
    let folder = Folder::new();
    folder.write("power", "off\n");
    let script = "take; case $action in off) exit 1;; status) say;; esac";
    let refuses = folder.agent("refuses", script);
    let outcome = one(&refuses, LONG).off(&folder.programs()).await;
    assert!(matches!(why(outcome), NotOff::NotAccepted(AgentError::Failed { .. })));
    assert_eq!(folder.log(), ["fence_refuses off"; 2]);
}

#[tokio::test]
async fn an_off_that_was_not_accepted_is_tried_once_more() {
    let folder = Folder::new();
    let script = "take; case $action in
        off) [ -e $dir/busy ] || { touch $dir/busy; exit 1; }; set_power off;; status) say;; esac";
    let busy = folder.agent("busy", script);
    let outcome = one(&busy, LONG).off(&folder.programs()).await;
    assert_eq!(confirmed(&outcome), 1);
    assert_eq!(folder.log(), ["fence_busy off", "fence_busy off", "fence_busy status"]);
}

#[tokio::test]
async fn an_off_that_hangs_ends_with_its_level() {
    let folder = Folder::new();
    let hangs = folder.agent("hangs", "take; exec sleep 600");
    let honest = folder.agent("honest", HONEST);
    let begin = Instant::now();
    let both = levels([(&[&hangs], SHORT), (&[&honest], LONG)]);
    assert_eq!(confirmed(&both.off(&folder.programs()).await), 2);
    assert!(begin.elapsed() >= SHORT && begin.elapsed() < LONG / 2);
    assert_eq!(folder.log(), ["fence_hangs off", "fence_honest off", "fence_honest status"]);
    assert_eq!(both.longest(), SHORT + LONG + Duration::from_secs(2));
}

fn plug(agent_of: &Agent, plug: &str) -> Agent {
    agent(agent_of.program(), &[("plug", plain(plug))])
}

#[tokio::test]
async fn two_supplies_are_off_only_if_both_are() {
    let folder = Folder::new();
    let strip = folder.agent("strip", HONEST);
    let (first, second) = (plug(&strip, "1"), plug(&strip, "2"));
    let both = levels([(&[&first, &second], LONG)]);
    assert_eq!(confirmed(&both.off(&folder.programs()).await), 1);
    // One device: one after the other. Then all once more.
    let called = ["1 off", "1 status", "2 off", "2 status", "1 status", "2 status"];
    assert_eq!(folder.log(), called.map(|call| format!("fence_strip{call}")));

    let liar = folder.agent("liar", "take; exit 0");
    let outcome = levels([(&[&first, &liar], SHORT)]).off(&folder.programs()).await;
    let Outcome::Failed { levels } = &outcome else { panic!("{outcome}") };
    let failed: Vec<_> = levels[0].agents.iter().map(|failure| failure.agent.as_str()).collect();
    assert_eq!(failed, ["fence_liar"]);
}

#[tokio::test]
async fn what_has_no_time_left_is_not_begun() {
    let folder = Folder::new();
    let hangs = folder.agent("hangs", "take; exec sleep 600");
    let (first, second) = (plug(&hangs, "1"), plug(&hangs, "2"));
    let fencing = levels([(&[&first, &second], SHORT)]);
    let outcome = fencing.off(&folder.programs()).await;
    let Outcome::Failed { levels } = &outcome else { panic!("{outcome}") };
    assert!(matches!(levels[0].agents[1].why, NotOff::NoTime), "{outcome}");
    assert_eq!(folder.log(), ["fence_hangs1 off"]);
    assert_eq!(fencing.longest(), SHORT + Duration::from_secs(3));
}

#[tokio::test]
async fn two_supplies_that_were_off_in_turn_are_not_off() {
    let folder = Folder::new();
    let script = "take; case $action in off) set_power off; exit 0;; esac
        now=$(power); touch $dir/answered; [ $now = off ] && exit 2; exit 0";
    let first = folder.agent("first", script);
    // It is switched off once the first one said that it is, and the first one is on again then.
    let script = "take; case $action in status) say;; esac
        while ! [ -e $dir/answered ]; do sleep 0.01; done; echo on > $dir/power; set_power off";
    let second = plug(&folder.agent("second", script), "2");
    let outcome = levels([(&[&first, &second], SHORT)]).off(&folder.programs()).await;
    assert!(matches!(why(outcome), NotOff::StillOn { .. }));
    assert_eq!((folder.read("power").as_str(), folder.read("power2").as_str()), ("on\n", "off\n"));
}

#[tokio::test]
async fn nothing_is_begun_with_an_agent_missing() {
    let folder = Folder::new();
    let honest = folder.agent("honest", HONEST);
    let missing = agent("fence_missing", &[]);
    let outcome = levels([(&[&honest, &missing], LONG)]).off(&folder.programs()).await;
    assert!(outcome.to_string().contains("install the package"), "{outcome}");
    assert!(matches!(why(outcome), NotOff::NotAccepted(AgentError::NotInstalled { .. })));
    assert!(folder.log().is_empty());
}

#[tokio::test]
async fn a_test_asks_all_and_changes_nothing() {
    let folder = Folder::new();
    let (honest, broken) = (folder.agent("honest", HONEST), folder.agent("broken", "take; exit 1"));
    let all = levels([(&[&honest, &broken], LONG), (&[&honest], LONG)]);
    let reports = all.test(&folder.programs()).await;
    let numbers: Vec<_> = reports.iter().map(|report| report.level).collect();
    assert_eq!(numbers, [1, 2]);
    assert!(matches!(reports[0].agents[0].answer, Ok(Power::On)));
    assert!(matches!(reports[0].agents[1].answer, Err(AgentError::Failed { .. })));
    assert_eq!(reports[0].agents[1].agent, "fence_broken");
    assert!(folder.log().iter().all(|call| call.ends_with(" status")), "{:?}", folder.log());
    assert_eq!((folder.log().len(), folder.read("power").as_str()), (3, "on\n"));
}

#[tokio::test]
async fn all_are_switched_on_again_from_the_last_level_on() {
    let folder = Folder::new();
    folder.write("power", "off\n");
    let (honest, broken) = (folder.agent("honest", HONEST), folder.agent("broken", "take; exit 1"));
    let all = levels([(&[&honest], LONG), (&[&broken], LONG)]);
    let reports = all.on(&folder.programs()).await;
    assert_eq!(folder.log(), ["fence_broken on", "fence_honest on"]);
    assert_eq!((reports[0].level, reports[1].level), (1, 2));
    assert!(reports[0].agents[0].answer.is_ok() && reports[1].agents[0].answer.is_err());
    assert_eq!(folder.read("power"), "on\n");
}

#[tokio::test]
async fn a_fencing_that_is_dropped_leaves_no_agent() {
    let folder = Folder::new();
    let hangs = folder.agent("hangs", "take; echo $$ > $dir/pid; exec sleep 600");
    let (fencing, programs) = (one(&hangs, LONG), folder.programs());
    let run = tokio::spawn(async move { fencing.off(&programs).await });
    let pid = folder.pid("pid").await;
    run.abort();
    assert!(run.await.unwrap_err().is_cancelled());
    gone(pid).await;
}

#[test]
fn all_of_it_can_be_a_task_of_its_own() {
    fn is_send<T: Send>(_: &T) {}
    let folder = Folder::new();
    let (levels, programs) = (one(&agent("fence_x", &[]), LONG), folder.programs());
    is_send(&levels.off(&programs));
    is_send(&levels.test(&programs));
    is_send(&levels.on(&programs));
}

#[test]
fn nothing_confirms_by_being_empty() {
    assert_eq!(Levels::new(Vec::new()).unwrap_err(), LevelsError::None);
    let empty = Level { agents: Vec::new(), limit: LONG };
    let full = Level { agents: vec![agent("fence_x", &[])], limit: LONG };
    let error = Levels::new(vec![full.clone(), empty]).unwrap_err();
    assert_eq!(error, LevelsError::Empty { level: 2 });
    let error = Levels::new(vec![Level { limit: Duration::ZERO, ..full }]).unwrap_err();
    assert_eq!(error, LevelsError::NoTime { level: 1 });
}
