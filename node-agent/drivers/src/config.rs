//! What an agent is told about its node: a TOML file, then command-line flags that override it.
//!
//! Owns the keys, their defaults and their checks. Never reads the replicated configuration.
//! Every path, port and timing is here, so that several agents can run side by side on one host.

mod acme_dns;
pub mod address;
mod https;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::Name;
use serde::Deserialize;

pub use self::acme_dns::{AcmeDns, DnsProvider};
use self::address::{
    advertised, bind_address, host_port, split_host_port, unbracketed, wildcard_for,
};
pub use self::https::is_server_name;
pub use self::https::{Web, WebListen};

/// What a leader needs after its election until it answers heartbeats: it writes that it is the one that acts.
const EPOCH_MS: u64 = 500;

/// The memory reserve of a small host, and the default of earlier releases.
pub(crate) const LEAST_RESERVE_MIB: u64 = 128;

const DEFAULT_RUN_DIR: &str = "/run/holdfast";

/// Where the configuration is looked for when no `--config` is given; it may be missing there.
pub const DEFAULT_PATH: &str = crate::storage::AGENT_CONFIG;

/// Where Debian's package seabios has its BIOS.
pub const DEFAULT_BIOS: &str = "/usr/share/seabios/bios-256k.bin";
/// Where Debian's package ovmf has its UEFI firmware.
pub const DEFAULT_UEFI: &str = "/usr/share/OVMF/OVMF_CODE_4M.fd";
/// What belongs to it: no variables yet.
pub const DEFAULT_UEFI_VARIABLES: &str = "/usr/share/OVMF/OVMF_VARS_4M.fd";
/// Where the package holdfast-guest has the kernel and the initramfs files of containers and helper VMs.
pub const DEFAULT_GUEST_DIR: &str = "/usr/share/holdfast/guest";

/// An agent's configuration. `deploy/node-agent.toml` shows every key with its default.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The node's name in the cluster; absent: the host name's first label.
    pub node_name: Option<String>,
    /// Address and port of the gRPC service for nodes and clients.
    pub listen: SocketAddr,
    /// Address and port that joining nodes enrol at.
    pub enrol_listen: SocketAddr,
    /// Where HTTPS is served; absent: port 8006 at the address of `listen`.
    pub web_listen: Option<WebListen>,
    /// `host:port` that the other nodes reach `listen` at; absent: this host's address.
    pub advertise: Option<String>,
    /// `host:port` that joining nodes reach `enrol_listen` at; absent: as `advertise`.
    pub enrol_advertise: Option<String>,
    /// Address that this node's receiving VM processes listen on; absent: `advertise`'s host.
    pub migration_address: Option<String>,
    /// The replicated configuration's database, the node's key, task counters.
    pub data_dir: PathBuf,
    /// Sockets, launch descriptions and state files of VM processes. Emptied by a reboot.
    pub run_dir: PathBuf,
    /// The local Unix socket, for root only; absent: `agent.sock` in `run_dir`.
    pub socket: Option<PathBuf>,
    /// The watchdog that resets this machine when it hangs.
    pub watchdog: Watchdog,
    /// Run HA VMs although no watchdog guards this node.
    pub allow_ha_without_watchdog: bool,
    /// Whether to list and monitor this machine's disks; absent: see [`Config::scans_disks`].
    pub scan_disks: Option<bool>,
    /// Whether `cluster update` may run apt here; absent: see [`Config::manages_packages`].
    pub manage_packages: Option<bool>,
    /// First of the user ids that VM processes get, one each.
    pub uid_base: u32,
    /// Memory that is kept for the host itself, MiB; the rest is for VMs. On a new node, the default follows the
    /// host's memory instead: see [`crate::host::reserve`].
    pub reserve_memory_mib: u64,
    /// Whether the file has the key `reserve_memory_mib`.
    #[serde(skip)]
    pub sets_reserve: bool,
    /// The program that VM processes run; absent: `holdfast-vm` beside this one.
    pub vm_program: Option<PathBuf>,
    /// What a VM starts with that boots from its disk: a flat PC firmware image.
    pub bios: PathBuf,
    /// The same for a VM that boots from its disk by UEFI.
    pub uefi: PathBuf,
    /// What the variables of such a VM begin as; of the same build.
    pub uefi_variables: PathBuf,
    /// The directory with the kernel and the initramfs files of containers and helper VMs.
    pub guest_dir: PathBuf,
    /// The HTTPS listener's URL and certificate.
    pub web: Web,
    /// The mounted tree.
    pub tree: Tree,
    /// What this node is to the cluster.
    pub node: NodeRole,
    /// What clients may ask of this node.
    pub limits: Limits,
    /// Timings.
    pub timing: Timing,
    /// What is logged.
    pub log: Log,
}

