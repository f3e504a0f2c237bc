//! One fence agent: a program of the package fence-agents and the options it is given.
//!
//! Owns what an agent may be told and what its answers mean. Source: FenceAgentAPI ("What is given
//! to fencing agents", "Agent Operations and Return Values") and the package's own `fencing.py`.
//!
//! Invariants: an [`Agent`] that exists was checked, so no option of it can be read as another one
//! or as the action. Everything goes through standard input; the command line is empty.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use subprocess::{KEPT_BYTES, Output, is_unprintable, last_bytes};

/// Where distributions put fence agents.
const FOLDERS: [&str; 3] = ["/usr/sbin", "/sbin", "/usr/local/sbin"];
/// What all options of an agent may take together: they wait in a pipe of 64 KiB.
const INPUT_LIMIT_BYTES: usize = 16 * 1024;
/// How much of an agent's words an error's text shows.
const SHOWN_BYTES: usize = 400;

/// Programs named like agents that cannot prove that a machine is off.
const NOT_POWER: [(&str, &str); 11] = [
    ("fence_ack_manual", "it prompts an operator; use `clusterctl node fence` instead"),
    ("fence_heuristics_ping", "it only pings"),
    ("fence_kdump", "it only waits for a crash dump's message"),
    ("fence_evacuate", "it moves OpenStack's instances and switches nothing off"),
    ("fence_compute", "it tells OpenStack and switches nothing off"),
    ("fence_scsi", "it revokes access to disks and leaves the machine running"),
    ("fence_mpath", "it revokes access to disks and leaves the machine running"),
    ("fence_brocade", "it closes a switch's port and leaves the machine running"),
    ("fence_sanbox2", "it closes a switch's port and leaves the machine running"),
    ("fence_cisco_mds", "it closes a switch's port and leaves the machine running"),
    ("fence_ifmib", "it closes a switch's port and leaves the machine running"),
];

/// Options that are not the configuration's to set, written with `_`.
const RESERVED: [(&str, &str); 9] = [
    ("action", "the action is chosen with each call"),
    ("option", "it is the old name of action"),
    (
        "method",
        "it applies only to reboots; Holdfast powers a node off and then queries its status",
    ),
    ("missing_as_off", "a plug that is not there would count as switched off"),
    ("fabric_fencing", "a closed port does not switch a machine off"),
    ("debug", "it writes everything, including passwords, to an arbitrary file"),
    ("debug_file", "it writes everything, including passwords, to an arbitrary file"),
    ("logfile", "it writes to an arbitrary file as root"),
    ("ssh_options", "they can run any program as root"),
];

/// What an agent is told to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Switch the machine off.
    Off,
    /// Switch it on.
    On,
    /// Say whether it is on; changes nothing.
    Status,
}

impl Action {
    fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::On => "on",
            Self::Status => "status",
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// What a device says of a machine's power.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Power {
    /// It has power.
    On,
    /// It has none.
    Off,
}

/// The value of an option.
#[derive(Clone, PartialEq, Eq)]
pub enum OptionValue {
    /// May be shown.
    Plain(String),
    /// Is never shown, not even by `Debug`.
    Secret(String),
}

impl OptionValue {
    fn text(&self) -> &str {
        match self {
            Self::Plain(text) | Self::Secret(text) => text,
        }
    }
}

impl fmt::Debug for OptionValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(text) => f.debug_tuple("Plain").field(text).finish(),
            Self::Secret(_) => f.write_str("Secret(***)"),
        }
    }
}

/// Why an agent's configuration is refused. None of the texts holds a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// It could be a path, or any program.
    #[error(
        "{program:?} is not a valid fence agent name: give a name like fence_ipmilan (fence_, \
         then lowercase letters, digits and _), without a path"
    )]
    Program {
        /// What was given.
        program: String,
    },
    /// Its success would not mean that the machine is off.
    #[error("{program} cannot be used for power fencing: {why}")]
    NotPower {
        /// The agent.
        program: String,
        /// What it does instead.
        why: &'static str,
    },
    /// The agent would not read it as one word.
    #[error("{program}: {key:?} is not a valid option name: use letters, digits, _ and -")]
    Key {
        /// The agent.
        program: String,
        /// What was given.
        key: String,
    },
    /// It would run or write what the configuration must not, or make the answers worthless.
    #[error("{program}: the option {key} cannot be set: {why}; remove it")]
    Reserved {
        /// The agent.
        program: String,
        /// The option.
        key: String,
        /// The reason.
        why: &'static str,
    },
    /// The agent would read another value, or another option.
    #[error("{program}: the value of {key} {why}")]
    Value {
        /// The agent.
        program: String,
        /// The option.
        key: String,
        /// What is wrong, and what to do.
        why: &'static str,
    },
    /// They would not fit in a pipe.
    #[error("{program}: its options take {size_bytes} bytes; the limit is {INPUT_LIMIT_BYTES}")]
    TooLong {
        /// The agent.
        program: String,
        /// Their size.
        size_bytes: usize,
    },
}

