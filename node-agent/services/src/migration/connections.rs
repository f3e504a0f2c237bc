//! Moves the connections that the firewall tracks for a VM to its migration's target.
//!
//! They are sent three times: when the target is prepared, just before the switch, and after it.
//! Only the last copy has the full timeouts, so a failed migration needs no cleanup. Zones and marks
//! are the same on every node.
//!
//! Invariants: a failure here never fails a migration, and a VM without rules costs nothing.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use async_trait::async_trait;
use nix::ifaddrs::getifaddrs;
use proto::Name;
use proto::v1::peer_client::PeerClient;
use proto::v1::{
    AbortMigrationRequest, FinishMigrationRequest, FinishMigrationResponse,
    PrepareMigrationRequest, PrepareMigrationResponse, TrackConnectionsRequest, TrackedConnection,
};
use tokio::sync::Mutex;
use tonic::Status;
use tonic::transport::Channel;

use super::{CommitOutcome, Handover, TargetPeer};
use crate::network::conntrack::{Entry, Flow, MARK_HALVES, TCP, Table, UDP};
use crate::network::firewall::is_filtered;
use crate::supervisor::Supervisor;

/// For a transfer while the guest runs.
const LIMIT: Duration = Duration::from_secs(10);
/// For the transfer beside a commit, while the guest is paused.
const PAUSED_LIMIT: Duration = Duration::from_millis(50);
/// How long the target keeps the connections of a VM that has not arrived.
const PROVISIONAL_S: u32 = 15 * 60;
const PER_REQUEST: usize = 4096;

/// What the firewall writes into the entries of one NIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Label {
    /// Its entries are in this zone or in zone 0.
    zone: u16,
    mark: u16,
}

/// The halves of an entry's mark that belong to one of the NICs. 0: it is not their connection.
fn own_mark(labels: &[Label], entry: &Entry) -> u32 {
    let in_zone = labels.iter().filter(|label| [0, label.zone].contains(&entry.flow.zone));
    let halves = in_zone.flat_map(|label| {
        let both = u32::from(label.mark) * 0x1_0001;
        MARK_HALVES.map(|half| if (entry.mark ^ both) & half == 0 { both & half } else { 0 })
    });
    halves.fold(0, |all, half| all | half)
}

/// Whether the connection also belongs to this node itself, or to a NIC that stays.
fn is_shared(entry: &Entry, leaving: &[Label], staying: &[Label], own: &[IpAddr]) -> bool {
    own_mark(leaving, entry) != entry.mark
        || own_mark(staying, entry) != 0
        || own.contains(&entry.flow.source.ip())
        || own.contains(&entry.flow.destination.ip())
}

/// The labels of the filtered NICs on this node whose VM is `chosen`.
fn labels(supervisor: &Supervisor, chosen: impl Fn(&Name) -> bool) -> Vec<Label> {
    let status = supervisor.networks().status();
    let nics = status.view.nics.iter().filter(|nic| chosen(&nic.vm));
    nics.filter(|nic| is_filtered(&status.view, &status.firewall, nic))
        .map(|nic| Label { zone: firewall::zone(&nic.bridge), mark: firewall::nic_mark(nic.mac) })
        .collect()
}

/// The source's side. As a [`TargetPeer`], it sends the first copy.
pub struct Connections<'a> {
    supervisor: &'a Supervisor,
    vm: &'a Name,
    peer: PeerClient<Channel>,
    state: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// Kept, because the VM's taps are gone at the last transfer.
    labels: Vec<Label>,
    sent: HashSet<Flow>,
}

impl<'a> Connections<'a> {
    pub fn new(supervisor: &'a Supervisor, vm: &'a Name, peer: PeerClient<Channel>) -> Self {
        Self { supervisor, vm, peer, state: Mutex::default() }
    }

    /// Runs a commit, and sends the connections that are new meanwhile.
    pub async fn beside(&self, commit: impl Future<Output = CommitOutcome>) -> CommitOutcome {
        tokio::join!(commit, self.send_new(PAUSED_LIMIT)).0
    }