/// What a node is to its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeRole {
    /// What fails together with it (a rack, a room): voters are spread over zones. Empty: nothing.
    pub zone: String,
    /// Here to vote: no KVM, no watchdog, no VMs.
    pub witness: bool,
}

/// Which watchdog is used.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", try_from = "String")]
pub enum Watchdog {
    /// The first hardware watchdog that resets in time, else softdog.
    Auto,
    /// None: a hung machine is not reset.
    None,
    /// This device.
    Device(PathBuf),
}

impl TryFrom<String> for Watchdog {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.as_str() {
            "auto" => Ok(Self::Auto),
            "none" => Ok(Self::None),
            path if path.starts_with('/') => Ok(Self::Device(path.into())),
            other => {
                Err(format!("`{other}` is not a watchdog: write auto, none or a device's path"))
            }
        }
    }
}

/// The replicated configuration as files.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tree {
    /// Where it is mounted: an absolute path, or `off`.
    pub mount: PathBuf,
}

impl Default for Tree {
    fn default() -> Self {
        Self { mount: "/etc/holdfast/cluster".into() }
    }
}

impl Tree {
    /// The mount point; `None` where there is to be none.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        (self.mount != Path::new("off")).then_some(&*self.mount)
    }

    /// Whether a path is in it. The agent reads nothing there: it would wait for itself.
    #[must_use]
    pub fn holds(&self, path: &Path) -> bool {
        self.path().is_some_and(|mount| path.starts_with(mount))
    }
}

/// What clients may ask of a node. How much the configuration may take is `cluster.toml`'s to say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Watches of the configuration at the same time.
    pub client_watches: usize,
    /// Requests of one client to the configuration in a second; 0: no limit.
    pub client_requests_per_s: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self { client_watches: 2_000, client_requests_per_s: 500 }
    }
}

/// Timings, in milliseconds. All nodes of a cluster must agree on `lease_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timing {
    /// The node lease `L`: this long after it was last heard, a node is declared dead.
    pub lease_ms: u64,
    /// How often the Raft leader sends its own.
    pub raft_heartbeat_ms: u64,
    /// Least time without the leader before a node campaigns.
    pub election_min_ms: u64,
    /// Most time without the leader before a node campaigns.
    pub election_max_ms: u64,
    /// How long a request waits for a quorum before it is refused.
    pub quorum_wait_ms: u64,
    /// A VM process that gives no sign of life for this long hangs: that of an HA VM is ended and
    /// started again.
    pub hang_limit_ms: u64,
    /// How long guests have to power off when the machine reboots or powers off.
    pub guest_shutdown_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            lease_ms: 10_000,
            raft_heartbeat_ms: 250,
            election_min_ms: 500,
            election_max_ms: 1_000,
            quorum_wait_ms: 3_500,
            hang_limit_ms: ha_manager::owner::HANG_LIMIT_MS,
            guest_shutdown_ms: 120_000,
        }
    }
}

