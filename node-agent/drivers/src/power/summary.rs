//! What is kept for people of what was done to a machine's power: which agents of which levels were asked,
//! and what came of it.
//!
//! Never: an agent's own words. They may hold a secret in a form that nothing recognises (see [`super::output`]),
//! and what is kept is read by everybody who may look at the cluster. They are in this node's log.

use std::fmt::Write;

use super::agent::{AgentError, remedy};
use super::levels::{AgentFailure, LevelFailure, LevelReport, NotOff, Outcome};

impl Outcome {
    /// In a line, without an agent's own words.
    #[must_use]
    pub fn brief(&self) -> String {
        match self {
            Self::Confirmed { level, took, agents, before } => {
                let (agents, took_ms) = (agents.join("; "), took.as_millis());
                let mut text = format!(
                    "switched off from outside: confirmed by level {level} ({agents}) after {took_ms} ms"
                );
                if !before.is_empty() {
                    text += &format!("; not by {}", of_levels(before));
                }
                text
            }
            Self::Failed { levels } => {
                format!("could not be switched off from outside: {}", of_levels(levels))
            }
        }
    }
}

fn of_levels(levels: &[LevelFailure]) -> String {
    let of_agent =
        |AgentFailure { agent, why }: &AgentFailure| format!("{agent}: {}", not_off(why));
    let of_level = |level: &LevelFailure| {
        let agents: Vec<String> = level.agents.iter().map(of_agent).collect();
        format!("level {} ({})", level.level, agents.join("; "))
    };
    levels.iter().map(of_level).collect::<Vec<_>>().join(", ")
}

fn not_off(why: &NotOff) -> String {
    match why {
        NotOff::NotAccepted(error) => error.brief(),
        NotOff::Unknown(error) => {
            format!("accepted `off` and did not confirm it: {}", error.brief())
        }
        NotOff::NoTime | NotOff::StillOn { .. } => why.to_string(),
    }
}

impl AgentError {
    /// In a line, without the agent's own words.
    #[must_use]
    pub fn brief(&self) -> String {
        match self {
            Self::NotInstalled { .. } | Self::Io { .. } => self.to_string(),
            Self::TimedOut { action, limit, .. } => format!(
                "did not end `{action}` within {} ms; check that this node reaches the device",
                limit.as_millis()
            ),
            Self::Killed { action, signal, .. } => {
                format!("was ended by signal {signal} during `{action}`; see the kernel's log")
            }
            Self::Failed { program, action, code, said } => {
                format!("failed at `{action}` (exit code {code}); {}", remedy(said, program))
            }
            Self::Unread { action, code, .. } => format!(
                "exited without reading its request (`{action}`, exit code {code}); reinstall \
                 the package fence-agents"
            ),
            Self::Contradiction { code, .. } => {
                format!("contradicts itself (exit code {code}); do not use it for fencing")
            }
        }
    }
}

/// What came of switching a machine on, in a line without an agent's own words.
#[must_use]
pub fn switched_on(reports: &[LevelReport<()>]) -> String {
    let mut text = "switched on from outside".to_owned();
    for level in reports {
        for agent in &level.agents {
            let answer =
                agent.answer.as_ref().err().map_or_else(|| "done".to_owned(), AgentError::brief);
            // A text takes all that is written to it.
            let _ = write!(text, "; level {}, {}: {answer}", level.level, agent.agent);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{Action, AgentReport};
    use super::*;

    /// Its words hold the password as no list of secrets has it.
    fn failed() -> AgentError {
        AgentError::Failed {
            program: "fence_ipmilan".into(),
            action: Action::Off,
            code: 1,
            said: "login failed: ipmitool -P 's3cr'\"'\"'et'".into(),
        }
    }

    fn level(why: NotOff) -> LevelFailure {
        let agent = "fence_ipmilan at 10.0.0.13".to_owned();
        LevelFailure { level: 1, agents: vec![AgentFailure { agent, why }] }
    }

    #[test]
    fn what_is_kept_names_the_agents_and_their_answers_and_not_their_words() {
        let outcome = Outcome::Failed { levels: vec![level(NotOff::NotAccepted(failed()))] };
        assert!(outcome.to_string().contains("s3cr"), "{outcome}");
        assert_eq!(
            outcome.brief(),
            "could not be switched off from outside: level 1 (fence_ipmilan at 10.0.0.13: failed at `off` \
             (exit code 1); check the user name, the password and the user's rights on the device)"
        );
        let outcome = Outcome::Confirmed {
            level: 2,
            took: Duration::from_millis(1_200),
            agents: vec!["fence_apc at pdu1, plug 3".into(), "fence_apc at pdu2, plug 3".into()],
            before: vec![level(NotOff::Unknown(failed()))],
        };
        let brief = outcome.brief();
        let confirmed = "switched off from outside: confirmed by level 2 (fence_apc at pdu1, plug 3; fence_apc \
                         at pdu2, plug 3) after 1200 ms; not by level 1 (fence_ipmilan";
        assert!(brief.starts_with(confirmed) && !brief.contains("s3cr"), "{brief}");
        let agent = |answer| AgentReport { agent: "fence_ipmilan".into(), answer };
        let agents = vec![agent(Ok(())), agent(Err(failed()))];
        let on = switched_on(&[LevelReport { level: 1, agents }]);
        assert!(
            on.contains("level 1, fence_ipmilan: done; level 1, fence_ipmilan: failed at"),
            "{on}"
        );
        assert!(!on.contains("s3cr"), "{on}");
    }
}