    /// After the VM has moved: sends all of its connections, and removes them here. Returns a line
    /// for the task's log, unless the VM has no rules.
    pub async fn moved(&self) -> Option<String> {
        let leaving = self.state.lock().await.labels.clone();
        if leaving.is_empty() {
            return None;
        }
        let transfer = async {
            let entries = list(leaving.clone()).await?;
            self.send(&leaving, &entries, true).await?;
            Ok::<_, String>(entries)
        };
        let entries = match within(LIMIT, transfer).await {
            Ok(entries) => entries,
            Err(why) => {
                return Some(format!(
                    "warning: the tracked connections of {} did not all move, so its firewall \
                     may drop some until they are opened again: {why}",
                    self.vm
                ));
            }
        };
        let line = format!("tracked connections moved: {}", entries.len());
        let staying = labels(self.supervisor, |vm| vm != self.vm);
        let removed = with_table(move |table| {
            let own = own_addresses()?;
            let mut unused = entries.iter().filter(|it| !is_shared(it, &leaving, &staying, &own));
            unused.try_for_each(|entry| table.remove(&entry.flow))
        });
        if let Err(why) = removed.await {
            tracing::warn!(vm = %self.vm, why, "its tracked connections stay until they expire");
        }
        Some(line)
    }

    /// Sends what the target does not have yet. [`Self::moved`] makes up for a failure.
    async fn send_new(&self, limit: Duration) {
        let mut state = self.state.lock().await;
        let now = labels(self.supervisor, |vm| vm == self.vm);
        if now.is_empty() {
            return;
        }
        state.labels.clone_from(&now);
        let transfer = async {
            let mut entries = list(now.clone()).await?;
            entries.retain(|entry| !state.sent.contains(&entry.flow));
            self.send(&now, &entries, false).await?;
            Ok::<_, String>(entries)
        };
        let sent = within(limit, transfer).await;
        match sent {
            Ok(entries) => state.sent.extend(entries.iter().map(|entry| entry.flow)),
            Err(why) => tracing::info!(vm = %self.vm, why, "tracked connections follow later"),
        }
    }

    async fn send(&self, labels: &[Label], entries: &[Entry], moved: bool) -> Result<(), String> {
        let mut peer = self.peer.clone();
        for part in entries.chunks(PER_REQUEST) {
            let connections =
                part.iter().map(|entry| encode(entry, own_mark(labels, entry))).collect();
            let request = TrackConnectionsRequest { vm: self.vm.to_string(), connections, moved };
            peer.track_connections(request).await.map_err(|status| status.message().to_owned())?;
        }
        Ok(())
    }
}

#[async_trait]
impl TargetPeer for Connections<'_> {
    async fn prepare(
        &self,
        request: PrepareMigrationRequest,
    ) -> Result<PrepareMigrationResponse, Status> {
        let prepared = TargetPeer::prepare(&self.peer, request).await?;
        self.send_new(LIMIT).await;
        Ok(prepared)
    }

    async fn finish(
        &self,
        request: FinishMigrationRequest,
    ) -> Result<FinishMigrationResponse, Status> {
        TargetPeer::finish(&self.peer, request).await
    }

    async fn abort(&self, request: AbortMigrationRequest) -> Result<(), Status> {
        TargetPeer::abort(&self.peer, request).await
    }
}

/// A handover that sends the new connections before the pause.
pub struct WithConnections<'a> {
    pub handover: &'a dyn Handover,
    pub connections: &'a Connections<'a>,
}

#[async_trait]
impl Handover for WithConnections<'_> {
    async fn open(&self) -> Result<(), String> {
        // One second: the guest keeps dirtying memory.
        let sent = self.connections.send_new(Duration::from_secs(1));
        tokio::join!(self.handover.open(), sent).0
    }

    async fn close(&self) -> CommitOutcome {
        self.handover.close().await
    }
}

/// The target's side: adds the connections to its table.
pub async fn track(request: TrackConnectionsRequest) -> Result<(), String> {
    let inserted = with_table(move |table| {
        let mut result = Ok(());
        for connection in &request.connections {
            let mut entry = decode(connection).ok_or(io::ErrorKind::InvalidData)?;
            if !request.moved {
                entry.timeout_s = entry.timeout_s.min(PROVISIONAL_S);
            }
            // One refused entry does not cost the others.
            result = result.and(table.insert(&entry, request.moved));
        }
        result
    });
    inserted.await
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let done = tokio::time::timeout(limit, work).await;
    done.map_err(|_| format!("the transfer took more than {} ms", limit.as_millis()))?
}