impl Timing {
    /// The node lease `L`.
    #[must_use]
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    fn check(&self) -> Result<(), String> {
        if !(1_000..=3_600_000).contains(&self.hang_limit_ms) {
            return Err(format!(
                "timing.hang_limit_ms = {}: give 1000 to 3600000",
                self.hang_limit_ms
            ));
        }
        if self.guest_shutdown_ms > 3_600_000 {
            return Err(format!(
                "timing.guest_shutdown_ms = {}: give 0 to 3600000",
                self.guest_shutdown_ms
            ));
        }
        let raft = (self.raft_heartbeat_ms, self.election_min_ms, self.election_max_ms);
        if raft.0 == 0 || raft.1 < raft.0.saturating_mul(2) || raft.2 <= raft.1 {
            return Err(format!(
                "timing: raft_heartbeat_ms = {}, election_min_ms = {}, election_max_ms = {} are \
                 refused: the election must wait for two heartbeats or more, and max exceed min",
                raft.0, raft.1, raft.2
            ));
        }
        self.check_lease()
    }

    /// HA VMs outlive the leader. They end 0.6 L after the last heartbeat that was answered; the next one,
    /// 0.1 L later, may be the first that the dead leader does not answer; the next leader does, after its
    /// election. So half of L is to hold that.
    fn check_lease(&self) -> Result<(), String> {
        const LONGEST_MS: u64 = ha_manager::Timing::LEASE_MAX_MS;
        let (lease_ms, election_max_ms) = (self.lease_ms, self.election_max_ms);
        let without_ms = self.without_leader_ms();
        let least_ms = without_ms.saturating_mul(2).max(ha_manager::Timing::LEASE_MIN_MS);
        if least_ms > LONGEST_MS {
            return Err(format!(
                "timing.election_max_ms = {election_max_ms} is refused: give {} or less, so that a lease of \
                 {LONGEST_MS} ms, the longest, outlasts a leader's death",
                (LONGEST_MS / 2 - EPOCH_MS) / 2
            ));
        }
        if lease_ms / 2 < without_ms {
            return Err(format!(
                "timing.lease_ms = {lease_ms} is refused: give {least_ms} to {LONGEST_MS}. When the leader \
                 dies, the next one answers up to 2 × {election_max_ms} (election_max_ms) + {EPOCH_MS} = \
                 {without_ms} ms later, and HA VMs wait for 0.5 × {lease_ms} = {} ms only",
                lease_ms / 2
            ));
        }
        ha_manager::Timing::new(lease_ms).map_err(|error| format!("timing.lease_ms: {error}"))?;
        Ok(())
    }

    /// From a leader's death until the next one answers lease heartbeats, at worst.
    fn without_leader_ms(&self) -> u64 {
        self.election_max_ms.saturating_mul(2).saturating_add(EPOCH_MS)
    }

    /// Whether a leader may answer a lease heartbeat when Raft's next heartbeat has confirmed that it leads, instead of
    /// by messages of its own. That comes within two of their intervals, whatever delays it: so much later may the last
    /// answer of a leader come that dies, and the first one of the next. What is left of the lease then
    /// ([`Self::check_lease`]) has to hold that, too.
    #[must_use]
    pub fn leases_can_wait(&self) -> bool {
        let later_ms = self.raft_heartbeat_ms.saturating_mul(4);
        self.lease_ms / 2 >= self.without_leader_ms().saturating_add(later_ms)
    }
}

/// What is logged, to standard error.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// tracing's filter; `RUST_LOG` overrides it.
    pub filter: String,
    /// One JSON object a line, for journald and collectors.
    pub json: bool,
}

