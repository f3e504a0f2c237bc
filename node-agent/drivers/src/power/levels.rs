//! A node's fencing levels, tried in order until one proves that the machine is off.
//!
//! ```text
//!  per level:  off, of all its agents ──accepted──▶ status, of all ──all say off──▶ Confirmed
//!                   │ twice not accepted                 │ its time is over
//!                   └────────────▶ next level ◀──────────┘
//! ```
//!
//! Invariants:
//! - A level is confirmed only if all of its agents are (a machine with two power supplies runs on
//!   either), and if they are several, all at the same time: one more round in which each says off.
//! - There is no confirmation by default: a level without agents cannot be made.
//! - Only exit code 2 of `status` confirms, after an `off` that ended with 0. An off that was never
//!   accepted does not count even if `status` says off: such a machine may be in the midst of a
//!   power cycle of its own, or be known to the device by another name.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::agent::{Agent, AgentError, Power, Programs};

/// How often an `off` is given to a device that does not accept it. Not more: devices lock accounts
/// after wrong passwords, and the next level waits.
const OFF_ATTEMPTS: usize = 2;
/// Between two tries, and between two questions.
const PAUSE: Duration = Duration::from_millis(500);
/// How long one question may take, lest one that hangs takes the level's whole time.
const STATUS_LIMIT: Duration = Duration::from_secs(10);
/// What a question gets at least, also at the end of the level's time.
const STATUS_LEAST: Duration = Duration::from_secs(1);

/// Agents that only together take a machine's power, and the time they have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Level {
    /// All of them must confirm. Those of one device take turns, as many allow one session only;
    /// devices are asked at the same time.
    pub agents: Vec<Agent>,
    /// For the whole level, from its first `off` on; its last questions may take a second more each.
    pub limit: Duration,
}

/// Why levels are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LevelsError {
    /// They would confirm what nobody did.
    #[error("there is no fencing level; configure one, or no power fencing for this node")]
    None,
    /// It would confirm what nobody did.
    #[error("fencing level {level} has no agent; give it one or remove it")]
    Empty {
        /// Counted from 1.
        level: usize,
    },
    /// Nothing can be done in it.
    #[error("fencing level {level} has a timeout of zero; set it to some tens of seconds")]
    NoTime {
        /// Counted from 1.
        level: usize,
    },
}

/// What a fencing came to.
#[derive(Debug)]
#[must_use]
pub enum Outcome {
    /// The machine is off: each agent of the level said so after it was told to switch it off.
    Confirmed {
        /// Which one, counted from 1.
        level: usize,
        /// Since the first level began.
        took: Duration,
        /// [`Agent::label`] of each that confirmed it.
        agents: Vec<String>,
        /// The levels that were tried before it.
        before: Vec<LevelFailure>,
    },
    /// Nothing is known about the machine: it may run, and some of its supplies may be off.
    Failed {
        /// Every level, in order.
        levels: Vec<LevelFailure>,
    },
}

/// Why a level did not confirm.
#[derive(Debug)]
pub struct LevelFailure {
    /// Counted from 1.
    pub level: usize,
    /// The agents that did not; others of the level may have.
    pub agents: Vec<AgentFailure>,
}

/// Why an agent did not confirm.
#[derive(Debug)]
pub struct AgentFailure {
    /// [`Agent::label`]
    pub agent: String,
    /// The reason.
    pub why: NotOff,
}

/// Why it is not proven that an agent's supply is off.
#[derive(Debug, thiserror::Error)]
pub enum NotOff {
    /// It never accepted the `off`.
    #[error(transparent)]
    NotAccepted(AgentError),
    /// Nothing was tried.
    #[error("the level timed out before this agent ran; give the level more time")]
    NoTime,
    /// It accepted the `off` and says on all the same.
    #[error(
        "the device accepted `off` and still says that the machine is on after {} ms: check that \
         its plug is the node's, or give the level more time", after.as_millis()
    )]
    StillOn {
        /// Since its first `off`.
        after: Duration,
    },
    /// It accepted the `off` and does not say what came of it.
    #[error("`off` was accepted, but not confirmed: {0}")]
    Unknown(#[source] AgentError),
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Confirmed { level, took, .. } => {
                write!(f, "level {level} confirmed after {} ms that it is off", took.as_millis())
            }
            Self::Failed { levels } => {
                f.write_str("no level confirmed that it is off")?;
                levels.iter().try_for_each(|level| write!(f, "; {level}"))
            }
        }
    }
}