/// Why a run of an agent has no answer. `said` holds the end of what the agent printed, cleaned and
/// without secrets, at most 4 KiB; the text shows the last 400 bytes of it.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The program is nowhere.
    #[error(
        "{program} is not installed on this node (looked in {folders}): install the package \
         fence-agents (on Fedora and RHEL: fence-agents-all)"
    )]
    NotInstalled {
        /// The agent.
        program: String,
        /// Where it was looked for.
        folders: String,
    },
    /// The kernel refused.
    #[error(
        "{} cannot be run: {action}; if its interpreter is missing, reinstall the package \
         fence-agents", path.display()
    )]
    Io {
        /// The program.
        path: PathBuf,
        /// The action.
        action: Action,
        /// The kernel's reason.
        #[source]
        source: io::Error,
    },
    /// It was killed for it.
    #[error(
        "{program} did not end `{action}` within {} ms and was killed{}; check that this node \
         reaches the device, or give it more time", limit.as_millis(), shown(said)
    )]
    TimedOut {
        /// The agent.
        program: String,
        /// The action.
        action: Action,
        /// The time it had.
        limit: Duration,
        /// What it printed.
        said: String,
    },
    /// It crashed, or somebody killed it.
    #[error(
        "{program} was ended by signal {signal} during `{action}`{}; see the kernel's log",
        shown(said)
    )]
    Killed {
        /// The agent.
        program: String,
        /// The action.
        action: Action,
        /// Its number.
        signal: i32,
        /// What it printed.
        said: String,
    },
    /// It says that it failed.
    #[error(
        "{program} failed at `{action}` (exit code {code}){}; {}",
        shown(said),
        remedy(said, program)
    )]
    Failed {
        /// The agent.
        program: String,
        /// The action.
        action: Action,
        /// The exit code; which number it is depends on the agent.
        code: i32,
        /// What it printed.
        said: String,
    },
    /// Whatever it answered, it was to another question: so ends, with code 2, a script that its
    /// interpreter cannot read.
    #[error(
        "{program} exited with code {code} without reading its request (`{action}`){}; reinstall \
         the package fence-agents",
        shown(said)
    )]
    Unread {
        /// The agent.
        program: String,
        /// The action.
        action: Action,
        /// The exit code.
        code: i32,
        /// What it printed.
        said: String,
    },
    /// Its exit code says off and its words say on, or the other way round.
    #[error(
        "{program} contradicts itself: exit code {code}{}; do not use it for fencing",
        shown(said)
    )]
    Contradiction {
        /// The agent.
        program: String,
        /// The exit code.
        code: i32,
        /// What it printed.
        said: String,
    },
}

fn shown(said: &str) -> String {
    if said.is_empty() {
        return ", with no output".to_owned();
    }
    let shown = last_bytes(said, SHOWN_BYTES);
    let more = if shown.len() < said.len() { "…" } else { "" };
    format!(": \"{more}{shown}\"")
}

/// By words of `fencing.py`, ipmitool and HTTP libraries; in the order of how sure they are.
pub(super) fn remedy(said: &str, program: &str) -> String {
    let said = said.to_lowercase();
    let says = |words: &[&str]| words.iter().any(|word| said.contains(word));
    let login = "check the user name, the password and the user's rights on the device";
    let network = "check the address and the port, and that this node reaches the device";
    if says(&["connect/login", "unable to establish", "session"]) {
        format!("{network}; {login}")
    } else if says(&["password", "login", "unauthorized", "401", "privilege", "authent"]) {
        login.to_owned()
    } else if says(&["certificate"]) {
        "the device's certificate is not trusted: trust it, or set the option ssl_insecure"
            .to_owned()
    } else if says(&["timed out", "refused", "unreachable", "no route", "resolve", "connection"]) {
        network.to_owned()
    } else {
        // fence_ipmilan says the same of a wrong password as of a plug that is not there, and
        // fence_redfish says nothing.
        format!(
            "check the address, the user name, the password and the plug; see `man {program}` for \
             its options"
        )
    }
}

impl AgentError {
    /// Trying again cannot help.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(self, Self::NotInstalled { .. } | Self::Io { .. } | Self::Unread { .. })
    }
}

/// The folders that agents are looked up in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Programs(Vec<PathBuf>);

impl Programs {
    /// Those of the system: `/usr/sbin`, `/sbin`, `/usr/local/sbin`.
    #[must_use]
    pub fn installed() -> Self {
        Self(FOLDERS.map(PathBuf::from).to_vec())
    }