impl Default for Log {
    fn default() -> Self {
        // The cluster itself logs each outage of a member, so openraft's warnings about heartbeats add nothing.
        Self {
            filter: "info,openraft=warn,openraft::core::heartbeat=error".to_owned(),
            json: false,
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            node_name: None,
            listen: SocketAddr::from(([0, 0, 0, 0], 7400)),
            enrol_listen: SocketAddr::from(([0, 0, 0, 0], 7401)),
            web_listen: None,
            advertise: None,
            enrol_advertise: None,
            migration_address: None,
            data_dir: "/var/lib/holdfast".into(),
            run_dir: DEFAULT_RUN_DIR.into(),
            socket: None,
            watchdog: Watchdog::Auto,
            allow_ha_without_watchdog: false,
            scan_disks: None,
            manage_packages: None,
            uid_base: 900_000,
            reserve_memory_mib: LEAST_RESERVE_MIB,
            sets_reserve: false,
            vm_program: None,
            bios: DEFAULT_BIOS.into(),
            uefi: DEFAULT_UEFI.into(),
            uefi_variables: DEFAULT_UEFI_VARIABLES.into(),
            guest_dir: DEFAULT_GUEST_DIR.into(),
            web: Web::default(),
            tree: Tree::default(),
            node: NodeRole::default(),
            limits: Limits::default(),
            timing: Timing::default(),
            log: Log::default(),
        }
    }
}

/// Command-line flags; each overrides its key of the file.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Flags {
    /// Configuration file [default: /etc/holdfast/node-agent.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Node name in the cluster (default: the first label of the host name)
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Listen address of the gRPC service (default: 0.0.0.0:7400)
    #[arg(long, value_name = "ADDR:PORT")]
    pub listen: Option<SocketAddr>,
    /// Listen address of the enrolment service for joining nodes (default: 0.0.0.0:7401)
    #[arg(long, value_name = "ADDR:PORT")]
    pub enrol_listen: Option<SocketAddr>,
    /// Listen address of the web UI and the REST API, or off (default: port 8006 at the gRPC listen address)
    #[arg(long, value_name = "ADDR:PORT")]
    pub web_listen: Option<String>,
    /// gRPC address advertised to other nodes (default: this host's address on the default route)
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Enrolment address advertised to joining nodes (default: the advertised host)
    #[arg(long, value_name = "HOST:PORT")]
    pub enrol_advertise: Option<String>,
    /// Address for incoming live migrations (default: the advertised host)
    #[arg(long, value_name = "ADDR")]
    pub migration_address: Option<String>,
    /// Directory for the cluster database and the node's key (default: /var/lib/holdfast)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Directory for sockets and state files of VM processes (default: /run/holdfast)
    #[arg(long, value_name = "DIR")]
    pub run_dir: Option<PathBuf>,
    /// Local Unix socket for clusterctl, root only (default: agent.sock in the run directory)
    #[arg(long, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// Watchdog that resets a hung node: auto, none or a device path (default: auto)
    #[arg(long, value_name = "WATCHDOG")]
    pub watchdog: Option<String>,
    /// WARNING: only the lease then stops a hung node's VMs. Allow HA VMs without a watchdog
    #[arg(long)]
    pub allow_ha_without_watchdog: bool,
    /// First user ID for VM processes (default: 900000)
    #[arg(long, value_name = "UID")]
    pub uid_base: Option<u32>,
    /// Failure domain of this node, such as a rack; voters are spread across zones (default: none)
    #[arg(long, value_name = "ZONE")]
    pub zone: Option<String>,
    /// Run as a witness: the node votes, but runs no VMs and needs no KVM
    #[arg(long)]
    pub witness: bool,
    /// Node lease in milliseconds; must be the same on all nodes (default: 10000)
    #[arg(long, value_name = "MS")]
    pub lease_ms: Option<u64>,
    /// Log to standard error as JSON, one object per line
    #[arg(long)]
    pub log_json: bool,
}

/// Why a configuration is refused.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The file is not what it should be; the text names line and column.
    #[error("{path}: {text}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// Line, column and reason.
        text: String,
    },
    /// A value makes no sense.
    #[error("configuration: {0}")]
    Value(String),
}

impl Config {
    /// Reads the file, applies the flags, checks the result.
    ///
    /// # Errors
    /// A file that was named and is missing, a bad key or value.
    pub fn load(flags: &Flags) -> Result<Self, ConfigError> {
        let mut config = match &flags.config {
            Some(path) => Self::read(path)?,
            None if Path::new(DEFAULT_PATH).exists() => Self::read(Path::new(DEFAULT_PATH))?,
            None => Self::default(),
        };
        config.apply(flags)?;
        config.check()?;
        // A dead mount over it would keep the next agent from reading it.
        config
            .check_visible("--config", flags.config.as_deref().unwrap_or(DEFAULT_PATH.as_ref()))?;
        Ok(config)
    }

    fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let config: Self = toml::from_str(&text).map_err(|error| ConfigError::Parse {
            path: path.to_owned(),
            text: error.to_string().trim_end().to_owned(),
        })?;
        let keys = toml::from_str::<toml::Table>(&text).unwrap_or_default();
        Ok(Self { sets_reserve: keys.contains_key("reserve_memory_mib"), ..config })
    }

    fn apply(&mut self, flags: &Flags) -> Result<(), ConfigError> {
        fn set<T: Clone>(key: &mut T, flag: Option<&T>) {
            if let Some(value) = flag {
                key.clone_from(value);
            }
        }
        fn set_some<T: Clone>(key: &mut Option<T>, flag: Option<&T>) {
            if let Some(value) = flag {
                *key = Some(value.clone());
            }
        }
        set_some(&mut self.node_name, flags.node_name.as_ref());
        set(&mut self.listen, flags.listen.as_ref());
        set(&mut self.enrol_listen, flags.enrol_listen.as_ref());
        if let Some(text) = &flags.web_listen {
            self.web_listen = Some(text.clone().try_into().map_err(ConfigError::Value)?);
        }
        set_some(&mut self.advertise, flags.advertise.as_ref());
        set_some(&mut self.enrol_advertise, flags.enrol_advertise.as_ref());
        set_some(&mut self.migration_address, flags.migration_address.as_ref());
        set(&mut self.data_dir, flags.data_dir.as_ref());
        set(&mut self.run_dir, flags.run_dir.as_ref());
        set_some(&mut self.socket, flags.socket.as_ref());
        if let Some(watchdog) = &flags.watchdog {
            self.watchdog = watchdog.clone().try_into().map_err(ConfigError::Value)?;
        }
        self.allow_ha_without_watchdog |= flags.allow_ha_without_watchdog;
        set(&mut self.uid_base, flags.uid_base.as_ref());
        set(&mut self.node.zone, flags.zone.as_ref());
        self.node.witness |= flags.witness;
        set(&mut self.timing.lease_ms, flags.lease_ms.as_ref());
        self.log.json |= flags.log_json;
        Ok(())
    }

    fn check(&self) -> Result<(), ConfigError> {
        let refuse = |text: String| Err(ConfigError::Value(text));
        self.timing.check().map_err(ConfigError::Value)?;
        if let Some(name) = &self.node_name {
            name.parse::<Name>().map_err(|e| ConfigError::Value(format!("node_name: {e}")))?;
        }
        for (key, value) in
            [("advertise", &self.advertise), ("enrol_advertise", &self.enrol_advertise)]
        {
            if let Some(value) = value
                && split_host_port(value).is_none()
            {
                return refuse(format!(
                    "{key} = \"{value}\" is refused: write host:port, or [address]:port for IPv6"
                ));
            }
        }
        if let Some(path) = self.tree.path().filter(|path| !path.is_absolute()) {
            return refuse(format!(
                "tree.mount = \"{}\" is refused: give an absolute path, or \"off\"",
                path.display()
            ));
        }
        if !self.node.zone.is_empty() {
            let zone = self.node.zone.parse::<Name>();
            zone.map_err(|e| ConfigError::Value(format!("node.zone: {e}")))?;
        }
        self.web.check().map_err(ConfigError::Value)?;
        for (key, path) in self.web.files() {
            self.check_visible(key, path)?;
        }
        self.check_visible("data_dir", &self.data_dir)?;
        self.check_visible("run_dir", &self.run_dir)?;
        self.check_visible("socket", &self.socket_path())?;
        if !self.guest_dir.is_absolute() {
            let path = self.guest_dir.display();
            return refuse(format!("guest_dir = \"{path}\" is refused: give an absolute path"));
        }
        self.check_visible("guest_dir", &self.guest_dir)?;
        if !(1..=100_000).contains(&self.limits.client_watches) {
            return refuse(format!(
                "limits.client_watches = {} is refused: give 1 to 100000",
                self.limits.client_watches
            ));
        }
        if self.uid_base < 1000 {
            return refuse(format!("uid_base = {} is refused: give 1000 or more", self.uid_base));
        }
        Ok(())
    }

    fn check_visible(&self, key: &str, path: &Path) -> Result<(), ConfigError> {
        if !self.tree.holds(path) {
            return Ok(());
        }
        Err(ConfigError::Value(format!(
            "tree.mount = \"{}\" is refused: it would hide {key} = \"{}\"; give an empty directory, or \
             \"off\"",
            self.tree.mount.display(),
            path.display()
        )))
    }

    /// Whether this agent runs lsblk and smartctl. By default, one with its own run directory does not:
    /// it may share the machine with other agents.
    #[must_use]
    pub fn scans_disks(&self) -> bool {
        self.scan_disks.unwrap_or(self.run_dir.as_path() == Path::new(DEFAULT_RUN_DIR))
    }

    /// Whether this agent runs apt for `cluster update`. The default is as for [`Self::scans_disks`].
    #[must_use]
    pub fn manages_packages(&self) -> bool {
        self.manage_packages.unwrap_or(self.run_dir.as_path() == Path::new(DEFAULT_RUN_DIR))
    }

    /// The local Unix socket.
    #[must_use]
    pub fn socket_path(&self) -> PathBuf {
        self.socket.clone().unwrap_or_else(|| self.run_dir.join("agent.sock"))
    }

    /// The node's name: as configured, else the host name's first label.
    ///
    /// # Errors
    /// If neither gives a valid name.
    pub fn default_node_name(&self) -> Result<Name, ConfigError> {
        let text = match &self.node_name {
            Some(name) => name.clone(),
            None => nix::unistd::gethostname()
                .ok()
                .and_then(|name| name.into_string().ok())
                .map(|name| name.split('.').next().unwrap_or_default().to_ascii_lowercase())
                .unwrap_or_default(),
        };
        text.parse().map_err(|error| {
            ConfigError::Value(format!("{error}; set node_name in the configuration"))
        })
    }

    /// `host:port` that the others reach the gRPC service at.
    #[must_use]
    pub fn advertised_api(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| advertised(self.listen))
    }

    /// `host:port` that joining nodes reach the enrolment service at.
    #[must_use]
    pub fn advertised_enrol(&self) -> String {
        if let Some(address) = &self.enrol_advertise {
            return address.clone();
        }
        match self.advertise.as_deref().and_then(split_host_port) {
            Some((host, _)) => host_port(host, self.enrol_listen.port()),
            // A node that serves its API on one address may have no other, or no route yet.
            None if !self.listen.ip().is_unspecified()
                && !self.listen.ip().is_loopback()
                && self.enrol_listen.ip().is_unspecified() =>
            {
                advertised(SocketAddr::new(self.listen.ip(), self.enrol_listen.port()))
            }
            None => advertised(self.enrol_listen),
        }
    }

    /// The address that the gRPC service binds: `listen`, with `0.0.0.0` widened to IPv6 if peers may use that.
    #[must_use]
    pub fn api_bind_address(&self) -> SocketAddr {
        bind_address(self.listen, &self.advertised_api())
    }

    /// The same for `enrol_listen`.
    #[must_use]
    pub fn enrol_bind_address(&self) -> SocketAddr {
        bind_address(self.enrol_listen, &self.advertised_enrol())
    }

    /// The address that receiving VM processes bind: `migration_address` where it is one of this
    /// host's own in numbers, else all.
    #[must_use]
    pub fn migration_listen(&self) -> IpAddr {
        let host = self.advertised_migration();
        let own = host.parse().ok();
        own.filter(|address| std::net::UdpSocket::bind((*address, 0)).is_ok())
            .unwrap_or_else(|| wildcard_for(&host))
    }

    /// The address, without a port, that receiving VM processes listen on and are reached at.
    #[must_use]
    pub fn advertised_migration(&self) -> String {
        if let Some(address) = &self.migration_address {
            return unbracketed(address).to_owned();
        }
        let api = self.advertised_api();
        split_host_port(&api).map_or_else(|| api.clone(), |(host, _)| unbracketed(host).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_file_is_the_default() {
        let text = include_str!("../../../deploy/node-agent.toml");
        // The file shows every key commented out; uncommented, it must parse to the defaults.
        let uncommented: String = text
            .lines()
            .map(|line| line.strip_prefix("#= ").unwrap_or(line))
            .flat_map(|line| [line, "\n"])
            .collect();
        let shown: Config = toml::from_str(&uncommented).unwrap();
        let expected = Config {
            node_name: Some("node1".into()),
            advertise: Some("192.0.2.1:7400".into()),
            enrol_advertise: Some("192.0.2.1:7401".into()),
            migration_address: Some("192.0.2.1".into()),
            socket: Some("/run/holdfast/agent.sock".into()),
            vm_program: Some("/usr/bin/holdfast-vm".into()),
            scan_disks: Some(true),
            manage_packages: Some(true),
            web_listen: Some(WebListen::At(([0, 0, 0, 0], 8006).into())),
            web: Web {
                url: Some("https://node1.example.com:8006".into()),
                certificate: Some("/etc/holdfast/web.crt".into()),
                key: Some("/etc/holdfast/web.key".into()),
                acme_email: Some("admin@example.com".into()),
                acme_ca: Some("/etc/holdfast/acme-ca.crt".into()),
                acme_dns: Some(AcmeDns {
                    provider: "rfc2136".into(),
                    secret: Some("acme-dns".into()),
                    server: Some("ns1.example.com:53".into()),
                    zone: Some("example.net".into()),
                    alias: Some("acme.example.net".into()),
                    ..AcmeDns::default()
                }),
                ..Web::default()
            },
            node: NodeRole { zone: "rack1".into(), witness: false },
            ..Config::default()
        };
        assert_eq!(shown, expected);
        assert_eq!(toml::from_str::<Config>(text).unwrap(), Config::default());
    }

    #[test]
    fn an_agent_with_its_own_run_directory_leaves_the_disks_alone() {
        let scans = |text: &str| toml::from_str::<Config>(text).unwrap().scans_disks();
        assert!(scans("") && scans("run_dir = '/tmp/a'\nscan_disks = true"));
        assert!(!scans("run_dir = '/tmp/a'") && !scans("scan_disks = false"));
    }

    #[test]
    fn an_agent_with_its_own_run_directory_leaves_the_packages_alone() {
        let manages = |text: &str| toml::from_str::<Config>(text).unwrap().manages_packages();
        assert!(manages("") && manages("run_dir = '/tmp/a'\nmanage_packages = true"));
        assert!(!manages("run_dir = '/tmp/a'") && !manages("manage_packages = false"));
    }

    #[test]
    fn flags_override_the_file_and_nonsense_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.toml");
        std::fs::write(&path, "listen = \"127.0.0.1:1\"\n[timing]\nlease_ms = 5000\n").unwrap();
        let flags = Flags {
            config: Some(path.clone()),
            listen: Some(([127, 0, 0, 1], 2).into()),
            watchdog: Some("none".into()),
            ..Flags::default()
        };
        let config = Config::load(&flags).unwrap();
        assert_eq!(config.listen.port(), 2);
        assert_eq!(config.timing.lease_ms, 5000);
        assert_eq!(config.watchdog, Watchdog::None);

        for (text, expected) in [
            ("nonsense = 1", "nonsense"),
            ("watchdog = \"dog\"", "auto, none or a device"),
            ("[timing]\nlease_ms = 10", "give 5000 to 300000"),
            ("[timing]\nlease_ms = 4998", "2 × 1000 (election_max_ms) + 500 = 2500 ms"),
            ("[timing]\nlease_ms = 4998", "0.5 × 4998 = 2499 ms only"),
            ("[timing]\nlease_ms = 300001", "the maximum is 300000 ms"),
            ("[timing]\nelection_max_ms = 74751", "give 74750 or less"),
            ("[timing]\nelection_max_ms = 100", "election"),
            ("node_name = \"Node_1\"", "not a valid name"),
            ("advertise = \"host\"", "host:port"),
            ("web_listen = \"8006\"", "ADDRESS:PORT"),
            ("uid_base = 0", "uid_base"),
            ("uid_base = 0\nguest_dir = \"guest\"", "guest_dir = \"guest\" is refused"),
            ("[limits]\nclient_watches = 0", "give 1 to 100000"),
            ("[limits]\nclient_requests_per_s = -1", "client_requests_per_s"),
            ("[tree]\nmount = \"here\"", "an absolute path, or \"off\""),
            ("[node]\nzone = \"Rack 1\"", "node.zone"),
            ("[tree]\nmount = \"/var/lib\"", "it would hide data_dir"),
            ("socket = \"/etc/a/s\"\n[tree]\nmount = \"/etc/a\"", "it would hide socket"),
        ] {
            std::fs::write(&path, text).unwrap();
            let flags = Flags { config: Some(path.clone()), ..Flags::default() };
            let error = Config::load(&flags).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn a_lease_that_is_named_is_taken() {
        let takes = |lease_ms, election_max_ms| {
            Timing { lease_ms, election_max_ms, ..Timing::default() }.check()
        };
        assert_eq!((takes(5_000, 1_000), takes(300_000, 74_750)), (Ok(()), Ok(())));
        // With short elections it is the watchdog's second that counts.
        let quick = |lease_ms| {
            let raft_heartbeat_ms = 100;
            let (election_min_ms, election_max_ms) = (200, 300);
            let timing = Timing { raft_heartbeat_ms, election_min_ms, ..Timing::default() };
            Timing { lease_ms, election_max_ms, ..timing }.check()
        };
        assert_eq!(quick(3_000), Ok(()));
        assert!(quick(2_999).unwrap_err().contains("the minimum is 3000 ms"));
    }

    #[test]
    fn leases_wait_for_rafts_heartbeats_where_they_are_long_enough() {
        let can_wait = |lease_ms| {
            Timing { lease_ms, raft_heartbeat_ms: 200, ..Timing::default() }.leases_can_wait()
        };
        assert!(Timing::default().leases_can_wait() && can_wait(6_600));
        assert!(!can_wait(6_598) && !can_wait(5_000));
    }

    #[test]
    fn an_advertised_ipv6_address_makes_every_listener_ipv6() {
        let config = Config { advertise: Some("[::1]:7400".into()), ..Config::default() };
        assert_eq!(config.advertised_enrol(), "[::1]:7401");
        assert_eq!(config.api_bind_address().to_string(), "[::]:7400");
        assert_eq!(config.enrol_bind_address().to_string(), "[::]:7401");
        assert_eq!(config.advertised_migration(), "::1");
        assert!(config.migration_listen().is_ipv6());
        // Not an address of this host: it is translated on the way.
        let config = Config { migration_address: Some("[2001:db8::7]".into()), ..config };
        assert_eq!(config.migration_listen().to_string(), "::");
    }

    #[test]
    fn addresses_follow_from_each_other() {
        let config = Config { advertise: Some("n1.example:7400".into()), ..Config::default() };
        assert_eq!(config.advertised_enrol(), "n1.example:7401");
        assert_eq!(config.advertised_migration(), "n1.example");
        assert_eq!(split_host_port("[::1]:7400"), Some(("[::1]", 7400)));
        for bad in ["", "host", ":1", "host:", "host:99999", "[]:1"] {
            assert_eq!(split_host_port(bad), None, "{bad}");
        }
    }
}