impl fmt::Display for LevelFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level {}", self.level)?;
        let mut between = ": ";
        for AgentFailure { agent, why } in &self.agents {
            write!(f, "{between}{agent}: {why}")?;
            between = "; ";
        }
        Ok(())
    }
}

/// What the agents of a level answered.
#[derive(Debug)]
pub struct LevelReport<T> {
    /// Counted from 1.
    pub level: usize,
    /// All of them, in their order.
    pub agents: Vec<AgentReport<T>>,
}

/// What one agent answered.
#[derive(Debug)]
pub struct AgentReport<T> {
    /// [`Agent::label`]
    pub agent: String,
    /// Its answer.
    pub answer: Result<T, AgentError>,
}

/// A node's levels; there is at least one, and each has an agent and time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Levels(Vec<Level>);

impl Levels {
    /// Takes them in the order in which they are tried.
    ///
    /// # Errors
    /// [`LevelsError`]
    pub fn new(levels: Vec<Level>) -> Result<Self, LevelsError> {
        if levels.is_empty() {
            return Err(LevelsError::None);
        }
        for (level, Level { agents, limit }) in (1..).zip(&levels) {
            if agents.is_empty() {
                return Err(LevelsError::Empty { level });
            }
            if limit.is_zero() {
                return Err(LevelsError::NoTime { level });
            }
        }
        Ok(Self(levels))
    }

    /// What a fencing takes at most if nothing works, agents that cannot even be killed aside: for
    /// the caller to compare with the time that a lease would take.
    #[must_use]
    pub fn longest(&self) -> Duration {
        self.0.iter().map(Level::longest).fold(Duration::ZERO, Duration::saturating_add)
    }

    /// Switches the machine off. Not to be run twice at the same time for one node. Dropping it
    /// kills the agents; nothing is known of the machine then.
    pub async fn off(&self, programs: &Programs) -> Outcome {
        let begin = Instant::now();
        let mut failed = Vec::new();
        for (number, level) in (1..).zip(&self.0) {
            let Err(agents) = level.off(programs).await else {
                let took = begin.elapsed();
                tracing::info!(
                    level = number,
                    took_ms = took.as_millis(),
                    "power fencing: the machine is off"
                );
                let agents = level.agents.iter().map(Agent::label).collect();
                return Outcome::Confirmed { level: number, took, agents, before: failed };
            };
            let failure = LevelFailure { level: number, agents };
            tracing::warn!("power fencing: {failure}");
            failed.push(failure);
        }
        Outcome::Failed { levels: failed }
    }

    /// Asks every agent of every level, and changes nothing. Each has as long as it gets when it
    /// matters: who is slower confirms nothing then. Of a node that is heard, an answer
    /// [`Power::Off`] means that the agent looks at another machine.
    pub async fn test(&self, programs: &Programs) -> Vec<LevelReport<Power>> {
        let mut reports = Vec::new();
        for (number, level) in (1..).zip(&self.0) {
            let limit = level.limit.clamp(STATUS_LEAST, STATUS_LIMIT);
            let answers = each(&level.agents, |agent| agent.status(programs, limit)).await;
            reports.push(level.report(number, answers));
        }
        reports
    }

    /// Switches the machine on, as well as it can: every agent of every level once, the last level
    /// first, as a power strip feeds the device that an earlier level speaks to.
    pub async fn on(&self, programs: &Programs) -> Vec<LevelReport<()>> {
        let mut reports = Vec::new();
        for (number, level) in (1..).zip(&self.0).collect::<Vec<_>>().into_iter().rev() {
            let answers = each(&level.agents, |agent| agent.on(programs, level.limit)).await;
            reports.push(level.report(number, answers));
        }
        reports.reverse();
        reports
    }
}

impl Level {
    /// The last question to the first agent that fails; or, with several, one to each in the last
    /// round besides.
    fn longest(&self) -> Duration {
        let agents = u32::try_from(self.agents.len()).unwrap_or(u32::MAX);
        let last_questions = if agents == 1 { 1 } else { agents.saturating_add(1) };
        self.limit.saturating_add(STATUS_LEAST.saturating_mul(last_questions))
    }

