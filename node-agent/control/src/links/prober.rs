//! The thread that sends and answers probes and applies the routes. It shares no runtime with
//! requests or the store, so neither can delay a detour.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::sync::mpsc::{self, TryRecvError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, poll};
use proto::v1::NodeLink;
use ring::hmac;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::endpoint::Endpoint;
use super::paths::{Path, Paths};
use super::probe::Probe;
use super::status;
use super::topology::{Member, Topology};
use crate::network::links::routes::{self, Detour};
use crate::network::links::socket::interfaces_of;

const ROUND: Duration = Duration::from_millis(100);
/// How often interfaces are read again, and routes that another program deleted are restored.
const REPAIR_ROUNDS: u64 = 10;
/// Packets read from one socket at a time, so that a flood on one link does not starve the others.
const BATCH: usize = 1024;
const PACKET_MAX: usize = 256;

/// Dropping this ends the thread and leaves the routes.
#[derive(Debug)]
pub(super) struct Running {
    updates: mpsc::Sender<(Topology, bool)>,
    thread: JoinHandle<()>,
}

impl Running {
    pub(super) fn start(
        key: hmac::Key,
        topology: Topology,
        shown: watch::Sender<Vec<NodeLink>>,
    ) -> std::io::Result<Self> {
        let (updates, received) = mpsc::channel();
        let run = move || match Prober::new(key, topology.clone()) {
            Ok(prober) => prober.run(&received, &shown),
            Err(error) => {
                shown.send_replace(status::unusable(&topology.own, &error.to_string()));
            }
        };
        Ok(Self { updates, thread: std::thread::Builder::new().name("links".into()).spawn(run)? })
    }

    /// Returns false if the thread has ended.
    pub(super) fn update(&self, topology: Topology, has_lease: bool) -> bool {
        self.updates.send((topology, has_lease)).is_ok()
    }

    pub(super) async fn stop(self) {
        let Self { updates, thread } = self;
        drop(updates);
        drop(tokio::task::spawn_blocking(move || thread.join()).await);
    }
}

struct Prober {
    key: hmac::Key,
    /// For netlink.
    runtime: Runtime,
    own: Member,
    /// In the order of `own.links`.
    endpoints: Vec<Endpoint>,
    peers: Vec<(Member, Paths)>,
    /// Starts at a random value, so that no reply to an earlier agent counts.
    round: u64,
    detours: BTreeSet<Detour>,
    route_error: Option<String>,
    has_lease: bool,
}

