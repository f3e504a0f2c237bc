//! Power fencing: switches another node's machine off through the programs of the package
//! fence-agents, and says so only once the device that feeds or manages it confirmed it.
//!
//! ```text
//!  Levels ── level 1: BMC ───────────── Agent ── process ── fence_ipmilan   (stdin: key=value)
//!         └─ level 2: both power strips ─ Agent ── process ── fence_apc_snmp
//!                                       └ Agent ── process ── fence_apc_snmp
//! ```
//!
//! Owns how an agent is run ([`Agent`]) and in which order and with what proof ([`Levels`]). Decides
//! nothing about who is fenced or when, reads no configuration, keeps nothing between two calls.
//!
//! Invariants:
//! - [`Outcome::Confirmed`] needs, of every agent of one level, an `off` that was accepted (exit
//!   code 0) and after it a `status` that said off (exit code 2). Whatever else happens (another
//!   code, a signal, a time limit, an agent that did not read what it was asked, one that
//!   contradicts itself) is a failure with a reason.
//! - A secret is on no command line of ours, in no environment, no error and no log. What an agent
//!   does with it is the agent's: `fence_ipmilan` gives the password to ipmitool as an argument, which
//!   other users of this node see in /proc while it runs.
//! - When a call ends or is dropped, its agent's process group has been killed.
//!
//! Source of the protocol: FenceAgentAPI, <https://github.com/ClusterLabs/fence-agents/blob/main/doc/FenceAgentAPI.md>.

mod agent;
mod levels;
mod summary;

pub use agent::{Action, Agent, AgentError, Denied, OptionValue, Power, Programs};
pub use levels::{
    AgentFailure, AgentReport, Level, LevelFailure, LevelReport, Levels, LevelsError, NotOff,
    Outcome,
};
pub use summary::switched_on;

#[cfg(test)]
mod agent_tests;
#[cfg(test)]
mod levels_tests;
#[cfg(test)]
mod test_agents;