    async fn off(&self, programs: &Programs) -> Result<(), Vec<AgentFailure>> {
        // One supply less switches nothing off: nothing is begun that cannot be ended.
        let missing = self.agents.iter().map(|agent| programs.find(agent).map(drop));
        self.all(missing.map(|found| found.map_err(NotOff::NotAccepted)).collect())?;
        let turn = Turn { programs, begin: Instant::now(), limit: self.limit };
        self.all(each(&self.agents, |agent| turn.off(agent)).await)?;
        if self.agents.len() == 1 {
            return Ok(());
        }
        // Each was off at some time. Now all at once.
        loop {
            let round = self.all(each(&self.agents, |agent| turn.is_off(agent)).await);
            if round.is_ok() || turn.left() <= PAUSE {
                return round;
            }
            sleep(PAUSE).await;
        }
    }

    fn all(&self, results: Vec<Result<(), NotOff>>) -> Result<(), Vec<AgentFailure>> {
        let failed = self.agents.iter().zip(results).filter_map(|(agent, result)| {
            result.err().map(|why| AgentFailure { agent: agent.label(), why })
        });
        let failed: Vec<_> = failed.collect();
        if failed.is_empty() { Ok(()) } else { Err(failed) }
    }

    fn report<T>(&self, level: usize, answers: Vec<Result<T, AgentError>>) -> LevelReport<T> {
        let agents = self.agents.iter().zip(answers);
        let agents = agents.map(|(agent, answer)| AgentReport { agent: agent.label(), answer });
        LevelReport { level, agents: agents.collect() }
    }
}

/// One level's try.
struct Turn<'a> {
    programs: &'a Programs,
    begin: Instant,
    limit: Duration,
}

impl Turn<'_> {
    fn left(&self) -> Duration {
        self.limit.saturating_sub(self.begin.elapsed())
    }

    /// Until it says that it is off, or has no time left.
    async fn off(&self, agent: &Agent) -> Result<(), NotOff> {
        if self.left().is_zero() {
            return Err(NotOff::NoTime);
        }
        self.have_accepted(agent).await.map_err(NotOff::NotAccepted)?;
        loop {
            match self.is_off(agent).await {
                Err(NotOff::Unknown(error)) if error.is_final() => {
                    return Err(NotOff::Unknown(error));
                }
                Err(_) if self.left() > PAUSE => sleep(PAUSE).await,
                result => return result,
            }
        }
    }

    async fn have_accepted(&self, agent: &Agent) -> Result<(), AgentError> {
        let mut attempt = 1;
        loop {
            match agent.off(self.programs, self.left()).await {
                Err(error)
                    if attempt < OFF_ATTEMPTS && !error.is_final() && self.left() > PAUSE =>
                {
                    tracing::warn!("power fencing, to be tried again: {}: {error}", agent.label());
                }
                result => return result,
            }
            sleep(PAUSE).await;
            attempt += 1;
        }
    }

    async fn is_off(&self, agent: &Agent) -> Result<(), NotOff> {
        let limit = self.left().clamp(STATUS_LEAST, STATUS_LIMIT);
        match agent.status(self.programs, limit).await {
            Ok(Power::Off) => Ok(()),
            Ok(Power::On) => Err(NotOff::StillOn { after: self.begin.elapsed() }),
            Err(error) => Err(NotOff::Unknown(error)),
        }
    }
}

/// Does `what` with each agent: one after the other at one device, at once at several. The answers
/// are in the agents' order.
async fn each<'a, T, F>(agents: &'a [Agent], what: impl Fn(&'a Agent) -> F) -> Vec<T>
where
    F: Future<Output = T>,
{
    let mut devices: BTreeMap<_, Vec<(usize, &Agent)>> = BTreeMap::new();
    for (index, agent) in agents.iter().enumerate() {
        let device = (agent.program(), agent.address());
        devices.entry(device).or_default().push((index, agent));
    }
    let devices = devices.into_values().map(async |agents| {
        let mut answers = Vec::new();
        for (index, agent) in agents {
            answers.push((index, what(agent).await));
        }
        answers
    });
    let mut answers: Vec<(usize, T)> = join_all(devices).await.into_iter().flatten().collect();
    answers.sort_by_key(|(index, _)| *index);
    answers.into_iter().map(|(_, answer)| answer).collect()
}