impl Prober {
    fn new(key: hmac::Key, topology: Topology) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut prober = Self {
            key,
            detours: runtime.block_on(routes::list())?,
            runtime,
            own: topology.own.clone(),
            endpoints: Vec::new(),
            peers: Vec::new(),
            round: uuid::Uuid::new_v4().as_u64_pair().0 >> 1,
            route_error: None,
            has_lease: false,
        };
        prober.configure(topology);
        Ok(prober)
    }

    fn run(
        mut self,
        updates: &mpsc::Receiver<(Topology, bool)>,
        shown: &watch::Sender<Vec<NodeLink>>,
    ) {
        loop {
            match updates.try_recv() {
                Ok((topology, has_lease)) => {
                    self.has_lease = has_lease;
                    self.configure(topology);
                }
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return,
            }
            self.probe();
            let is_repair = self.round.is_multiple_of(REPAIR_ROUNDS);
            if is_repair {
                self.refresh_endpoints();
            }
            self.apply_routes(is_repair);
            let links = status::of(&self.endpoints, &self.peers, self.route_error.as_deref());
            status::log_changes(&shown.borrow(), &links);
            shown.send_replace(links);
            self.round += 1;
        }
    }

    /// Keeps the state of the peers whose addresses are unchanged.
    fn configure(&mut self, Topology { own, peers }: Topology) {
        let is_changed = own.links != self.own.links || own.port != self.own.port;
        self.own = own;
        if is_changed || self.endpoints.is_empty() {
            self.peers.clear();
            self.endpoints = self.own.links.iter().cloned().map(Endpoint::new).collect();
            self.refresh_endpoints();
        }
        let mut before = std::mem::take(&mut self.peers);
        for peer in peers {
            let same = before.iter().position(|(it, _)| it.id == peer.id && it.links == peer.links);
            let paths = match same {
                Some(index) => before.remove(index).1,
                None => Paths::new(&self.own.shared_with(&peer), |to| {
                    self.detours.iter().find(|it| it.destination == to).map(|it| it.gateway)
                }),
            };
            self.peers.push((peer, paths));
        }
    }

    fn refresh_endpoints(&mut self) {
        let addresses: Vec<IpAddr> = self.endpoints.iter().map(|it| it.address).collect();
        let Ok(interfaces) = interfaces_of(&addresses) else { return };
        for endpoint in &mut self.endpoints {
            endpoint.refresh(&self.own, &interfaces);
        }
    }

    /// One round.
    fn probe(&mut self) {
        for (peer, paths) in &self.peers {
            for path in &paths.all {
                self.send(path.link, SocketAddr::new(path.remote, peer.port), false, self.round);
            }
        }
        let end = Instant::now() + ROUND;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            self.wait(left);
            for link in 0..self.endpoints.len() {
                self.receive(link);
            }
        }
        for (_, paths) in &mut self.peers {
            paths.end_round(self.has_lease, |path| {
                self.endpoints[path.link].is_adjacent(path.remote)
            });
        }
    }

    fn wait(&self, limit: Duration) {
        let sockets = self.endpoints.iter().filter_map(|it| it.socket.as_ref());
        let mut fds: Vec<_> =
            sockets.map(|it| PollFd::new(it.as_fd(), PollFlags::POLLIN)).collect();
        // The caller waits again after an interruption.
        let _ = poll(&mut fds, u16::try_from(limit.as_millis() + 1).unwrap_or(u16::MAX));
    }

    fn send(&self, link: usize, to: SocketAddr, is_reply: bool, token: u64) {
        let Endpoint { socket: Some(socket), address, .. } = &self.endpoints[link] else { return };
        let present = self.endpoints.iter().filter(|it| it.socket.is_some());
        let addresses = present.map(|it| it.address).collect();
        let probe = Probe { is_reply, sender: self.own.id, token, addresses };
        // A probe that cannot be sent counts as lost.
        drop(socket.send_to(&probe.encode(&self.key, *address, to.ip()), to));
    }

    fn receive(&mut self, link: usize) {
        let Endpoint { socket: Some(socket), address, .. } = &self.endpoints[link] else { return };
        let mut buffer = [0; PACKET_MAX];
        for _ in 0..BATCH {
            let Ok((length, from)) = socket.recv_from(&mut buffer) else { return };
            let probe = Probe::decode(&buffer[..length], &self.key, from.ip(), *address);
            let Some(probe) = probe else { continue };
            if !probe.is_reply {
                self.send(link, from, true, probe.token);
            } else if let Some((_, paths)) =
                self.peers.iter_mut().find(|it| it.0.id == probe.sender)
                && paths.all.iter().any(|path| path.link == link && path.remote == from.ip())
            {
                paths.handle_reply(link, probe.token, self.round, &probe.addresses);
            }
        }
    }

    fn detour(&self, paths: &Paths, path: &Path) -> Option<Detour> {
        let (dead, via) = (&self.endpoints[path.link], &paths.all[path.via?]);
        Some(Detour {
            destination: path.remote,
            source: Some(dead.socket.as_ref().map(|_| dead.address)?),
            gateway: via.remote,
            interface: self.endpoints[via.link].interface.as_ref()?.index,
        })
    }

    fn apply_routes(&mut self, is_repair: bool) {
        let mut wanted = BTreeSet::new();
        for (_, paths) in &self.peers {
            wanted.extend(paths.all.iter().filter_map(|path| self.detour(paths, path)));
        }
        let may_differ = !wanted.is_empty() || self.route_error.is_some();
        if wanted != self.detours || (is_repair && may_differ) {
            let interfaces = self.endpoints.iter().filter_map(|it| it.interface.as_ref());
            let interfaces: Vec<u32> = interfaces.map(|it| it.index).collect();
            let applied = self.runtime.block_on(routes::apply(&wanted, &interfaces));
            self.route_error = applied.err().map(|error| error.to_string());
            self.detours = wanted;
        }
    }
}