    /// One folder instead of the system's, for tests and the lab.
    #[must_use]
    pub fn in_folder(folder: &Path) -> Self {
        Self(vec![folder.to_owned()])
    }

    /// The agent's file: the first one that can be executed.
    ///
    /// # Errors
    /// [`AgentError::NotInstalled`]
    pub fn find(&self, agent: &Agent) -> Result<PathBuf, AgentError> {
        let files = self.0.iter().map(|folder| folder.join(&agent.program));
        let can_run = |path: &PathBuf| {
            let metadata = path.metadata();
            metadata.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
        };
        files.into_iter().find(can_run).ok_or_else(|| {
            let folders = self.0.iter().map(|folder| folder.display().to_string());
            let folders = folders.collect::<Vec<_>>().join(", ");
            AgentError::NotInstalled { program: agent.program.clone(), folders }
        })
    }
}

/// A fence agent that may be run: its name and its options were checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agent {
    program: String,
    options: BTreeMap<String, OptionValue>,
}

impl Agent {
    /// Checks a configuration. What goes by the name of a secret (passwd, token…) becomes one.
    ///
    /// # Errors
    /// [`Denied`]
    pub fn new(program: &str, options: BTreeMap<String, OptionValue>) -> Result<Self, Denied> {
        check_program(program)?;
        for (key, value) in &options {
            check_key(program, key)?;
            check_value(value.text()).map_err(|why| Denied::Value {
                program: program.to_owned(),
                key: key.clone(),
                why,
            })?;
        }
        let options = options.into_iter().map(|(key, value)| match value {
            OptionValue::Plain(text) if is_secret(&key) => (key, OptionValue::Secret(text)),
            value => (key, value),
        });
        let agent = Self { program: program.to_owned(), options: options.collect() };
        let size_bytes = agent.input(Action::Status).len();
        if size_bytes > INPUT_LIMIT_BYTES {
            return Err(Denied::TooLong { program: agent.program, size_bytes });
        }
        Ok(agent)
    }

    /// The program's name, e.g. `fence_ipmilan`.
    #[must_use]
    pub fn program(&self) -> &str {
        &self.program
    }

    /// The device's address, where it is an option of its own.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        self.first(&["ip", "ipaddr"])
    }

    /// For a person: `fence_apc_snmp at pdu1, plug 3`.
    #[must_use]
    pub fn label(&self) -> String {
        let address = self.address().map(|address| format!(" at {address}"));
        let plug = self.first(&["plug", "port"]).map(|plug| format!(", plug {plug}"));
        format!("{}{}{}", self.program, address.unwrap_or_default(), plug.unwrap_or_default())
    }

    fn first(&self, keys: &[&str]) -> Option<&str> {
        let plain = |key: &&str| match self.options.get(*key) {
            Some(OptionValue::Plain(text)) => Some(text.as_str()),
            Some(OptionValue::Secret(_)) | None => None,
        };
        keys.iter().find_map(plain)
    }

    /// Tells the device to switch the machine off. That it is off is for [`Agent::status`] to say.
    ///
    /// # Errors
    /// [`AgentError`]: also for each exit code but 0.
    pub async fn off(&self, programs: &Programs, limit: Duration) -> Result<(), AgentError> {
        self.switch(programs, Action::Off, limit).await
    }

    /// Tells the device to switch the machine on.
    ///
    /// # Errors
    /// [`AgentError`]: also for each exit code but 0.
    pub async fn on(&self, programs: &Programs, limit: Duration) -> Result<(), AgentError> {
        self.switch(programs, Action::On, limit).await
    }

    async fn switch(
        &self,
        programs: &Programs,
        action: Action,
        limit: Duration,
    ) -> Result<(), AgentError> {
        match self.run(programs, action, limit).await? {
            (0, _) => Ok(()),
            (code, said) => Err(self.failed(action, code, said)),
        }
    }

    /// Asks the device; changes nothing. `status` and not `monitor`: with several plugs, that one
    /// only says that the device answers.
    ///
    /// # Errors
    /// [`AgentError`]: also for each exit code but 0 and 2.
    pub async fn status(&self, programs: &Programs, limit: Duration) -> Result<Power, AgentError> {
        let (code, said) = self.run(programs, Action::Status, limit).await?;
        let power = match code {
            0 => Power::On,
            2 => Power::Off,
            _ => return Err(self.failed(Action::Status, code, said)),
        };
        // `fencing.py` prints "Status: ON" or "Status: OFF"; other agents need not.
        let opposite = match power {
            Power::On => "status: off",
            Power::Off => "status: on",
        };
        if said.to_lowercase().contains(opposite) {
            return Err(AgentError::Contradiction { program: self.program.clone(), code, said });
        }
        Ok(power)
    }

    fn failed(&self, action: Action, code: i32, said: String) -> AgentError {
        AgentError::Failed { program: self.program.clone(), action, code, said }
    }

    /// The exit code of a run that ended by itself after it read its input, and what it printed.
    async fn run(
        &self,
        programs: &Programs,
        action: Action,
        limit: Duration,
    ) -> Result<(i32, String), AgentError> {
        let path = programs.find(self)?;
        let secrets = self.secrets();
        // Room for a secret at the cut, so that it is seen as one.
        let kept = KEPT_BYTES + secrets.iter().map(|secret| secret.len()).max().unwrap_or(0);
        let mut command = std::process::Command::new(&path);
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.env("LC_ALL", "C.UTF-8").env("HOME", "/").current_dir("/");
        let ran = subprocess::run(command, self.input(action).as_bytes(), limit, kept).await;
        let ran = ran.map_err(|source| AgentError::Io { path, action, source })?;
        self.judge(&ran, action, limit, told(&ran, &secrets))
    }

    fn judge(
        &self,
        ran: &Output,
        action: Action,
        limit: Duration,
        said: String,
    ) -> Result<(i32, String), AgentError> {
        let program = self.program.clone();
        let Some(status) = ran.status else {
            return Err(AgentError::TimedOut { program, action, limit, said });
        };
        match (status.code(), status.signal()) {
            (Some(code), _) if ran.unread => {
                Err(AgentError::Unread { program, action, code, said })
            }
            (Some(code), _) => Ok((code, said)),
            (None, signal) => {
                Err(AgentError::Killed { program, action, signal: signal.unwrap_or(0), said })
            }
        }
    }

    fn secrets(&self) -> Vec<&str> {
        let secret = |value: &OptionValue| matches!(value, OptionValue::Secret(_));
        self.options.values().filter(|value| secret(value)).map(OptionValue::text).collect()
    }

    /// The action is last: of an argument that is given twice, the last one counts.
    fn input(&self, action: Action) -> String {
        let lines = self.options.iter().map(|(key, value)| format!("{key}={}\n", value.text()));
        lines.chain([format!("action={action}\n")]).collect()
    }
}