async fn with_table<T: Send + 'static>(
    work: impl FnOnce(&mut Table) -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(move || work(&mut Table::open()?)).await;
    let done = done.map_err(|error| format!("internal error: {error}"))?;
    done.map_err(|error| format!("connection tracking (nf_conntrack_netlink) failed: {error}"))
}

async fn list(labels: Vec<Label>) -> Result<Vec<Entry>, String> {
    with_table(move |table| table.list(|entry| own_mark(&labels, entry) != 0)).await
}

fn own_addresses() -> io::Result<Vec<IpAddr>> {
    let addresses = getifaddrs()?.filter_map(|found| {
        let address = found.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    });
    Ok(addresses.collect())
}

fn encode(Entry { flow, timeout_s, .. }: &Entry, mark: u32) -> TrackedConnection {
    let octets = |end: SocketAddr| match end.ip() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    TrackedConnection {
        source: octets(flow.source),
        destination: octets(flow.destination),
        protocol: flow.protocol.into(),
        source_port: flow.source.port().into(),
        destination_port: flow.destination.port().into(),
        zone: flow.zone.into(),
        mark,
        timeout_s: *timeout_s,
    }
}

fn decode(sent: &TrackedConnection) -> Option<Entry> {
    let end = |octets: &[u8], port: u32| {
        let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
        let address = v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()?;
        Some(SocketAddr::new(address, u16::try_from(port).ok()?))
    };
    let flow = Flow {
        zone: u16::try_from(sent.zone).ok()?,
        protocol: u8::try_from(sent.protocol).ok().filter(|it| [TCP, UDP].contains(it))?,
        source: end(&sent.source, sent.source_port)?,
        destination: end(&sent.destination, sent.destination_port)?,
    };
    let entry = Entry { flow, mark: sent.mark, timeout_s: sent.timeout_s };
    (flow.source.is_ipv4() == flow.destination.is_ipv4()).then_some(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NIC: Label = Label { zone: 9, mark: 0xabcd };

    fn entry(zone: u16, mark: u32) -> Entry {
        let source = "[fd00::2]:40000".parse().unwrap();
        let destination = "[fd00::3]:22".parse().unwrap();
        Entry { flow: Flow { zone, protocol: TCP, source, destination }, mark, timeout_s: 100 }
    }

    #[test]
    fn a_vm_takes_only_its_own_connections_and_its_own_half_of_their_marks() {
        for (zone, mark, own) in [
            (9, 0xabcd_0001, 0xabcd_0000),
            (0, 0x0001_abcd, 0xabcd),
            (9, 0xabcd_abcd, 0xabcd_abcd),
            (8, 0xabcd_0000, 0),
            (9, 0x0001_0002, 0),
            (0, 0, 0),
        ] {
            assert_eq!(own_mark(&[NIC], &entry(zone, mark)), own, "{zone} {mark:x}");
        }
    }

    #[test]
    fn the_source_keeps_the_connections_that_it_still_needs() {
        let alone = entry(9, 0xabcd_0000);
        assert!(!is_shared(&alone, &[NIC], &[Label { zone: 9, mark: 1 }], &[]));
        assert!(is_shared(&entry(9, 0xabcd_0001), &[NIC], &[], &[]), "with another VM");
        assert!(is_shared(&alone, &[NIC], &[NIC], &[]), "another NIC has the same mark");
        assert!(is_shared(&alone, &[NIC], &[], &[alone.flow.destination.ip()]), "with the node");
    }

    #[test]
    fn the_target_reads_what_was_sent_and_refuses_malformed_connections() {
        let sent = encode(&entry(9, 0xabcd_0001), 0xabcd_0000);
        assert_eq!(decode(&sent), Some(entry(9, 0xabcd_0000)));
        for malformed in [
            TrackedConnection { source: vec![10, 0, 0, 1], ..sent.clone() },
            TrackedConnection { destination: Vec::new(), ..sent.clone() },
            TrackedConnection { source_port: 65_536, ..sent.clone() },
            TrackedConnection { protocol: 1, ..sent },
        ] {
            assert_eq!(decode(&malformed), None);
        }
    }
}