fn told(ran: &Output, secrets: &[&str]) -> String {
    let both = [ran.stdout.redacted(secrets), ran.stderr.redacted(secrets)];
    let both = both.into_iter().filter(|said| !said.is_empty()).collect::<Vec<_>>().join(" / ");
    last_bytes(&both, KEPT_BYTES).to_owned()
}

fn check_program(program: &str) -> Result<(), Denied> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let rest = program.strip_prefix("fence_");
    if !rest.is_some_and(|rest| !rest.is_empty() && rest.len() < 64 && rest.chars().all(is_allowed))
    {
        return Err(Denied::Program { program: program.to_owned() });
    }
    match NOT_POWER.iter().find(|(name, _)| *name == program) {
        Some((_, why)) => Err(Denied::NotPower { program: program.to_owned(), why }),
        None => Ok(()),
    }
}

fn check_key(program: &str, key: &str) -> Result<(), Denied> {
    let (program, key) = (program.to_owned(), key.to_owned());
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    if !key.starts_with(|c: char| c.is_ascii_alphabetic()) || !key.chars().all(is_allowed) {
        return Err(Denied::Key { program, key });
    }
    // `fencing.py` takes - for _ and the other way round.
    let plain = key.to_ascii_lowercase().replace('-', "_");
    let named = RESERVED.iter().find(|(name, _)| *name == plain).map(|(_, why)| *why);
    // The one path that is a part of a URL.
    let runs = plain.ends_with("_path") && plain != "api_path" || plain.ends_with("_script");
    let runs = runs.then_some("it names a program that would be run as root");
    match named.or(runs) {
        Some(why) => Err(Denied::Reserved { program, key, why }),
        None => Ok(()),
    }
}

fn check_value(value: &str) -> Result<(), &'static str> {
    // A line's end would begin another option; Python takes a carriage return for one, too.
    if value.chars().any(is_unprintable) {
        return Err("holds a line break or another character that cannot be printed; remove it");
    }
    if value.trim() != value {
        return Err("begins or ends with a space, which agents strip; remove it");
    }
    if value.len() > 1 && value.starts_with('"') && value.ends_with('"') {
        return Err("is in quotes, which agents strip; give it without them");
    }
    Ok(())
}

fn is_secret(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let words = ["passw", "secret", "token", "community", "hexadecimal_kg", "hexadecimal-kg"];
    // A token's file is no secret.
    !key.ends_with("_file") && words.iter().any(|word| key.contains(word))
        || key.ends_with("apikey")
}
